# Five members of raft mode on one network, reachable from this machine alone: http://127.0.0.1:9000 to 9004.
#
#   docker compose --file docker-compose.raft.yml build n0
#   docker compose --file docker-compose.raft.yml up --wait
#
# The data is in one volume for each member: `down` and `up` keep it, at other addresses too, and `down --volumes` removes it.
# n0 forms the cluster once the other four have responded that they belong to none; a member whose volume was lost, n0 too,
# joins it as a new one. Settings come from .env or the shell: .env.example lists them.

x-member: &member
  image: ${QUORATE_IMAGE:-quorate}
  build: .
  networks: [quorate]
  # After a crash or a reboot of the machine, not after a stop.
  restart: unless-stopped
  # A leader that stops hands the lead over and gives its open requests SHUTDOWN_TIMEOUT, 5 s.
  stop_grace_period: 10s
  # Whether the node works. A member that waits for the others does, and making it anew would help nobody.
  healthcheck:
    test: [CMD, quorate, health, --timeout, 2s]
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 5s
  # It writes to its volume alone and needs no privilege.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  MODE: raft
  DATA_DIR: /data
  # Other addresses for all members at the next `up`, for who wants to see that: MEMBER_PORT=5001.
  PORT: ${MEMBER_PORT:-5000}
  QUORATE_URL: http://127.0.0.1:${MEMBER_PORT:-5000}
  PEERS: n0:${MEMBER_PORT:-5000},n1:${MEMBER_PORT:-5000},n2:${MEMBER_PORT:-5000},n3:${MEMBER_PORT:-5000},n4:${MEMBER_PORT:-5000}
  # With local-only, clients need no token, which suits the ports below on 127.0.0.1. Before you publish one
  # elsewhere, see docs/compose.md#serve-other-machines.
  CLUSTER_TOKEN: ${CLUSTER_TOKEN:-local-only}
  ALLOW_ANONYMOUS: ${ALLOW_ANONYMOUS:-}
  ALLOW_FAULTS: ${ALLOW_FAULTS:-0}
  CONSUL_API: ${CONSUL_API:-0}
  # An empty value is the node's default. The prefix keeps out what a shell has for other programs, such as LOG.
  # With the suffix, a setting from an override's env_file wins.
  ELECTION_TIMEOUT_MIN_IF_UNSET: ${QUORATE_ELECTION_TIMEOUT_MIN:-}
  ELECTION_TIMEOUT_MAX_IF_UNSET: ${QUORATE_ELECTION_TIMEOUT_MAX:-}
  HEARTBEAT_INTERVAL_IF_UNSET: ${QUORATE_HEARTBEAT_INTERVAL:-}
  MAX_MISSED_HEARTBEATS_IF_UNSET: ${QUORATE_MAX_MISSED_HEARTBEATS:-}
  WRITE_TIMEOUT_IF_UNSET: ${QUORATE_WRITE_TIMEOUT:-}
  MAX_STORE_BYTES_IF_UNSET: ${QUORATE_MAX_STORE_BYTES:-}
  LOG_IF_UNSET: ${QUORATE_LOG:-}
  BACKUP_DIR_IF_UNSET: ${QUORATE_BACKUP_DIR:-}
  BACKUP_EVERY_IF_UNSET: ${QUORATE_BACKUP_EVERY:-}
  BACKUP_KEEP_IF_UNSET: ${QUORATE_BACKUP_KEEP:-}

services:
  n0:
    <<: *member
    # The services of an override are on `default`. No other member is, so that disconnecting one from
    # `quorate` partitions it.
    networks: [quorate, default]
    environment:
      <<: *settings
      NODE_ID: n0
      ADVERTISE: n0:${MEMBER_PORT:-5000}
      ADVERTISE_CLIENT: "127.0.0.1:${N0_PORT:-9000}"
      # Not EXPECT_NODES: the member that has the backup must be the one that forms the cluster.
      BOOTSTRAP: "1"
      RESTORE_FROM: ${RESTORE_FROM:-}
    volumes: ["n0:/data", "restore:/restore", "raft-scheduled-backups:/scheduled-backups"]
    ports: ["127.0.0.1:${N0_PORT:-9000}:${MEMBER_PORT:-5000}"]

  n1:
    <<: *member
    environment: { <<: *settings, NODE_ID: n1, ADVERTISE: "n1:${MEMBER_PORT:-5000}", ADVERTISE_CLIENT: "127.0.0.1:${N1_PORT:-9001}" }
    volumes: ["n1:/data", "raft-scheduled-backups:/scheduled-backups"]
    ports: ["127.0.0.1:${N1_PORT:-9001}:${MEMBER_PORT:-5000}"]

  n2:
    <<: *member
    environment: { <<: *settings, NODE_ID: n2, ADVERTISE: "n2:${MEMBER_PORT:-5000}", ADVERTISE_CLIENT: "127.0.0.1:${N2_PORT:-9002}" }
    volumes: ["n2:/data", "raft-scheduled-backups:/scheduled-backups"]
    ports: ["127.0.0.1:${N2_PORT:-9002}:${MEMBER_PORT:-5000}"]

  n3:
    <<: *member
    environment: { <<: *settings, NODE_ID: n3, ADVERTISE: "n3:${MEMBER_PORT:-5000}", ADVERTISE_CLIENT: "127.0.0.1:${N3_PORT:-9003}" }
    volumes: ["n3:/data", "raft-scheduled-backups:/scheduled-backups"]
    ports: ["127.0.0.1:${N3_PORT:-9003}:${MEMBER_PORT:-5000}"]

  n4:
    <<: *member
    environment: { <<: *settings, NODE_ID: n4, ADVERTISE: "n4:${MEMBER_PORT:-5000}", ADVERTISE_CLIENT: "127.0.0.1:${N4_PORT:-9004}" }
    volumes: ["n4:/data", "raft-scheduled-backups:/scheduled-backups"]
    ports: ["127.0.0.1:${N4_PORT:-9004}:${MEMBER_PORT:-5000}"]

volumes:
  # For the file of RESTORE_FROM: docs/backup.md#with-docker-compose.
  restore:
  # Its own: the cluster of docker-compose.yml is in the same project, and clusters may not share the directory.
  raft-scheduled-backups:
  n0:
  n1:
  n2:
  n3:
  n4:

networks:
  quorate:
    driver: bridge

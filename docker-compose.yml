# A leader and five followers on one network, reachable from this machine alone: http://127.0.0.1:8000 to 8005.
#
#   docker compose build leader
#   docker compose up --wait
#
# A write is acknowledged once its quorum of followers has it on disk. To time the quorums with a script
# of your own, choose delays that outweigh the fsync and the script:
#
#   MAX_DELAY=100ms docker compose up --wait
#
# Each node has a volume: `restart`, and `down` and `up`, keep it, and `down --volumes` removes it. The
# followers' volumes hold the data. The leader's holds only the cluster's identity, so that it does not serve
# an empty store if theirs are lost.
#
# WRITE_QUORUM, DURABILITY, MIN_DELAY, MAX_DELAY and RESTORE_FROM belong to the leader alone, so a change
# replaces only that container. Settings come from .env or the shell: .env.example lists them.

x-node: &node
  image: ${QUORATE_IMAGE:-quorate}
  build: .
  networks: [quorate]
  # After a crash or a reboot of the machine, not after a stop.
  restart: unless-stopped
  # A node that stops gives its open requests SHUTDOWN_TIMEOUT, 5 s.
  stop_grace_period: 10s
  healthcheck: &healthcheck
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
  DATA_DIR: /data
  # With local-only, clients need no token, which suits the ports below on 127.0.0.1. Before you publish one
  # elsewhere, see docs/compose.md#serve-other-machines.
  CLUSTER_TOKEN: ${CLUSTER_TOKEN:-local-only}
  ALLOW_ANONYMOUS: ${ALLOW_ANONYMOUS:-}
  ALLOW_FAULTS: ${ALLOW_FAULTS:-0}
  CONSUL_API: ${CONSUL_API:-0}
  # An empty value is the node's default. The prefix keeps out what a shell has for other programs, such as LOG.
  # With the suffix, a setting from an override's env_file wins.
  HEARTBEAT_INTERVAL_IF_UNSET: ${QUORATE_HEARTBEAT_INTERVAL:-}
  MAX_MISSED_HEARTBEATS_IF_UNSET: ${QUORATE_MAX_MISSED_HEARTBEATS:-}
  WRITE_TIMEOUT_IF_UNSET: ${QUORATE_WRITE_TIMEOUT:-}
  MAX_STORE_BYTES_IF_UNSET: ${QUORATE_MAX_STORE_BYTES:-}
  LOG_IF_UNSET: ${QUORATE_LOG:-}

x-follower: &follower
  <<: *settings
  ROLE: follower

services:
  leader:
    <<: *node
    # The services of an override are on `default`. No follower is, so that disconnecting a node from `quorate`
    # partitions it.
    networks: [quorate, default]
    # Names that are there when the leader asks for them save it a try.
    depends_on: [follower1, follower2, follower3, follower4, follower5]
    # So `up --wait` succeeds only if the cluster accepts writes. Compose restarts no unhealthy container.
    healthcheck:
      <<: *healthcheck
      test: [CMD, quorate, health, --ready, --timeout, 2s]
      start_period: 60s
    environment:
      <<: *settings
      NODE_ID: leader
      ROLE: leader
      ADVERTISE: leader:5000
      ADVERTISE_CLIENT: "127.0.0.1:${LEADER_PORT:-8000}"
      FOLLOWERS: follower1:5000,follower2:5000,follower3:5000,follower4:5000,follower5:5000
      WRITE_QUORUM: ${WRITE_QUORUM:-3}
      # Empty means disk. A `quorate bench` in this container would take that word, and find no disk of its own.
      DURABILITY: ${DURABILITY:-}
      MIN_DELAY: ${MIN_DELAY:-0.1ms}
      MAX_DELAY: ${MAX_DELAY:-1ms}
      # No settings, but a common guess. The leader can only warn of what it gets.
      MIN_DELAY_MS:
      MAX_DELAY_MS:
      RESTORE_FROM: ${RESTORE_FROM:-}
      BACKUP_DIR_IF_UNSET: ${QUORATE_BACKUP_DIR:-}
      BACKUP_EVERY_IF_UNSET: ${QUORATE_BACKUP_EVERY:-}
      BACKUP_KEEP_IF_UNSET: ${QUORATE_BACKUP_KEEP:-}
    volumes: ["leader:/data", "restore:/restore", "quorum-scheduled-backups:/scheduled-backups"]
    ports: ["127.0.0.1:${LEADER_PORT:-8000}:5000"]

  follower1:
    <<: *node
    environment: { <<: *follower, NODE_ID: follower1, ADVERTISE_CLIENT: "127.0.0.1:${FOLLOWER1_PORT:-8001}" }
    volumes: ["follower1:/data"]
    ports: ["127.0.0.1:${FOLLOWER1_PORT:-8001}:5000"]

  follower2:
    <<: *node
    environment: { <<: *follower, NODE_ID: follower2, ADVERTISE_CLIENT: "127.0.0.1:${FOLLOWER2_PORT:-8002}" }
    volumes: ["follower2:/data"]
    ports: ["127.0.0.1:${FOLLOWER2_PORT:-8002}:5000"]

  follower3:
    <<: *node
    environment: { <<: *follower, NODE_ID: follower3, ADVERTISE_CLIENT: "127.0.0.1:${FOLLOWER3_PORT:-8003}" }
    volumes: ["follower3:/data"]
    ports: ["127.0.0.1:${FOLLOWER3_PORT:-8003}:5000"]

  follower4:
    <<: *node
    environment: { <<: *follower, NODE_ID: follower4, ADVERTISE_CLIENT: "127.0.0.1:${FOLLOWER4_PORT:-8004}" }
    volumes: ["follower4:/data"]
    ports: ["127.0.0.1:${FOLLOWER4_PORT:-8004}:5000"]

  follower5:
    <<: *node
    environment: { <<: *follower, NODE_ID: follower5, ADVERTISE_CLIENT: "127.0.0.1:${FOLLOWER5_PORT:-8005}" }
    volumes: ["follower5:/data"]
    ports: ["127.0.0.1:${FOLLOWER5_PORT:-8005}:5000"]

volumes:
  # For the file of RESTORE_FROM: docs/backup.md#with-docker-compose.
  restore:
  # Neither `backups` nor at /backups: an override may have such a volume, which `down --volumes` would then remove.
  quorum-scheduled-backups:
  leader:
  follower1:
  follower2:
  follower3:
  follower4:
  follower5:

networks:
  quorate:
    driver: bridge

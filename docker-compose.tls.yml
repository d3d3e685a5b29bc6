# Secures the cluster of docker-compose.yml: TLS for clients and between nodes, and tokens. docs/compose.md says how to get in.
#
#   docker compose build leader
#   docker compose --file docker-compose.yml --file docker-compose.tls.yml up --wait
#
# The volume `secrets` holds the CA, the certificates and the file of tokens, which begins empty. All nodes can read all of it, as is
# fitting for one machine. The nodes know each other by their certificates, so there is no CLUSTER_TOKEN.

x-setup: &setup
  image: ${QUORATE_IMAGE:-quorate}
  build: .
  network_mode: none
  # A new volume takes the owner of /data.
  volumes: ["secrets:/data"]
  environment: { AUTH_FILE: /data/tokens }
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  depends_on:
    certs: { condition: service_completed_successfully }
    tokens: { condition: service_completed_successfully }
  volumes: ["secrets:/secrets:ro"]

x-secured: &secured
  CLUSTER_TOKEN: ""
  # With this, clients need a token whatever ALLOW_ANONYMOUS says.
  AUTH_FILE: /secrets/tokens
  PEER_TLS_CA: /secrets/ca.pem
  # For the health check, and for commands in the container.
  QUORATE_URL: https://127.0.0.1:5000
  QUORATE_CA: /secrets/ca.pem

services:
  certs:
    <<: *setup
    command: [certs, --dir, /data, leader, follower1, follower2, follower3, follower4, follower5]

  tokens:
    <<: *setup
    depends_on:
      certs: { condition: service_completed_successfully }
    command: [token, init]

  leader:
    <<: *node
    environment:
      <<: *secured
      TLS_CERT: /secrets/leader.pem
      TLS_KEY: /secrets/leader.key
      PEER_TLS_CERT: /secrets/leader.pem
      PEER_TLS_KEY: /secrets/leader.key

  follower1:
    <<: *node
    environment:
      <<: *secured
      TLS_CERT: /secrets/follower1.pem
      TLS_KEY: /secrets/follower1.key
      PEER_TLS_CERT: /secrets/follower1.pem
      PEER_TLS_KEY: /secrets/follower1.key

  follower2:
    <<: *node
    environment:
      <<: *secured
      TLS_CERT: /secrets/follower2.pem
      TLS_KEY: /secrets/follower2.key
      PEER_TLS_CERT: /secrets/follower2.pem
      PEER_TLS_KEY: /secrets/follower2.key

  follower3:
    <<: *node
    environment:
      <<: *secured
      TLS_CERT: /secrets/follower3.pem
      TLS_KEY: /secrets/follower3.key
      PEER_TLS_CERT: /secrets/follower3.pem
      PEER_TLS_KEY: /secrets/follower3.key

  follower4:
    <<: *node
    environment:
      <<: *secured
      TLS_CERT: /secrets/follower4.pem
      TLS_KEY: /secrets/follower4.key
      PEER_TLS_CERT: /secrets/follower4.pem
      PEER_TLS_KEY: /secrets/follower4.key

  follower5:
    <<: *node
    environment:
      <<: *secured
      TLS_CERT: /secrets/follower5.pem
      TLS_KEY: /secrets/follower5.key
      PEER_TLS_CERT: /secrets/follower5.pem
      PEER_TLS_KEY: /secrets/follower5.key

volumes:
  secrets:

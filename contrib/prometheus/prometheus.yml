# Collects the metrics of a quorate cluster and evaluates the rules in rules.yml:
#
#   prometheus --config.file=contrib/prometheus/prometheus.yml
#
# For your own cluster, change the token and `targets` at the end.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  # The alert rules look for this name.
  - job_name: quorate
    # For a cluster with TLS (docs/security.md), remove the marks.
    #scheme: https
    #tls_config: { ca_file: ca.pem }
    # A node with a secret CLUSTER_TOKEN serves its metrics only for a token. This one is compose's default.
    # For your own cluster, use the file instead, with a token of the role `read`, or CLUSTER_TOKEN if there is
    # no AUTH_FILE.
    authorization:
      credentials: local-only
      #credentials_file: prometheus.token
    static_configs:
      # One entry for each cluster. The rules and the dashboard distinguish clusters by this label.
      - labels: { cluster: main }
        # Every node, as host:port. These are the leader and the five followers of `docker compose up` and `quorate cluster`;
        # in raft mode both use the ports 9000 to 9004.
        targets:
          - 127.0.0.1:8000
          - 127.0.0.1:8001
          - 127.0.0.1:8002
          - 127.0.0.1:8003
          - 127.0.0.1:8004
          - 127.0.0.1:8005

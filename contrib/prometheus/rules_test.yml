# Shows when each alert fires, and that nothing fires while all is well:
#
#   promtool test rules contrib/prometheus/rules_test.yml
#
# Each test lists all alerts that fire at that time, so an alert that fires without need fails it as well.

rule_files: [rules.yml]
evaluation_interval: 15s

tests:
  - name: nothing fires in a healthy cluster of quorum mode
    interval: 15s
    input_series:
      - { series: 'up{job="quorate", cluster="c", instance="leader"}', values: 1x80 }
      - { series: 'up{job="quorate", cluster="c", instance="f1"}', values: 1x80 }
      - { series: 'up{job="quorate", cluster="c", instance="f2"}', values: 1x80 }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="leader"}', values: 1x80 }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="f1"}', values: 0x80 }
      # All followers are needed, so there is none to spare.
      - { series: 'quorate_write_quorum{job="quorate", cluster="c", instance="leader"}', values: 2x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f1"}', values: 1x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f2"}', values: 1x80 }
      # A follower that catches up quickly.
      - { series: 'quorate_follower_lag_versions{job="quorate", cluster="c", instance="leader", follower="f1"}', values: 50000x8 3x72 }
      - { series: 'quorate_http_requests_total{job="quorate", cluster="c", instance="leader", route="/write", code="200"}', values: 0+900x80 }
      # Half of the reads would be stale with quorum 1, but writes wait for 2.
      - { series: 'quorate_stale_ratio{job="quorate", cluster="c", instance="leader", source="predicted", quorum="1", t_ms="50"}', values: 0.5x80 }
      - { series: 'quorate_stale_ratio{job="quorate", cluster="c", instance="leader", source="predicted", quorum="2", t_ms="50"}', values: 0.01x80 }
      - { series: 'quorate_stale_ratio{job="quorate", cluster="c", instance="leader", source="predicted", quorum="2", t_ms="0"}', values: 0.3x80 }
      - { series: 'quorate_backup_age_seconds{job="quorate", cluster="c", instance="leader"}', values: 0+15x80 }
      - { series: 'quorate_backup_interval_seconds{job="quorate", cluster="c", instance="leader"}', values: 3600x80 }
      # Refusals that ended long ago.
      - { series: 'quorate_writes_unavailable_total{job="quorate", cluster="c", instance="leader"}', values: 7x80 }
      - { series: 'quorate_quorum_timeouts_total{job="quorate", cluster="c", instance="leader"}', values: 7x80 }
      - { series: 'quorate_http_request_duration_seconds_bucket{job="quorate", cluster="c", instance="leader", route="/write", le="0.004"}', values: 0+900x80 }
      - { series: 'quorate_http_request_duration_seconds_bucket{job="quorate", cluster="c", instance="leader", route="/write", le="+Inf"}', values: 0+900x80 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }
      - expr: cluster:quorate_spare_followers:max
        eval_time: 20m
        exp_samples: [{ labels: 'cluster:quorate_spare_followers:max{job="quorate", cluster="c"}', value: 0 }]

  - name: nothing fires when members of raft mode change their leader once
    interval: 15s
    input_series:
      - { series: 'up{job="quorate", cluster="c", instance="n1"}', values: 1x80 }
      - { series: 'up{job="quorate", cluster="c", instance="n2"}', values: 1x80 }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="n1"}', values: 1x40 0x40 }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="n2"}', values: 0x41 1x39 }
      - { series: 'quorate_raft_term{job="quorate", cluster="c", instance="n1"}', values: 1x40 2x40 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="n2", follower="n1"}', values: _x41 1x39 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="n2", follower="n3"}', values: _x41 1x39 }
      - { series: 'quorate_write_quorum{job="quorate", cluster="c", instance="n2"}', values: 1x80 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 10m30s, exp_samples: [] }
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }
      - expr: cluster:quorate_spare_followers:max
        eval_time: 20m
        exp_samples: [{ labels: 'cluster:quorate_spare_followers:max{job="quorate", cluster="c"}', value: 1 }]

  - name: the leader of quorum mode is lost
    interval: 15s
    input_series:
      - { series: 'up{job="quorate", cluster="c", instance="leader"}', values: 1x8 0x20 }
      - { series: 'up{job="quorate", cluster="c", instance="f1"}', values: 1x28 }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="leader"}', values: 1x8 stale }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="f1"}', values: 0x28 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 2m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="QuorateNoLeader"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown"}', value: 1 }

  - name: the process of a follower has ended
    interval: 15s
    input_series:
      - { series: 'up{job="quorate", cluster="c", instance="leader"}', values: 1x80 }
      - { series: 'up{job="quorate", cluster="c", instance="f1"}', values: 0x80 }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="leader"}', values: 1x80 }
      - { series: 'quorate_write_quorum{job="quorate", cluster="c", instance="leader"}', values: 1x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f1"}', values: 0x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f2"}', values: 1x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f3"}', values: 1x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="QuorateNodeDown"}', value: 1 }]

  - name: of five followers, of which a write needs three, one after the other goes down
    interval: 15s
    input_series:
      - { series: 'up{job="quorate", cluster="c", instance="leader"}', values: 1x80 }
      - { series: 'quorate_is_leader{job="quorate", cluster="c", instance="leader"}', values: 1x80 }
      - { series: 'quorate_write_quorum{job="quorate", cluster="c", instance="leader"}', values: 3x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f1"}', values: 0x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f2"}', values: 1x16 0x64 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f3"}', values: 1x40 0x40 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f4"}', values: 1x80 }
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f5"}', values: 1x80 }
      - { series: 'quorate_writes_unavailable_total{job="quorate", cluster="c", instance="leader"}', values: 0x40 0+30x40 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="QuorateNoSpareFollower"}', value: 1 }
          - { labels: '{alertname="QuorateFollowerIncomplete"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="QuorateNoQuorum"}', value: 1 }
          - { labels: '{alertname="QuorateWritesRefused"}', value: 1 }
          - { labels: '{alertname="QuorateFollowerIncomplete"}', value: 2 }

  - name: writes to /kv are rejected in one cluster, and only reads in another
    interval: 15s
    input_series:
      - { series: 'quorate_writes_unavailable_total{job="quorate", cluster="c", instance="leader"}', values: 0+30x40 }
      - { series: 'quorate_writes_unavailable_total{job="quorate", cluster="d", instance="f1"}', values: 0x40 }
      - { series: 'quorate_http_requests_total{job="quorate", cluster="d", instance="f1", route="/kv/{*key}", code="503"}', values: 0+30x40 }
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="QuorateWritesRefused", cluster="c"}', value: 1 }]

  - name: a follower is slow
    interval: 15s
    input_series:
      - { series: 'quorate_follower_up{job="quorate", cluster="c", instance="leader", follower="f1"}', values: 1x80 }
      - { series: 'quorate_follower_lag_versions{job="quorate", cluster="c", instance="leader", follower="f1"}', values: 0+1000x80 }
      - { series: 'quorate_quorum_timeouts_total{job="quorate", cluster="c", instance="leader"}', values: 0+5x80 }
      - { series: 'quorate_http_request_duration_seconds_bucket{job="quorate", cluster="c", instance="leader", route="/write", le="0.5"}', values: 0+90x80 }
      - { series: 'quorate_http_request_duration_seconds_bucket{job="quorate", cluster="c", instance="leader", route="/write", le="1"}', values: 0+100x80 }
      - { series: 'quorate_http_request_duration_seconds_bucket{job="quorate", cluster="c", instance="leader", route="/write", le="+Inf"}', values: 0+100x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateFollowerLagging"}', value: 1 }
          - { labels: '{alertname="QuorateQuorumTimeouts"}', value: 1 }
          - { labels: '{alertname="QuorateWritesSlow"}', value: 1 }

  - name: members of raft mode elect a leader every minute
    interval: 15s
    input_series:
      - { series: 'quorate_raft_term{job="quorate", cluster="c", instance="n1"}', values: 1x4 2x4 3x4 4x4 5x4 6x4 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="QuorateElections"}', value: 1 }]

  - name: a member of raft mode has a slow disk
    interval: 15s
    input_series:
      - { series: 'quorate_storage_fsync_seconds_bucket{job="quorate", cluster="c", instance="n1", le="0.25"}', values: 0+100x80 }
      - { series: 'quorate_storage_fsync_seconds_bucket{job="quorate", cluster="c", instance="n1", le="+Inf"}', values: 0+100x80 }
      - { series: 'quorate_storage_fsync_seconds_bucket{job="quorate", cluster="c", instance="n2", le="0.01"}', values: 0+100x80 }
      - { series: 'quorate_storage_fsync_seconds_bucket{job="quorate", cluster="c", instance="n2", le="+Inf"}', values: 0+100x80 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="QuorateDiskSlow", instance="n1"}', value: 1 }]

  - name: members of raft mode commit slowly
    interval: 15s
    input_series:
      - { series: 'quorate_raft_commit_seconds_bucket{job="quorate", cluster="c", instance="n1", le="0.25"}', values: 0+90x80 }
      - { series: 'quorate_raft_commit_seconds_bucket{job="quorate", cluster="c", instance="n1", le="0.5"}', values: 0+100x80 }
      - { series: 'quorate_raft_commit_seconds_bucket{job="quorate", cluster="c", instance="n1", le="+Inf"}', values: 0+100x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="QuorateCommitsSlow"}', value: 1 }]

  - name: reads miss writes for too long
    interval: 15s
    input_series:
      - { series: 'quorate_write_quorum{job="quorate", cluster="c", instance="leader"}', values: 3x80 }
      - { series: 'quorate_stale_ratio{job="quorate", cluster="c", instance="leader", source="predicted", quorum="3", t_ms="50"}', values: 0.2x80 }
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="QuorateReadsStale", alertstate="firing", severity="warning", job="quorate", cluster="c"}', value: 1 }

  - name: the disk of a member fills up
    interval: 15s
    input_series:
      - { series: 'quorate_disk_size_bytes{job="quorate", cluster="c", instance="n1"}', values: 1000x80 }
      - { series: 'quorate_disk_available_bytes{job="quorate", cluster="c", instance="n1"}', values: 220x20 190x60 }
      - { series: 'quorate_disk_needed_bytes{job="quorate", cluster="c", instance="n1"}', values: 0x80 }
      - { series: 'quorate_disk_size_bytes{job="quorate", cluster="c", instance="n2"}', values: 1000x80 }
      - { series: 'quorate_disk_available_bytes{job="quorate", cluster="c", instance="n2"}', values: 220x80 }
      - { series: 'quorate_disk_needed_bytes{job="quorate", cluster="c", instance="n2"}', values: 0x80 }
      - { series: 'quorate_disk_size_bytes{job="quorate", cluster="c", instance="n3"}', values: 1000x80 }
      - { series: 'quorate_disk_available_bytes{job="quorate", cluster="c", instance="n3"}', values: 500x80 }
      - { series: 'quorate_disk_needed_bytes{job="quorate", cluster="c", instance="n3"}', values: 280x20 310x60 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 5m, exp_samples: [] }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateDiskFull", instance="n1"}', value: 1 }
          - { labels: '{alertname="QuorateDiskFull", instance="n3"}', value: 1 }

  - name: the store fills up, and then rejects writes
    interval: 15s
    input_series:
      - { series: 'quorate_store_max_bytes{job="quorate", cluster="c", instance="n1"}', values: 1000x80 }
      - { series: 'quorate_store_bytes{job="quorate", cluster="c", instance="n1"}', values: 790x20 810x39 1000x20 }
      - { series: 'quorate_writes_store_full_total{job="quorate", cluster="c", instance="n1"}', values: 0x60 10+10x20 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 5m, exp_samples: [] }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="QuorateStoreNearlyFull", instance="n1"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="QuorateStoreNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateStoreFull"}', value: 1 }

  - name: the data of a node differs until it is repaired
    interval: 15s
    input_series:
      - { series: 'quorate_state_mismatches{job="quorate", cluster="c", instance="n1"}', values: 0x20 1x20 0x20 }
      - { series: 'quorate_state_mismatches{job="quorate", cluster="c", instance="n2"}', values: 0x20 1x20 0x20 }
      - { series: 'quorate_state_mismatches{job="quorate", cluster="other", instance="n1"}', values: 0x62 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 5m, exp_samples: [] }
      - expr: ALERTS
        eval_time: 5m30s
        exp_samples:
          - { labels: 'ALERTS{alertname="QuorateStateMismatch", alertstate="firing", severity="critical", job="quorate", cluster="c"}', value: 1 }
      - { expr: ALERTS, eval_time: 12m, exp_samples: [] }

  - name: backups fail
    interval: 15s
    input_series:
      - { series: 'quorate_backup_age_seconds{job="quorate", cluster="c", instance="leader"}', values: 0+15x120 }
      - { series: 'quorate_backup_interval_seconds{job="quorate", cluster="c", instance="leader"}', values: 600x120 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26m
        exp_samples: [{ labels: '{alertname="QuorateBackupOld"}', value: 1 }]

  - name: a certificate runs out, and its replacement is wrong
    interval: 1m
    input_series:
      - { series: 'quorate_certificate_expiry_days{job="quorate", cluster="c", instance="leader", setting="TLS_CERT"}', values: 15x10 13x20 }
      - { series: 'quorate_security_reload_failures{job="quorate", cluster="c", instance="leader"}', values: 0x20 1x10 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="QuorateCertificateExpires"}', value: 1 }
          - { labels: '{alertname="QuorateReloadFailed"}', value: 1 }

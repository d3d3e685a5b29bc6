# Recording and alert rules for clusters of both modes. Critical: clients cannot write, or data is wrong. Warning: neither.
# rules_test.yml shows when each alert fires.

groups:
  - name: quorate
    rules:
      # Followers that may go down before writes stop; below 0, writes are refused. Only a leader knows the state of the others.
      - record: cluster:quorate_spare_followers:max
        expr: |
          max by (job, cluster) (
            sum without (follower) (quorate_follower_up)
            - quorate_write_quorum
          )

      # As clients see it, waiting for the quorum included.
      - record: cluster:quorate_write_duration_seconds:p99
        expr: |
          histogram_quantile(0.99,
            sum by (job, cluster, le) (rate(quorate_http_request_duration_seconds_bucket{route="/write"}[5m])))

      - alert: QuorateNoLeader
        expr: count by (job, cluster) (up{job="quorate"}) unless on (job, cluster) (quorate_is_leader == 1)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no leader"
          description: >-
            None of its {{ $value }} nodes leads, so writes are refused. In quorum mode, restart the leader. In raft mode, restart
            members until a majority is up. If their data is lost, see docs/operations.md#lost-quorum-raft-mode.

      - alert: QuorateNoQuorum
        expr: cluster:quorate_spare_followers:max < 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.cluster }} refuses writes: too few followers are up"
          description: >-
            A write needs more followers than are up. `quorate status` names those that are down: restart them. If their data is
            lost, see docs/operations.md#replace, or in raft mode docs/operations.md#lost-quorum-raft-mode.

      - alert: QuorateWritesRefused
        expr: sum by (job, cluster) (rate(quorate_writes_unavailable_total[2m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.cluster }} refuses {{ $value | humanize }} writes per second"
          description: >-
            None of them was stored. The label `reason` of quorate_refusals_total says why. Look it up in
            docs/troubleshooting.md#writes-fail-what-now.

      - alert: QuorateStoreFull
        expr: sum by (job, cluster) (rate(quorate_writes_store_full_total[2m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The store of cluster {{ $labels.cluster }} is full: {{ $value | humanize }} writes per second get 507"
          description: >-
            None of them was stored. Reads and deletes go on. Delete keys, or raise MAX_STORE_BYTES: docs/operations.md#full-store.

      # Each node by its own limit: a follower with less memory than its leader is not protected by the leader's.
      - alert: QuorateStoreNearlyFull
        expr: quorate_store_bytes / quorate_store_max_bytes >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The store of node {{ $labels.instance }} of cluster {{ $labels.cluster }} is {{ $value | humanizePercentage }} full"
          description: >-
            At MAX_STORE_BYTES the leader rejects writes that grow the store. Delete keys, or raise the limit:
            docs/operations.md#full-store.

      # Without `for`: one comparison is proof.
      - alert: QuorateStateMismatch
        expr: max by (job, cluster) (quorate_state_mismatches) > 0
        labels: { severity: critical }
        annotations:
          summary: "The data of {{ $value }} nodes of cluster {{ $labels.cluster }} differs from that of others"
          description: >-
            Clients may have read wrong data. `quorate status` names the nodes and says what to do: docs/operations.md#state-mismatch.

      - alert: QuorateQuorumTimeouts
        expr: sum by (job, cluster) (rate(quorate_quorum_timeouts_total[5m])) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Cluster {{ $labels.cluster }} does not confirm all writes in time"
          description: >-
            {{ $value | humanize }} writes per second were answered with 504: they may be stored or not. Followers are slow or were
            just lost; quorate_follower_ack_seconds shows which. Clients should retry with the same Idempotency-Key.
            To replace a follower, see docs/operations.md#replace.

      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} does not answer"
          description: >-
            Restart it with the same settings. If its disk is lost, see docs/operations.md#replace.

      # With WRITE_QUORUM equal to the number of followers there is never one to spare, which is no reason to alert.
      - alert: QuorateNoSpareFollower
        expr: cluster:quorate_spare_followers:max == 0 and on (job, cluster) quorate_follower_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Cluster {{ $labels.cluster }} refuses writes if one more follower goes down"
          description: >-
            Do not restart a node now. First bring back the followers that are down (`quorate status`), or replace them:
            docs/operations.md#replace.

      # All nodes answer Prometheus, but the leader does not reach one, or it cannot catch up. Else QuorateNodeDown is enough.
      - alert: QuorateFollowerIncomplete
        expr: quorate_follower_up == 0 unless on (job, cluster) up{job="quorate"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Follower {{ $labels.follower }} of cluster {{ $labels.cluster }} does not count for writes"
          description: >-
            The leader does not reach it, it has another token, or it is catching up. `quorate status` says why. To replace it, see
            docs/operations.md#replace.

      - alert: QuorateFollowerLagging
        expr: min_over_time(quorate_follower_lag_versions[5m]) > 10000 and on (job, cluster, instance, follower) quorate_follower_up == 1
        labels: { severity: warning }
        annotations:
          summary: "Follower {{ $labels.follower }} of cluster {{ $labels.cluster }} is {{ $value }} versions behind"
          description: >-
            Reads from it are old, and it was at least that far behind for 5 minutes. Its processor, disk or network is too slow for
            the writes. To move it to another machine, see docs/operations.md#replace.

      # Choose a limit that fits your network, MAX_DELAY and clients.
      - alert: QuorateWritesSlow
        expr: cluster:quorate_write_duration_seconds:p99 > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Writes to cluster {{ $labels.cluster }} are slow: p99 is {{ $value | humanizeDuration }}"
          description: >-
            quorate_follower_ack_seconds shows which follower is slow. docs/limits.md#what-takes-how-long lists the parts of a write.

      # For reads at a random follower 50 ms after a write was answered. Choose a time, one of those that /metrics has, and a limit.
      - alert: QuorateReadsStale
        expr: |
          max by (job, cluster) (
            quorate_stale_ratio{source="predicted", t_ms="50"}
            and on (job, cluster, quorum) count_values by (job, cluster) ("quorum", quorate_write_quorum)
          ) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the reads in cluster {{ $labels.cluster }} are stale 50 ms after a write"
          description: >-
            Followers get writes late. quorate_follower_ack_seconds shows which, and `quorate predict` what a larger WRITE_QUORUM would
            change. Clients can send min_version: docs/troubleshooting.md#reads-return-old-values.

      - alert: QuorateElections
        expr: max by (job, cluster) (changes(quorate_raft_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Cluster {{ $labels.cluster }} had {{ $value }} elections in 15 minutes"
          description: >-
            Writes wait during each of them. Members are overloaded, or ELECTION_TIMEOUT_MIN is too short for the network. Run fewer
            programs on those machines, or use longer timeouts: docs/limits.md#slow-links.

      - alert: QuorateCommitsSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, cluster, le) (rate(quorate_raft_commit_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Cluster {{ $labels.cluster }} commits slowly: p99 is {{ $value | humanizeDuration }}"
          description: >-
            A majority takes long to store entries. If QuorateDiskSlow fires as well, the cause is a disk; else it is the network or a
            busy machine: docs/limits.md#what-takes-how-long.

      - alert: QuorateDiskSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, cluster, instance, le) (rate(quorate_storage_fsync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Member {{ $labels.instance }} of cluster {{ $labels.cluster }} stores entries slowly: p99 is {{ $value | humanizeDuration }}"
          description: >-
            Its disk takes long to sync, so move other programs off it. docs/limits.md#timeouts has the settings for slow disks. To move the member
            to another disk, see docs/operations.md#replace.

      - alert: QuorateDiskFull
        expr: 1 - (quorate_disk_available_bytes - quorate_disk_needed_bytes) / quorate_disk_size_bytes > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of member {{ $labels.instance }} of cluster {{ $labels.cluster }} is {{ $value | humanizePercentage }} full, with the space that snapshots need"
          description: >-
            A member stops when its disk is full. Remove other files, enlarge the disk, or move the member to a larger one:
            docs/operations.md#replace.

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_days < 14
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.setting }} of {{ $labels.instance }} expires in {{ $value | printf \"%.0f\" }} days"
          description: >-
            Once it has expired, clients or other nodes cannot connect. Replace the file: docs/security.md#rotate.

      - alert: QuorateReloadFailed
        expr: quorate_security_reload_failures > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not use its changed certificates or tokens"
          description: >-
            The old ones are still in force, revoked tokens included, and the node would not start again. `security.problems` in its
            /health says what is wrong: docs/security.md#rotate.

      # The leader writes them. Without BACKUP_DIR there are no such metrics.
      - alert: QuorateBackupOld
        expr: quorate_backup_age_seconds > 2 * quorate_backup_interval_seconds
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Cluster {{ $labels.cluster }} has not been backed up for {{ $value | humanizeDuration }}"
          description: >-
            `backup` in the /health of {{ $labels.instance }} says why the last attempt failed. Until that is repaired, save a backup by
            hand: docs/backup.md#take-a-backup.

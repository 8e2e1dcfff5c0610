# Chronik's alerts; they need recording-rules.yml. `critical` needs a person now, `warning` within working hours.
# A summary has no variables, so that it also describes a group of alerts. `runbook` is a path in the repository, which
# alertmanager.yml turns into a link.
groups:
  - name: chronik-alerts
    rules:
      # --- Availability ---

      - alert: ChronikNoTargets
        expr: absent(up{job="chronik"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus scrapes no Chronik node
          description: >-
            No other Chronik alert can fire. Check that the scrape job is named `chronik` and has targets.
          runbook: docs/monitoring.md#no-targets

      - alert: ChronikNodeDown
        expr: max by (cluster, instance) (up{job="chronik"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A node does not respond to scrapes
          description: >-
            {{ $labels.instance }} is down, frozen or unreachable. Run `chronikctl health`; if the process has exited,
            read the end of its log and look for an out-of-memory kill.
          runbook: docs/runbooks/open-breaker.md

      - alert: ChronikShardStuck
        # Scrapes and heartbeats do not pass through the event loop, and its gauges keep their last values.
        expr: |
          min by (cluster, instance) (rate(chronik_shard_busy_seconds_total[2m])) == 0
          and on (cluster, instance) chronik_ready == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A node's event loop has stopped
          description: >-
            {{ $labels.instance }} responds to scrapes but processes no requests or Raft messages. Save its stacks and
            restart it.
          runbook: docs/runbooks/open-breaker.md

      - alert: ChronikNoMetadataLeader
        # Also fires when all nodes are down.
        expr: count by (cluster) (up{job="chronik"}) unless on (cluster) chronik_metadata_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No reachable node leads the metadata log
          description: >-
            The cluster has probably lost its quorum. Run `chronikctl health` and start the nodes that are down. If
            their disks are lost, see docs/runbooks/lost-majority.md.
          runbook: docs/runbooks/cluster-down.md

      - alert: ChronikOfflinePartitions
        expr: cluster:chronik_offline_partitions:median > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Partitions have no leader
          description: >-
            {{ $value }} partitions can be neither written nor read. Run `chronikctl health` to see which, and start the
            nodes that hold their replicas.
          runbook: docs/runbooks/cluster-down.md

      - alert: ChronikNodeNotReady
        expr: max by (cluster, instance) (chronik_ready) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node is running but not ready
          description: >-
            {{ $labels.instance }} has not joined or caught up, is cut off, or has a frozen thread or a hung disk. Its
            `/readyz` and `chronikctl doctor` say which. Do not restart another node meanwhile.
          runbook: docs/runbooks/cold-start.md

      # --- Replication ---

      - alert: ChronikUnderMinIsrPartitions
        expr: cluster:chronik_under_min_isr_partitions:sum > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Partitions have fewer in-sync replicas than min.insync.replicas
          description: >-
            {{ $value }} partitions reject writes with acks=all. Run `chronikctl health` to find the replicas that lag.
          runbook: docs/runbooks/lagging-replica.md

      - alert: ChronikUnderReplicatedPartitions
        expr: cluster:chronik_under_replicated_partitions:sum + max by (cluster) (chronik_metadata_under_replicated) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Partitions or the metadata log are under-replicated
          description: >-
            {{ $value }} Raft groups have a replica outside the ISR, so another failure may stop them. Run
            `chronikctl health` to find the node.
          runbook: docs/runbooks/lagging-replica.md

      - alert: ChronikElectionStorm
        # Counts the minutes with a failover, since one failure elects many leaders. New partitions and leadership transfers
        # trip no circuit breaker. Restarts of several nodes, none more than twice, are taken for a rolling restart.
        expr: |
          count_over_time((
            sum by (cluster) (increase(chronik_raft_election_count[2m])) > 0
            and sum by (cluster) (increase(chronik_circuit_breaker_trips_total[2m])) > 0
          )[10m:1m]) >= 7
          unless (
            count by (cluster) (changes(process_start_time_seconds{job="chronik"}[15m]) > 0) > 1
            unless count by (cluster) (changes(process_start_time_seconds{job="chronik"}[15m]) > 2)
          )
        labels:
          severity: warning
        annotations:
          summary: Leaders failed repeatedly within ten minutes
          description: >-
            Nodes keep losing contact with each other. `chronikctl raft history` names the node that did not respond.
          runbook: docs/runbooks/election-storm.md

      - alert: ChronikBreakerOpen
        expr: max by (cluster, peer) (chronik_circuit_breaker_state) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The circuit breaker of a node is open
          description: >-
            Other nodes send no records to node {{ $labels.peer }}. Run `chronikctl explain node {{ $labels.peer }}`.
          runbook: docs/runbooks/open-breaker.md

      - alert: ChronikReassignmentStuck
        expr: max by (cluster) (chronik_reassignment_oldest_seconds) > 1800 # seconds
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A reassignment has been running for more than 30 minutes
          description: >-
            The oldest reassignment began {{ $value | humanizeDuration }} ago. `chronikctl rebalance status` shows
            whether it makes progress.
          runbook: docs/runbooks/stuck-rebalance.md

      # --- Clients ---

      - alert: ChronikProduceLatency
        expr: instance:chronik_produce_latency_seconds:p99_rate2m > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The p99 produce latency is above 100 ms
          description: >-
            The p99 on {{ $labels.instance }} is {{ $value | humanizeDuration }}. Run `chronikctl doctor` to look for a
            slow disk.
          runbook: docs/runbooks/high-latency.md

      - alert: ChronikProduceLatency
        expr: instance:chronik_produce_latency_seconds:p99_rate2m > 0.5
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The p99 produce latency is above 500 ms
          description: >-
            The p99 on {{ $labels.instance }} is {{ $value | humanizeDuration }}. Run `chronikctl doctor` to look for a
            slow disk.
          runbook: docs/runbooks/high-latency.md

      - alert: ChronikRequestErrors
        expr: cluster:chronik_kafka_errors_per_request:ratio_rate2m > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Errors caused by the cluster exceed 1 % of requests
          description: >-
            The error rate is {{ $value | humanizePercentage }}. `chronik_kafka_errors_total` names the errors; run
            `chronikctl doctor` for the cause.
          runbook: docs/runbooks/cluster-down.md

      - alert: ChronikRequestErrors
        expr: cluster:chronik_kafka_errors_per_request:ratio_rate2m > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Errors caused by the cluster exceed 5 % of requests
          description: >-
            The error rate is {{ $value | humanizePercentage }}. `chronik_kafka_errors_total` names the errors; run
            `chronikctl doctor` for the cause.
          runbook: docs/runbooks/cluster-down.md

      - alert: ChronikTimeouts
        expr: cluster:chronik_io_timeouts_per_request:ratio_rate2m > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Timeouts exceed 1 % of requests
          description: >-
            The timeout rate is {{ $value | humanizePercentage }}. `chronik_io_timeouts_total` names the operation; run
            `chronikctl doctor` for the cause.
          runbook: docs/runbooks/high-latency.md

      - alert: ChronikConsumerLag
        expr: |
          max by (cluster, group, topic) (chronik_consumer_lag_seconds) > 300
          unless on (cluster, group) chronik_consumer_status{status=~"OK|IDLE|NO_COMMITS"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A consumer group is more than five minutes behind
          description: >-
            Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind on topic {{ $labels.topic }}. Run
            `chronikctl explain group {{ $labels.group }}`.
          runbook: docs/monitoring.md#consumer-lag

      - alert: ChronikConsumerFallingBehind
        expr: max by (cluster, group) (chronik_consumer_status{status=~"STALLED|SLOW|SKEWED"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: A consumer group is stalled, slow or skewed
          description: >-
            Group {{ $labels.group }} does not keep up with its topics.
            Run `chronikctl explain group {{ $labels.group }}`.
          runbook: docs/consumer-lag.md#falling-behind

      - alert: ChronikConsumerRebalancing
        expr: max by (cluster, group) (chronik_consumer_status{status="REBALANCING"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A consumer group keeps rebalancing
          description: >-
            The members of group {{ $labels.group }} keep changing, or a rebalance does not end.
            Run `chronikctl explain group {{ $labels.group }}`.
          runbook: docs/consumer-lag.md#rebalancing

      - alert: ChronikConsumerNotCommitting
        expr: |
          max by (cluster, group) (chronik_consumer_status{status="NO_COMMITS"})
          and on (cluster, group) min_over_time(chronik_consumer_lag_records[2m]) > max_over_time(chronik_consumer_lag_records[2m] offset 3m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A consumer group receives records and never commits
          description: >-
            Group {{ $labels.group }} has not been seen to commit in an assigned partition, and its lag grows.
            Run `chronikctl explain group {{ $labels.group }}`.
          runbook: docs/consumer-lag.md#no-commits

      - alert: ChronikConsumerLosingRecords
        expr: max by (cluster, group) (chronik_consumer_status{status=~"DATA_LOST|AT_RISK"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: A consumer group misses records, or will within an hour
          description: >-
            Retention deletes records before group {{ $labels.group }} has consumed them.
            Run `chronikctl explain group {{ $labels.group }}`.
          runbook: docs/consumer-lag.md#records-at-risk

      - alert: ChronikTransactionOpen
        expr: max by (cluster) (chronik_partition_oldest_open_transaction_seconds) > 600 # seconds
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A transaction has been open for more than ten minutes
          description: >-
            Consumers with read_committed have received nothing new from a partition for
            {{ $value | humanizeDuration }}. `chronikctl txn list` names the producer.
          runbook: docs/runbooks/open-transaction.md

      # --- Storage ---

      - alert: ChronikDiskFilling
        expr: instance:chronik_disk_used:ratio > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A disk is more than 80 % full
          description: >-
            The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full. A full node stores no more
            records. Remove other files, or shorten the retention of the largest topic.
          runbook: docs/runbooks/disk-full.md

      - alert: ChronikDiskFilling
        expr: instance:chronik_disk_used:ratio > 0.9 or (instance:chronik_disk_used:ratio and on (cluster, instance) chronik_wal_disk_full == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A disk is more than 90 % full, or has no space for a WAL segment
          description: >-
            The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full. A full node stores no more
            records. Remove other files, or shorten the retention of the largest topic.
          runbook: docs/runbooks/disk-full.md

      - alert: ChronikFsyncLatency
        expr: instance:chronik_wal_sync_latency_seconds:mean_rate2m > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The mean fsync latency of a disk is above 100 ms
          description: >-
            A write on {{ $labels.instance }} takes {{ $value | humanizeDuration }}. A second slow disk would delay all
            producers. See what else uses the disk (`iostat -x`).
          runbook: docs/runbooks/high-latency.md

      - alert: ChronikDamagedData
        # Not increase(), which misses damage that a node finds before it is first scraped.
        expr: |
          max by (cluster, instance) (
            chronik_wal_damage_found_total > 0
            unless chronik_wal_damage_found_total == chronik_wal_damage_found_total offset 15m
          )
        labels:
          severity: warning
        annotations:
          summary: A node has found damaged data on its disk
          description: >-
            {{ $labels.instance }} repairs it from other replicas, but its disk may be failing. Run
            `chronikctl storage status`, and check the disk.
          runbook: docs/runbooks/damaged-log.md

      - alert: ChronikDamagedData
        expr: max by (cluster, instance) (chronik_wal_damaged_replicas) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Damaged data is not repaired
          description: >-
            {{ $value }} replicas on {{ $labels.instance }} are damaged. Run `chronikctl storage status`, and delete
            nothing until you know that another replica is intact.
          runbook: docs/runbooks/damaged-log.md

      - alert: ChronikScrubOverdue
        expr: |
          max by (cluster, instance) (chronik_time_seconds - chronik_scrub_completed_timestamp_seconds)
          > 2 * max by (cluster, instance) (chronik_scrub_interval_seconds > 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A node has completed no scrub for twice the interval
          description: >-
            The data of {{ $labels.instance }} was last verified {{ $value | humanizeDuration }} ago, so damage may go
            unnoticed. Run `chronikctl storage status`.
          runbook: docs/monitoring.md#overdue-scrub

      - alert: ChronikWalBacklog
        # A large backlog that shrinks is normal after a deletion. Entries that cannot move show as dead bytes instead.
        expr: |
          max by (cluster, instance) (
            (max_over_time(chronik_wal_backlog_bytes[5m]) > chronik_wal_window_bytes and deriv(chronik_wal_backlog_bytes[10m]) >= 0)
            or (chronik_wal_dead_bytes > chronik_wal_window_bytes and chronik_wal_pinned_segments > 0)
          )
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Moves to cold files do not keep up
          description: >-
            The WAL of {{ $labels.instance }} holds {{ $value | humanize1024 }}B that should leave it: data does not move to cold
            files fast enough, and producers may be slowed. Run `chronikctl storage status`.
          runbook: docs/monitoring.md#wal-backlog

      - alert: ChronikErasureOverdue
        expr: max by (cluster, instance) (chronik_wal_oldest_deletion_age_seconds > chronik_wal_erasure_deadline_seconds)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node has not erased deleted records in time
          description: >-
            Records that were deleted {{ $value | humanizeDuration }} ago may still be in the files of {{ $labels.instance }}.
            Run `chronikctl storage status`.
          runbook: docs/storage.md#deleted-records-in-the-files

      - alert: ChronikSnapshotOld
        # Three times the default `raft.snapshot_interval`.
        expr: |
          max by (cluster, instance) (chronik_time_seconds - chronik_snapshot_newest_timestamp_seconds) > 3 * 3600
          and on (cluster, instance) chronik_time_seconds - process_start_time_seconds > 3 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node has taken no snapshot for three hours
          description: >-
            {{ $labels.instance }} has no recent snapshot of its metadata and consumer offsets. Run
            `chronikctl snapshot create` to see the error.
          runbook: docs/monitoring.md#old-snapshot

      # --- Bucket ---

      - alert: ChronikUploadsFailing
        expr: max by (cluster, instance) (chronik_tier_failing) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A node cannot write to the bucket
          description: >-
            Records stay on the disks until {{ $labels.instance }} can upload them. Run `chronikctl health` for the time
            until a disk is full, and `chronikctl storage check` for the cause.
          runbook: docs/runbooks/bucket-outage.md

      - alert: ChronikBucketUnreadable
        expr: max by (cluster, instance) (chronik_tier_bucket_unreadable) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node cannot read the bucket
          description: >-
            Consumers on {{ $labels.instance }} wait for the records that are only in the bucket. Run
            `chronikctl storage check` for the cause.
          runbook: docs/runbooks/bucket-outage.md

      - alert: ChronikUploadBacklog
        # Three times the default `tier.upload_after`.
        expr: max by (cluster, instance) (chronik_tier_backlog_age_seconds) > 3 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Uploads have not caught up for three hours
          description: >-
            The uploads of {{ $labels.instance }} have been behind for {{ $value | humanizeDuration }}. Run
            `chronikctl storage status`.
          runbook: docs/runbooks/bucket-outage.md#slow-uploads

      - alert: ChronikObjectsLost
        # A node reports a loss only for three minutes after a read or the daily sweep has met it.
        expr: max by (cluster, instance) (max_over_time(chronik_tier_lost_objects[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: Objects in the bucket are missing or damaged
          description: >-
            {{ $labels.instance }} cannot read {{ $value }} objects whose records are no longer on its disk. Run
            `chronikctl storage check`; the node's log names the objects.
          runbook: docs/runbooks/bucket-outage.md#lost-objects

      - alert: ChronikBackupOverdue
        # Only the metadata leader reports it.
        expr: max by (cluster) (chronik_backup_overdue) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The newest backup is too old
          description: >-
            The bucket has no backup of {{ $labels.cluster }} from the last two intervals of `backup.every`. Run
            `chronikctl backup status`.
          runbook: docs/backup.md#when-a-backup-is-overdue

      - alert: ChronikBackupPartial
        expr: max by (cluster) (chronik_backup_missed_partitions) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The latest backup lacks unavailable partitions
          description: >-
            Some partitions of {{ $labels.cluster }} were unavailable during its latest backup. Run
            `chronikctl backup status`.
          runbook: docs/backup.md#when-a-backup-is-partial

      - alert: ChronikRetentionPaused
        expr: max by (cluster) (chronik_tier_retention_paused_topics) > 0
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: The retention of restored topics has been paused for six hours
          description: >-
            Restored topics of {{ $labels.cluster }} grow without a limit. Run
            `chronikctl backup resume-retention --all --dry-run`.
          runbook: docs/backup.md#resume-retention

      - alert: ChronikStoredSnapshotOld
        # A node without a bucket has neither a stored snapshot nor a failure.
        expr: |
          max by (cluster, instance) (chronik_time_seconds - chronik_snapshot_stored_timestamp_seconds) > 3 * 3600
          and on (cluster, instance) chronik_time_seconds - process_start_time_seconds > 3 * 3600
          and on (cluster, instance) chronik_snapshot_stored_timestamp_seconds + chronik_snapshot_upload_failures_total > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node has stored no snapshot in the bucket for three hours
          description: >-
            Without a recent snapshot of {{ $labels.instance }}, a restore may get old topics, users and consumer
            offsets. Run `chronikctl health` for the error.
          runbook: docs/runbooks/bucket-outage.md

      # --- Security ---

      - alert: ChronikCertificateExpiring
        expr: min by (cluster, instance) (chronik_tls_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A certificate expires within 30 days
          description: >-
            The certificate of {{ $labels.instance }}, or its CA, has {{ $value | humanizeDuration }} left. Run
            `chronikctl doctor` for the ports, and renew it.
          runbook: docs/runbooks/certificates.md

      - alert: ChronikCertificateExpiring
        expr: min by (cluster, instance) (chronik_tls_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A certificate expires within 7 days
          description: >-
            The certificate of {{ $labels.instance }}, or its CA, has {{ $value | humanizeDuration }} left. After that,
            clients and other nodes cannot connect to it. Renew it now.
          runbook: docs/runbooks/certificates.md

      - alert: ChronikTlsReloadRefused
        expr: max by (cluster, instance) (chronik_tls_refused_ports) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node has refused its changed TLS files
          description: >-
            {{ $labels.instance }} still uses the previous files, and would not start again. Run `chronikctl doctor` for
            the reason.
          runbook: docs/runbooks/certificates.md

      - alert: ChronikFailedLogins
        expr: sum by (cluster) (rate(chronik_auth_failed_logins_total[2m])) * 60 > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: More than ten logins fail per minute
          description: >-
            {{ $value | humanize }} logins fail per minute. The events `login_failed` of the audit log have the users and
            their addresses.
          runbook: docs/monitoring.md#failed-logins

      - alert: ChronikAuditOverflow
        expr: sum by (cluster, instance) (increase(chronik_audit_events_dropped_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: A node has dropped audit events
          description: >-
            The audit log of {{ $labels.instance }} lacks denials, failed logins or other events that change nothing.
            Look for a slow disk, or a blocked reader of the node's log.
          runbook: docs/monitoring.md#audit-overflow

      - alert: ChronikAuditOverflow
        expr: sum by (cluster, instance) (increase(chronik_audit_refused_changes_total[10m])) > 0
        labels:
          severity: critical
        annotations:
          summary: A node refuses changes because it cannot write its audit log
          description: >-
            {{ $labels.instance }} refuses to change topics, configs, users and ACLs while its audit queue is full. Look
            for a hung disk, or a blocked reader of the node's log.
          runbook: docs/monitoring.md#audit-overflow

      - alert: ChronikPoolNearlyFull
        expr: chronik_pool_usage_ratio >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A pool that all clients share is 80 % full
          description: >-
            The pool {{ $labels.pool }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full. Run
            `chronikctl health`, which names the tenant that holds the most.
          runbook: docs/monitoring.md#full-pools

      # --- Hosts and versions ---

      - alert: ChronikClockSkew
        expr: instance:chronik_clock_skew_seconds:abs > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node's clock differs from that of Prometheus by more than a second
          description: >-
            The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}, which affects timestamps and
            retention. Run `chronikctl check clock`. If this fires for all nodes, check the clock of Prometheus.
          runbook: docs/runbooks/clock-skew.md

      - alert: ChronikDeletionsPaused
        expr: chronik_deletions_paused == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A node has paused retention, compaction and expiry
          description: >-
            {{ $labels.instance }} deletes nothing because it cannot rely on its {{ $labels.cause }}, so disks fill. Run
            `chronikctl health`.
          runbook: docs/monitoring.md#paused-deletions

      - alert: ChronikMixedVersions
        expr: count by (cluster) (count by (cluster, version) (chronik_build_info)) > 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Nodes have run different versions for an hour
          description: >-
            {{ $value }} versions are running. Run `chronikctl upgrade status`, then finish the upgrade or roll it back.
          runbook: docs/runbooks/rolling-upgrade.md

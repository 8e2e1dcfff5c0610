# Figures that the alerts and dashboards share. Every rule keeps the label `cluster`.
groups:
  - name: chronik-recording
    rules:
      # Only a partition's leader knows its ISR, so the nodes' figures add up.
      - record: cluster:chronik_under_replicated_partitions:sum
        expr: sum by (cluster) (chronik_under_replicated_partitions)
      - record: cluster:chronik_under_min_isr_partitions:sum
        expr: sum by (cluster) (chronik_under_min_isr_partitions)
      # Every node reports its view of the whole cluster. The median ignores one that is isolated or stuck.
      - record: cluster:chronik_offline_partitions:median
        expr: quantile by (cluster) (0.5, chronik_offline_partitions)
      # No leader reports an offline partition. Without those, a total outage would read as "0 under-replicated".
      - record: cluster:chronik_under_replicated_partitions:with_offline
        expr: cluster:chronik_under_replicated_partitions:sum + cluster:chronik_offline_partitions:median
      - record: cluster:chronik_under_min_isr_partitions:with_offline
        expr: cluster:chronik_under_min_isr_partitions:sum + cluster:chronik_offline_partitions:median
      # It is 0 only if every group could be measured. Otherwise, and without a known problem, it is absent.
      - record: cluster:chronik_consumer_problems:count
        expr: |
          count by (cluster) (max by (cluster, group) (chronik_consumer_status{status=~"DATA_LOST|AT_RISK|STALLED|SLOW|SKEWED"}))
          or max by (cluster) (chronik_consumer_lag_incomplete + chronik_consumer_unwatched_groups) + cluster:chronik_offline_partitions:median == 0

      - record: cluster:chronik_kafka_requests:rate2m
        expr: sum by (cluster) (rate(chronik_kafka_requests_total[2m]))
      # Errors that the cluster causes, not its clients. A response carries one error per partition, so this can exceed 1.
      - record: cluster:chronik_kafka_errors_per_request:ratio_rate2m
        expr: |
          sum by (cluster) (rate(chronik_kafka_errors_total{error=~"LEADER_NOT_AVAILABLE|NOT_LEADER_OR_FOLLOWER|NOT_ENOUGH_REPLICAS|REQUEST_TIMED_OUT|KAFKA_STORAGE_ERROR|COORDINATOR_NOT_AVAILABLE|UNKNOWN_SERVER_ERROR"}[2m]))
          / (cluster:chronik_kafka_requests:rate2m > 0)
      # Waits for a slow client, and at shutdown, do not count.
      - record: cluster:chronik_io_timeouts_per_request:ratio_rate2m
        expr: |
          sum by (cluster) (rate(chronik_io_timeouts_total{operation!~"request_read|response_write|drain"}[2m]))
          / (cluster:chronik_kafka_requests:rate2m > 0)

      - record: instance:chronik_produce_latency_seconds:p99_rate2m
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(chronik_produce_latency_seconds_bucket{phase="total"}[2m])))
      - record: instance:chronik_wal_sync_latency_seconds:mean_rate2m
        expr: |
          sum by (cluster, instance) (rate(chronik_wal_sync_latency_seconds_sum[2m]))
          / sum by (cluster, instance) (rate(chronik_wal_sync_latency_seconds_count[2m]))
      - record: instance:chronik_disk_used:ratio
        expr: max by (cluster, instance) (1 - chronik_disk_free_bytes / (chronik_disk_size_bytes > 0))
      # A sample is stamped when the scrape begins and the node reads its clock later, so the scrape's duration is no skew.
      - record: instance:chronik_clock_skew_seconds:abs
        expr: max by (cluster, instance) (clamp_min(abs(chronik_time_seconds - timestamp(chronik_time_seconds)) - scrape_duration_seconds, 0))

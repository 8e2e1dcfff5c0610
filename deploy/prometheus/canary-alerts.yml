# The alerts of `chronik-bench canary`, for Chronik and Apache Kafka alike. They need no other rule file. See docs/canary.md.
# Every `for` is longer than its rate's window, so that one failover or restart does not page.
groups:
  - name: chronik-canary-alerts
    rules:
      - alert: ChronikCanaryNodeFailing
        expr: |
          max by (cluster, node) (
            rate(chronik_canary_failures_total{node!="none"}[1m]) / (rate(chronik_canary_attempts_total[1m]) > 0)
          ) > 0.1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The canary's requests to a node fail
          description: >-
            Node {{ $labels.node }} fails {{ $value | humanizePercentage }} of the attempts of an operation. The
            canary's log has the error.
          runbook: docs/canary.md#a-node-fails

      - alert: ChronikCanaryCannotProbe
        expr: |
          max by (cluster, operation) (
            rate(chronik_canary_failures_total{node="none"}[1m]) / (rate(chronik_canary_attempts_total[1m]) > 0)
          ) > 0.1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The canary finds no cluster, topic, leader or coordinator
          description: >-
            The operation {{ $labels.operation }} fails, and no single node is the cause. The canary's log has the error.
          runbook: docs/canary.md#the-canary-cannot-probe

      - alert: ChronikCanaryRecordsLost
        expr: sum by (cluster, node) (increase(chronik_canary_lost_records_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: Acknowledged records of the canary were lost
          description: >-
            Node {{ $labels.node }} acknowledged records that the log no longer has. Applications may have lost
            records too.
          runbook: docs/canary.md#records-were-lost

      - alert: ChronikCanaryLatency
        expr: |
          histogram_quantile(0.99, sum by (cluster, node, le) (
            rate(chronik_canary_latency_seconds_bucket{operation="end_to_end"}[5m])
          )) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Records are slow to pass through a node
          description: >-
            The p99 of the end-to-end latency through node {{ $labels.node }} is {{ $value | humanizeDuration }}.
          runbook: docs/canary.md#a-node-is-slow

      - alert: ChronikCanaryNodeNotCovered
        expr: max by (cluster, node) (chronik_canary_led_partitions) == 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A node leads none of the canary's partitions
          description: >-
            The canary would not notice if node {{ $labels.node }} failed to write or read records.
          runbook: docs/canary.md#a-node-is-not-covered

      - alert: ChronikCanaryDown
        expr: max by (cluster) (up{job="chronik-canary"}) == 0 or absent(up{job="chronik-canary"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: No canary responds to scrapes
          description: >-
            No other alert of the canary can fire. Check its process, and that the scrape job is named `chronik-canary`.
          runbook: docs/canary.md#the-canary-is-down

# promtool test rules canary-alerts.test.yml
# One test per alert: when it does not fire yet, and then everything for which it fires.
rule_files: [canary-alerts.yml]
evaluation_interval: 15s

tests:
  # Node 1 has one failover. Node 2 is cut off and leads nothing.
  - name: ChronikCanaryNodeFailing
    interval: 15s
    input_series:
      - { series: 'chronik_canary_attempts_total{cluster="a", node="1", operation="produce"}', values: 0+15x40 }
      - { series: 'chronik_canary_failures_total{cluster="a", node="1", operation="produce"}', values: 0+0x3 15+0x36 }
      - { series: 'chronik_canary_attempts_total{cluster="a", node="2", operation="produce"}', values: 9+0x40 }
      - { series: 'chronik_canary_failures_total{cluster="a", node="2", operation="produce"}', values: 0+0x40 }
      - { series: 'chronik_canary_attempts_total{cluster="a", node="2", operation="metadata"}', values: 0+15x40 }
      - { series: 'chronik_canary_failures_total{cluster="a", node="2", operation="metadata"}', values: 0+15x40 }
      - { series: 'chronik_canary_attempts_total{cluster="a", node="none", operation="setup"}', values: 0+15x40 }
      - { series: 'chronik_canary_failures_total{cluster="a", node="none", operation="setup"}', values: 0+15x40 }
    promql_expr_test:
      - expr: &NodeFailing sum without (alertname, alertstate) (ALERTS{alertname="ChronikCanaryNodeFailing", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *NodeFailing
        eval_time: 3m
        exp_samples:
          - { labels: '{cluster="a", node="2", severity="critical"}', value: 1 }

  # The failures of a node have their own alert.
  - name: ChronikCanaryCannotProbe
    interval: 15s
    input_series:
      - { series: 'chronik_canary_attempts_total{cluster="a", node="none", operation="setup"}', values: 0+15x40 }
      - { series: 'chronik_canary_failures_total{cluster="a", node="none", operation="setup"}', values: 0+15x40 }
      - { series: 'chronik_canary_attempts_total{cluster="a", node="2", operation="metadata"}', values: 0+15x40 }
      - { series: 'chronik_canary_failures_total{cluster="a", node="2", operation="metadata"}', values: 0+15x40 }
    promql_expr_test:
      - expr: &CannotProbe sum without (alertname, alertstate) (ALERTS{alertname="ChronikCanaryCannotProbe", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *CannotProbe
        eval_time: 3m
        exp_samples:
          - { labels: '{cluster="a", operation="setup", severity="critical"}', value: 1 }

  # Node 2 loses one record.
  - name: ChronikCanaryRecordsLost
    interval: 15s
    input_series:
      - { series: 'chronik_canary_lost_records_total{cluster="a", node="1"}', values: 0+0x40 }
      - { series: 'chronik_canary_lost_records_total{cluster="a", node="2"}', values: 0+0x8 1+0x30 }
    promql_expr_test:
      - expr: &RecordsLost sum without (alertname, alertstate) (ALERTS{alertname="ChronikCanaryRecordsLost", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *RecordsLost
        eval_time: 3m
        exp_samples:
          - { labels: '{cluster="a", node="2", severity="critical"}', value: 1 }

  # One record in fifteen is slow on node 2.
  - name: ChronikCanaryLatency
    interval: 15s
    input_series:
      - { series: 'chronik_canary_latency_seconds_bucket{cluster="a", node="1", operation="end_to_end", le="0.5"}', values: 0+15x60 }
      - { series: 'chronik_canary_latency_seconds_bucket{cluster="a", node="1", operation="end_to_end", le="1"}', values: 0+15x60 }
      - { series: 'chronik_canary_latency_seconds_bucket{cluster="a", node="1", operation="end_to_end", le="+Inf"}', values: 0+15x60 }
      - { series: 'chronik_canary_latency_seconds_bucket{cluster="a", node="2", operation="end_to_end", le="0.5"}', values: 0+14x60 }
      - { series: 'chronik_canary_latency_seconds_bucket{cluster="a", node="2", operation="end_to_end", le="1"}', values: 0+15x60 }
      - { series: 'chronik_canary_latency_seconds_bucket{cluster="a", node="2", operation="end_to_end", le="+Inf"}', values: 0+15x60 }
    promql_expr_test:
      - expr: &Latency sum without (alertname, alertstate) (ALERTS{alertname="ChronikCanaryLatency", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: *Latency
        eval_time: 11m
        exp_samples:
          - { labels: '{cluster="a", node="2", severity="warning"}', value: 1 }

  # Node 1 gets its partition back.
  - name: ChronikCanaryNodeNotCovered
    interval: 15s
    input_series:
      - { series: 'chronik_canary_led_partitions{cluster="a", node="1"}', values: 0+0x20 1+0x240 }
      - { series: 'chronik_canary_led_partitions{cluster="a", node="2"}', values: 0+0x260 }
    promql_expr_test:
      - expr: &NodeNotCovered sum without (alertname, alertstate) (ALERTS{alertname="ChronikCanaryNodeNotCovered", alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: *NodeNotCovered
        eval_time: 61m
        exp_samples:
          - { labels: '{cluster="a", node="2", severity="warning"}', value: 1 }

  # Cluster b still has one of its two canaries.
  - name: ChronikCanaryDown
    interval: 15s
    input_series:
      - { series: 'up{cluster="a", instance="a1", job="chronik-canary"}', values: 0+0x40 }
      - { series: 'up{cluster="b", instance="b1", job="chronik-canary"}', values: 0+0x40 }
      - { series: 'up{cluster="b", instance="b2", job="chronik-canary"}', values: 1+0x40 }
    promql_expr_test:
      - expr: &Down sum without (alertname, alertstate) (ALERTS{alertname="ChronikCanaryDown", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *Down
        eval_time: 6m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

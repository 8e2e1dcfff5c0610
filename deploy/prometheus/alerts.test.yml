# promtool test rules alerts.test.yml
# One test per alert, with several clusters: when it does not fire yet, and then everything for which it fires.
rule_files: [recording-rules.yml, alerts.yml]
group_eval_order: [chronik-recording, chronik-alerts]
evaluation_interval: 15s

tests:
  # The last target disappears; other jobs do not count.
  - name: ChronikNoTargets
    interval: 15s
    input_series:
      - { series: 'up{cluster="a", instance="a1", job="chronik"}', values: 1+0x24 stale }
      - { series: 'up{cluster="b", instance="b1", job="other"}', values: 1+0x60 }
    promql_expr_test:
      - expr: &NoTargets sum without (alertname, alertstate) (ALERTS{alertname="ChronikNoTargets", alertstate="firing"})
        eval_time: 11m
        exp_samples: []
      - expr: *NoTargets
        eval_time: 12m
        exp_samples:
          - { labels: '{job="chronik", severity="critical"}', value: 1 }

  # b1 only restarts, and c1 belongs to another job.
  - name: ChronikNodeDown
    interval: 15s
    input_series:
      - { series: 'up{cluster="a", instance="a1", job="chronik"}', values: 0+0x40 }
      - { series: 'up{cluster="a", instance="a2", job="chronik"}', values: 1+0x40 }
      - { series: 'up{cluster="b", instance="b1", job="chronik"}', values: 1+0x4 0+0x3 1+0x9 }
      - { series: 'up{cluster="c", instance="c1", job="other"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &NodeDown sum without (alertname, alertstate) (ALERTS{alertname="ChronikNodeDown", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *NodeDown
        eval_time: 2m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="critical"}', value: 1 }

  # a2 works, and b1 is still starting.
  - name: ChronikShardStuck
    interval: 15s
    input_series:
      - { series: 'chronik_shard_busy_seconds_total{cluster="a", instance="a1", shard="0"}', values: 0+9x4 36+0x40 }
      - { series: 'chronik_shard_busy_seconds_total{cluster="a", instance="a1", shard="1"}', values: 0+9x40 }
      - { series: 'chronik_ready{cluster="a", instance="a1"}', values: 1+0x40 }
      - { series: 'chronik_shard_busy_seconds_total{cluster="a", instance="a2", shard="0"}', values: 0+9x40 }
      - { series: 'chronik_ready{cluster="a", instance="a2"}', values: 1+0x40 }
      - { series: 'chronik_shard_busy_seconds_total{cluster="b", instance="b1", shard="0"}', values: 0+0x40 }
      - { series: 'chronik_ready{cluster="b", instance="b1"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &ShardStuck sum without (alertname, alertstate) (ALERTS{alertname="ChronikShardStuck", alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: *ShardStuck
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="critical"}', value: 1 }

  # The leader of b does not hide that a has none. All nodes of c are down.
  - name: ChronikNoMetadataLeader
    interval: 15s
    input_series:
      - { series: 'up{cluster="a", instance="a1", job="chronik"}', values: 1+0x40 }
      - { series: 'chronik_metadata_leader{cluster="a", instance="a1"}', values: 0+0x40 }
      - { series: 'up{cluster="b", instance="b1", job="chronik"}', values: 1+0x40 }
      - { series: 'chronik_metadata_leader{cluster="b", instance="b1"}', values: 0+0x40 }
      - { series: 'chronik_metadata_leader{cluster="b", instance="b2"}', values: 1+0x40 }
      - { series: 'up{cluster="c", instance="c1", job="chronik"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &NoMetadataLeader sum without (alertname, alertstate) (ALERTS{alertname="ChronikNoMetadataLeader", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *NoMetadataLeader
        eval_time: 1m
        exp_samples:
          - { labels: '{cluster="a", severity="critical"}', value: 1 }
          - { labels: '{cluster="c", severity="critical"}', value: 1 }

  # Most nodes of a report it; b recovers within a minute; c1 is only isolated.
  - name: ChronikOfflinePartitions
    interval: 15s
    input_series:
      - { series: 'chronik_offline_partitions{cluster="a", instance="a1"}', values: 3+0x40 }
      - { series: 'chronik_offline_partitions{cluster="a", instance="a2"}', values: 0+0x40 }
      - { series: 'chronik_offline_partitions{cluster="a", instance="a3"}', values: 3+0x40 }
      - { series: 'chronik_offline_partitions{cluster="c", instance="c1"}', values: 9+0x40 }
      - { series: 'chronik_offline_partitions{cluster="c", instance="c2"}', values: 0+0x40 }
      - { series: 'chronik_offline_partitions{cluster="c", instance="c3"}', values: 0+0x40 }
      - { series: 'chronik_offline_partitions{cluster="b", instance="b1"}', values: 0+0x5 3+0x2 0+0x9 }
    promql_expr_test:
      - expr: &OfflinePartitions sum without (alertname, alertstate) (ALERTS{alertname="ChronikOfflinePartitions", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *OfflinePartitions
        eval_time: 2m
        exp_samples:
          - { labels: '{cluster="a", severity="critical"}', value: 1 }

  # One node of a reports it; b recovers within a minute.
  - name: ChronikUnderMinIsrPartitions
    interval: 15s
    input_series:
      - { series: 'chronik_under_min_isr_partitions{cluster="a", instance="a1"}', values: 3+0x40 }
      - { series: 'chronik_under_min_isr_partitions{cluster="a", instance="a2"}', values: 0+0x40 }
      - { series: 'chronik_under_min_isr_partitions{cluster="b", instance="b1"}', values: 0+0x5 3+0x2 0+0x9 }
    promql_expr_test:
      - expr: &UnderMinIsrPartitions sum without (alertname, alertstate) (ALERTS{alertname="ChronikUnderMinIsrPartitions", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *UnderMinIsrPartitions
        eval_time: 2m
        exp_samples:
          - { labels: '{cluster="a", severity="critical"}', value: 1 }

  # b1 becomes ready after four minutes.
  - name: ChronikNodeNotReady
    interval: 15s
    input_series:
      - { series: 'chronik_ready{cluster="a", instance="a1"}', values: 0+0x40 }
      - { series: 'chronik_ready{cluster="b", instance="b1"}', values: 0+0x16 1+0x9 }
    promql_expr_test:
      - expr: &NodeNotReady sum without (alertname, alertstate) (ALERTS{alertname="ChronikNodeNotReady", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *NodeNotReady
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # Partitions in a, only the metadata log in b, nothing in c.
  - name: ChronikUnderReplicatedPartitions
    interval: 15s
    input_series:
      - { series: 'chronik_under_replicated_partitions{cluster="a", instance="a1"}', values: 2+0x40 }
      - { series: 'chronik_metadata_under_replicated{cluster="a", instance="a1"}', values: 0+0x40 }
      - { series: 'chronik_under_replicated_partitions{cluster="b", instance="b1"}', values: 0+0x40 }
      - { series: 'chronik_metadata_under_replicated{cluster="b", instance="b1"}', values: 1+0x40 }
      - { series: 'chronik_under_replicated_partitions{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_metadata_under_replicated{cluster="c", instance="c1"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &UnderReplicatedPartitions sum without (alertname, alertstate) (ALERTS{alertname="ChronikUnderReplicatedPartitions", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *UnderReplicatedPartitions
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", severity="warning"}', value: 1 }

  # a1 and a3 crash every two minutes. b has two large failovers, c creates topics, and d is restarted node by node.
  - name: ChronikElectionStorm
    interval: 15s
    input_series:
      - { series: 'chronik_raft_election_count{cluster="a", instance="a2"}', values: 0+0x2 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 }
      - { series: 'chronik_circuit_breaker_trips_total{cluster="a", instance="a2"}', values: 0+0x2 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 }
      - { series: 'process_start_time_seconds{cluster="a", instance="a1", job="chronik"}', values: 0+0x2 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 }
      - { series: 'process_start_time_seconds{cluster="a", instance="a3", job="chronik"}', values: 0+0x2 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 }
      - { series: 'chronik_raft_election_count{cluster="b", instance="b1"}', values: 0+0x6 1000+0x15 2000+0x20 }
      - { series: 'chronik_circuit_breaker_trips_total{cluster="b", instance="b1"}', values: 0+0x6 1+0x15 2+0x20 }
      - { series: 'chronik_raft_election_count{cluster="c", instance="c1"}', values: 0+10x40 }
      - { series: 'chronik_circuit_breaker_trips_total{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_raft_election_count{cluster="d", instance="d1"}', values: 0+0x2 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 }
      - { series: 'chronik_circuit_breaker_trips_total{cluster="d", instance="d1"}', values: 0+0x2 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 }
      - { series: 'process_start_time_seconds{cluster="d", instance="d1", job="chronik"}', values: 0+0x2 1+0x40 }
      - { series: 'process_start_time_seconds{cluster="d", instance="d2", job="chronik"}', values: 0+0x10 1+0x30 }
    promql_expr_test:
      - expr: &ElectionStorm sum without (alertname, alertstate) (ALERTS{alertname="ChronikElectionStorm", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: *ElectionStorm
        eval_time: 10m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  # One alert for a node, also while its breakers are half open in between.
  - name: ChronikBreakerOpen
    interval: 15s
    input_series:
      - { series: 'chronik_circuit_breaker_state{cluster="a", instance="a1", peer="3"}', values: 2 2 1 2 2 }
      - { series: 'chronik_circuit_breaker_state{cluster="a", instance="a2", peer="3"}', values: 2 2 1 2 2 }
      - { series: 'chronik_circuit_breaker_state{cluster="b", instance="b1", peer="3"}', values: 2 2 1 0 0 }
    promql_expr_test:
      - expr: &BreakerOpen sum without (alertname, alertstate) (ALERTS{alertname="ChronikBreakerOpen", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *BreakerOpen
        eval_time: 1m
        exp_samples:
          - { labels: '{cluster="a", peer="3", severity="warning"}', value: 1 }

  # b finishes one reassignment after another.
  - name: ChronikReassignmentStuck
    interval: 15s
    input_series:
      - { series: 'chronik_reassignment_oldest_seconds{cluster="a", instance="a1"}', values: 1700+15x40 }
      - { series: 'chronik_reassignment_oldest_seconds{cluster="b", instance="b1"}', values: 1500+15x10 0+15x30 }
    promql_expr_test:
      - expr: &ReassignmentStuck sum without (alertname, alertstate) (ALERTS{alertname="ChronikReassignmentStuck", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *ReassignmentStuck
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  # b commits every eight minutes.
  - name: ChronikTransactionOpen
    interval: 15s
    input_series:
      - { series: 'chronik_partition_oldest_open_transaction_seconds{cluster="a", instance="a1"}', values: 500+15x40 }
      - { series: 'chronik_partition_oldest_open_transaction_seconds{cluster="a", instance="a2"}', values: 0x40 }
      - { series: 'chronik_partition_oldest_open_transaction_seconds{cluster="b", instance="b1"}', values: 330+15x10 0+15x30 }
    promql_expr_test:
      - expr: &TransactionOpen sum without (alertname, alertstate) (ALERTS{alertname="ChronikTransactionOpen", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *TransactionOpen
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  # 2 % of the batches take over 100 ms in a and over 500 ms in b; 0.5 % do in c; d is idle.
  - name: ChronikProduceLatency
    interval: 15s
    input_series:
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="a", instance="a1", phase="total", le="0.1"}', values: 0+980x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="a", instance="a1", phase="total", le="0.5"}', values: 0+1000x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="a", instance="a1", phase="total", le="1"}', values: 0+1000x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="a", instance="a1", phase="total", le="+Inf"}', values: 0+1000x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="b", instance="b1", phase="total", le="0.1"}', values: 0+980x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="b", instance="b1", phase="total", le="0.5"}', values: 0+980x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="b", instance="b1", phase="total", le="1"}', values: 0+1000x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="b", instance="b1", phase="total", le="+Inf"}', values: 0+1000x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="c", instance="c1", phase="total", le="0.1"}', values: 0+995x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="c", instance="c1", phase="total", le="0.5"}', values: 0+995x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="c", instance="c1", phase="total", le="1"}', values: 0+1000x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="c", instance="c1", phase="total", le="+Inf"}', values: 0+1000x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="d", instance="d1", phase="total", le="0.1"}', values: 0+0x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="d", instance="d1", phase="total", le="0.5"}', values: 0+0x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="d", instance="d1", phase="total", le="1"}', values: 0+0x40 }
      - { series: 'chronik_produce_latency_seconds_bucket{cluster="d", instance="d1", phase="total", le="+Inf"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &ProduceLatency sum without (alertname, alertstate) (ALERTS{alertname="ChronikProduceLatency", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *ProduceLatency
        eval_time: 6m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="critical"}', value: 1 }

  # 2 % in a and 6 % in b. c has 0.5 % and errors of its clients; d has one burst at a failover.
  - name: ChronikRequestErrors
    interval: 15s
    input_series:
      - { series: 'chronik_kafka_requests_total{cluster="a", instance="a1", api="Produce"}', values: 0+1000x40 }
      - { series: 'chronik_kafka_errors_total{cluster="a", instance="a1", error="NOT_ENOUGH_REPLICAS"}', values: 0+20x40 }
      - { series: 'chronik_kafka_requests_total{cluster="b", instance="b1", api="Produce"}', values: 0+1000x40 }
      - { series: 'chronik_kafka_errors_total{cluster="b", instance="b1", error="KAFKA_STORAGE_ERROR"}', values: 0+60x40 }
      - { series: 'chronik_kafka_requests_total{cluster="c", instance="c1", api="Produce"}', values: 0+1000x40 }
      - { series: 'chronik_kafka_errors_total{cluster="c", instance="c1", error="REQUEST_TIMED_OUT"}', values: 0+5x40 }
      - { series: 'chronik_kafka_errors_total{cluster="c", instance="c1", error="UNKNOWN_TOPIC_OR_PARTITION"}', values: 0+500x40 }
      - { series: 'chronik_kafka_requests_total{cluster="d", instance="d1", api="Produce"}', values: 0+1000x40 }
      - { series: 'chronik_kafka_errors_total{cluster="d", instance="d1", error="NOT_LEADER_OR_FOLLOWER"}', values: 0 9000+0x40 }
    promql_expr_test:
      - expr: &RequestErrors sum without (alertname, alertstate) (ALERTS{alertname="ChronikRequestErrors", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *RequestErrors
        eval_time: 6m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", severity="critical"}', value: 1 }

  # 2 % in a. b has 0.5 % and slow clients.
  - name: ChronikTimeouts
    interval: 15s
    input_series:
      - { series: 'chronik_kafka_requests_total{cluster="a", instance="a1", api="Produce"}', values: 0+1000x40 }
      - { series: 'chronik_io_timeouts_total{cluster="a", instance="a1", operation="commit"}', values: 0+20x40 }
      - { series: 'chronik_kafka_requests_total{cluster="b", instance="b1", api="Produce"}', values: 0+1000x40 }
      - { series: 'chronik_io_timeouts_total{cluster="b", instance="b1", operation="commit"}', values: 0+5x40 }
      - { series: 'chronik_io_timeouts_total{cluster="b", instance="b1", operation="response_write"}', values: 0+500x40 }
    promql_expr_test:
      - expr: &Timeouts sum without (alertname, alertstate) (ALERTS{alertname="ChronikTimeouts", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *Timeouts
        eval_time: 6m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  # The group of a changes its coordinator meanwhile; the group of the same name in b keeps up. That in c keeps up with a
  # mirrored topic, whose records have old timestamps.
  - name: ChronikConsumerLag
    interval: 15s
    input_series:
      - { series: 'chronik_consumer_lag_seconds{cluster="a", instance="a1", group="billing", topic="orders"}', values: 400+0x9 stale }
      - { series: 'chronik_consumer_lag_seconds{cluster="a", instance="a2", group="billing", topic="orders"}', values: _x10 400+0x30 }
      - { series: 'chronik_consumer_lag_seconds{cluster="b", instance="b1", group="billing", topic="orders"}', values: 290+0x40 }
      - { series: 'chronik_consumer_lag_seconds{cluster="c", instance="c1", group="billing", topic="orders"}', values: 86400+0x40 }
      - { series: 'chronik_consumer_status{cluster="c", instance="c1", group="billing", status="OK"}', values: 1+0x40 }
    promql_expr_test:
      - expr: &ConsumerLag sum without (alertname, alertstate) (ALERTS{alertname="ChronikConsumerLag", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *ConsumerLag
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", group="billing", topic="orders", severity="warning"}', value: 1 }

  # The series of a is replaced by another meanwhile; the group in b recovers.
  - name: ChronikConsumerFallingBehind
    interval: 15s
    input_series:
      - { series: 'chronik_consumer_status{cluster="a", instance="a1", group="billing", status="STALLED"}', values: 1+0x3 stale }
      - { series: 'chronik_consumer_status{cluster="a", instance="a2", group="billing", status="SKEWED"}', values: _x4 1+0x60 }
      - { series: 'chronik_consumer_status{cluster="b", instance="b1", group="billing", status="STALLED"}', values: 1+0x3 stale }
      - { series: 'chronik_consumer_status{cluster="b", instance="b1", group="billing", status="OK"}', values: _x4 1+0x60 }
    promql_expr_test:
      - expr: &ConsumerFallingBehind sum without (alertname, alertstate) (ALERTS{alertname="ChronikConsumerFallingBehind", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *ConsumerFallingBehind
        eval_time: 3m
        exp_samples:
          - { labels: '{cluster="a", group="billing", severity="warning"}', value: 1 }

  # The series of a is replaced by another meanwhile; the group in b recovers.
  - name: ChronikConsumerRebalancing
    interval: 15s
    input_series:
      - { series: 'chronik_consumer_status{cluster="a", instance="a1", group="billing", status="REBALANCING"}', values: 1+0x3 stale }
      - { series: 'chronik_consumer_status{cluster="a", instance="a2", group="billing", status="REBALANCING"}', values: _x4 1+0x60 }
      - { series: 'chronik_consumer_status{cluster="b", instance="b1", group="billing", status="REBALANCING"}', values: 1+0x3 stale }
      - { series: 'chronik_consumer_status{cluster="b", instance="b1", group="billing", status="OK"}', values: _x4 1+0x60 }
    promql_expr_test:
      - expr: &ConsumerRebalancing sum without (alertname, alertstate) (ALERTS{alertname="ChronikConsumerRebalancing", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: *ConsumerRebalancing
        eval_time: 10m
        exp_samples:
          - { labels: '{cluster="a", group="billing", severity="warning"}', value: 1 }

  # The lag grows only in a. In b, the consumer has begun at the end of an idle partition.
  - name: ChronikConsumerNotCommitting
    interval: 15s
    input_series:
      - { series: 'chronik_consumer_status{cluster="a", instance="a1", group="billing", status="NO_COMMITS"}', values: 1+0x60 }
      - { series: 'chronik_consumer_status{cluster="b", instance="b1", group="billing", status="NO_COMMITS"}', values: 1+0x60 }
      - { series: 'chronik_consumer_lag_records{cluster="a", instance="a1", group="billing", topic="orders"}', values: 50+5x60 }
      - { series: 'chronik_consumer_lag_records{cluster="b", instance="b1", group="billing", topic="orders"}', values: 50+0x60 }
    promql_expr_test:
      - expr: &ConsumerNotCommitting sum without (alertname, alertstate) (ALERTS{alertname="ChronikConsumerNotCommitting", alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: *ConsumerNotCommitting
        eval_time: 8m
        exp_samples:
          - { labels: '{cluster="a", group="billing", severity="warning"}', value: 1 }

  # The series of a is replaced by another meanwhile; the group in b recovers.
  - name: ChronikConsumerLosingRecords
    interval: 15s
    input_series:
      - { series: 'chronik_consumer_status{cluster="a", instance="a1", group="billing", status="AT_RISK"}', values: 1+0x3 stale }
      - { series: 'chronik_consumer_status{cluster="a", instance="a2", group="billing", status="DATA_LOST"}', values: _x4 1+0x60 }
      - { series: 'chronik_consumer_status{cluster="b", instance="b1", group="billing", status="AT_RISK"}', values: 1+0x3 stale }
      - { series: 'chronik_consumer_status{cluster="b", instance="b1", group="billing", status="OK"}', values: _x4 1+0x60 }
    promql_expr_test:
      - expr: &ConsumerLosingRecords sum without (alertname, alertstate) (ALERTS{alertname="ChronikConsumerLosingRecords", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *ConsumerLosingRecords
        eval_time: 2m
        exp_samples:
          - { labels: '{cluster="a", group="billing", severity="warning"}', value: 1 }

  # 85, 95 and 79 % are used. d1 has free space, but cannot allocate a segment.
  - name: ChronikDiskFilling
    interval: 15s
    input_series:
      - { series: 'chronik_disk_size_bytes{cluster="a", instance="a1"}', values: 100+0x40 }
      - { series: 'chronik_disk_free_bytes{cluster="a", instance="a1"}', values: 15+0x40 }
      - { series: 'chronik_disk_size_bytes{cluster="b", instance="b1"}', values: 100+0x40 }
      - { series: 'chronik_disk_free_bytes{cluster="b", instance="b1"}', values: 5+0x40 }
      - { series: 'chronik_disk_size_bytes{cluster="c", instance="c1"}', values: 100+0x40 }
      - { series: 'chronik_disk_free_bytes{cluster="c", instance="c1"}', values: 21+0x40 }
      - { series: 'chronik_wal_disk_full{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_disk_size_bytes{cluster="d", instance="d1"}', values: 100+0x40 }
      - { series: 'chronik_disk_free_bytes{cluster="d", instance="d1"}', values: 50+0x40 }
      - { series: 'chronik_wal_disk_full{cluster="d", instance="d1"}', values: 1+0x40 }
    promql_expr_test:
      - expr: &DiskFilling sum without (alertname, alertstate) (ALERTS{alertname="ChronikDiskFilling", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *DiskFilling
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="critical"}', value: 1 }
          - { labels: '{cluster="d", instance="d1", severity="critical"}', value: 1 }

  # 200 ms in a, 90 ms in b; c is idle.
  - name: ChronikFsyncLatency
    interval: 15s
    input_series:
      - { series: 'chronik_wal_sync_latency_seconds_sum{cluster="a", instance="a1"}', values: 0+10x40 }
      - { series: 'chronik_wal_sync_latency_seconds_count{cluster="a", instance="a1"}', values: 0+50x40 }
      - { series: 'chronik_wal_sync_latency_seconds_sum{cluster="b", instance="b1"}', values: 0+9x40 }
      - { series: 'chronik_wal_sync_latency_seconds_count{cluster="b", instance="b1"}', values: 0+100x40 }
      - { series: 'chronik_wal_sync_latency_seconds_sum{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_wal_sync_latency_seconds_count{cluster="c", instance="c1"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &FsyncLatency sum without (alertname, alertstate) (ALERTS{alertname="ChronikFsyncLatency", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *FsyncLatency
        eval_time: 6m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # a1 cannot repair its damage, b1 does so at once, c1 has none, and d1 finds some before its first scrape.
  - name: ChronikDamagedData
    interval: 15s
    input_series:
      - { series: 'chronik_wal_damage_found_total{cluster="a", instance="a1"}', values: 0+0x3 2+0x80 }
      - { series: 'chronik_wal_damaged_replicas{cluster="a", instance="a1"}', values: 0+0x3 2+0x80 }
      - { series: 'chronik_wal_damage_found_total{cluster="b", instance="b1"}', values: 0+0x3 1+0x80 }
      - { series: 'chronik_wal_damaged_replicas{cluster="b", instance="b1"}', values: 0+0x3 1 0+0x80 }
      - { series: 'chronik_wal_damage_found_total{cluster="c", instance="c1"}', values: 0+0x84 }
      - { series: 'chronik_wal_damaged_replicas{cluster="c", instance="c1"}', values: 0+0x84 }
      - { series: 'chronik_wal_damage_found_total{cluster="d", instance="d1"}', values: _x4 1+0x80 }
    promql_expr_test:
      - expr: &DamagedData sum without (alertname, alertstate) (ALERTS{alertname="ChronikDamagedData", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *DamagedData
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="warning"}', value: 1 }
          - { labels: '{cluster="d", instance="d1", severity="warning"}', value: 1 }
      - expr: *DamagedData
        eval_time: 17m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="critical"}', value: 1 }

  # The interval is a day. a1 has completed its last pass three days ago, b1 one day ago; c1 is still starting.
  - name: ChronikScrubOverdue
    interval: 15s
    input_series:
      - { series: 'chronik_time_seconds{cluster="a", instance="a1"}', values: 1000000+15x250 }
      - { series: 'chronik_scrub_completed_timestamp_seconds{cluster="a", instance="a1"}', values: 740800+0x250 }
      - { series: 'chronik_scrub_interval_seconds{cluster="a", instance="a1"}', values: 86400+0x250 }
      - { series: 'chronik_time_seconds{cluster="b", instance="b1"}', values: 1000000+15x250 }
      - { series: 'chronik_scrub_completed_timestamp_seconds{cluster="b", instance="b1"}', values: 913600+0x250 }
      - { series: 'chronik_scrub_interval_seconds{cluster="b", instance="b1"}', values: 86400+0x250 }
      - { series: 'chronik_time_seconds{cluster="c", instance="c1"}', values: 1000000+15x250 }
      - { series: 'chronik_scrub_completed_timestamp_seconds{cluster="c", instance="c1"}', values: 0+0x250 }
      - { series: 'chronik_scrub_interval_seconds{cluster="c", instance="c1"}', values: 0+0x250 }
    promql_expr_test:
      - expr: &ScrubOverdue sum without (alertname, alertstate) (ALERTS{alertname="ChronikScrubOverdue", alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: *ScrubOverdue
        eval_time: 61m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  - name: ChronikErasureOverdue
    interval: 15s
    input_series:
      - { series: 'chronik_wal_oldest_deletion_age_seconds{cluster="a", instance="a1"}', values: 4000+0x40 }
      - { series: 'chronik_wal_erasure_deadline_seconds{cluster="a", instance="a1"}', values: 3600+0x40 }
      - { series: 'chronik_wal_oldest_deletion_age_seconds{cluster="b", instance="b1"}', values: 3000+0x40 }
      - { series: 'chronik_wal_erasure_deadline_seconds{cluster="b", instance="b1"}', values: 3600+0x40 }
    promql_expr_test:
      - expr: &ErasureOverdue sum without (alertname, alertstate) (ALERTS{alertname="ChronikErasureOverdue", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *ErasureOverdue
        eval_time: 7m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # The backlog of a1 grows, that of b1 shrinks, and c1 has a short peak; d1 is still starting.
  - name: ChronikWalBacklog
    interval: 15s
    input_series:
      - { series: 'chronik_wal_backlog_bytes{cluster="a", instance="a1"}', values: 200+1x80 }
      - { series: 'chronik_wal_window_bytes{cluster="a", instance="a1"}', values: 100+0x80 }
      - { series: 'chronik_wal_backlog_bytes{cluster="b", instance="b1"}', values: 900-1x80 }
      - { series: 'chronik_wal_window_bytes{cluster="b", instance="b1"}', values: 100+0x80 }
      - { series: 'chronik_wal_backlog_bytes{cluster="c", instance="c1"}', values: 250+0x8 100+0x72 }
      - { series: 'chronik_wal_window_bytes{cluster="c", instance="c1"}', values: 100+0x80 }
      - { series: 'chronik_wal_backlog_bytes{cluster="d", instance="d1"}', values: 0+0x80 }
      - { series: 'chronik_wal_window_bytes{cluster="d", instance="d1"}', values: 0+0x80 }
    promql_expr_test:
      - expr: &WalBacklog sum without (alertname, alertstate) (ALERTS{alertname="ChronikWalBacklog", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: *WalBacklog
        eval_time: 16m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # a1 has an old snapshot, b1 none, and c1 a recent one. d1 has none, but has just started.
  - name: ChronikSnapshotOld
    interval: 15s
    input_series:
      - { series: 'chronik_time_seconds{cluster="a", instance="a1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="a", instance="a1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_newest_timestamp_seconds{cluster="a", instance="a1"}', values: 80000+0x40 }
      - { series: 'chronik_time_seconds{cluster="b", instance="b1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="b", instance="b1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_newest_timestamp_seconds{cluster="b", instance="b1"}', values: 0+0x40 }
      - { series: 'chronik_time_seconds{cluster="c", instance="c1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_newest_timestamp_seconds{cluster="c", instance="c1"}', values: 96000+0x40 }
      - { series: 'chronik_time_seconds{cluster="d", instance="d1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="d", instance="d1"}', values: 99000+0x40 }
      - { series: 'chronik_snapshot_newest_timestamp_seconds{cluster="d", instance="d1"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &SnapshotOld sum without (alertname, alertstate) (ALERTS{alertname="ChronikSnapshotOld", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *SnapshotOld
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="warning"}', value: 1 }

  # The outage of b1 ends in time.
  - name: ChronikUploadsFailing
    interval: 15s
    input_series:
      - { series: 'chronik_tier_failing{cluster="a", instance="a1"}', values: 1+0x60 }
      - { series: 'chronik_tier_failing{cluster="b", instance="b1"}', values: 1+0x30 0+0x30 }
    promql_expr_test:
      - expr: &UploadsFailing sum without (alertname, alertstate) (ALERTS{alertname="ChronikUploadsFailing", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: *UploadsFailing
        eval_time: 10m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # The outage of b1 ends in time.
  - name: ChronikBucketUnreadable
    interval: 15s
    input_series:
      - { series: 'chronik_tier_bucket_unreadable{cluster="a", instance="a1"}', values: 1+0x30 }
      - { series: 'chronik_tier_bucket_unreadable{cluster="b", instance="b1"}', values: 1+0x15 0+0x15 }
    promql_expr_test:
      - expr: &BucketUnreadable sum without (alertname, alertstate) (ALERTS{alertname="ChronikBucketUnreadable", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *BucketUnreadable
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # b1 only waits for `tier.upload_after`.
  - name: ChronikUploadBacklog
    interval: 15s
    input_series:
      - { series: 'chronik_tier_backlog_age_seconds{cluster="a", instance="a1"}', values: 11000+15x40 }
      - { series: 'chronik_tier_backlog_age_seconds{cluster="b", instance="b1"}', values: 3000+15x40 }
    promql_expr_test:
      - expr: &UploadBacklog sum without (alertname, alertstate) (ALERTS{alertname="ChronikUploadBacklog", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *UploadBacklog
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # A sweep of a1 finds a loss, which the node forgets after three minutes.
  - name: ChronikObjectsLost
    interval: 15s
    input_series:
      - { series: 'chronik_tier_lost_objects{cluster="a", instance="a1"}', values: 0+0x8 1+0x11 0+0x120 }
      - { series: 'chronik_tier_lost_objects{cluster="b", instance="b1"}', values: 0+0x140 }
    promql_expr_test:
      - expr: &ObjectsLost sum without (alertname, alertstate) (ALERTS{alertname="ChronikObjectsLost", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *ObjectsLost
        eval_time: 30m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="critical"}', value: 1 }

  # The metadata leader of a changes while the alert is pending.
  - name: ChronikBackupOverdue
    interval: 15s
    input_series:
      - { series: 'chronik_backup_overdue{cluster="a", instance="a1"}', values: 1+0x11 0+0x28 }
      - { series: 'chronik_backup_overdue{cluster="a", instance="a2"}', values: 0+0x11 1+0x28 }
      - { series: 'chronik_backup_overdue{cluster="b", instance="b1"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &BackupOverdue sum without (alertname, alertstate) (ALERTS{alertname="ChronikBackupOverdue", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *BackupOverdue
        eval_time: 7m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  - name: ChronikBackupPartial
    interval: 15s
    input_series:
      - { series: 'chronik_backup_missed_partitions{cluster="a", instance="a1"}', values: 1+0x40 }
      - { series: 'chronik_backup_missed_partitions{cluster="b", instance="b1"}', values: 0+0x40 }
    promql_expr_test:
      - expr: &BackupPartial sum without (alertname, alertstate) (ALERTS{alertname="ChronikBackupPartial", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *BackupPartial
        eval_time: 7m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  # The operator of b resumes the retention after two hours.
  - name: ChronikRetentionPaused
    interval: 4m
    input_series:
      - { series: 'chronik_tier_retention_paused_topics{cluster="a", instance="a1"}', values: 2+0x100 }
      - { series: 'chronik_tier_retention_paused_topics{cluster="b", instance="b1"}', values: 1+0x30 0+0x69 }
    promql_expr_test:
      - expr: &RetentionPaused sum without (alertname, alertstate) (ALERTS{alertname="ChronikRetentionPaused", alertstate="firing"})
        eval_time: 350m
        exp_samples: []
      - expr: *RetentionPaused
        eval_time: 370m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  # b1 has never stored one. c1 has no bucket, d1 has just started, and e1 has recovered.
  - name: ChronikStoredSnapshotOld
    interval: 15s
    input_series:
      - { series: 'chronik_time_seconds{cluster="a", instance="a1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="a", instance="a1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_stored_timestamp_seconds{cluster="a", instance="a1"}', values: 80000+0x40 }
      - { series: 'chronik_snapshot_upload_failures_total{cluster="a", instance="a1"}', values: 0+0x40 }
      - { series: 'chronik_time_seconds{cluster="b", instance="b1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="b", instance="b1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_stored_timestamp_seconds{cluster="b", instance="b1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_upload_failures_total{cluster="b", instance="b1"}', values: 9+0x40 }
      - { series: 'chronik_time_seconds{cluster="c", instance="c1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_stored_timestamp_seconds{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_upload_failures_total{cluster="c", instance="c1"}', values: 0+0x40 }
      - { series: 'chronik_time_seconds{cluster="d", instance="d1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="d", instance="d1"}', values: 99000+0x40 }
      - { series: 'chronik_snapshot_stored_timestamp_seconds{cluster="d", instance="d1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_upload_failures_total{cluster="d", instance="d1"}', values: 9+0x40 }
      - { series: 'chronik_time_seconds{cluster="e", instance="e1"}', values: 100000+15x40 }
      - { series: 'process_start_time_seconds{cluster="e", instance="e1"}', values: 0+0x40 }
      - { series: 'chronik_snapshot_stored_timestamp_seconds{cluster="e", instance="e1"}', values: 96000+0x40 }
      - { series: 'chronik_snapshot_upload_failures_total{cluster="e", instance="e1"}', values: 9+0x40 }
    promql_expr_test:
      - expr: &StoredSnapshotOld sum without (alertname, alertstate) (ALERTS{alertname="ChronikStoredSnapshotOld", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *StoredSnapshotOld
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="warning"}', value: 1 }

  # One port of a1 has 29 days left, b1 has 6 days, and c1 31. d1 is renewed in time.
  - name: ChronikCertificateExpiring
    interval: 15s
    input_series:
      - { series: 'chronik_tls_certificate_expiry_timestamp_seconds{cluster="a", instance="a1", listener="peer"}', values: 2505600+0x40 }
      - { series: 'chronik_tls_certificate_expiry_timestamp_seconds{cluster="a", instance="a1", listener="admin"}', values: 31536000+0x40 }
      - { series: 'chronik_tls_certificate_expiry_timestamp_seconds{cluster="b", instance="b1", listener="peer"}', values: 518400+0x40 }
      - { series: 'chronik_tls_certificate_expiry_timestamp_seconds{cluster="c", instance="c1", listener="peer"}', values: 2678400+0x40 }
      - { series: 'chronik_tls_certificate_expiry_timestamp_seconds{cluster="d", instance="d1", listener="peer"}', values: 2505600+0x10 31536000+0x30 }
    promql_expr_test:
      - expr: &CertificateExpiring sum without (alertname, alertstate) (ALERTS{alertname="ChronikCertificateExpiring", alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: *CertificateExpiring
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="critical"}', value: 1 }

  # b1 gets its key a minute after its certificate.
  - name: ChronikTlsReloadRefused
    interval: 15s
    input_series:
      - { series: 'chronik_tls_refused_ports{cluster="a", instance="a1"}', values: 3+0x40 }
      - { series: 'chronik_tls_refused_ports{cluster="a", instance="a2"}', values: 0+0x40 }
      - { series: 'chronik_tls_refused_ports{cluster="b", instance="b1"}', values: 3+0x3 0+0x36 }
    promql_expr_test:
      - expr: &TlsReloadRefused sum without (alertname, alertstate) (ALERTS{alertname="ChronikTlsReloadRefused", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *TlsReloadRefused
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }

  # The nodes of a add up to 16 a minute. b has 8, and c one burst.
  - name: ChronikFailedLogins
    interval: 15s
    input_series:
      - { series: 'chronik_auth_failed_logins_total{cluster="a", instance="a1"}', values: 0+2x40 }
      - { series: 'chronik_auth_failed_logins_total{cluster="a", instance="a2"}', values: 0+2x40 }
      - { series: 'chronik_auth_failed_logins_total{cluster="b", instance="b1"}', values: 0+2x40 }
      - { series: 'chronik_auth_failed_logins_total{cluster="c", instance="c1"}', values: 0+0x4 500+0x35 }
    promql_expr_test:
      - expr: &FailedLogins sum without (alertname, alertstate) (ALERTS{alertname="ChronikFailedLogins", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: *FailedLogins
        eval_time: 7m
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

  # a1 drops one event, and b1 refuses one change. c1 did both long ago, and restarts.
  - name: ChronikAuditOverflow
    interval: 15s
    input_series:
      - { series: 'chronik_audit_events_dropped_total{cluster="a", instance="a1"}', values: 0+0x8 1+0x60 }
      - { series: 'chronik_audit_refused_changes_total{cluster="b", instance="b1"}', values: 0+0x8 1+0x60 }
      - { series: 'chronik_audit_events_dropped_total{cluster="c", instance="c1"}', values: 7+0x8 0+0x60 }
      - { series: 'chronik_audit_refused_changes_total{cluster="c", instance="c1"}', values: 7+0x8 0+0x60 }
    promql_expr_test:
      - expr: &AuditOverflow sum without (alertname, alertstate) (ALERTS{alertname="ChronikAuditOverflow", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *AuditOverflow
        eval_time: 3m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="critical"}', value: 1 }
      - expr: *AuditOverflow
        eval_time: 13m
        exp_samples: []

  # a1 is ahead and b1 behind. c1 is almost right, and d1 only responds slowly.
  - name: ChronikClockSkew
    interval: 15s
    input_series:
      - { series: 'chronik_time_seconds{cluster="a", instance="a1"}', values: 2+15x40 }
      - { series: 'scrape_duration_seconds{cluster="a", instance="a1"}', values: 0.01+0x40 }
      - { series: 'chronik_time_seconds{cluster="b", instance="b1"}', values: -2+15x40 }
      - { series: 'scrape_duration_seconds{cluster="b", instance="b1"}', values: 0.01+0x40 }
      - { series: 'chronik_time_seconds{cluster="c", instance="c1"}', values: 0.5+15x40 }
      - { series: 'scrape_duration_seconds{cluster="c", instance="c1"}', values: 0.01+0x40 }
      - { series: 'chronik_time_seconds{cluster="d", instance="d1"}', values: 3+15x40 }
      - { series: 'scrape_duration_seconds{cluster="d", instance="d1"}', values: 3.1+0x40 }
    promql_expr_test:
      - expr: &ClockSkew sum without (alertname, alertstate) (ALERTS{alertname="ChronikClockSkew", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *ClockSkew
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", severity="warning"}', value: 1 }
          - { labels: '{cluster="b", instance="b1", severity="warning"}', value: 1 }

  - name: ChronikPoolNearlyFull
    interval: 1m
    input_series:
      - { series: 'chronik_pool_usage_ratio{cluster="a", instance="a1", pool="transactional_ids"}', values: 0.8+0x10 }
      - { series: 'chronik_pool_usage_ratio{cluster="a", instance="a1", pool="fetch_sessions"}', values: 0.79+0x10 }
    promql_expr_test:
      - expr: &PoolNearlyFull sum without (alertname, alertstate) (ALERTS{alertname="ChronikPoolNearlyFull", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *PoolNearlyFull
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster="a", instance="a1", pool="transactional_ids", severity="warning"}', value: 1 }

  - name: ChronikDeletionsPaused
    interval: 1m
    input_series:
      - { series: 'chronik_deletions_paused{cluster="a", instance="a1", cause="clock"}', values: 1+0x20 }
      - { series: 'chronik_deletions_paused{cluster="a", instance="a1", cause="catalog"}', values: 0+0x20 }
    promql_expr_test:
      - expr: &DeletionsPaused sum without (alertname, alertstate) (ALERTS{alertname="ChronikDeletionsPaused", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: *DeletionsPaused
        eval_time: 15m
        exp_samples:
          - { labels: '{cause="clock", cluster="a", instance="a1", severity="warning"}', value: 1 }

  # b and c differ from each other, but not within themselves.
  - name: ChronikMixedVersions
    interval: 15s
    input_series:
      - { series: 'chronik_build_info{cluster="a", instance="a1", version="1.0"}', values: 1+0x240 }
      - { series: 'chronik_build_info{cluster="a", instance="a2", version="1.1"}', values: 1+0x240 }
      - { series: 'chronik_build_info{cluster="b", instance="b1", version="1.0"}', values: 1+0x240 }
      - { series: 'chronik_build_info{cluster="b", instance="b2", version="1.0"}', values: 1+0x240 }
      - { series: 'chronik_build_info{cluster="c", instance="c1", version="1.1"}', values: 1+0x240 }
    promql_expr_test:
      - expr: &MixedVersions sum without (alertname, alertstate) (ALERTS{alertname="ChronikMixedVersions", alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: *MixedVersions
        eval_time: 1h
        exp_samples:
          - { labels: '{cluster="a", severity="warning"}', value: 1 }

//! Every metric, named once. Recording is an atomic addition to a field found at compile time; text is made on demand.
//!
//! Series labeled with a topic, a partition or a consumer group are [`Sampled`]: their owner replaces the whole set, so
//! series disappear with what they describe and a request never hashes a name. The registry crates find a labeled series
//! by hashing under a lock, and would need the same sampling code to bound and remove series.

pub mod docs;
mod label;
mod limit;
mod pool;
mod process;
mod sampled;
mod series;
mod table;

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kafka_protocol::messages::ApiKey;

pub use label::{
    AbortCause, BucketOperation, Closing, Direction, ErrorNumber, EventKind, FetchPhase, Label,
    Listener, MoveCause, Operation, PauseCause, PeerNode, PeerRefusal, Pool, ProducePhase, Queue,
    QuotaKind, SegmentState, SeriesKind, ShardNumber, TopicPhase, Version, Visit,
};
pub use limit::{Limit, LimitCounter, report_limit};
pub use pool::PoolGauge;
pub use sampled::{
    FollowerLabels, GroupLabels, GroupStatusLabels, LabelSet, ListenerLabels, PartitionLabels,
    Sampled, SampledCounter, SampledGauge, TopicLabels,
};
pub use series::{
    Counter, Family, Gauge, GaugeGuard, Milliseconds, Peak, Seconds, SecondsCounter,
    SecondsSummary, ShardGauge, ShardMax, ShardSum, State, WallClock, set_thread_shard,
};

use table::metrics_table;

metrics_table! {
    /// The node as a whole.
    node: NodeMetrics {
        /// Always 1; the label says which version runs.
        build: Family<Version, Gauge> = "chronik_build_info";
        /// 1 if this is a debug build, which is too slow for production and for measurements.
        debug_build: Gauge = "chronik_debug_build";
        /// 1 while the node serves clients, 0 while it starts or stops, is cut off from the metadata quorum, or has a frozen thread or a failed disk.
        ready: Gauge = "chronik_ready";
        /// The node's wall clock at the scrape, in seconds since the Unix epoch.
        time: WallClock = "chronik_time_seconds";
        /// 1 while retention, compaction and expiry are paused, because the node's catalog is not confirmed as current or its clock disagrees with most other nodes.
        deletions_paused: Family<PauseCause, Gauge> = "chronik_deletions_paused";
        /// Space that the node can still use on the file system of its data directory.
        disk_free: Gauge = "chronik_disk_free_bytes";
        /// Size of the file system of the data directory, without the blocks that are reserved for root.
        disk_size: Gauge = "chronik_disk_size_bytes";
        /// Topics, partitions, or pairs of consumer group and topic that have no series because of the limits in the `metrics` section of the configuration.
        omitted: Family<SeriesKind, Gauge> = "chronik_metrics_omitted";
    }

    /// The Kafka listener.
    kafka: KafkaMetrics {
        /// Client connections open now.
        connections: Gauge = "chronik_kafka_connections";
        /// Client connections accepted.
        accepted: Counter = "chronik_kafka_connections_accepted_total";
        /// Client connections closed, by the reason.
        closed: Family<Closing, Counter> = "chronik_kafka_connections_closed_total";
        /// SASL sessions that were renewed on their connection (KIP-368).
        reauthentications: Counter = "chronik_kafka_reauthentications_total";
        /// Metadata requests that waited 20 ms for a failure to be detected, because another node did not respond in that time.
        delayed_metadata: Counter = "chronik_kafka_delayed_metadata_requests_total";
        /// Requests completed, by API.
        requests: Family<ApiKey, Counter> = "chronik_kafka_requests_total";
        /// Time from the last byte of a request to its response, by API; includes the intentional wait of long polls.
        request_latency: Family<ApiKey, Seconds> = "chronik_kafka_request_latency_seconds";
        /// Errors in responses, by the name of the Kafka error code; one response may carry several.
        errors: Family<ErrorNumber, Counter> = "chronik_kafka_errors_total";
        /// Bytes read from and written to clients.
        bytes: Family<Direction, Counter> = "chronik_kafka_bytes_total";
        /// Requests read and not yet responded to.
        requests_in_flight: Gauge = "chronik_kafka_requests_in_flight";
        /// Memory held by requests read and not yet responded to.
        request_bytes_in_flight: Gauge = "chronik_kafka_request_bytes_in_flight";
        /// Working memory that requests were charged before they were decoded, by API.
        charged_bytes: Family<ApiKey, Counter> = "chronik_kafka_request_charged_bytes_total";
        /// Requests that wait for working memory, because their user's share of it or the whole budget is exhausted.
        requests_awaiting_memory: Gauge = "chronik_kafka_requests_awaiting_memory";
        /// Times that a budget, a limit or a quota delayed or refused a client. A wait for memory or for a thread counts once it has lasted 250 ms, and again every 5 s. `chronikctl top clients` names the clients, and the setting that raises the limit.
        limited: Family<Limit, LimitCounter> = "chronik_kafka_limited_total";
    }

    /// Client quotas and `limits.metadata_changes` on the Kafka listeners.
    quota: QuotaMetrics {
        /// Times that a request or a new connection exceeded a quota, by the quota.
        throttled: Family<QuotaKind, Counter> = "chronik_quota_throttled_total";
        /// Time for which connections were muted or delayed, summed over all connections, by the quota.
        throttle_time: Family<QuotaKind, SecondsCounter> = "chronik_quota_throttle_seconds_total";
    }

    /// Connection caps of the listeners.
    listener: ListenerMetrics {
        /// Maximum number of open connections, derived from `limits.connections` and the limit of open files.
        connection_cap: Family<Listener, Gauge> = "chronik_listener_connection_cap";
        /// Connections that arrived at the cap; for each, an older connection or the new one was closed.
        full: Family<Listener, Counter> = "chronik_listener_full_total";
        /// The same for the cap of the client's address (`limits.connections_per_address`).
        address_full: Family<Listener, Counter> = "chronik_listener_address_full_total";
    }

    /// TLS, by the name of the Kafka listener, `peer` or `admin`.
    tls: TlsMetrics {
        /// When the first certificate of the chain in use expires, in seconds since the Unix epoch.
        certificate_expiry: SampledGauge<ListenerLabels> = "chronik_tls_certificate_expiry_timestamp_seconds";
        /// Times that a port began to use changed certificate files.
        reloads: Counter = "chronik_tls_reloads_total";
        /// Times that a port refused changed certificate files and kept the previous ones.
        reload_failures: Counter = "chronik_tls_reload_failures_total";
        /// Ports whose files on disk are refused now; the node would not start with them.
        refused_ports: Gauge = "chronik_tls_refused_ports";
        /// Handshakes of incoming connections that failed or timed out; all Kafka listeners count as `kafka`.
        handshake_failures: Family<Listener, Counter> = "chronik_tls_handshake_failures_total";
    }

    /// Authentication and authorization, on the Kafka listeners and the admin port.
    auth: AuthMetrics {
        /// Logins with a password or a token that succeeded. On the admin port every request is one.
        logins: Counter = "chronik_auth_logins_total";
        /// Logins that were refused because of their password, token or certificate.
        failed_logins: Counter = "chronik_auth_failed_logins_total";
        /// Logins that were delayed or turned away because of `limits.failed_logins_per_address`.
        throttled_logins: Counter = "chronik_auth_throttled_logins_total";
        /// Operations that were denied.
        denials: Counter = "chronik_auth_denials_total";
        /// Operations that were allowed only because the authorization mode is `audit`.
        would_deny: Counter = "chronik_auth_would_deny_total";
        /// Failed attempts to read `oauth.jwks`.
        jwks_failures: Counter = "chronik_auth_jwks_failures_total";
    }

    /// The admin port.
    admin: AdminMetrics {
        /// Requests, including probes, scrapes and those that were refused.
        requests: Counter = "chronik_admin_requests_total";
        /// Requests that were not sent over TLS. They would fail with `admin.tls = "require"`.
        plaintext_requests: Counter = "chronik_admin_plaintext_requests_total";
        /// Requests that exceeded `limits.admin_requests_per_address` or `limits.metadata_changes`.
        throttled: Counter = "chronik_admin_throttled_requests_total";
    }

    /// The audit log.
    audit: AuditMetrics {
        /// Lines written; one may stand for many repeats of an event.
        written: Counter = "chronik_audit_events_total";
        /// Events of the node itself that were dropped because the queue was full.
        dropped: Counter = "chronik_audit_events_dropped_total";
        /// Changes that were refused because the queue was full and their principal had used up its share.
        refused_changes: Counter = "chronik_audit_refused_changes_total";
        /// Failed writes to `audit.file`; their events went to the node's log.
        write_failures: Counter = "chronik_audit_write_failures_total";
    }

    /// Producing.
    produce: ProduceMetrics {
        /// Time a produce request spends in each phase. `check`, `queue`, `fsync` and `followers` add up to `total`.
        latency: Family<ProducePhase, Seconds> = "chronik_produce_latency_seconds";
        /// Batches accepted.
        batches: Counter = "chronik_produce_batches_total";
        /// Records accepted.
        records: Counter = "chronik_produce_records_total";
        /// Bytes of the batches accepted.
        bytes: Counter = "chronik_produce_bytes_total";
    }

    /// Fetching.
    fetch: FetchMetrics {
        /// Time a fetch spends in each phase.
        latency: Family<FetchPhase, Seconds> = "chronik_fetch_latency_seconds";
        /// Bytes of records returned to clients.
        bytes: Counter = "chronik_fetch_bytes_total";
        /// Fetches currently waiting for records.
        waiting: Gauge = "chronik_fetch_waiting";
        /// Partitions that fetches looked at, whether or not they had records. A fetch that waits counts its partitions again afterwards; one in a session skips the idle ones.
        partitions_visited: Counter = "chronik_fetch_partitions_visited_total";
        /// Open fetch sessions.
        sessions: Gauge = "chronik_fetch_sessions";
        /// Partitions in all fetch sessions; see `limits.fetch_session_partitions`.
        session_partitions: Gauge = "chronik_fetch_session_partitions";
        /// Reads served from memory.
        cache_hits: Counter = "chronik_fetch_cache_hits_total";
        /// Reads that went to the log's files.
        cache_misses: Counter = "chronik_fetch_cache_misses_total";
    }

    /// Transactions in the partitions that this node leads.
    partition_transaction: PartitionTransactionMetrics {
        /// Transactions without a committed marker; one counts once in each of its partitions.
        open: ShardSum = "chronik_partition_open_transactions";
        /// Time for which this node has seen the oldest of them open, as the partition's leader.
        oldest_open: ShardMax = "chronik_partition_oldest_open_transaction_seconds";
        /// The largest distance of a partition's last stable offset from its high watermark: offsets that `read_committed` consumers cannot read yet.
        lso_lag: ShardMax = "chronik_partition_lso_lag_max_records";
        /// Transactions that a partition's leader aborted because their coordinator no longer knew them. Expected only after a recovery from a lost majority.
        hanging: Counter = "chronik_partition_hanging_transactions_total";
        /// Enlistments, inquiries and markers that this node sent and that got no response, or reached a node that does not lead. They are repeated.
        failed_calls: Counter = "chronik_partition_transaction_calls_failed_total";
        /// Batches that were refused because their partition has reached the limit of open or of aborted transactions. The log names the partition.
        refused: Counter = "chronik_partition_transactions_refused_total";
        /// Aborted transactions that replicas have dropped from memory at `transaction.max_listed_aborts`. Fetches find them in the log instead.
        unlisted: Counter = "chronik_partition_aborts_unlisted_total";
    }

    /// Topics and consumer groups.
    catalog: CatalogMetrics {
        /// The cluster's feature level, as this node knows it.
        feature_level: Gauge = "chronik_feature_level";
        /// Topics, internal ones included.
        topics: Gauge = "chronik_topics";
        /// Partitions of all topics.
        partitions: Gauge = "chronik_partitions";
        /// Recoveries from a lost majority in the history of the cluster; each may have lost records.
        recoveries: Gauge = "chronik_recoveries";
        /// Time to create a topic, by phase.
        topic_creation: Family<TopicPhase, Seconds> = "chronik_topic_creation_seconds";
        /// Consumer groups that this node coordinates and that have members or committed offsets.
        consumer_groups: Gauge = "chronik_consumer_groups";
        /// Assignments sent to consumers with the consumer protocol (KIP-848); it rises with joins and rebalances.
        consumer_assignments: Counter = "chronik_consumer_assignments_total";
    }

    /// The transactions that this node coordinates.
    transaction: TransactionMetrics {
        /// Transactional ids that have not expired.
        ids: Gauge = "chronik_transaction_ids";
        /// Transactions that have begun and are not decided.
        open: Gauge = "chronik_transaction_open";
        /// Age of the oldest transaction that is undecided or lacks a marker; 0 if there is none.
        oldest_open: Gauge = "chronik_transaction_oldest_open_age_seconds";
        /// Transactions committed.
        commits: Counter = "chronik_transaction_commits_total";
        /// Transactions aborted, by the cause.
        aborts: Family<AbortCause, Counter> = "chronik_transaction_aborts_total";
        /// Time from the request to end a transaction until the decision is committed, in whole milliseconds.
        decision: Seconds = "chronik_transaction_decision_seconds";
        /// Time from the request to end a transaction until all its markers are committed, in whole milliseconds.
        markers: Seconds = "chronik_transaction_markers_seconds";
    }

    /// The pools that all clients share.
    pool: PoolMetrics {
        /// Used fraction of each pool; for a coordinator, that of its fullest partition on this node. From 0.8 on, `chronikctl health` names the tenant that holds the most.
        usage: Family<Pool, PoolGauge> = "chronik_pool_usage_ratio";
        /// New entries that were refused because their tenant has used up its share of the pool.
        refusals: Family<Pool, Counter> = "chronik_pool_refusals_total";
        /// Fetch sessions, finished transactional ids and idle producers that were evicted to make room.
        evictions: Family<Pool, Counter> = "chronik_pool_evictions_total";
        /// Consumer groups that get no assignment for new partitions, because their tenant has used up its share of `group.max_members_bytes`.
        stalled_groups: Gauge = "chronik_pool_stalled_groups";
    }

    /// Traffic and size of each topic.
    topic: TopicMetrics {
        /// Bytes of the batches that this node accepted from producers.
        bytes_in: SampledCounter<TopicLabels> = "chronik_topic_bytes_in_total";
        /// Records that this node accepted from producers.
        records_in: SampledCounter<TopicLabels> = "chronik_topic_records_in_total";
        /// Bytes of the batches that this node returned to consumers.
        bytes_out: SampledCounter<TopicLabels> = "chronik_topic_bytes_out_total";
        /// Records in the batches that this node returned to consumers.
        records_out: SampledCounter<TopicLabels> = "chronik_topic_records_out_total";
        /// Size of the topic's replicas on this node.
        size: SampledGauge<TopicLabels> = "chronik_topic_size_bytes";
        /// Size of the objects of the topic's partitions that this node leads; only for topics that have any.
        remote_size: SampledGauge<TopicLabels> = "chronik_topic_remote_size_bytes";
    }

    /// Lag of the consumer groups that this node coordinates.
    consumer: ConsumerMetrics {
        /// Records after the committed offsets, summed over the partitions. An assigned partition without a commit counts from its log start offset. Absent if the leader of a partition does not respond.
        lag_records: SampledGauge<GroupLabels> = "chronik_consumer_lag_records";
        /// Age of the oldest batch after the committed offsets, by its records' timestamps; 0 without lag. Absent if a partition that lags has no readable timestamp.
        lag_seconds: SampledGauge<GroupLabels> = "chronik_consumer_lag_seconds";
        /// 1 for the current verdict on a group: `DATA_LOST`, `AT_RISK`, `STALLED`, `SLOW`, `SKEWED`, `REBALANCING`, `STOPPED`, `NO_COMMITS`, `BEHIND`, `WATCHING`, `IDLE` or `OK`. A group has one series at a time.
        status: SampledGauge<GroupStatusLabels> = "chronik_consumer_status";
        /// Groups that cannot be found stalled or slow, because their tenant has used up its share of `metrics.max_lag_histories`.
        unwatched: Gauge = "chronik_consumer_unwatched_groups";
        /// 1 if the last measurement failed, or left out a topic because the leader of a partition did not respond.
        incomplete: Gauge = "chronik_consumer_lag_incomplete";
    }

    /// Availability and replication of partitions.
    replication: ReplicationMetrics {
        /// Partitions of the whole cluster for which this node knows no reachable leader. Every node reports it, and an isolated one counts nearly all: aggregate with `quantile(0.5, ...)`.
        offline: Gauge = "chronik_offline_partitions";
        /// Partitions led by this node with fewer reachable in-sync replicas than their replication factor. Aggregate with `sum`.
        under_replicated: Gauge = "chronik_under_replicated_partitions";
        /// Partitions led by this node with too few reachable in-sync replicas for writes with acks=all. Aggregate with `sum`.
        under_min_isr: Gauge = "chronik_under_min_isr_partitions";
        /// Partitions of the whole cluster that are being reassigned. Aggregate with `max`.
        reassigning: Gauge = "chronik_reassigning_partitions";
        /// Time since this process learned of the oldest unfinished reassignment, paused or not; 0 if there is none. Aggregate with `max`.
        oldest_reassignment: Gauge = "chronik_reassignment_oldest_seconds";
        /// Reachable in-sync replicas, the leader included, of the partitions led by this node that `metrics.partitions` selects. The metadata leader always reports the metadata log, as topic `__metadata`.
        isr_size: SampledGauge<PartitionLabels> = "chronik_raft_isr_size";
        /// Entries that a follower of such a partition lacks. For a follower that has not responded to this leader, the entries since the election.
        follower_lag_entries: SampledGauge<FollowerLabels> = "chronik_raft_follower_lag_entries";
        /// Age of the oldest of those entries, counted from this leader's election at most.
        follower_lag_ms: SampledGauge<FollowerLabels> = "chronik_raft_follower_lag_ms";
    }

    /// Zones and observers.
    zone: ZoneMetrics {
        /// Observers of the partitions led by this node. Aggregate with `sum`.
        observers: Gauge = "chronik_observers";
        /// Those of them that are unreachable, or further behind than `observer.max.lag.ms`. Aggregate with `sum`.
        lagging_observers: Gauge = "chronik_lagging_observers";
        /// Bytes of entries that this node has sent to observers.
        observer_bytes: Counter = "chronik_observer_sent_bytes_total";
        /// Partitions led by this node although it is not in the first of their `leader.zones`. Aggregate with `sum`.
        outside_leaders: Gauge = "chronik_leaders_outside_preferred_zone";
    }

    /// The metadata log.
    metadata: MetadataMetrics {
        /// 1 on the metadata leader, 0 on the other nodes.
        leader: Gauge = "chronik_metadata_leader";
        /// The Raft term of this node's replica.
        term: Gauge = "chronik_metadata_term";
        /// The commit index of this node's replica.
        commit_index: Gauge = "chronik_metadata_commit_index";
        /// 1 on the metadata leader while a voter is unreachable or out of sync, otherwise 0.
        under_replicated: Gauge = "chronik_metadata_under_replicated";
    }

    /// Maintenance, and the operations that this node started by itself while it was the metadata leader.
    rebalance: RebalanceMetrics {
        /// 1 from `chronikctl node maintenance start` for this node until `stop`.
        in_maintenance: Gauge = "chronik_node_in_maintenance";
        /// Times that the metadata log or the internal topics were given more replicas because nodes had joined.
        growths: Counter = "chronik_rebalance_growths_total";
        /// Checks of the balance, one per `rebalance.interval`.
        checks: Counter = "chronik_rebalance_checks_total";
        /// Checks that started nothing because an operation was running, a node was in maintenance or the cluster was unhealthy.
        postponed: Counter = "chronik_rebalance_postponed_total";
        /// Operations that automatic rebalancing started.
        operations: Counter = "chronik_rebalance_operations_total";
        /// Partitions that those operations reassigned.
        partitions: Counter = "chronik_rebalance_partitions_total";
    }

    /// Consensus.
    raft: RaftMetrics {
        /// Raft groups with a replica on this node.
        groups: ShardSum = "chronik_raft_groups";
        /// Raft groups on this node that tick at full speed; the others hibernate.
        awake_groups: ShardSum = "chronik_raft_awake_groups";
        /// Raft groups that this node leads.
        leader_count: ShardSum = "chronik_raft_leader_count";
        /// Raft groups in which this node is a follower.
        follower_count: ShardSum = "chronik_raft_follower_count";
        /// Elections won by replicas of this node.
        election_count: Counter = "chronik_raft_election_count";
        /// Campaigns that replicas of this node began, retries and pre-votes that failed included.
        campaigns: Counter = "chronik_raft_campaigns_total";
        /// Raft groups in which this node has a campaign scheduled or queued.
        elections_waiting: ShardSum = "chronik_raft_elections_waiting";
        /// Elections that this node has begun, and that have neither ended nor timed out.
        elections_in_flight: ShardSum = "chronik_raft_elections_in_flight";
        /// Time for which this node knew no leader before it won an election; the detection of the failure comes before that.
        election_latency: Milliseconds = "chronik_raft_election_latency_ms";
        /// Time from a request to another node until its response: forwarded proposals, leader and ISR updates, and admin requests. Raft messages have no response of their own; see `chronik_peer_round_trip_seconds`.
        rpc_latency: Family<PeerNode, Milliseconds> = "chronik_raft_rpc_latency_ms";
        /// Requests to another node that timed out, were rejected or could not be sent.
        rpc_errors: Family<PeerNode, Counter> = "chronik_raft_rpc_errors_total";
        /// Time from a proposal to its commit.
        commit_latency: Milliseconds = "chronik_raft_commit_latency_ms";
        /// ReadIndex rounds that reads have waited for, counted once for each partition. Reads that arrive together share a round.
        read_rounds: Counter = "chronik_raft_read_rounds_total";
        /// Reads that wait for a majority to confirm a leader, such as queries for end offsets.
        waiting_reads: Gauge = "chronik_raft_waiting_reads";
        /// Messages of other nodes that were dropped because batches in them were damaged.
        damaged_messages: Counter = "chronik_raft_damaged_messages_total";
        /// Raft messages that were dropped because their replica is not a member or their content is implausible.
        invalid_messages: Counter = "chronik_raft_invalid_messages_total";
        /// Catch-up bytes sent to replicas that are being reassigned.
        catch_up_bytes: Counter = "chronik_raft_catch_up_bytes_total";
        /// Bytes read under `replica.catch_up_throttle` for replicas that are outside the ISR.
        throttled_read_bytes: Counter = "chronik_raft_throttled_read_bytes_total";
        /// Followers on this node whose leaders send them no records at the moment, because this node's disk cannot keep up.
        paused_followers: ShardSum = "chronik_raft_paused_followers";
        /// Times that a follower on this node has asked its leader to pause, because the queue for the disk was full.
        follower_pauses: Counter = "chronik_raft_follower_pauses_total";
        /// Raft snapshots taken to replace log entries.
        snapshot_count: Counter = "chronik_raft_snapshot_count";
        /// Size of the newest Raft snapshot.
        snapshot_size: Gauge = "chronik_raft_snapshot_size_bytes";
        /// Time from receiving a Raft snapshot from another node until it is durable here.
        snapshot_apply_latency: Milliseconds = "chronik_raft_snapshot_apply_latency_ms";
    }

    /// Snapshot files of the node or of a Raft group.
    snapshot: SnapshotMetrics {
        /// Snapshot files retained.
        files: Gauge = "chronik_snapshot_files";
        /// Total size of the snapshot files.
        bytes: Gauge = "chronik_snapshot_files_bytes";
        /// Creation time of the newest node snapshot, in seconds since the Unix epoch.
        newest: Gauge = "chronik_snapshot_newest_timestamp_seconds";
        /// Time to create a snapshot.
        create_time: Seconds = "chronik_snapshot_create_seconds";
        /// Failed attempts to create a snapshot.
        failures: Counter = "chronik_snapshot_failures_total";
        /// Creation time of the newest snapshot that this process stored in the bucket and read back, in seconds since the Unix epoch.
        stored: Gauge = "chronik_snapshot_stored_timestamp_seconds";
        /// Failed attempts to store a snapshot in the bucket, or to delete the older ones there.
        upload_failures: Counter = "chronik_snapshot_upload_failures_total";
    }

    /// Log compaction.
    compaction: CompactionMetrics {
        /// Completed compaction passes over a partition.
        passes: Counter = "chronik_compaction_passes_total";
        /// Compaction passes that failed, or ended at a batch that fails its checksum; the log names the partition.
        failures: Counter = "chronik_compaction_failures_total";
        /// Partitions that are due for compaction and wait for one of `compaction.threads`.
        waiting: ShardSum = "chronik_compaction_waiting_partitions";
    }

    /// Other nodes, by node id.
    peer: PeerMetrics {
        /// Raft messages sent to a node.
        sent: Family<PeerNode, Counter> = "chronik_peer_messages_sent_total";
        /// Bytes of the Raft messages sent to a node.
        sent_bytes: Family<PeerNode, Counter> = "chronik_peer_bytes_sent_total";
        /// Raft messages received from a node.
        received: Family<PeerNode, Counter> = "chronik_peer_messages_received_total";
        /// Bytes of the Raft messages received from a node.
        received_bytes: Family<PeerNode, Counter> = "chronik_peer_bytes_received_total";
        /// Raft messages for a node that were dropped because its circuit breaker is open, its queue is full, or its connection was lost.
        dropped: Family<PeerNode, Counter> = "chronik_peer_messages_dropped_total";
        /// Connections to a node that were lost.
        disconnects: Family<PeerNode, Counter> = "chronik_peer_disconnects_total";
        /// Round-trip time of a node heartbeat.
        round_trip: Family<PeerNode, Seconds> = "chronik_peer_round_trip_seconds";
        /// 1 while a node responds to heartbeats, 0 while it is suspected of failure.
        alive: Family<PeerNode, State> = "chronik_peer_alive";
        /// Circuit breaker state of a node: 0 closed, 1 half open, 2 open. No records are sent unless it is closed, and nothing at all if the node does not respond.
        breaker: Family<PeerNode, State> = "chronik_circuit_breaker_state";
        /// Times that the circuit breaker of a node left the closed state.
        breaker_trips: Family<PeerNode, Counter> = "chronik_circuit_breaker_trips_total";
        /// Connections, frames of Raft messages and requests that were refused because their sender is no member of the cluster, or not the node that it claims to be; and frames that were too large.
        refused: Family<PeerRefusal, Counter> = "chronik_peer_refused_total";
        /// Attempts to connect to a node that failed because of a certificate, or because only one side uses TLS.
        tls_failures: Family<PeerNode, Counter> = "chronik_peer_tls_failures_total";
    }

    /// Discovery of other nodes through DNS.
    discovery: DiscoveryMetrics {
        /// Peer addresses in the last DNS answer.
        dns_addresses: Gauge = "chronik_discovery_dns_addresses";
        /// DNS lookups that failed or returned an unusable record.
        dns_failures: Counter = "chronik_discovery_dns_failures_total";
    }

    /// The shard threads, which own the Raft groups.
    shard: ShardMetrics {
        /// Number of shards: `node.shards`, or its default for this machine.
        count: Gauge = "chronik_shards";
        /// Time each shard spent working; a rate near 1 means that it is the bottleneck.
        busy: Family<ShardNumber, SecondsCounter> = "chronik_shard_busy_seconds_total";
        /// Record batches that each shard has written to the WAL, as leader or follower.
        batches: Family<ShardNumber, Counter> = "chronik_shard_batches_total";
        /// Duration of one iteration of the event loop.
        cycle: Seconds = "chronik_shard_cycle_seconds";
        /// Events handled, by kind.
        events: Family<EventKind, Counter> = "chronik_shard_events_total";
        /// Times that a shard turned to one of its Raft groups, by cause.
        visits: Family<Visit, Counter> = "chronik_shard_groups_visited_total";
        /// Times that an event loop stood still for so long that its leaders had to confirm their leadership.
        stalls: Counter = "chronik_shard_stalls_total";
        /// The most Raft groups visited in one iteration of the event loop.
        visits_peak: Peak = "chronik_shard_groups_visited_peak";
    }

    /// Bounded queues between components.
    queue: QueueMetrics {
        /// Queue depth at the last sample.
        depth: Family<Queue, Gauge> = "chronik_queue_depth";
        /// Highest queue depth observed.
        depth_peak: Family<Queue, Peak> = "chronik_queue_depth_peak";
        /// Entries rejected because the queue was full.
        rejected: Family<Queue, Counter> = "chronik_queue_rejected_total";
    }

    /// Disk and network waits.
    io: IoMetrics {
        /// Duration of operations that completed in time.
        duration: Family<Operation, Seconds> = "chronik_io_duration_seconds";
        /// Operations that timed out. A `wal_sync` is never abandoned: it counts once it completes after more than `peer.failure_timeout`.
        timeouts: Family<Operation, Counter> = "chronik_io_timeouts_total";
    }

    /// The write-ahead log.
    wal: WalMetrics {
        /// Bytes of frames written.
        bytes: Counter = "chronik_wal_bytes_total";
        /// Frames written; a frame is one group commit.
        frames: Counter = "chronik_wal_frames_total";
        /// Records written.
        records: Counter = "chronik_wal_records_total";
        /// Fsyncs completed.
        syncs: Counter = "chronik_wal_syncs_total";
        /// Time of a write including its fsync.
        sync_latency: SecondsSummary = "chronik_wal_sync_latency_seconds";
        /// Bytes that this node has accepted and not made durable yet.
        queued: Gauge = "chronik_wal_queued_bytes";
        /// The longest that a write has waited for the disk in about the last ten seconds, or 0 if that is less than `peer.failure_timeout`.
        slow_write: Gauge = "chronik_wal_slow_write_ms";
        /// Segment files, by state.
        segments: Family<SegmentState, Gauge> = "chronik_wal_segments";
        /// Segment files recycled.
        recycled: Counter = "chronik_wal_segments_recycled_total";
        /// Checkpoints written.
        checkpoints: Counter = "chronik_wal_checkpoints_total";
        /// Bytes of checkpoints written.
        checkpoint_bytes: Counter = "chronik_wal_checkpoint_bytes_total";
        /// Size of the segments in the WAL, without spare ones.
        size: Gauge = "chronik_wal_size_bytes";
        /// The part of that size which holds deleted or moved records and padding.
        dead: Gauge = "chronik_wal_dead_bytes";
        /// Age of the oldest deletion whose bytes may still be in the node's files; 0 if there is none.
        oldest_deletion: Gauge = "chronik_wal_oldest_deletion_age_seconds";
        /// The deadline for that age: `wal.erase_within`.
        erase_within: Gauge = "chronik_wal_erasure_deadline_seconds";
        /// Memory of the WAL's index, calculated from its number of entries.
        index: Gauge = "chronik_wal_index_bytes";
        /// The budget for that memory: `wal.index_bytes`.
        index_budget: Gauge = "chronik_wal_index_budget_bytes";
        /// Bytes of entries that have left the WAL for cold files, by the rule that chose them.
        moved: Family<MoveCause, Counter> = "chronik_wal_moved_bytes_total";
        /// The window, behind which small batches move to cold files: `wal.keep_bytes`.
        window: Gauge = "chronik_wal_window_bytes";
        /// Bytes of entries that are due to move to cold files because of waste, small batches or memory.
        backlog: Gauge = "chronik_wal_backlog_bytes";
        /// Segments that should have left the WAL, but hold uncommitted or damaged entries.
        pinned_segments: Gauge = "chronik_wal_pinned_segments";
        /// Bytes of entries that were read from segments and cold files for consumers and followers.
        served_bytes: Counter = "chronik_wal_served_bytes_total";
        /// 1 if frames bypass the page cache, 0 if they go through it.
        direct_io: Gauge = "chronik_wal_direct_io";
        /// 1 while no further segment can be allocated.
        disk_full: Gauge = "chronik_wal_disk_full";
        /// Times that damaged data was found on disk; a replica counts once for each damaged file.
        damage_found: Counter = "chronik_wal_damage_found_total";
        /// Damaged index files, segment headers and copies of the checkpoint that were rebuilt from other files of this node.
        files_healed: Counter = "chronik_wal_files_healed_total";
        /// Replicas on this node that are known to have damaged data on disk.
        damaged_replicas: ShardSum = "chronik_wal_damaged_replicas";
    }

    /// Cold files, which hold the records that have left the WAL.
    cold: ColdMetrics {
        /// Cold files.
        files: Gauge = "chronik_cold_files";
        /// Size of all cold files.
        size: Gauge = "chronik_cold_size_bytes";
        /// Bytes written to move entries from the WAL to cold files.
        moved: Counter = "chronik_cold_moved_bytes_total";
        /// Bytes written by compaction and repair to replace cold files.
        replaced: Counter = "chronik_cold_replaced_bytes_total";
        /// Rounds of moving that were completed.
        rounds: Counter = "chronik_cold_rounds_total";
        /// Rounds of moving that could not write their files; they are retried.
        failed_rounds: Counter = "chronik_cold_failed_rounds_total";
    }

    /// Requests to the bucket of `[object_store]`.
    bucket: BucketMetrics {
        /// Requests that ended, by operation; retries within a request do not count.
        requests: Family<BucketOperation, Counter> = "chronik_bucket_requests_total";
        /// Requests that failed or timed out, by operation.
        errors: Family<BucketOperation, Counter> = "chronik_bucket_errors_total";
        /// Time of a request, including its wait for a turn and its retries.
        latency: Family<BucketOperation, Seconds> = "chronik_bucket_request_latency_seconds";
        /// Bytes downloaded (`in`) and uploaded (`out`) by requests that succeeded.
        bytes: Family<Direction, Counter> = "chronik_bucket_bytes_total";
        /// Requests that run or wait for a turn.
        in_flight: Gauge = "chronik_bucket_requests_in_flight";
    }

    /// Reads of records that are only in the bucket.
    remote: RemoteMetrics {
        /// Bytes of batches that were given to fetches, as they were produced.
        served_bytes: Counter = "chronik_remote_served_bytes_total";
        /// Bytes downloaded for fetches and for lookups by timestamp, as they are stored.
        downloaded_bytes: Counter = "chronik_remote_downloaded_bytes_total";
        /// Reads of a partition that were answered from memory.
        hits: Counter = "chronik_remote_cache_hits_total";
        /// Reads of a partition whose next records were not downloaded yet.
        misses: Counter = "chronik_remote_cache_misses_total";
        /// Memory of downloaded blocks and of running downloads; see `object_store.cache_size`.
        cache_bytes: Gauge = "chronik_remote_cache_bytes";
        /// Times that a reader had to wait for a turn, because the cache was full of unread records or too many downloads were running.
        queued: Counter = "chronik_remote_queued_readers_total";
        /// Footers and blocks that arrived damaged. Each is downloaded again.
        damaged_downloads: Counter = "chronik_remote_damaged_downloads_total";
        /// Downloads for fetches that were given up, so that consumers got a retriable error.
        failed_downloads: Counter = "chronik_remote_failed_downloads_total";
    }

    /// Backups. The gauges are 0 except on the metadata leader.
    backup: BackupMetrics {
        /// Backups in the bucket.
        kept: Gauge = "chronik_backups";
        /// Backups of which an object is known to be missing or damaged.
        unreadable: Gauge = "chronik_backups_unreadable";
        /// When the newest backup was created, in seconds since 1970.
        newest: Gauge = "chronik_backup_newest_timestamp_seconds";
        /// 1 if the newest backup is older than twice `backup.every`, or if the first one has failed.
        overdue: Gauge = "chronik_backup_overdue";
        /// Partitions that were unavailable at the latest attempt to back them up, which made that backup partial.
        missed: Gauge = "chronik_backup_missed_partitions";
        /// Backups that could not be created.
        failures: Counter = "chronik_backup_failures_total";
        /// Cuts that a backup had to take again, for example because a leader changed at that moment.
        missed_cuts: Counter = "chronik_backup_missed_cuts_total";
    }

    /// Tiered storage, for the partitions that this node leads.
    tier: TierMetrics {
        /// Objects that were uploaded from the local log.
        uploads: Counter = "chronik_tier_uploads_total";
        /// Size of those objects.
        uploaded: Counter = "chronik_tier_uploaded_bytes_total";
        /// Objects that were written to replace several small ones.
        merges: Counter = "chronik_tier_merges_total";
        /// Size of those objects.
        merged: Counter = "chronik_tier_merged_bytes_total";
        /// What all replicas on this node have yet to download, to hold what `local.retention.*` says.
        backfill: ShardSum = "chronik_tier_backfill_bytes";
        /// What they have got for that, from the bucket or from other replicas.
        backfilled: Counter = "chronik_tier_backfilled_bytes_total";
        /// The part of that which came from other replicas, because the bucket did not supply it.
        backfilled_from_peers: Counter = "chronik_tier_backfilled_from_peers_bytes_total";
        /// Obsolete objects that were deleted.
        deleted: Counter = "chronik_tier_deleted_objects_total";
        /// Listings of a partition's objects.
        sweeps: Counter = "chronik_tier_sweeps_total";
        /// Uploads, merges, deletions and listings that failed; they are retried.
        failures: Counter = "chronik_tier_failures_total";
        /// 1 while they fail.
        failing: ShardMax = "chronik_tier_failing";
        /// Times that objects were replaced from a replica's log, after a compaction pass or because one was missing or damaged.
        reuploads: Counter = "chronik_tier_reuploads_total";
        /// Missing or damaged objects whose entries no reachable replica has.
        lost_objects: ShardSum = "chronik_tier_lost_objects";
        /// 1 while this node's probes cannot read the bucket.
        unreadable: Gauge = "chronik_tier_bucket_unreadable";
        /// 1 while nothing is deleted in the bucket until `chronikctl backup allow-deletions`.
        on_hold: Gauge = "chronik_tier_deletions_on_hold";
        /// Bytes that restores have copied from backups.
        restored: Counter = "chronik_tier_restored_bytes_total";
        /// Topics that are being restored, or whose retention is still paused after a restore.
        retention_paused: Gauge = "chronik_tier_retention_paused_topics";
        /// Objects that the manifests name.
        objects: ShardSum = "chronik_tier_objects";
        /// Size of those objects.
        remote_size: ShardSum = "chronik_tier_remote_size_bytes";
        /// Obsolete objects that wait for their deletion.
        obsolete_objects: ShardSum = "chronik_tier_obsolete_objects";
        /// Local bytes of tiered topics that the bucket does not hold yet.
        backlog: ShardSum = "chronik_tier_backlog_bytes";
        /// How long the oldest of those bytes have waited. It exceeds `tier.upload_after` only if uploads fail or fall behind.
        backlog_age: ShardMax = "chronik_tier_backlog_age_seconds";
    }

    /// The scrubber, which reads all stored data once per `scrub.interval`.
    scrub: ScrubMetrics {
        /// Bytes read by the scrubber.
        bytes: Counter = "chronik_scrub_bytes_total";
        /// Files in which the scrubber found damage, also outside their records.
        damaged_files: Counter = "chronik_scrub_damaged_files_total";
        /// Bytes that the running pass has yet to verify.
        remaining: Gauge = "chronik_scrub_remaining_bytes";
        /// When the last pass over all files ended; before that, when the first one began.
        completed: Gauge = "chronik_scrub_completed_timestamp_seconds";
        /// The setting `scrub.interval`.
        interval: Gauge = "chronik_scrub_interval_seconds";
    }

    /// The repair of damaged replicas on this node.
    repair: RepairMetrics {
        /// Damaged files that were repaired without a loss.
        completed: Counter = "chronik_repair_completed_total";
        /// Bytes of entries that other nodes sent for repairs.
        fetched: Counter = "chronik_repair_fetched_bytes_total";
        /// Damaged replicas of compacted partitions whose replacement by a new replica was started.
        rebuilds: Counter = "chronik_repair_rebuilds_total";
        /// Damaged files whose lost records an operator skipped.
        skipped: Counter = "chronik_repair_skipped_total";
        /// Damage that no replica can repair; a replica counts once for each such file.
        unrepairable: ShardSum = "chronik_repair_unrepairable_ranges";
    }

    /// The export of traces.
    trace: TraceMetrics {
        /// Spans in requests that the collector accepted.
        exported: Counter = "chronik_trace_spans_exported_total";
        /// Spans that were lost because a request to the collector failed.
        failed: Counter = "chronik_trace_spans_failed_total";
        /// Spans that were dropped because the export queue was full.
        dropped: Counter = "chronik_trace_spans_dropped_total";
    }

    /// The process, sampled when the metrics are scraped.
    process: ProcessMetrics {
        /// CPU time used, user and system.
        cpu: SecondsCounter = "process_cpu_seconds_total";
        /// Resident memory.
        resident_memory: Gauge = "process_resident_memory_bytes";
        /// Peak resident memory.
        resident_memory_peak: Gauge = "process_resident_memory_peak_bytes";
        /// Bytes that the disk read for this process: for consumers and followers, and to move, compact and scrub.
        disk_read: Counter = "chronik_disk_read_bytes_total";
        /// Open file descriptors.
        open_files: Gauge = "process_open_fds";
        /// Threads.
        threads: Gauge = "process_threads";
        /// When the process started, in seconds since the Unix epoch.
        start_time: Gauge = "process_start_time_seconds";
    }
}

/// Resource usage of the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub resident_bytes: u64,
    pub open_files: u64,
    pub threads: u64,
    /// User and system.
    pub cpu: Duration,
}

impl Metrics {
    /// Returns the current resource usage of the process.
    pub async fn process_usage(self: &Arc<Self>) -> Usage {
        let metrics = self.clone();
        let read = move || {
            process::refresh(&metrics.process);
            let count = |gauge: &Gauge| u64::try_from(gauge.get()).unwrap_or_default();
            Usage {
                resident_bytes: count(&metrics.process.resident_memory),
                open_files: count(&metrics.process.open_files),
                threads: count(&metrics.process.threads),
                cpu: metrics.process.cpu.total(),
            }
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }

    /// All metrics in the Prometheus text format. It reads `/proc`, so it belongs on a thread that may block.
    pub fn render(&self) -> String {
        process::refresh(&self.process);
        self.node.build.at(Version).set(1);
        self.node.debug_build.set(cfg!(debug_assertions).into());
        for error in ErrorNumber::SERVER_SIDE {
            self.kafka.errors.expose(error);
        }

        let mut text = String::with_capacity(32 << 10);
        self.visit(&mut |definition, series| {
            let name = definition.name;
            let help = definition.help;
            let kind = series.kind();
            // Writing to a string cannot fail.
            let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
            series.render(name, "", &mut text);
        });
        text
    }

    /// Exposes the failure counters of a node from zero, so that `rate()` sees the first failure.
    pub fn expose_peer(&self, peer: PeerNode) {
        self.raft.rpc_errors.expose(peer);
        self.peer.breaker_trips.expose(peer);
        self.peer.dropped.expose(peer);
        self.peer.disconnects.expose(peer);
        self.peer.tls_failures.expose(peer);
    }
}

impl QueueMetrics {
    /// Records a sample of the queue's depth.
    pub fn record_depth(&self, queue: Queue, waiting: u64) {
        let depth = i64::try_from(waiting).unwrap_or(i64::MAX);
        self.depth.at(queue).set(depth);
        self.depth_peak.at(queue).observe(waiting);
    }
}

impl RaftMetrics {
    /// Records a snapshot of `state_bytes` that replaces log entries.
    pub fn record_snapshot(&self, state_bytes: usize) {
        self.snapshot_count.increment();
        self.snapshot_size.set_len(state_bytes);
    }
}

/// Metrics synchronize nothing: an update only has to become visible eventually.
const RELAXED: Ordering = Ordering::Relaxed;

#[cfg(test)]
mod tests;

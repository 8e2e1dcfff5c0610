//! Generates the Grafana dashboards of `deploy/grafana` from one table.

use serde_json::{Value, json};

/// A title, a Grafana unit, a description, and queries with their legends. In a query, every `{..}` gets the selected
/// cluster, and `[]` is the rate interval. A panel whose only legend is empty shows one current number.
struct Panel(
    &'static str,
    &'static str,
    &'static str,
    &'static [(&'static str, &'static str)],
);

/// The file name, the title and the panels of each dashboard.
#[rustfmt::skip]
const DASHBOARDS: [(&str, &str, &[Panel]); 5] = [
    ("overview", "Overview", &[
        Panel("Nodes down", "short", "Nodes that do not respond to scrapes.", &[("", r#"sum(1 - up{job="chronik"})"#)]),
        Panel("Metadata leaders", "short", "1 in a working cluster; 0 without a quorum.", &[("", "sum(chronik_metadata_leader{})")]),
        Panel("Offline partitions", "short", "Partitions without a live leader.", &[("", "cluster:chronik_offline_partitions:median{}")]),
        Panel("Under min ISR", "short", "Partitions that reject writes with acks=all.", &[("", "cluster:chronik_under_min_isr_partitions:sum{}")]),
        Panel("Under-replicated", "short", "Partitions with a replica outside the ISR.", &[("", "cluster:chronik_under_replicated_partitions:sum{}")]),
        Panel("Partitions", "short", "Partitions of all topics, internal ones included.", &[("", "max(chronik_partitions{})")]),
        Panel("Throughput", "Bps", "Bytes of record batches from producers and to consumers.", &[
            ("in", "sum(rate(chronik_produce_bytes_total{}[]))"),
            ("out", "sum(rate(chronik_fetch_bytes_total{}[]))")]),
        Panel("Produce latency, p99", "s", "From the last byte of a request to its response.", &[("{{instance}}", "instance:chronik_produce_latency_seconds:p99_rate2m{}")]),
        Panel("Errors and timeouts per request", "percentunit", "Only those that the cluster causes; the alerts begin at 1 %.", &[
            ("errors", "cluster:chronik_kafka_errors_per_request:ratio_rate2m{}"),
            ("timeouts", "cluster:chronik_io_timeouts_per_request:ratio_rate2m{}")]),
        Panel("Ready nodes by version", "short", "Two versions mean that an upgrade is under way.", &[("{{version}}", "sum by (version) (chronik_build_info{} * on (instance) group_left chronik_ready{})")]),
        Panel("Disk used", "percentunit", "Of the file system that holds the data directory.", &[("{{instance}}", "instance:chronik_disk_used:ratio{}")]),
        Panel("CPU", "percentunit", "100 % is one core.", &[("{{instance}}", r#"rate(process_cpu_seconds_total{job="chronik"}[])"#)]),
        Panel("Memory", "bytes", "Resident memory.", &[("{{instance}}", r#"process_resident_memory_bytes{job="chronik"}"#)]),
        Panel("Open files", "short", "Sockets included.", &[("{{instance}}", r#"process_open_fds{job="chronik"}"#)]),
        Panel("Clock skew", "s", "Against the clock of Prometheus.", &[("{{instance}}", "instance:chronik_clock_skew_seconds:abs{}")]),
    ]),
    ("raft", "Raft", &[
        Panel("Leaders", "short", "Raft groups that each node leads; about equal in a balanced cluster.", &[("{{instance}}", "chronik_raft_leader_count{}")]),
        Panel("Elections won", "ops", "New partitions and leadership transfers included.", &[("{{instance}}", "rate(chronik_raft_election_count{}[])")]),
        Panel("Election latency, p99", "ms", "Time without a leader, after the failure was detected; empty while leaders stay.", &[("p99", "histogram_quantile(0.99, sum by (le) (rate(chronik_raft_election_latency_ms_bucket{}[])))")]),
        Panel("Commit latency, p99", "ms", "From a proposal until a majority has it on disk.", &[("{{instance}}", "histogram_quantile(0.99, sum by (instance, le) (rate(chronik_raft_commit_latency_ms_bucket{}[])))")]),
        Panel("Replication problems", "short", "Partitions in each state.", &[
            ("under-replicated", "cluster:chronik_under_replicated_partitions:sum{}"),
            ("under min ISR", "cluster:chronik_under_min_isr_partitions:sum{}"),
            ("offline", "cluster:chronik_offline_partitions:median{}")]),
        Panel("Smallest ISRs", "short", "By default only the metadata log and partitions with a problem.", &[("{{topic}}/{{partition}}", "bottomk(10, max by (topic, partition) (chronik_raft_isr_size{}))")]),
        Panel("Follower lag in entries", "short", "The largest lag of each follower among the reported partitions.", &[("node {{follower}}", "max by (follower) (chronik_raft_follower_lag_entries{})")]),
        Panel("Follower lag in time", "ms", "A follower leaves the ISR at replica.lag_max_time.", &[("node {{follower}}", "max by (follower) (chronik_raft_follower_lag_ms{})")]),
        Panel("Metadata log", "short", "A rising term means elections; the commit index rises with metadata changes.", &[
            ("term", "max(chronik_metadata_term{})"),
            ("commit index", "max(chronik_metadata_commit_index{})")]),
        Panel("Peer latency, p99", "ms", "Forwarded requests and leader updates, by the node called; empty while there are none.", &[("node {{peer}}", "histogram_quantile(0.99, sum by (peer, le) (rate(chronik_raft_rpc_latency_ms_bucket{}[])))")]),
        Panel("Peer errors", "ops", "Failed calls to other nodes, by the node called.", &[("node {{peer}}", "sum by (peer) (rate(chronik_raft_rpc_errors_total{}[]))")]),
        Panel("Circuit breakers", "short", "0 closed, 1 half open, 2 open; the worst view of each node.", &[("node {{peer}}", "max by (peer) (chronik_circuit_breaker_state{})")]),
        Panel("Replication traffic", "Bps", "Raft messages, by the receiving node.", &[("node {{peer}}", "sum by (peer) (rate(chronik_peer_bytes_sent_total{}[]))")]),
        Panel("Partitions being reassigned", "short", "See chronikctl rebalance status.", &[("partitions", "max(chronik_reassigning_partitions{})")]),
        Panel("Reassignment traffic", "Bps", "Catch-up of new replicas, which the throttle limits.", &[("{{instance}}", "rate(chronik_raft_catch_up_bytes_total{}[])")]),
        Panel("Event loop busy", "percentunit", "Near 100 % a shard's thread is the bottleneck.", &[("{{instance}} shard {{shard}}", "rate(chronik_shard_busy_seconds_total{}[])")]),
        Panel("Queue depth", "short", "The deepest queue of each kind.", &[("{{queue}}", "max by (queue) (chronik_queue_depth{})")]),
        Panel("Queue rejections", "ops", "Work refused because a queue was full.", &[("{{queue}}", "sum by (queue) (rate(chronik_queue_rejected_total{}[]))")]),
    ]),
    ("storage", "Storage", &[
        Panel("Free disk space", "bytes", "On the file system that holds the data directory.", &[("{{instance}}", "chronik_disk_free_bytes{}")]),
        Panel("Largest topics", "bytes", "All replicas together.", &[("{{topic}}", "topk(10, sum by (topic) (chronik_topic_size_bytes{}))")]),
        Panel("WAL segments", "short", "Segment files of all nodes, by state.", &[("{{state}}", "sum by (state) (chronik_wal_segments{})")]),
        Panel("WAL writes", "Bps", "Bytes written, as a leader and as a follower.", &[("{{instance}}", "rate(chronik_wal_bytes_total{}[])")]),
        Panel("Fsyncs", "ops", "One per group commit.", &[("{{instance}}", "rate(chronik_wal_syncs_total{}[])")]),
        Panel("Fsync latency, mean", "s", "A write with its fsync.", &[("{{instance}}", "instance:chronik_wal_sync_latency_seconds:mean_rate2m{}")]),
        Panel("Reads", "ops", "Consumers that lag read from disk.", &[
            ("from memory", "sum(rate(chronik_fetch_cache_hits_total{}[]))"),
            ("from disk", "sum(rate(chronik_fetch_cache_misses_total{}[]))")]),
        Panel("Bytes read from disk", "Bps", "The disk also reads to move, compact and scrub.", &[
            ("read", "sum(rate(chronik_disk_read_bytes_total{}[]))"),
            ("served", "sum(rate(chronik_wal_served_bytes_total{}[]))")]),
        Panel("Stored bytes", "bytes", "Of all nodes.", &[
            ("WAL", "sum(chronik_wal_size_bytes{})"),
            ("cold files", "sum(chronik_cold_size_bytes{})"),
            ("bucket", "sum(chronik_tier_remote_size_bytes{})")]),
        Panel("Upload backlog", "bytes", "Records of tiered topics that the bucket does not hold yet.", &[("{{instance}}", "chronik_tier_backlog_bytes{}")]),
        Panel("Age of the upload backlog", "s", "Above tier.upload_after only if uploads fail or fall behind.", &[("{{instance}}", "chronik_tier_backlog_age_seconds{}")]),
        Panel("Bucket traffic", "Bps", "Out is uploaded, in is downloaded; merges and snapshots included.", &[("{{direction}}", "sum by (direction) (rate(chronik_bucket_bytes_total{}[]))")]),
        Panel("Bucket requests", "reqps", "What a provider bills.", &[("{{operation}}", "sum by (operation) (rate(chronik_bucket_requests_total{}[]))")]),
        Panel("Bucket errors", "reqps", "See chronikctl storage check.", &[
            ("{{operation}}", "sum by (operation) (rate(chronik_bucket_errors_total{}[]))"),
            ("snapshots not stored", "sum(rate(chronik_snapshot_upload_failures_total{}[]))")]),
        Panel("Objects", "short", "Obsolete ones wait for tier.delete_after, or for the end of a hold.", &[
            ("in use", "sum(chronik_tier_objects{})"),
            ("obsolete", "sum(chronik_tier_obsolete_objects{})"),
            ("lost", "sum(chronik_tier_lost_objects{})")]),
        Panel("Reads from the bucket", "ops", "A consumer waits when its records are not downloaded yet.", &[
            ("read ahead", "sum(rate(chronik_remote_cache_hits_total{}[]))"),
            ("waited", "sum(rate(chronik_remote_cache_misses_total{}[]))")]),
        Panel("Cold files", "short", "Each belongs to one partition.", &[("{{instance}}", "chronik_cold_files{}")]),
        Panel("Moved to cold files", "Bps", "Records that outlive the WAL's window.", &[("{{instance}}", "rate(chronik_cold_moved_bytes_total{}[])")]),
        Panel("WAL backlog", "bytes", "Bytes beyond the window. Once they equal it, producers are slowed.", &[("{{instance}}", "chronik_wal_backlog_bytes{}")]),
        Panel("Pinned segments", "short", "Held in the WAL by uncommitted or damaged entries.", &[("{{instance}}", "chronik_wal_pinned_segments{}")]),
        Panel("Timeouts", "ops", "Disk and network waits that timed out.", &[("{{operation}}", "sum by (operation) (rate(chronik_io_timeouts_total{}[]))")]),
        Panel("Damaged replicas", "short", "Returns to 0 when the damage is repaired, usually within seconds.", &[("{{instance}}", "chronik_wal_damaged_replicas{}")]),
        Panel("Damage", "short", "Within the last hour, on all nodes.", &[
            ("found", "sum(increase(chronik_wal_damage_found_total{}[1h]))"),
            ("repaired", "sum(increase(chronik_repair_completed_total{}[1h]))")]),
        Panel("Scrub reads", "Bps", "At most scrub.throttle.", &[("{{instance}}", "rate(chronik_scrub_bytes_total{}[])")]),
        Panel("Time since the last scrub", "s", "Since the end of the last pass over all files.", &[("{{instance}}", "chronik_time_seconds{} - (chronik_scrub_completed_timestamp_seconds{} > 0)")]),
        Panel("Snapshot files", "bytes", "Size of the retained snapshots.", &[("{{instance}}", "chronik_snapshot_files_bytes{}")]),
        Panel("Failed snapshots", "short", "Within the last hour; the node's log has the reason.", &[("{{instance}}", "increase(chronik_snapshot_failures_total{}[1h])")]),
    ]),
    ("clients", "Clients", &[
        Panel("Bytes in", "Bps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_bytes_in_total{}[])))")]),
        Panel("Bytes out", "Bps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_bytes_out_total{}[])))")]),
        Panel("Connections", "short", "Open client connections.", &[("{{instance}}", "chronik_kafka_connections{}")]),
        Panel("Records in", "cps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_records_in_total{}[])))")]),
        Panel("Records out", "cps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_records_out_total{}[])))")]),
        Panel("Connections closed", "ops", "By reason.", &[("{{reason}}", "sum by (reason) (rate(chronik_kafka_connections_closed_total{}[]))")]),
        Panel("Consumer lag in records", "short", "The ten largest, from committed offsets.", &[("{{group}} on {{topic}}", "topk(10, max by (group, topic) (chronik_consumer_lag_records{}))")]),
        Panel("Consumer lag in time", "s", "The ten largest, from committed offsets.", &[("{{group}} on {{topic}}", "topk(10, max by (group, topic) (chronik_consumer_lag_seconds{}))")]),
        Panel("Consumer groups", "short", "By coordinator.", &[("{{instance}}", "chronik_consumer_groups{}")]),
        Panel("Requests", "reqps", "By API.", &[("{{api}}", "sum by (api) (rate(chronik_kafka_requests_total{}[]))")]),
        Panel("Errors", "ops", "By name. Some are routine, such as MEMBER_ID_REQUIRED when a consumer joins.", &[("{{error}}", "sum by (error) (rate(chronik_kafka_errors_total{}[]))")]),
        Panel("Request latency, p99", "s", "Fetch and JoinGroup include their intentional wait.", &[("{{api}}", "histogram_quantile(0.99, sum by (api, le) (rate(chronik_kafka_request_latency_seconds_bucket{}[])))")]),
        Panel("Produce latency by phase, p99", "s", "The commit phase is replication and fsync.", &[("{{phase}}", "histogram_quantile(0.99, sum by (phase, le) (rate(chronik_produce_latency_seconds_bucket{}[])))")]),
        Panel("Fetch latency by phase, p99", "s", "The wait phase is the time until records exist.", &[("{{phase}}", "histogram_quantile(0.99, sum by (phase, le) (rate(chronik_fetch_latency_seconds_bucket{}[])))")]),
        Panel("Request memory", "bytes", "Held by requests that have no response yet.", &[("{{instance}}", "chronik_kafka_request_bytes_in_flight{}")]),
        Panel("Requests waiting for memory", "short", "Their user has used up its share of the working memory.", &[("{{instance}}", "chronik_kafka_requests_awaiting_memory{}")]),
    ]),
    ("transactions", "Transactions", &[
        Panel("Oldest open transaction", "s", "By partition leader. Consumers with read_committed are this far behind.", &[("{{instance}}", "chronik_partition_oldest_open_transaction_seconds{}")]),
        Panel("Records held back", "short", "The largest distance between a partition's last stable offset and its end.", &[("{{instance}}", "chronik_partition_lso_lag_max_records{}")]),
        Panel("Open transactions", "short", "By coordinator.", &[("{{instance}}", "chronik_transaction_open{}")]),
        Panel("Commits", "ops", "By coordinator.", &[("{{instance}}", "rate(chronik_transaction_commits_total{}[])")]),
        Panel("Aborts", "ops", "By cause.", &[("{{cause}}", "sum by (cause) (rate(chronik_transaction_aborts_total{}[]))")]),
        Panel("Transactional ids", "short", "By coordinator; idle ones stay until they expire.", &[("{{instance}}", "chronik_transaction_ids{}")]),
        Panel("Time to the decision, p99", "s", "Empty while no transaction ends.", &[("p99", "histogram_quantile(0.99, sum by (le) (rate(chronik_transaction_decision_seconds_bucket{}[])))")]),
        Panel("Time to the markers, p99", "s", "From the decision until every partition has its marker.", &[("p99", "histogram_quantile(0.99, sum by (le) (rate(chronik_transaction_markers_seconds_bucket{}[])))")]),
        Panel("Problems", "short", "Within the last hour. Failed calls are repeated; a hanging transaction is a defect.", &[
            ("failed calls", "sum(increase(chronik_partition_transaction_calls_failed_total{}[1h]))"),
            ("hanging transactions", "sum(increase(chronik_partition_hanging_transactions_total{}[1h]))")]),
    ]),
];

/// The width of Grafana's grid.
const COLUMNS: usize = 24;

/// Returns each dashboard's path in the checkout and its contents.
pub(crate) fn files() -> impl Iterator<Item = (String, String)> {
    DASHBOARDS.into_iter().map(|(name, title, panels)| {
        let path = format!("deploy/grafana/dashboards/{name}.json");
        (
            path,
            format!("{:#}\n", render_dashboard(name, title, panels)),
        )
    })
}

fn render_dashboard(name: &str, title: &str, panels: &[Panel]) -> Value {
    let datasource = json!({ "type": "prometheus", "uid": "${datasource}" });
    let mut x = 0;
    let mut y = 0;
    let render_panel = |(id, Panel(title, unit, description, queries)): (usize, &Panel)| {
        let (kind, width, height) = match queries {
            [("", _)] => ("stat", 4, 4),
            _ => ("timeseries", 8, 8),
        };
        let position = json!({ "x": x, "y": y, "w": width, "h": height });
        x = (x + width) % COLUMNS;
        y += if x == 0 { height } else { 0 };
        let targets = ('A'..).zip(*queries).map(|(id, (legend, query))| {
            json!({ "refId": id, "expr": expand(query), "legendFormat": legend, "instant": kind == "stat" })
        });
        json!({
            "id": id, "type": kind, "title": title, "description": description, "gridPos": position,
            "datasource": datasource, "targets": Vec::from_iter(targets),
            "fieldConfig": { "defaults": { "unit": unit, "min": 0, "color": { "mode": "palette-classic" } } },
        })
    };
    let panels = Vec::from_iter((1..).zip(panels).map(render_panel));

    json!({
        "uid": format!("chronik-{name}"), "title": format!("Chronik / {title}"), "tags": ["chronik"],
        "description": "Generated by `cargo xtask docs` from xtask/src/dashboards.rs.",
        "schemaVersion": 39, "refresh": "30s", "time": { "from": "now-1h", "to": "now" }, "graphTooltip": 1,
        "links": [{ "type": "dashboards", "tags": ["chronik"], "includeVars": true, "keepTime": true }],
        "templating": { "list": [
            { "name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus" },
            {
                "name": "cluster", "label": "Cluster", "type": "query", "datasource": datasource, "refresh": 2, "sort": 1,
                "query": r#"label_values(up{job="chronik"}, cluster)"#,
            },
        ] },
        "panels": panels,
    })
}

fn expand(query: &str) -> String {
    query
        .replace('{', r#"{cluster="$cluster", "#)
        .replace(", }", "}")
        .replace("[]", "[$__rate_interval]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dashboards_are_fresh() {
        // Compared as values: the order of keys depends on the features of serde_json.
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        for (path, text) in files() {
            let kept = std::fs::read_to_string(xtask::workspace_dir().join(&path)).unwrap();
            assert!(
                parse(&kept) == parse(&text),
                "{path} is stale; write it again with: cargo xtask docs"
            );
        }
    }
}

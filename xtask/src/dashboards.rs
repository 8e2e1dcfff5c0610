//! Generates the Grafana dashboards of `deploy/grafana` from one table.
//!
//! In a query, `[]` is the rate interval, and every `{..}` gets the selected cluster. A query whose legend names a node,
//! a topic or a group is also limited to the selected ones.

use serde_json::{Value, json};

use Panel::{Chart, GroupTable, Tile};

/// A heading and the panels below it.
struct Row(&'static str, &'static [Panel]);

#[derive(Clone, Copy)]
enum Panel {
    /// One current number: a title, its colours, a description and a query.
    Tile(&'static str, Alarm, &'static str, &'static str),
    /// Time series: a title, a Grafana unit, a description, and legends with their queries.
    Chart(
        &'static str,
        &'static str,
        &'static str,
        &'static [(&'static str, &'static str)],
    ),
    /// The consumer groups with their status and lag.
    GroupTable,
}

/// The colours of a tile.
#[derive(Clone, Copy)]
enum Alarm {
    Never,
    /// Orange above zero.
    Warning,
    /// Red above zero.
    Critical,
    UnlessOne,
}

/// A dashboard variable that selects values of a label.
struct Filter {
    name: &'static str,
    title: &'static str,
    label: &'static str,
    /// The series that have all values.
    series: &'static str,
}

#[rustfmt::skip]
const FILTERS: [Filter; 3] = [
    Filter { name: "node", title: "Node", label: "instance", series: r#"up{job="chronik"}"# },
    Filter { name: "topic", title: "Topic", label: "topic", series: "chronik_topic_size_bytes{}" },
    Filter { name: "group", title: "Group", label: "group", series: "chronik_consumer_status{}" },
];

/// The file name, the title and the rows of each dashboard.
#[rustfmt::skip]
const DASHBOARDS: [(&str, &str, &[Row]); 5] = [
    ("overview", "Overview", &[
        Row("Availability", &[
            Tile("Nodes down", Alarm::Critical, "Nodes that do not respond to scrapes.", r#"sum(1 - up{job="chronik"})"#),
            Tile("Metadata leaders", Alarm::UnlessOne, "1 in a working cluster; 0 without a quorum.", "sum(chronik_metadata_leader{})"),
            Tile("Offline partitions", Alarm::Critical, "Partitions without a live leader.", "cluster:chronik_offline_partitions:median{}"),
            Tile("Under min ISR", Alarm::Critical, "Partitions that reject writes with acks=all, offline ones included.", "cluster:chronik_under_min_isr_partitions:with_offline{}"),
            Tile("Under-replicated", Alarm::Warning, "Partitions with a replica outside the ISR, offline ones included.", "cluster:chronik_under_replicated_partitions:with_offline{}"),
            Tile("Groups in trouble", Alarm::Warning, "Consumer groups that are stalled, slow, skewed or losing records; see the dashboard Clients.", "cluster:chronik_consumer_problems:count{}"),
            Tile("Partitions", Alarm::Never, "Partitions of all topics, internal ones included.", "max(chronik_partitions{})"),
        ]),
        Row("Traffic", &[
            Chart("Throughput", "Bps", "Bytes of record batches from producers and to consumers.", &[
                ("in", "sum(rate(chronik_produce_bytes_total{}[]))"),
                ("out", "sum(rate(chronik_fetch_bytes_total{}[]))")]),
            Chart("Produce latency, p99", "s", "From the last byte of a request to its response.", &[("{{instance}}", "instance:chronik_produce_latency_seconds:p99_rate2m{}")]),
            Chart("Errors and timeouts per request", "percentunit", "Only those that the cluster causes; the alerts begin at 1 %.", &[
                ("errors", "cluster:chronik_kafka_errors_per_request:ratio_rate2m{}"),
                ("timeouts", "cluster:chronik_io_timeouts_per_request:ratio_rate2m{}")]),
        ]),
        Row("Nodes", &[
            Chart("Ready nodes by version", "short", "Two versions mean that an upgrade is under way.", &[("{{version}}", "sum by (version) (chronik_build_info{} * on (instance) group_left chronik_ready{})")]),
            Chart("Disk used", "percentunit", "Of the file system that holds the data directory.", &[("{{instance}}", "instance:chronik_disk_used:ratio{}")]),
            Chart("CPU", "percentunit", "100 % is one core.", &[("{{instance}}", r#"rate(process_cpu_seconds_total{job="chronik"}[])"#)]),
            Chart("Memory", "bytes", "Resident memory.", &[("{{instance}}", r#"process_resident_memory_bytes{job="chronik"}"#)]),
            Chart("Open files", "short", "Sockets included.", &[("{{instance}}", r#"process_open_fds{job="chronik"}"#)]),
            Chart("Clock skew", "s", "Against the clock of Prometheus.", &[("{{instance}}", "instance:chronik_clock_skew_seconds:abs{}")]),
        ]),
    ]),
    ("raft", "Raft", &[
        Row("Leaders", &[
            Chart("Leaders", "short", "Raft groups that each node leads; about equal in a balanced cluster.", &[("{{instance}}", "chronik_raft_leader_count{}")]),
            Chart("Elections won", "ops", "New partitions and leadership transfers included.", &[("{{instance}}", "rate(chronik_raft_election_count{}[])")]),
            Chart("Election latency, p99", "ms", "Time without a leader, after the failure was detected; empty while leaders stay.", &[("p99", "histogram_quantile(0.99, sum by (le) (rate(chronik_raft_election_latency_ms_bucket{}[])))")]),
        ]),
        Row("Replication", &[
            Chart("Commit latency, p99", "ms", "From a proposal until a majority has it on disk.", &[("{{instance}}", "histogram_quantile(0.99, sum by (instance, le) (rate(chronik_raft_commit_latency_ms_bucket{}[])))")]),
            Chart("Replication problems", "short", "An offline partition counts in all three.", &[
                ("under-replicated", "cluster:chronik_under_replicated_partitions:with_offline{}"),
                ("under min ISR", "cluster:chronik_under_min_isr_partitions:with_offline{}"),
                ("offline", "cluster:chronik_offline_partitions:median{}")]),
            Chart("Smallest ISRs", "short", "A node that leads more than metrics.max_partitions reports only those with a problem.", &[("{{topic}}/{{partition}}", "bottomk(10, max by (topic, partition) (chronik_raft_isr_size{}))")]),
            Chart("Follower lag in entries", "short", "The largest lag of each follower among the reported partitions.", &[("node {{follower}}", "max by (follower) (chronik_raft_follower_lag_entries{})")]),
            Chart("Follower lag in time", "ms", "A follower leaves the ISR at replica.lag_max_time.", &[("node {{follower}}", "max by (follower) (chronik_raft_follower_lag_ms{})")]),
            Chart("Metadata log", "short", "A rising term means elections; the commit index rises with metadata changes.", &[
                ("term", "max(chronik_metadata_term{})"),
                ("commit index", "max(chronik_metadata_commit_index{})")]),
        ]),
        Row("Peers", &[
            Chart("Peer latency, p99", "ms", "Forwarded requests and leader updates, by the node called; empty while there are none.", &[("node {{peer}}", "histogram_quantile(0.99, sum by (peer, le) (rate(chronik_raft_rpc_latency_ms_bucket{}[])))")]),
            Chart("Peer errors", "ops", "Failed calls to other nodes, by the node called.", &[("node {{peer}}", "sum by (peer) (rate(chronik_raft_rpc_errors_total{}[]))")]),
            Chart("Circuit breakers", "short", "0 closed, 1 half open, 2 open; the worst view of each node.", &[("node {{peer}}", "max by (peer) (chronik_circuit_breaker_state{})")]),
            Chart("Replication traffic", "Bps", "Raft messages, by the receiving node.", &[("node {{peer}}", "sum by (peer) (rate(chronik_peer_bytes_sent_total{}[]))")]),
        ]),
        Row("Reassignments", &[
            Chart("Partitions being reassigned", "short", "See chronikctl rebalance status.", &[("partitions", "max(chronik_reassigning_partitions{})")]),
            Chart("Reassignment traffic", "Bps", "Catch-up of new replicas, which the throttle limits.", &[("{{instance}}", "rate(chronik_raft_catch_up_bytes_total{}[])")]),
        ]),
        Row("Event loops", &[
            Chart("Event loop busy", "percentunit", "Near 100 % a shard's thread is the bottleneck.", &[("{{instance}} shard {{shard}}", "rate(chronik_shard_busy_seconds_total{}[])")]),
            Chart("Queue depth", "short", "The deepest queue of each kind.", &[("{{queue}}", "max by (queue) (chronik_queue_depth{})")]),
            Chart("Queue rejections", "ops", "Work refused because a queue was full.", &[("{{queue}}", "sum by (queue) (rate(chronik_queue_rejected_total{}[]))")]),
        ]),
    ]),
    ("storage", "Storage", &[
        Row("Space", &[
            Chart("Free disk space", "bytes", "On the file system that holds the data directory.", &[("{{instance}}", "chronik_disk_free_bytes{}")]),
            Chart("Largest topics", "bytes", "All replicas together.", &[("{{topic}}", "topk(10, sum by (topic) (chronik_topic_size_bytes{}))")]),
            Chart("Stored bytes", "bytes", "Of all nodes.", &[
                ("WAL", "sum(chronik_wal_size_bytes{})"),
                ("cold files", "sum(chronik_cold_size_bytes{})"),
                ("bucket", "sum(chronik_tier_remote_size_bytes{})")]),
        ]),
        Row("Write-ahead log", &[
            Chart("WAL segments", "short", "Segment files of all nodes, by state.", &[("{{state}}", "sum by (state) (chronik_wal_segments{})")]),
            Chart("WAL writes", "Bps", "Bytes written, as a leader and as a follower.", &[("{{instance}}", "rate(chronik_wal_bytes_total{}[])")]),
            Chart("Fsyncs", "ops", "One per group commit.", &[("{{instance}}", "rate(chronik_wal_syncs_total{}[])")]),
            Chart("Fsync latency, mean", "s", "A write with its fsync.", &[("{{instance}}", "instance:chronik_wal_sync_latency_seconds:mean_rate2m{}")]),
            Chart("Reads", "ops", "Consumers that lag read from disk.", &[
                ("from memory", "sum(rate(chronik_fetch_cache_hits_total{}[]))"),
                ("from disk", "sum(rate(chronik_fetch_cache_misses_total{}[]))")]),
            Chart("Bytes read from disk", "Bps", "The disk also reads to move, compact and scrub.", &[
                ("read", "sum(rate(chronik_disk_read_bytes_total{}[]))"),
                ("served", "sum(rate(chronik_wal_served_bytes_total{}[]))")]),
            Chart("Timeouts", "ops", "Disk and network waits that timed out.", &[("{{operation}}", "sum by (operation) (rate(chronik_io_timeouts_total{}[]))")]),
        ]),
        Row("Cold files", &[
            Chart("Cold files", "short", "Each belongs to one partition.", &[("{{instance}}", "chronik_cold_files{}")]),
            Chart("Moved to cold files", "Bps", "The second write, by the rule that called for it.", &[("{{rule}}", "sum by (rule) (rate(chronik_wal_moved_bytes_total{}[]))")]),
            Chart("Dead bytes", "bytes", "Deleted or moved records and padding in the WAL.", &[("{{instance}}", "chronik_wal_dead_bytes{}")]),
            Chart("WAL index", "bytes", "Near wal.index_bytes, records move to cold files.", &[("{{instance}}", "chronik_wal_index_bytes{}")]),
            Chart("WAL backlog", "bytes", "Due to move to cold files. While it exceeds the window and grows, producers are slowed.", &[("{{instance}}", "chronik_wal_backlog_bytes{}")]),
            Chart("Pinned segments", "short", "Held in the WAL by uncommitted or damaged entries.", &[("{{instance}}", "chronik_wal_pinned_segments{}")]),
        ]),
        Row("Bucket", &[
            Chart("Upload backlog", "bytes", "Records of tiered topics that the bucket does not hold yet.", &[("{{instance}}", "chronik_tier_backlog_bytes{}")]),
            Chart("Age of the upload backlog", "s", "Above tier.upload_after only if uploads fail or fall behind.", &[("{{instance}}", "chronik_tier_backlog_age_seconds{}")]),
            Chart("Bucket traffic", "Bps", "Out is uploaded, in is downloaded; merges and snapshots included.", &[("{{direction}}", "sum by (direction) (rate(chronik_bucket_bytes_total{}[]))")]),
            Chart("Bucket requests", "reqps", "What a provider bills.", &[("{{operation}}", "sum by (operation) (rate(chronik_bucket_requests_total{}[]))")]),
            Chart("Bucket errors", "reqps", "See chronikctl storage check.", &[
                ("{{operation}}", "sum by (operation) (rate(chronik_bucket_errors_total{}[]))"),
                ("snapshots not stored", "sum(rate(chronik_snapshot_upload_failures_total{}[]))")]),
            Chart("Objects", "short", "Obsolete ones wait for tier.delete_after, or for the end of a hold.", &[
                ("in use", "sum(chronik_tier_objects{})"),
                ("obsolete", "sum(chronik_tier_obsolete_objects{})"),
                ("lost", "sum(chronik_tier_lost_objects{})")]),
            Chart("Reads from the bucket", "ops", "A consumer waits when its records are not downloaded yet.", &[
                ("read ahead", "sum(rate(chronik_remote_cache_hits_total{}[]))"),
                ("waited", "sum(rate(chronik_remote_cache_misses_total{}[]))")]),
        ]),
        Row("Damage and snapshots", &[
            Chart("Damaged replicas", "short", "Returns to 0 when the damage is repaired, usually within seconds.", &[("{{instance}}", "chronik_wal_damaged_replicas{}")]),
            Chart("Damage", "short", "Within the last hour, on all nodes.", &[
                ("found", "sum(increase(chronik_wal_damage_found_total{}[1h]))"),
                ("repaired", "sum(increase(chronik_repair_completed_total{}[1h]))")]),
            Chart("Scrub reads", "Bps", "At most scrub.throttle.", &[("{{instance}}", "rate(chronik_scrub_bytes_total{}[])")]),
            Chart("Time since the last scrub", "s", "Since the end of the last pass over all files.", &[("{{instance}}", "chronik_time_seconds{} - (chronik_scrub_completed_timestamp_seconds{} > 0)")]),
            Chart("Snapshot files", "bytes", "Size of the retained snapshots.", &[("{{instance}}", "chronik_snapshot_files_bytes{}")]),
            Chart("Failed snapshots", "short", "Within the last hour; the node's log has the reason.", &[("{{instance}}", "increase(chronik_snapshot_failures_total{}[1h])")]),
        ]),
    ]),
    ("clients", "Clients", &[
        Row("Consumer groups", &[
            GroupTable,
            Chart("Consumer lag in records", "short", "The ten largest, from committed offsets.", &[("{{group}} on {{topic}}", "topk(10, max by (group, topic) (chronik_consumer_lag_records{}))")]),
            Chart("Consumer lag in time", "s", "The ten largest, from committed offsets.", &[("{{group}} on {{topic}}", "topk(10, max by (group, topic) (chronik_consumer_lag_seconds{}))")]),
            Chart("Consumer groups", "short", "By coordinator.", &[("{{instance}}", "chronik_consumer_groups{}")]),
        ]),
        Row("Topics", &[
            Chart("Bytes in", "Bps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_bytes_in_total{}[])))")]),
            Chart("Bytes out", "Bps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_bytes_out_total{}[])))")]),
            Chart("Records in", "cps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_records_in_total{}[])))")]),
            Chart("Records out", "cps", "The ten busiest topics.", &[("{{topic}}", "topk(10, sum by (topic) (rate(chronik_topic_records_out_total{}[])))")]),
        ]),
        Row("Connections and requests", &[
            Chart("Connections", "short", "Open client connections.", &[("{{instance}}", "chronik_kafka_connections{}")]),
            Chart("Connections closed", "ops", "By reason.", &[("{{reason}}", "sum by (reason) (rate(chronik_kafka_connections_closed_total{}[]))")]),
            Chart("Requests", "reqps", "By API.", &[("{{api}}", "sum by (api) (rate(chronik_kafka_requests_total{}[]))")]),
            Chart("Errors", "ops", "By name. Some are routine, such as MEMBER_ID_REQUIRED when a consumer joins.", &[("{{error}}", "sum by (error) (rate(chronik_kafka_errors_total{}[]))")]),
            Chart("Request latency, p99", "s", "Fetch and JoinGroup include their intentional wait.", &[("{{api}}", "histogram_quantile(0.99, sum by (api, le) (rate(chronik_kafka_request_latency_seconds_bucket{}[])))")]),
            Chart("Produce latency by phase, p99", "s", "The followers phase is the wait that remains after the leader's fsync.", &[("{{phase}}", "histogram_quantile(0.99, sum by (phase, le) (rate(chronik_produce_latency_seconds_bucket{}[])))")]),
            Chart("Fetch latency by phase, p99", "s", "The wait phase is the time until records exist.", &[("{{phase}}", "histogram_quantile(0.99, sum by (phase, le) (rate(chronik_fetch_latency_seconds_bucket{}[])))")]),
            Chart("Request memory", "bytes", "Held by requests that have no response yet.", &[("{{instance}}", "chronik_kafka_request_bytes_in_flight{}")]),
            Chart("Clients delayed or refused", "ops", "By limit. chronikctl top clients names the clients, and the setting that raises the limit.", &[("{{limit}}", "sum by (limit) (rate(chronik_kafka_limited_total{}[]))")]),
        ]),
    ]),
    ("transactions", "Transactions", &[
        Row("Open transactions", &[
            Chart("Oldest open transaction", "s", "By partition leader. Consumers with read_committed are this far behind.", &[("{{instance}}", "chronik_partition_oldest_open_transaction_seconds{}")]),
            Chart("Records held back", "short", "The largest distance between a partition's last stable offset and its end.", &[("{{instance}}", "chronik_partition_lso_lag_max_records{}")]),
            Chart("Open transactions", "short", "By coordinator.", &[("{{instance}}", "chronik_transaction_open{}")]),
        ]),
        Row("Coordinators", &[
            Chart("Commits", "ops", "By coordinator.", &[("{{instance}}", "rate(chronik_transaction_commits_total{}[])")]),
            Chart("Aborts", "ops", "By cause.", &[("{{cause}}", "sum by (cause) (rate(chronik_transaction_aborts_total{}[]))")]),
            Chart("Transactional ids", "short", "By coordinator; idle ones stay until they expire.", &[("{{instance}}", "chronik_transaction_ids{}")]),
            Chart("Time to the decision, p99", "s", "Empty while no transaction ends.", &[("p99", "histogram_quantile(0.99, sum by (le) (rate(chronik_transaction_decision_seconds_bucket{}[])))")]),
            Chart("Time to the markers, p99", "s", "From the decision until every partition has its marker.", &[("p99", "histogram_quantile(0.99, sum by (le) (rate(chronik_transaction_markers_seconds_bucket{}[])))")]),
            Chart("Problems", "short", "Within the last hour. Failed calls are repeated; a hanging transaction is a defect.", &[
                ("failed calls", "sum(increase(chronik_partition_transaction_calls_failed_total{}[1h]))"),
                ("hanging transactions", "sum(increase(chronik_partition_hanging_transactions_total{}[1h]))")]),
        ]),
    ]),
];

/// The width of Grafana's grid.
const COLUMNS: usize = 24;
const GREY: &str = "#8e8e8e";

/// Returns each dashboard's path in the checkout and its contents.
pub fn files() -> impl Iterator<Item = (String, String)> {
    DASHBOARDS.into_iter().map(|(name, title, rows)| {
        let path = format!("deploy/grafana/dashboards/{name}.json");
        (path, format!("{:#}\n", render_dashboard(name, title, rows)))
    })
}

fn render_dashboard(name: &str, title: &str, rows: &[Row]) -> Value {
    let panels = Value::from(lay_out(rows));
    let mut variables = vec![
        json!({ "name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus" }),
        json!({
            "name": "cluster", "label": "Cluster", "type": "query", "datasource": datasource(), "refresh": 2, "sort": 1,
            "query": r#"label_values(up{job="chronik"}, cluster)"#,
        }),
    ];

    let text = panels.to_string();
    for filter in FILTERS {
        if text.contains(&format!("${}", filter.name)) {
            let query = format!(
                "label_values({}, {})",
                expand(filter.series, ""),
                filter.label
            );
            variables.push(json!({
                "name": filter.name, "label": filter.title, "type": "query", "datasource": datasource(), "refresh": 2, "sort": 1,
                "query": query, "multi": true, "includeAll": true, "allValue": ".*",
                "current": { "text": "All", "value": "$__all" },
            }));
        }
    }

    json!({
        "uid": format!("chronik-{name}"), "title": format!("Chronik / {title}"), "tags": ["chronik"],
        "description": "Generated by `cargo xtask docs` from xtask/src/dashboards.rs.",
        "schemaVersion": 39, "refresh": "30s", "time": { "from": "now-1h", "to": "now" }, "graphTooltip": 1,
        "links": [{ "type": "dashboards", "tags": ["chronik"], "includeVars": true, "keepTime": true }],
        "templating": { "list": variables },
        "panels": panels,
    })
}

/// Renders the rows and their panels. The panels of a line share its width.
fn lay_out(rows: &[Row]) -> Vec<Value> {
    let mut rendered = Vec::new();
    let mut y = 0;
    for Row(title, panels) in rows {
        let position = json!({ "x": 0, "y": y, "w": COLUMNS, "h": 1 });
        rendered.push(json!({ "type": "row", "title": title, "collapsed": false, "panels": [], "gridPos": position }));
        y += 1;

        for alike in panels.chunk_by(|a, b| a.max_per_line() == b.max_per_line()) {
            let lines = alike.len().div_ceil(alike[0].max_per_line());
            let height = alike[0].height();
            for line in alike.chunks(alike.len().div_ceil(lines)) {
                for (index, panel) in line.iter().enumerate() {
                    let x = index * COLUMNS / line.len();
                    let width = (index + 1) * COLUMNS / line.len() - x;
                    let mut value = panel.render();
                    value["gridPos"] = json!({ "x": x, "y": y, "w": width, "h": height });
                    value["datasource"] = datasource();
                    rendered.push(value);
                }
                y += height;
            }
        }
    }

    for (index, panel) in rendered.iter_mut().enumerate() {
        panel["id"] = json!(index + 1);
    }
    rendered
}

impl Panel {
    fn max_per_line(self) -> usize {
        match self {
            Tile(..) => 8,
            Chart(..) => 3,
            GroupTable => 1,
        }
    }

    fn height(self) -> usize {
        match self {
            Tile(..) => 4,
            Chart(..) | GroupTable => 8,
        }
    }

    fn render(self) -> Value {
        match self {
            Tile(title, alarm, description, query) => render_tile(title, alarm, description, query),
            Chart(title, unit, description, queries) => {
                render_chart(title, unit, description, queries)
            }
            GroupTable => render_group_table(),
        }
    }
}

fn render_tile(title: &str, alarm: Alarm, description: &str, query: &str) -> Value {
    // A median over the nodes can be a half.
    let colours: &[(f64, &str)] = match alarm {
        Alarm::Never => &[(0.0, "blue")],
        Alarm::Warning => &[(0.0, "green"), (0.5, "orange")],
        Alarm::Critical => &[(0.0, "green"), (0.5, "red")],
        Alarm::UnlessOne => &[(0.0, "red"), (1.0, "green"), (2.0, "orange")],
    };
    // A tile without data has the colour of the base step, which therefore must not be green.
    let mut steps = vec![json!({ "value": null, "color": GREY })];
    for (value, colour) in colours {
        steps.push(json!({ "value": value, "color": colour }));
    }

    json!({
        "type": "stat", "title": title, "description": description,
        "targets": [{ "refId": "A", "expr": expand(query, ""), "instant": true }],
        "options": { "colorMode": "background", "graphMode": "none", "reduceOptions": { "calcs": ["last"] } },
        "fieldConfig": { "defaults": {
            "unit": "short", "noValue": "unknown", "color": { "mode": "thresholds" },
            "thresholds": { "mode": "absolute", "steps": steps },
        } },
    })
}

fn render_chart(title: &str, unit: &str, description: &str, queries: &[(&str, &str)]) -> Value {
    let mut targets = Vec::new();
    for (id, (legend, query)) in ('A'..).zip(queries) {
        targets.push(json!({ "refId": id, "expr": expand(query, legend), "legendFormat": legend }));
    }
    json!({
        "type": "timeseries", "title": title, "description": description, "targets": targets,
        "fieldConfig": { "defaults": { "unit": unit, "min": 0, "color": { "mode": "palette-classic" } } },
    })
}

/// Grafana merges the results of the queries by group. A group whose lag is unknown keeps its row, with empty cells.
fn render_group_table() -> Value {
    let queries = [
        expand(
            "max by (group, status) (chronik_consumer_status{})",
            "{{group}}",
        ),
        expand(
            "sum by (group) (max by (group, topic) (chronik_consumer_lag_records{}))",
            "{{group}} {{topic}}",
        ),
        expand(
            "max by (group) (chronik_consumer_lag_seconds{})",
            "{{group}} {{topic}}",
        ),
    ];
    let mut targets = Vec::new();
    for (id, query) in ('A'..).zip(queries) {
        targets.push(json!({ "refId": id, "expr": query, "instant": true, "format": "table" }));
    }

    let mut colours = json!({ "OK": { "color": "green" }, "WATCHING": { "color": GREY }, "IDLE": { "color": GREY } });
    for status in ["REBALANCING", "STOPPED", "NO_COMMITS", "BEHIND"] {
        colours[status] = json!({ "color": "orange" });
    }
    for status in ["DATA_LOST", "AT_RISK", "STALLED", "SLOW", "SKEWED"] {
        colours[status] = json!({ "color": "red" });
    }
    let overrides = json!([
        { "matcher": { "id": "byName", "options": "Status" }, "properties": [
            { "id": "mappings", "value": [{ "type": "value", "options": colours }] },
            { "id": "custom.cellOptions", "value": { "type": "color-background" } },
        ] },
        { "matcher": { "id": "byName", "options": "Records" }, "properties": [{ "id": "unit", "value": "short" }] },
        { "matcher": { "id": "byName", "options": "Behind" }, "properties": [{ "id": "unit", "value": "s" }] },
    ]);
    let columns = json!({
        "excludeByName": { "Time": true, "Value #A": true },
        "renameByName": { "group": "Group", "status": "Status", "Value #B": "Records", "Value #C": "Behind" },
    });

    json!({
        "type": "table", "title": "Lagging groups", "targets": targets,
        "description": "The group that is furthest behind comes first. chronikctl explain group gives the reason for a status.",
        "transformations": [{ "id": "merge", "options": {} }, { "id": "organize", "options": columns }],
        "options": { "sortBy": [{ "displayName": "Behind", "desc": true }] },
        "fieldConfig": { "defaults": { "noValue": "-", "color": { "mode": "fixed", "fixedColor": GREY } }, "overrides": overrides },
    })
}

fn datasource() -> Value {
    json!({ "type": "prometheus", "uid": "${datasource}" })
}

fn expand(query: &str, legend: &str) -> String {
    let mut matchers = r#"{cluster="$cluster", "#.to_owned();
    for Filter { name, label, .. } in FILTERS {
        if legend.contains(&["{{", label, "}}"].concat()) {
            matchers += &format!(r#"{label}=~"${name}", "#);
        }
    }
    query
        .replace('{', &matchers)
        .replace(", }", "}")
        .replace("[]", "[$__rate_interval]")
}

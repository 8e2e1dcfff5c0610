//! Prometheus scrapes three nodes that serve 500 records a second to a consumer group.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use chronik_local::foreign::run_within;
use chronik_local::{Cluster, Launch, LocalError, Process, probe};

use super::stack::{BOUND, FAST, Stack};
use super::{ALERTS, RULES, find_panel, load_dashboards, read};
use crate::support::topics::try_create;
use crate::support::transactional_producer::Producer;
use crate::support::wire::Wire;
use crate::support::{TestDir, bench, test_dir, tolerant_options};

const ALL: [usize; 3] = [1, 2, 3];
const TOPIC: &str = "orders";
const RECORDS: &str = "sum(chronik_topic_records_in_total)";
/// Required names that break the conventions of Prometheus. Do not add to them.
const UNCONVENTIONAL: [&str; 9] = [
    "chronik_raft_commit_latency_ms",
    "chronik_raft_election_count",
    "chronik_raft_election_latency_ms",
    "chronik_raft_follower_count",
    "chronik_raft_follower_lag_ms",
    "chronik_raft_leader_count",
    "chronik_raft_rpc_latency_ms",
    "chronik_raft_snapshot_apply_latency_ms",
    "chronik_raft_snapshot_count",
];

#[test]
fn a_healthy_cluster_fills_the_dashboards_without_alerts_and_a_dead_node_pages() {
    let dir = test_dir();
    let (mut cluster, _clients) = start_under_load(&dir);
    let mut stack = Stack::start(dir.path(), &admin_addresses(&cluster), None, FAST);
    stack.await_data(&format!("{RECORDS} > 1000"), BOUND);
    for query in dashboard_queries().iter().chain(&metrics_of_rules()) {
        stack.await_data(query, BOUND);
    }
    stack.await_no_alerts("3s");
    assert_conventional_names(&cluster, &dir);

    let leader = cluster.await_leader(1, TOPIC, 0, &ALL).unwrap();
    let mut producer = Producer::start(&ALL.map(|id| cluster.node(id)), "payments-1", TOPIC);
    producer.send("paid");
    producer.commit();
    stack.await_data("sum(chronik_transaction_markers_seconds_count) > 0", BOUND);
    cluster.node_mut(leader).kill().unwrap();
    let address = cluster.node(leader).admin_address().unwrap();
    stack.await_page("ChronikNodeDown", &address.to_string());
    cluster.node_mut(leader).start().unwrap();
    stack.await_resolved("ChronikNodeDown");
    // The quantile of a histogram without events is NaN, which draws nothing. By now there has been an election, too.
    for query in dashboard_queries() {
        stack.await_data(&format!("(({query}) >= 0)[10m:2s]"), BOUND);
    }

    // Without a majority every partition is offline, and no leader is left to call one under-replicated.
    cluster.node_mut(1).kill().unwrap();
    cluster.node_mut(2).kill().unwrap();
    for title in ["Offline partitions", "Under min ISR", "Under-replicated"] {
        let query = fill_variables(find_panel(title)["targets"][0]["expr"].as_str().unwrap());
        stack.await_data(&format!("{query} == on () max(chronik_partitions)"), BOUND);
    }
}

#[test]
#[ignore = "full: the shipped durations"]
fn no_alert_fires_in_six_minutes_of_real_time() {
    let dir = test_dir();
    let (cluster, _clients) = start_under_load(&dir);
    let mut stack = Stack::start(dir.path(), &admin_addresses(&cluster), None, 1);
    let six_minutes = format!("{RECORDS} > 6 * 60 * 500");
    stack.await_data(&six_minutes, Duration::from_mins(15));
    stack.await_no_alerts("1m");
    let fired = stack.query(&stack.alerts_query("firing", "1h"));
    assert!(fired.is_empty(), "{fired:#?}");
}

fn start_under_load(dir: &TestDir) -> (Cluster, [Process; 2]) {
    let options = tolerant_options(dir)
        .with("group.initial_rebalance_delay", "0ms")
        .with("metrics.consumer_lag_interval", "500ms");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();

    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    assert_eq!(try_create(&mut wire, TOPIC, ALL.len()), 0);
    cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    let spawn = |name: &str, program: PathBuf, arguments: String| {
        let arguments = format!("-b {} {arguments}", cluster.bootstrap());
        let launch = Launch {
            name: name.to_owned(),
            program,
            args: arguments.split(' ').map(OsString::from).collect(),
            environment: Vec::new(),
            working_dir: dir.path().to_owned(),
            log: dir.path().join(format!("{name}.log")),
        };
        launch.spawn().unwrap()
    };

    let produce =
        "--rate 500 --message-size 100 --linger-ms 20 --duration 30m --no-spin --min-free-disk 0";
    let consume = "-X auto.offset.reset=earliest -X auto.commit.interval.ms=500 -f .";
    let clients = [
        spawn(
            "producer",
            bench(),
            format!("-t {TOPIC} --write-to-existing {TOPIC} {produce}"),
        ),
        spawn(
            "consumer",
            "kcat".into(),
            format!("{consume} -G billing {TOPIC}"),
        ),
    ];
    (cluster, clients)
}

fn admin_addresses(cluster: &Cluster) -> [String; 3] {
    ALL.map(|id| cluster.node(id).admin_address().unwrap().to_string())
}

/// Returns the query of every panel, and the series from which each variable takes its values.
fn dashboard_queries() -> Vec<String> {
    let mut queries = Vec::new();
    for dashboard in load_dashboards() {
        let panels = dashboard["panels"].as_array().unwrap().iter();
        for target in panels
            .filter_map(|panel| panel["targets"].as_array())
            .flatten()
        {
            let query = target["expr"].as_str().unwrap();
            assert!(query.contains("$cluster"), "mixes clusters: {query}");
            assert!(!query.contains(" or "), "may hide a wrong name: {query}");
            queries.push(fill_variables(query));
        }

        for variable in dashboard["templating"]["list"].as_array().unwrap() {
            if let Some(arguments) = variable["query"]
                .as_str()
                .unwrap()
                .strip_prefix("label_values(")
            {
                let (series, label) = arguments.trim_end_matches(')').split_once("}, ").unwrap();
                queries.push(fill_variables(&format!("{series}, {label}!=''}}")));
            }
        }
    }

    assert!(queries.len() > 50, "{queries:?}");
    queries
}

/// Fills in a selection as Grafana would. None of its patterns matches a series that lacks the label.
fn fill_variables(query: &str) -> String {
    query
        .replace("$cluster", "production")
        .replace("$node", ".+")
        .replace("$topic", "(orders|__metadata)")
        .replace("$group", "billing")
        .replace("$__rate_interval", "1m")
}

/// Returns the metrics that the rules read: their unit tests would not notice one that the server lacks.
fn metrics_of_rules() -> BTreeSet<String> {
    let text = read(RULES) + &read(ALERTS);
    let words = text.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
    let is_metric = |word: &&str| word.contains("chronik_") || word.starts_with("process_");
    // It has no series without TLS; the drill `certificates` covers it.
    let words = words.filter(|word| !word.starts_with("chronik_tls_certificate_expiry"));
    words.filter(is_metric).map(str::to_owned).collect()
}

fn assert_conventional_names(cluster: &Cluster, dir: &TestDir) {
    for id in ALL {
        let page = probe::http_ok(cluster.node(id).admin_address().unwrap(), "/metrics");
        fs::write(dir.path().join("scrape"), page.unwrap()).unwrap();
        let mut lint = Command::new("sh");
        lint.current_dir(dir.path());
        lint.args(["-c", "exec promtool check metrics < scrape"]);
        let Err(LocalError::Command { output, .. }) = run_within("promtool", &mut lint, BOUND)
        else {
            panic!("promtool did not report the unconventional names");
        };
        for line in output.lines() {
            let name = line.split(' ').next().unwrap();
            assert!(UNCONVENTIONAL.contains(&name), "{line}");
        }
    }
}

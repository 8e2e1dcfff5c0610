//! Traces, as a receiver built on OpenTelemetry's Python package decodes them, and collectors that do not work.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use chronik_admin::client::{Client, Timeouts};
use chronik_admin::v1::TopicDescribeRequest;
use chronik_local::foreign::venv;
use chronik_local::{Cluster, Node, probe, wait};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest, TopicName};
use serde::Deserialize;
use serde_json::{Value, json};
use xtask::workspace_dir;

use crate::support::wire::Wire;
use crate::support::{TestDir, counter, drive, python, server, test_dir, tolerant_options};

const REQUIREMENTS: &str = "opentelemetry-proto==1.46.2\nprotobuf==7.37.1\n";
const BOUND: Duration = Duration::from_secs(120);
const TOPIC: &str = "traced";
const RECORD: &str = "private-record";
const TOKEN: &str = "hunter2";
/// The caller's span in every `traceparent`.
const CALLER: &str = "b7ad6b7169203331";
const EXPORTED: &str = "chronik_trace_spans_exported_total";
const FAILED: &str = "chronik_trace_spans_failed_total";
const DROPPED: &str = "chronik_trace_spans_dropped_total";

#[derive(Clone, Debug, Deserialize)]
struct Span {
    trace: String,
    id: String,
    parent: String,
    name: String,
    kind: String,
    start: u64,
    end: u64,
    is_error: bool,
    attributes: Value,
    resource: Value,
}

/// The receiver's process, and the file that it prints to.
struct Receiver {
    process: Child,
    output: PathBuf,
}

#[test]
fn requests_on_three_nodes_are_traced_across_nodes() {
    let dir = test_dir();
    let receiver = Receiver::start(&dir);
    let mut cluster = start_cluster(&dir, 3, &receiver.endpoint(), "1");

    check_forwarded_proposal(&cluster, &receiver);
    check_produce_and_fetch(&cluster, &receiver);
    check_failed_calls(cluster.node(1), &receiver);

    let spans = receiver.spans();
    spans.iter().for_each(|span| check_children(span, &spans));
    for id in cluster.ids() {
        await_count(cluster.node(id), EXPORTED);
        let config = admin_call(cluster.node(id), "/v1/node/config", None, "");
        let log = fs::read_to_string(cluster.node(id).log()).unwrap();
        assert!(!log.contains(TOKEN) && !config.1.contains(TOKEN));
    }
    finish(&mut cluster);
    assert!(!receiver.text().contains(RECORD));
}

#[test]
fn at_ratio_0_only_a_sampled_traceparent_is_traced_and_nothing_when_off() {
    let dir = test_dir();
    let other_dir = test_dir();
    let receiver = Receiver::start(&dir);
    let endpoint = receiver.endpoint();
    let mut off = new_cluster(&other_dir, 1, "", "1");
    let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint)];
    off.node_mut(1).set_program(server(), &variables);
    off.start().unwrap();
    let mut on = start_cluster(&dir, 1, &endpoint, "0");

    for (node, trace) in [(off.node(1), 1), (on.node(1), 2)] {
        let created = probe::create_topic(node.kafka_address(), TOPIC, 1, 1);
        assert_eq!(created.unwrap(), 0);
        let unsampled = traceparent(trace).replace("-01", "-00");
        for header in [&unsampled, &"00-".repeat(1000), &traceparent(trace)] {
            assert_eq!(admin_call(node, "/v1/node/status", None, header).0, 200);
        }
    }
    // The queue is in order, so any earlier span has arrived by now.
    receiver.await_span(|span| span.trace == trace_id(2));
    finish(&mut off);
    finish(&mut on);
    let spans = receiver.spans();
    assert_eq!(spans.len(), 1, "{spans:#?}");
}

#[test]
fn a_collector_that_refuses_connections_costs_one_warning_a_minute() {
    let dir = test_dir();
    let began = std::time::Instant::now();
    let mut cluster = start_cluster(&dir, 1, "http://127.0.0.1:1", "1");
    let node = cluster.node(1);
    for _ in 0..4 {
        let failed = counter(node, FAILED);
        Wire::connect_to(node.kafka_address()).call(0, &ApiVersionsRequest::default());
        let has_failed = || (counter(node, FAILED) > failed).then_some(());
        wait::until("a failed export", BOUND, has_failed).unwrap();
    }

    assert_eq!(counter(node, EXPORTED), 0);
    finish(&mut cluster);
    let log = fs::read_to_string(cluster.node(1).log()).unwrap();
    let warnings = log.matches("did not reach the trace collector").count() as u64;
    let minutes = began.elapsed().as_secs() / 60;
    assert!((1..=1 + minutes).contains(&warnings), "{log}");
}

#[test]
fn a_collector_that_never_responds_holds_up_neither_requests_nor_the_shutdown() {
    let dir = test_dir();
    let black_hole = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", black_hole.local_addr().unwrap());
    let mut cluster = start_cluster(&dir, 1, &endpoint, "1");
    let node = cluster.node(1);
    let mut wire = Wire::connect_to(node.kafka_address());
    wait::until("a full queue", BOUND, || {
        for _ in 0..500 {
            assert_eq!(wire.call(0, &ApiVersionsRequest::default()).error_code, 0);
        }
        (counter(node, DROPPED) > 0).then_some(())
    })
    .unwrap();

    let created = probe::create_topic(node.kafka_address(), TOPIC, 1, 1);
    assert_eq!(created.unwrap(), 0);
    drive("round trip", &mut round_trip(&cluster, 1));
    finish(&mut cluster);
    let log = fs::read_to_string(cluster.node(1).log()).unwrap();
    assert!(log.contains("stopping without the last spans"), "{log}");
}

/// Creates topics through each node in turn, until one of them has to forward its proposal.
fn check_forwarded_proposal(cluster: &Cluster, receiver: &Receiver) {
    let create = |trace: usize| {
        let body = json!({ "name": format!("topic-{trace}"), "partitions": 1 });
        let node = cluster.node(1 + trace % 3);
        let response = admin_call(node, "/v1/topics/create", Some(body), &traceparent(trace));
        assert_eq!(response.0, 200, "{response:?}");
        let call =
            receiver.await_span(|span| span.trace == trace_id(trace) && span.parent == CALLER);
        // A child ends before its parent, so it has arrived.
        let spans = receiver.spans();
        let proposal = children(&call, &spans).find(|span| span.name == "metadata/propose");
        let proposal = proposal.expect("a proposal").clone();
        let forward = children(&proposal, &spans)
            .find(|span| span.name == "peer/Propose" && !span.is_error)?
            .clone();
        Some((call, proposal, forward))
    };
    let (call, proposal, forward) = (1..10).find_map(create).expect("a forwarded proposal");
    assert_eq!(
        (&*call.name, &*call.kind),
        ("POST /v1/topics/create", "SERVER")
    );
    assert_eq!(call.attributes["http.response.status_code"], 200);
    assert_eq!(
        proposal.attributes["chronik.metadata.command"],
        "CreateTopics"
    );
    assert!(!call.is_error && !proposal.is_error);
    assert!(phases(&proposal, &receiver.spans()).contains("propose.send propose.commit"));

    let on_leader = receiver.await_span(|span| span.parent == forward.id);
    assert_eq!(on_leader.trace, call.trace);
    assert_eq!((&*forward.kind, &*on_leader.kind), ("CLIENT", "SERVER"));
    assert_ne!(on_leader.node(), forward.node());
    assert_eq!(forward.attributes["chronik.peer.id"], on_leader.node());
    assert_eq!(on_leader.resource["service.name"], "chronik");
    assert_eq!(
        on_leader.resource["service.version"],
        env!("CARGO_PKG_VERSION")
    );
    receiver.await_span(|span| span.resource["chronik.cluster.id"].is_string());
}

fn check_produce_and_fetch(cluster: &Cluster, receiver: &Receiver) {
    let created = probe::create_topic(cluster.node(1).kafka_address(), TOPIC, 3, 3);
    assert_eq!(created.unwrap(), 0);
    let creation = receiver.await_span(|span| span.name == "kafka/CreateTopics");
    receiver.await_span(|span| span.name == "metadata/propose" && span.parent == creation.id);
    drive("round trip", &mut round_trip(cluster, 3));
    let moved_records = |span: &Span, name: &str| {
        span.name == name && !span.is_error && span.attributes["chronik.bytes"] != 0
    };
    for partition in ["0", "1", "2"] {
        let produce = receiver.await_span(|span| {
            moved_records(span, "kafka/Produce")
                && span.attributes["messaging.destination.partition.id"] == partition
        });
        assert_eq!(produce.parent, "");
        assert_eq!(produce.attributes["messaging.destination.name"], TOPIC);
        assert_eq!(produce.attributes["messaging.client.id"], "round-trip");
        assert_eq!(produce.attributes["messaging.batch.message_count"], 1);
        assert_eq!(
            phases(&produce, &receiver.spans()),
            "produce.check produce.queue produce.commit produce.respond"
        );
    }
    let fetch = receiver.await_span(|span| moved_records(span, "kafka/Fetch"));
    assert_eq!(fetch.attributes["messaging.destination.name"], TOPIC);
    let found = phases(&fetch, &receiver.spans());
    assert!(found.starts_with("fetch.queue fetch.plan"), "{found}");
    assert!(
        found.ends_with("fetch.plan fetch.read fetch.respond"),
        "{found}"
    );

    // Only the leader waits for more bytes than there are; the other nodes respond with an error.
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(TopicName(TOPIC.into()));
    let long_poll = FetchRequest::default()
        .with_topics(vec![topic.with_partitions(vec![partition])])
        .with_min_bytes(1 << 20)
        .with_max_wait_ms(200);
    let is_long_poll = |span: &Span| {
        span.name == "kafka/Fetch" && span.attributes["messaging.client.id"] == "wire"
    };
    wait::until("a fetch that waits and one that fails", BOUND, || {
        for id in cluster.ids() {
            Wire::connect_to(cluster.node(id).kafka_address()).call(4, &long_poll);
        }
        let spans = receiver.spans();
        let polls = || spans.iter().filter(|span| is_long_poll(span));
        polls().find(|span| phases(span, &spans).contains("fetch.plan fetch.wait fetch.plan"))?;
        polls()
            .find(|span| span.attributes["error.type"] == "NOT_LEADER_OR_FOLLOWER")
            .map(|span| assert!(span.is_error))
    })
    .unwrap();
}

fn check_failed_calls(node: &Node, receiver: &Receiver) {
    let path = "/v1/topics/describe?name=missing";
    assert_eq!(admin_call(node, path, None, &traceparent(20)).0, 404);
    let mut request = tonic::Request::new(TopicDescribeRequest {
        name: "missing".to_owned(),
    });
    let header = traceparent(21).parse().unwrap();
    request.metadata_mut().insert("traceparent", header);

    let describe = async {
        let timeouts = Timeouts {
            connect: BOUND,
            call: BOUND,
        };
        let client = Client::connect(&node.admin_address().unwrap().to_string(), timeouts).await;
        tokio::time::timeout(BOUND, client.unwrap().topics().describe(request)).await
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(describe).unwrap().unwrap_err();

    for (trace, name, error) in [
        (20, "GET /v1/topics/describe", "404"),
        (21, "chronik.admin.v1.Topics/Describe", "NOT_FOUND"),
    ] {
        let call =
            receiver.await_span(|span| span.trace == trace_id(trace) && span.parent == CALLER);
        assert_eq!((&*call.name, call.is_error), (name, true));
        assert_eq!(call.attributes["error.type"], error);
    }
}

/// Children on the same node lie within their parent, and its phases cover it without gap or overlap.
fn check_children(parent: &Span, spans: &[Span]) {
    let mut covered = None;
    for child in children(parent, spans) {
        assert_eq!(child.trace, parent.trace);
        let is_within =
            parent.start <= child.start && child.start <= child.end && child.end <= parent.end;
        assert!(
            is_within || child.node() != parent.node(),
            "{child:#?} of {parent:#?}"
        );
        if child.is_phase() {
            assert_eq!(child.start, covered.unwrap_or(parent.start), "{parent:#?}");
            covered = Some(child.end);
        }
    }

    assert!(covered.is_none_or(|end| end == parent.end), "{parent:#?}");
}

fn children<'a>(parent: &'a Span, spans: &'a [Span]) -> impl Iterator<Item = &'a Span> {
    spans.iter().filter(|span| span.parent == parent.id)
}

/// The names of a span's phases, separated by spaces.
fn phases(parent: &Span, spans: &[Span]) -> String {
    let phases = children(parent, spans).filter(|span| span.is_phase());
    Vec::from_iter(phases.map(|span| &*span.name)).join(" ")
}

fn start_cluster(dir: &TestDir, nodes: usize, endpoint: &str, ratio: &str) -> Cluster {
    let mut cluster = new_cluster(dir, nodes, endpoint, ratio);
    cluster.start().unwrap();
    cluster
}

/// The nodes' environment has the collector's credentials, and other variables that they must ignore.
fn new_cluster(dir: &TestDir, nodes: usize, endpoint: &str, ratio: &str) -> Cluster {
    let options = tolerant_options(dir)
        .with("tracing.endpoint", endpoint)
        .with("tracing.sample_ratio", ratio);
    let mut cluster = options.cluster(nodes).unwrap();
    let headers = format!("authorization=Bearer%20{TOKEN}");
    let variables = [
        ("OTEL_EXPORTER_OTLP_HEADERS", &*headers),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_TRACES_SAMPLER", "always_on"),
        ("http_proxy", "http://127.0.0.1:1"),
        ("no_proxy", ""),
        ("NO_PROXY", ""),
    ];

    for id in cluster.ids() {
        cluster.node_mut(id).set_program(server(), &variables);
    }
    cluster
}

fn finish(cluster: &mut Cluster) {
    cluster.stop().expect("a graceful shutdown");
    let errors = cluster.unexpected_errors(&[]).unwrap();
    assert!(errors.is_empty(), "{errors:#?}");
}

fn round_trip(cluster: &Cluster, partitions: usize) -> Command {
    let mut command = python("round_trip.py");
    command.args([&cluster.bootstrap(), TOPIC, &partitions.to_string(), RECORD]);
    command
}

fn await_count(node: &Node, series: &str) {
    wait::until("a counter", BOUND, || {
        (counter(node, series) > 0).then_some(())
    })
    .unwrap();
}

/// Returns the status and the body of a `GET`, or of a `POST` if there is a body.
fn admin_call(node: &Node, path: &str, body: Option<Value>, traceparent: &str) -> (u16, String) {
    let client = probe::http_client(BOUND).unwrap();
    let url = format!("http://{}{path}", node.admin_address().unwrap());
    let request = match body {
        Some(body) => client.post(url).body(body.to_string()),
        None => client.get(url),
    };
    let request = request.header("content-type", "application/json");
    let response = request.header("traceparent", traceparent).send().unwrap();
    (response.status().as_u16(), response.text().unwrap())
}

fn trace_id(number: usize) -> String {
    format!("{number:032x}")
}

fn traceparent(number: usize) -> String {
    format!("00-{}-{CALLER}-01", trace_id(number))
}

impl Span {
    fn node(&self) -> u64 {
        let id = self.resource["service.instance.id"].as_str();
        id.unwrap().parse().unwrap()
    }

    fn is_phase(&self) -> bool {
        !self.name.contains('/')
    }
}

impl Receiver {
    fn start(dir: &TestDir) -> Receiver {
        let python = venv::python("otlp-receiver", REQUIREMENTS).unwrap();
        let output = dir.path().join("spans.jsonl");
        let process = Command::new(python)
            .arg(workspace_dir().join("tests/regression/clients/python/otlp_receiver.py"))
            .arg(format!("Bearer {TOKEN}"))
            .stdin(Stdio::piped())
            .stdout(File::create(&output).unwrap())
            .spawn()
            .unwrap();
        Receiver { process, output }
    }

    fn endpoint(&self) -> String {
        let port = || Some(self.text().split_once('\n')?.0.to_owned());
        let port = wait::until("the receiver's port", BOUND, port).unwrap();
        format!("http://127.0.0.1:{port}")
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// The spans of all complete lines, in the order of arrival.
    fn spans(&self) -> Vec<Span> {
        let text = self.text();
        let lines = text.split_inclusive('\n').skip(1);
        let parse = |line: &str| serde_json::from_str::<Vec<Span>>(line).unwrap();
        let complete = lines.filter(|line| line.ends_with('\n'));
        complete.flat_map(parse).collect()
    }

    #[track_caller]
    fn await_span(&self, is_wanted: impl Fn(&Span) -> bool) -> Span {
        let find = || self.spans().into_iter().find(&is_wanted);
        match wait::until("a span", BOUND, find) {
            Ok(span) => span,
            Err(timed_out) => {
                let names = BTreeSet::from_iter(self.spans().into_iter().map(|span| span.name));
                panic!("{timed_out}; received {names:?}")
            }
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = wait::until("the receiver to exit", BOUND, || {
            self.process.try_wait().ok()?
        });
    }
}

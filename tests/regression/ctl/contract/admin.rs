//! The admin listener of a fake cluster, with the same responses over gRPC and HTTP.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code, Method, Verb};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::net::TcpListener;

use super::cluster::{FIXED_TIME_MS, FakeCluster, NODES, PARTITIONS};
use super::environment::CLUSTER;
use super::{placement, security, snapshots, storage};

/// A request as received.
pub(super) enum AdminRequest {
    Grpc(Bytes),
    Http(Value),
}

/// A response in both encodings.
pub(super) struct AdminResponse {
    grpc: Vec<u8>,
    json: String,
}

pub(super) type Outcome = Result<AdminResponse, AdminError>;

pub(super) async fn serve(cluster: Arc<FakeCluster>, node: u64, listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        if !cluster.is_reachable(node) {
            continue;
        }
        let cluster = cluster.clone();
        tokio::spawn(async move {
            let service = service_fn(move |request| handle_http(cluster.clone(), node, request));
            let builder = auto::Builder::new(TokioExecutor::new());
            // A client disconnect is not an error.
            _ = builder
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

async fn handle_http(
    cluster: Arc<FakeCluster>,
    node: u64,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let content_type = request.headers().get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let path = request.uri().path().to_owned();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let body = request.into_body().collect().await;
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    if is_grpc {
        let request = AdminRequest::Grpc(body.slice(5.min(body.len())..));
        let response =
            Method::at_grpc(&path).map(|method| handle(&cluster, node, method, &request));
        return Ok(as_grpc(response.unwrap_or_else(|| Err(unknown(&path)))));
    }
    let Some(method) = Method::at(&path) else {
        return Ok(page(&path));
    };

    let request = match method.verb {
        Verb::Get => fields(&query),
        Verb::Post => serde_json::from_slice(&body).unwrap_or_default(),
    };
    Ok(as_http(handle(
        &cluster,
        node,
        method,
        &AdminRequest::Http(request),
    )))
}

fn handle(cluster: &FakeCluster, node: u64, method: &Method, request: &AdminRequest) -> Outcome {
    let name = format!("{}.{}", method.service, method.rpc);
    match name.as_str() {
        "Node.Status" => respond(cluster.status(node)),
        "Node.Config" => respond(node_config(request.read())),
        "Node.System" => respond(system(request.read(), node)),
        "Node.Clock" => respond(clocks(cluster)),
        "Node.LogDigest" => respond(log_digest(cluster, node)),
        "Node.SetLogLevel" => set_log_level(cluster, request.read()),
        "Cluster.View" => respond(cluster.view()),
        "Cluster.Health" => respond(cluster.verdict()),
        "Cluster.Events" => respond(event()),
        "Upgrade.Status" => respond(upgrade_status(cluster)),
        "Upgrade.Finalize" => finalize_upgrade(cluster, request.read()),
        "Raft.Status" => raft_status(cluster, request.read()),
        "Raft.History" => respond(history(cluster)),
        "Raft.StepDown" => step_down(cluster, request.read()),
        "Raft.Transfer" => transfer(cluster, request.read()),
        "Raft.ChangeMember" => change_member(cluster, request.read()),
        "Raft.Recover" => recover(cluster, request.read()),
        "Topics.List" => respond(topic_list(cluster, request.read())),
        "Topics.Partitions" => respond(partition_states(cluster, &request.read())),
        "Configs.Diff" => respond(config_diff(cluster, request.read())),
        "Groups.Describe" => describe_group(&request.read()),
        "Clients.List" => respond(client_list()),
        "Transactions.List" => respond(TransactionList::default()),
        "Groups.Lag" => respond(group_lags()),
        other => match method.service {
            "Backup" => super::backup::handle(cluster, other, request),
            "Restores" => super::restores::handle(cluster, other, request),
            "Placement" => placement::handle(cluster, other, request),
            "Security" => security::handle(cluster, other, request),
            "Snapshots" => snapshots::handle(cluster, other, request),
            "Storage" => storage::handle(cluster, other, request),
            _ => Err(unknown(other)),
        },
    }
}

fn client_list() -> ClientList {
    let per_second = Some(ClientRates {
        bytes_in: 204_800.0,
        records_in: 2_000.0,
        batches_in: 50.0,
        ..ClientRates::default()
    });
    let checkout = ClientRow {
        principal: Some("User:alice".to_owned()),
        client_id: Some("checkout".to_owned()),
        host: Some("10.0.0.7".to_owned()),
        software: vec!["librdkafka 2.6.1".to_owned()],
        nodes: vec![1, 2],
        connections: 2,
        per_second,
        requests_per_second: 50.0,
        topics: vec![ClientTopic {
            topic: "orders".to_owned(),
            per_second,
            last_write_ago_ms: Some(20),
        }],
        ..ClientRow::default()
    };
    ClientList {
        cluster_id: CLUSTER.to_owned(),
        clients: vec![checkout],
        ..ClientList::default()
    }
}

/// Handles a mutating request: rejected if it expects another cluster, and recorded unless it is a dry run.
pub(super) fn mutate(
    cluster: &FakeCluster,
    name: &str,
    (expect, dry_run): (Option<Expect>, bool),
    act: impl FnOnce() -> Outcome,
) -> Outcome {
    let expected = expect.and_then(|expect| expect.cluster_id);
    if expected.is_some_and(|id| id != CLUSTER) {
        return Err(AdminError::new(
            Code::WrongCluster,
            "this is another cluster",
        ));
    }

    let outcome = act()?;
    if !dry_run {
        cluster.change(name);
    }
    Ok(outcome)
}

fn upgrade_status(cluster: &FakeCluster) -> UpgradeStatus {
    let program = |node_id: u64| {
        let reachable = cluster.is_reachable(node_id);
        NodeProgram {
            node_id,
            reachable,
            version: reachable.then(|| "1.1.0".to_owned()),
            levels: reachable.then_some(FeatureLevels { min: 1, max: 2 }),
        }
    };

    let absent = NODES
        .into_iter()
        .filter(|node| !cluster.is_reachable(*node));
    UpgradeStatus {
        cluster_id: CLUSTER.to_owned(),
        level: 1,
        target_level: 2,
        pending_features: vec!["a new feature".to_owned()],
        blockers: absent
            .map(|node| format!("node {node} has not reported its feature levels"))
            .collect(),
        nodes: NODES.into_iter().map(program).collect(),
    }
}

fn finalize_upgrade(cluster: &FakeCluster, request: FinalizeUpgradeRequest) -> Outcome {
    let precondition = (request.expect, request.dry_run);
    mutate(cluster, "Upgrade.Finalize", precondition, || {
        if let Some(blocker) = upgrade_status(cluster).blockers.first() {
            let message = format!("UPGRADE_BLOCKED: {blocker}");
            return Err(AdminError::new(Code::Blocked, message).hint("chronikctl upgrade status"));
        }
        respond(UpgradeFinalized {
            previous_level: 1,
            level: request.level,
            dry_run: request.dry_run,
            catalog_version: 30,
        })
    })
}

fn node_config(request: NodeConfigRequest) -> NodeConfig {
    let setting = |name: &str, value: &str, default: &str, from: &str, change: &str| Setting {
        name: name.to_owned(),
        value: value.to_owned(),
        default: default.to_owned(),
        source: from.to_owned(),
        change: change.to_owned(),
        description: "A description.".to_owned(),
    };
    NodeConfig {
        node_id: request.node_id.unwrap_or(1),
        settings: vec![
            setting("log.level", "info", "info", "default", "nothing"),
            setting("node.id", "1", "1", "flag", "immutable"),
            setting("raft.tick", "100ms", "250ms", "file", "restart"),
        ],
    }
}

fn system(request: SystemRequest, node: u64) -> System {
    System {
        node_id: request.node_id.unwrap_or(node),
        kernel: "Linux 6.12.0 x86_64".to_owned(),
        cpus: 2,
        memory_total_bytes: 8 << 30,
        memory_available_bytes: 4 << 30,
        memory_limit_bytes: None,
        open_files: 60,
        open_files_limit: 1024,
        threads: 12,
        cpu_ms: 3_400,
        pid: 4711,
    }
}

fn clocks(cluster: &FakeCluster) -> Clocks {
    let clock = |node: u64| {
        if cluster.is_reachable(node) {
            NodeClock {
                node_id: node,
                reachable: true,
                now_ms: Some(FIXED_TIME_MS),
                ahead_ms: Some(if node == 2 && cluster.is_degraded() {
                    900
                } else {
                    0
                }),
                uncertainty_ms: Some(2),
                ..NodeClock::default()
            }
        } else {
            NodeClock {
                node_id: node,
                error: Some("it is not connected".to_owned()),
                ..NodeClock::default()
            }
        }
    };
    Clocks {
        cluster_id: CLUSTER.to_owned(),
        queried_node: 1,
        nodes: NODES.into_iter().map(clock).collect(),
    }
}

fn log_digest(cluster: &FakeCluster, node: u64) -> LogDigest {
    let summary = LogSummary {
        level: "WARN".to_owned(),
        target: "chronik_server::peer::link".to_owned(),
        message: "peer is suspected of failure".to_owned(),
        count: 2,
        first_at_ms: FIXED_TIME_MS,
        last_at_ms: FIXED_TIME_MS,
        last_fields: "peer=3".to_owned(),
        code: "NODE_SUSPECTED".to_owned(),
    };
    LogDigest {
        node_id: node,
        summaries: if cluster.is_degraded() {
            vec![summary]
        } else {
            Vec::new()
        },
    }
}

fn set_log_level(cluster: &FakeCluster, request: SetLogLevelRequest) -> Outcome {
    if request.level == "loudest" {
        let message = "\"loudest\" is not a log level";
        return Err(AdminError::new(Code::InvalidArgument, message).hint("try: info, debug"));
    }

    let precondition = (request.expect, request.dry_run);
    mutate(cluster, "Node.SetLogLevel", precondition, || {
        respond(LogLevel {
            node_id: request.node_id.unwrap_or(1),
            previous: "info".to_owned(),
            level: request.level,
        })
    })
}

fn event() -> ClusterEvent {
    ClusterEvent {
        at_ms: FIXED_TIME_MS,
        kind: "LEADER_CHANGED".to_owned(),
        message: "orders/0: leader changed from node 3 to node 1 in term 7".to_owned(),
        group: Some("orders/0".to_owned()),
        node_id: Some(1),
        term: Some(7),
    }
}

fn raft_status(cluster: &FakeCluster, request: RaftStatusRequest) -> Outcome {
    let mut status = cluster.raft_status();
    if !request.group.is_empty() {
        find(cluster, &request.group)?;
        status.groups.retain(|group| group.name == request.group);
    } else if !request.all {
        status.groups.retain(|group| !group.problems.is_empty());
    }
    respond(status)
}

pub(super) fn find(cluster: &FakeCluster, name: &str) -> Result<RaftGroup, AdminError> {
    let found = cluster
        .groups()
        .into_iter()
        .find(|group| group.name == name);
    found.ok_or_else(|| {
        AdminError::new(Code::NotFound, format!("there is no Raft group {name:?}"))
            .hint("chronikctl raft status --all")
    })
}

fn history(cluster: &FakeCluster) -> RaftHistory {
    let change = LeaderChanged {
        at_ms: FIXED_TIME_MS,
        observed_by: 1,
        group_id: 1024,
        group: "orders/0".to_owned(),
        term: 7,
        leader: Some(1),
        leaderless_ms: Some(310),
        cause: "suspected".to_owned(),
        cause_node: Some(3),
    };

    let asked_for = LeaderChanged {
        at_ms: FIXED_TIME_MS + 60_000,
        term: 8,
        leader: Some(2),
        leaderless_ms: Some(4),
        cause: "operator".to_owned(),
        cause_node: None,
        ..change.clone()
    };

    let is_moved = cluster.has_changed("Raft.StepDown") || cluster.has_changed("Raft.Transfer");
    let mut changes = vec![change];
    changes.extend(is_moved.then_some(asked_for));
    RaftHistory {
        cluster_id: CLUSTER.to_owned(),
        queried_node: 1,
        unreachable_nodes: NODES
            .into_iter()
            .filter(|node| !cluster.is_reachable(*node))
            .collect(),
        changes,
    }
}

fn step_down(cluster: &FakeCluster, request: StepDownRequest) -> Outcome {
    let precondition = (request.expect.clone(), request.dry_run);
    let term = term(request.expect);
    mutate(cluster, "Raft.StepDown", precondition, || {
        transfer_leadership(cluster, &request.group, 2, term, request.dry_run)
    })
}

fn transfer(cluster: &FakeCluster, request: TransferRequest) -> Outcome {
    let precondition = (request.expect.clone(), request.dry_run);
    let term = term(request.expect);
    mutate(cluster, "Raft.Transfer", precondition, || {
        transfer_leadership(cluster, &request.group, request.to, term, request.dry_run)
    })
}

fn term(expect: Option<Expect>) -> u64 {
    expect.and_then(|expect| expect.term).unwrap_or(7)
}

fn transfer_leadership(
    cluster: &FakeCluster,
    group: &str,
    to: u64,
    term: u64,
    dry_run: bool,
) -> Outcome {
    find(cluster, group)?;
    let blocked = |message: &str| {
        Err(AdminError::new(Code::Blocked, message).hint(format!("chronikctl raft status {group}")))
    };
    match (to, term) {
        (_, term) if term != 7 => {
            let message = format!("the Raft group is in term 7, not in term {term}");
            Err(AdminError::new(Code::Stale, message)
                .hint(format!("chronikctl raft status {group}")))
        }
        (9, _) => blocked("NOT_A_VOTER: node 9 is not a voter of the Raft group"),
        (3, _) if cluster.is_degraded() => blocked("TARGET_UNREACHABLE: node 3 is unreachable"),
        (2, _) if cluster.is_degraded() => blocked("TARGET_LAGGING: node 2 is 4000 entries behind"),
        (to, _) => respond(Transfer {
            group_id: 1024,
            group: group.to_owned(),
            from: 1,
            to,
            term: 7,
            lag_entries: 0,
            voters: 3,
            voters_alive: 3,
            dry_run,
        }),
    }
}

fn recover(cluster: &FakeCluster, request: RecoverRequest) -> Outcome {
    for name in &request.partitions {
        find(cluster, name)?;
    }
    let lost = |name: &str, end_offset| RecoveredPartition {
        partition: name.to_owned(),
        node_id: 1,
        end_offset,
        discarded: vec![2, 3],
        damaged: false,
    };
    let mut partitions = vec![lost("orders/0", Some(100)), lost("orders/1", None)];
    let names = &request.partitions;
    partitions.retain(|one| names.is_empty() || names.contains(&one.partition));

    let dry_run = request.dry_run;
    mutate(cluster, "Raft.Recover", (request.expect, dry_run), || {
        respond(Recovery {
            partitions,
            dry_run,
        })
    })
}

fn change_member(cluster: &FakeCluster, request: ChangeMemberRequest) -> Outcome {
    find(cluster, &request.group)?;
    let blocked = |check: &str, message: &str| {
        Err(
            AdminError::new(Code::Blocked, format!("{check}: {message}"))
                .hint(format!("chronikctl raft status {}", request.group)),
        )
    };

    let quorum = |voters: &[u64]| {
        let needed = voters.len() as u64 / 2 + 1;
        Quorum {
            voters: voters.to_vec(),
            alive: voters
                .iter()
                .filter(|node| cluster.is_reachable(**node))
                .count() as u64,
            needed,
            tolerates: voters.len() as u64 - needed,
        }
    };

    let after: &[u64] = match (request.change.as_str(), request.node_id) {
        ("remove", 3) => &[1, 2],
        ("remove", _) => {
            return blocked("NOT_A_VOTER", "the node is not a voter of the Raft group");
        }
        ("promote", _) if request.group != "meta" => {
            return blocked(
                "NOT_A_LEARNER",
                "the node is not a learner of the Raft group",
            );
        }
        (_, 9) => {
            return Err(
                AdminError::new(Code::NotFound, "there is no node 9").hint("chronikctl node list")
            );
        }
        // The node is already a voter, which makes these requests easy to verify.
        _ => &[1, 2, 3],
    };

    let before: &[u64] = match request.change.as_str() {
        "remove" => &[1, 2, 3],
        _ => &[1, 2],
    };
    let precondition = (request.expect.clone(), request.dry_run);
    let name = format!("{} {}", request.change, request.node_id);

    mutate(cluster, &name, precondition, || {
        respond(MemberChange {
            group_id: 1024,
            group: request.group,
            node_id: request.node_id,
            change: request.change,
            before: Some(quorum(before)),
            after: Some(quorum(after)),
            operation_id: None,
            dry_run: request.dry_run,
        })
    })
}

fn config_diff(cluster: &FakeCluster, request: ConfigDiffRequest) -> ConfigDiff {
    let nodes: Vec<u64> = NODES
        .into_iter()
        .filter(|node| cluster.is_reachable(*node))
        .collect();
    let setting = |name: &str, values: &[&str], differs| SettingDiff {
        name: name.to_owned(),
        differs,
        values: nodes
            .iter()
            .zip(values)
            .map(|(node, value)| (*node, (*value).to_owned()))
            .collect(),
    };

    let differs = cluster.is_degraded();
    let ticks = if differs {
        ["250ms", "1s", ""]
    } else {
        ["250ms"; 3]
    };
    let mut settings = vec![
        setting("node.id", &["1", "2", "3"], false),
        setting("raft.tick", &ticks, differs),
    ];
    settings.retain(|setting| request.all || setting.differs);

    ConfigDiff {
        cluster_id: CLUSTER.to_owned(),
        unreachable_nodes: NODES
            .into_iter()
            .filter(|node| !cluster.is_reachable(*node))
            .collect(),
        nodes,
        settings,
    }
}

fn partition_states(cluster: &FakeCluster, request: &PartitionStatesRequest) -> PartitionStates {
    let mut topics = Vec::new();
    for partitions in PARTITIONS.chunk_by(|first, second| first.topic == second.topic) {
        let mut topic = TopicState {
            name: partitions[0].topic.to_owned(),
            min_insync_replicas: 2,
            deletes: true,
            ..TopicState::default()
        };
        for partition in partitions {
            let mut state = PartitionState {
                leader: cluster.leader(partition),
                leader_epoch: 7,
                replicas: partition.replicas.to_vec(),
                in_sync: partition.replicas.to_vec(),
                ..PartitionState::default()
            };
            state.in_sync.retain(|node| cluster.is_reachable(*node));
            if request.offsets && state.leader.is_some() {
                state.start_offset = Some(partition.start);
                state.end_offset = Some(partition.end);
                state.size_bytes = Some(partition.end.abs_diff(partition.start) * 1000);
            }
            topic.partitions.push(state);
        }

        if request.topics.is_empty() || request.topics.contains(&topic.name) {
            topics.push(topic);
        }
    }

    PartitionStates {
        cluster_id: CLUSTER.to_owned(),
        topics,
    }
}

fn topic_list(cluster: &FakeCluster, request: TopicListRequest) -> TopicList {
    if !request.usage {
        return TopicList::default();
    }

    let topic = |(name, size_bytes): (&str, u64)| TopicSummary {
        name: name.to_owned(),
        usage: Some(TopicUsage {
            size_bytes,
            ..TopicUsage::default()
        }),
        ..TopicSummary::default()
    };

    let sizes = [("audit", 4096), ("orders", 3 << 30), ("scratch", 0)];
    let unreachable = NODES
        .into_iter()
        .filter(|node| !cluster.is_reachable(*node));
    TopicList {
        topics: sizes.map(topic).into(),
        unreachable_nodes: unreachable.collect(),
    }
}

fn describe_group(request: &GroupDescribeRequest) -> Outcome {
    if request.group != "billing" {
        return Err(AdminError::new(Code::NotFound, "there is no such group"));
    }
    respond(group())
}

fn group() -> Group {
    let mut first = GroupOffset {
        topic: "orders".to_owned(),
        committed: 50,
        start: Some(40),
        end: Some(100),
        ..GroupOffset::default()
    };
    let mut second = GroupOffset {
        partition: 1,
        committed: 0,
        start: Some(0),
        end: Some(7),
        ..first.clone()
    };
    first.compute_lag(Some(0), 95_000);
    second.compute_lag(None, 95_000);

    let mut group = Group {
        group: "billing".to_owned(),
        state: "Empty".to_owned(),
        protocol_type: "consumer".to_owned(),
        coordinator: 1,
        offsets: vec![first, second],
        ..Group::default()
    };
    group.assess(&mut chronik_admin::lag::History::default(), 0);
    group
}

fn group_lags() -> GroupLags {
    GroupLags {
        cluster_id: CLUSTER.to_owned(),
        groups: vec![group().summarize()],
        unreachable_nodes: Vec::new(),
    }
}

impl AdminRequest {
    pub(super) fn read<T: prost::Message + Default + DeserializeOwned>(&self) -> T {
        match self {
            AdminRequest::Grpc(bytes) => T::decode(bytes.clone()).expect("a valid request"),
            AdminRequest::Http(json) => serde_json::from_value(json.clone()).expect("its fields"),
        }
    }
}

pub(super) fn respond<T: prost::Message + Serialize>(message: T) -> Outcome {
    Ok(AdminResponse {
        grpc: message.encode_to_vec(),
        json: serde_json::to_string(&message).expect("responses serialize to JSON"),
    })
}

pub(super) fn unknown(name: &str) -> AdminError {
    AdminError::new(
        Code::Internal,
        format!("{name} is not implemented by the fake cluster"),
    )
}

/// Converts a query string to an object: values that parse as JSON are JSON, all others are strings.
fn fields(query: &str) -> Value {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let fields = pairs.map(|(name, text)| {
        let text = text.replace("%2F", "/");
        let value = serde_json::from_str(&text).unwrap_or(Value::from(text));
        (name.to_owned(), value)
    });
    Value::Object(fields.collect::<Map<_, _>>())
}

fn page(path: &str) -> Response<Full<Bytes>> {
    let text = match path {
        "/metrics" => "chronik_wal_disk_full 0\n",
        _ => "{\"ready\":true,\"reasons\":[]}\n",
    };
    Response::new(Full::from(text))
}

fn as_http(outcome: Outcome) -> Response<Full<Bytes>> {
    let (status, text) = match outcome {
        Ok(response) => (200, response.json),
        Err(error) => (error.code.http(), error.to_json()),
    };
    let mut response = Response::new(Full::from(format!("{text}\n")));
    *response.status_mut() = status.try_into().expect("a status");
    response
}

fn as_grpc(outcome: Outcome) -> Response<Full<Bytes>> {
    let status = match &outcome {
        Ok(_) => tonic::Status::ok(""),
        Err(error) => error.clone().into(),
    };
    let mut body = BytesMut::new();
    if let Ok(response) = outcome {
        body.put_u8(0);
        body.put_u32(response.grpc.len() as u32);
        body.put_slice(&response.grpc);
    }

    let mut response = Response::new(Full::new(body.freeze()));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    status.add_header(headers).expect("a status fits a header");
    response
}

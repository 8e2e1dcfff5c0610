//! Real nodes receive Raft messages and requests that no correct peer sends: they drop and count them, and lose nothing.

#![allow(clippy::unwrap_used, reason = "helpers of a test are tests, too")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::catalog::{self, Command, Proposal};
use chronik_core::ids::{ClusterHistory, GroupUid, NodeId, ReplicaId, TopicId};
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_core::wire::Writer;
use chronik_local::{ChronikOptions, Cluster, Listeners, Node, probe, wait};
use chronik_server::peer::{
    self, CallError, ClusterIdentity, GroupMessage, Inbox, Lane, Liveness, Member, Origin, Peers,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::MetadataRequest;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

const BOUND: Duration = Duration::from_secs(60);
const VICTIM: NodeId = NodeId(1);

#[test]
fn invalid_raft_messages_are_dropped_and_counted() {
    let runtime = Runtime::new().unwrap();
    let (_dir, mut cluster, victim, cluster_id) = start(&runtime);
    cluster.node_mut(3).stop().unwrap();

    let message = |from, msg_type, term| Message {
        msg_type,
        from: ReplicaId::new(NodeId(from), 1).0,
        to: ReplicaId::new(VICTIM, 1).0,
        term,
        ..Message::default()
    };
    let beyond_the_log = Message {
        commit: 1_000_000,
        ..message(3, MessageType::MsgHeartbeat, 1000)
    };
    let mut with_a_gap = Message {
        index: 1,
        log_term: 1,
        ..message(3, MessageType::MsgAppend, 1000)
    };
    with_a_gap.entries.push(Entry {
        index: 500,
        term: 1000,
        ..Entry::default()
    });
    let invalid = [
        message(99, MessageType::MsgHeartbeat, 1000),
        beyond_the_log,
        message(3, MessageType::MsgHeartbeat, i32::MAX as u64),
        message(3, MessageType::MsgHeartbeat, u64::MAX),
        message(3, MessageType::MsgReadIndex, 0),
        with_a_gap,
    ];
    for (message, count) in invalid.into_iter().zip(1..) {
        let (_stop, stopping) = watch::channel(false);
        let cluster_id = Some(cluster_id.clone());
        let mut peers = runtime.block_on(connect(NodeId(3), cluster_id, victim, stopping));
        let sent = peers.send(
            VICTIM,
            Lane::Control,
            GroupMessage {
                group: GroupUid::META.0,
                message,
            },
        );
        sent.unwrap();
        peers.flush();

        wait::until("a dropped message", BOUND, || {
            (counter(cluster.node(1), "chronik_raft_invalid_messages_total") == Some(count))
                .then_some(())
        })
        .unwrap();
    }

    // The forged heartbeat was not mistaken for a rollback, and nothing was stored that would prevent the next start.
    cluster.node_mut(3).start().unwrap();
    cluster.node_mut(1).stop().unwrap();
    cluster.node_mut(1).start().unwrap();
    let status = probe::http_ok(victim.admin, "/v1/node/status").unwrap();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["incarnation"], 1, "{status}");
    cluster.stop().unwrap();
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

#[test]
fn a_stranger_cannot_delete_a_topic_or_forge_a_leader() {
    let runtime = Runtime::new().unwrap();
    let (_dir, mut cluster, victim, cluster_id) = start(&runtime);
    assert_eq!(
        probe::create_topic(victim.kafka, "orders", 1, 3).unwrap(),
        0
    );
    let topic_id = || {
        let mut kafka = probe::Endpoint::from(victim.kafka).connect(BOUND).unwrap();
        let all = MetadataRequest::default().with_topics(None);
        let mut topics = kafka.call(12, &all, BOUND).unwrap().topics.into_iter();
        let topic = topics.find(|topic| !topic.is_internal);
        topic.map(|topic| TopicId(topic.topic_id.into_bytes()))
    };
    let delete = Proposal {
        origin: catalog::Origin { boot: 7, number: 1 },
        command: Command::DeleteTopics(vec![topic_id().unwrap()]),
    };
    let mut proposal = Writer::new();
    let mut admin = Writer::new();
    // The version of the frame, and then the positions of `Request::Propose` and of `Request::Admin`.
    proposal.u8(3).value(&(2_u8, delete));
    admin.u8(3).value(&(11_u8, Bytes::new()));
    let requests = [proposal.finish(), admin.finish()];

    let refused = |kind: &str| {
        let series = format!("chronik_peer_refused_total{{kind=\"{kind}\"}}");
        counter(cluster.node(1), &series).unwrap_or(0)
    };
    for (claimed, cluster_id) in [(99, None), (99, Some(cluster_id)), (2, None)] {
        let before = (refused("request"), refused("messages"));
        let (_stop, stopping) = watch::channel(false);
        let mut peers = runtime.block_on(connect(NodeId(claimed), cluster_id, victim, stopping));
        for request in requests.clone() {
            let reply = runtime.block_on(peers.call(VICTIM, request, BOUND));
            let is_refused = matches!(&reply, Err(CallError::Rejected(why)) if why.contains("not known as a member"));
            assert!(is_refused, "{reply:?}");
        }

        let message = Message {
            msg_type: MessageType::MsgHeartbeat,
            from: ReplicaId::new(NodeId(claimed), 1).0,
            to: ReplicaId::new(VICTIM, 1).0,
            term: 1000,
            ..Message::default()
        };

        let sent = peers.send(
            VICTIM,
            Lane::Control,
            GroupMessage {
                group: GroupUid::META.0,
                message,
            },
        );
        sent.unwrap();
        peers.flush();
        wait::until("the refusals", BOUND, || {
            (refused("request") >= before.0 + 2 && refused("messages") > before.1).then_some(())
        })
        .unwrap();
    }
    assert!(topic_id().is_some());
    cluster.stop().unwrap();
    let log = std::fs::read_to_string(cluster.node(1).log()).unwrap();
    let event = "refused the request DeleteTopics: the sender claims to be node 99";
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains(event)));
    assert!(
        matches!(lines[..], [line] if line.contains("127.0.0.1:")),
        "{lines:?}"
    );
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

/// Starts three nodes. Returns the victim's addresses, and the cluster id that it tells any caller.
fn start(runtime: &Runtime) -> (TempDir, Cluster, Listeners, ClusterHistory) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let listeners = [(); 3].map(|()| Listeners::free().unwrap());
    let options = ChronikOptions::new(env!("CARGO_BIN_EXE_chronik-server"), dir.path());
    let options = options.with("cluster.bootstrap", "all");
    let mut cluster = options.cluster_at(&listeners).unwrap();
    cluster.start().unwrap();

    let (_stop, stopping) = watch::channel(false);
    let peers = runtime.block_on(connect(NodeId(98), None, listeners[0], stopping));
    let cluster_id = wait::until("the cluster id", BOUND, || {
        runtime.block_on(peers.hello(VICTIM, BOUND)).ok()?.cluster
    });
    (dir, cluster, listeners[0], cluster_id.unwrap())
}

fn counter(node: &Node, series: &str) -> Option<u64> {
    let page = probe::http_ok(node.admin_address().unwrap(), "/metrics").expect("a live node");
    let mut lines = page.lines();
    lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// The real transport under a claimed node id, connected to the victim.
async fn connect(
    node: NodeId,
    cluster_id: Option<ClusterHistory>,
    victim: Listeners,
    stopping: watch::Receiver<bool>,
) -> Peers {
    let (peers, transport) = peer::new(peer::Options {
        node,
        boot: 7,
        peer_address: String::new(),
        cluster_identity: watch::channel(ClusterIdentity {
            cluster: cluster_id,
            incarnation: 0,
            bootstrap_directories: Vec::new(),
        })
        .1,
        condition: Arc::new(|| peer::Condition::Healthy),
        heartbeat_interval: Duration::from_millis(200),
        failure_timeout: BOUND,
        limits: peer::Limits {
            connect_timeout: BOUND,
            ..peer::Limits::default()
        },
        security: peer::Security::default(),
        metrics: Arc::default(),
    });

    peers.set_members(vec![Member {
        node: VICTIM,
        peer_address: victim.peer.to_string(),
    }]);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    tokio::spawn(transport.run(listener, Arc::new(Ignore), stopping));
    peers.hello(VICTIM, BOUND).await.unwrap();
    peers
}

struct Ignore;

impl Inbox for Ignore {
    fn messages(&self, _: Origin, _: Vec<GroupMessage>) {}

    fn call(&self, _: Origin, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        std::future::pending().boxed()
    }

    fn liveness(&self, _: Liveness) {}
}

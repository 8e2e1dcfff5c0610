//! Real nodes receive Raft messages that no correct peer sends: they drop and count them, and lose nothing.

#![allow(clippy::unwrap_used, reason = "helpers of a test are tests, too")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_local::{ChronikOptions, Listeners, Node, probe, wait};
use chronik_server::peer::{
    self, ClusterIdentity, GroupMessage, Inbox, Lane, Liveness, Member, Peers,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

const BOUND: Duration = Duration::from_secs(60);
const VICTIM: NodeId = NodeId(1);

#[test]
fn invalid_raft_messages_are_dropped_and_counted() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let listeners = [(); 3].map(|()| Listeners::free().unwrap());
    let options = ChronikOptions::new(env!("CARGO_BIN_EXE_chronik-server"), dir.path());
    let options = options.with("cluster.bootstrap", "all");
    let mut cluster = options.cluster_at(&listeners).unwrap();
    cluster.start().unwrap();
    cluster.node_mut(3).stop().unwrap();

    let runtime = Runtime::new().unwrap();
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
        let sender = ReplicaId(message.from).node();
        let mut peers = runtime.block_on(connect(sender, listeners[0], stopping));
        let group = GroupUid::META.0;
        let sent = peers.send(VICTIM, Lane::Control, GroupMessage { group, message });
        sent.unwrap();
        peers.flush();
        wait::until("a dropped message", BOUND, || {
            (dropped(cluster.node(1)) == count).then_some(())
        })
        .unwrap();
    }

    // The forged heartbeat was not mistaken for a rollback, and nothing was stored that would prevent the next start.
    cluster.node_mut(3).start().unwrap();
    cluster.node_mut(1).stop().unwrap();
    cluster.node_mut(1).start().unwrap();
    let status = probe::http_ok(listeners[0].admin, "/v1/node/status").unwrap();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["incarnation"], 1, "{status}");
    cluster.stop().unwrap();
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

fn dropped(node: &Node) -> u64 {
    let page = probe::http_ok(node.admin_address().unwrap(), "/metrics").expect("a live node");
    let mut lines = page.lines();
    let count = lines.find_map(|line| line.strip_prefix("chronik_raft_invalid_messages_total "));
    count.unwrap().parse().unwrap()
}

/// The real transport under a claimed node id, connected to the victim.
async fn connect(node: NodeId, victim: Listeners, stopping: watch::Receiver<bool>) -> Peers {
    let (peers, transport) = peer::new(peer::Options {
        node,
        boot: 7,
        cluster_identity: watch::channel(ClusterIdentity::default()).1,
        wal_ok: Arc::new(|| true),
        heartbeat_interval: Duration::from_millis(200),
        failure_timeout: BOUND,
        limits: peer::Limits {
            connect_timeout: BOUND,
            ..peer::Limits::default()
        },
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
    fn messages(&self, _: NodeId, _: Vec<GroupMessage>) {}

    fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        std::future::pending().boxed()
    }

    fn liveness(&self, _: Liveness) {}
}

//! Real transports over the loopback: ordering, requests, failure detection, rejection, recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::future;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::ids::{ClusterHistory, HistoryId, NodeId};
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::peer::{
    self, CallError, ClusterIdentity, Condition, GroupMessage, Inbox, Lane, Limits, Liveness,
    Member, Options, Origin, Peers, Security, SendError,
};
use crate::telemetry::metrics::{Metrics, PeerNode};

/// Far more than anything here takes; a test that waits longer has failed.
const TIMEOUT: Duration = Duration::from_secs(30);

static BULK_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

#[derive(Debug, PartialEq)]
enum Received {
    Messages(NodeId, Vec<GroupMessage>),
    Liveness(Liveness),
}

/// Keeps what arrives, in order.
struct Recorder {
    events: mpsc::Sender<Received>,
    /// While this is set, the inbox blocks on records.
    is_stuck: Arc<AtomicBool>,
}

impl Inbox for Recorder {
    fn messages(&self, from: Origin, messages: Vec<GroupMessage>) {
        if messages[0].message.get_msg_type() == MessageType::MsgAppend {
            #[expect(clippy::disallowed_methods, reason = "it is slow on purpose")]
            tokio::task::block_in_place(|| {
                while self.is_stuck.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
        }
        self.events
            .try_send(Received::Messages(from.node, messages))
            .expect("the test's channel is large enough");
    }

    fn call(&self, from: Origin, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        match &request[..] {
            b"reject" => future::ready(Err(format!("not for node {}", from.node))).boxed(),
            b"never" => future::pending().boxed(),
            _ => future::ready(Ok(request)).boxed(),
        }
    }

    fn liveness(&self, change: Liveness) {
        self.events
            .try_send(Received::Liveness(change))
            .expect("the test's channel is large enough");
    }
}

struct Node {
    id: NodeId,
    address: SocketAddr,
    peers: Peers,
    events: mpsc::Receiver<Received>,
    metrics: Arc<Metrics>,
    wal_ok: Arc<AtomicBool>,
    is_stuck: Arc<AtomicBool>,
    cluster_identity: watch::Sender<ClusterIdentity>,
    stop: watch::Sender<bool>,
    running: JoinHandle<()>,
}

impl Node {
    async fn start(id: u64, cluster: Option<&str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::start_on(id, cluster, listener, Limits::default())
    }

    fn start_on(id: u64, cluster: Option<&str>, listener: TcpListener, limits: Limits) -> Self {
        let address = listener.local_addr().unwrap();
        let (cluster_identity, identity_changes) = watch::channel(ClusterIdentity {
            cluster: cluster.map(|id| cluster_history(id, 1)),
            incarnation: 1,
            bootstrap_directories: Vec::new(),
        });
        let metrics = Arc::<Metrics>::default();
        let wal_ok = Arc::new(AtomicBool::new(true));
        let is_ok = wal_ok.clone();
        let (peers, transport) = peer::new(Options {
            node: NodeId(id),
            boot: u64::from(address.port()),
            peer_address: address.to_string(),
            cluster_identity: identity_changes,
            condition: Arc::new(move || {
                if is_ok.load(Ordering::Relaxed) {
                    Condition::Healthy
                } else {
                    Condition::WalStalled
                }
            }),
            heartbeat_interval: Duration::from_millis(20),
            failure_timeout: Duration::from_secs(1),
            limits,
            security: Security {
                bulk_runtime: Some(BULK_RUNTIME.handle().clone()),
                ..Security::default()
            },
            metrics: metrics.clone(),
        });

        let (recorder, events) = mpsc::channel(100_000);
        let is_stuck = Arc::<AtomicBool>::default();
        let (stop, stopping) = watch::channel(false);
        let inbox = Arc::new(Recorder {
            events: recorder,
            is_stuck: is_stuck.clone(),
        });
        let running = tokio::spawn(transport.run(listener, inbox, stopping));

        Self {
            id: NodeId(id),
            address,
            peers,
            events,
            metrics,
            wal_ok,
            is_stuck,
            cluster_identity,
            stop,
            running,
        }
    }

    fn member(&self) -> Member {
        Member {
            node: self.id,
            peer_address: self.address.to_string(),
        }
    }

    async fn stop(self) -> SocketAddr {
        self.stop.send_replace(true);
        timeout(TIMEOUT, self.running).await.unwrap().unwrap();
        self.address
    }

    async fn next(&mut self) -> Received {
        timeout(TIMEOUT, self.events.recv())
            .await
            .expect("in time")
            .expect("a recorder")
    }

    async fn await_liveness(&mut self, wanted: impl Fn(Liveness) -> bool) {
        loop {
            if let Received::Liveness(change) = self.next().await
                && wanted(change)
            {
                return;
            }
        }
    }

    async fn await_alive(&mut self) {
        self.await_liveness(|change| matches!(change, Liveness::Alive { .. }))
            .await;
    }

    async fn await_suspect(&mut self) {
        self.await_liveness(|change| matches!(change, Liveness::Suspect { .. }))
            .await;
    }

    /// Collects Raft messages until there are `count`.
    async fn await_messages(&mut self, count: usize) -> Vec<GroupMessage> {
        let mut received = Vec::new();
        while received.len() < count {
            if let Received::Messages(_, messages) = self.next().await {
                received.extend(messages);
            }
        }
        received
    }

    /// Sends one message to a node that was reported alive.
    fn send_heartbeat(&mut self, to: NodeId) {
        self.peers
            .send(to, Lane::Control, heartbeat(0))
            .expect("a node that is alive is sent to");
        self.peers.flush();
    }
}

async fn pair() -> (Node, Node) {
    let mut one = Node::start(1, Some("c")).await;
    let mut two = Node::start(2, Some("c")).await;
    connect_nodes(&one, &two);
    one.await_alive().await;
    two.await_alive().await;
    (one, two)
}

fn connect_nodes(one: &Node, two: &Node) {
    let members = vec![one.member(), two.member()];
    one.peers.set_members(members.clone());
    two.peers.set_members(members);
}

async fn until(mut is_so: impl FnMut() -> bool) {
    timeout(TIMEOUT, async {
        while !is_so() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("in time");
}

fn heartbeat(group: u64) -> GroupMessage {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgHeartbeat);
    GroupMessage { group, message }
}

fn append(group: u64, index: u64, bytes: usize) -> GroupMessage {
    let entry = Entry {
        index,
        data: vec![7; bytes].into(),
        ..Entry::default()
    };
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppend);
    message.set_entries(vec![entry].into());
    GroupMessage { group, message }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_arrive_whole_and_in_order() {
    let (mut one, mut two) = pair().await;
    one.send_heartbeat(two.id);
    two.await_messages(1).await;
    const COUNT: u64 = 3_000;

    for index in 0..COUNT {
        let bytes = (index as usize * 37) % 20_000;
        one.peers
            .send(two.id, Lane::Bulk, append(5, index, bytes))
            .expect("the queue is not full");
        if index % 10 == 0 {
            one.peers.flush();
        }
    }

    one.peers.flush();
    let received = two.await_messages(COUNT as usize).await;
    let indexes: Vec<u64> = received
        .iter()
        .map(|m| m.message.entries[0].index)
        .collect();
    assert_eq!(indexes, (0..COUNT).collect::<Vec<_>>());

    let lens_fit = received.iter().all(|received| {
        let entry = &received.message.entries[0];
        entry.data.len() == (entry.index as usize * 37) % 20_000
    });
    assert!(lens_fit);

    // Pings keep going in both directions, so round trips are measured.
    assert!(one.metrics.peer.round_trip.at(PeerNode(2)).count() > 0);
    assert_eq!(one.metrics.peer.breaker.at(PeerNode(2)).get(), 0);
}

fn cluster_history(cluster_id: &str, history: u8) -> ClusterHistory {
    ClusterHistory {
        cluster_id: cluster_id.into(),
        history_id: HistoryId([history; 16]),
    }
}

/// Forwards one direction of a connection, and lets `edit` see a hello from its newest version on.
async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, edit: impl Fn(&mut [u8])) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(len @ 1..) = from.read(&mut buffer).await {
        if let Some(at) = buffer[..len].windows(4).position(|bytes| bytes == b"CHRK") {
            edit(&mut buffer[at + 6..len]);
        }
        if to.write_all(&buffer[..len]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_group_keeps_its_order_on_several_bulk_lanes() {
    const GROUPS: u64 = 32;
    const APPENDS: u64 = 50;

    let limits = Limits {
        bulk_lanes: 4,
        ..Limits::default()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::start_on(1, Some("c"), listener, limits);
    let mut two = Node::start(2, Some("c")).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer_address = proxy.local_addr().unwrap().to_string();
    let (opened, lanes) = watch::channel(BTreeSet::new());
    let target = two.address;
    tokio::spawn(async move {
        while let Ok((dialer, _)) = proxy.accept().await {
            let (requests, to_dialer) = dialer.into_split();
            let (responses, to_target) = TcpStream::connect(target).await.unwrap().into_split();
            let opened = opened.clone();
            let record =
                move |hello: &mut [u8]| opened.send_modify(|lanes| _ = lanes.insert(hello[2]));
            tokio::spawn(forward(requests, to_target, record));
            tokio::spawn(forward(responses, to_dialer, |_| {}));
        }
    });
    one.peers.set_members(vec![Member {
        node: two.id,
        peer_address,
    }]);
    one.await_alive().await;

    for index in 0..APPENDS {
        for group in 0..GROUPS {
            let message = append(group, index, (index * group * 7) as usize);
            one.peers.send(two.id, Lane::Bulk, message).unwrap();
        }
        one.peers.flush();
    }

    let mut indexes = BTreeMap::<u64, Vec<u64>>::new();
    for received in two.await_messages((GROUPS * APPENDS) as usize).await {
        let index = received.message.entries[0].index;
        indexes.entry(received.group).or_default().push(index);
    }

    let in_order = Vec::from_iter(0..APPENDS);
    assert!(indexes.values().all(|indexes| *indexes == in_order));
    assert_eq!(*lanes.borrow(), BTreeSet::from([0, 1, 2, 3, 4]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_in_another_zone_has_its_own_failure_timeout() {
    let hour = Duration::from_secs(3_600);
    let limits = Limits {
        connect_timeout: hour,
        remote_failure_timeout: Some(hour),
        ..Limits::default()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::start_on(1, Some("c"), listener, limits);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let member = |id| Member {
        node: NodeId(id),
        peer_address: silent.local_addr().unwrap().to_string(),
    };
    one.peers.set_remote_nodes([NodeId(2)].into());

    // The second near node is added only when a whole local timeout has passed for the remote one.
    for near in [3, 4] {
        one.peers.set_members((2..=near).map(member).collect());
        let Received::Liveness(Liveness::Suspect { node, .. }) = one.next().await else {
            panic!("no node responds");
        };
        assert_eq!(node, NodeId(near));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_larger_than_a_lane_goes_alone() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let limits = Limits {
        lane_bytes: 1 << 20,
        ..Limits::default()
    };
    let mut one = Node::start_on(1, None, listener, limits);
    let mut two = Node::start(2, None).await;
    connect_nodes(&one, &two);
    two.await_alive().await;
    one.await_alive().await;
    one.send_heartbeat(two.id);
    two.await_messages(1).await;
    one.peers
        .send(two.id, Lane::Bulk, append(5, 1, 5 << 20))
        .expect("an empty lane");

    let rejected = one.peers.send(two.id, Lane::Bulk, append(5, 2, 1 << 20));
    one.peers.flush();
    let received = two.await_messages(1).await;
    assert_eq!(received[0].message.entries[0].data.len(), 5 << 20);

    // The first one may have left before the second one came.
    assert!(matches!(rejected, Ok(()) | Err(SendError::QueueFull)));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_succeed_are_rejected_or_time_out() {
    let (one, two) = pair().await;
    let call = |request: &'static [u8], deadline| one.peers.call(two.id, request.into(), deadline);
    assert_eq!(call(b"echo", TIMEOUT).await, Ok("echo".into()));
    let rejected = CallError::Rejected("not for node 1".into());
    assert_eq!(call(b"reject", TIMEOUT).await, Err(rejected));

    let late = call(b"never", Duration::from_millis(20)).await;
    assert_eq!(late, Err(CallError::TimedOut));
    let non_member = one
        .peers
        .call(NodeId(9), "echo".into(), Duration::from_millis(20));
    assert_eq!(non_member.await, Err(CallError::Unreachable));

    let many = (0..500).map(|_| call(b"echo", TIMEOUT));
    let responses = futures_util::future::join_all(many).await;
    assert!(responses.iter().all(Result::is_ok));
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_a_cluster_report_their_identity() {
    let one = Node::start(1, None).await;
    let two = Node::start(2, None).await;
    connect_nodes(&one, &two);
    let hello = one.peers.hello(two.id, TIMEOUT).await.expect("a response");
    assert_eq!((hello.node, hello.cluster), (two.id, None));
    two.cluster_identity
        .send_modify(|cluster_identity| cluster_identity.cluster = Some(cluster_history("c", 1)));
    let hello = one.peers.hello(two.id, TIMEOUT).await.expect("a response");
    assert_eq!(hello.cluster, Some(cluster_history("c", 1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_is_suspected_at_once_and_its_breaker_opens() {
    let (mut one, two) = pair().await;
    let waiting = {
        let peers = one.peers.clone();
        let to = two.id;
        tokio::spawn(async move { peers.call(to, "never".into(), TIMEOUT).await })
    };
    let to = two.id;
    let address = two.stop().await;
    one.await_suspect().await;
    assert_eq!(waiting.await.unwrap(), Err(CallError::Unreachable));

    let start = Instant::now();
    let rejected = one.peers.send(to, Lane::Control, heartbeat(1));
    assert_eq!(rejected, Err(SendError::BreakerOpen));
    assert_eq!(
        one.peers.call(to, "echo".into(), TIMEOUT).await,
        Err(CallError::Open)
    );
    assert!(
        start.elapsed() < TIMEOUT / 2,
        "an open breaker does not wait"
    );
    assert!(one.metrics.peer.breaker.at(PeerNode(2)).get() > 0);

    // The node comes back as a new process and is reconnected automatically.
    let listener = TcpListener::bind(address).await.unwrap();
    let mut two = Node::start_on(2, Some("c"), listener, Limits::default());
    connect_nodes(&one, &two);
    one.await_alive().await;
    one.send_heartbeat(to);
    two.await_messages(1).await;
    assert_eq!(one.metrics.peer.breaker.at(PeerNode(2)).get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_node_gets_no_records_until_its_queue_is_half_empty() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let limits = Limits {
        lane_bytes: 1 << 20,
        ..Limits::default()
    };
    let mut one = Node::start_on(1, Some("c"), listener, limits);
    let mut two = Node::start(2, Some("c")).await;
    connect_nodes(&one, &two);
    one.await_alive().await;
    one.send_heartbeat(two.id);
    two.await_messages(1).await;

    two.is_stuck.store(true, Ordering::Relaxed);
    let mut taken = 0;
    let mut offer = |sender: &mut Node| {
        let outcome = sender
            .peers
            .send(two.id, Lane::Bulk, append(5, taken, 64 << 10));
        sender.peers.flush();
        taken += u64::from(outcome.is_ok());
        outcome
    };
    until(|| offer(&mut one) == Err(SendError::BreakerOpen)).await;
    assert!(one.metrics.peer.breaker.at(PeerNode(2)).get() > 0);
    // Votes and heartbeats still get through.
    one.send_heartbeat(two.id);
    assert_eq!(
        one.peers.call(two.id, "echo".into(), TIMEOUT).await,
        Ok("echo".into())
    );

    two.is_stuck.store(false, Ordering::Relaxed);
    until(|| offer(&mut one).is_ok()).await;
    assert_eq!(one.metrics.peer.breaker.at(PeerNode(2)).get(), 0);
    let received = two.await_messages(taken as usize + 1).await;
    let indexes = received
        .iter()
        .filter_map(|received| Some(received.message.entries.first()?.index));
    assert_eq!(indexes.collect::<Vec<_>>(), (0..taken).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_accepts_but_never_responds_is_suspected() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::start(1, Some("c")).await;
    one.peers.set_members(vec![Member {
        node: NodeId(2),
        peer_address: silent.local_addr().unwrap().to_string(),
    }]);
    one.await_suspect().await;
    let rejected = one.peers.send(NodeId(2), Lane::Bulk, append(1, 1, 10));
    assert_eq!(rejected, Err(SendError::BreakerOpen));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_wal_is_reported_to_peers() {
    let (mut one, two) = pair().await;
    two.wal_ok.store(false, Ordering::Relaxed);
    one.await_suspect().await;
    two.wal_ok.store(true, Ordering::Relaxed);
    one.await_alive().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clusters_never_mix() {
    let mut one = Node::start(1, Some("ours")).await;
    let mut two = Node::start(2, Some("theirs")).await;
    connect_nodes(&one, &two);
    one.await_suspect().await;
    two.await_suspect().await;
    let rejected = one.peers.send(two.id, Lane::Control, heartbeat(1));
    assert_eq!(rejected, Err(SendError::BreakerOpen));
    assert_eq!(one.metrics.peer.received.at(PeerNode(2)).get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_of_another_cluster_is_reported_until_it_is_corrected() {
    let one = Node::start(1, Some("ours")).await;
    let four = Node::start(4, Some("theirs")).await;
    four.peers.set_members(vec![one.member()]);
    until(|| !one.peers.foreign_nodes().is_empty()).await;

    four.cluster_identity.send_modify(|cluster_identity| {
        cluster_identity.cluster = Some(cluster_history("ours", 1));
    });
    until(|| !one.peers.calling_members().is_empty()).await;
    until(|| one.peers.foreign_nodes().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_bootstrap_different_clusters_disconnect() {
    let mut one = Node::start(1, None).await;
    let mut two = Node::start(2, None).await;
    connect_nodes(&one, &two);
    one.await_alive().await;
    two.await_alive().await;
    one.cluster_identity
        .send_modify(|cluster_identity| cluster_identity.cluster = Some(cluster_history("a", 1)));
    two.cluster_identity
        .send_modify(|cluster_identity| cluster_identity.cluster = Some(cluster_history("b", 1)));
    one.await_suspect().await;
    two.await_suspect().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_address_is_noticed() {
    let mut one = Node::start(1, None).await;
    let three = Node::start(3, None).await;
    one.peers.set_members(vec![Member {
        node: NodeId(2),
        peer_address: three.address.to_string(),
    }]);
    one.await_suspect().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_is_unknown() {
    let (mut one, two) = pair().await;
    one.peers.set_members(Vec::new());
    until(|| one.peers.send(two.id, Lane::Control, heartbeat(1)) == Err(SendError::NotMember))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_closes_the_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let limits = Limits {
        handshake_timeout: Duration::from_secs(1),
        ..Limits::default()
    };
    let one = Node::start_on(1, None, listener, limits);
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 64], b""] {
        let mut tcp = TcpStream::connect(one.address).await.unwrap();
        tcp.write_all(bytes).await.unwrap();
        let mut response = Vec::new();
        // A reset also counts as a close.
        let _ = timeout(TIMEOUT, tcp.read_to_end(&mut response))
            .await
            .expect("in time");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_lock_a_member_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // The idle connections outlast the test, as if they kept reconnecting.
    let limits = Limits {
        handshake_timeout: Duration::from_secs(3_600),
        connections: 8,
        ..Limits::default()
    };
    let mut two = Node::start_on(2, Some("c"), listener, limits);
    let mut idle_clients = Vec::new();
    for _ in 0..2 * limits.connections {
        idle_clients.push(TcpStream::connect(two.address).await.unwrap());
    }

    let mut one = Node::start(1, Some("c")).await;
    connect_nodes(&one, &two);
    one.await_alive().await;
    one.send_heartbeat(two.id);
    two.await_messages(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_from_one_address_evicts_only_itself() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let limits = Limits {
        handshake_timeout: Duration::from_secs(3_600),
        connections: 8,
        ..Limits::default()
    };
    let node = Node::start_on(1, Some("c"), listener, limits);
    let mut slow = TcpStream::connect(node.address).await.unwrap();
    let mut flood = Vec::new();
    for _ in 0..2 * limits.connections {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        flood.push(socket.connect(node.address).await.unwrap());
    }

    let evicted = timeout(TIMEOUT, flood[limits.connections].read_u8()).await;
    assert!(evicted.expect("in time").is_err());
    slow.write_all(b"PRI").await.unwrap();
    slow.read_u8().await.expect("the settings of HTTP/2");
}

#[test]
fn the_dial_timeout_grows_only_after_the_peer_is_suspected() {
    let limits = Limits::default();
    let seconds =
        [0, 1, 2, 3, 4, 5, u32::MAX].map(|failures| limits.dial_timeout(failures).as_secs());
    assert_eq!(seconds, [1, 1, 2, 4, 8, 10, 10]);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_connect_although_every_handshake_outlasts_the_connect_timeout() {
    let limits = Limits {
        connect_timeout: Duration::from_millis(200),
        ..Limits::default()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::start_on(1, Some("c"), listener, limits);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let two = Node::start_on(2, Some("c"), listener, limits);

    // Both nodes have their TCP connection at once, and then wait for the first bytes.
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer_address = proxy.local_addr().unwrap().to_string();
    let target = two.address;
    let delay = limits.connect_timeout * 3;
    tokio::spawn(async move {
        while let Ok((dialer, _)) = proxy.accept().await {
            let (requests, to_dialer) = dialer.into_split();
            let (responses, to_target) = TcpStream::connect(target).await.unwrap().into_split();
            tokio::spawn(forward(responses, to_dialer, |_| {}));
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                forward(requests, to_target, |_| {}).await;
            });
        }
    });

    one.peers.set_members(vec![Member {
        node: two.id,
        peer_address,
    }]);
    one.await_alive().await;
}

//! The I/O half of the transport: accepts connections from other nodes and keeps a link to each member.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::election::{is_better_disk, is_fast_disk};
use chronik_core::ids::NodeId;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::{AbortHandle, Id, JoinSet};
use tracing::error;

use super::foreign::ForeignPeers;
use super::frame::{Condition, Hello, NodeHeartbeat, NodeIdentity};
use super::link::{self, Link};
use super::peers::Peers;
use super::resolver::Resolver;
use super::streams::IncomingStreams;
use super::{Inbox, Member, Options, Refusals, serve};
use crate::accept::{Connections, WhenFull};
use crate::telemetry::metrics::Listener;

/// All peers by node id.
pub(super) type Links = BTreeMap<NodeId, Arc<Link>>;

/// The I/O half of the transport. It does nothing until it is run.
pub struct Transport {
    options: Options,
    members: watch::Receiver<Vec<Member>>,
    remote_nodes: watch::Receiver<BTreeSet<NodeId>>,
    links: watch::Sender<Arc<Links>>,
    resolver: Resolver,
    streams: Arc<IncomingStreams>,
    foreign: Arc<ForeignPeers>,
}

/// What all tasks of the transport use.
pub(super) struct Shared {
    options: Options,
    inbox: Arc<dyn Inbox>,
    links: watch::Receiver<Arc<Links>>,
    remote_nodes: watch::Receiver<BTreeSet<NodeId>>,
    started: Instant,
    refusals: Refusals,
    resolver: Resolver,
    streams: Arc<IncomingStreams>,
    foreign: Arc<ForeignPeers>,
}

pub(super) fn new(options: Options) -> (Peers, Transport) {
    let members = watch::Sender::new(Vec::new());
    let links = watch::Sender::new(Arc::default());
    let remote_nodes = watch::Sender::new(BTreeSet::new());
    let resolver = Resolver::new();
    let transport = Transport {
        resolver: resolver.clone(),
        remote_nodes: remote_nodes.subscribe(),
        members: members.subscribe(),
        links: links.clone(),
        streams: Arc::default(),
        foreign: Arc::new(ForeignPeers::new(&options.limits)),
        options,
    };
    let peers = Peers::new(
        members,
        remote_nodes,
        links.subscribe(),
        resolver,
        transport.streams.clone(),
        transport.foreign.clone(),
        &transport.options,
    );
    (peers, transport)
}

impl Transport {
    /// Accepts and connects until `stopping` is set.
    pub async fn run(
        self,
        listener: TcpListener,
        inbox: Arc<dyn Inbox>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let shared = Arc::new(Shared {
            refusals: Refusals::new(self.options.metrics.clone()),
            options: self.options,
            inbox,
            links: self.links.subscribe(),
            remote_nodes: self.remote_nodes,
            resolver: self.resolver,
            started: Instant::now(),
            streams: self.streams,
            foreign: self.foreign,
        });

        let mut manager = LinkManager {
            shared: shared.clone(),
            links: self.links,
            running: HashMap::new(),
            tasks: JoinSet::new(),
        };

        tokio::select! {
            () = accept(shared, listener) => {}
            () = manager.follow_members(self.members) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
        manager.set(Vec::new());
    }
}

impl Shared {
    pub(super) fn options(&self) -> &Options {
        &self.options
    }

    /// Time without a heartbeat after which this node is suspected.
    pub(super) fn failure_timeout(&self, node: NodeId) -> Duration {
        if let Some(timeout) = self.options.limits.remote_failure_timeout
            && self.remote_nodes.borrow().contains(&node)
        {
            return timeout;
        }
        self.options.failure_timeout
    }

    pub(super) fn inbox(&self) -> &dyn Inbox {
        &*self.inbox
    }

    pub(super) fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    pub(super) fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    pub(super) fn foreign(&self) -> &ForeignPeers {
        &self.foreign
    }

    pub(super) fn identity(&self) -> NodeIdentity {
        let cluster_identity = self.options.cluster_identity.borrow().clone();
        NodeIdentity {
            node: self.options.node,
            cluster: cluster_identity.cluster,
            incarnation: cluster_identity.incarnation,
            boot: self.options.boot,
            bootstrap_directories: cluster_identity.bootstrap_directories,
        }
    }

    pub(super) fn heartbeat(&self, echo: u64) -> NodeHeartbeat {
        let condition = (self.options.condition)();
        let latency = self.inbox.disk_latency();
        let is_fast = is_fast_disk(latency, self.options.failure_timeout);
        let disk_latency = if is_fast || !self.inbox.may_report_disk_latency() {
            None
        } else {
            Some(latency)
        };

        NodeHeartbeat {
            echo,
            condition,
            disk_latency,
            report: self.inbox.own_report(),
            identity: self.identity(),
        }
    }

    /// Records what a member's heartbeat says about its disk, and returns the condition for the failure detector.
    ///
    /// A late fsync counts as a failure only if this node's disk is better. So nodes whose disks are all slow do not suspect
    /// each other.
    pub(super) fn assess_heartbeat(&self, link: &Link, heartbeat: &NodeHeartbeat) -> Condition {
        let timeout = self.options.failure_timeout;
        let is_late = heartbeat.condition == Condition::WalStalled;
        let mut latency = heartbeat.disk_latency.unwrap_or_default();
        if is_late {
            // Below feature level 2, this is all that a heartbeat tells.
            latency = latency.max(timeout);
        }
        link.set_disk_latency(latency);

        if is_late && !is_better_disk(self.inbox.disk_latency(), latency, timeout) {
            Condition::Healthy
        } else {
            heartbeat.condition
        }
    }

    /// Microseconds since this transport started.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    pub(super) fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.links.borrow().get(&node).cloned()
    }

    /// The link to a sender, unless the sender is a stranger, which may claim a member's id.
    pub(super) fn member_link(&self, sender: &NodeIdentity) -> Option<Arc<Link>> {
        let link = self.link(sender.node)?;
        let belongs = sender.belongs_with(&self.identity(), link.dialed_boot());
        if belongs { Some(link) } else { None }
    }

    /// Registers an incoming stream of this peer. The returned receiver is notified when another stream replaces it.
    pub(super) fn begin_stream(&self, hello: &Hello) -> oneshot::Receiver<()> {
        let is_member = self.member_link(&hello.identity).is_some();
        self.streams.begin(hello, is_member)
    }
}

/// Creates links for added members and closes those of removed members.
struct LinkManager {
    shared: Arc<Shared>,
    links: watch::Sender<Arc<Links>>,
    running: HashMap<NodeId, AbortHandle>,
    tasks: JoinSet<()>,
}

impl LinkManager {
    async fn follow_members(&mut self, mut members: watch::Receiver<Vec<Member>>) {
        loop {
            let wanted = members.borrow_and_update().clone();
            self.set(wanted);
            tokio::select! {
                changed = members.changed() => if changed.is_err() {
                    // All sending handles were dropped.
                    return;
                },
                Some(ended) = self.tasks.join_next_with_id() => self.ended(ended),
            }
        }
    }

    fn set(&mut self, mut wanted: Vec<Member>) {
        wanted.retain(|member| member.node != self.shared.options.node);
        let mut links = Links::clone(&self.links.borrow());
        links.retain(|node, link| {
            let stays = wanted.contains(link.member()) && self.running.contains_key(node);
            if !stays {
                if let Some(task) = self.running.remove(node) {
                    task.abort();
                }
                link.close(&self.shared);
            }
            stays
        });
        wanted.retain(|member| !links.contains_key(&member.node));

        for member in wanted {
            let node = member.node;
            let (link, signals) = Link::new(member, &self.shared.options.limits);
            links.insert(node, link.clone());
            let task = self
                .tasks
                .spawn(link::run(self.shared.clone(), link, signals));
            self.running.insert(node, task);
        }

        self.links.send_replace(Arc::new(links));
    }

    /// A link's task never ends by itself.
    fn ended(&mut self, ended: Result<(Id, ()), tokio::task::JoinError>) {
        if let Err(error) = ended
            && !error.is_cancelled()
        {
            error!(%error, "the task of a peer link failed; restarting it");
            self.running.retain(|_, task| task.id() != error.id());
        }
    }
}

/// Connections that are not a member's stream are evicted for new ones, so unknown clients cannot lock a member out.
async fn accept(shared: Arc<Shared>, listener: TcpListener) {
    let cap = shared.options.limits.connections;
    let metrics = shared.options.metrics.clone();
    let mut connections = Connections::new(Listener::Peer, cap, WhenFull::EvictAny, metrics);
    let serve = |tcp, address, activity| serve::connection(shared.clone(), tcp, address, activity);
    connections.accept(listener, serve).await;
}

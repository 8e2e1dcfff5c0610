//! Carries the messages of [`chronik_core::membership::witness`]: tells the peers how far this node's log is durable, asks
//! them what they heard before this start, and keeps the node from voting until that has been checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::feature::Feature;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::membership::fencing::LostEntries;
use chronik_core::membership::witness::{Committed, Evidence, Exchange, Memory, Position, Witness};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;
use tracing::warn;

use crate::broker::Broker;
use crate::peer::{GroupMessage, Origin, Peers};
use crate::rpc::{Reply, Request};
use crate::shard::{Health, ShardRouter};
use crate::storage::data_dir::DataDir;

/// How often a position that has changed is told, and a peer that has not answered is asked again.
const TELL_INTERVAL: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The response of a node that has no cluster yet, or does not know the sender.
const NOTHING_KNOWN: Exchange = Exchange {
    own: None,
    start_lsn: 0,
    yours: Vec::new(),
    has_gone_on: false,
};

/// The node's one [`Witness`], shared by the task that asks the peers and the handler of their requests.
pub(crate) struct SharedWitness {
    state: Mutex<State>,
    /// Wakes the task when a peer has come up or has said something.
    changed: Notify,
    /// Where the log ended when this process started.
    start_lsn: u64,
    durable_lsn: Arc<AtomicU64>,
    broker: Broker,
    shard: ShardRouter,
    peers: Peers,
    health: watch::Receiver<Health>,
}

#[derive(Default)]
struct State {
    /// `None` until the node belongs to a cluster.
    witness: Option<Witness<Instant>>,
    /// The process that responds at the address of each peer.
    boots: BTreeMap<NodeId, u64>,
    /// The peers that have come up since the task last looked.
    returned: BTreeSet<NodeId>,
}

/// How one contact with a peer has ended.
struct Contact {
    peer: NodeId,
    /// The position that the peer has received; `None` if it has not responded.
    told: Option<u64>,
}

impl SharedWitness {
    pub(crate) fn new(
        start_lsn: u64,
        durable_lsn: Arc<AtomicU64>,
        broker: Broker,
        shard: ShardRouter,
        peers: Peers,
        health: watch::Receiver<Health>,
    ) -> SharedWitness {
        SharedWitness {
            state: Mutex::default(),
            changed: Notify::new(),
            start_lsn,
            durable_lsn,
            broker,
            shard,
            peers,
            health,
        }
    }

    /// Begins to take part, unless it does already. With a `wait`, the node takes no Raft messages until its peers have
    /// answered.
    pub(crate) fn begin(&self, incarnation: u64, stored: Memory, wait: Option<Duration>) {
        let start = Position {
            incarnation,
            lsn: self.start_lsn,
        };
        self.lock()
            .witness
            .get_or_insert_with(|| Witness::new(start, stored, wait, Instant::now()));
    }

    /// Drops the Raft messages of a peer that the local replicas must not take.
    pub(crate) fn filter_messages(&self, peer: NodeId, messages: &mut Vec<GroupMessage>) {
        if self.with(|witness| witness.accepts_messages_from(peer)) == Some(false) {
            messages.clear();
        }

        let lost = self.health.borrow().lost_entries;
        if lost.is_some_and(LostEntries::makes_group_ids_ambiguous) {
            messages.retain(|message| GroupUid(message.group) == GroupUid::META);
        }
    }

    /// What a stopping node leaves for its next process, if it belongs to a cluster.
    pub(crate) fn final_memory(&self) -> Option<Memory> {
        self.with(|witness| witness.final_memory())
    }

    /// Takes the failure detector's report that this process of a peer responds.
    pub(crate) fn on_peer_alive(&self, peer: NodeId, boot: u64) {
        let mut state = self.lock();
        state.boots.insert(peer, boot);
        state.returned.insert(peer);
        self.changed.notify_one();
    }

    /// Responds to the process `boot` of another node.
    pub(crate) fn respond(&self, origin: Origin, boot: u64, mut exchange: Exchange) -> Exchange {
        let peer = origin.node;
        if self
            .broker
            .incarnations()
            .is_removed(peer, origin.incarnation)
        {
            return NOTHING_KNOWN;
        }

        self.changed.notify_one();
        if !origin.is_member {
            let catalog = &self.broker.view().catalog;
            self.with(|witness| witness.receive_from_unknown(peer, &exchange, catalog));
            return NOTHING_KNOWN;
        }

        // A second process that was started from a copy of the peer's directory does not speak for the peer's log.
        if self.lock().boots.get(&peer) != Some(&boot) {
            exchange.own = None;
        }
        self.receive(peer, &exchange);
        self.compose(peer)
    }

    /// Returns the commit indexes of the local replicas of these groups.
    pub(crate) async fn list_commits(&self, groups: Vec<GroupUid>) -> Option<Vec<Committed>> {
        let groups = BTreeSet::from_iter(groups);
        let ends = self.shard.log_ends().await?;
        let commits = ends.into_iter().map(|end| end.committed);
        Some(Vec::from_iter(
            commits.filter(|commit| groups.contains(&commit.group)),
        ))
    }

    /// Keeps in contact with the peers, and returns if the data directory turns out to be an older copy.
    ///
    /// `is_enabled` says that the data directory has recorded a feature level that allows these requests.
    pub(crate) async fn run(&self, data_dir: &Arc<DataDir>, is_enabled: bool) -> Evidence {
        let sole_voters = self.read_sole_voters().await.unwrap_or_default();
        let mut ticks = tokio::time::interval(TELL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut contacts = FuturesUnordered::new();
        let mut in_contact = BTreeSet::new();
        let mut told = BTreeMap::new();
        let mut has_released = false;

        loop {
            let mut due = BTreeSet::new();
            tokio::select! {
                _ = ticks.tick() => due = self.find_due_peers(&told),
                () = self.changed.notified() => {}
                Some(Contact { peer, told: lsn }) = contacts.next() => {
                    in_contact.remove(&peer);
                    match lsn {
                        Some(lsn) => _ = told.insert(peer, lsn),
                        None => _ = self.with(|witness| witness.on_unreachable(peer)),
                    }
                }
            }

            // A peer that comes up during a contact stays listed, because that contact may be with its previous process.
            self.lock().returned.retain(|peer| {
                let is_idle = !in_contact.contains(peer);
                if is_idle {
                    told.remove(peer);
                    due.insert(*peer);
                }
                !is_idle
            });
            let view = self.broker.view();
            let catalog = &view.catalog;
            if view.is_caught_up {
                self.with(|witness| witness.check_strangers(catalog));
            }
            if is_enabled || catalog.require(Feature::DirectoryChecks).is_ok() {
                for peer in due {
                    if in_contact.insert(peer) {
                        contacts.push(self.contact(peer, &sole_voters));
                    }
                }
            }

            let peers = self.list_peers();
            let has_recovered = self.has_recovered();
            self.with(|witness| witness.update(&peers, has_recovered, Instant::now()));
            if let Some(evidence) = self.with(|witness| witness.evidence()).flatten() {
                return evidence;
            }
            if !has_released && self.with(|witness| witness.may_lead_alone()) == Some(true) {
                has_released = self.shard.release_sole_voters().await;
            }

            let due = self.with(|witness| witness.take_due_memory(Instant::now()));
            if let Some(memory) = due.flatten()
                && store_memory(data_dir.clone(), memory).await
            {
                self.with(Witness::on_stored);
            }
        }
    }

    /// The transport follows the catalog a moment later, and also knows the nodes of the configuration.
    fn list_peers(&self) -> Vec<NodeId> {
        let mut peers = BTreeSet::from_iter(self.peers.members());
        peers.extend(self.broker.view().catalog.members());
        peers.remove(&self.broker.settings().node);
        Vec::from_iter(peers)
    }

    /// Returns the reachable peers that have not answered yet, or have not heard the present position.
    fn find_due_peers(&self, told: &BTreeMap<NodeId, u64>) -> BTreeSet<NodeId> {
        let lsn = self.durable_lsn.load(Ordering::Relaxed);
        let view = self.broker.view();
        let mut due = BTreeSet::new();
        for peer in self.list_peers() {
            if view.unreachable.contains_key(&peer) {
                self.with(|witness| witness.on_unreachable(peer));
            } else if told.get(&peer) != Some(&lsn) {
                due.insert(peer);
            }
        }
        due
    }

    async fn contact(&self, peer: NodeId, sole_voters: &BTreeMap<GroupUid, u64>) -> Contact {
        let exchanges = async {
            let mut told = self.exchange(peer).await?;
            if self.with(|witness| witness.needs_comparison(peer))? {
                self.compare_commits(peer, sole_voters).await?;
                self.changed.notify_one();
            }

            // The first request only asks what the peer has heard before.
            if told.own.is_none() {
                told = self.exchange(peer).await?;
            }
            Some(told.own?.lsn)
        };
        Contact {
            peer,
            told: exchanges.await,
        }
    }

    /// Returns what the peer was told, or `None` if it has not responded.
    async fn exchange(&self, peer: NodeId) -> Option<Exchange> {
        let exchange = self.compose(peer);
        let boot = self.broker.settings().boot;
        let request = Request::Positions {
            boot,
            exchange: exchange.clone(),
        };
        let Reply::Positions(response) = request.send(&self.peers, peer, CALL_TIMEOUT).await?
        else {
            return None;
        };

        self.receive(peer, &response);
        Some(exchange)
    }

    /// `sole_voters` has the last index of each group whose only voter this node was at its start.
    async fn compare_commits(
        &self,
        peer: NodeId,
        sole_voters: &BTreeMap<GroupUid, u64>,
    ) -> Option<()> {
        let mut commits = Vec::new();
        if !sole_voters.is_empty() {
            let request = Request::Commits(sole_voters.keys().copied().collect());
            let Reply::Commits(found) = request.send(&self.peers, peer, CALL_TIMEOUT).await? else {
                return None;
            };
            commits = found;
        }

        // This process may have appended those entries itself, so the logs are read again after the peer has answered.
        commits.retain(|commit| {
            let last_index = sole_voters.get(&commit.group);
            last_index.is_some_and(|last_index| commit.index > *last_index)
        });
        let mut current = BTreeMap::new();
        if !commits.is_empty() {
            current = self.read_sole_voters().await?;
        }

        let catalog = &self.broker.view().catalog;
        self.with(|witness| {
            witness.compare(peer, &commits, catalog, |group| {
                current.get(&group).copied()
            })
        })
    }

    /// Returns the last index of each group whose only voter is on this node.
    async fn read_sole_voters(&self) -> Option<BTreeMap<GroupUid, u64>> {
        let ends = self.shard.log_ends().await?;
        let sole = ends.into_iter().filter(|end| end.is_sole_voter);
        Some(BTreeMap::from_iter(
            sole.map(|end| (end.committed.group, end.last_index)),
        ))
    }

    fn compose(&self, peer: NodeId) -> Exchange {
        let lsn = self.durable_lsn.load(Ordering::Relaxed);
        self.with(|witness| witness.compose(peer, lsn))
            .unwrap_or(NOTHING_KNOWN)
    }

    fn receive(&self, peer: NodeId, exchange: &Exchange) {
        let has_recovered = self.has_recovered();
        self.with(|witness| witness.receive(peer, exchange, has_recovered));
    }

    fn has_recovered(&self) -> bool {
        let health = self.health.borrow().clone();
        health.not_ready.is_none()
            && !health.has_leaderless_replica
            && self.broker.view().catalog.meta_voters.len() > 1
    }

    fn with<T>(&self, access: impl FnOnce(&mut Witness<Instant>) -> T) -> Option<T> {
        self.lock().witness.as_mut().map(access)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the memory is durable. A failure leaves older positions in the file, which accuse no peer wrongly.
pub(crate) async fn store_memory(data_dir: Arc<DataDir>, memory: Memory) -> bool {
    let written = tokio::task::spawn_blocking(move || data_dir.write_peer_positions(&memory));
    let result = written.await.expect("writing does not panic");
    if let Err(error) = &result {
        warn!(%error, "cannot store the log positions of the other nodes");
    }
    result.is_ok()
}

//! This node's part in the cut of a backup; `chronik_core::tier::backup::Sequencer` has the rules.
//!
//! The metadata leader runs the sequencer, and has all nodes *join* the cut. Until a node has learned that the cut is
//! taken, each batch of commit markers costs it one request to that leader. A node that gets no response *leaves* the cut
//! and appends its markers anyway, so a backup never holds up a producer. The backup then takes another cut.
//!
//! None of this is stored.

mod local_cut;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::ids::{GroupUid, NodeId, TopicId};
use chronik_core::tier::backup::{Commit, Commits, Sequencer, Side};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::bucket::random;
use crate::peer::Peers;
use crate::rpc::{Reply, Request};
use crate::shard::{ShardRouter, TierEvent};
pub(crate) use local_cut::{Collected, LocalCut};

/// The longest that a marker waits for the sequencer, and for the shards.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest that DeleteRecords waits for the cut. An unreachable node delays every cut by [`JOIN_TIMEOUT`].
const MAX_DELETION_DELAY: Duration = Duration::from_secs(5);
const DELETION_RETRY: Duration = Duration::from_millis(100);
/// Frozen logs pin files, so a node asks this often whether they are still needed.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SILENCE: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Cuts {
    shared: Arc<Shared>,
}

struct Shared {
    node: NodeId,
    shard: ShardRouter,
    peers: Peers,
    /// Only on the metadata leader.
    sequencer: Mutex<Option<RunningSequencer>>,
    joined: watch::Sender<Option<Arc<LocalCut>>>,
}

struct RunningSequencer {
    cut: u64,
    sequencer: Sequencer,
}

/// A cut on the node that takes it. Dropping this ends the cut.
pub(crate) struct CutLease {
    cuts: Cuts,
    id: u64,
    members: BTreeSet<NodeId>,
}

impl Cuts {
    pub(super) fn new(node: NodeId, shard: ShardRouter, peers: Peers) -> Cuts {
        let shared = Shared {
            node,
            shard,
            peers,
            sequencer: Mutex::new(None),
            joined: watch::Sender::new(None),
        };
        Cuts {
            shared: Arc::new(shared),
        }
    }

    /// Starts a sequencer, and has those of the nodes join that respond.
    pub(crate) async fn begin(&self, nodes: Vec<NodeId>, excluded: Vec<TopicId>) -> CutLease {
        let id = random();
        *self.lock_sequencer() = Some(RunningSequencer {
            cut: id,
            sequencer: Sequencer::default(),
        });
        let mut lease = CutLease {
            cuts: self.clone(),
            id,
            members: BTreeSet::new(),
        };

        let mut invitations = Vec::new();
        for node in nodes {
            invitations.push(self.invite(node, id, excluded.clone()));
        }
        let joined = join_all(invitations).await;
        lease.members.extend(joined.into_iter().flatten());
        lease
    }

    /// A node takes part in one cut at a time, so it leaves an earlier one.
    pub(crate) fn join(&self, id: u64, sequencer: NodeId, excluded: Vec<TopicId>) {
        let cut = Arc::new(LocalCut::new(id, sequencer, excluded));
        if let Some(earlier) = self.shared.joined.send_replace(Some(cut)) {
            earlier.abandon();
        }
    }

    /// Asks this node's sequencer. Returns `None` if the cut has ended.
    pub(crate) fn place(&self, id: u64, commits: &[Commit]) -> Option<Side> {
        let mut guard = self.lock_sequencer();
        let running = guard.as_mut()?;
        if running.cut != id {
            return None;
        }
        Some(running.sequencer.place(commits))
    }

    /// Returns the cut that this node has joined.
    pub(crate) fn current(&self) -> Option<Arc<LocalCut>> {
        self.shared.joined.borrow().clone()
    }

    pub(crate) fn find(&self, id: u64) -> Option<Arc<LocalCut>> {
        self.current().filter(|cut| cut.id() == id)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<LocalCut>>> {
        self.shared.joined.subscribe()
    }

    /// Must precede the markers of these commits in these partitions. Returns `None` if the node has left the cut instead.
    pub(crate) async fn prepare_change(
        &self,
        cut: &LocalCut,
        groups: Vec<GroupUid>,
        commits: Vec<Commit>,
    ) -> Option<Side> {
        let side = if cut.is_taken() {
            Some(Side::After)
        } else {
            self.ask_sequencer(cut, commits).await.flatten()
        };

        let is_prepared = match side {
            Some(Side::Before) => true,
            Some(Side::After) => self.freeze(cut, groups).await,
            None => false,
        };
        if !is_prepared {
            self.leave(cut);
            return None;
        }
        side
    }

    /// Must precede a deletion of a partition's records, which it delays until the log is frozen.
    ///
    /// A client may delete its input as soon as its commit is acknowledged. The markers of that commit may still end up after
    /// the cut, and a restored cluster then needs the input again.
    pub(crate) async fn prepare_deletion(&self, cut: &LocalCut, group: GroupUid) {
        let started = Instant::now();
        while self.prepare_change(cut, vec![group], Vec::new()).await == Some(Side::Before) {
            if started.elapsed() >= MAX_DELETION_DELAY {
                break;
            }
            sleep(DELETION_RETRY).await;
        }
        cut.on_deletion(group);
    }

    /// Freezes those of the partitions that are not frozen yet. The caller knows that the cut is taken. Returns false if the
    /// shards are too busy; that harms the cut only if a marker follows.
    ///
    /// Of concurrent calls, the first result is kept. Every marker waits for a result, so none of them is in that one.
    pub(crate) async fn freeze(&self, cut: &LocalCut, groups: Vec<GroupUid>) -> bool {
        let groups = cut.begin_freezing(groups);
        if groups.is_empty() {
            return true;
        }

        let request = |reply| TierEvent::Freeze {
            groups: groups.clone(),
            excluded: cut.excluded(),
            reply,
        };
        let frozen = timeout(STEP_TIMEOUT, self.shared.shard.call_tiering(request)).await;
        let Ok(Some(shards)) = frozen else {
            return false;
        };
        cut.add_frozen(shards.into_iter().flatten());
        true
    }

    /// Stays in the cut until its backup has ended, or its sequencer has been silent for long.
    pub(crate) async fn follow(&self, cut: &LocalCut) {
        let mut heard_at = Instant::now();
        while heard_at.elapsed() < MAX_SILENCE {
            sleep(RENEW_INTERVAL).await;
            match self.ask_sequencer(cut, Vec::new()).await {
                Some(Some(_)) => heard_at = Instant::now(),
                Some(None) => break,
                None => {}
            }
        }
        self.leave(cut);
    }

    /// Returns the node if it has joined.
    async fn invite(&self, node: NodeId, id: u64, excluded: Vec<TopicId>) -> Option<NodeId> {
        if node == self.shared.node {
            self.join(id, node, excluded);
            return Some(node);
        }

        let request = Request::JoinCut { cut: id, excluded };
        match request.send(&self.shared.peers, node, JOIN_TIMEOUT).await {
            Some(Reply::Accepted) => Some(node),
            _ => None,
        }
    }

    /// Returns the result of [`Cuts::place`] on the sequencer's node, if that responds.
    async fn ask_sequencer(&self, cut: &LocalCut, commits: Vec<Commit>) -> Option<Option<Side>> {
        let node = cut.sequencer();
        if node == self.shared.node {
            return Some(self.place(cut.id(), &commits));
        }

        let request = Request::PlaceCommits {
            cut: cut.id(),
            commits,
        };
        match request.send(&self.shared.peers, node, STEP_TIMEOUT).await {
            Some(Reply::Side(side)) => Some(side),
            _ => None,
        }
    }

    fn leave(&self, cut: &LocalCut) {
        cut.abandon();
        self.shared.joined.send_if_modified(|joined| {
            let left = joined.take_if(|joined| joined.id() == cut.id());
            left.is_some()
        });
    }

    fn lock_sequencer(&self) -> MutexGuard<'_, Option<RunningSequencer>> {
        let sequencer = &self.shared.sequencer;
        sequencer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CutLease {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn has_joined(&self, node: NodeId) -> bool {
        self.members.contains(&node)
    }

    /// This is the instant of the cut. Returns the commits that the nodes have placed before it.
    pub(crate) fn take_cut(&self) -> Commits {
        let mut guard = self.cuts.lock_sequencer();
        let running = guard.as_mut().expect("a node creates one backup at a time");
        running.sequencer.take_cut()
    }
}

impl Drop for CutLease {
    fn drop(&mut self) {
        let id = self.id;
        self.cuts
            .lock_sequencer()
            .take_if(|running| running.cut == id);
    }
}

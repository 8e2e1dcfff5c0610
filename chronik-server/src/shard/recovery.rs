//! Starts a shard from the node's log: Raft groups are rebuilt from storage alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::catalog::Catalog;
use chronik_core::election::{self, Scheduler};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use chronik_core::partition::Restore;
use chronik_core::raft::eraftpb::{Entry, EntryType};
use chronik_core::raft::{
    HardState, Install, Members, RaftGroup, Settings as GroupSettings, Stored, Trim,
};
use chronik_core::wire::{Reader, WireError};
use chronik_fault::Planted;
use chronik_records::batch;
use chronik_wal::{RecoveredGroup, Row, Visitor, WalEvent};
use imbl::OrdMap;
use rustc_hash::FxHashMap;
use tokio::sync::{mpsc, watch};
use tracing::info;

use super::ShardRouter;
use super::catch_up::CatchUp;
use super::commit_notifier::CommitNotifier;
use super::compaction::Compaction;
use super::damage::DamagedReplicas;
use super::dropped::DroppedMessages;
use super::effects::CHANGES_MEMBERS;
use super::event::LogEvent;
use super::health::{Health, SyncWatch};
use super::history::History;
use super::leader_updates::{self, LeaderUpdates, NodeUpdate};
use super::maintenance::Maintenance;
use super::membership::ReplicaCreation;
use super::meta::{Meta, Proposals, decode_state};
use super::peers::{EarlyMessages, start_reading};
use super::read_index::ReadIndexQueue;
use super::readiness::Readiness;
use super::records::Records;
use super::replica::{Replica, State};
use super::restored_state::{RestoredState, RestoredStateError};
use super::shard::{Settings, Shard};
use super::snapshot_source::StateLog;
use crate::metadata::View;
use crate::peer::Peers;
use crate::storage::DirectoryId;
use crate::storage::snapshot::{Restored, RestoredError};
use crate::telemetry::metrics::Metrics;

/// Everything that a shard needs to start.
pub(crate) struct Start {
    pub(crate) log: chronik_wal::Options,
    pub(crate) planted: Planted,
    pub(crate) node: NodeId,
    /// Different for every start of the process.
    pub(crate) boot: u64,
    pub(crate) peers: Peers,
    pub(crate) sync_watch: Arc<SyncWatch>,
    pub(crate) tick: Duration,
    pub(crate) election_ticks: usize,
    pub(crate) heartbeat_ticks: usize,
    /// Failure timeout after which the other nodes suspect this one.
    pub(crate) suspect_after: Duration,
    pub(crate) lag_max: Duration,
    pub(crate) cache_bytes: usize,
    pub(crate) retention_interval: Duration,
    pub(crate) producer_id_expiration: Duration,
    pub(crate) compaction_interval: Duration,
    pub(crate) key_bytes: usize,
    pub(crate) min_insync_replicas: u32,
    pub(crate) snapshot_log_entries: u64,
    /// The snapshot that this node was restored from, if any.
    pub(crate) restored: Option<Restored>,
    pub(crate) metrics: Arc<Metrics>,
}

/// A node's identity in its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) replica: ReplicaId,
    /// How the local metadata replica is bootstrapped, unless it already exists.
    pub(crate) meta: MetaBootstrap,
    /// The cluster id to use if this node bootstraps the cluster.
    pub(crate) cluster_id: String,
}

/// How a node becomes a member of the metadata group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MetaBootstrap {
    /// The nodes bootstrap a cluster together, each in its first incarnation.
    Founded {
        founders: Vec<NodeId>,
        /// Data directories of other nodes that were empty at the time: those nodes are bootstrap voters even if they
        /// arrive late.
        seen: Vec<(NodeId, DirectoryId)>,
    },
    /// The cluster exists, and its leader sends the current state.
    Joined,
}

/// A running shard.
pub(crate) struct Started {
    pub(crate) shard: ShardRouter,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) reader: chronik_wal::Reader,
    /// Counts leader changes.
    pub(crate) leader_changes: watch::Receiver<u64>,
    /// Updates for other nodes about the groups that this node leads.
    pub(crate) updates: mpsc::Receiver<NodeUpdate>,
    pub(crate) health: watch::Receiver<Health>,
    pub(crate) thread: JoinHandle<()>,
    pub(crate) state_log: Arc<StateLog>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("the log cannot be opened")]
    Log(#[from] chronik_wal::OpenError),
    #[error("group {group} has a state that this version cannot read")]
    State {
        group: GroupUid,
        #[source]
        source: WireError,
    },
    #[error("the snapshot that the node was restored from cannot be used: restore it again")]
    Restored(#[source] RestoredError),
    #[error("the snapshot that the node was restored from cannot be used")]
    RestoredState(#[from] RestoredStateError),
    #[error("the shard thread cannot be started")]
    Thread(#[source] std::io::Error),
}

/// Capacity of the shard's inbox; a full inbox rejects requests.
const INBOX_EVENTS: usize = 16 * 1024;
/// Maximum number of update rounds queued for sending.
const NEWS_ROUNDS: usize = 8;
/// How long a replica must keep up before it rejoins the ISR.
const LAG_RETURN: Duration = Duration::from_secs(2);

/// Recovers the log and starts the shard's thread. Returns before groups have leaders.
pub(crate) fn start(start: Start) -> Result<Started, StartError> {
    let mut replay = Replay::default();
    let recovered = chronik_wal::open(start.log.clone(), &mut replay)?;
    info!(
        groups = recovered.groups.len(),
        direct_io = recovered.direct_io,
        torn_bytes = recovered.torn_bytes,
        "log recovered"
    );
    let settings = settings(&start);
    let readiness = Readiness::new(leaderless_after(&start));
    let groups = recovered.groups.clone();
    let seeds = seeds(&start, &groups, settings.max_batch_bytes)?;
    let state_log = Arc::new(StateLog::default());
    let (sender, inbox) = chronik_inbox::inbox(INBOX_EVENTS);
    let notices = sender.clone();
    let metrics = start.metrics.clone();
    let (writer, reader, index) = recovered.start(move |notice| {
        // Sending fails only after the shard has stopped, and then no caller is waiting.
        let _ = notices.send(LogEvent::Wal(notice).into());
    })?;
    let damage_reports = sender.clone();
    let reader = reader.on_damage(move |group, damage| {
        // Queued before the client gets its error, so a `health` that follows the error shows the damage.
        let _ = damage_reports.send(LogEvent::Wal(WalEvent::Damaged { group, damage }).into());
    });
    let fetches =
        start_reading(reader.clone(), sender.clone(), start.planted).map_err(StartError::Thread)?;
    let compaction = Compaction::new(
        (start.compaction_interval, start.key_bytes),
        reader.clone(),
        sender.clone(),
    );
    let compaction = compaction.map_err(StartError::Thread)?;
    let (view, view_receiver) = watch::channel(Arc::new(View::default()));
    let (leader_changes, leader_receiver) = watch::channel(0);
    let starting = Health {
        not_ready: Some(
            "the node is starting: it looks for the leaders of its partitions".to_owned(),
        ),
        ..Health::default()
    };
    let (health, health_receiver) = watch::channel(starting);
    let (news, news_receiver) = mpsc::channel(NEWS_ROUNDS);
    let mut shard = Shard {
        compaction,
        catch_up: CatchUp::default(),
        commits: CommitNotifier::default(),
        maintenance: Maintenance::new(start.tick, settings.retention_interval),
        elections: Scheduler::new(election::Settings::new(
            settings.node,
            settings.absence,
            settings.planted,
        )),
        settings,
        inbox,
        replicas: FxHashMap::default(),
        touched: Vec::new(),
        actions: Vec::new(),
        answers: Vec::new(),
        tasks: Vec::new(),
        writer,
        index,
        cache_order: Default::default(),
        cached_bytes: 0,
        proposals: Proposals::default(),
        handoff_reply: None,
        peers: start.peers,
        held: EarlyMessages::default(),
        confirming: ReadIndexQueue::default(),
        fetches,
        statuses: OrdMap::new(),
        view,
        leader_changes,
        health,
        leaderless_warning_due: None,
        sync_watch: start.sync_watch,
        unsynced: 0,
        gossip: LeaderUpdates::default(),
        history: History::default(),
        news,
        belong: None,
        seeds,
        state_log: state_log.clone(),
        readiness,
        dropped: DroppedMessages::default(),
        disk_full: false,
        record_budget: Default::default(),
        damaged: DamagedReplicas::default(),
        metrics: start.metrics,
    };
    for group in groups {
        shard.restore(group, &mut replay)?;
    }
    shard.step_elections(election::Event::Started);
    let thread = spawn(shard)?;
    Ok(Started {
        shard: ShardRouter::new(sender, metrics),
        view: view_receiver,
        reader,
        leader_changes: leader_receiver,
        updates: news_receiver,
        health: health_receiver,
        thread,
        state_log,
    })
}

/// Returns the initial state of groups that are not in the log: none, unless the node was restored and has not run
/// since.
fn seeds(start: &Start, groups: &[RecoveredGroup], most: u32) -> Result<RestoredState, StartError> {
    let Some(restored) = &start.restored else {
        return Ok(RestoredState::default());
    };
    if groups.iter().any(|group| group.uid == GroupUid::META.0) {
        restored.remove();
        return Ok(RestoredState::default());
    }
    let parts = restored.read().map_err(StartError::Restored)?;
    Ok(RestoredState::of(parts, most)?)
}

fn settings(start: &Start) -> Settings {
    let in_ticks = |time: Duration| {
        let ticks = time.as_millis() / start.tick.as_millis().max(1);
        u64::try_from(ticks).unwrap_or(u64::MAX).max(1)
    };
    Settings {
        node: start.node,
        boot: start.boot,
        election_ticks: start.election_ticks,
        heartbeat_ticks: start.heartbeat_ticks,
        absence: (start.tick * start.election_ticks as u32).min(start.suspect_after),
        lag_ticks: in_ticks(start.lag_max),
        lag_return_ticks: in_ticks(LAG_RETURN.min(start.lag_max)),
        cache_bytes: start.cache_bytes,
        retention_interval: start.retention_interval,
        producer_id_expiration: start.producer_id_expiration,
        min_insync_replicas: start.min_insync_replicas,
        snapshot_log_entries: start.snapshot_log_entries,
        max_batch_bytes: u32::try_from(start.log.segment_bytes / 2).unwrap_or(u32::MAX),
        planted: start.planted,
    }
}

/// Three election timeouts, and long enough for a leader on another node to have announced itself twice.
fn leaderless_after(start: &Start) -> Duration {
    let election_timeout = start.tick * start.election_ticks as u32;
    (3 * election_timeout).max(leader_updates::full_round_interval(start.tick) * 5 / 2)
}

/// Spawns the shard thread. It owns all groups, so a panic leaves no trustworthy state and aborts the process.
fn spawn(shard: Shard) -> Result<JoinHandle<()>, StartError> {
    let run = move || {
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| shard.run()));
        if ran.is_err() {
            std::process::abort();
        }
    };
    std::thread::Builder::new()
        .name("shard".to_owned())
        .spawn(run)
        .map_err(StartError::Thread)
}

impl Shard {
    /// Rebuilds a group that was found in the log.
    fn restore(
        &mut self,
        recovered: RecoveredGroup,
        replay: &mut Replay,
    ) -> Result<(), StartError> {
        let uid = GroupUid(recovered.uid);
        let replayed = replay.groups.remove(&recovered.uid);
        let settings = |replica| self.settings.of_group(uid, replica);
        let mut replica = rebuild(&recovered, replayed, settings)
            .map_err(|source| StartError::State { group: uid, source })?;
        replica.status = self.statuses.entry(uid).or_default().clone();
        self.readiness.add_replica(&mut replica);
        self.replicas.insert(uid, replica);
        // Apply the entries known to be committed before any replica is created from the catalog.
        if uid == GroupUid::META {
            self.touch(uid);
        }
        Ok(())
    }

    /// Sets the node's cluster identity, and creates the metadata replica if it does not exist yet.
    pub(super) fn belongs(&mut self, belong: Membership) {
        let replica = belong.replica;
        let founders = match &belong.meta {
            MetaBootstrap::Founded { founders, .. } => founders.clone(),
            MetaBootstrap::Joined => Vec::new(),
        };
        self.belong = Some(belong);
        if !self.replicas.contains_key(&GroupUid::META) {
            self.begin_seeded();
            let first_life = |node: &NodeId| ReplicaId::new(*node, 1);
            let birth = ReplicaCreation {
                topic: TopicId::ZERO,
                partition: 0,
                replica,
                voters: founders.iter().map(first_life).collect(),
            };
            self.begin_replica(GroupUid::META, &birth, founders);
            self.seeds = RestoredState::default();
        }
        // Apply the catalog before any request arrives. It is not older than any destruction record in the log; groups
        // that it does not list were created after it.
        self.host_everything();
        self.publish_view();
        self.announce_eligibility();
        self.check_readiness(GroupUid::META);
    }
}

/// The state replayed from the log after the checkpoint.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) groups: BTreeMap<u64, Result<Replayed, WireError>>,
}

/// One group's state as of the last replayed record.
pub(super) enum Replayed {
    Meta {
        stored: Box<Stored>,
        catalog: Box<Catalog>,
        applied: u64,
    },
    Records(Box<Restore>),
}

impl Visitor for Replay {
    fn checkpointed(&mut self, group: &RecoveredGroup) {
        if let Some(state) = &group.state {
            // An unreadable state is reported, with the group's name, when the group is rebuilt.
            let replayed = Replayed::decode(GroupUid(group.uid), state);
            self.groups.insert(group.uid, replayed);
        }
    }

    fn installed(&mut self, group: u64, _trim: chronik_wal::Trim, stored: &[u8]) {
        let replayed = self
            .groups
            .remove(&group)
            .unwrap_or_else(|| Ok(Replayed::joining(GroupUid(group))));
        let installed = replayed.and_then(|replayed| replayed.install(stored));
        self.groups.insert(group, installed);
    }

    fn destroyed(&mut self, group: u64) {
        self.groups.remove(&group);
    }

    fn entry(&mut self, group: u64, row: &Row, stored: &[u8]) -> Result<(), String> {
        let fresh = || Ok(Replayed::born(GroupUid(group)));
        match self.groups.entry(group).or_insert_with(fresh) {
            Ok(replayed) => replayed.entry(row, stored),
            // Reported when the group is rebuilt.
            Err(_) => Ok(()),
        }
    }
}

impl Replayed {
    /// A group whose voters are not known yet: they are taken from its creation record after the replay.
    fn born(group: GroupUid) -> Replayed {
        match group {
            GroupUid::META => Replayed::meta(Stored::new(Vec::new())),
            _ => Replayed::Records(Box::new(Restore::born(Vec::new()))),
        }
    }

    fn joining(group: GroupUid) -> Replayed {
        match group {
            GroupUid::META => Replayed::meta(Stored::empty()),
            _ => Replayed::Records(Box::new(Restore::joining())),
        }
    }

    fn meta(stored: Stored) -> Replayed {
        Replayed::Meta {
            applied: stored.applied.max(stored.trim.index),
            stored: Box::new(stored),
            catalog: Box::default(),
        }
    }

    /// Reads what `Replica::encode` wrote.
    pub(super) fn decode(group: GroupUid, state: &[u8]) -> Result<Replayed, WireError> {
        if group != GroupUid::META {
            return Ok(Replayed::Records(Box::new(Restore::decode(state)?)));
        }
        let mut input = Reader::new(state);
        let (applied, catalog) = decode_state(&mut input)?;
        let stored = Box::new(Stored::decode(&mut input)?);
        input.end()?;
        Ok(Replayed::Meta {
            stored,
            catalog: Box::new(catalog),
            applied,
        })
    }

    fn install(self, bytes: &[u8]) -> Result<Replayed, WireError> {
        let install = Install::decode(bytes)?;
        Ok(match self {
            Replayed::Meta { mut stored, .. } => {
                stored.install(&install);
                Replayed::Meta {
                    stored,
                    catalog: Box::new(Catalog::decode(&install.state)?),
                    applied: install.trim.index,
                }
            }
            Replayed::Records(mut restore) => {
                restore.install(&install)?;
                Replayed::Records(restore)
            }
        })
    }

    fn entry(&mut self, row: &Row, bytes: &[u8]) -> Result<(), String> {
        let mut entry = Entry {
            index: row.index,
            term: row.term,
            ..Entry::default()
        };
        if row.flags & CHANGES_MEMBERS != 0 {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
        }
        entry.data = Bytes::copy_from_slice(bytes);
        if row.term > i32::MAX as u64 {
            return Err(format!("term {} is too large", row.term));
        }
        match self {
            Replayed::Meta { stored, .. } => stored.unapplied_entry(&entry),
            Replayed::Records(restore) => {
                let has_place =
                    batch::each(super::records::batches_of(&entry).map_or(&[][..], |bytes| bytes))
                        .all(|batch| batch.is_ok());
                if !has_place {
                    return Err("an entry with half a batch".to_owned());
                }
                restore.entry(&entry);
            }
        }
        Ok(())
    }

    fn stored(&self) -> &Stored {
        match self {
            Replayed::Meta { stored, .. } => stored,
            Replayed::Records(restore) => restore.stored(),
        }
    }

    fn members(&mut self, as_of: u64, members: Members) {
        match self {
            Replayed::Meta { stored, .. } => stored.members(as_of, members),
            Replayed::Records(restore) => restore.members(as_of, members),
        }
    }

    fn hard_state(&mut self, hard_state: HardState) {
        match self {
            Replayed::Meta { stored, .. } => stored.hard_state = hard_state,
            Replayed::Records(restore) => restore.hard_state(hard_state),
        }
    }

    fn trim(&mut self, trim: Trim, offset: i64) {
        match self {
            Replayed::Meta { stored, .. } => stored.trim(trim),
            Replayed::Records(restore) => restore.trim(trim, offset),
        }
    }

    fn into_state(self, settings: &GroupSettings) -> State {
        match self {
            Replayed::Meta {
                stored,
                catalog,
                applied,
            } => {
                let group = RaftGroup::new(settings, *stored);
                State::Meta(Box::new(Meta::new(group, *catalog, applied)))
            }
            Replayed::Records(restore) => {
                State::Records(Box::new(Records::new(restore.into_replica(settings))))
            }
        }
    }
}

/// Rebuilds a replica. The state that the log stores beside the entries is applied last, because it is as of the newest
/// record.
pub(super) fn rebuild(
    recovered: &RecoveredGroup,
    replayed: Option<Result<Replayed, WireError>>,
    settings: impl Fn(ReplicaId) -> GroupSettings,
) -> Result<Replica, WireError> {
    let uid = GroupUid(recovered.uid);
    let birth = ReplicaCreation::decode(&recovered.create)?;
    let mut replayed = match replayed {
        Some(replayed) => replayed?,
        None if birth.voters.is_empty() => Replayed::joining(uid),
        None => Replayed::born(uid),
    };
    let stored = replayed.stored();
    if stored.members_as_of == 1 && stored.members == Members::default() {
        let voters = birth.voters.iter().map(|voter| voter.0).collect();
        replayed.members(1, Members::of_voters(voters));
    }
    if let Some(bytes) = &recovered.hard_state {
        replayed.hard_state(HardState::decode(bytes)?);
    }
    if let Some((as_of, bytes)) = &recovered.conf_state
        && *as_of > replayed.stored().members_as_of
    {
        let mut input = Reader::new(bytes);
        let members = Members::decode(&mut input)?;
        input.end()?;
        replayed.members(*as_of, members);
    }
    if recovered.trim.index > replayed.stored().trim.index {
        let trim = Trim {
            index: recovered.trim.index,
            term: recovered.trim.term,
        };
        replayed.trim(trim, recovered.trim.offset as i64);
    }
    let state = replayed.into_state(&settings(birth.replica));
    Ok(Replica::new(state, birth.preference()))
}

//! Opens the node's log, assembles a shard from its parts, and starts its thread.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use chronik_core::election;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::wire::WireError;
use chronik_fault::Planted;
use chronik_wal::{LostEntries, RecoveredGroup, WalEvent};
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use super::Shard;
use crate::metadata::View;
use crate::peer::Peers;
use crate::shard::catch_up::CatchUpThrottle;
use crate::shard::commit_notifier::CommitNotifier;
use crate::shard::damage::DamagedReplicas;
use crate::shard::elections::Elections;
use crate::shard::event::LogEvent;
use crate::shard::health::{Health, HealthMonitor};
use crate::shard::leader_updates::{self, NodeUpdate, UpdateBroadcaster};
use crate::shard::log_io::{CatchUpOptions, CatchUpReader, LogIo, SyncWatch};
use crate::shard::maintenance::{
    Checkpointer, Compactor, CompactorOptions, ProducerLimit, Retention, Ticker, WindowMonitor,
};
use crate::shard::metadata_service::MetadataService;
use crate::shard::peer_io::PeerIo;
use crate::shard::read_index::ReadIndexQueue;
use crate::shard::readiness::Readiness;
use crate::shard::recovery::Replay;
use crate::shard::repairs::{RepairJob, RepairQueue};
use crate::shard::replica::{
    GroupName, Replica, ReplicaTable, RestoredState, RestoredStateError, State,
};
use crate::shard::router::ShardRouter;
use crate::shard::scrubber::{self, Scrubber};
use crate::shard::settings::Settings;
use crate::shard::snapshot_source::StateLog;
use crate::shard::tail_cache::TailCache;
use crate::shard::tiering::{TierJob, TierOptions, Tiering};
use crate::shard::transactions::{OpenTransactions, Questions};
use crate::storage::snapshot::{Restored, RestoredError};
use crate::telemetry::logging;
use crate::telemetry::metrics::Metrics;

/// Everything that a shard needs to start.
pub(crate) struct Start {
    pub(crate) log: chronik_wal::Options,
    /// The data directory names a feature level that allows cold files.
    pub(crate) has_cold_files: bool,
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
    pub(crate) failure_timeout: Duration,
    pub(crate) catch_up: CatchUpOptions,
    pub(crate) lag_max: Duration,
    pub(crate) cache_bytes: usize,
    pub(crate) retention_interval: Duration,
    pub(crate) producer_id_expiration: Duration,
    pub(crate) compaction: CompactorOptions,
    pub(crate) tier: TierOptions,
    pub(crate) scrub: scrubber::Settings,
    pub(crate) min_insync_replicas: u32,
    pub(crate) snapshot_log_entries: u64,
    /// The snapshot that this node was restored from, if any.
    pub(crate) restored: Option<Restored>,
    pub(crate) metrics: Arc<Metrics>,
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
    /// For the repair thread.
    pub(crate) repairs: (mpsc::Receiver<RepairJob>, chronik_wal::ColdStore),
    pub(crate) tier_jobs: mpsc::Receiver<TierJob>,
    /// For transaction coordinators.
    pub(crate) questions: Questions,
    pub(crate) thread: JoinHandle<()>,
    pub(crate) state_log: Arc<StateLog>,
    pub(crate) scrubber: Scrubber,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("the log cannot be opened")]
    Log(#[from] chronik_wal::OpenError),
    #[error(
        "this version cannot decode the stored state of {group}; start the version that wrote it, or a later one"
    )]
    State {
        group: GroupName,
        #[source]
        source: WireError,
    },
    #[error("entries of {group} that may not be committed are lost")]
    UncommittedLost {
        group: GroupName,
        #[source]
        source: Box<chronik_wal::Damage>,
    },
    #[error("the snapshot that the node was restored from cannot be used: restore it again")]
    Restored(#[source] RestoredError),
    #[error("the snapshot that the node was restored from cannot be used")]
    RestoredState(#[from] RestoredStateError),
    #[error("cannot start a thread of the shard")]
    Thread(#[from] std::io::Error),
}

impl StartError {
    /// Whether the log has lost something that the node may have promised.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            StartError::Log(error) => error.is_damage(),
            other => matches!(other, StartError::UncommittedLost { .. }),
        }
    }
}

/// Capacity of the shard's inbox; a full inbox rejects requests.
const INBOX_EVENTS: usize = 16 * 1024;
/// Maximum number of updates queued for other nodes.
const QUEUED_UPDATES: usize = 8;
/// How long a replica must stay in sync before it rejoins the ISR.
const ISR_REJOIN_AFTER: Duration = Duration::from_secs(2);

/// Recovers the log and starts the shard's thread. Returns before groups have leaders.
pub(crate) fn start(start: Start) -> Result<Started, StartError> {
    let mut replay = Replay::default();
    let mut recovered = chronik_wal::open(start.log.clone(), &mut replay)?;
    for damage in &recovered.healed {
        warn!(
            damage = logging::chain(damage),
            "healed a damaged file; check the disk"
        );
        start.metrics.wal.files_healed.increment();
    }
    let lost = std::mem::take(&mut recovered.lost);
    info!(
        replicas = recovered.groups.len(),
        direct_io = recovered.direct_io,
        torn_bytes = recovered.torn_bytes,
        "log recovered"
    );
    let settings = settings(&start);
    let (health, health_receiver) = HealthMonitor::new(Readiness::new(leaderless_timeout(&start)));
    // Before the writer starts: the log of a newer version must stay as it is.
    let mut states = Vec::new();
    for group in &recovered.groups {
        let uid = GroupUid(group.uid);
        let rebuilt = replay.rebuild(group, |replica| settings.of_group(uid, replica));
        let (state, nodes) = rebuilt.map_err(|source| StartError::State {
            group: GroupName::from_uid(uid),
            source,
        })?;
        check_committed(&state, &lost)?;
        states.push((uid, state, nodes));
    }
    let restored = restored_state(&start, &recovered.groups)?;
    let (sender, inbox) = chronik_inbox::inbox(INBOX_EVENTS);
    let wal_events = sender.clone();
    let (writer, reader, index) = recovered.start(move |event| {
        // Sending fails only after the shard has stopped, and then no caller is waiting.
        let _ = wal_events.send(LogEvent::Wal(event).into());
    })?;
    if start.has_cold_files {
        writer.enable_cold_files();
    }
    let damage_reports = sender.clone();
    let reader = reader.on_damage(move |group, damage| {
        // Queued before the client gets its error, so a `health` that follows the error shows the damage.
        let _ = damage_reports.send(LogEvent::Wal(WalEvent::Damaged { group, damage }).into());
    });
    let metrics = start.metrics;
    let cold_store = writer.cold_store();
    let catch_up_reader = CatchUpReader::start(
        reader.clone(),
        sender.clone(),
        &start.catch_up,
        start.planted,
    )?;
    let scrubber = Scrubber::start(
        start.scrub,
        cold_store.clone(),
        sender.clone(),
        metrics.clone(),
    )?;
    let (repairs, repair_jobs) = RepairQueue::new();
    let for_repairs = (repair_jobs, writer.cold_store());
    let (tiering, tier_jobs) = Tiering::new(start.tier, metrics.clone());
    let (transactions, questions) = OpenTransactions::new();
    let state_log = Arc::new(StateLog::default());
    let (view, view_receiver) = watch::channel(Arc::new(View::default()));
    let (leader_changes, leader_receiver) = watch::channel(0);
    let (updates, update_receiver) = mpsc::channel(QUEUED_UPDATES);
    let producer_limit = ProducerLimit::default();
    let mut shard = Shard {
        inbox,
        replicas: ReplicaTable::default(),
        restored,
        damaged: DamagedReplicas::default(),
        repairs,
        log: LogIo::new(
            writer,
            index,
            catch_up_reader,
            start.sync_watch,
            state_log.clone(),
            metrics.clone(),
        ),
        peers: PeerIo::new(start.peers, metrics.clone()),
        cache: TailCache::new(start.cache_bytes),
        read_index: ReadIndexQueue::new(settings.stall_timeout, start.planted),
        commit_notifier: CommitNotifier::default(),
        catch_up: CatchUpThrottle::new(metrics.clone()),
        elections: Elections::new(
            election::Settings::new(start.node, settings.stall_timeout, start.planted),
            metrics.clone(),
        ),
        metadata: MetadataService::new(start.boot, view, leader_changes, metrics.clone()),
        broadcaster: UpdateBroadcaster::new(updates),
        health,
        ticker: Ticker::new(start.tick),
        checkpointer: Checkpointer::new(start.snapshot_log_entries, start.log.segment_bytes),
        window: WindowMonitor::new(producer_limit.clone()),
        retention: Retention::new(
            start.retention_interval,
            start.producer_id_expiration,
            start.min_insync_replicas,
        ),
        compactor: Compactor::start(
            start.compaction,
            reader.clone(),
            cold_store,
            sender.clone(),
            metrics.clone(),
        )?,
        tiering,
        transactions,
        scrubber: scrubber.clone(),
        reassignment_ages: Default::default(),
        actions: Vec::new(),
        acks: Vec::new(),
        metrics: metrics.clone(),
        settings,
    };
    for (uid, state, nodes) in states {
        let mut replica = Replica::new(state, nodes, shard.metadata.register_group(uid));
        shard.health.readiness().add_replica(&mut replica);
        shard.replicas.insert(replica);
    }
    // Apply the entries known to be committed before any replica is created from the catalog.
    shard.replicas.touch(GroupUid::META);
    shard.step_elections(election::Event::Started);
    // Before any peer can ask whether it is still a member.
    shard.publish_view();
    let thread = spawn(shard)?;
    for LostEntries { group, damage } in lost {
        let _ = sender.send(LogEvent::Wal(WalEvent::Damaged { group, damage }).into());
    }
    Ok(Started {
        thread,
        shard: ShardRouter::new(sender, producer_limit, metrics),
        view: view_receiver,
        reader,
        leader_changes: leader_receiver,
        updates: update_receiver,
        repairs: for_repairs,
        tier_jobs,
        questions,
        health: health_receiver,
        state_log,
        scrubber,
    })
}

/// Only committed entries can be fetched from a peer. Others may exist nowhere else, although this replica's
/// acknowledgement counts towards their majority.
fn check_committed(state: &State, lost: &[LostEntries]) -> Result<(), StartError> {
    let group = state.group();
    let is_uncommitted = |lost: &&LostEntries| {
        lost.group == group.uid().0 && lost.damage.last_index > group.committed()
    };
    match lost.iter().find(is_uncommitted) {
        Some(lost) if !group.is_sole_member() => Err(StartError::UncommittedLost {
            group: GroupName::from_uid(group.uid()),
            source: Box::new(lost.damage.clone()),
        }),
        _ => Ok(()),
    }
}

/// Returns the initial state of groups that are not in the log: none, unless the node was restored and has not run
/// since.
fn restored_state(start: &Start, groups: &[RecoveredGroup]) -> Result<RestoredState, StartError> {
    let Some(restored) = &start.restored else {
        return Ok(RestoredState::default());
    };
    if groups.iter().any(|group| group.uid == GroupUid::META.0) {
        restored.remove();
        return Ok(RestoredState::default());
    }
    let parts = restored.read().map_err(StartError::Restored)?;
    Ok(RestoredState::new(parts)?)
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
        stall_timeout: (start.tick * start.election_ticks as u32).min(start.failure_timeout),
        lag_ticks: in_ticks(start.lag_max),
        lag_rejoin_ticks: in_ticks(ISR_REJOIN_AFTER.min(start.lag_max)),
        max_batch_bytes: u32::try_from(start.log.segment_bytes / 2).unwrap_or(u32::MAX),
        planted: start.planted,
    }
}

/// Three election timeouts, and long enough for a leader on another node to have announced itself twice.
fn leaderless_timeout(start: &Start) -> Duration {
    let election_timeout = start.tick * start.election_ticks as u32;
    (3 * election_timeout).max(leader_updates::full_round_interval(start.tick) * 5 / 2)
}

/// Spawns the shard thread. It owns all groups, so a panic leaves no trustworthy state and aborts the process.
fn spawn(shard: Shard) -> std::io::Result<JoinHandle<()>> {
    let run = move || {
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| shard.run()));
        if ran.is_err() {
            std::process::abort();
        }
    };
    std::thread::Builder::new()
        .name("shard".to_owned())
        .spawn(run)
}

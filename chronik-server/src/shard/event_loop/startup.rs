//! Opens the node's log, assembles the shards from their parts, and starts their threads.
//!
//! [`start`] replays the WAL and rebuilds all replicas on the calling thread, before any shard runs. Then it starts the
//! WAL's writer, creates what the shards share, and gives each shard the replicas that hash to it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use chronik_core::deletion::Timing;
use chronik_core::election;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::shard::{ShardId, shard_of};
use chronik_core::wire::WireError;
use chronik_wal::{LostEntries, RecoveredGroup, WalEvent};
use tokio::sync::{Semaphore, mpsc, watch};
use tracing::{info, warn};

use super::{Shard, thread_name};
use crate::deletion::DeletionGuard;
use crate::metadata::{StatusTracker, View};
use crate::peer::Peers;
use crate::progress::ProgressMonitor;
use crate::shard::catalog_publisher::CatalogPublisher;
use crate::shard::catch_up::CatchUpThrottle;
use crate::shard::commit_notifier::CommitNotifier;
use crate::shard::damage::DamagedReplicas;
use crate::shard::discards::Discards;
use crate::shard::elections::Elections;
use crate::shard::event::{
    NodeUpdate, Questions, RepairJob, ReplicaJob, TierJob, TierOptions, Token,
};
use crate::shard::health::{Health, HealthMonitor, NodeHealth};
use crate::shard::inboxes::Inboxes;
use crate::shard::leader_updates::{self, UpdateBroadcaster};
use crate::shard::log_io::{CatchUpOptions, CatchUpReader, LogIo, SharedLog, SyncWatch};
use crate::shard::maintenance::{
    Checkpointer, Compactor, CompactorOptions, ProducerLimit, Retention, Ticker, WindowMonitor,
};
use crate::shard::metadata_service::MetadataService;
use crate::shard::peer_io::PeerIo;
use crate::shard::producer_accounts::ProducerAccounts;
use crate::shard::read_index::ReadIndexQueue;
use crate::shard::readiness::Readiness;
use crate::shard::recovery::{Rebuilt, Replay};
use crate::shard::repairs::RepairQueue;
use crate::shard::replica::{
    GroupName, Replica, ReplicaTable, RestoredState, RestoredStateError, State,
};
use crate::shard::router::ShardRouter;
use crate::shard::scrubber::{self, Scrubber};
use crate::shard::settings::Settings;
use crate::shard::snapshot_source::StateLog;
use crate::shard::tail_cache::TailCache;
use crate::shard::tiering::Tiering;
use crate::shard::transactions::{OpenTransactions, QUEUED_CYCLES};
use crate::storage::snapshot::{Restored, RestoredError};
use crate::telemetry::logging;
use crate::telemetry::metrics::{Metrics, ShardNumber, set_thread_shard};

/// Everything that the shards need to start.
pub(crate) struct Start {
    pub(crate) shards: usize,
    pub(crate) log: chronik_wal::Options,
    pub(crate) node: NodeId,
    /// Different for every start of the process.
    pub(crate) boot: u64,
    pub(crate) peers: Peers,
    pub(crate) sync_watch: Arc<SyncWatch>,
    pub(crate) threads: ProgressMonitor,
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
    pub(crate) erases_expired: bool,
    pub(crate) max_listed_aborts: usize,
    pub(crate) max_producers: usize,
    pub(crate) max_partitions: u32,
    pub(crate) compaction: CompactorOptions,
    pub(crate) tier: TierOptions,
    pub(crate) scrub: scrubber::Settings,
    pub(crate) snapshot_log_entries: u64,
    /// The snapshot that this node was restored from, if any.
    pub(crate) restored: Option<Restored>,
    /// The only voter of a group does not elect itself until [`ShardRouter::release_sole_voters`] is called.
    pub(crate) holds_sole_voters: bool,
    pub(crate) metrics: Arc<Metrics>,
}

/// The running shards.
pub(crate) struct Started {
    pub(crate) shard: ShardRouter,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) reader: chronik_wal::Reader,
    /// Counts leader changes.
    pub(crate) leader_changes: watch::Receiver<u64>,
    /// Updates for other nodes about the groups that this node leads.
    pub(crate) updates: mpsc::Receiver<NodeUpdate>,
    pub(crate) health: watch::Receiver<Health>,
    /// The work for the repair thread.
    pub(crate) repair_jobs: mpsc::Receiver<RepairJob>,
    pub(crate) cold_store: chronik_wal::ColdStore,
    pub(crate) tier_jobs: mpsc::Receiver<TierJob>,
    pub(crate) replica_jobs: mpsc::Receiver<ReplicaJob>,
    /// What partition leaders ask of transaction coordinators.
    pub(crate) questions: Questions,
    /// The first shard's thread, which ends only after all the others.
    pub(crate) thread: JoinHandle<()>,
    pub(crate) state_log: Arc<StateLog>,
    pub(crate) scrubber: Scrubber,
    /// The last frame that the replay has found.
    pub(crate) start_lsn: u64,
    /// The last frame that is durable, at most a tick ago.
    pub(crate) durable_lsn: Arc<AtomicU64>,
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

/// Recovers the log and starts the shards' threads. Returns before groups have leaders.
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
    let start_lsn = recovered.durable_lsn;
    let durable_lsn = Arc::new(AtomicU64::new(start_lsn));
    // A node with a new log has no catalog that could be outdated.
    let returned_at = if start_lsn > 0 {
        Some(Instant::now())
    } else {
        None
    };
    info!(
        replicas = recovered.groups.len(),
        direct_io = recovered.direct_io,
        torn_bytes = recovered.torn_bytes,
        "log recovered"
    );
    let settings = shard_settings(&start);

    // This comes before the writer starts: if a newer version wrote a state that cannot be decoded, the log stays as it is.
    let rebuilt = rebuild_replicas(&mut replay, &recovered.groups, &lost, &settings)?;
    let mut restored = restored_state(&start, &recovered.groups)?;

    // Start the WAL's threads and the scrubber, which report to the inboxes.
    let count = start.shards;
    let metrics = &start.metrics;
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..count)
        .map(|_| chronik_inbox::inbox(INBOX_EVENTS))
        .unzip();
    let inboxes = Inboxes::new(senders);
    let (writer, reader, mut index) = recovered.start(wal_sink(&start, inboxes.clone()))?;
    let writer = Arc::new(writer);

    let damage_reports = inboxes.clone();
    // The report is queued before the client gets its error, so a health check that follows the error shows the damage.
    let reader = reader.on_damage(move |group, damage| damage_reports.report_damage(group, damage));
    let cold_store = writer.cold_store();
    let scrubber = Scrubber::start(
        start.scrub.clone(),
        cold_store.clone(),
        inboxes.clone(),
        metrics.clone(),
    )?;

    // Create what all shards share.
    let state_log = Arc::new(StateLog::default());
    let shared_log = Arc::new(SharedLog::new(
        count,
        start.sync_watch.clone(),
        state_log.clone(),
    ));

    // Every shard has at least one thread of each kind.
    let tier = TierOptions {
        threads: start.tier.threads.div_ceil(count),
        ..start.tier
    };
    let compaction = CompactorOptions {
        threads: start.compaction.threads.div_ceil(count),
        dedupe_buffer_bytes: start.compaction.dedupe_buffer_bytes / count,
        ..start.compaction
    };

    let (repair_jobs, repair_receiver) = mpsc::channel(1);
    let repair_permit = Arc::new(Semaphore::new(1));
    let (tier_jobs, tier_receiver) = mpsc::channel(tier.threads * count);
    let (replica_jobs, replica_job_receiver) = mpsc::channel(tier.threads * count);
    let (questions, question_receiver) = mpsc::channel(QUEUED_CYCLES * count);
    let (health, health_receiver) = NodeHealth::new(count);
    let timing = Timing::new(start.tick, settings.stall_timeout);
    let deletion_guard = Arc::new(DeletionGuard::new(timing));
    let (view, view_receiver) = watch::channel(Arc::new(View {
        deletion_guard: deletion_guard.clone(),
        tracker: Arc::new(StatusTracker::default()),
        ..View::default()
    }));
    let (leader_changes, leader_receiver) = watch::channel(0);
    let (updates, update_receiver) = mpsc::channel(QUEUED_UPDATES * count);
    let throttle = Arc::default();
    let impaired_groups = Arc::default();
    let producer_limit = ProducerLimit::default();
    let producer_accounts = ProducerAccounts::new(
        start.max_producers,
        start.producer_id_expiration,
        metrics.clone(),
    );

    let mut shards = Vec::new();
    for (id, inbox) in ShardId::all(count).zip(receivers) {
        let sender = &inboxes.all()[id.number()];
        // Only the first shard publishes the catalog to others.
        let other_shards = if id.is_first() {
            inboxes.all()[1..].to_vec()
        } else {
            Vec::new()
        };
        let catch_up_reader =
            CatchUpReader::start(reader.clone(), sender.clone(), &start.catch_up.share_of(id))?;

        let mut shard = Shard {
            inbox,
            replicas: ReplicaTable::default(),
            restored: restored.split_off(id),
            restored_from: start.restored.clone(),
            damaged: DamagedReplicas::default(),
            discards: Discards::new(start.log.dir.clone(), reader.clone(), sender.clone()),
            repairs: RepairQueue::new(repair_jobs.clone(), repair_permit.clone()),
            log: LogIo::new(
                id,
                writer.clone(),
                shared_log.clone(),
                index.split_off(|group| id.owns(GroupUid(group))),
                start.log.frame_max as u64,
                catch_up_reader,
                metrics.clone(),
            ),
            backpressure: Default::default(),
            peers: PeerIo::new(start.peers.clone(), metrics.clone()),
            cache: TailCache::new(start.cache_bytes / count),
            read_index: ReadIndexQueue::new(settings.stall_timeout, metrics.clone()),
            commit_notifier: CommitNotifier::default(),
            catch_up: CatchUpThrottle::new(Arc::clone(&throttle), metrics.clone()),
            elections: Elections::new(
                election::Settings {
                    disk_timeout: start.failure_timeout,
                    ..election::Settings::new(start.node, settings.stall_timeout)
                },
                start.holds_sole_voters,
                metrics.clone(),
            ),
            metadata: MetadataService::new(
                start.boot,
                view.clone(),
                leader_changes.clone(),
                inboxes.inbox_of(GroupUid::META).clone(),
                metrics.clone(),
            ),
            publisher: CatalogPublisher::new(other_shards),
            broadcaster: UpdateBroadcaster::new(updates.clone(), Arc::clone(&impaired_groups)),
            health: HealthMonitor::new(
                health.clone(),
                Readiness::new(leaderless_timeout(&start)),
                isolation_timeout(&start),
            ),
            progress: None,
            threads: start.threads.clone(),
            ticker: Ticker::new(start.tick, start.heartbeat_ticks, start.lag_max),
            review: Default::default(),
            unsettled: Default::default(),
            returned_at,
            timing,
            durable_lsn: durable_lsn.clone(),
            checkpointer: Checkpointer::new(start.snapshot_log_entries, start.log.segment_bytes),
            window: WindowMonitor::new(producer_limit.clone()),
            producer_accounts: producer_accounts.clone(),
            retention: Retention::new(
                start.retention_interval,
                start.producer_id_expiration,
                start.erases_expired,
            ),
            compactor: Compactor::start(
                compaction,
                reader.clone(),
                cold_store.clone(),
                sender.clone(),
                metrics.clone(),
            )?,
            full_peers: Default::default(),
            transactions: OpenTransactions::new(questions.clone(), start.max_listed_aborts),
            tiering: Tiering::new(
                start.node,
                tier,
                tier_jobs.clone(),
                replica_jobs.clone(),
                metrics.clone(),
            ),
            scrubber: scrubber.clone(),
            creations: Default::default(),
            reassignment_ages: Default::default(),
            actions: Vec::new(),
            acks: Vec::new(),
            metrics: metrics.clone(),
            settings: settings.clone(),
        };
        shard.replicas.set_shard(id);
        shard.replicas.set_deletion_guard(deletion_guard.clone());
        shards.push(shard);
    }

    // From here on only the shards hold the writer, so that the last of them can close it.
    drop(writer);
    add_replicas(&mut shards, rebuilt);
    let thread = spawn_all(shards, metrics)?;

    // The replay found these entries to be missing. They are committed, so they are repaired like any other damage.
    for LostEntries { group, damage } in lost {
        inboxes.report_damage(group, damage);
    }

    Ok(Started {
        thread,
        shard: ShardRouter::new(inboxes, producer_limit, producer_accounts, metrics.clone()),
        view: view_receiver,
        reader,
        leader_changes: leader_receiver,
        updates: update_receiver,
        repair_jobs: repair_receiver,
        cold_store,
        tier_jobs: tier_receiver,
        replica_jobs: replica_job_receiver,
        questions: question_receiver,
        health: health_receiver,
        state_log,
        scrubber,
        start_lsn,
        durable_lsn,
    })
}

/// Builds the replica of each Raft group that the replay has found.
fn rebuild_replicas(
    replay: &mut Replay,
    groups: &[RecoveredGroup],
    lost: &[LostEntries],
    settings: &Settings,
) -> Result<Vec<Rebuilt>, StartError> {
    let mut replicas = Vec::new();
    for group in groups {
        let uid = GroupUid(group.uid);
        let rebuilt = replay
            .rebuild(group, |replica| settings.group_settings(uid, replica))
            .map_err(|source| StartError::State {
                group: GroupName::from_uid(uid),
                source,
            })?;

        check_lost_entries(&rebuilt.state, lost)?;
        replicas.push(rebuilt);
    }
    Ok(replicas)
}

/// Returns what the WAL thread calls for each of its events.
fn wal_sink(start: &Start, inboxes: Inboxes) -> impl FnMut(WalEvent<Token>) + use<> {
    let sync_watch = start.sync_watch.clone();
    let metrics = start.metrics.clone();
    move |event| {
        if let WalEvent::Durable(tasks) = &event {
            sync_watch.on_synced(tasks.len(), &metrics);
        }
        inboxes.deliver_wal_event(event);
    }
}

/// Gives each shard its recovered replicas, and the catalog as it was stored.
fn add_replicas(shards: &mut [Shard], rebuilt: Vec<Rebuilt>) {
    for Rebuilt { state, nodes } in rebuilt {
        let uid = state.group().uid();
        let mut replica = Replica::new(state, nodes, shards[0].metadata.register_group(uid));
        let owner = &mut shards[shard_of(uid, shards.len())];
        if let Some(partition) = replica.partition_mut()
            && let Some(offset) = partition.core_mut().take_replayed_deletion()
        {
            owner.log.write_erasure(uid, offset);
        }

        owner.health.readiness().add_replica(&mut replica);
        owner.replicas.insert(replica);
    }

    let (first, others) = shards.split_first_mut().expect("a node has a shard");
    let state = first.metadata_state();
    let copy = first
        .replicas
        .catalog()
        .map(|catalog| first.metadata.copy_catalog(catalog));
    for shard in others.iter_mut() {
        shard
            .replicas
            .set_metadata_state(state, first.replicas.catalog_state());
        if let Some(copy) = &copy {
            shard.adopt_catalog(copy);
        }
        shard.step_elections(election::Event::Started);
    }

    // The first flush then applies the metadata entries that are known to be committed, before any replica is created
    // from the catalog.
    let replica = first.replicas.touch(GroupUid::META);
    if let Some(metadata) = replica.and_then(Replica::metadata_mut) {
        // It shares its ReadIndex round with the one that makes the node ready.
        metadata.request_confirmation(Instant::now());
    }
    first.step_elections(election::Event::Started);

    // The view must be there before any peer can ask whether it is still a member.
    first.publish_view();
}

/// Refuses to start if the replica has lost entries that are not known to be committed.
///
/// Only committed entries can be fetched from a peer. Others may exist nowhere else, although this replica has
/// acknowledged them and so counts towards their majority. A group without other members has made no such promise.
fn check_lost_entries(state: &State, lost: &[LostEntries]) -> Result<(), StartError> {
    let group = state.group();
    if group.is_sole_member() {
        return Ok(());
    }

    for entries in lost {
        if entries.group == group.uid().0 && entries.damage.last_index > group.committed() {
            return Err(StartError::UncommittedLost {
                group: GroupName::from_uid(group.uid()),
                source: Box::new(entries.damage.clone()),
            });
        }
    }
    Ok(())
}

/// Reads the snapshot that the node was restored from, unless the WAL already has all of its state. The metadata group
/// is written last, so its presence shows that, and the snapshot is deleted.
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

fn shard_settings(start: &Start) -> Settings {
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
        max_partitions: start.max_partitions,
        max_batch_bytes: u32::try_from(start.log.segment_bytes / 2).unwrap_or(u32::MAX),
    }
}

/// Returns how long a partition without a leader delays the node's readiness: three election timeouts, and long enough
/// for a leader on another node to have announced itself twice.
fn leaderless_timeout(start: &Start) -> Duration {
    let election_timeout = start.tick * start.election_ticks as u32;
    (3 * election_timeout).max(leader_updates::full_round_interval(start.tick) * 5 / 2)
}

/// Returns how long a node stays ready without contact to the metadata quorum: long enough for an election to fail and
/// be repeated.
fn isolation_timeout(start: &Start) -> Duration {
    3 * start.tick * start.election_ticks as u32
}

/// Spawns the threads of all shards. Returns that of the first shard, which waits for the others before it ends.
fn spawn_all(mut shards: Vec<Shard>, metrics: &Metrics) -> std::io::Result<JoinHandle<()>> {
    metrics.shard.count.set_len(shards.len());
    for shard in (0..shards.len()).map(ShardNumber) {
        metrics.shard.busy.expose(shard);
        metrics.shard.batches.expose(shard);
    }
    let others = shards.drain(1..).map(|shard| spawn(shard, Vec::new()));
    let others = others.collect::<std::io::Result<_>>()?;
    spawn(shards.remove(0), others)
}

/// Spawns a shard's thread. A panic leaves no trustworthy state of its groups, and aborts the process.
fn spawn(shard: Shard, others: Vec<JoinHandle<()>>) -> std::io::Result<JoinHandle<()>> {
    let number = shard.replicas.shard().number();
    let run = move || {
        set_thread_shard(number);
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| shard.run()));
        if ran.is_err() {
            std::process::abort();
        }
        for thread in others {
            _ = thread.join();
        }
    };
    std::thread::Builder::new()
        .name(thread_name(number))
        .spawn(run)
}

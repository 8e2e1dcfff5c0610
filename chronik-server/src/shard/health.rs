//! Publishes whether this node can serve, and if not, why.
//!
//! On every tick each shard's [`HealthMonitor`] works out the [`Health`] of that shard, and [`NodeHealth`] combines the
//! shards. The result drives the readiness endpoint, the discovery of peers, and the fencing of a node whose data
//! directory turns out to be an older copy.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_admin::LogCode;
use chronik_admin::availability::MAX_LAG;
use chronik_core::deletion::{Pause, Status};
use chronik_core::election::{Liveness, QuorumContact};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::fencing::LostEntries;
use chronik_core::shard::ShardId;
use tokio::sync::watch;
use tracing::{info, warn};

use super::lateness::{LateReplicas, must_keep_up};
use super::log_io::LogIo;
use super::peer_io::PeerIo;
use super::readiness::Readiness;
use super::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::{Metrics, PauseCause};

/// The health status reported to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// Why the node is not ready; `None` while it is ready.
    pub(crate) not_ready: Option<String>,
    /// Why an operator must still wait for a node that has started and caught up in Raft: a replica lacks older records.
    pub(crate) backfilling: Option<String>,
    pub(crate) has_metadata_leader: bool,
    pub(crate) has_leaderless_replica: bool,
    /// The latest evidence that the data directory was rolled back.
    pub(crate) lost_entries: Option<LostEntries>,
}

/// Combines the health of the shards: the node is ready once all are.
pub(crate) struct NodeHealth {
    shards: Mutex<Vec<Health>>,
    health: watch::Sender<Health>,
    /// The node has lost contact with the metadata quorum. Only the first shard can tell.
    is_isolated: AtomicBool,
}

impl NodeHealth {
    pub(crate) fn new(shards: usize) -> (Arc<NodeHealth>, watch::Receiver<Health>) {
        let reason = "the node is starting: it is looking for the leaders of its partitions";
        let starting = Health {
            not_ready: Some(reason.to_owned()),
            ..Health::default()
        };
        let shards = Mutex::new(vec![starting.clone(); shards]);
        let (health, receiver) = watch::channel(starting);
        let node = NodeHealth {
            shards,
            health,
            is_isolated: AtomicBool::new(false),
        };
        (Arc::new(node), receiver)
    }

    fn publish(&self, shard: ShardId, health: Health) {
        let mut shards = self.shards.lock().unwrap_or_else(PoisonError::into_inner);
        shards[shard.number()] = health;
        let health = Health {
            not_ready: shards.iter().find_map(|shard| shard.not_ready.clone()),
            backfilling: shards.iter().find_map(|shard| shard.backfilling.clone()),
            has_metadata_leader: shards[0].has_metadata_leader,
            has_leaderless_replica: shards.iter().any(|shard| shard.has_leaderless_replica),
            lost_entries: shards.iter().find_map(|shard| shard.lost_entries),
        };
        self.health.send_if_modified(|published| {
            let has_changed = *published != health;
            *published = health;
            has_changed
        });
    }
}

/// Publishes [`Health`], and warns of partitions that stay leaderless.
pub(crate) struct HealthMonitor {
    node: Arc<NodeHealth>,
    readiness: Readiness,
    late_replicas: LateReplicas,
    /// The replicas that were incomplete when `readiness` ended its wait, and may still be. It is `None` until then.
    awaited_backfills: Option<Vec<GroupUid>>,
    /// The node has been paused or cut off, and its replicas have not asked their leaders yet what they have missed.
    was_absent: bool,
    quorum_contact: QuorumContact<Instant>,
    leaderless_warning_due: Option<Instant>,
}

/// Longer than a failover: a group that stays leaderless for this long is worth a warning.
const WARN_AFTER: Duration = Duration::from_millis(1500);
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// A disk that has not completed an fsync for this long has failed.
const STORAGE_FAILED_AFTER: Duration = Duration::from_secs(30);

impl HealthMonitor {
    pub(crate) fn new(
        node: Arc<NodeHealth>,
        readiness: Readiness,
        isolation_timeout: Duration,
    ) -> HealthMonitor {
        HealthMonitor {
            node,
            late_replicas: LateReplicas::new(readiness.leaderless_timeout()),
            awaited_backfills: None,
            was_absent: false,
            readiness,
            quorum_contact: QuorumContact::new(isolation_timeout),
            leaderless_warning_due: None,
        }
    }

    pub(crate) fn readiness(&mut self) -> &mut Readiness {
        &mut self.readiness
    }

    /// Checks a Raft group after it changed. Returns whether the shard became ready.
    pub(crate) fn check_group(
        &mut self,
        me: ReplicaId,
        replicas: &ReplicaTable,
        group: GroupUid,
    ) -> bool {
        if let Some(replica) = replicas.get(group) {
            self.late_replicas.watch_if_behind(replica);
        }
        self.readiness.check_group(me, replicas, group)
    }

    /// Notes that the shard's thread did not run for this long.
    pub(crate) fn on_stall(&mut self, stall: Duration) {
        self.was_absent |= stall > MAX_LAG;
    }

    /// Works out this shard's health, and publishes it if it has changed.
    pub(crate) fn publish(
        &mut self,
        me: ReplicaId,
        replicas: &mut ReplicaTable,
        log: &LogIo,
        peers: &PeerIo,
        liveness: &Liveness<Instant>,
        is_incomplete: impl Fn(&Replica, &ReplicaTable) -> bool,
    ) {
        self.readiness.check_all_if_due(me, replicas);
        let is_isolated = self.check_isolation(replicas, liveness);
        self.check_lateness(replicas, is_isolated);

        let replicas = &*replicas;
        let unreachable = || {
            describe_unreachable(replicas, |node| {
                node == me.node() || liveness.is_alive(node)
            })
        };
        self.warn_if_leaderless(replicas, unreachable);

        // A node with a full disk falls behind too, but must stay reachable so that an operator can free space.
        let late_count = self.late_replicas.count();
        let is_behind = late_count > 0 && !log.is_disk_full();
        let is_storage_failed =
            !log.is_disk_full() && log.sync_watch().waited() >= STORAGE_FAILED_AFTER;
        let not_ready = match self.readiness.describe_missing(me, replicas) {
            Some(missing) => Some(format!("the node is starting: {missing}{}", unreachable())),
            None if is_storage_failed => Some(format!(
                "its storage has failed: an fsync has not completed for {STORAGE_FAILED_AFTER:?}"
            )),
            None if replicas.is_cut_off() => Some(format!(
                "it cannot follow the metadata log although other nodes can, so it serves no clients{}",
                unreachable()
            )),
            None if is_isolated => Some(format!(
                "it has lost contact with the metadata quorum{}",
                unreachable()
            )),
            None if is_behind => Some(format!(
                "it has not caught up with the leaders of {late_count} of its replicas{}",
                unreachable()
            )),
            None => None,
        };

        let mut backfilling = None;
        if let Some(group) = self.find_awaited_backfill(replicas, is_incomplete)
            && !log.is_disk_full()
        {
            backfilling = Some(format!(
                "the node is starting: its replica of {} still lacks older records; see `chronikctl storage status`{}",
                replicas.name(group),
                unreachable()
            ));
        }

        let health = Health {
            not_ready: peers.unsupported_reason().map(str::to_owned).or(not_ready),
            backfilling,
            has_metadata_leader: replicas
                .get(GroupUid::META)
                .and_then(Replica::leader)
                .is_some(),
            has_leaderless_replica: replicas.leaderless_count() > 0,
            lost_entries: peers.lost_entries(),
        };
        self.node.publish(replicas.shard(), health);
    }

    /// Returns a replica that has been incomplete since the node started.
    ///
    /// A replica that becomes incomplete later does not count. A restore or a longer local retention does that to all
    /// replicas of a topic at once, and would make every node unready.
    fn find_awaited_backfill(
        &mut self,
        replicas: &ReplicaTable,
        is_incomplete: impl Fn(&Replica, &ReplicaTable) -> bool,
    ) -> Option<GroupUid> {
        if !self.readiness.is_ready() {
            return None;
        }

        let is_awaited =
            |replica: &Replica| must_keep_up(replica) && is_incomplete(replica, replicas);
        let awaited = self.awaited_backfills.get_or_insert_with(|| {
            let mut groups = Vec::new();
            for replica in replicas.iter() {
                // As in `readiness`, a partition without a leader is not waited for.
                if replica.leader().is_some() && is_awaited(replica) {
                    groups.push(replica.uid());
                }
            }
            groups
        });

        while let Some(&group) = awaited.last() {
            if replicas.get(group).is_some_and(is_awaited) {
                return Some(group);
            }
            awaited.pop();
        }
        None
    }

    /// Returns whether the node has lost contact with the metadata quorum.
    fn check_isolation(&mut self, replicas: &ReplicaTable, liveness: &Liveness<Instant>) -> bool {
        // Only the first shard has the metadata replica.
        if let Some(metadata) = replicas.metadata() {
            let is_lost =
                self.quorum_contact
                    .check_lost(Instant::now(), metadata.group(), liveness);
            self.node.is_isolated.store(is_lost, Ordering::Relaxed);
        }
        self.node.is_isolated.load(Ordering::Relaxed)
    }

    /// Follows the replicas that are behind. After an absence, that may be any of them.
    fn check_lateness(&mut self, replicas: &mut ReplicaTable, is_isolated: bool) {
        if !self.readiness.is_ready() || replicas.is_single_node() {
            // The replicas of a starting node are asking their leaders already.
            self.was_absent = false;
        } else if is_isolated || replicas.is_cut_off() {
            self.was_absent = true;
        } else if std::mem::take(&mut self.was_absent) {
            self.late_replicas.recheck_all(replicas);
        }
        self.late_replicas.check_if_due(replicas);
    }

    /// Warns when replicas of a ready node stay without a leader for longer than a failover takes.
    fn warn_if_leaderless(&mut self, replicas: &ReplicaTable, unreachable: impl Fn() -> String) {
        if !self.readiness.is_ready() || replicas.leaderless_count() == 0 {
            self.leaderless_warning_due = None;
            return;
        }

        let now = Instant::now();
        let due = *self.leaderless_warning_due.get_or_insert(now + WARN_AFTER);
        if now >= due {
            self.leaderless_warning_due = Some(now + WARN_AGAIN_AFTER);
            let leaderless = replicas.iter().filter(|replica| replica.leader().is_none());
            let affected = replicas.summarize(leaderless.map(Replica::uid));
            warn!(
                code = LogCode::Leaderless.name(),
                affected,
                "some partitions have no leader and reject writes until one is elected{}",
                unreachable()
            );
        }
    }
}

/// Publishes whether deletions are paused and whether the node is cut off, and logs a change of either.
pub(crate) fn report_deletion_status(before: Status, status: Status, metrics: &Metrics) {
    let is_clock = matches!(
        status.pause,
        Some(Pause::ClockUnchecked | Pause::ClockDisagrees { .. })
    );
    let is_catalog = status.pause == Some(Pause::CatalogUnconfirmed);
    let paused = &metrics.node.deletions_paused;
    paused.at(PauseCause::Clock).set(is_clock.into());
    paused.at(PauseCause::Catalog).set(is_catalog.into());

    match (before.pause, status.pause) {
        (None, Some(pause)) => warn!(
            code = LogCode::DeletionsPaused.name(),
            "this node pauses retention, compaction and expiry, because {pause}"
        ),
        (Some(_), None) => info!("this node resumes retention, compaction and expiry"),
        _ => {}
    }

    if status.is_cut_off && !before.is_cut_off {
        warn!(
            code = LogCode::MetadataCutOff.name(),
            "this node cannot follow the metadata log although other nodes can; it transfers its leaderships and serves no clients until it reaches the metadata leader again"
        );
    } else if before.is_cut_off && !status.is_cut_off {
        info!("this node is no longer behind the metadata of other nodes; serving clients again");
    }
}

/// Publishes the write latency of a slow disk, and logs when the disk becomes slow and when it has recovered.
pub(crate) fn report_slow_disk(
    before: Option<Duration>,
    latency: Option<Duration>,
    metrics: &Metrics,
) {
    let latency_ms = latency.unwrap_or_default().as_millis() as u64;
    metrics.wal.slow_write.set_unsigned(latency_ms);

    if latency.is_some() && before.is_none() {
        warn!(
            code = LogCode::DiskSlow.name(),
            latency_ms,
            "writes wait long for the disk; this node keeps a leadership only where no other replica has a better disk"
        );
    } else if before.is_some() && latency.is_none() {
        info!("the disk is no longer slow");
    }
}

/// Lists the cluster members that are not known to be alive, as the end of a sentence.
fn describe_unreachable(replicas: &ReplicaTable, is_alive: impl Fn(NodeId) -> bool) -> String {
    let mut nodes = BTreeSet::new();
    if let Some(catalog) = replicas.catalog() {
        nodes.extend(catalog.nodes.keys().copied());
    }

    if let Some(metadata) = replicas.metadata() {
        let voters = metadata.group().members().voters;
        nodes.extend(voters.into_iter().map(|voter| ReplicaId(voter).node()));
    }

    nodes.retain(|node| !is_alive(*node));
    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    match nodes.as_slice() {
        [] => String::new(),
        [node] => format!("; node {node} is unreachable"),
        _ => format!("; nodes {} are unreachable", nodes.join(" and ")),
    }
}

//! What a node reports about itself without contacting other nodes, even during recovery.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::feature::LevelRange;
use chronik_core::ids::{NodeId, ReplicaId};
use chronik_core::repair::RepairState;
use rustix::process::{Resource, getrlimit};
use rustix::system::uname;
use tokio::sync::watch;

use super::samples::{self, SAMPLE_INTERVAL, SampleLog};
use super::{Readiness, history};
use crate::clock;
use crate::config::{self, Origin, read_machine_memory};
use crate::progress::ProgressMonitor;
use crate::shard::DamagedFile;
use crate::shard::event::{self, GroupView, Inspection, Role};
use crate::storage::discarded;
use crate::telemetry::logging::{self, LogControl};
use crate::telemetry::metrics::{FetchPhase, Metrics, ProducePhase, Seconds};

/// The one key that operators change while the node runs.
const LOG_LEVEL: &str = "log.level";
/// The source of a setting whose default was fitted to the available memory.
pub(super) const MEMORY_LIMIT_SOURCE: &str = "memory limit";

/// What a node knows about itself before it has read its log.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub node: NodeId,
    pub kafka_address: String,
    /// The addresses to which the Kafka listeners are bound.
    pub kafka_bound: Vec<SocketAddr>,
    pub peer_address: String,
    pub admin_address: String,
    pub rack: Option<String>,
    pub data_dir: PathBuf,
    /// The memory limit of the process's cgroup at its start.
    pub memory_limit: Option<u64>,
    /// The effective value of every configuration key.
    pub settings: Vec<config::Setting>,
}

pub(super) struct LocalNode {
    info: NodeInfo,
    started: Instant,
    cpus: u32,
    metrics: Arc<Metrics>,
    readiness: watch::Receiver<Readiness>,
    threads: ProgressMonitor,
    log: LogControl,
    samples: SampleLog,
}

/// How many files of discarded replicas a status names.
const MAX_DISCARDED_FILES: usize = 100;

impl LocalNode {
    pub(super) fn new(
        info: NodeInfo,
        metrics: Arc<Metrics>,
        readiness: watch::Receiver<Readiness>,
        threads: ProgressMonitor,
        log: LogControl,
    ) -> LocalNode {
        LocalNode {
            info,
            started: Instant::now(),
            cpus: std::thread::available_parallelism().map_or(0, |cpus| cpus.get() as u32),
            metrics,
            readiness,
            threads,
            log,
            samples: SampleLog::default(),
        }
    }

    pub(super) fn id(&self) -> NodeId {
        self.info.node
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.info.data_dir
    }

    pub(super) fn readiness(&self) -> Readiness {
        self.readiness.borrow().clone()
    }

    pub(super) fn threads(&self) -> &ProgressMonitor {
        &self.threads
    }

    /// Returns this node's status together with all its replicas.
    pub(super) async fn report(&self, inspection: &Inspection, catalog: &Catalog) -> NodeReport {
        let replica = |view: &GroupView| NodeReplica {
            group_id: view.group.0,
            log_bytes: view.log_bytes,
            log_end: view.log.as_ref().map(super::health::log_end_to_proto),
            view: Some(view_to_proto(self.info.node, view)),
            catch_up: view.catch_up.as_ref().map(catch_up_to_proto),
            last_election: view
                .last_election
                .as_ref()
                .map(|change| history::to_proto(self.info.node, change)),
        };

        let wal = &self.metrics.wal;
        NodeReport {
            status: Some(self.status(inspection, Some(catalog)).await),
            replicas: inspection.groups.iter().map(replica).collect(),
            bucket: None,
            foreign_peers: Vec::new(),
            is_erasure_overdue: wal.oldest_deletion.get() > wal.erase_within.get(),
            feature_levels: Some(levels_to_proto(LevelRange::supported())),
        }
    }

    /// There is no catalog until recovery has finished.
    pub(super) async fn status(
        &self,
        inspection: &Inspection,
        catalog: Option<&Catalog>,
    ) -> NodeStatus {
        let info = &self.info;
        let readiness = self.readiness();

        let member = catalog.and_then(|catalog| catalog.nodes.get(&info.node));
        let count = |is: fn(&GroupView) -> bool| {
            inspection.groups.iter().filter(|view| is(view)).count() as u64
        };
        let leaders = count(|view| view.role == Role::Leader);
        let process = self.metrics.process_usage().await;
        NodeStatus {
            node_id: info.node.0,
            incarnation: member.map_or(0, |member| member.incarnation),
            version: crate::telemetry::reported_version(),
            cluster_id: catalog
                .map(|catalog| catalog.cluster_id.to_string())
                .unwrap_or_default(),
            history_id: catalog.map(super::names::history_id).unwrap_or_default(),
            catalog_version: catalog.map_or(0, |catalog| catalog.version),
            ready: readiness.ready,
            reasons: readiness.reasons,
            uptime_ms: self.started.elapsed().as_millis() as u64,
            kafka_address: info.kafka_address.clone(),
            peer_address: info.peer_address.clone(),
            admin_address: info.admin_address.clone(),
            rack: info.rack.clone(),
            leaders,
            followers: inspection.groups.len() as u64 - leaders,
            leaderless: count(|view| view.leader.is_none()),
            discarded_files: discarded::list_files(&info.data_dir, MAX_DISCARDED_FILES)
                .iter()
                .map(|path| path.display().to_string())
                .collect(),
            disk: Some(self.disk()),
            resident_bytes: process.resident_bytes,
            log_level: self.log.level(),
            peers: inspection.liveness.iter().map(liveness_to_proto).collect(),
            now_ms: clock::wall_ms().unsigned_abs(),
            produced_records: self.metrics.produce.records.get(),
            produced_bytes: self.metrics.produce.bytes.get(),
            fetched_bytes: self.metrics.fetch.bytes.get(),
            cpu_ms: process.cpu.as_millis() as u64,
            cpus: self.cpus,
            produce_latency: buckets_to_proto(self.metrics.produce.latency.at(ProducePhase::Total)),
            fetch_latency: buckets_to_proto(self.metrics.fetch.latency.at(FetchPhase::Serve)),
            tiering: tiering_to_proto(&inspection.tier),
            deletion_pause: inspection.deletion_pause.map(super::health::pause_to_proto),
            full_pools: super::health::list_full_pools(&self.metrics),
            disk_full: inspection.is_disk_full,
            disk_stalled: inspection.is_disk_stalled,
            kafka_bound_addresses: info.kafka_bound.iter().map(ToString::to_string).collect(),
        }
    }

    pub(super) fn config(&self) -> NodeConfig {
        let settings = self
            .info
            .settings
            .iter()
            .map(|setting| self.setting_to_proto(setting));
        NodeConfig {
            node_id: self.info.node.0,
            settings: settings.collect(),
        }
    }

    fn setting_to_proto(&self, setting: &config::Setting) -> Setting {
        let definition = setting.definition;
        let configured = Setting {
            name: setting.path.clone(),
            value: setting.text.clone(),
            default: definition.default.to_owned(),
            source: source_name(&setting.origin).to_owned(),
            change: definition.change.as_str().to_owned(),
            description: definition.description.to_owned(),
        };

        if definition.path != LOG_LEVEL {
            return configured;
        }

        let level = self.log.level();
        let source = if level == configured.value {
            configured.source
        } else {
            "operator".to_owned()
        };

        Setting {
            value: level,
            source,
            change: "nothing".to_owned(),
            ..configured
        }
    }

    pub(super) async fn system(&self) -> System {
        let process = self.metrics.process_usage().await;
        let machine = uname();
        let kernel = [machine.sysname(), machine.release(), machine.machine()];
        let kernel = kernel.map(|part| part.to_string_lossy().into_owned());
        let memory = read_machine_memory();

        System {
            node_id: self.info.node.0,
            kernel: kernel.join(" "),
            cpus: self.cpus,
            memory_total_bytes: memory.total,
            memory_available_bytes: memory.available,
            memory_limit_bytes: self.info.memory_limit,
            open_files: process.open_files,
            open_files_limit: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            threads: process.threads,
            cpu_ms: process.cpu.as_millis() as u64,
            pid: std::process::id().into(),
        }
    }

    /// Adds a sample to the history every ten seconds, until the future is dropped.
    pub(super) async fn record_samples(&self) {
        loop {
            let sample = self.take_sample().await;
            self.samples.push(sample);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    pub(super) async fn list_samples(&self, request: &NodeSamplesRequest) -> NodeSamples {
        let current = self.take_sample().await;
        NodeSamples {
            node_id: self.info.node.0,
            cpus: self.cpus,
            samples: self.samples.list_until(current, request.within_ms),
        }
    }

    async fn take_sample(&self) -> NodeSample {
        let metrics = &self.metrics;
        let process = metrics.process_usage().await;
        NodeSample {
            uptime_ms: self.started.elapsed().as_millis() as u64,
            produced_records: metrics.produce.records.get(),
            produced_bytes: metrics.produce.bytes.get(),
            fetched_bytes: metrics.fetch.bytes.get(),
            cpu_ms: process.cpu.as_millis() as u64,
            resident_bytes: process.resident_bytes,
            produce_latency: buckets_to_proto(metrics.produce.latency.at(ProducePhase::Total)),
            fetch_latency: buckets_to_proto(metrics.fetch.latency.at(FetchPhase::Serve)),
            disk_used_percent: self.disk().used_percent,
            connections: metrics.kafka.connections.get().unsigned_abs(),
            phases: samples::read_phase_times(metrics),
            pressure: samples::read_host_pressure(),
            fsyncs: metrics.wal.syncs.get(),
            fsync_us: metrics.wal.sync_latency.sum_us(),
            round_trips: samples::read_round_trips(metrics),
            throttles: samples::read_throttle_times(metrics),
        }
    }

    pub(super) fn clock(&self) -> NodeClock {
        NodeClock {
            node_id: self.info.node.0,
            reachable: true,
            now_ms: Some(clock::wall_ms().unsigned_abs()),
            ..NodeClock::default()
        }
    }

    pub(super) fn log_digest(&self, request: &LogDigestRequest) -> LogDigest {
        let since = match request.within_ms {
            0 => 0,
            within => clock::wall_ms().unsigned_abs().saturating_sub(within),
        };
        let summaries = self.log.digest().since(since).into_iter();
        LogDigest {
            node_id: self.info.node.0,
            summaries: summaries.map(log_summary_to_proto).collect(),
        }
    }

    pub(super) fn set_log_level(
        &self,
        request: &SetLogLevelRequest,
    ) -> Result<LogLevel, AdminError> {
        let level = &request.level;
        let invalid = |error| {
            let message = format!("invalid log level {level:?}: {error}");
            AdminError::new(Code::InvalidArgument, message)
                .hint("try: info, debug, or info,chronik_server::shard=debug")
        };
        let previous = if request.dry_run {
            LogControl::check(level).map(|()| self.log.level())
        } else {
            self.log.set(level)
        };

        Ok(LogLevel {
            node_id: self.info.node.0,
            previous: previous.map_err(invalid)?,
            level: level.clone(),
        })
    }

    pub(super) fn admin_endpoint(&self) -> AdminEndpoint {
        AdminEndpoint {
            admin_address: self.info.admin_address.clone(),
        }
    }

    /// Returns the total, used and available bytes of the data directory's file system.
    pub(super) fn disk_space(&self) -> (u64, u64, u64) {
        let (total, free, available) = rustix::fs::statvfs(&self.info.data_dir)
            .map(|stat| [stat.f_blocks, stat.f_bfree, stat.f_bavail].map(|n| n * stat.f_frsize))
            .unwrap_or_default()
            .into();
        // Like df: blocks reserved for root count as neither used nor free.
        (total, total.saturating_sub(free), available)
    }

    fn disk(&self) -> Disk {
        let (total_bytes, used, available_bytes) = self.disk_space();
        let usable = used.saturating_add(available_bytes);
        Disk {
            path: self.info.data_dir.display().to_string(),
            total_bytes,
            available_bytes,
            used_percent: (used * 100).checked_div(usable).unwrap_or_default() as u32,
        }
    }
}

pub(super) fn levels_to_proto(levels: LevelRange) -> FeatureLevels {
    FeatureLevels {
        min: levels.min.0.into(),
        max: levels.max.0.into(),
    }
}

pub(super) fn tiering_to_proto(status: &event::TierStatus) -> Option<Tiering> {
    if *status == event::TierStatus::default() {
        return None;
    }

    let failure = status.failure.as_ref();
    Some(Tiering {
        remote_bytes: status.remote_bytes,
        objects: status.objects,
        backlog_bytes: status.backlog_bytes,
        backfill_bytes: status.backfill_bytes,
        backfill_error: status.backfill_error.clone(),
        error: failure.map(|failure| failure.reason.clone()),
        failing_ms: failure.map_or(0, |failure| failure.duration.as_millis() as u64),
        growth_bytes_per_second: status.growth_bytes_per_second,
        lost_objects: status.lost_objects.clone(),
        read_error: status.read_error.clone(),
        held_partitions: status
            .held_partitions
            .iter()
            .map(|(group, offset)| HeldPartition {
                group: group.clone(),
                missing_below: *offset,
            })
            .collect(),
    })
}

fn buckets_to_proto(histogram: &Seconds) -> Vec<LatencyBucket> {
    let buckets = histogram.buckets().filter(|(_, _, count)| *count > 0);
    let buckets = buckets.map(|(from_us, to_us, count)| LatencyBucket {
        from_us,
        to_us,
        count,
    });
    buckets.collect()
}

fn liveness_to_proto(peer: &event::NodeLiveness) -> PeerLiveness {
    PeerLiveness {
        node_id: peer.node.0,
        alive: peer.is_alive,
        since_ms: Some(peer.since.as_millis() as u64),
        cause: None,
    }
}

fn catch_up_to_proto(catch_up: &event::CatchUp) -> CatchUp {
    let wait = catch_up.handover_wait;
    CatchUp {
        log_bytes: catch_up.log_bytes,
        bytes_per_second: catch_up.bytes_per_second,
        throttled_nodes: catch_up.held_back.iter().map(|node| node.0).collect(),
        queued: catch_up.waits_for_slot,
        backfilling_node: wait.map(|wait| ReplicaId(wait.lacking).node().0),
        leaving_node: wait.map_or(0, |wait| ReplicaId(wait.leaving).node().0),
        leaving_first_offset: wait.and_then(|wait| wait.first_offset),
    }
}

fn view_to_proto(node: NodeId, view: &GroupView) -> RaftView {
    let nodes = |replicas: &[ReplicaId]| replicas.iter().map(|id| id.node().0).collect();
    let role = match view.role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Absent => "absent",
    };

    let progress = view.progress.iter().map(|peer| Progress {
        node_id: peer.replica.node().0,
        incarnation: peer.replica.incarnation(),
        matched: peer.matched,
        lag_entries: peer.lag_entries,
        lag_ms: peer.lag.as_millis() as u64,
        active: peer.is_active,
        in_sync: peer.is_in_sync,
    });

    let damaged = view.damage.iter();
    let damaged = damaged.flat_map(|(name, files)| files.iter().map(move |file| (name, file)));
    RaftView {
        node_id: node.0,
        reachable: true,
        role: role.to_owned(),
        term: Some(view.term),
        leader: view.leader.map(|leader| leader.0),
        commit: Some(view.commit),
        applied: Some(view.applied),
        persisted: Some(view.persisted),
        first: Some(view.first),
        last: Some(view.last),
        term_start: view.term_start,
        backfill_bytes: view.backfill.missing_bytes,
        incomplete: view.backfill.is_incomplete,
        since_ms: Some(view.since.as_millis() as u64),
        voters: nodes(&view.voters),
        learners: nodes(&view.learners),
        outgoing: nodes(&view.outgoing),
        progress: progress.collect(),
        damage: damaged
            .clone()
            .next()
            .map(|(_, file)| file.damage.to_string()),
        damaged_ranges: damaged.flat_map(damaged_ranges).collect(),
    }
}

/// One range for each run of lost offsets, or one for the file if there is none.
fn damaged_ranges((partition, file): (&String, &DamagedFile)) -> Vec<DamagedRange> {
    let range = DamagedRange {
        state: file.state.name().to_owned(),
        file: file.damage.path.display().to_string(),
        position: file.damage.position,
        reason: file.damage.reason.clone(),
        summary: file.state.describe(partition),
        ..DamagedRange::default()
    };

    let RepairState::Incomplete(losses) = &file.state else {
        return vec![range];
    };

    let range = DamagedRange {
        waiting_for: losses.waiting_for.iter().map(|node| node.0).collect(),
        ..range
    };
    let of_offsets = losses.offsets.iter().map(|offsets| DamagedRange {
        first_offset: Some(offsets.start),
        last_offset: Some(offsets.end - 1),
        ..range.clone()
    });
    if losses.offsets.is_empty() {
        vec![range.clone()]
    } else {
        of_offsets.collect()
    }
}

fn source_name(origin: &Origin) -> &'static str {
    match origin {
        Origin::Default => "default",
        Origin::File { .. } => "file",
        Origin::Environment { .. } => "environment",
        Origin::Flag { .. } => "flag",
        Origin::MemoryLimit => MEMORY_LIMIT_SOURCE,
    }
}

fn log_summary_to_proto(summary: logging::LogSummary) -> LogSummary {
    LogSummary {
        level: summary.level.to_string(),
        target: summary.target.to_owned(),
        message: summary.message,
        count: summary.count,
        first_at_ms: summary.first_at_ms,
        last_at_ms: summary.last_at_ms,
        last_fields: summary.fields,
        code: summary.code.map_or("", |code| code.name()).to_owned(),
    }
}

//! A shard's periodic maintenance: checkpoints, retention, and the trims that they allow.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::election;
use chronik_core::ids::GroupUid;
use chronik_core::partition::Control;
use chronik_core::raft::Trim;
use chronik_wal::{Kind, Record, Retention, Stats, Task};
use tokio::sync::oneshot;
use tracing::warn;

use super::Token;
use super::event::{GroupError, TrimError};
use super::records::Ticket;
use super::replica::{Replica, State};
use super::shard::Shard;
use crate::clock;
use crate::telemetry::metrics::{Queue, SegmentState};

/// Maintenance deadlines, and what the running checkpoint will allow to be trimmed.
pub(super) struct Maintenance {
    pub(super) due: Instant,
    tick: Duration,
    ticks: u64,
    pub(super) checkpoint_soon: bool,
    checkpoint_running: bool,
    checkpoint_due: Instant,
    retention_checked: Instant,
    retention_interval: Duration,
    /// The applied index of the catalog in the running checkpoint.
    catalog_running: u64,
    members_due: Instant,
    balance_due: Instant,
}

const CHECKPOINT_EVERY: Duration = Duration::from_secs(5);
const FULL_DISK_RETENTION_EVERY: Duration = Duration::from_secs(2);
pub(super) const MEMBERS_EVERY: Duration = Duration::from_millis(500);
const BALANCE_EVERY: Duration = Duration::from_secs(2);
/// A quiescent group gets one in this many ticks.
const RESTING_TICKS: u64 = 4;
/// Number of quiescent groups that tick together: a few messages carry all their heartbeats, and no tick takes long.
const RESTING_TOGETHER: u64 = 512;

impl Maintenance {
    pub(super) fn new(tick: Duration, retention_interval: Duration) -> Maintenance {
        let now = Instant::now();
        Maintenance {
            due: now + tick,
            tick,
            ticks: 0,
            checkpoint_soon: false,
            checkpoint_running: false,
            checkpoint_due: now + CHECKPOINT_EVERY,
            retention_checked: now,
            retention_interval,
            catalog_running: 0,
            members_due: now + MEMBERS_EVERY,
            balance_due: now + BALANCE_EVERY,
        }
    }
}

impl Shard {
    /// Runs the periodic work that is due.
    pub(super) fn on_tick(&mut self) {
        let now = clock::now(self.settings.planted);
        if now < self.maintenance.due {
            return;
        }
        self.step_down_if_stalled(now);
        self.maintenance.due = now + self.maintenance.tick;
        self.tick_groups();
        self.give_up_confirming();
        self.report_health();
        self.measure();
        if self.maintenance.checkpoint_soon || now >= self.maintenance.checkpoint_due {
            self.checkpoint(now);
        }
        let retention_interval = match self.disk_full {
            true => self
                .maintenance
                .retention_interval
                .min(FULL_DISK_RETENTION_EVERY),
            false => self.maintenance.retention_interval,
        };
        if now >= self.maintenance.retention_checked + retention_interval {
            self.maintenance.retention_checked = now;
            self.retain();
            self.expire_producers();
        }
        if now >= self.compaction.due {
            self.compaction.due = now + self.compaction.interval;
            self.compact();
        }
        if now >= self.maintenance.members_due {
            self.maintenance.members_due = now + MEMBERS_EVERY;
            self.reconcile_members();
            self.sweep_proposals();
            self.shed_leadership_if_unable();
            self.retry_handoff();
            self.gossip();
        }
        if now >= self.maintenance.balance_due {
            self.maintenance.balance_due = now + BALANCE_EVERY;
            self.step_elections(election::Event::BalanceLeaders);
        }
    }

    /// Ticks every group except those whose only member is this voter. Quiescent groups tick in rotation, because
    /// failures are detected per node.
    fn tick_groups(&mut self) {
        self.maintenance.ticks += 1;
        for (group, replica) in &mut self.replicas {
            let turn = self.maintenance.ticks + group.0 / RESTING_TOGETHER;
            let is_its_turn = turn.is_multiple_of(RESTING_TICKS);
            let passes = !is_its_turn && self.elections.liveness().may_quiesce(replica.group());
            if passes || replica.group().is_sole_member() {
                continue;
            }
            replica.tick();
            if !replica.touched {
                replica.touched = true;
                self.touched.push(*group);
            }
        }
    }

    /// Takes a final checkpoint, so that the next start has nothing to replay.
    pub(super) fn checkpoint_everything(&mut self) {
        let states = self.dirty_states();
        if let Err(refused) = self.writer.checkpoint(states) {
            warn!(reason = %refused, "no last checkpoint: the next start replays the end of the log");
        }
    }

    pub(super) fn checkpointed(&mut self) {
        self.maintenance.checkpoint_running = false;
        self.trim_catalog();
    }

    /// Replicates a state that replaces old records through the log, so that every replica has it before they are
    /// trimmed.
    pub(super) fn keep_state(&mut self, group: GroupUid, epoch: i32, offset: i64, state: Bytes) {
        if state.len() > self.settings.max_batch_bytes as usize {
            warn!(%group, bytes = state.len(), "a state is too large to be kept: its records stay");
            return;
        }
        self.metrics.raft.note_snapshot(state.len());
        if let Some(records) = self.replicas.get_mut(&group).and_then(Replica::records) {
            let keep = Control::Keep { offset, state };
            records.replica.order(Ticket::Unawaited, keep, Some(epoch));
            self.touch(group);
        }
    }

    /// DeleteRecords: responds once a majority knows the new log start offset.
    pub(super) fn trim_records(
        &mut self,
        group: GroupUid,
        offset: i64,
        reply: oneshot::Sender<Result<i64, TrimError>>,
    ) {
        let (start, high_watermark) = match self.leading_log(group) {
            Ok(edges) => edges,
            Err(error) => {
                let _ = reply.send(Err(error.into()));
                return;
            }
        };
        let offset = if offset == -1 { high_watermark } else { offset };
        if offset > high_watermark {
            let _ = reply.send(Err(TrimError::AboveHighWatermark(high_watermark)));
        } else if offset <= start {
            let _ = reply.send(Ok(start));
        } else {
            self.order(group, Ticket::Trim(reply), Control::Trim { offset });
        }
    }

    /// The trim is on disk: now readers and recovery agree on it.
    pub(super) fn trimmed(&mut self, group: GroupUid, trim: Trim, offset: i64) {
        let Some(replica) = self.replicas.get_mut(&group) else {
            return;
        };
        // A snapshot with a later start may have been installed meanwhile.
        if trim.index <= replica.group().trim().index {
            return;
        }
        replica.dirty = true;
        replica.trimmed(trim, offset);
        let place = chronik_wal::Trim {
            index: trim.index,
            term: trim.term,
            offset: offset as u64,
        };
        self.index.trim(group.0, place);
    }

    /// Records below `offset` are no longer visible: removes entries that contain only such records from this node's
    /// disk.
    pub(super) fn trim_storage(&mut self, group: GroupUid, offset: i64) {
        let Some(replica) = self.replicas.get(&group) else {
            return;
        };
        let below_offset = Some(offset as u64);
        let retention = Retention {
            below_offset,
            limit_index: replica.group().trimmable(),
            ..Retention::default()
        };
        // A batch is removed only when all of it is below the offset: until then the log start offset lies inside the
        // first entry.
        if let Some(trim) = self.index.offset_to_keep(group.0, retention) {
            let place = Trim {
                index: trim.index,
                term: trim.term,
            };
            self.submit_trim(group, place, trim.offset as i64);
        }
    }

    fn checkpoint(&mut self, now: Instant) {
        self.maintenance.checkpoint_due = now + CHECKPOINT_EVERY;
        let idle = !self.maintenance.checkpoint_soon
            && !self.writer.wants_checkpoint()
            && !self.replicas.values().any(|replica| replica.dirty);
        // The states reflect all tasks so far, so a task not yet submitted would be missing from the log.
        if idle || self.maintenance.checkpoint_running || !self.tasks.is_empty() {
            return;
        }
        let states = self.dirty_states();
        let groups: Vec<_> = states.iter().map(|(group, _)| GroupUid(*group)).collect();
        match self.writer.checkpoint(states) {
            Ok(()) => {
                self.maintenance.checkpoint_soon = false;
                self.maintenance.checkpoint_running = true;
                self.maintenance.catalog_running = self.meta().map_or(0, |meta| meta.applied);
            }
            Err(_) => {
                for group in groups {
                    self.replicas
                        .get_mut(&group)
                        .expect("it was just encoded")
                        .dirty = true;
                }
            }
        }
    }

    fn dirty_states(&mut self) -> Vec<(u64, Bytes)> {
        let mut states = Vec::new();
        for replica in self.replicas.values_mut().filter(|replica| replica.dirty) {
            replica.dirty = false;
            states.push((replica.uid().0, replica.encode()));
        }
        states
    }

    fn retain(&mut self) {
        let Some(meta) = self.meta() else {
            return;
        };
        let now_ms = clock::wall_ms();
        let topics: Vec<_> = meta
            .catalog
            .topics
            .values()
            .filter(|topic| !topic.internal)
            .cloned()
            .collect();
        for topic in topics {
            let config = LogConfig::of(&topic, self.settings.min_insync_replicas);
            let keeps_all = config.retention_ms.is_none() && config.retention_bytes.is_none();
            if keeps_all || !config.deletes {
                continue;
            }
            let oldest_ts = config
                .retention_ms
                .map(|ms| now_ms.saturating_sub_unsigned(ms));
            for partition in &topic.partitions {
                self.retain_group(partition.group, config.retention_bytes, oldest_ts);
            }
        }
    }

    fn retain_group(&mut self, group: GroupUid, bytes: Option<u64>, oldest_ts: Option<i64>) {
        // On a full disk every replica trims its own log: the leader's trim entry may be behind records for which
        // followers have no room. The topic's config must be current, though.
        let trims_alone = self.disk_full && self.has_current_catalog();
        let replica = self.replicas.get(&group);
        let Some(replica) = replica.filter(|replica| replica.is_serving() || trims_alone) else {
            return;
        };
        let State::Records(records) = &replica.state else {
            return;
        };
        let start_offset = records.log().start_offset();
        let retention = Retention {
            bytes,
            oldest_ts,
            below_offset: None,
            limit_index: replica.group().trimmable(),
        };
        let Some(trim) = self.index.offset_to_keep(group.0, retention) else {
            return;
        };
        let offset = trim.offset as i64;
        if replica.is_serving() && offset > start_offset {
            self.order(group, Ticket::Unawaited, Control::Trim { offset });
        }
        if trims_alone {
            self.trim_storage(group, offset);
        }
    }

    /// Whether the metadata group has a leader, and this node has applied an entry of that leader's term, everything that
    /// was committed when it started, and everything that it has received since.
    fn has_current_catalog(&self) -> bool {
        self.meta().is_some_and(|meta| {
            let leadership = meta.group.leadership();
            leadership.leader != 0
                && meta.group.term_of(meta.applied) == Some(leadership.term)
                && meta.group.is_caught_up()
                // Only committed entries are applied, so the commit index is at the last index too.
                && meta.applied == meta.group.last_index()
        })
    }

    /// Proposes an expiry entry in each led partition that needs one.
    fn expire_producers(&mut self) {
        // The reserve of a full disk is for entries that free space.
        if self.disk_full {
            return;
        }
        let now_ms = clock::wall_ms();
        let expiration_ms = self.settings.producer_id_expiration.as_millis() as i64;
        let led = self
            .replicas
            .values_mut()
            .filter(|replica| replica.is_serving());
        let due = led.filter_map(|replica| {
            let group = replica.uid();
            let log = replica.records()?.log();
            let expiry =
                log.producers()
                    .plan_expiry(log.high_watermark(), now_ms, expiration_ms)?;
            Some((group, expiry))
        });
        for (group, expiry) in due.collect::<Vec<_>>() {
            self.order(group, Ticket::Unawaited, Control::ExpireProducers(expiry));
        }
    }

    fn order(&mut self, group: GroupUid, ticket: Ticket, control: Control) {
        if let Some(records) = self
            .replicas
            .get_mut(&group)
            .and_then(super::replica::Replica::records)
        {
            records.replica.order(ticket, control, None);
            self.touch(group);
        }
    }

    /// Trims the metadata commands that the checkpointed catalog covers, once there are enough of them.
    fn trim_catalog(&mut self) {
        let index = self.maintenance.catalog_running;
        let Some(replica) = self.replicas.get(&GroupUid::META) else {
            return;
        };
        if index < replica.group().trim().index + self.settings.snapshot_log_entries {
            return;
        }
        let term = replica
            .group()
            .term_of(index)
            .expect("an applied entry that is kept has a term");
        let snapshot_bytes = replica.encode().len();
        self.metrics.raft.note_snapshot(snapshot_bytes);
        self.submit_trim(GroupUid::META, Trim { index, term }, 0);
    }

    fn submit_trim(&mut self, group: GroupUid, trim: Trim, offset: i64) {
        let Some(of) = self.replicas.get(&group).map(Replica::as_author) else {
            return;
        };
        let mut record = Record::new(Kind::TrimPrefix, group.0, Bytes::new());
        record.index = trim.index;
        record.term = trim.term;
        record.base_offset = offset as u64;
        self.tasks.push(Task {
            records: vec![record],
            token: Token::Trimmed { of, trim, offset },
        });
    }

    fn leading_log(&mut self, group: GroupUid) -> Result<(i64, i64), GroupError> {
        let replica = self.replicas.get_mut(&group).ok_or(GroupError::Unknown)?;
        if !replica.is_serving() {
            return Err(GroupError::NotLeader(replica.hint()));
        }
        let log = replica
            .records()
            .map(|records| (records.log().start_offset(), records.log().high_watermark()));
        log.ok_or(GroupError::Unknown)
    }

    fn measure(&mut self) {
        self.watch_disk();
        let stats = self.writer.stats();
        self.report(&stats);
    }

    /// Checks for a full disk. The remaining space is reserved for trimming, so no records may be accepted once the
    /// disk is known to be full.
    pub(super) fn watch_disk(&mut self) {
        let room = self.writer.writable_bytes();
        self.record_budget.renew(room, !self.tasks.is_empty());
        let is_full = self.writer.is_disk_full();
        if is_full != self.disk_full {
            self.disk_full = is_full;
            // More segments are worth defragmenting on a full disk.
            self.maintenance.checkpoint_soon |= is_full;
            match is_full {
                true => {
                    warn!(
                        "the disk is full: nothing is taken until space is freed, and others lead what they can"
                    )
                }
                false => warn!("the disk has space again"),
            }
            self.announce_eligibility();
        }
    }

    fn report(&self, stats: &Stats) {
        let metrics = &self.metrics;
        let leading = self
            .replicas
            .values()
            .filter(|replica| replica.group().is_leader())
            .count();
        metrics.raft.groups.set_len(self.replicas.len());
        metrics.raft.leader_count.set_len(leading);
        metrics
            .raft
            .follower_count
            .set_len(self.replicas.len() - leading);
        if let Some(meta) = self.meta() {
            metrics.catalog.topics.set_len(meta.catalog.topics.len());
            metrics
                .catalog
                .partitions
                .set_len(meta.catalog.partition_count());
        }
        let log = &metrics.wal;
        log.bytes.follow(stats.frame_bytes);
        log.frames.follow(stats.frames);
        log.records.follow(stats.records);
        log.syncs.follow(stats.frames);
        log.sync_latency.set(
            stats.sync_p50_us,
            stats.sync_p99_us,
            stats.sync_max_us,
            stats.sync_total_us,
            stats.frames,
        );
        log.recycled.follow(stats.recycled);
        log.checkpoints.follow(stats.checkpoints);
        log.defragmented.follow(stats.defragmented_bytes);
        log.direct_io.set(stats.direct_io.into());
        log.disk_full.set(stats.disk_full.into());
        metrics.queue.note(Queue::Wal, stats.queue);
        for (state, count) in [
            (SegmentState::Open, stats.segments_unsealed),
            (SegmentState::Sealed, stats.segments_sealed),
            (SegmentState::Sorted, stats.segments_sorted),
            (SegmentState::Pool, stats.pool),
        ] {
            log.segments.at(state).set(count as i64);
        }
    }
}

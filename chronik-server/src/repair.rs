//! The thread that repairs this node's damaged replicas. The shard schedules the jobs, and `chronik_core::repair` decides.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use chronik_core::catalog::{Command, Outcome, TopicOutcome};
use chronik_core::ids::NodeId;
use chronik_core::repair::{
    DamagedEntries, Fill, Losses, Method, RepairState, Step, describe_offsets,
};
use chronik_wal::{ColdStore, Damage, FileId, ReplaceError, Replacement, Rewritten, Row, WalEvent};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::broker::{Broker, VERIFY_BYTES};
use crate::peer::Peers;
use crate::rpc::{Reply, Request};
use crate::shard::event::{ControlEvent, LogEvent};
use crate::shard::{
    DamagedFile, RepairEvent, RepairJob, RepairReport, ShardRouter, row_of_peer_entry,
};

/// The limit for all that a repair reads, here and on other nodes.
const BYTES_PER_SECOND: u32 = 64 << 20;
const PAUSE_AFTER_BYTES: usize = 1 << 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

struct Repairer {
    store: ColdStore,
    shard: ShardRouter,
    broker: Broker,
    peers: Peers,
    /// Runs one request at a time; everything else on this thread blocks.
    runtime: Runtime,
    unpaced_bytes: Cell<usize>,
}

/// Starts the thread, which ends with the shard.
pub(crate) fn start(
    mut jobs: mpsc::Receiver<RepairJob>,
    store: ColdStore,
    shard: ShardRouter,
    broker: Broker,
    peers: Peers,
) -> io::Result<()> {
    let run = move || {
        let runtime = Builder::new_current_thread().enable_time().build();
        let repairer = Repairer {
            store,
            shard,
            broker,
            peers,
            runtime: runtime.expect("a runtime without I/O needs no system resources"),
            unpaced_bytes: Cell::new(0),
        };
        while let Some(job) = jobs.blocking_recv() {
            let finished = RepairEvent::Finished(job.group, repairer.run(&job));
            repairer.shard.send_blocking(ControlEvent::Repair(finished));
        }
    };
    let thread = std::thread::Builder::new().name("repair".to_owned());
    thread.spawn(run).map(drop)
}

impl Repairer {
    fn run(&self, job: &RepairJob) -> RepairReport {
        let state = match &job.method {
            Method::Copy => return self.replace_files(job),
            Method::Trim => match self.checkpoint_catalog(job) {
                Some(index) => {
                    info!(partition = %job.name, index, "repaired damaged data by trimming the log behind a checkpoint");
                    self.broker.metrics().repair.completed.increment();
                    return RepairReport {
                        obsolete: Some((index, 0)),
                        ..RepairReport::default()
                    };
                }
                None => RepairState::Delayed("no checkpoint covers the entries yet".to_owned()),
            },
            Method::Rebuild { leader } => match self.start_rebuild(job, *leader) {
                Ok(()) => RepairState::Rebuilding,
                Err(reason) => RepairState::Delayed(reason),
            },
            Method::Wait(state) => state.clone(),
        };
        let states = job
            .files
            .iter()
            .map(|file| (file.damage.file, state.clone()));
        RepairReport {
            states: states.collect(),
            ..RepairReport::default()
        }
    }

    /// Returns the last damaged index of the metadata log, once the catalog on disk includes it.
    fn checkpoint_catalog(&self, job: &RepairJob) -> Option<u64> {
        let last = job.files.iter().map(|file| file.damage.last_index).max();
        let last = last.filter(|last| *last <= job.log.committed)?;
        self.runtime.block_on(self.shard.await_checkpoint())?;
        Some(last)
    }

    /// A leader knows only the damage that it has read, so it reads its whole log before this copy is given up.
    fn start_rebuild(&self, job: &RepairJob, leader: NodeId) -> Result<(), String> {
        let group = job.group;
        let mut first_index = 0;
        while first_index <= job.log.committed {
            first_index = match self.call(leader, &Request::VerifyLog { group, first_index }) {
                Some(Reply::Verified { next_index }) if next_index > first_index => next_index,
                Some(Reply::Rejected(reason)) => return Err(format!("node {leader}: {reason}")),
                _ => return Err(format!("node {leader} did not verify its log")),
            };
            self.pace(VERIFY_BYTES);
        }

        let deleted = || "the partition was deleted".to_owned();
        let (topic, number) = job.name.topic_partition().ok_or_else(deleted)?;
        let topic = self.broker.topic(topic).ok_or_else(deleted)?;
        if topic
            .partitions
            .get(number)
            .map(|partition| partition.group)
            != Some(group)
        {
            return Err(deleted());
        }

        let command = Command::RebuildReplica {
            topic: topic.id,
            partition: number as u32,
            replica: job.replica,
        };
        let proposal = self.broker.proposals().propose(command, CALL_TIMEOUT);
        match self.runtime.block_on(proposal) {
            Ok(Outcome::Topics(outcomes)) => {
                if let [TopicOutcome::Rejected(error)] = &outcomes[..] {
                    return Err(error.to_string());
                }
            }
            Ok(other) => return Err(format!("{other:?}")),
            Err(error) => return Err(error.to_string()),
        }

        warn!(partition = %job.name, %leader, "rebuilding the damaged replica of a compacted partition from its leader");
        self.broker.metrics().repair.rebuilds.increment();
        Ok(())
    }

    fn replace_files(&self, job: &RepairJob) -> RepairReport {
        let is_newly_missing = |file: &DamagedFile| {
            matches!(file.damage.file, FileId::Cold { .. })
                && file.state == RepairState::Repairing
                && !file.damage.path.exists()
        };
        if job.files.iter().any(is_newly_missing) {
            self.find_missing_files(job);
        }

        let mut report = RepairReport::default();
        for DamagedFile { damage, .. } in &job.files {
            match self.replace_file(job, damage) {
                Ok(None) => report.has_progress = true,
                Err(ReplaceError::Gone) => {}
                Ok(Some(losses)) if losses.obsolete.is_some() => {
                    report.obsolete = report.obsolete.max(losses.obsolete)
                }
                Ok(Some(losses)) => {
                    let state = RepairState::Incomplete(losses);
                    report.states.push((damage.file, state));
                }
                Err(error) => {
                    let state = RepairState::Delayed(error.to_string());
                    report.states.push((damage.file, state));
                    break;
                }
            }
        }

        // The operator's command ends with the damage report. A crash must not undo it after that.
        if job.consent.is_some() {
            self.runtime.block_on(self.shard.await_checkpoint());
        }
        report
    }

    /// A file that is missing may have gone with its directory. The replica must not count as intact once it has that
    /// one back, so this reads the start of its other files.
    fn find_missing_files(&self, job: &RepairJob) {
        for (file, _) in self.store.list_files().unwrap_or_default() {
            if matches!(file, FileId::Cold { group, .. } if group == job.group.0)
                && let Ok(Some(mut scrub)) = self.store.scrub(file)
                && let Ok(Some(step)) = scrub.step()
            {
                self.pace(step.bytes as usize);
                for (group, damage) in step.damage {
                    let damaged = LogEvent::Wal(WalEvent::Damaged { group, damage });
                    self.shard.send_blocking(damaged);
                }
            }
        }
    }

    /// Returns what the new file would have lost, if that kept it from replacing the damaged one.
    fn replace_file(
        &self,
        job: &RepairJob,
        damage: &Damage,
    ) -> Result<Option<Losses>, ReplaceError> {
        let mut replacement = self.store.repair(job.group.0, damage.index)?;
        let mut losses = Losses::default();
        let mut keep = |_: &Row, stored: &[u8]| {
            self.pace(stored.len());
            Rewritten::Unchanged
        };
        loop {
            match replacement.copy_through(u64::MAX, &mut keep) {
                Ok(()) => break,
                Err(ReplaceError::Damaged(found)) => {
                    self.fill(job, &found, &mut replacement, &mut losses)?
                }
                Err(error) => return Err(error),
            }
        }

        if !losses.is_acceptable(job.consent.as_ref()) {
            return Ok(Some(losses));
        }

        // A peer's entries may hold records that this replica had compacted away, so the next pass starts over.
        // That also holds for a topic that is not compacted at the moment.
        replacement.commit(Some(0))?;
        let file = damage.path.display();
        let metrics = &self.broker.metrics().repair;
        if losses.needs_consent {
            let offsets = describe_offsets(&losses.offsets);
            warn!(partition = %job.name, %file, "skipped lost records at an operator's request: {offsets}");
            metrics.skipped.increment();
        } else {
            info!(partition = %job.name, %file, "repaired damaged data");
            metrics.completed.increment();
        }

        Ok(None)
    }

    /// Writes one damaged range from the entries of peers.
    fn fill(
        &self,
        job: &RepairJob,
        damage: &Damage,
        replacement: &mut Replacement,
        losses: &mut Losses,
    ) -> Result<(), ReplaceError> {
        let last_index = damage.last_index.min(replacement.last_index());
        let offset = |offset: u64| i64::try_from(offset).unwrap_or(i64::MAX);
        let damaged = DamagedEntries {
            indexes: replacement.next_index()..=last_index,
            offsets: offset(damage.first_offset)..offset(damage.next_offset),
        };
        let fill = Fill::new(&job.log, &job.peers, damaged, job.consent.is_some(), losses);
        let mut fill = fill.ok_or(ReplaceError::Uncommitted)?;
        while let Some(step) = fill.next_step() {
            match step {
                Step::Ask { node, first_index } => {
                    let request = Request::Entries {
                        group: job.group,
                        first_index,
                        last_index,
                    };
                    let offer = match self.call(node, &request) {
                        Some(Reply::Offer(offer)) => Some(offer),
                        _ => None,
                    };
                    let bytes = offer.as_ref().map_or(0, |offer| offer.data_bytes());
                    self.broker.metrics().repair.fetched.add(bytes as u64);
                    self.pace(bytes);
                    fill.on_response(node, offer);
                }
                Step::Put(checked) => {
                    replacement.put(&row_of_peer_entry(&checked), &checked.entry.data)?
                }
                Step::Erase {
                    last_index,
                    term,
                    next_offset,
                } => replacement.erase_through(last_index, term, next_offset as u64)?,
            }
        }

        Ok(())
    }

    fn call(&self, node: NodeId, request: &Request) -> Option<Reply> {
        let reply = request.send(&self.peers, node, CALL_TIMEOUT);
        self.runtime.block_on(reply)
    }

    fn pace(&self, bytes: usize) {
        let unpaced = self.unpaced_bytes.take() + bytes;
        if unpaced < PAUSE_AFTER_BYTES {
            self.unpaced_bytes.set(unpaced)
        } else {
            std::thread::sleep(Duration::from_secs(unpaced as u64) / BYTES_PER_SECOND)
        }
    }
}

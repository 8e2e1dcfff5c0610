//! Backfills a replica from the disks of the other replicas, when the bucket does not supply the records.
//!
//! It uses the requests that repair damaged disks, and `chronik_core::repair::PeerCopy` decides what is written.

use chronik_core::ids::NodeId;
use chronik_core::repair::{CopyStep, PeerCopy};
use chronik_wal::{ReplaceError, Replacement, Trim};

use super::TierService;
use super::replica_logs::ReplicaLogs;
use super::worker::JobError;
use crate::shard::event::{BackfillTask, ReplicaJob, ReplicaOutcome};
use crate::shard::row_of_peer_entry;

pub(super) struct PeerBackfill<'a> {
    pub(super) service: &'a TierService,
    pub(super) replicas: ReplicaLogs<'a>,
    pub(super) job: &'a ReplicaJob,
    pub(super) task: &'a BackfillTask,
}

impl PeerBackfill<'_> {
    /// Copies from the first replica that can supply older records. `bucket_error` says why the bucket has not.
    pub(super) fn run(&self, bucket_error: &str) -> Result<ReplicaOutcome, JobError> {
        let backfill = &self.task.backfill;
        let target_bytes = self.service.options.settings.object_bytes;
        let mut peers = self.replicas.list_nodes(self.job.location.topic)?;
        peers.retain(|node| *node != self.replicas.own_node());

        let mut reports = Vec::new();
        let mut silent = None;
        let mut copy_error = None;
        for node in peers {
            if self.service.broker.view().unreachable.contains_key(&node) {
                silent = Some(node);
                continue;
            }
            let holding = match self.replicas.ask_local_start(node) {
                Ok(Some(holding)) => holding,
                Ok(None) => continue,
                Err(_) => {
                    silent = Some(node);
                    continue;
                }
            };
            reports.push(holding);

            let end = backfill.local_start;
            let Some(copy) = PeerCopy::plan(&backfill.entry, end, holding.start, target_bytes)
            else {
                continue;
            };
            match self.copy_from(node, copy) {
                Ok(()) => return Ok(ReplicaOutcome::Backfilled),
                Err(error) if is_interruption(&error) => return Ok(ReplicaOutcome::Interrupted),
                Err(error) => copy_error = Some(error),
            }
        }

        let reason = match (copy_error, silent) {
            (Some(error @ JobError::DiskShort), _) => error.to_string(),
            (Some(error), _) => format!("{bucket_error}; {error}"),
            (None, Some(node)) => {
                format!("{bucket_error}; node {node} may have the records, but does not respond")
            }
            (None, None) => format!("{bucket_error}; no other replica has the records"),
        };
        Ok(ReplicaOutcome::BackfillFailed {
            reason,
            local_start: backfill.local_start,
            peers: backfill.compare_with_peers(&reports, silent.is_some()),
        })
    }

    /// After a failure the local log is as it was.
    fn copy_from(&self, node: NodeId, mut copy: PeerCopy) -> Result<(), JobError> {
        if crate::chaos::are_repairs_delayed() {
            return Err(JobError::ReplicaLacks(node));
        }

        let mut replacement = None;
        let mut bytes = 0;
        while let Some(indexes) = copy.missing_indexes() {
            let (first_index, last_index) = indexes.into_inner();
            for entry in self.replicas.read_entries(node, first_index, last_index)? {
                bytes += entry.data.len() as u64;
                if bytes > self.task.room_bytes {
                    return Err(JobError::DiskShort);
                }

                let steps = copy
                    .take_entry(entry)
                    .map_err(|_| JobError::ReplicaLacks(node))?;
                for step in steps {
                    self.write_step(step, &mut replacement)
                        .map_err(wrap_replace_error)?;
                }
            }
        }

        let replacement = replacement.expect("a complete copy has begun");
        replacement.commit(Some(0)).map_err(wrap_replace_error)?;

        let metrics = &self.service.broker.metrics().tier;
        metrics.backfilled.add(bytes);
        metrics.backfilled_from_peers.add(bytes);
        Ok(())
    }

    fn write_step(
        &self,
        step: CopyStep,
        replacement: &mut Option<Replacement>,
    ) -> Result<(), ReplaceError> {
        const NOT_BEGUN: &str = "the first step begins the copy";

        match step {
            CopyStep::Begin { start, term } => {
                // The term before the first entry is unknown, and Raft never asks for it.
                let new_trim = Trim {
                    index: start.index - 1,
                    term,
                    offset: start.offset as u64,
                };
                let group = self.job.replica.group.0;
                let first_index = self.task.backfill.local_start.index;
                let store = &self.service.store;
                *replacement = Some(store.begin_prepend(group, first_index, new_trim)?);
                Ok(())
            }
            CopyStep::Put(checked) => {
                let replacement = replacement.as_mut().expect(NOT_BEGUN);
                replacement.put(&row_of_peer_entry(&checked), &checked.entry.data)
            }
            CopyStep::Erase {
                last_index,
                term,
                next_offset,
            } => {
                let replacement = replacement.as_mut().expect(NOT_BEGUN);
                replacement.erase_through(last_index, term, next_offset as u64)
            }
        }
    }
}

pub(super) fn wrap_replace_error(error: ReplaceError) -> JobError {
    JobError::Replace(Box::new(error))
}

/// Whether a backfill has failed only because the start of the local log was in use or has changed.
pub(super) fn is_interruption(error: &JobError) -> bool {
    let JobError::Replace(error) = error else {
        return false;
    };
    matches!(
        **error,
        ReplaceError::Busy | ReplaceError::Gone | ReplaceError::Stopped
    )
}

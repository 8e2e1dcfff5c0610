//! Runs one job of a replica with blocking calls: a backfill, a call to other replicas, or the search of a recovery.
//!
//! None of them writes to the bucket.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core::partition::EpochStart;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_core::tier::{Backfill, ChosenReplica, RecoveredLog, RunReader, find_newest_run};
use chronik_wal::{Footer, From};
use tokio::runtime::Handle;
use tracing::{info, warn};

use super::TierService;
use super::objects::PartitionObjects;
use super::peer_backfill::{PeerBackfill, is_interruption, wrap_replace_error};
use super::replica_logs::ReplicaLogs;
use super::worker::JobError;
use crate::remote::download_footer;
use crate::shard::event::{BackfillTask, ReplicaJob, ReplicaOutcome, ReplicaWork};
use crate::shard::{CHANGES_MEMBERS, describe_object};

pub(super) struct ReplicaWorker<'a> {
    service: &'a TierService,
    objects: PartitionObjects<'a>,
    job: &'a ReplicaJob,
}

/// An object that a search has found, as its footer describes it.
struct FoundObject {
    object: Object,
    epochs: Vec<EpochStart>,
}

impl ReplicaWorker<'_> {
    pub(super) fn run(
        service: &TierService,
        runtime: &Handle,
        job: &ReplicaJob,
    ) -> Result<ReplicaOutcome, JobError> {
        let group = job.replica.group;
        let worker = ReplicaWorker {
            service,
            objects: PartitionObjects::new(service, group, &job.location),
            job,
        };

        match &job.work {
            ReplicaWork::Backfill(task) => worker.backfill(task, runtime),
            ReplicaWork::ReportDamage { leader, objects } => {
                // To a node with a wrong URL or an unmounted directory, every object seems to be missing.
                if runtime.block_on(service.check_bucket()).is_ok() {
                    let replicas = ReplicaLogs::new(service, runtime, group);
                    replicas.report_damage(*leader, objects.clone());
                }
                Ok(ReplicaOutcome::Reported)
            }
            ReplicaWork::CheckHandover(handover) => {
                let replicas = ReplicaLogs::new(service, runtime, group);
                Ok(ReplicaOutcome::HandoverChecked {
                    handover: handover.clone(),
                    wait: replicas.check_handover(handover),
                })
            }
            ReplicaWork::Search(chosen) => {
                runtime.block_on(service.check_bucket())?;
                let found = worker.search(chosen)?;

                // A bucket that is a directory may have been unmounted during the search.
                runtime.block_on(service.check_bucket())?;
                Ok(ReplicaOutcome::Searched(found))
            }
        }
    }

    /// The bucket comes first, because a download costs the other replicas nothing.
    fn backfill(&self, task: &BackfillTask, runtime: &Handle) -> Result<ReplicaOutcome, JobError> {
        let bucket_error = match &task.bucket_error {
            Some(error) => error.clone(),
            None => match self.backfill_from_bucket(task) {
                Ok(outcome) => return Ok(outcome),
                Err(error) if is_interruption(&error) => return Ok(ReplicaOutcome::Interrupted),
                Err(error) => error.to_string(),
            },
        };

        let from_peers = PeerBackfill {
            service: self.service,
            replicas: ReplicaLogs::new(self.service, runtime, self.job.replica.group),
            job: self.job,
            task,
        };
        from_peers.run(&bucket_error)
    }

    /// Puts one object in front of the local log.
    fn backfill_from_bucket(&self, task: &BackfillTask) -> Result<ReplicaOutcome, JobError> {
        let backfill = &task.backfill;
        let start = backfill.local_start;
        let complete = ReplicaOutcome::Complete {
            limits: task.limits,
            first_index: start.index,
        };

        let listed = self
            .objects
            .expand(&backfill.entry)
            .inspect_err(|error| self.objects.report_if_damaged(&backfill.entry, error))?;
        let Some(object) = backfill.choose_object(&listed) else {
            return Ok(complete);
        };

        // If this look fails, the download finds out why.
        if self
            .is_missing_part_too_old(backfill, &object)
            .unwrap_or(false)
        {
            return Ok(complete);
        }
        if object.bytes > task.room_bytes {
            return Err(JobError::DiskShort);
        }

        let (footer, bytes) = self
            .objects
            .download_verified(&object)
            .inspect_err(|error| self.objects.report_if_damaged(&object, error))?;
        let group = self.job.replica.group.0;
        let store = &self.service.store;
        store
            .prepend(group, start.index, start.offset as u64, &footer, &bytes)
            .map_err(wrap_replace_error)?;

        let metrics = &self.service.broker.metrics().tier;
        metrics.backfilled.add(object.len);
        Ok(ReplicaOutcome::Backfilled)
    }

    /// Local retention usually ends inside an object, whose newest record is then recent although the trimmed ones are
    /// not. One block tells, which saves a restarted node the download of an object for each partition.
    fn is_missing_part_too_old(
        &self,
        backfill: &Backfill,
        object: &Object,
    ) -> Result<bool, JobError> {
        let start = backfill.local_start;
        if backfill.oldest_ts.is_none() || object.next_offset <= start.offset {
            return Ok(false);
        }

        let bucket = &self.service.bucket;
        let key = self.job.location.key(object.name);
        let footer = download_footer(bucket, &key, object.len)?;
        let last_missing = From::Offset(start.offset as u64 - 1);
        let Some(number) = footer.blocks_from(last_missing).next() else {
            return Ok(false);
        };

        let range = footer.byte_range(number..number + 1);
        let bytes = bucket.get(&key, range.clone()).wait()?;
        let block = footer.decode(number, &bytes, range.start)?;
        let entry = block.entries(last_missing).next();
        Ok(entry.is_some_and(|entry| backfill.is_too_old(entry.row.max_ts)))
    }

    /// Returns the log that the bucket holds, if it is better than the replica's own.
    fn search(&self, chosen: &ChosenReplica) -> Result<Option<RecoveredLog>, JobError> {
        let (older, newer): (BTreeMap<ObjectName, u64>, BTreeMap<ObjectName, u64>) = self
            .objects
            .list()?
            .into_iter()
            .filter(|(name, _)| !name.is_page)
            .partition(|(name, _)| name.first_offset < chosen.paged_below());

        // Usually the replica is not behind, and the footers of the many older objects need not be read.
        let mut found = self.read_footers(newer)?;
        if !found.values().any(|found| chosen.is_behind(&found.object)) {
            return Ok(None);
        }
        found.extend(self.read_footers(older)?);

        let partition = &self.job.name;
        loop {
            let run = find_newest_run(found.values().map(|found| found.object).collect());
            if !run.last().is_some_and(|last| chosen.is_behind(last)) {
                return Ok(None);
            }

            info!(%partition, objects = run.len(), "the bucket has later records than any remaining replica; reading them for the recovery");
            let mut reader = RunReader::new(chosen);
            if let Some(damaged) = self.read_run(&run, &found, &mut reader)? {
                found.remove(&damaged);
                continue;
            }

            return match reader.finish() {
                Ok(recovered) => Ok(Some(recovered)),
                Err(reason) => {
                    warn!(%partition, %reason, "the recovery cannot use the later records in the bucket");
                    Ok(None)
                }
            };
        }
    }

    /// Describes the objects of these names and sizes, except damaged ones.
    fn read_footers(
        &self,
        listed: BTreeMap<ObjectName, u64>,
    ) -> Result<BTreeMap<ObjectName, FoundObject>, JobError> {
        let mut found = BTreeMap::new();
        for (name, len) in listed {
            let key = self.job.location.key(name);
            let footer = match download_footer(&self.service.bucket, &key, len) {
                Ok(footer) => footer,
                Err(error) if error.is_damage() => {
                    warn!(partition = %self.job.name, %error, "the recovery does without a damaged object");
                    continue;
                }
                Err(error) => return Err(error.into()),
            };

            let epochs = footer.terms().iter().map(|start| EpochStart {
                epoch: i32::try_from(start.term).unwrap_or(i32::MAX),
                offset: start.offset as i64,
            });
            let epochs = epochs.collect();
            let object = describe_object(name, footer.summary());
            found.insert(name, FoundObject { object, epochs });
        }
        Ok(found)
    }

    /// Passes a run to its reader. Stops at the first damaged object, and returns its name.
    fn read_run(
        &self,
        run: &[Object],
        found: &BTreeMap<ObjectName, FoundObject>,
        reader: &mut RunReader<'_>,
    ) -> Result<Option<ObjectName>, JobError> {
        for object in run {
            reader.add_object(*object, &found[&object.name].epochs);
            if !reader.needs_entries(object) {
                continue;
            }

            match self.objects.download_verified(object) {
                Ok((footer, bytes)) => read_entries(&footer, &bytes, reader)?,
                Err(error) if error.is_damage() => {
                    warn!(partition = %self.job.name, %error, "the recovery does without a damaged object");
                    return Ok(Some(object.name));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}

fn read_entries(
    footer: &Footer,
    object: &Bytes,
    reader: &mut RunReader<'_>,
) -> Result<(), JobError> {
    for number in footer.blocks_from(From::Index(0)) {
        let block = footer.decode(number, object, 0)?;
        for entry in block.entries(From::Index(0)) {
            if entry.row.flags & CHANGES_MEMBERS == 0 {
                reader.add_entry(entry.row.index, &entry.bytes);
            }
        }
    }
    Ok(())
}

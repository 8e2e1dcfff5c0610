//! When the WAL thread asks for a checkpoint, and what it releases once one is on disk.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;

use super::Appender;
use crate::event::WalEvent;
use crate::format::checkpoint::Checkpoint;
use crate::limits::{CHECKPOINT_BYTES_PER_S, LOG_BYTES_PER_CHECKPOINT_BYTE};
use crate::maintenance::{Job, throttle_delay};
use crate::mover::held::HeldFile;
use crate::options::Stage;
use crate::record::{GroupUid, MovePolicy};

/// Changes to cold files that wait for a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Unrecorded {
    pub(super) has_round: bool,
    /// The group, install lsn and clean offset of each replacement.
    pub(super) replaced: Vec<(GroupUid, u64, u64)>,
    dropped: Vec<HeldFile>,
}

/// The WAL thread's knowledge of its checkpoints.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The lsn, length and time of the newest one of this process.
    pub(super) lsn: u64,
    pub(super) file_bytes: u64,
    taken_at: Option<Instant>,
    /// Bytes of the segments that were sealed since.
    sealed_bytes: u64,
    is_requested: bool,
    /// When to ask for the next one, for a replacement.
    pub(super) request_at: Option<Instant>,
    pub(super) unrecorded: Unrecorded,
    /// What each checkpoint that is not on disk yet records, by its number.
    recording: VecDeque<(u64, Unrecorded)>,
    next_number: u64,
}

impl Checkpoints {
    /// Whether the segments of the last round have not been released yet.
    pub(super) fn has_unrecorded_round(&self) -> bool {
        let mut recording = self.recording.iter();
        self.unrecorded.has_round || recording.any(|(_, changes)| changes.has_round)
    }

    /// Schedules a request, so that many small replacements share a checkpoint.
    pub(super) fn request_soon(&mut self) {
        let pause = throttle_delay(self.file_bytes, CHECKPOINT_BYTES_PER_S);
        self.request_at = Some(self.taken_at.map_or_else(Instant::now, |at| at + pause));
    }
}

impl<T, S: FnMut(WalEvent<T>)> Appender<T, S> {
    /// Takes a checkpoint. Everything before it in the queue is durable now, and nothing after it has been touched.
    pub(super) fn checkpoint(
        &mut self,
        states: Vec<(GroupUid, Bytes)>,
        policies: Vec<(GroupUid, MovePolicy)>,
    ) {
        for (uid, state) in states {
            self.manifest.set_state(uid, state);
        }
        for (uid, policy) in policies {
            self.manifest.set_policy(uid, policy);
        }

        self.counters.set_wants_checkpoint(false);
        let lsn = self.next_lsn - 1;
        let states = self.manifest.states();
        let checkpoint = Checkpoint {
            lsn,
            groups: states.map(|(uid, state)| (uid, state.clone())).collect(),
            cold: self.manifest.cold_lists(),
        };

        let known = &mut self.state.checkpoints;
        known.unrecorded.dropped = self.manifest.take_dropped();
        let number = known.next_number;
        let changes = std::mem::take(&mut known.unrecorded);
        known.recording.push_back((number, changes));
        *known = Checkpoints {
            lsn,
            file_bytes: checkpoint.file_bytes() as u64,
            taken_at: Some(Instant::now()),
            recording: std::mem::take(&mut known.recording),
            next_number: number + 1,
            ..Checkpoints::default()
        };
        self.size_ballast(checkpoint.groups.len());
        self.state.backlog.push_back(Job::Checkpoint {
            checkpoint,
            number,
            dead: self.manifest.dead_segments(lsn),
        });
        self.dispatch_jobs();
        self.start_round();
    }

    /// The checkpoint `number` is on disk. It also stands for earlier ones that a full disk kept from being written.
    pub(super) fn on_checkpointed(&mut self, lsn: u64, number: u64, dead: Vec<u32>) {
        self.counters.checkpointed(lsn);
        let recording = &mut self.state.checkpoints.recording;
        let count = recording.partition_point(|(other, _)| *other <= number);
        for (_, changes) in Vec::from_iter(recording.drain(..count)) {
            if changes.has_round || !changes.replaced.is_empty() {
                self.options.on_stage.reach(Stage::Checkpointed);
            }
            for held in changes.dropped {
                held.set_listed(false);
            }
            for (group, install_lsn, clean_offset) in changes.replaced {
                self.manifest
                    .set_recorded_clean_offset(group, install_lsn, clean_offset);
                self.announce_cold(vec![group]);
                (self.sink)(WalEvent::Replaced { group });
            }
        }

        self.start_round();
        (self.sink)(WalEvent::Checkpointed { lsn });
        dead.into_iter().for_each(|number| self.retire(number));
        self.count_segments();
    }

    /// Checkpoints follow the growth of the log, so that they add little to what is written.
    pub(super) fn count_sealed_bytes(&mut self, bytes: u64) {
        let known = &mut self.state.checkpoints;
        known.sealed_bytes += bytes;
        if known.sealed_bytes >= known.file_bytes * LOG_BYTES_PER_CHECKPOINT_BYTE {
            self.request_checkpoint();
        }
    }

    /// Only a checkpoint frees space. That is urgent only on a full disk.
    pub(super) fn check_reclaimable(&mut self) {
        let is_disk_full = self.counters.is_disk_full();
        let is_known = if is_disk_full {
            self.state.checkpoints.is_requested
        } else {
            self.counters.wants_checkpoint()
        };
        if !is_known && self.manifest.has_reclaimable(is_disk_full) {
            self.counters.set_wants_checkpoint(true);
            if is_disk_full {
                self.request_checkpoint();
            }
        }
    }

    pub(super) fn request_checkpoint(&mut self) {
        self.counters.set_wants_checkpoint(true);
        if !std::mem::replace(&mut self.state.checkpoints.is_requested, true) {
            (self.sink)(WalEvent::CheckpointDue);
        }
    }
}

//! The cut of a backup: the instant that divides the transactions which the backup holds from those which it does not.
//!
//! The instant is a step of the [`Sequencer`] on the metadata leader. Before a node appends a commit marker, it asks the
//! sequencer on which [`Side`] of the cut the commit is. A commit before the cut is noted among the [`Commits`]. For one
//! after the cut, the node first *freezes* the partition: it keeps a [`FrozenLog`], which the backup holds instead of the
//! live log. A partition that gets no such marker is frozen when the backup asks for it.
//!
//! So a frozen log has every record from before the cut, and no commit marker from after it. A transaction that is open
//! in it is committed if the commits list it, and is aborted by a restore otherwise.
//!
//! This also keeps cause and effect together. A transaction can read the output of another one only after that one's
//! marker. If the reader is before the cut, so is that marker, and with it the whole other transaction.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::contents::PartitionBackup;
use crate::ids::TopicId;
use crate::partition::manifest::{Object, Position};
use crate::partition::{Log, Transactions};
use crate::raft::RaftGroup;
use crate::tier::job::Span;
use crate::transaction::Serial;

/// A transaction that its coordinator has decided to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub producer_id: i64,
    pub serial: Serial,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    Before,
    After,
}

/// Orders commits and the cut.
#[derive(Debug, Default)]
pub struct Sequencer {
    commits: Commits,
    is_taken: bool,
}

/// The transactions from before the cut whose markers may be missing from a frozen log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commits {
    /// By producer id. Only the newest matters, because a transaction begins after all markers of the previous one.
    serials: BTreeMap<i64, Serial>,
    /// The partitions of `__transaction_state` that could not be asked for their commits.
    unread_coordinators: BTreeSet<u32>,
}

/// An open transaction may have had its marker in another partition before the cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the outcome of a transaction is unknown, because __transaction_state/{0} is unavailable")]
pub struct UnknownOutcome(pub u32);

/// The committed part of a leader's log at one moment.
///
/// The objects of the manifest hold its beginning. The rest is its *tail*, which the backup uploads as objects of its own.
/// The manifest cannot take those, because they may have records of open transactions.
#[derive(Clone, Debug)]
pub struct FrozenLog {
    partition: PartitionBackup,
    high_watermark: i64,
    /// The entries that no object holds yet.
    tail: Option<Span>,
}

impl Sequencer {
    /// Must precede the markers of these commits.
    pub fn place(&mut self, commits: &[Commit]) -> Side {
        if self.is_taken {
            return Side::After;
        }

        self.commits.add(commits);
        Side::Before
    }

    /// Takes the cut. The caller adds the commits that the coordinators had decided before the nodes began to ask.
    pub fn take_cut(&mut self) -> Commits {
        self.is_taken = true;
        std::mem::take(&mut self.commits)
    }
}

impl Commits {
    pub fn add(&mut self, commits: &[Commit]) {
        for commit in commits {
            let newest = self
                .serials
                .entry(commit.producer_id)
                .or_insert(commit.serial);
            *newest = commit.serial.max(*newest);
        }
    }

    pub fn add_unread_coordinator(&mut self, coordinator: u32) {
        self.unread_coordinators.insert(coordinator);
    }

    /// Commits the open transactions of a frozen log that are before the cut, and has a restore abort the others.
    pub fn end_transactions(&self, partition: &mut PartitionBackup) -> Result<(), UnknownOutcome> {
        let committed = self.find_committed(&partition.transactions)?;
        partition
            .transactions
            .end_without_markers(partition.end.offset, &committed);
        Ok(())
    }

    /// Returns the producers whose open transaction is before the cut.
    pub fn find_committed(
        &self,
        transactions: &Transactions,
    ) -> Result<BTreeSet<i64>, UnknownOutcome> {
        let mut producer_ids = BTreeSet::new();
        for open in transactions.committable() {
            if self.serials.get(&open.producer.id) == Some(&open.serial) {
                producer_ids.insert(open.producer.id);
            } else if self.unread_coordinators.contains(&open.coordinator) {
                return Err(UnknownOutcome(open.coordinator));
            }
        }
        Ok(producer_ids)
    }
}

impl FrozenLog {
    pub fn new(topic: TopicId, number: u32, group: &RaftGroup, log: &Log) -> FrozenLog {
        let mut partition = PartitionBackup::capture(topic, number, group, log);
        partition.epochs = log.epochs().to_vec();
        partition.transactions = log.transactions().copy_as_of(group.committed());

        let high_watermark = log.high_watermark();
        let uploaded = log.manifest().end();
        let span = Span {
            first_index: uploaded.index.max(group.trim().index) + 1,
            last_index: group.committed(),
            first_offset: uploaded.offset.max(log.first_entry_offset()),
        };
        let has_tail = span.first_offset.max(log.start_offset()) < high_watermark
            && span.first_index <= span.last_index;

        FrozenLog {
            partition,
            high_watermark,
            tail: if has_tail { Some(span) } else { None },
        }
    }

    /// The term of the leader that has frozen it.
    pub fn term(&self) -> u64 {
        self.partition.leader_term
    }

    pub fn high_watermark(&self) -> i64 {
        self.high_watermark
    }

    pub fn transactions(&self) -> &Transactions {
        &self.partition.transactions
    }

    /// Returns what remains to be uploaded.
    pub fn tail(&self) -> Option<Span> {
        self.tail
    }

    /// Takes an object with the first entries of [`FrozenLog::tail`].
    pub fn add_object(&mut self, mut object: Object) {
        let Some(tail) = self.tail.take() else {
            return;
        };
        if object.next_offset < self.high_watermark && object.last_index < tail.last_index {
            self.tail = Some(Span {
                first_index: object.last_index + 1,
                last_index: tail.last_index,
                first_offset: object.next_offset,
            });
        }

        // The tail may begin with records that are deleted, and only wait to leave the disk.
        if object.next_offset <= object.first_offset().max(self.partition.start_offset) {
            return;
        }

        object.clean_offset = object.first_offset();
        self.partition.objects.push(object);
        self.partition.end = Position {
            index: object.last_index,
            term: object.last_term,
            offset: object.next_offset,
        };
    }

    /// Returns `None` until the tail is uploaded. The result still needs [`Commits::end_transactions`].
    pub fn describe(&self) -> Option<PartitionBackup> {
        if self.tail.is_some() {
            return None;
        }

        let mut partition = self.partition.clone();
        let end_offset = partition.end.offset;
        partition.epochs.retain(|epoch| epoch.offset < end_offset);
        Some(partition)
    }
}

#[cfg(test)]
mod tests;

//! Follows the offsets that transactions carry, to tell when a commit takes effect and to find
//! `offsets-outside-transaction`.
//!
//! The wire does not show whether a transaction holds the results of a consumer, or whether the two merely share a
//! process. The finding is therefore a warning, unless `copies` finds the duplicates that it causes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;

use chronik_proxy::Event;

use super::cases::{Cases, Origin, name_partition, sanitize};
use crate::proxy::finding::Kind;

const ENTRIES_MAX: usize = 100_000;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupPartition {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) partition: i32,
}

/// An offset that has become the committed offset of its group.
pub(super) struct Commit {
    pub(super) of: GroupPartition,
    pub(super) offset: i64,
    pub(super) is_transactional: bool,
}

#[derive(Default)]
struct Transaction {
    topics: BTreeSet<String>,
    offsets: BTreeMap<GroupPartition, i64>,
}

#[derive(Default)]
struct Progress {
    /// The highest offset that a transaction has committed, or that the group had at the start.
    covered: i64,
    has_transactional_commit: bool,
    /// The first OffsetCommit beyond `covered`.
    outside: Option<Origin>,
    /// Whether such a commit came after the first transactional write. A consumer that had finished by then is no
    /// part of a pipeline.
    overlaps_transactions: bool,
}

#[derive(Default)]
pub(super) struct Transactions {
    /// By transactional id.
    open: HashMap<String, Transaction>,
    open_entries: usize,
    has_transactional_write: bool,
    progress: BTreeMap<GroupPartition, Progress>,
    /// For each topic, the first topic of the latest transaction without offsets that wrote to it. Topics with the same
    /// entry are written together.
    written_without_offsets: BTreeMap<String, String>,
}

impl Transactions {
    /// Returns the commits that take effect with this event.
    pub(super) fn observe(
        &mut self,
        origin: &Origin,
        event: &Event,
        cases: &mut Cases,
    ) -> Vec<Commit> {
        if self.open_entries + self.progress.len() + self.written_without_offsets.len()
            >= ENTRIES_MAX
        {
            for kind in [Kind::OffsetsOutsideTransaction, Kind::Unprocessed] {
                cases.add_gap(kind, "the application commits too many partitions");
            }
            return Vec::new();
        }

        match event {
            Event::Produce(batch) => {
                if let Some(id) = &batch.transactional_id {
                    self.has_transactional_write = true;
                    let topics = &mut self.open.entry(id.clone()).or_default().topics;
                    self.open_entries += usize::from(topics.insert(batch.topic.clone()));
                }
            }
            Event::OffsetFetch { group, offsets } => {
                for fetched in offsets {
                    let of = GroupPartition {
                        group: group.clone(),
                        topic: fetched.topic.clone(),
                        partition: fetched.partition,
                    };
                    self.progress.entry(of).or_default().covered = fetched.offset;
                }
            }
            Event::Commit {
                group,
                transactional_id,
                topic,
                partition,
                offset,
                is_stored: true,
                ..
            } => {
                let of = GroupPartition {
                    group: group.clone(),
                    topic: topic.clone(),
                    partition: *partition,
                };
                let Some(id) = transactional_id else {
                    return vec![self.commit_outside(origin, of, *offset)];
                };
                let offsets = &mut self.open.entry(id.clone()).or_default().offsets;
                self.open_entries += usize::from(offsets.insert(of, *offset).is_none());
            }
            Event::EndTxn {
                transactional_id,
                commit,
                is_stored: true,
                ..
            } => {
                let transaction = self.open.remove(transactional_id).unwrap_or_default();
                self.open_entries -= transaction.topics.len() + transaction.offsets.len();
                if *commit {
                    return self.commit_transaction(transaction, cases);
                }
            }
            _ => {}
        }
        Vec::new()
    }

    /// The coordinator aborts the open transactions of a killed application.
    pub(super) fn observe_restart(&mut self) {
        self.open.clear();
        self.open_entries = 0;
    }

    fn commit_outside(&mut self, origin: &Origin, of: GroupPartition, offset: i64) -> Commit {
        let progress = self.progress.entry(of.clone()).or_default();
        if offset > progress.covered {
            progress.outside.get_or_insert_with(|| origin.clone());
            progress.overlaps_transactions |= self.has_transactional_write;
        }
        Commit {
            of,
            offset,
            is_transactional: false,
        }
    }

    fn commit_transaction(&mut self, transaction: Transaction, cases: &mut Cases) -> Vec<Commit> {
        if transaction.offsets.is_empty()
            && let Some(first) = transaction.topics.first()
        {
            for topic in &transaction.topics {
                self.written_without_offsets
                    .insert(topic.clone(), first.clone());
            }
        }

        let mut commits = Vec::new();
        for (of, offset) in transaction.offsets {
            cases.mark_exercised(Kind::OffsetsOutsideTransaction);
            let progress = self.progress.entry(of.clone()).or_default();
            progress.covered = progress.covered.max(offset);
            progress.has_transactional_commit = true;
            commits.push(Commit {
                of,
                offset,
                is_transactional: true,
            });
        }
        commits
    }

    pub(super) fn finish(&mut self, cases: &mut Cases) {
        if cases.harmful.contains(&Kind::OffsetsOutsideTransaction) {
            return;
        }

        if !self.written_without_offsets.is_empty() {
            cases.add_gap(
                Kind::OffsetsOutsideTransaction,
                "some transactions wrote records and carried no offsets",
            );
        }

        let outputs: BTreeSet<&String> = self.written_without_offsets.values().collect();
        for (of, progress) in mem::take(&mut self.progress) {
            let Some(origin) = progress.outside else {
                continue;
            };

            // A consumer of a transaction's own records is not the input of that transaction.
            let own_output = self.written_without_offsets.get(&of.topic);
            let output = outputs.iter().find(|output| Some(**output) != own_output);
            let group = sanitize(&of.group);
            let detail = if progress.has_transactional_commit {
                format!(
                    "group {group} committed an offset that none of its transactions had committed"
                )
            } else if let Some(output) = output
                && progress.overlaps_transactions
            {
                format!(
                    "group {group} committed by itself, while transactions without offsets wrote to {}",
                    sanitize(output)
                )
            } else {
                continue;
            };

            let partition = name_partition(&of.topic, of.partition);
            cases.add(
                Kind::OffsetsOutsideTransaction,
                &origin,
                Some(partition),
                detail,
            );
            for kind in [Kind::WrittenTwice, Kind::Unprocessed] {
                cases.add_gap(
                    kind,
                    "offsets outside a transaction do harm only in a crash between the two commits",
                );
            }
        }
    }
}

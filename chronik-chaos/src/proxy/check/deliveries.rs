//! Compares the records that were delivered with the application's reports of its work, to find `unprocessed`,
//! `early-commit` and `dirty-read`.
//!
//! A record is lost if it was never reported and will not be delivered again: it lies before the group's final commit, or
//! before the offset at which the restarted application resumed. A topic without any report is not judged.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;

use chronik_proxy::{Content, Event, FetchedPartition};

use super::cases::{Cases, Origin, name_partition, sanitize};
use super::coverage::NO_REPORTS;
use super::offsets::Offsets;
use super::transactions::Commit;
use crate::output::count_noun;
use crate::proxy::finding::Kind;
use crate::proxy::history::Processed;

/// Limits the ranges and markers of all partitions.
const ENTRIES_MAX: usize = 2_000_000;
/// As how many entries a partition or a group counts.
const STATE_ENTRIES: usize = 20;

#[derive(Default)]
pub(super) struct Deliveries {
    /// By topic and index.
    partitions: BTreeMap<(String, i32), Partition>,
    entries: usize,
    is_overfull: bool,
    restarted_us: Option<u64>,
    has_invalid_report: bool,
}

#[derive(Default)]
struct Partition {
    /// The latest fetch that delivered a batch.
    reader: Origin,
    /// The offset that the latest fetch asked for.
    asked: i64,
    /// The highest offset that was asked for or that follows a delivered batch.
    position: Option<i64>,
    /// The lowest offset that was asked for since the latest restart.
    resumed_at: Option<i64>,
    /// Every offset that was delivered, whatever it holds.
    delivered: Offsets,
    /// The delivered records that the application has to process.
    records: Offsets,
    /// The offsets between the position of a killed consumer and that of its successor.
    jumped: Offsets,
    processed: Offsets,
    /// The offsets that need no report.
    excused: Offsets,
    /// The aborted records that were delivered with `read_committed`.
    aborted: Offsets,
    /// The end of each range that was fetched with `read_uncommitted`, by producer id and first offset.
    uncommitted: BTreeMap<(i64, i64), i64>,
    /// Whether a marker commits, by producer id and offset.
    markers: BTreeMap<(i64, i64), bool>,
    is_compacted: bool,
    has_transactions: bool,
    groups: BTreeMap<String, Group>,
}

#[derive(Default)]
struct Group {
    committed: i64,
    /// The application's latest commit. `None` for a group whose offsets it only looks at.
    committer: Option<Origin>,
    /// The offsets that the latest commit added, if it was a transaction's. The application may report them after that
    /// transaction, and die in between.
    latest_transaction: Range<i64>,
    /// The first commit of a record that had not been reported.
    early: Option<EarlyCommit>,
}

struct EarlyCommit {
    origin: Origin,
    unreported_offset: i64,
}

impl Deliveries {
    pub(super) fn observe(&mut self, origin: &Origin, event: &Event) {
        match event {
            Event::Fetch { partitions } => {
                let is_restarted = self
                    .restarted_us
                    .is_some_and(|at_us| at_us < origin.requested_us);
                for fetched in partitions.iter().filter(|fetched| fetched.error == 0) {
                    self.update(&fetched.topic, fetched.partition, |state| {
                        state.observe_position(fetched, is_restarted);
                        state.observe_batches(origin, fetched);
                    });
                }
            }
            Event::OffsetFetch { group, offsets } => {
                for fetched in offsets {
                    self.update(&fetched.topic, fetched.partition, |state| {
                        state.observe_offset_fetch(group, fetched.offset)
                    });
                }
            }
            _ => {}
        }
    }

    pub(super) fn observe_commit(&mut self, origin: &Origin, commit: &Commit) {
        self.update(&commit.of.topic, commit.of.partition, |state| {
            state.observe_commit(origin, commit)
        });
    }

    pub(super) fn observe_processed(&mut self, report: &Processed) {
        self.update(&report.topic, report.partition, |state| {
            state.processed.insert(report.offsets.clone())
        });
    }

    pub(super) fn observe_invalid_report(&mut self) {
        self.has_invalid_report = true;
    }

    pub(super) fn observe_restart(&mut self, at_us: u64) {
        self.restarted_us = Some(at_us);
        for state in self.partitions.values_mut() {
            state.resumed_at = None;
            state.excuse_latest_transactions();
        }
        self.entries = self.partitions.values().map(Partition::entries).sum();
    }

    fn update(&mut self, topic: &str, partition: i32, change: impl FnOnce(&mut Partition)) {
        if self.entries >= ENTRIES_MAX {
            self.is_overfull = true;
            return;
        }

        let key = (topic.to_owned(), partition);
        self.entries -= self.partitions.get(&key).map_or(0, Partition::entries);
        let state = self.partitions.entry(key).or_default();
        change(state);
        self.entries += state.entries();
    }

    pub(super) fn finish(&mut self, cases: &mut Cases) {
        if self.is_overfull {
            for kind in [Kind::Unprocessed, Kind::EarlyCommit, Kind::DirtyRead] {
                cases.add_gap(kind, "the application reads too much to follow it all");
            }
            return;
        }
        if self.has_invalid_report {
            cases.add_doubt(
                Kind::Unprocessed,
                "processed.txt is unreadable, or has a line that is not `TOPIC PARTITION OFFSET`",
            );
        }

        let mut reported_topics = BTreeSet::new();
        for ((topic, _), state) in &self.partitions {
            if !state.processed.is_empty() && !self.has_invalid_report {
                reported_topics.insert(topic.clone());
            }
        }

        for ((topic, partition), mut state) in mem::take(&mut self.partitions) {
            let name = name_partition(&topic, partition);
            let is_reported = reported_topics.contains(&topic);
            let dirty = state.resolve_uncommitted();
            state.check_dirty_reads(&name, dirty, is_reported, cases);
            if is_reported {
                state.excuse_latest_transactions();
                state.check_processing(&name, cases);
            } else if !state.delivered.is_empty() {
                cases.add_gap(Kind::Unprocessed, NO_REPORTS);
                cases.add_gap(Kind::EarlyCommit, NO_REPORTS);
            }
        }

        if !reported_topics.is_empty() && self.restarted_us.is_none() {
            cases.add_gap(
                Kind::Unprocessed,
                "no record was lost, but the application was not killed; try --scenario restarts",
            );
        }
        if cases.totals.contains_key(&Kind::EarlyCommit) {
            cases.add_gap(
                Kind::Unprocessed,
                "no kill fell between an early commit and its work",
            );
        }
        if cases.totals.contains_key(&Kind::Skipped) {
            cases.add_gap(
                Kind::Unprocessed,
                "the consumer may have skipped records on purpose",
            );
        }
    }
}

impl Partition {
    fn entries(&self) -> usize {
        let sets = [
            &self.delivered,
            &self.records,
            &self.jumped,
            &self.processed,
            &self.excused,
            &self.aborted,
        ];
        let ranges: usize = sets.into_iter().map(Offsets::range_count).sum();
        ranges
            + self.uncommitted.len()
            + self.markers.len()
            + STATE_ENTRIES * (1 + self.groups.len())
    }

    fn observe_position(&mut self, fetched: &FetchedPartition, is_restarted: bool) {
        if let Some(asked) = fetched.fetch_offset {
            self.asked = asked;
            if is_restarted {
                if self.resumed_at.is_none()
                    && let Some(position) = self.position
                {
                    self.jumped
                        .insert(position.max(fetched.log_start_offset)..asked);
                }
                self.resumed_at = Some(self.resumed_at.unwrap_or(asked).min(asked));
            } else if self.position != Some(asked)
                && self.processed.first().is_none_or(|first| first >= asked)
                && self.committing_groups().count() == 0
            {
                // A library may fetch before the application seeks to the offset at which it wants to start.
                self.records = self.records.within(asked..i64::MAX);
            }
        }
        self.position = self
            .position
            .max(fetched.fetch_offset)
            .max(fetched.next_offset);
    }

    fn observe_batches(&mut self, origin: &Origin, fetched: &FetchedPartition) {
        if !fetched.delivered.is_empty() {
            self.reader = origin.clone();
        }

        for delivered in &fetched.delivered {
            let offsets = delivered.offsets.start.max(self.asked)..delivered.offsets.end;
            self.delivered.insert(offsets.clone());
            match delivered.content {
                Content::Records => self.records.insert(offsets),
                Content::Compacted => self.is_compacted = true,
                Content::Aborted => self.aborted.insert(offsets),
                Content::Uncommitted { producer_id } => {
                    let end = self
                        .uncommitted
                        .entry((producer_id, offsets.start))
                        .or_default();
                    *end = offsets.end.max(*end);
                }
                Content::Marker {
                    producer_id,
                    is_commit,
                } => {
                    self.has_transactions = true;
                    if !fetched.reads_committed {
                        self.markers.insert((producer_id, offsets.start), is_commit);
                    }
                }
            }
        }
    }

    fn observe_offset_fetch(&mut self, name: &str, offset: i64) {
        let has_committer = self.committing_groups().count() > 0;
        let group = self.groups.entry(name.to_owned()).or_default();

        // A member that does not use the proxy has processed what the group has committed meanwhile.
        if self.position.is_some() && (group.committer.is_some() || !has_committer) {
            self.excused.insert(group.committed..offset);
        }
        group.committed = offset;
    }

    fn observe_commit(&mut self, origin: &Origin, commit: &Commit) {
        let group = self.groups.entry(commit.of.group.clone()).or_default();
        let added = group.committed..commit.offset;
        group.committed = commit.offset;
        group.committer = Some(origin.clone());

        if commit.is_transactional {
            group.latest_transaction = added;
        } else if group.early.is_none()
            && let Some(unreported_offset) =
                self.records.within(added).without(&self.processed).first()
        {
            group.early = Some(EarlyCommit {
                origin: origin.clone(),
                unreported_offset,
            });
        }
    }

    fn committing_groups(&self) -> impl Iterator<Item = (&String, &Group)> {
        self.groups
            .iter()
            .filter(|(_, group)| group.committer.is_some())
    }

    fn excuse_latest_transactions(&mut self) {
        for group in self.groups.values() {
            self.excused.insert(group.latest_transaction.clone());
        }
    }

    /// Sorts the records that were fetched with `read_uncommitted` by their markers, and returns the aborted records.
    fn resolve_uncommitted(&mut self) -> Offsets {
        let mut aborted = Offsets::default();
        for (&(producer_id, start), &end) in &self.uncommitted {
            let mut markers = self
                .markers
                .range((producer_id, start)..=(producer_id, i64::MAX));
            let Some((&(_, marker), &is_commit)) = markers.next() else {
                continue;
            };
            // After a seek, this can be the marker of a later transaction.
            if !self.delivered.covers(start..marker) {
                continue;
            }

            if is_commit {
                self.records.insert(start..end);
            } else {
                aborted.insert(start..end);
            }
        }
        aborted
    }

    fn check_dirty_reads(
        &self,
        name: &str,
        mut dirty: Offsets,
        is_reported: bool,
        cases: &mut Cases,
    ) {
        if !self.uncommitted.is_empty() {
            cases.add_gap(
                Kind::DirtyRead,
                "a consumer uses read_uncommitted, but was not seen to process an aborted record",
            );
        }
        if !self.aborted.is_empty() {
            cases.mark_exercised(Kind::DirtyRead);
            // With `read_committed` the broker still delivers aborted records, and not every library drops them.
            if !is_reported {
                cases.add_gap(Kind::DirtyRead, NO_REPORTS);
            }
        }

        let mut action = "fetched with read_uncommitted, and received";
        if is_reported {
            for range in self.aborted.ranges() {
                dirty.insert(range);
            }
            dirty = dirty.shared_with(&self.processed);
            action = "processed";
        }
        if let Some(first) = dirty.first() {
            let detail = format!(
                "the consumer {action} {}",
                count_noun(dirty.count(), "aborted record")
            );
            cases.add(
                Kind::DirtyRead,
                &self.reader,
                Some(format!("{name} offset {first}")),
                detail,
            );
        }
    }

    fn check_processing(&self, name: &str, cases: &mut Cases) {
        if self.is_compacted {
            cases.add_gap(
                Kind::Unprocessed,
                "the records of compacted batches are not followed",
            );
        }

        // A report names no group, so only the records that every group has passed are due.
        let slowest = self
            .committing_groups()
            .min_by_key(|(_, group)| group.committed);
        let mut passed = slowest.map(|(_, group)| group.committed);
        if self.committing_groups().count() > 1 {
            for kind in [Kind::Unprocessed, Kind::EarlyCommit] {
                cases.add_gap(
                    kind,
                    "several groups read one topic, and reports name no group",
                );
            }
        } else {
            passed = passed.max(self.resumed_at);
            self.check_early_commit(name, cases);
        }
        let Some(passed) = passed else { return };

        let mut due = self.records.clone();
        // Offsets that were never delivered may hold no records if the partition has markers or gaps.
        if !self.has_transactions && !self.is_compacted {
            for range in self.jumped.without(&self.delivered).ranges() {
                due.insert(range);
            }
        }
        cases.mark_exercised(Kind::Unprocessed);

        let origin = slowest
            .and_then(|(_, group)| group.committer.as_ref())
            .unwrap_or(&self.reader);
        let lost = due
            .within(0..passed)
            .without(&self.excused)
            .without(&self.processed);
        for range in lost.ranges() {
            let detail = format!(
                "the consumer goes on at offset {passed}, and never reported {} from offset {} on",
                count_noun(range.end.abs_diff(range.start), "record"),
                range.start
            );
            cases.add(
                Kind::Unprocessed,
                origin,
                Some(format!("{name} offset {}", range.start)),
                detail,
            );
        }
    }

    fn check_early_commit(&self, name: &str, cases: &mut Cases) {
        for (group_name, group) in self.committing_groups() {
            cases.mark_exercised(Kind::EarlyCommit);
            let Some(early) = &group.early else { continue };

            // A record that was never reported is `unprocessed` instead.
            let offset = early.unreported_offset;
            if self.processed.covers(offset..offset + 1) {
                let detail = format!(
                    "group {} committed first, so a crash at that moment would have lost the record",
                    sanitize(group_name)
                );
                cases.add(
                    Kind::EarlyCommit,
                    &early.origin,
                    Some(format!("{name} offset {offset}")),
                    detail,
                );
            }
        }
    }
}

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
    /// A report since the latest restart shows that the fetches are those of the consumer that does the work.
    has_resumed_work: bool,
    first_asked: Option<i64>,
    /// The offsets of the last transaction before each kill, and before the end.
    last_transactions: Offsets,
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
    /// The committed offset before the application's first commit.
    initial: i64,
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
            state.has_resumed_work = true;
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
            state.has_resumed_work = false;
            state.note_last_transactions();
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

        let has_fetched_reported_topic = self
            .partitions
            .iter()
            .any(|((topic, _), state)| state.position.is_some() && reported_topics.contains(topic));
        let has_fetched = self
            .partitions
            .values()
            .any(|state| state.position.is_some());
        if !reported_topics.is_empty() && has_fetched && !has_fetched_reported_topic {
            cases.add_doubt(
                Kind::Unprocessed,
                "processed.txt names only topics that the application never fetched",
            );
        }

        for ((topic, partition), mut state) in mem::take(&mut self.partitions) {
            let name = name_partition(&topic, partition);
            let is_reported = reported_topics.contains(&topic);
            let dirty = state.resolve_uncommitted();
            state.check_dirty_reads(&name, dirty, is_reported, cases);
            if is_reported {
                state.note_last_transactions();
                state.excuse_earlier_records();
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
            &self.last_transactions,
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
            self.first_asked.get_or_insert(asked);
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
        if group.committer.is_none() {
            group.initial = offset;
        }
    }

    fn observe_commit(&mut self, origin: &Origin, commit: &Commit) {
        let group = self.groups.entry(commit.of.group.clone()).or_default();
        let added = group.committed..commit.offset;
        group.committed = commit.offset;
        group.committer = Some(origin.clone());

        // The reports of a transaction are due when the next transaction commits.
        let due = if commit.is_transactional {
            mem::replace(&mut group.latest_transaction, added)
        } else {
            added
        };
        if group.early.is_none()
            && let Some(unreported_offset) =
                self.records.within(due).without(&self.processed).first()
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

    /// Another consumer of the application, such as one that fills a cache, may read what lies before the work of this run.
    fn excuse_earlier_records(&mut self) {
        let initial = self
            .committing_groups()
            .map(|(_, group)| group.initial)
            .max();
        self.excused.insert(0..initial.unwrap_or(0));

        let first_processed = self.processed.first().unwrap_or(i64::MAX);
        self.excused
            .insert(0..self.first_asked.unwrap_or(0).min(first_processed));
    }

    /// Returns the offset at which the restarted application went on with its work.
    fn check_resumption(&self, name: &str, cases: &mut Cases) -> Option<i64> {
        let resumed_at = self.resumed_at?;
        let jumped = self
            .jumped
            .within(0..resumed_at)
            .without(&self.delivered)
            .without(&self.excused);
        if !self.has_resumed_work {
            if !jumped.is_empty() || !self.find_unreported(&self.records, resumed_at).is_empty() {
                cases.add_gap(Kind::Unprocessed, "the restarted application fetched beyond its reports, and reported nothing more");
            }
            return None;
        }

        if let Some(first) = jumped.first()
            && !cases.totals.contains_key(&Kind::Skipped)
        {
            let detail = "the restarted consumer went on at a later offset, and the records in between were not delivered";
            cases.add(
                Kind::Skipped,
                &self.reader,
                Some(format!("{name} offset {first}")),
                detail.to_owned(),
            );
        }
        Some(resumed_at)
    }

    fn find_unreported(&self, records: &Offsets, before: i64) -> Offsets {
        records
            .within(0..before)
            .without(&self.excused)
            .without(&self.processed)
    }

    fn note_last_transactions(&mut self) {
        for group in self.groups.values_mut() {
            self.last_transactions
                .insert(mem::take(&mut group.latest_transaction));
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

        let resumed_at = self.check_resumption(name, cases);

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
            passed = passed.max(resumed_at);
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
        let mut lost = self.find_unreported(&due, passed);

        // An application whose reports lag by more than a transaction commits offsets ahead of its work. Any other application
        // may have died between a transaction and its reports.
        let commits_early = self.groups.values().any(|group| group.early.is_some());
        if !commits_early && !lost.shared_with(&self.last_transactions).is_empty() {
            cases.add_gap(Kind::Unprocessed, "the application was killed between a transaction and its reports; report before the commit");
            lost = lost.without(&self.last_transactions);
        }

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

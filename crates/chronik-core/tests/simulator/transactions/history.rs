//! What the committed entries of all Raft groups add up to. Entries, answers, replicas and coordinators are checked
//! against it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use chronik_core::consumer_group;
use chronik_core::partition::Control;
use chronik_core::transaction::{Outcome, Serial};
use chronik_core::transaction_coordinator::{self, Phase};
use chronik_records::BatchHeader;

use super::client::KEYS;
use super::host::{Host, Row};
use super::runtime::{keys_and_values, marker_outcome, replay};
use super::{COMPACTED, OFFSETS, TRANSACTIONS, uid};

pub(super) const VALUES_PER_TRANSACTION: i64 = 4;

/// A producer id and a serial.
type TransactionId = (i64, Serial);

#[derive(Default)]
pub(super) struct History {
    logs: [CommittedLog; 4],
    /// The replays of the two coordinators' whole logs.
    ids: transaction_coordinator::Image,
    groups: consumer_group::Image,
    transactions: BTreeMap<TransactionId, Transaction>,
    unfinished: BTreeSet<TransactionId>,
    reserved_values: i64,
    /// The transaction in which a value first reached a log; none for a plain write.
    written: BTreeMap<i64, Option<TransactionId>>,
    /// For each value whose client has asked for a commit, all values of its transaction.
    commit_requests: BTreeMap<i64, Range<i64>>,
}

#[derive(Default)]
struct CommittedLog {
    last_index: u64,
    end_offset: i64,
    /// By offset.
    records: BTreeMap<i64, Record>,
    /// By producer id, with the offsets of their records.
    open: BTreeMap<i64, (Serial, Vec<i64>)>,
    /// The offset of each key's newest committed record.
    newest: BTreeMap<u8, i64>,
}

struct Record {
    key: u8,
    value: i64,
    /// None until its marker is committed.
    outcome: Option<Outcome>,
}

#[derive(Default)]
struct Transaction {
    participants: BTreeSet<usize>,
    marked: BTreeSet<usize>,
    outcome: Option<Outcome>,
}

impl History {
    /// Returns the first of [`VALUES_PER_TRANSACTION`] unused values.
    pub(super) fn reserve_values(&mut self) -> i64 {
        self.reserved_values += VALUES_PER_TRANSACTION;
        self.reserved_values
    }

    pub(super) fn request_commit(&mut self, values: Range<i64>) {
        let requests = values.clone().map(|value| (value, values.clone()));
        self.commit_requests.extend(requests);
    }

    /// The only request for this commit has failed with an error that is final.
    pub(super) fn refuse_commit(&mut self, values: Range<i64>) {
        for id in self.written.range(values.clone()).filter_map(|(_, id)| *id) {
            let is_committed = self.transactions[&id].outcome == Some(Outcome::Commit);
            assert!(
                !is_committed,
                "{id:?} is committed, and its client was refused"
            );
        }
        values.for_each(|value| _ = self.commit_requests.remove(&value));
    }

    /// Takes the entries that this replica is the first to commit.
    pub(super) fn observe(&mut self, group: usize, host: &Host, seen: &mut BTreeSet<&'static str>) {
        for index in self.logs[group].last_index.max(1) + 1..=host.replica.group().committed() {
            let row = host.row(index);
            self.logs[group].last_index = index;
            match row.control {
                Some(Control::Open(open)) => self.open(group, (open.producer.id, open.serial)),
                Some(Control::Keep { .. }) => _ = seen.insert("keep"),
                _ => {}
            }

            let Some(header) = &row.header else { continue };
            self.logs[group].end_offset = header.next_offset();
            if group == TRANSACTIONS {
                replay::<transaction_coordinator::Coordinator>(&mut self.ids, row);
                self.follow_coordinator();
                continue;
            }

            if group == OFFSETS {
                replay::<consumer_group::Coordinator>(&mut self.groups, row);
            }
            match marker_outcome(row) {
                Some(outcome) => self.mark(group, header.producer_id, outcome),
                None => self.append(group, header, row),
            }
        }
    }

    pub(super) fn check_marker_sent(&self, id: TransactionId, outcome: Outcome) {
        let decided = self.transactions.get(&id).and_then(|it| it.outcome);
        assert!(
            decided == Some(outcome),
            "a marker is sent before its decision is committed"
        );
    }

    /// Checks a successful EndTxn.
    pub(super) fn check_answer(&self, values: Range<i64>, answered: Outcome) {
        for id in self.written.range(values).filter_map(|(_, id)| *id) {
            let decided = self.transactions[&id].outcome;
            assert!(
                decided.is_some(),
                "EndTxn is answered before its decision is committed"
            );
            assert!(
                decided == Some(answered),
                "{id:?} is torn: its client was told {answered:?}"
            );
        }
    }

    /// Whether a replica has all that is committed, and nothing else.
    pub(super) fn is_current(&self, group: usize, host: &Host) -> bool {
        let raft = host.replica.group();
        raft.last_index() == raft.committed() && raft.committed() == self.logs[group].last_index
    }

    pub(super) fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    pub(super) fn check_open(&self, group: usize, host: &Host) {
        if !self.is_current(group, host) {
            return;
        }

        let expected = &self.logs[group].open;
        let held = host.replica.log().transactions();
        for open in held.open().map(|it| it.open) {
            let is_known = expected.get(&open.producer.id).map(|it| it.0) == Some(open.serial);
            assert!(is_known, "{open:?} is open only on one replica");
        }

        let has_all = held.open().count() == expected.len();
        assert!(has_all, "a replica has forgotten an open transaction");
    }

    /// Reads as a consumer with `read_committed` does in one fetch. It must see exactly the committed records, less those
    /// that compaction may drop.
    pub(super) fn check_fetch(&self, group: usize, host: &Host, from: i64, mut to: i64) {
        let mut list = host.replica.log().transactions().aborted().clone();
        if group == COMPACTED {
            list.mark_compacted();
        }

        let mut aborted = list.overlapping(from, to);
        if let Some(mut scan) = list.scan_unlisted(from, to) {
            host.run_scan(&mut scan);
            to = to.min(scan.finish_fetch(&mut aborted)).max(from);
        }

        let mut markers: BTreeSet<i64> = aborted.iter().map(|it| it.marker_offset).collect();
        let mut dropping = BTreeSet::new();
        let mut shown = BTreeSet::new();

        for (header, row) in host.batches(from, to).filter(|it| it.0.record_count > 0) {
            let begun = aborted.extract_if(.., |it| it.first_offset <= header.base_offset);
            dropping.extend(begun.map(|it| it.producer_id));
            match marker_outcome(row) {
                Some(Outcome::Commit) => {}
                Some(Outcome::Abort) => {
                    dropping.remove(&header.producer_id);
                    markers.remove(&header.base_offset);
                }
                None if dropping.contains(&header.producer_id) => {}
                None => _ = shown.insert(header.base_offset),
            }
        }

        let has_markers = markers.first().is_none_or(|offset| *offset >= to);
        assert!(has_markers, "the aborted list names an erased marker");
        let log = &self.logs[group];
        for (offset, record) in log.records.range(from..to) {
            let is_shown = shown.contains(offset);
            match record.outcome {
                None => assert!(!is_shown, "an undecided record is visible"),
                Some(Outcome::Abort) => assert!(!is_shown, "an aborted record is visible"),
                Some(Outcome::Commit) => assert!(
                    is_shown || (group == COMPACTED && log.newest[&record.key] > *offset),
                    "a committed record is missing"
                ),
            }
        }
    }

    /// `next_offset` is the first offset that the image does not cover.
    pub(super) fn check_ids(&self, image: &transaction_coordinator::Image, next_offset: i64) {
        let is_behind = next_offset < self.logs[TRANSACTIONS].end_offset;
        assert!(
            is_behind || *image == self.ids,
            "the ids differ from a replay"
        );
    }

    pub(super) fn check_offsets(&self, image: &consumer_group::Image, next_offset: i64) {
        let log = &self.logs[OFFSETS];
        if next_offset < log.end_offset {
            return;
        }

        for key in 0..KEYS {
            let shown = image.group("g").and_then(|it| it.offset("t", key.into()));
            let shown = shown.map(|it| it.offset);
            if shown != log.newest.get(&key).map(|at| log.records[at].value) {
                let committed = log
                    .records
                    .values()
                    .filter(|it| it.outcome == Some(Outcome::Commit));
                let is_committed = |value| committed.clone().any(|it| it.value == value);
                assert!(
                    shown.is_none_or(is_committed),
                    "an uncommitted offset is visible"
                );
                panic!("a committed offset is lost");
            }
        }

        assert!(*image == self.groups, "the offsets differ from a replay");
    }

    fn follow_coordinator(&mut self) {
        let before = std::mem::take(&mut self.unfinished);
        for (_, entry) in self.ids.unfinished() {
            let id = (entry.producer.id, entry.serial);
            self.unfinished.insert(id);
            let transaction = self.transactions.entry(id).or_default();
            let is_kept = transaction
                .outcome
                .is_none_or(|it| entry.phase == Phase::Prepare(it));
            assert!(is_kept, "{id:?} has two outcomes");
            transaction.outcome = entry.phase.outcome();
            transaction.participants.extend(
                (OFFSETS..=COMPACTED).filter(|group| entry.participants.contains_key(&uid(*group))),
            );
        }

        for id in before.difference(&self.unfinished) {
            let transaction = &self.transactions[id];
            let is_marked = transaction.marked == transaction.participants;
            assert!(is_marked, "{id:?} is complete without its markers");
        }
    }

    fn open(&mut self, group: usize, id: TransactionId) {
        let transaction = self.transactions.get(&id);
        let transaction = transaction.filter(|it| it.participants.contains(&group));
        let transaction = transaction.expect("a partition is enlisted before it opens");
        assert!(
            !transaction.marked.contains(&group),
            "{id:?} is opened after its marker"
        );
        let older = self.logs[group].open.insert(id.0, (id.1, Vec::new()));
        assert!(older.is_none(), "a producer has two open transactions");
    }

    fn append(&mut self, group: usize, header: &BatchHeader, row: &Row) {
        let log = &mut self.logs[group];
        for (offset, (key, value)) in (header.base_offset..).zip(keys_and_values(row)) {
            let (key, value) = decode(group, key, value);
            let mut id = None;
            if header.is_transactional() {
                let open = log.open.get_mut(&header.producer_id);
                let (serial, offsets) = open.expect("no batch is outside an open transaction");
                offsets.push(offset);
                id = Some((header.producer_id, *serial));
            }

            // Offsets have no sequence, and a snapshot appends them again.
            let is_repeated = self.written.contains_key(&value);
            assert!(
                !is_repeated || group == OFFSETS,
                "a record is written twice"
            );

            self.written.entry(value).or_insert(id);
            if id.is_none() && !is_repeated {
                log.newest.insert(key, offset);
            }

            if id.is_some() || !is_repeated {
                let outcome = id.is_none().then_some(Outcome::Commit);
                log.records.insert(
                    offset,
                    Record {
                        key,
                        value,
                        outcome,
                    },
                );
            }
        }
    }

    fn mark(&mut self, group: usize, producer_id: i64, outcome: Outcome) {
        let log = &mut self.logs[group];
        let (serial, offsets) = log
            .open
            .remove(&producer_id)
            .expect("a marker ends something");
        let id = (producer_id, serial);
        let transaction = self.transactions.get_mut(&id).expect("it was opened");
        assert!(
            transaction.outcome.is_some(),
            "a marker ends an undecided transaction"
        );
        assert!(
            transaction.outcome == Some(outcome),
            "a marker reverses {id:?}"
        );

        transaction.marked.insert(group);
        for offset in offsets {
            let record = log.records.get_mut(&offset).expect("it was appended");
            record.outcome = Some(outcome);
            if outcome == Outcome::Abort {
                continue;
            }
            let newest = log.newest.entry(record.key).or_default();
            *newest = offset.max(*newest);
            // Without a new epoch, a delayed copy of an offset commit can enter the producer's next transaction.
            let is_here = |value| self.written.get(&value) == Some(&Some(id));
            if is_here(record.value) {
                let values = self.commit_requests.get(&record.value).cloned();
                let mut values = values.expect("only a client commits");
                assert!(values.all(is_here), "{id:?} is torn");
            }
        }
    }
}

fn decode(group: usize, key: &[u8], value: Option<&[u8]>) -> (u8, i64) {
    if group != OFFSETS {
        let value = value.and_then(|value| value.try_into().ok());
        return (key[0], i64::from_be_bytes(value.expect("eight bytes")));
    }
    match consumer_group::Record::decode(key, value) {
        Ok(consumer_group::Record::Offset {
            key,
            value: Some(value),
        }) => (key.partition as u8, value.offset),
        other => panic!("{other:?} is not an offset"),
    }
}

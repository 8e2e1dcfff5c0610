//! In any order of compaction, replication, node replacement and election, a caught-up replica has the newest value of
//! each key and no deleted key.

use std::collections::{BTreeMap, BTreeSet};

use chronik_records::{BatchBuilder, BatchHeader, Header, Record, batch, records};
use proptest::prelude::*;

use super::*;
use crate::catalog::topic_config::CompactionConfig;
use crate::partition::TransactionView;

const HEADER: Header<'_> = (b"h", Some(b"x"));
const KEYS: u8 = 4;
const NODES: usize = 3;

fn header(base_offset: i64, count: i32) -> BatchHeader {
    BatchHeader {
        base_offset,
        batch_length: 0,
        leader_epoch: 1,
        crc: 0,
        attributes: 0,
        last_offset_delta: count - 1,
        base_timestamp: 1000,
        max_timestamp: 1000,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        record_count: count,
    }
}

/// Appends a record with a timestamp delta of 7 and one header, which must be carried along.
fn record(offset_delta: i64, key: Option<&[u8]>, value: Option<&[u8]>, out: &mut Vec<u8>) {
    let mut builder = BatchBuilder::default();
    builder.push(7, key, value, &[HEADER]);
    let built = builder.build();
    let header = BatchHeader::read(&built).unwrap();
    let mut record = records(&header, &built[batch::HEADER_LEN..])
        .next()
        .unwrap()
        .unwrap();
    record.offset_delta = offset_delta as i32;
    record.write(0, out);
}

fn values(stored: &[u8]) -> Vec<(i64, Vec<u8>, Option<u8>, i64)> {
    let header = BatchHeader::read(stored).expect("a batch");
    assert_eq!(header.crc, batch::checksum(stored));
    let body = &stored[batch::HEADER_LEN..];
    let value = |record: Record<&[u8]>| {
        assert!(record.headers().eq([HEADER]));
        let key = record.key.expect("a key").to_vec();
        let value = record.value.map(|value| value[0]);
        (record.offset(&header), key, value, record.timestamp_ms)
    };
    records(&header, body)
        .map(|record| value(record.expect("a record")))
        .collect()
}

#[derive(Clone, Debug)]
enum Step {
    Produce(Vec<(u8, Option<u8>)>),
    Replicate {
        to: usize,
        entries: usize,
    },
    Clean {
        at: usize,
        entries: usize,
        keys: usize,
    },
    /// A node reports its compaction progress to the others.
    Report {
        from: usize,
    },
    /// An empty node takes the place of this one.
    Replace {
        at: usize,
    },
    /// The leader fails for now; the node with the longest log is elected.
    Elect {
        not: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let record = (0..KEYS, prop::option::weighted(0.6, any::<u8>()));
    let node = 0..NODES;
    prop_oneof![
        4 => prop::collection::vec(record, 1..4).prop_map(Step::Produce),
        6 => (node.clone(), 1usize..9).prop_map(|(to, entries)| Step::Replicate { to, entries }),
        4 => (node.clone(), 0usize..40, 1usize..9)
            .prop_map(|(at, entries, keys)| Step::Clean { at, entries, keys }),
        4 => node.clone().prop_map(|from| Step::Report { from }),
        1 => node.clone().prop_map(|at| Step::Replace { at }),
        1 => node.prop_map(|not| Step::Elect { not }),
    ]
}

/// An entry as a replica holds it.
#[derive(Clone, Debug)]
enum Slot {
    /// `None` if compaction removed the whole batch.
    Batch(Option<Vec<u8>>),
    Members([u64; NODES]),
}

#[derive(Clone, Default)]
struct Node {
    log: Vec<Slot>,
    clean_offset: i64,
    reported: BTreeMap<u64, CleanProgress>,
}

struct World {
    nodes: [Node; NODES],
    ids: [u64; NODES],
    next_id: u64,
    leader: usize,
    /// All entries as they were appended, each with the offset after its last record.
    truth: Vec<(Slot, i64)>,
    now_ms: i64,
    /// Number of entries that a majority once held, and that every leader therefore has.
    promised: usize,
}

impl World {
    fn new() -> World {
        let ids = [1, 2, 3];
        let mut world = World {
            nodes: Default::default(),
            ids,
            next_id: 4,
            leader: 0,
            truth: Vec::new(),
            now_ms: 5000,
            promised: 1,
        };

        for node in &mut world.nodes {
            node.log.push(Slot::Members(ids));
        }
        world.truth.push((Slot::Members(ids), 0));
        world
    }

    fn end_offset(&self, entries: usize) -> i64 {
        entries.checked_sub(1).map_or(0, |last| self.truth[last].1)
    }

    fn append(&mut self, slot: Slot, records: i64) {
        let end = self.end_offset(self.truth.len()) + records;
        self.truth.push((slot.clone(), end));
        self.nodes[self.leader].log.push(slot);
    }

    fn committed(&self) -> usize {
        let mut lengths = self.nodes.each_ref().map(|node| node.log.len());
        lengths.sort_unstable();
        lengths[NODES / 2]
    }

    fn take(&mut self, step: Step) {
        self.now_ms += 1;
        match step {
            Step::Produce(records) => self.produce(&records),
            Step::Replicate { to, entries } => {
                let from = self.nodes[to].log.len();
                let leader = &self.nodes[self.leader].log;
                let entries: Vec<Slot> = leader.iter().skip(from).take(entries).cloned().collect();
                self.nodes[to].log.extend(entries);
            }
            Step::Clean { at, entries, keys } => self.clean(at, entries, keys),
            Step::Report { from } => {
                let reported = self.reported(from);
                let id = self.ids[from];
                self.nodes
                    .iter_mut()
                    .for_each(|node| _ = node.reported.insert(id, reported));
            }
            Step::Replace { at } if self.longest_but(at).1 >= self.promised => {
                self.nodes[at] = Node::default();
                self.ids[at] = self.next_id;
                self.next_id += 1;
                self.elect(at);
                self.append(Slot::Members(self.ids), 0);
            }
            Step::Replace { .. } => {}
            Step::Elect { not } if self.longest_but(not).1 >= self.promised => self.elect(not),
            Step::Elect { .. } => {}
        }

        self.promised = self.promised.max(self.committed());
    }

    fn longest_but(&self, not: usize) -> (usize, usize) {
        let others = (0..NODES).filter(|node| *node != not);
        let all = others.map(|node| (node, self.nodes[node].log.len()));
        all.max_by_key(|(_, entries)| *entries)
            .expect("there are others")
    }

    /// Elects the node with the longest log; entries that it lacks were never acknowledged.
    fn elect(&mut self, not: usize) {
        if self.leader != not {
            return;
        }
        let (longest, entries) = self.longest_but(not);
        self.leader = longest;
        self.truth.truncate(entries);
        for node in &mut self.nodes {
            node.log.truncate(entries);
        }
    }

    fn produce(&mut self, of: &[(u8, Option<u8>)]) {
        let mut bytes = Vec::new();
        for (delta, (key, value)) in of.iter().enumerate() {
            let value = value.map(|value| [value]);
            record(
                delta as i64,
                Some(&[*key]),
                value.as_ref().map(|v| &v[..]),
                &mut bytes,
            );
        }

        let base_offset = self.end_offset(self.truth.len());
        let header = header(base_offset, of.len() as i32);
        let slot = Slot::Batch(Some(batch::assemble(&header, &bytes)));
        self.append(slot, of.len() as i64);
    }

    /// Returns the latest membership in a log, and its index.
    fn members(&self, node: usize) -> ([u64; NODES], u64) {
        let log = self.nodes[node].log.iter().enumerate().rev();
        let mut lists = log.filter_map(|(index, slot)| match slot {
            Slot::Members(ids) => Some((*ids, index as u64)),
            Slot::Batch(_) => None,
        });
        lists.next().expect("the first entry lists them")
    }

    fn reported(&self, node: usize) -> CleanProgress {
        let is_empty = self.nodes[node].log.is_empty();
        CleanProgress {
            members_as_of: if is_empty { 0 } else { self.members(node).1 },
            clean_offset: self.nodes[node].clean_offset,
        }
    }

    fn clean(&mut self, at: usize, entries: usize, max_keys: usize) {
        let reach = self.committed().min(self.nodes[at].log.len()).min(entries);
        let mut keys = OffsetMap::new((1, 2), u64::MAX, max_keys * 24);
        let from = self.nodes[at].clean_offset;
        let mut dirty = 0;
        let mut clean_offset = self.end_offset(reach);
        for slot in self.nodes[at].log.iter().take(reach) {
            dirty += 1;
            if let Slot::Batch(Some(stored)) = slot {
                let header = BatchHeader::read(stored).expect("a batch");
                let body = &stored[batch::HEADER_LEN..];
                // The pass ends inside this batch.
                if let Err(full) = index_keys(&header, body, from, &mut keys) {
                    assert!(full.offset > from, "every pass makes progress");
                    clean_offset = full.offset;
                    break;
                }
            }
        }

        if self.nodes[at].log.is_empty() {
            return;
        }

        let (ids, as_of) = self.members(at);
        let own = (self.ids[at], self.reported(at));
        let reported = |id: u64| {
            if id == own.0 {
                Some(own.1)
            } else {
                self.nodes[at].reported.get(&id).copied()
            }
        };

        let mut pass = Pass {
            keys,
            now_ms: self.now_ms,
            delete_retention_ms: 0,
            tombstones_below: tombstones_below(ids.into_iter(), as_of, reported),
            transactions: TransactionView::default(),
            last_batch_offset: i64::MAX,
            awaiting_marker: BTreeSet::new(),
        };

        let node = &mut self.nodes[at];
        for slot in node.log.iter_mut().take(dirty) {
            let Slot::Batch(Some(stored)) = slot else {
                continue;
            };
            let header = BatchHeader::read(stored).expect("a batch");
            let before = values(stored);
            match pass.clean(&header, &stored[batch::HEADER_LEN..]).retained {
                Retained::Unchanged => {}
                Retained::Nothing => *slot = Slot::Batch(None),
                Retained::Records(header, bytes) => {
                    *stored = batch::assemble(&header, &bytes);
                    // The remaining records are unchanged, timestamps included.
                    assert!(values(stored).iter().all(|record| before.contains(record)));
                }
            }
        }

        node.clean_offset = from.max(clean_offset);
    }

    fn state<'a>(log: impl Iterator<Item = &'a Slot>) -> BTreeMap<Vec<u8>, u8> {
        let mut state = BTreeMap::new();
        for slot in log {
            let Slot::Batch(Some(stored)) = slot else {
                continue;
            };
            for (_, key, value, _) in values(stored) {
                match value {
                    Some(value) => _ = state.insert(key, value),
                    None => _ = state.remove(&key),
                }
            }
        }

        state
    }

    fn check(&self) {
        let expected = World::state(self.truth.iter().map(|(slot, _)| slot));
        for node in self
            .nodes
            .iter()
            .filter(|node| node.log.len() == self.truth.len())
        {
            assert_eq!(World::state(node.log.iter()), expected);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn the_newest_value_of_each_key_survives(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::new();
        for step in steps {
            world.take(step);
            world.check();
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), count in any::<i32>()) {
        let header = BatchHeader { record_count: count, ..header(5, 1) };
        for record in records(&header, &bytes) {
            let _ = record;
        }
        let mut keys = OffsetMap::new((0, 0), 100, 1 << 20);
        let _ = index_keys(&header, &bytes, 0, &mut keys);
        let mut pass = Pass { keys, now_ms: 0, delete_retention_ms: 0, tombstones_below: 0, transactions: TransactionView::default(), last_batch_offset: i64::MAX, awaiting_marker: BTreeSet::new() };
        pass.clean(&header, &bytes);
    }

    #[test]
    fn keys_are_found_as_long_as_they_fit(puts in prop::collection::vec((any::<u16>(), 0i64..9999), 0..3000)) {
        let mut keys = OffsetMap::new((3, 4), 3000, 24 * 2000);
        let mut expected = BTreeMap::new();
        for (key, offset) in puts {
            if keys.put(&key.to_be_bytes(), offset).is_ok() {
                expected.insert(key, offset);
            }
        }
        prop_assert_eq!(keys.len(), expected.len());
        for (key, offset) in expected {
            prop_assert_eq!(keys.newest(&key.to_be_bytes()), Some(offset));
        }
    }
}

#[test]
fn a_tombstone_is_removed_after_its_horizon_once_all_replicas_are_clean() {
    let mut bytes = Vec::new();
    record(0, Some(b"k"), None, &mut bytes);
    let first = header(10, 1);
    let mut pass = Pass {
        keys: OffsetMap::new((0, 0), 10, 1 << 10),
        now_ms: 5_000,
        delete_retention_ms: 100,
        tombstones_below: 100,
        transactions: TransactionView::default(),
        last_batch_offset: i64::MAX,
        awaiting_marker: BTreeSet::new(),
    };
    let outcome = pass.clean(&first, &bytes);
    assert_eq!(outcome.tombstones_until_ms, Some(5_100));

    let Retained::Records(marked, bytes) = outcome.retained else {
        panic!("its horizon is written down")
    };

    assert_eq!(marked.delete_horizon_ms(), Some(5_100));
    assert_eq!(values(&batch::assemble(&marked, &bytes))[0].3, 1_007);
    for (now_ms, tombstones_below, retained) in [
        (5_099, 100, Retained::Unchanged),
        (5_100, 10, Retained::Unchanged),
        (5_100, 11, Retained::Nothing),
    ] {
        pass.now_ms = now_ms;
        pass.tombstones_below = tombstones_below;
        assert_eq!(pass.clean(&marked, &bytes).retained, retained);
    }

    pass.last_batch_offset = marked.base_offset;
    assert_eq!(pass.clean(&marked, &bytes).retained, Retained::Unchanged);
}

const NOW_MS: i64 = 1_000_000_000;
const MIB: u64 = 1 << 20;
const CONFIG: CompactionConfig = CompactionConfig {
    dirty_ratio: 0.5,
    min_lag_ms: 0,
    max_lag_ms: i64::MAX as u64,
    delete_retention_ms: 1_000,
    segment_ms: 4_000_000,
    segment_bytes: 40 * MIB,
};
/// A pass that has left 4 MiB below offset 100, and no tombstone.
const PASS: PassReport = PassReport {
    end: PassEnd::ColdFilesEnd,
    end_timestamp: Some(NOW_MS),
    clean_offset: 100,
    clean_bytes: Some(4 * MIB),
    tombstones_until_ms: i64::MAX,
    tombstones_below: 0,
    started_ms: NOW_MS,
};

fn schedule_after(report: PassReport, config: &CompactionConfig) -> Schedule {
    let mut schedule = Schedule::new(config, NOW_MS);
    schedule.on_pass(&report, config, NOW_MS);
    schedule
}

/// Checks the log of [`PASS`], which has since grown by some bytes in its cold file and in the WAL.
fn check(
    schedule: &mut Schedule,
    config: &CompactionConfig,
    (cold, wal): (u64, u64),
    after_ms: i64,
) -> Option<plan::Step> {
    let file = ColdFile {
        first_offset: 0,
        next_offset: 100 + cold as i64,
        bytes: 4 * MIB + cold,
    };
    let log = LogState {
        files: &[file],
        bytes: file.bytes + wal,
        start_offset: 0,
        newest_timestamp: NOW_MS + after_ms,
        last_stable_offset: file.next_offset + wal as i64,
        clean_offset: 100,
        tombstones_below: 100,
    };
    schedule.next_step(&log, config, true, NOW_MS + after_ms)
}

#[test]
fn a_pass_is_due_at_the_dirty_ratio_and_small_moves_wait() {
    let eager = CompactionConfig {
        dirty_ratio: 0.0,
        ..CONFIG
    };
    for (config, dirty, after_ms, expected) in [
        (CONFIG, (2 * MIB, MIB), 1, None),
        (CONFIG, (2 * MIB, 2 * MIB), 1, Some(plan::Step::Move)),
        (CONFIG, (4 * MIB, 0), 1, Some(plan::Step::Pass)),
        (CONFIG, (4 * MIB, 10), 1, Some(plan::Step::Pass)),
        (eager, (0, 0), 600_000, None),
        (eager, (0, 10), 1, None),
        (eager, (0, 10), 600_000, Some(plan::Step::Move)),
    ] {
        let step = check(&mut schedule_after(PASS, &config), &config, dirty, after_ms);
        assert_eq!(step, expected, "{dirty:?} after {after_ms} ms");
    }
}

#[test]
fn the_maximum_lag_counts_from_the_last_check_that_found_the_log_clean() {
    let config = CompactionConfig {
        max_lag_ms: 1_000,
        ..CONFIG
    };
    let schedule = &mut schedule_after(PASS, &config);
    assert_eq!(check(schedule, &config, (0, 0), 5_000), None);
    assert_eq!(check(schedule, &config, (0, 10), 6_000), None);
    assert_eq!(
        check(schedule, &config, (0, 10), 6_001),
        Some(plan::Step::Move)
    );

    // After a restart their age is unknown.
    let restarted = &mut Schedule::new(&config, NOW_MS);
    assert_eq!(
        check(restarted, &config, (0, 10), 0),
        Some(plan::Step::Move)
    );
}

#[test]
fn the_head_is_limited_by_size_by_timestamps_and_by_the_maximum_lag() {
    // The clock alone takes nothing out of the head.
    let mut head = Head {
        config: CONFIG,
        is_late: false,
        now_ms: NOW_MS,
    };
    assert!(head.begins_at(1_000_000, 5_000_000, 40 * MIB));
    assert!(!head.begins_at(999_999, 5_000_000, 40 * MIB));
    assert!(!head.begins_at(1_000_000, 5_000_000, 40 * MIB + 1));
    assert!(!head.begins_at(i64::MIN, 5_000_000, 1));

    head.config.max_lag_ms = 1_000;
    head.is_late = true;
    assert!(head.begins_at(NOW_MS - 500, 5_000_000, 1));
    assert!(!head.begins_at(NOW_MS - 501, 5_000_000, 1));
    assert!(!head.begins_at(i64::MAX, 5_000_000, 1));
}

#[test]
fn a_pass_is_due_only_when_a_step_has_left_the_head() {
    let config = CompactionConfig {
        dirty_ratio: 0.0,
        ..CONFIG
    };
    let report = PassReport {
        end: PassEnd::Head {
            bytes_before: 4 * MIB,
        },
        end_timestamp: Some(NOW_MS - 4_000_000),
        ..PASS
    };

    for (dirty_bytes, after_ms, expected) in [
        (49 * MIB, 999_999, None),
        (50 * MIB, 0, Some(plan::Step::Pass)),
        (MIB, 1_000_000, Some(plan::Step::Pass)),
    ] {
        let schedule = &mut schedule_after(report, &config);
        assert_eq!(
            check(schedule, &config, (dirty_bytes, 0), after_ms),
            expected
        );
    }
}

#[test]
fn an_aborted_last_batch_causes_no_further_pass() {
    let config = CompactionConfig {
        max_lag_ms: 1_000,
        ..CONFIG
    };
    let report = PassReport {
        end: PassEnd::LastBatchAborted { scanned_below: 102 },
        ..PASS
    };

    let schedule = &mut schedule_after(report, &config);
    assert_eq!(check(schedule, &config, (2, 0), 5_000), None);
    assert_eq!(
        check(schedule, &config, (3, 0), 7_000),
        Some(plan::Step::Pass)
    );
}

#[test]
fn records_within_the_minimum_lag_do_not_count_as_dirty() {
    let config = CompactionConfig {
        min_lag_ms: 1_000,
        ..CONFIG
    };
    let schedule = &mut schedule_after(PASS, &config);
    let dirty = (0, 8 * MIB);
    assert_eq!(check(schedule, &config, dirty, 800), None);
    assert_eq!(check(schedule, &config, dirty, 1_300), None);
    assert_eq!(
        check(schedule, &config, dirty, 1_500),
        Some(plan::Step::Move)
    );
}

#[test]
fn tombstones_cause_a_pass_once_it_can_remove_them() {
    for (until_ms, tombstones_below, after_ms, expected) in [
        (NOW_MS + 500, 100, 499, None),
        (NOW_MS + 500, 100, 500, Some(plan::Step::Pass)),
        // They were due already, so only the progress of another member can change anything.
        (NOW_MS, 100, 500, None),
        (NOW_MS, 99, 500, Some(plan::Step::Pass)),
    ] {
        let report = PassReport {
            tombstones_until_ms: until_ms,
            tombstones_below,
            ..PASS
        };
        let schedule = &mut schedule_after(report, &CONFIG);
        assert_eq!(check(schedule, &CONFIG, (0, 0), after_ms), expected);
    }

    let restarted = &mut Schedule::new(&CONFIG, NOW_MS);
    assert_eq!(check(restarted, &CONFIG, (0, 0), 999), None);
    assert_eq!(
        check(restarted, &CONFIG, (0, 0), 1_000),
        Some(plan::Step::Pass)
    );
}

#[test]
fn a_pass_after_a_repair_scans_all_keys_again() {
    let repaired = LogState {
        files: &[],
        bytes: MIB,
        start_offset: 0,
        newest_timestamp: NOW_MS,
        last_stable_offset: PASS.clean_offset,
        clean_offset: 0,
        tombstones_below: 0,
    };

    let mut schedule = schedule_after(PASS, &CONFIG);
    assert_eq!(schedule.dirty_from(&repaired), PASS.clean_offset);
    schedule.on_damage();
    assert_eq!(schedule.dirty_from(&repaired), 0);
}

#[test]
fn a_rewritten_batch_without_record_timestamps_keeps_its_append_time() {
    let mut bytes = Vec::new();
    record(0, Some(b"k"), Some(b"1"), &mut bytes);
    record(1, Some(b"k"), Some(b"2"), &mut bytes);

    // The records' delta of 7 makes their timestamps -1.
    let untimed = BatchHeader {
        base_timestamp: -8,
        max_timestamp: 4_000,
        ..header(10, 2)
    };
    let mut pass = Pass {
        keys: OffsetMap::new((0, 0), 10, 1 << 10),
        now_ms: 5_000,
        delete_retention_ms: 100,
        tombstones_below: 0,
        transactions: TransactionView::default(),
        last_batch_offset: i64::MAX,
        awaiting_marker: BTreeSet::new(),
    };
    index_keys(&untimed, &bytes, 0, &mut pass.keys).unwrap();
    let Retained::Records(rewritten, _) = pass.clean(&untimed, &bytes).retained else {
        panic!("the older record is dropped")
    };

    assert_eq!(
        (rewritten.record_count, rewritten.max_timestamp),
        (1, 4_000)
    );
}

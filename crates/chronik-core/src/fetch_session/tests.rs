//! A session against full fetches, with partitions that change at every step of a fetch.

use std::collections::BTreeMap;
use std::ops::Range;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use super::session::next_epoch;
use super::*;
use crate::ids::GroupUid;

const PARTITIONS: usize = 4;
const ID: i32 = 7;

#[derive(Clone, Copy, Debug)]
enum Change {
    /// Appends and commits records.
    Produce(i64),
    /// Appends a record, which no reader sees yet.
    Append,
    BeginTransaction,
    EndTransaction,
    Trim,
    /// The node loses the partition, or gets it back.
    Move,
    /// The topic is deleted and created again under its name.
    Recreate,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Seek(i64),
    Forget,
}

type Changes = Vec<(usize, Change)>;

#[derive(Clone, Debug, Default)]
struct Round {
    steps: Vec<(usize, Step)>,
    max_records: i64,
    /// Whether the client moves on after the records that it gets.
    consumes: bool,
    before_request: Changes,
    /// After the marks are taken, and before the read.
    before_read: Changes,
    /// Empty: the fetch does not wait.
    while_waiting: Changes,
    before_response: Changes,
}

#[derive(Debug, Default)]
struct Partition {
    group: u64,
    start: i64,
    open_from: Option<i64>,
    high_watermark: i64,
    end: i64,
    is_elsewhere: bool,
    registered_by: Option<ReadNumber>,
}

/// The records and offsets of a partition; `None` is an error.
type Row = Option<(Range<i64>, Served)>;

struct World {
    partitions: Vec<Partition>,
    read_committed: bool,
    session: Session<usize>,
    marks: Marks,
    is_woken: bool,
    /// The client's positions, and what responses have told it.
    positions: BTreeMap<usize, i64>,
    known: BTreeMap<usize, Option<Offsets>>,
    /// How many responses in a row have left out the records of a partition.
    passed_over: [usize; PARTITIONS],
}

fn position(offset: i64) -> Position {
    Position {
        offset,
        max_bytes: 0,
        leader_epoch: -1,
    }
}

fn records(row: &Row) -> Vec<i64> {
    row.iter().flat_map(|(range, _)| range.clone()).collect()
}

fn offsets(row: &Row) -> Option<Offsets> {
    row.as_ref().map(|(_, served)| served.offsets)
}

impl World {
    fn new(read_committed: bool) -> World {
        let mut world = World {
            partitions: (0..PARTITIONS as u64)
                .map(|group| Partition {
                    group,
                    ..Partition::default()
                })
                .collect(),
            read_committed,
            session: Session::new(ID, false),
            marks: Marks::default(),
            is_woken: false,
            positions: BTreeMap::new(),
            known: BTreeMap::new(),
            passed_over: [0; PARTITIONS],
        };
        (0..PARTITIONS).for_each(|key| world.step(key, Step::Seek(0)));
        world
    }

    fn step(&mut self, key: usize, step: Step) {
        self.passed_over[key] = 0;
        match step {
            Step::Seek(offset) => {
                self.positions.insert(key, offset);
                self.session.set_position(key, position(offset));
            }
            Step::Forget => {
                self.positions.remove(&key);
                self.known.remove(&key);
                self.session.forget(&key);
            }
        }
    }

    fn change(&mut self, changes: &Changes) {
        for &(key, change) in changes {
            let partition = &mut self.partitions[key];
            if let Some(read) = partition.registered_by.take() {
                self.is_woken |= self.marks.mark(GroupUid(partition.group), read);
            }

            match change {
                Change::Produce(count) => {
                    partition.end += count;
                    partition.high_watermark = partition.end;
                }
                Change::Append => partition.end += 1,
                Change::BeginTransaction => _ = partition.open_from.get_or_insert(partition.end),
                Change::EndTransaction => partition.open_from = None,
                Change::Trim => partition.start = partition.high_watermark,
                Change::Move => partition.is_elsewhere ^= true,
                Change::Recreate => {
                    *partition = Partition {
                        group: partition.group + PARTITIONS as u64,
                        ..Partition::default()
                    }
                }
            }
        }
    }

    fn read(&self, key: usize, offset: i64, budget: &mut i64) -> Row {
        let partition = &self.partitions[key];
        if partition.is_elsewhere || !(partition.start..=partition.end).contains(&offset) {
            return None;
        }

        let log_start = partition.start;
        let high_watermark = partition.high_watermark;
        let open_from = partition.open_from.unwrap_or(high_watermark);
        let last_stable = open_from.clamp(log_start, high_watermark);
        let visible_end = if self.read_committed {
            last_stable
        } else {
            high_watermark
        };
        let count = (visible_end - offset).clamp(0, *budget);
        *budget -= count;

        let served = Served {
            group: GroupUid(partition.group),
            offsets: Offsets {
                log_start,
                last_stable,
                high_watermark,
            },
            read_committed: self.read_committed,
            has_records: count > 0,
            has_uncommitted: partition.end > high_watermark,
        };
        Some((offset..offset + count, served))
    }

    /// A full fetch without a limit.
    fn fetch_all(&self) -> BTreeMap<usize, Row> {
        let mut budget = i64::MAX;
        let positions = self.positions.iter();
        let rows = positions.map(|(&key, &offset)| (key, self.read(key, offset, &mut budget)));
        rows.collect()
    }

    fn take_marks(&mut self) -> Vec<(usize, Position)> {
        let marked = self.marks.take().into_iter();
        marked
            .filter_map(|group| self.session.mark(group))
            .collect()
    }

    fn read_and_register(&mut self, reads: &[(usize, Position)], mut budget: i64) -> Vec<Row> {
        let groups = reads.iter().map(|(key, _)| self.partitions[*key].group);
        let number = self.marks.record_read(groups.map(GroupUid));
        self.is_woken = !self.marks.is_empty();
        let read = |&(key, position): &(usize, Position)| {
            self.partitions[key].registered_by = Some(number);
            self.read(key, position.offset, &mut budget)
        };
        reads.iter().map(read).collect()
    }

    fn fetch(&mut self, round: &Round) -> TestCaseResult {
        for &(key, step) in &round.steps {
            self.step(key, step);
        }
        self.change(&round.before_request);
        self.take_marks();

        let mut reads: Vec<_> = self.session.ready().collect();
        let mut full = self.fetch_all();
        self.change(&round.before_read);
        let mut rows = self.read_and_register(&reads, round.max_records);
        if !round.while_waiting.is_empty() {
            self.change(&round.while_waiting);
            let before = std::mem::replace(&mut full, self.fetch_all());
            for (key, row) in &full {
                let is_read = reads.iter().any(|(read, _)| read == key);
                let is_same = offsets(row) == offsets(&before[key]);
                prop_assert!(is_read || is_same || self.is_woken, "lost wake-up of {key}");
            }
            reads.extend(self.take_marks());
            rows = self.read_and_register(&reads, round.max_records);
        }

        self.change(&round.before_response);
        let mut delivered = BTreeMap::new();
        for ((key, _), row) in reads.into_iter().zip(rows) {
            let served = row.as_ref().map(|(_, served)| *served);
            if self.session.settle(&key, served) {
                let before = self.known.insert(key, offsets(&row));
                let is_news = row.is_none() || before != Some(offsets(&row));
                prop_assert!(is_news || !records(&row).is_empty(), "{key} is repeated");
                delivered.insert(key, records(&row));
            }
        }

        // Otherwise the read may or may not have seen the change, as that of a full fetch.
        if round.before_read.is_empty() || !round.while_waiting.is_empty() {
            self.compare(&full, &delivered, round)?;
        }

        for (key, records) in delivered {
            if let Some(last) = records.last() {
                self.passed_over[key] = 0;
                if round.consumes {
                    self.step(key, Step::Seek(last + 1));
                }
            }
        }

        Ok(())
    }

    fn compare(
        &mut self,
        full: &BTreeMap<usize, Row>,
        delivered: &BTreeMap<usize, Vec<i64>>,
        round: &Round,
    ) -> TestCaseResult {
        let available: usize = full.values().map(|row| records(row).len()).sum();
        let count: usize = delivered.values().map(Vec::len).sum();
        let expected = available.min(round.max_records as usize);
        prop_assert_eq!(count, expected, "records were not delivered");

        for (&key, row) in full {
            prop_assert_eq!(self.known.get(&key), Some(&offsets(row)), "stale offsets");
            let got = delivered.get(&key).map_or(&[][..], Vec::as_slice);
            prop_assert!(records(row).starts_with(got));
            if records(row).is_empty() {
                self.passed_over[key] = 0;
            } else if round.while_waiting.is_empty() {
                // A partition that is marked during the wait is read last, whatever its turn.
                self.passed_over[key] += 1;
            }
            prop_assert!(self.passed_over[key] <= PARTITIONS, "{key} starves");
        }

        Ok(())
    }
}

fn changes() -> impl Strategy<Value = Changes> {
    let change = prop_oneof![
        12 => (1..20_i64).prop_map(Change::Produce),
        2 => Just(Change::Append),
        2 => Just(Change::BeginTransaction),
        3 => Just(Change::EndTransaction),
        1 => Just(Change::Trim),
        1 => Just(Change::Move),
        1 => Just(Change::Recreate),
    ];
    prop_oneof![3 => Just(Vec::new()), 1 => vec((0..PARTITIONS, change), 1..3)]
}

fn scripts() -> impl Strategy<Value = (bool, Vec<Round>)> {
    let step = prop_oneof![3 => (0..10_i64).prop_map(Step::Seek), 1 => Just(Step::Forget)];
    let steps = prop_oneof![5 => Just(Vec::new()), 1 => vec((0..PARTITIONS, step), 1..3)];
    let max_records = prop_oneof![4 => 1..4_i64, 1 => Just(1000_i64)];
    let changes = [changes(), changes(), changes(), changes()];
    let round = (steps, max_records, prop::bool::weighted(0.9), changes).prop_map(
        |(steps, max_records, consumes, changes)| {
            let [before_request, before_read, while_waiting, before_response] = changes;
            Round {
                steps,
                max_records,
                consumes,
                before_request,
                before_read,
                while_waiting,
                before_response,
            }
        },
    );
    (any::<bool>(), vec(round, 1..40))
}

fn run((read_committed, rounds): &(bool, Vec<Round>)) -> TestCaseResult {
    let mut world = World::new(*read_committed);
    rounds.iter().try_for_each(|round| world.fetch(round))?;
    let quiet = Round {
        max_records: i64::MAX,
        consumes: true,
        ..Round::default()
    };
    world.fetch(&quiet)?;
    world.fetch(&quiet)?;

    let full = world.fetch_all();
    for (key, _) in world.session.ready() {
        let row = full[&key].as_ref();
        let has_cause = row.is_none_or(|(_, served)| served.has_uncommitted);
        prop_assert!(has_cause, "{key} is read although nothing happens");
    }

    prop_assert_eq!(world.session.partition_count(), full.len());
    Ok(())
}

proptest! {
    #[test]
    fn a_session_delivers_what_full_fetches_do(script in scripts()) {
        run(&script)?;
    }
}

#[cfg(feature = "plant")]
#[test]
fn the_planted_session_faults_are_detected() {
    use chronik_fault::Fault;
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;

    for (fault, symptom) in [
        (Fault::SessionWakeUpLost, "lost wake-up"),
        (Fault::SessionNotRotated, "starves"),
    ] {
        let _guard = chronik_fault::inject(fault);
        let mut runner = TestRunner::deterministic();
        let is_detected = (0..256).any(|_| {
            let script = scripts().new_tree(&mut runner).unwrap().current();
            run(&script).is_err_and(|error| error.to_string().contains(symptom))
        });
        assert!(is_detected, "{}", fault.name());
    }
}

#[test]
fn marking_all_makes_idle_partitions_ready_and_repeats_nothing() {
    let mut world = World::new(false);
    world.fetch(&Round::default()).unwrap();
    assert_eq!(world.session.ready().count(), 0);
    world.session.mark_all();
    assert_eq!(world.session.ready().count(), PARTITIONS);
    world.fetch(&Round::default()).unwrap();
}

#[test]
fn a_refused_request_does_not_advance_the_epoch() {
    let mut session = Session::<usize>::new(ID, true);
    for (id, epoch, uses_topic_ids, expected) in [
        (ID + 1, 1, true, Err(SessionError::NotFound)),
        (ID, 2, true, Err(SessionError::InvalidEpoch)),
        (ID, 1, false, Err(SessionError::TopicIdMismatch)),
        (ID, 1, true, Ok(())),
        (ID, 1, true, Err(SessionError::InvalidEpoch)),
        (ID, 2, true, Ok(())),
    ] {
        assert_eq!(session.advance(id, epoch, uses_topic_ids), expected);
    }

    assert_eq!(next_epoch(i32::MAX), 1);
}

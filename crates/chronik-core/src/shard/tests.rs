//! The spread of Raft groups over shards, and a model of shards that run in any order over one WAL.

use std::collections::VecDeque;
use std::time::Duration;

use proptest::prelude::*;

use super::*;

#[test]
fn the_default_is_one_shard_up_to_seven_cores() {
    let shards = [1, 7, 8, 12, 64, 256].map(default_shards);
    assert_eq!(shards, [1, 1, 2, 3, 16, 16]);
}

#[test]
fn slots_never_change_and_the_first_shard_owns_the_metadata_group() {
    assert_eq!(
        [1024, 1025, 99_999].map(GroupUid).map(slot_of),
        [565, 926, 140]
    );
    for count in 1..=MAX_SHARDS {
        assert_eq!(shard_of(GroupUid::META, count), 0);
    }
}

#[test]
fn leaders_that_are_placed_round_robin_are_spread_over_all_shards() {
    for (nodes, shards) in [(1, 8), (3, 3), (3, 8), (4, 4), (4, 8), (2, 16)] {
        let mut led = vec![0; shards];
        for partition in 0..4000 {
            led[shard_of(GroupUid(1024 + partition * nodes), shards)] += 1;
        }
        let most = led.iter().max().expect("there are shards");
        assert!(most * shards * 10 <= 4000 * 13, "{nodes} nodes: {led:?}");
    }
}

const SHARDS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Step {
    Write(usize),
    DeleteTopic,
    Receive(usize),
    Flush(usize),
    BeginCheckpoint,
    Wait(u64),
}

#[derive(Clone, Copy, PartialEq)]
enum Record {
    Entry,
    CatalogCommit(u32),
    Destroy(u32),
}

#[derive(Clone, Copy)]
enum Update {
    Deleted(u32),
    Checkpoint(Round),
}

#[derive(Default)]
struct ModelShard {
    inbox: VecDeque<Update>,
    unsubmitted: Vec<Record>,
    /// The records that its state reflects, and those that are in the WAL.
    written: usize,
    submitted: usize,
    /// The latest deletion that it has applied.
    deleted: u32,
    owes: Option<Round>,
    held_by: Option<Round>,
    contributed: (usize, u32),
}

struct Model {
    shards: [ModelShard; SHARDS],
    barrier: CheckpointBarrier<Duration>,
    feed: CatalogFeed<Update>,
    wal: Vec<Record>,
    now: Duration,
    checkpoints: usize,
}

impl Model {
    fn run(steps: &[Step]) -> Result<Model, &'static str> {
        let mut model = Model {
            shards: Default::default(),
            barrier: CheckpointBarrier::new(SHARDS),
            feed: CatalogFeed::default(),
            wal: Vec::new(),
            now: Duration::ZERO,
            checkpoints: 0,
        };
        steps.iter().try_for_each(|step| model.step(*step))?;
        Ok(model)
    }

    fn step(&mut self, step: Step) -> Result<(), &'static str> {
        match step {
            Step::Write(shard) => self.write(shard, Record::Entry),
            Step::DeleteTopic => {
                self.shards[0].deleted += 1;
                let topic = self.shards[0].deleted;
                self.write(0, Record::CatalogCommit(topic));
                self.feed.push(Update::Deleted(topic));
            }
            Step::Receive(shard) => match self.shards[shard].inbox.pop_front() {
                Some(Update::Deleted(topic)) => {
                    self.shards[shard].deleted = topic;
                    self.write(shard, Record::Destroy(topic));
                }
                Some(Update::Checkpoint(round)) => self.shards[shard].owes = Some(round),
                None => {}
            },
            Step::Flush(shard) => self.flush(shard)?,
            Step::BeginCheckpoint => {
                if self.shards[0].unsubmitted.is_empty()
                    && let Some(round) = self.barrier.begin(self.now)
                {
                    self.shards[0].owes = Some(round);
                    self.feed.push(Update::Checkpoint(round));
                    self.flush(0)?;
                }
            }
            Step::Wait(ms) => self.now += Duration::from_millis(ms),
        }
        Ok(())
    }

    fn write(&mut self, shard: usize, record: Record) {
        self.shards[shard].unsubmitted.push(record);
        self.shards[shard].written += 1;
    }

    fn flush(&mut self, number: usize) -> Result<(), &'static str> {
        let shard = &mut self.shards[number];
        if !shard
            .held_by
            .is_some_and(|round| self.barrier.holds(round, self.now))
        {
            for record in shard.unsubmitted.drain(..) {
                if let Record::Destroy(topic) = record
                    && !self.wal.contains(&Record::CatalogCommit(topic))
                {
                    return Err("a destruction precedes its catalog entry");
                }
                self.wal.push(record);
                shard.submitted += 1;
            }
        }

        let has_unsubmitted = !shard.unsubmitted.is_empty();
        if let Some(round) = shard.owes.take_if(|_| !has_unsubmitted) {
            (shard.contributed, shard.held_by) = ((shard.written, shard.deleted), Some(round));
            if self.barrier.arrive() {
                self.checkpoints += 1;
                let deleted = self.shards[0].contributed.1;
                if self
                    .shards
                    .iter()
                    .any(|shard| shard.contributed != (shard.submitted, deleted))
                {
                    return Err("a checkpoint differs from the WAL");
                }
            }
        }

        if number == 0 {
            let updates = self.feed.release(has_unsubmitted);
            self.shards[1..]
                .iter_mut()
                .for_each(|shard| shard.inbox.extend(&updates));
        }
        Ok(())
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        2 => (0..SHARDS).prop_map(Step::Write),
        1 => Just(Step::DeleteTopic),
        4 => (1..SHARDS).prop_map(Step::Receive),
        5 => (0..SHARDS).prop_map(Step::Flush),
        1 => Just(Step::BeginCheckpoint),
        1 => (0..300_u64).prop_map(Step::Wait),
    ];
    prop::collection::vec(step, 0..200)
}

proptest! {
    #[test]
    fn checkpoints_and_destructions_agree_with_the_wal_in_any_order_of_shards(steps in steps()) {
        prop_assert_eq!(Model::run(&steps).err(), None);
    }
}

#[test]
fn a_frozen_shard_delays_the_others_once_and_the_next_round_succeeds() {
    use Step::{BeginCheckpoint, Flush, Receive, Wait, Write};

    let steps = [
        [BeginCheckpoint, Write(0), Flush(0), Receive(1), Flush(1)],
        [Wait(250), Flush(0), BeginCheckpoint, Write(0), Flush(0)],
        [Receive(2), Flush(2), BeginCheckpoint, Write(0), Flush(0)],
        [Receive(1), Flush(1), Receive(2), Flush(2), Flush(0)],
    ];

    let after = |lines: usize| {
        let model = Model::run(&steps[..lines].concat()).expect("no violation");
        (model.wal.len(), model.checkpoints)
    };
    assert_eq!([1, 2, 3, 4].map(after), [(0, 0), (2, 0), (2, 0), (3, 1)]);
}

#[cfg(feature = "plant")]
#[test]
fn the_planted_shard_faults_are_detected() {
    use chronik_fault::Fault;
    use proptest::test_runner::TestRunner;

    for (fault, symptom) in [
        (Fault::CheckpointByFastestShard, "a checkpoint differs"),
        (Fault::DestroyBeforeCatalog, "a destruction precedes"),
    ] {
        let _guard = chronik_fault::inject(fault);
        let result = TestRunner::deterministic().run(&steps(), |steps| {
            let violation = Model::run(&steps).err();
            prop_assert!(!violation.is_some_and(|violation| violation.starts_with(symptom)));
            Ok(())
        });
        assert!(result.is_err(), "{} was not detected", fault.name());
    }
}

//! Transactional offsets under random events: replay equals the live state, and both agree with a model that keeps the
//! log offset of every record, as Kafka does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{TestCaseResult, TestError, TestRunner};

use crate::consumer_group::coordinator::{Action, Event};
use crate::consumer_group::message::*;
use crate::consumer_group::{Config, Coordinator, GroupError, Image, Record};
use crate::coordinator::{AppendError, RawRecord, StateMachine, Ticket};
use crate::pool::Tenant;
use crate::transaction::{End, Grant, Outcome, ProducerEpoch, Serial};

const GROUPS: [&str; 2] = ["a", "b"];
const PARTITIONS: i32 = 2;

pub(super) fn enlistment(id: i64, serial: i64) -> Enlistment {
    Enlistment {
        producer: ProducerEpoch { id, epoch: 0 },
        grant: Grant {
            serial: Serial(serial),
            coordinator: 0,
        },
    }
}

pub(super) fn end(id: i64, serial: i64, outcome: Outcome) -> End {
    let producer = ProducerEpoch { id, epoch: 0 };
    End {
        producer,
        serial: Serial(serial),
        outcome,
        coordinator: 0,
        coordinator_epoch: 0,
    }
}

/// A group and a partition of the only topic.
type Key = (String, i32);

#[derive(Clone, Debug)]
enum Step {
    Commit(Option<i64>, &'static str, i32),
    End(i64, Outcome),
    Fetch(&'static str),
    DeleteGroup(&'static str),
    DeleteTopic,
    Complete(Result<(), AppendError>),
    Snapshot,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let group = || prop::sample::select(&GROUPS[..]);
    let outcome = prop::sample::select(vec![Outcome::Commit, Outcome::Commit, Outcome::Abort]);
    prop_oneof![
        8 => (prop::option::weighted(0.7, 0..3_i64), group(), 0..PARTITIONS).prop_map(|(producer, group, partition)| Step::Commit(producer, group, partition)),
        4 => (0..3_i64, outcome).prop_map(|(producer, outcome)| Step::End(producer, outcome)),
        2 => group().prop_map(Step::Fetch),
        1 => prop_oneof![group().prop_map(Step::DeleteGroup), Just(Step::DeleteTopic)],
        16 => Just(Step::Complete(Ok(()))),
        2 => prop::sample::select(vec![AppendError::Unavailable, AppendError::AlreadyMarked]).prop_map(|error| Step::Complete(Err(error))),
        2 => Just(Step::Snapshot),
        1 => Just(Step::Restart),
    ]
}

fn check_random_steps() -> Result<(), TestError<Vec<Step>>> {
    let mut runner = TestRunner::new(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(400)
    });
    runner.run(&prop::collection::vec(step(), 1..100), |steps| {
        let mut world = World::new();
        steps.into_iter().try_for_each(|step| {
            world.play(step);
            world.check()
        })
    })
}

#[test]
fn replay_the_live_state_and_the_model_agree() {
    check_random_steps().unwrap();
}

#[test]
#[cfg(feature = "plant")]
fn the_mutants_of_pending_offsets_are_caught() {
    use chronik_fault::Fault;
    for fault in [Fault::PendingOffsetsVisible, Fault::PendingOffsetsNotKept] {
        let _guard = chronik_fault::inject(fault);
        assert!(check_random_steps().is_err(), "{fault:?}");
    }
}

#[test]
fn one_tenant_cannot_open_all_transactions_of_the_partition() {
    let limit = crate::partition::MAX_OPEN as i64;
    let mut coordinator = Coordinator::load(Config::default(), Image::default(), 0);

    let mut opened = 0;
    while opened < limit && is_appended(&mut coordinator, commit_as("greedy", opened)) {
        opened += 1;
    }
    assert_eq!(opened, limit / 8 * 7);
    assert!(coordinator.open_transactions_usage().is_nearly_full());

    // The end of a transaction makes room for the next.
    let abort = Request::EndTransaction(end(0, 1, Outcome::Abort));
    assert!(is_appended(&mut coordinator, abort));
    assert!(is_appended(&mut coordinator, commit_as("greedy", opened)));

    let mut successor = Coordinator::load(Config::default(), coordinator.image().clone(), 0);
    assert!(!is_appended(&mut successor, commit_as("greedy", limit)));
    assert!(is_appended(&mut successor, commit_as("greedy", 1)));
    assert!(is_appended(&mut successor, commit_as("modest", limit)));
}

#[test]
fn a_tenant_without_room_still_advances_its_offsets_in_transactions() {
    let mut first = Coordinator::load(Config::default(), Image::default(), 0);
    let plain = Request::CommitOffsets(commit_request("a", 0, 1));
    assert!(is_appended(&mut first, plain));

    let config = Config {
        offsets_bytes_max: 1_024,
        ..Config::default()
    };
    let mut full = Coordinator::load(config, first.image().clone(), 0);
    let commit = |partition: i32, producer_id: i64| {
        let request = commit_request("a", partition, 2);
        Request::CommitTransactionalOffsets(request, enlistment(producer_id, 1))
    };
    assert!(!is_appended(&mut full, commit(1, 0)));
    assert!(is_appended(&mut full, commit(0, 0)));

    // The pending values are bounded, and the end of a transaction makes room for the next.
    assert!((1..20).any(|producer_id| !is_appended(&mut full, commit(0, producer_id))));
    let marker = Request::EndTransaction(end(0, 1, Outcome::Commit));
    assert!(is_appended(&mut full, marker));
    assert!(is_appended(&mut full, commit(0, 20)));
}

#[test]
fn the_tombstones_of_a_large_group_take_several_batches() {
    let group = "g".repeat(32_000);
    let mut coordinator = Coordinator::load(Config::default(), Image::default(), 0);
    for producer_id in 0..100 {
        assert!(is_appended(
            &mut coordinator,
            commit_as(&group, producer_id)
        ));
    }

    let mut actions = Vec::new();
    let ticket = Ticket(0);
    let request = Request::DeleteGroup { group };
    coordinator.step(0, Event::Request { ticket, request }, &mut actions);

    let mut tombstones = 0;
    for action in actions {
        if let Action::Append { records, .. } = action {
            assert!(records.len() * 32_000 < 1 << 20);
            tombstones += records.len();
        }
    }
    assert_eq!(tombstones, 101);
}

fn commit_as(tenant: &str, producer_id: i64) -> Request {
    let partition = CommittedPartition {
        partition: producer_id as i32,
        offset: 0,
        leader_epoch: -1,
        metadata: Default::default(),
    };
    let request = CommitRequest {
        group: tenant.to_owned(),
        tenant: Tenant::named(tenant),
        member: MemberRef::default(),
        generation: -1,
        retention_ms: None,
        topics: vec![CommittedTopic {
            topic: "t".to_owned(),
            partitions: vec![partition],
        }],
    };
    Request::CommitTransactionalOffsets(request, enlistment(producer_id, 1))
}

/// Serves a request and completes its appends. Returns whether it had any.
fn is_appended(coordinator: &mut Coordinator, request: Request) -> bool {
    let mut actions = Vec::new();
    let ticket = Ticket(0);
    coordinator.step(0, Event::Request { ticket, request }, &mut actions);

    let mut has_appended = false;
    while !actions.is_empty() {
        if let Action::Append { token, .. }
        | Action::AppendTransactional { token, .. }
        | Action::AppendMarker { token, .. } = actions.remove(0)
        {
            has_appended = true;
            let result = Ok(());
            coordinator.step(0, Event::Appended { token, result }, &mut actions);
        }
    }
    has_appended
}

proptest! {
    #[test]
    fn a_damaged_snapshot_does_not_panic(steps in prop::collection::vec(step(), 1..40), at in any::<prop::sample::Index>(), with in any::<u8>()) {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.play(step));
        let mut bytes = world.coordinator.snapshot().to_vec();
        *at.get_mut(&mut bytes) = with;
        if let Ok(mut image) = Image::restore(&bytes) {
            (0..3).for_each(|producer| _ = image.apply_marker(producer, Outcome::Commit));
        }
    }
}

/// What the runtime writes.
enum Write {
    Machine(Action),
    /// The records that a snapshot appends again.
    Live(Vec<RawRecord>),
}

/// The value of each key with the position of its record; `None` is a tombstone.
type Positioned = BTreeMap<Key, (usize, Option<i64>)>;

struct World {
    config: Config,
    coordinator: Coordinator,
    requests: u64,
    open: BTreeSet<Ticket>,
    in_flight: VecDeque<Write>,
    snapshot: Bytes,
    /// The writes after the snapshot.
    log: Vec<Write>,
    position: usize,
    committed: Positioned,
    pending: BTreeMap<i64, Positioned>,
}

impl World {
    fn new() -> World {
        let config = Config::default();
        World {
            coordinator: Coordinator::load(config.clone(), Image::default(), 0),
            config,
            requests: 0,
            open: BTreeSet::new(),
            in_flight: VecDeque::new(),
            snapshot: Image::default().snapshot(),
            log: Vec::new(),
            position: 0,
            committed: Positioned::new(),
            pending: BTreeMap::new(),
        }
    }

    fn play(&mut self, step: Step) {
        let request = match step {
            Step::Commit(producer, group, partition) => {
                let commit = commit_request(group, partition, self.requests.cast_signed());
                match producer {
                    Some(id) => Request::CommitTransactionalOffsets(commit, enlistment(id, 0)),
                    None => Request::CommitOffsets(commit),
                }
            }
            Step::End(producer, outcome) => Request::EndTransaction(end(producer, 0, outcome)),
            Step::Fetch(group) => fetch_request(group, Stability::Required),
            Step::DeleteGroup(group) => Request::DeleteGroup {
                group: group.to_owned(),
            },
            Step::DeleteTopic => {
                return self.step(Event::TopicsDeleted {
                    topics: ["t".to_owned()].into(),
                });
            }
            Step::Complete(result) => return self.complete(result),
            Step::Snapshot => return self.take_snapshot(),
            Step::Restart => return self.restart(),
        };

        self.requests += 1;
        let ticket = Ticket(self.requests);
        self.open.insert(ticket);
        self.step(Event::Request { ticket, request });
    }

    fn step(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.coordinator.step(0, event, &mut actions);
        self.execute(actions);
    }

    fn execute(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Reply { ticket, .. } => assert!(self.open.remove(&ticket)),
                append => self.in_flight.push_back(Write::Machine(append)),
            }
        }
    }

    fn complete(&mut self, result: Result<(), AppendError>) {
        let Some(write) = self.in_flight.pop_front() else {
            return;
        };

        if let Write::Machine(
            action @ (Action::Append { token, .. }
            | Action::AppendTransactional { token, .. }
            | Action::AppendMarker { token, .. }),
        ) = &write
        {
            if result.is_ok() {
                self.apply_to_model(action);
            }
            self.step(Event::Appended {
                token: *token,
                result,
            });
        }

        self.log.extend(result.is_ok().then_some(write));
    }

    fn apply_to_model(&mut self, action: &Action) {
        self.position += 1;
        let position = self.position;
        let positioned = |raw: &RawRecord| match Record::decode(&raw.key, raw.value.as_deref()) {
            Ok(Record::Offset { key, value }) => Some((
                (key.group, key.partition),
                (position, value.map(|value| value.offset)),
            )),
            _ => None,
        };

        match action {
            Action::Append { records, .. } => {
                self.committed.extend(records.iter().filter_map(positioned))
            }
            Action::AppendTransactional {
                producer, records, ..
            } => {
                self.pending
                    .entry(producer.id)
                    .or_default()
                    .extend(records.iter().filter_map(positioned));
            }
            Action::AppendMarker { end, .. } => {
                let ended = self.pending.remove(&end.producer.id);
                for (key, value) in ended
                    .filter(|_| end.outcome == Outcome::Commit)
                    .unwrap_or_default()
                {
                    let known = self.committed.entry(key).or_default();
                    *known = value.max(*known);
                }
            }
            Action::Reply { .. } => {}
        }
    }

    /// The live records are appended again, except those whose key has a record in flight.
    fn take_snapshot(&mut self) {
        let changing: BTreeSet<&Bytes> = self
            .in_flight
            .iter()
            .flat_map(records_of)
            .map(|record| &record.key)
            .collect();

        let live = self.coordinator.live_records().map(|(_, record)| record);
        let live = live
            .filter(|record| !changing.contains(&record.key))
            .collect();
        self.in_flight.push_back(Write::Live(live));
        self.snapshot = self.coordinator.snapshot();
        self.log.clear();
    }

    fn replay(&self) -> Image {
        let mut image = Image::restore(&self.snapshot).unwrap();
        for write in &self.log {
            if let Write::Machine(Action::AppendMarker { end, .. }) = write {
                Coordinator::replay_marker(&mut image, end.producer.id, end.outcome);
            }
            for RawRecord { key, value } in records_of(write) {
                match write {
                    Write::Machine(Action::AppendTransactional { producer, .. }) => {
                        Coordinator::replay_transactional(
                            &mut image,
                            producer.id,
                            key,
                            value.as_deref(),
                        )
                        .unwrap();
                    }
                    _ => Coordinator::replay(&mut image, key, value.as_deref()).unwrap(),
                }
            }
        }

        image
    }

    fn restart(&mut self) {
        let next = Coordinator::load(self.config.clone(), self.replay(), 0);
        let mut actions = Vec::new();
        std::mem::replace(&mut self.coordinator, next).stop(&mut actions);
        self.execute(actions);
        self.in_flight.clear();
    }

    fn check(&mut self) -> TestCaseResult {
        prop_assert_eq!(&self.replay(), self.coordinator.image());
        if !self.in_flight.is_empty() {
            return Ok(());
        }

        prop_assert!(self.open.is_empty());
        prop_assert_eq!(
            self.coordinator.groups.iter().count(),
            self.coordinator.key_count()
        );

        for (group, stability) in GROUPS
            .into_iter()
            .flat_map(|group| [(group, Stability::Any), (group, Stability::Required)])
        {
            let ticket = Ticket(0);
            let request = fetch_request(group, stability);
            let mut actions = Vec::new();
            self.coordinator
                .step(0, Event::Request { ticket, request }, &mut actions);
            let Some(Action::Reply {
                reply: Reply::FetchOffsets(Ok(topics)),
                ..
            }) = actions.pop()
            else {
                return Err(TestCaseError::fail("the fetch has no reply"));
            };

            for fetched in &topics[0].partitions {
                let key = (group.to_owned(), fetched.partition);
                let committed = self.committed.get(&key).copied().unwrap_or_default();
                let may_change = self
                    .pending
                    .values()
                    .any(|pending| pending.get(&key) > Some(&committed));
                let expected = if may_change && stability == Stability::Required {
                    (-1, Some(GroupError::UnstableOffsetCommit))
                } else {
                    (committed.1.unwrap_or(-1), None)
                };
                prop_assert_eq!((fetched.offset, fetched.error), expected);
            }
        }

        Ok(())
    }
}

fn records_of(write: &Write) -> &[RawRecord] {
    match write {
        Write::Machine(
            Action::Append { records, .. } | Action::AppendTransactional { records, .. },
        )
        | Write::Live(records) => records,
        Write::Machine(_) => &[],
    }
}

pub(super) fn commit_request(group: &str, partition: i32, offset: i64) -> CommitRequest {
    let committed = CommittedPartition {
        partition,
        offset,
        leader_epoch: -1,
        metadata: String::new(),
    };
    CommitRequest {
        group: group.to_owned(),
        tenant: Tenant::default(),
        member: MemberRef::default(),
        generation: -1,
        retention_ms: None,
        topics: vec![CommittedTopic {
            topic: "t".to_owned(),
            partitions: vec![committed],
        }],
    }
}

pub(super) fn fetch_request(group: &str, stability: Stability) -> Request {
    let topics = Some(vec![("t".to_owned(), (0..PARTITIONS).collect())]);
    Request::FetchOffsets(FetchRequest {
        member: None,
        group: group.to_owned(),
        topics,
        stability,
    })
}

//! The responses that clients depend on, and the invariants under random requests, failures and failovers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;

use super::TransactionError::*;
use super::*;
use crate::coordinator::{
    Action, AppendError, Event, Expiry, RawRecord, StateMachine, Ticket, Token,
};
use crate::ids::GroupUid;
use crate::pool::Tenant;
use crate::transaction::Outcome::{self, Abort, Commit};
use crate::transaction::{ProducerEpoch, Serial};

type Response = Result<Reply, TransactionError>;

const ID: &str = "billing";
const TIMEOUT_MS: i32 = 5_000;
const NEW: Connection = Connection {
    order: 5,
    age_ms: 0,
};

/// A coordinator with its log and its partitions.
struct World {
    config: Config,
    machine: Coordinator,
    now_ms: u64,
    log: Vec<RawRecord>,
    appends: VecDeque<(Token, Vec<RawRecord>)>,
    markers: VecDeque<Effect>,
    /// The markers that were sent: serial, outcome and the pair in them.
    sent: Vec<(Serial, Outcome, ProducerEpoch)>,
    marked: BTreeSet<(Serial, GroupUid)>,
    /// The committed decisions, with their participants.
    decided: BTreeMap<Serial, (Outcome, Vec<GroupUid>)>,
    responses: BTreeMap<Ticket, Response>,
    tickets: u64,
    producer_ids: i64,
}

impl World {
    fn new(config: Config) -> World {
        World {
            machine: Coordinator::load(config.clone(), Image::default(), 1_000),
            config,
            now_ms: 1_000,
            log: Vec::new(),
            appends: VecDeque::new(),
            markers: VecDeque::new(),
            sent: Vec::new(),
            marked: BTreeSet::new(),
            decided: BTreeMap::new(),
            responses: BTreeMap::new(),
            tickets: 0,
            producer_ids: 0,
        }
    }

    fn step(&mut self, event: Event<Request>) {
        let mut out = Vec::new();
        self.machine.step(self.now_ms, event, &mut out);
        self.absorb(out);
    }

    fn absorb(&mut self, actions: Vec<Action<Response>>) {
        for action in actions {
            if let Action::Reply { ticket, reply } = action {
                assert_eq!(self.responses.insert(ticket, reply), None);
            } else if let Action::Append { token, records } = action {
                self.appends.push_back((token, records));
            }
        }
        for effect in self.machine.take_effects() {
            if let Effect::Markers {
                serial,
                outcome,
                producer,
                ..
            } = effect
            {
                let decided = self.decided.get(&serial).map(|(outcome, _)| *outcome);
                assert_eq!(decided, Some(outcome), "a marker before its decision");
                self.sent.push((serial, outcome, producer));
                self.markers.push_back(effect);
            }
        }
    }

    fn send(&mut self, request: Request) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.step(Event::Request { ticket, request });
        ticket
    }

    fn persist(&mut self, records: Vec<RawRecord>) {
        let entries = records.iter().filter(|raw| raw.key != record::EVICTION_KEY);
        for value in entries.filter_map(|record| record.value.as_ref()) {
            let entry = record::decode_value(value).unwrap();
            if let Phase::Prepare(outcome) = entry.phase {
                let groups = entry.participants.keys().copied().collect();
                let before = self.decided.insert(entry.serial, (outcome, groups));
                assert_eq!(before, None, "a transaction is decided once");
            }
        }
        self.log.extend(records);
    }

    fn finish_append(&mut self, result: Result<(), AppendError>) {
        if let Some((token, records)) = self.appends.pop_front() {
            if result.is_ok() {
                self.persist(records);
            }
            self.step(Event::Appended { token, result });
        }
    }

    /// Confirms the first `count` markers of the oldest call.
    fn finish_markers(&mut self, count: usize) {
        if let Some(Effect::Markers {
            id,
            serial,
            mut groups,
            ..
        }) = self.markers.pop_front()
        {
            groups.truncate(count);
            self.marked
                .extend(groups.iter().map(|group| (serial, *group)));
            self.send(Request::Marked {
                id: id.to_string(),
                serial,
                groups,
            });
        }
    }

    fn commit_appends(&mut self) {
        while !self.appends.is_empty() {
            self.finish_append(Ok(()));
        }
    }

    fn settle(&mut self) {
        while !(self.appends.is_empty() && self.markers.is_empty()) {
            self.commit_appends();
            self.finish_markers(usize::MAX);
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        if self.machine.next_deadline_ms() <= self.now_ms {
            self.step(Event::Tick);
        }
        assert!(self.machine.next_deadline_ms() > self.now_ms);
    }

    fn replayed(&self) -> Image {
        let mut image = Image::default();
        for record in &self.log {
            image.replay(&record.key, record.value.as_deref()).unwrap();
        }
        image
    }

    /// The first `survivors` appends in flight are committed by the next leader.
    fn fail_over(&mut self, survivors: usize) {
        for (_, records) in std::mem::take(&mut self.appends)
            .into_iter()
            .take(survivors)
        {
            self.persist(records);
        }

        self.markers.clear();
        let next = Coordinator::load(self.config.clone(), self.replayed(), self.now_ms);
        let mut out = Vec::new();
        std::mem::replace(&mut self.machine, next).stop(&mut out);
        self.absorb(out);
    }

    fn call(&mut self, request: Request) -> Response {
        let ticket = self.send(request);
        self.settle();
        self.responses[&ticket].clone()
    }

    fn new_producer_id(&mut self) -> Option<i64> {
        self.producer_ids += 1;
        Some(self.producer_ids)
    }

    fn init_request(&mut self, id: &str, expected: Option<ProducerEpoch>) -> Request {
        Request::Init {
            id: id.to_owned(),
            tenant: Tenant::default(),
            timeout_ms: TIMEOUT_MS,
            expected,
            new_producer_id: self.new_producer_id(),
        }
    }

    /// Sends the first InitProducerId of a producer.
    fn send_init_as(&mut self, tenant: &str, id: &str) -> Ticket {
        let request = Request::Init {
            id: id.to_owned(),
            tenant: Tenant::named(tenant),
            timeout_ms: TIMEOUT_MS,
            expected: None,
            new_producer_id: self.new_producer_id(),
        };
        self.send(request)
    }

    fn end_request(&mut self, producer: ProducerEpoch, outcome: Outcome, version: i16) -> Request {
        Request::End {
            id: ID.to_owned(),
            producer,
            outcome,
            raises_epoch: version >= 5,
            connection: NEW,
            new_producer_id: self.new_producer_id(),
        }
    }

    fn init(&mut self, expected: Option<ProducerEpoch>) -> Result<ProducerEpoch, TransactionError> {
        let request = self.init_request(ID, expected);
        self.call(request).map(pair)
    }

    fn add(&mut self, producer: ProducerEpoch) -> Result<Serial, TransactionError> {
        self.call(add(producer, 1)).map(|reply| match reply {
            Reply::Enlisted(serial) => serial,
            other => panic!("{other:?}"),
        })
    }

    fn end(
        &mut self,
        producer: ProducerEpoch,
        outcome: Outcome,
        version: i16,
    ) -> Result<ProducerEpoch, TransactionError> {
        let request = self.end_request(producer, outcome, version);
        self.call(request).map(pair)
    }

    fn phase(&mut self) -> Result<Phase, TransactionError> {
        let described = self.call(Request::Describe { id: ID.to_owned() })?;
        match described {
            Reply::Described(description) => Ok(description.phase),
            other => panic!("{other:?}"),
        }
    }
}

fn pair(reply: Reply) -> ProducerEpoch {
    match reply {
        Reply::Producer(producer) => producer,
        other => panic!("{other:?}"),
    }
}

fn raised(producer: ProducerEpoch, by: i16) -> ProducerEpoch {
    let epoch = producer.epoch + by;
    ProducerEpoch { epoch, ..producer }
}

fn add(producer: ProducerEpoch, group: u64) -> Request {
    let participant = Participant {
        group: GroupUid(group),
        topic: format!("t{}", group % 2).into(),
        partition: group as i32,
    };
    Request::Add {
        id: ID.to_owned(),
        producer,
        participants: vec![participant],
        connection: Some(NEW),
    }
}

/// A world with an ongoing transaction in partition 1.
fn ongoing(config: Config) -> (World, ProducerEpoch, Serial) {
    let mut world = World::new(config);
    let producer = world.init(None).unwrap();
    let serial = world.add(producer).unwrap();
    (world, producer, serial)
}

#[test]
fn init_raises_the_epoch_and_repeats_its_response() {
    let mut world = World::new(Config::default());
    let first = world.init(None).unwrap();
    assert_eq!(first.epoch, 0);
    assert_eq!(world.init(Some(first)), Ok(raised(first, 1)));
    world.fail_over(0);
    assert_eq!(world.init(Some(first)), Ok(raised(first, 1)));
    assert_eq!(world.init(None), Ok(raised(first, 2)));
    assert_eq!(world.init(Some(raised(first, 1))), Err(Fenced));

    let mut init = |id: &str, timeout_ms| {
        world.call(Request::Init {
            id: id.to_owned(),
            tenant: Tenant::default(),
            timeout_ms,
            expected: None,
            new_producer_id: None,
        })
    };
    assert_eq!(init("", 1), Err(InvalidId));
    assert_eq!(init(&"x".repeat(40_000), 1), Err(InvalidId));
    assert_eq!(init("other", 0), Err(InvalidTimeout));
    assert_eq!(init("other", 3_600_001), Err(InvalidTimeout));
    assert_eq!(init("other", 3_600_000), Err(NeedsProducerId));
}

#[test]
fn init_aborts_the_ongoing_transaction_and_fences_its_producer() {
    let (mut world, zombie, serial) = ongoing(Config::default());
    assert_eq!(world.init(None), Ok(raised(zombie, 2)));
    assert_eq!(world.sent, [(serial, Abort, raised(zombie, 1))]);
    assert_eq!(world.add(zombie), Err(Fenced));
    assert_eq!(world.init(Some(zombie)), Err(Fenced));
    for (outcome, version) in [(Commit, 4), (Abort, 4), (Commit, 5), (Abort, 5)] {
        assert_eq!(world.end(zombie, outcome, version), Err(Fenced));
    }
    let stranger = ProducerEpoch { id: 77, epoch: 2 };
    assert_eq!(world.add(stranger), Err(UnknownProducer));
}

#[test]
fn the_old_dialect_keeps_its_epoch() {
    let (mut world, producer, first) = ongoing(Config::default());
    let verify = |group| Request::Verify {
        id: ID.to_owned(),
        producer,
        group: GroupUid(group),
    };
    assert_eq!(world.call(verify(1)), Ok(Reply::Enlisted(first)));
    assert_eq!(world.call(verify(2)), Err(NotEnlisted));

    for _ in 0..2 {
        assert_eq!(world.end(producer, Commit, 4), Ok(producer));
    }
    assert_eq!(world.sent, [(first, Commit, producer)]);
    assert_eq!(world.end(producer, Abort, 4), Err(InvalidState));
    assert_eq!(world.call(verify(1)), Err(NotEnlisted));
    assert!(world.add(producer).unwrap() > first);

    // The earlier commit must not pass for that of the transaction that timed out.
    world.pass(TIMEOUT_MS as u64);
    assert_eq!(world.end(producer, Commit, 4), Err(Fenced));
}

#[test]
fn the_new_dialect_raises_the_epoch_with_every_end() {
    let (mut world, first, serial) = ongoing(Config::default());
    let second = raised(first, 1);
    for _ in 0..2 {
        assert_eq!(world.end(first, Commit, 5), Ok(second));
    }

    assert_eq!(world.sent, [(serial, Commit, second)]);
    assert_eq!(world.end(first, Abort, 5), Err(InvalidState));
    assert_eq!(world.add(first), Err(Fenced));
    assert_eq!(world.end(second, Commit, 5), Err(InvalidState));

    for _ in 0..2 {
        assert_eq!(world.end(second, Abort, 5), Ok(raised(first, 2)));
    }
    assert_eq!(world.sent.len(), 1);
}

#[test]
fn a_commit_is_repeated_in_any_version_without_revealing_a_newer_epoch() {
    let (mut world, producer, _) = ongoing(Config::default());
    let next = world.end(producer, Commit, 5).unwrap();
    let successor = world.init(None).unwrap();
    world.add(successor).unwrap();
    world.fail_over(0);
    assert_eq!(world.end(producer, Commit, 4), Ok(next));
    assert_eq!(world.end(producer, Commit, 5), Ok(next));
    assert_eq!(world.phase(), Ok(Phase::Ongoing));
}

#[test]
fn the_last_epoch_is_followed_by_a_new_producer_id() {
    let config = Config {
        last_epoch: 0,
        ..Config::default()
    };
    let (mut world, old, serial) = ongoing(config);
    let new = world.end(old, Commit, 5).unwrap();
    assert!(new.id != old.id && new.epoch == 0);
    assert_eq!(world.sent, [(serial, Commit, raised(old, 1))]);
    world.fail_over(0);
    assert_eq!(world.end(old, Commit, 5), Ok(new));
    assert_eq!(world.end(old, Commit, 4), Ok(new));

    world.add(new).unwrap();
    let newest = world.init(Some(new)).unwrap();
    assert!(newest.id != new.id && newest.epoch == 0);
    assert_eq!(world.init(Some(new)), Ok(newest));
}

#[test]
fn a_transaction_that_began_in_the_future_times_out_as_if_it_began_with_the_load() {
    let mut world = World::new(Config::default());
    world.now_ms = 1 << 40;
    let producer = world.init(None).unwrap();
    world.add(producer).unwrap();

    world.now_ms = 1_000;
    world.fail_over(0);
    world.pass(TIMEOUT_MS as u64);
    world.settle();
    assert!(matches!(world.sent[..], [(_, Abort, _)]));
}

#[test]
fn no_id_expires_while_deletions_are_paused_or_because_the_clock_was_set() {
    let expiration_ms = Config::default().id_expiration_ms;
    let mut world = World::new(Config::default());
    world.init(None).unwrap();

    world.machine.observe_expiry(Expiry {
        is_paused: true,
        clock_set_at_ms: 0,
    });
    world.pass(2 * expiration_ms);
    world.settle();
    assert_eq!(world.machine.key_count(), 1);

    world.machine.observe_expiry(Expiry {
        is_paused: false,
        clock_set_at_ms: world.now_ms,
    });
    world.pass(expiration_ms - 1);
    world.settle();
    assert_eq!(world.machine.key_count(), 1);

    world.pass(1);
    world.settle();
    assert_eq!(world.machine.key_count(), 0);
}

#[test]
fn a_transaction_times_out_at_its_deadline_and_its_producer_can_recover() {
    let (mut world, producer, serial) = ongoing(Config::default());
    world.pass(TIMEOUT_MS as u64 - 1);
    world.fail_over(0);
    assert_eq!(world.machine.next_deadline_ms(), world.now_ms + 1);

    world.pass(1);
    world.finish_append(Err(AppendError::Unavailable));
    world.pass(100);
    world.settle();
    assert_eq!(world.sent, [(serial, Abort, raised(producer, 1))]);
    assert_eq!(world.add(producer), Err(Fenced));
    assert_eq!(world.end(producer, Commit, 5), Err(Fenced));
    assert_eq!(world.end(producer, Abort, 5), Ok(raised(producer, 1)));
    assert_eq!(world.init(Some(producer)), Ok(raised(producer, 1)));
}

#[test]
fn the_next_transaction_waits_for_the_markers_and_not_for_a_completion_record() {
    let (mut world, producer, _) = ongoing(Config::default());
    let request = world.end_request(producer, Commit, 4);
    let end = world.send(request);
    assert!(!world.responses.contains_key(&end));

    world.commit_appends();
    assert!(world.responses[&end].is_ok());
    let late = world.send(add(producer, 1));
    world.pass(1_000);
    assert_eq!(world.responses[&late], Err(Concurrent));

    world.finish_markers(0);
    world.pass(100);
    let records = world.log.len();
    assert!(world.add(producer).is_ok());
    assert_eq!((world.sent.len(), world.log.len()), (2, records + 1));
}

#[test]
fn an_end_on_an_abandoned_connection_does_not_end_the_next_transaction() {
    let (mut world, producer, _) = ongoing(Config::default());
    let end = |order, age_ms| Request::End {
        id: ID.to_owned(),
        producer,
        outcome: Commit,
        raises_epoch: false,
        connection: Connection { order, age_ms },
        new_producer_id: None,
    };
    assert_eq!(world.call(end(4, 0)), Err(StaleConnection));

    world.fail_over(0);
    assert_eq!(world.call(end(5, 1)), Err(StaleConnection));

    // A connection that is older than the coordinator, but in use.
    world.add(producer).unwrap();
    assert!(world.call(end(5, 1)).is_ok());
}

#[test]
fn only_a_coordinator_that_can_write_calls_a_transaction_finished() {
    let (mut world, producer, serial) = ongoing(Config::default());
    let query = |aborts| Request::Query {
        producer_id: producer.id,
        serial,
        aborts,
    };
    assert_eq!(world.call(query(false)), Ok(Reply::Running));
    assert_eq!(world.call(query(true)), Ok(Reply::Running));
    assert_eq!(world.sent, [(serial, Abort, raised(producer, 1))]);

    world.pass(1_000);
    world.settle();
    let deposed = world.send(query(false));
    world.finish_append(Err(AppendError::NotLeader));
    assert_eq!(world.responses[&deposed], Err(NotCoordinator));
    assert_eq!(world.call(query(false)), Ok(Reply::Finished));
}

#[test]
fn a_deposed_coordinator_does_not_take_the_next_transaction_for_a_repeat() {
    let (mut world, producer, _) = ongoing(Config::default());
    let add = world.send(add(producer, 1));
    world.finish_append(Err(AppendError::NotLeader));
    assert_eq!(world.responses[&add], Err(NotCoordinator));

    let end = world.end_request(producer, Commit, 4);
    let first = world.send(end.clone());
    let second = world.send(end);
    world.finish_append(Ok(()));
    world.finish_append(Err(AppendError::NotLeader));
    assert_eq!(world.responses[&first], Ok(Reply::Producer(producer)));
    assert_eq!(world.responses[&second], Err(NotCoordinator));
}

#[test]
fn an_operator_aborts_only_an_ongoing_transaction() {
    let (mut world, producer, _) = ongoing(Config::default());
    let abort = |id: &str| Request::Abort { id: id.to_owned() };
    assert_eq!(world.call(abort(ID)), Ok(Reply::Done));
    assert_eq!(world.end(producer, Commit, 4), Err(Fenced));
    assert_eq!(world.call(abort(ID)), Err(InvalidState));
    assert_eq!(world.call(abort("other")), Err(NotFound));
}

#[test]
fn ids_are_bounded_and_idle_ones_expire() {
    let config = Config {
        id_expiration_ms: 2_000,
        state_bytes_max: 800,
        ..Config::default()
    };
    let (mut world, producer, _) = ongoing(config);
    let other = world.init_request("other", None);
    assert_eq!(world.call(other.clone()), Err(Unavailable));

    world.pass(3_000);
    world.settle();
    assert_eq!(world.end(producer, Commit, 4), Ok(producer));
    for ms in [1_000, 2_000] {
        assert_eq!(world.phase(), Ok(Phase::Complete(Commit)));
        world.pass(ms);
        world.settle();
    }

    assert_eq!(world.phase(), Err(NotFound));
    assert_eq!(world.replayed(), Image::default());
    assert!(world.call(other).is_ok());
}

#[test]
fn the_producers_of_an_evicted_id_stay_fenced() {
    let (mut world, zombie, _) = ongoing(Config {
        state_bytes_max: 800,
        ..Config::default()
    });
    let successor = world.init(None).unwrap();
    world.add(successor).unwrap();
    world.end(successor, Commit, 4).unwrap();

    // The zombie's request arrives while the tombstone is in flight.
    world.send_init_as("", "other");
    assert_eq!(world.init(Some(zombie)), Err(Fenced));
    assert_eq!(world.phase(), Err(NotFound));

    world.log = world.machine.live_records().map(|(_, raw)| raw).collect();
    world.fail_over(0);
    for producer in [zombie, successor] {
        assert_eq!(world.add(producer), Err(Fenced));
        assert_eq!(world.end(producer, Abort, 5), Err(Fenced));
        assert_eq!(world.init(Some(producer)), Err(Fenced));
    }

    assert_ne!(world.init(None).unwrap().id, zombie.id);
    assert_eq!(world.init(Some(zombie)), Err(Fenced));
}

#[test]
fn among_small_tenants_the_oldest_id_is_evicted() {
    let mut world = World::new(Config {
        state_bytes_max: 64 << 10,
        ..Config::default()
    });
    for number in 0..400 {
        let id = format!("job-{number}");
        let ticket = world.send_init_as(&format!("producer-{id}"), &id);
        world.settle();
        world.pass(1);
        assert!(world.responses[&ticket].is_ok());
    }

    let image = world.machine.image();
    assert!(image.get("job-0").is_none());
    assert!((300..400).all(|number| image.get(&format!("job-{number}")).is_some()));
}

#[test]
fn a_record_has_its_golden_bytes() {
    let (world, ..) = ongoing(Config::default());
    let record = world.log.last().unwrap();
    assert_eq!(&record.key[..], b"\0\0\0\x07billing");
    let value = record.value.as_ref().unwrap();
    let value: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
    let golden = [
        // Version, producer id, epoch, timeout, status.
        "0001 0000000000000001 0000 00001388 01",
        // Topic "t1" with partition 1, then the times of the update and the start.
        "02 037431 02 00000001 00 00000000000003e8 00000000000003e8",
        // One tagged field: the serial, no previous pair, no decision, the Raft group, no owner.
        "01 904e 16 00a00f0000000000 00 00 0100000000000000 00000000",
    ];
    assert_eq!(value, golden.concat().replace(' ', ""));
}

/// Runs random operations, and checks the invariants during them and after healing.
fn check_history(config: Config, operations: &[(u8, u8)]) {
    let mut world = World::new(config);
    let mut clients = [ProducerEpoch { id: 1, epoch: 0 }; 2];

    // By ticket: the client, its pair, and the outcome that it asks for.
    let mut open = BTreeMap::new();
    let mut grants = BTreeSet::new();
    let mut last_granted = BTreeMap::new();
    let mut groups = BTreeMap::new();
    for &(operation, choice) in operations {
        let client = usize::from(choice % 8 == 0);
        let producer = clients[client];
        let number = usize::from(choice / 8);
        let outcome = [Commit, Abort][number % 2];
        let request = match operation % 25 {
            0 => Some(world.init_request(ID, (number % 2 == 0).then_some(producer))),
            1..=4 => Some(add(producer, number as u64 % 3)),
            5..=7 => Some(world.end_request(producer, outcome, 4 + number as i16 / 16)),
            other => {
                match other {
                    8..=16 => world.finish_append(Ok(())),
                    17 => world.finish_append(Err(AppendError::Unavailable)),
                    18..=20 => world.finish_markers(number % 4),
                    21 => world.fail_over(number % 3),
                    22 => _ = world.send_init_as("", &format!("other-{number}")),
                    _ => world.pass(number as u64 * 100),
                }
                None
            }
        };

        if let Some(request) = request {
            let is_end = matches!(request, Request::End { .. });
            let ticket = world.send(request);
            open.insert(ticket, (client, producer, is_end.then_some(outcome)));
            groups.insert(ticket, GroupUid(number as u64 % 3));
        }

        let responded = open.extract_if(.., |ticket, _| world.responses.contains_key(ticket));
        for (ticket, (client, producer, outcome)) in responded {
            match world.responses[&ticket] {
                Ok(Reply::Enlisted(serial)) => {
                    grants.insert((serial, groups[&ticket]));
                    last_granted.insert(producer, serial);
                }
                Ok(Reply::Producer(next)) => {
                    clients[client] = next;
                    if let (Some(Commit), Some(serial)) = (outcome, last_granted.get(&producer)) {
                        assert!(world.decided.contains_key(serial), "an early response");
                    }
                }
                _ => {}
            }
        }

        assert_eq!(*world.machine.image(), world.replayed());
    }

    for _ in 0..3 {
        world.settle();
        world.pass(20_000);
    }

    world.settle();
    assert_eq!(world.responses.len() as u64, world.tickets);
    assert_eq!(world.machine.image().unfinished().count(), 0);
    assert!(grants.is_subset(&world.marked), "a transaction hangs");

    for (serial, (_, groups)) in &world.decided {
        assert!((groups.iter()).all(|group| world.marked.contains(&(*serial, *group))));
    }
    let mut kept = Coordinator::restore(&world.machine.snapshot()).unwrap();
    for (_, record) in world.machine.live_records() {
        kept.replay(&record.key, record.value.as_deref()).unwrap();
    }

    assert_eq!(kept, world.replayed());

    let usage = world.machine.usage();
    world.fail_over(0);
    assert_eq!(world.machine.usage(), usage);
}

proptest! {
    #[test]
    fn every_enlisted_partition_gets_the_one_committed_outcome(
        operations in prop::collection::vec(any::<(u8, u8)>(), 0..400),
        last_epoch in 0..6i16,
        state_bytes_max in prop::sample::select(vec![1_500, 64_usize << 20]),
    ) {
        check_history(Config { last_epoch, state_bytes_max, ..Config::default() }, &operations);
    }

    #[test]
    fn a_damaged_record_does_not_panic(at in any::<prop::sample::Index>(), with in any::<u8>(), cut in 0..4usize) {
        let (mut world, producer, _) = ongoing(Config { last_epoch: 0, ..Config::default() });
        world.end(producer, Commit, 5).unwrap();
        let record = world.log.last().unwrap();
        let mut bytes = [&record.key[..], record.value.as_ref().unwrap()].concat();
        let at = at.index(bytes.len());
        bytes[at] = with;
        let (key, value) = bytes[..bytes.len() - cut].split_at(record.key.len());
        let mut image = Image::default();
        if image.replay(key, Some(value)).is_ok() {
            let mut machine = Coordinator::load(Config::default(), image, 0);
            machine.step(1 << 40, Event::Tick, &mut Vec::new());
        }
    }
}

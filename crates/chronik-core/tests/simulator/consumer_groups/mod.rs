//! One consumer group on the real coordinator, with members of both protocols that start, crash and lose messages, while
//! topics change, appends fail and the coordinator moves.
//!
//! At every step no partition has two owners, a response shows only what the log has, commits are accepted from owners
//! alone, and replay equals the live image. After the faults the group converges.

mod client;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic;

use chronik_core::catalog::{Catalog, Command, NewTopic};
use chronik_core::consumer_group::message::*;
use chronik_core::consumer_group::{Config, Coordinator, GroupError, Image};
use chronik_core::coordinator::{
    Action, AppendError, Event, RawRecord, StateMachine, Ticket, Token,
};
use chronik_core::ids::{NodeId, TopicId};
use chronik_core::pool::Tenant;
use chronik_fault::Fault;

use self::client::{Client, Kind};
use crate::rng::Rng;
use crate::setting;

const GROUP: &str = "g";
const SESSION_MS: u64 = 3_000;
const STEP_MS: u64 = 20;
const FAULTY_STEPS: u64 = 2_000;
const HEALING_STEPS: u64 = 3_000;
const TOPICS: u64 = 3;
const CLIENTS: usize = 5;
const SEEDS: u64 = 40;

#[test]
fn groups_keep_their_invariants_and_converge() {
    let from = setting("CHRONIK_SIM_FROM", 1);
    let mut seen = BTreeSet::new();
    for seed in from..from + setting("CHRONIK_SIM_SEEDS", SEEDS) {
        seen.extend(run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}")));
    }
    let expected = ["downgrade", "mixed group", "old epoch commits", "upgrade"];
    assert_eq!(Vec::from_iter(seen), expected, "a situation never occurred");
}

#[test]
fn the_planted_group_faults_are_detected() {
    for (fault, expected) in [
        (Fault::AssignedBeforeRevoked, "two owners"),
        (Fault::EpochAnsweredEarly, "is not in the log"),
        (Fault::OldEpochCommits, "of another member"),
        (Fault::LostResponseFences, "FencedMemberEpoch"),
    ] {
        let _guard = chronik_fault::inject(fault);
        let mut failures = (1..=SEEDS).filter_map(|seed| run(seed).err());
        assert!(
            failures.any(|why| why.contains(expected)),
            "{fault:?} survives"
        );
    }
}

/// Returns the situations that occurred, or the broken invariant.
fn run(seed: u64) -> Result<BTreeSet<&'static str>, String> {
    let outcome = panic::catch_unwind(|| {
        let mut world = World::new(seed);
        for _ in 0..FAULTY_STEPS {
            world.disturb();
            world.step();
        }
        world.heal();
        world.seen
    });
    outcome.map_err(|panic| panic.downcast_ref::<String>().cloned().unwrap_or_default())
}

/// Who waits for a reply.
#[derive(Debug)]
enum Caller {
    Client(usize),
    /// A commit that must succeed, or that must fail.
    Commit {
        is_valid: bool,
    },
    Describe,
}

struct World {
    rng: Rng,
    now_ms: u64,
    is_faulty: bool,
    config: Config,
    catalog: Catalog,
    coordinator: Coordinator,
    appends: VecDeque<(Token, Vec<RawRecord>)>,
    /// The replay of the committed records.
    logged: Image,
    clients: [Option<Client>; CLIENTS],
    /// The share of new clients that use the consumer protocol, per thousand; it changes as in a rolling upgrade.
    modern_share: u64,
    /// Tickets whose caller is gone have none.
    open: BTreeMap<Ticket, Option<Caller>>,
    counter: u64,
    described: Option<GroupDescription>,
    seen: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64) -> World {
        let config = Config {
            initial_rebalance_delay_ms: 100,
            consumer_session_timeout_ms: SESSION_MS,
            consumer_heartbeat_interval_ms: 200,
            ..Config::default()
        };

        let mut world = World {
            rng: Rng::new(seed),
            now_ms: 0,
            is_faulty: true,
            coordinator: Coordinator::load(config.clone(), Image::default(), 0),
            config,
            catalog: Catalog::default(),
            appends: VecDeque::new(),
            logged: Image::default(),
            clients: Default::default(),
            modern_share: seed % 2 * 1000,
            open: BTreeMap::new(),
            counter: 0,
            described: None,
            seen: BTreeSet::new(),
        };
        (0..TOPICS - 1).for_each(|topic| world.change_topic(topic));
        world
    }

    fn disturb(&mut self) {
        let slot = self.rng.below(CLIENTS as u64) as usize;
        match self.rng.below(1000) {
            0..30 if self.clients[slot].is_none() => self.start_client(slot),
            30..42 => self.stop_client(slot, true),
            42..45 => self.stop_client(slot, false),
            45..48 => {
                let topics = self.pick_topics();
                if let Some(client) = &mut self.clients[slot] {
                    (client.topics, client.is_outdated) = (topics, true);
                }
            }
            48..50 => {
                let topic = self.rng.below(TOPICS);
                self.change_topic(topic);
            }
            50..54 => self.move_coordinator(),
            54..56 => self.modern_share = 500 * self.rng.below(3),
            56..200 => self.commit(slot),
            _ => {}
        }
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        // Clients give up their partitions before the coordinator can give them to others.
        let now_ms = self.now_ms;
        self.clients
            .iter_mut()
            .flatten()
            .for_each(|client| client.pass_time(now_ms));

        if self.coordinator.next_deadline_ms() <= now_ms {
            self.handle(Event::Tick);
            assert!(
                self.coordinator.next_deadline_ms() > now_ms,
                "a deadline does not pass"
            );
        }

        for slot in 0..CLIENTS {
            self.counter += 1;
            let client = self.clients[slot].as_mut();
            let Some(request) =
                client.and_then(|it| it.next_request(now_ms, self.counter, &self.catalog))
            else {
                continue;
            };
            if self.is_unlucky(30) {
                self.deliver(slot, None)
            } else {
                self.send(Some(Caller::Client(slot)), request)
            }
        }

        while !self.is_unlucky(600)
            && let Some((token, records)) = self.appends.pop_front()
        {
            let fails = self.is_unlucky(20);
            if !fails {
                self.commit_records(&records);
            }
            let result = if fails {
                Err(AppendError::Unavailable)
            } else {
                Ok(())
            };
            self.handle(Event::Appended { token, result });
            assert!(
                *self.coordinator.image() == self.logged,
                "replay differs from the image"
            );
        }

        self.owners();
    }

    fn heal(&mut self) {
        self.is_faulty = false;
        let has_converged = (0..HEALING_STEPS).any(|_| {
            self.step();
            self.has_converged()
        });
        assert!(
            has_converged,
            "no convergence: {:#?} {:#?}",
            self.described, self.clients
        );

        (0..CLIENTS).for_each(|slot| self.stop_client(slot, false));
        (0..HEALING_STEPS).for_each(|_| self.step());
        let group = GROUP.to_owned();
        self.send(None, Request::DeleteGroup { group });
        self.step();
        assert_eq!(
            self.logged,
            Image::default(),
            "a deleted group leaves records"
        );
        assert!(self.open.is_empty(), "{:?} are never answered", self.open);
    }

    fn has_converged(&mut self) -> bool {
        let group = GROUP.to_owned();
        self.send(Some(Caller::Describe), Request::Describe { group });
        let clients = || self.clients.iter().flatten();
        let mut wanted = Partitions::new();
        for topic in clients()
            .flat_map(|it| &it.topics)
            .filter_map(|it| self.catalog.topic(it))
        {
            wanted.extend((0..topic.partitions.len() as i32).map(|index| (topic.id, index)));
        }

        let is_settled = |group: &GroupDescription| {
            group.state == GroupState::Stable
                && group.members.len() == clients().count()
                && (group.kind() == GroupKind::Consumer) == clients().any(|it| it.kind.is_modern())
        };
        clients().count() == 0
            || self.described.as_ref().is_some_and(is_settled) && self.owners().keys().eq(&wanted)
    }

    fn owners(&self) -> BTreeMap<TopicPartition, usize> {
        let mut owners = BTreeMap::new();
        for (slot, client) in self.clients.iter().enumerate() {
            for key in client.iter().flat_map(|client| client.owned.keys()) {
                // A classic client cannot name a partition of a deleted topic.
                if self.catalog.topic_by_id(key.0).is_some() && owners.insert(*key, slot).is_some()
                {
                    panic!(
                        "{key:?} has two owners at {}: {:?}",
                        self.now_ms, self.clients
                    );
                }
            }
        }

        owners
    }

    fn start_client(&mut self, slot: usize) {
        let kind = match (
            self.rng.per_mille(self.modern_share),
            self.rng.per_mille(400),
        ) {
            (true, false) => Kind::Modern,
            (true, true) => Kind::Pattern,
            (false, false) => Kind::Cooperative,
            (false, true) => Kind::Eager,
        };
        let member_id = kind.is_modern().then(|| format!("m{}", self.counter));
        let member = MemberRef {
            member_id: member_id.unwrap_or_default(),
            instance_id: (slot < 2).then(|| format!("static{slot}")),
        };
        self.clients[slot] = Some(Client::new(kind, member, self.pick_topics()));
    }

    fn stop_client(&mut self, slot: usize, is_graceful: bool) {
        for caller in self.open.values_mut() {
            caller.take_if(|caller| matches!(caller, Caller::Client(of) if *of == slot));
        }
        let client = self.clients[slot].take();
        if is_graceful && let Some(request) = client.and_then(Client::last_request) {
            self.send(None, request);
        }
    }

    fn pick_topics(&mut self) -> BTreeSet<String> {
        let mask = self.rng.within(1, (1 << TOPICS) - 1);
        let topics = (0..TOPICS).filter(|topic| mask >> topic & 1 == 1);
        topics.map(|topic| format!("t{topic}")).collect()
    }

    /// Creates, extends or deletes a topic. A deleted one stays deleted, since classic clients would take a new one for it.
    fn change_topic(&mut self, number: u64) {
        let name = format!("t{number}");
        let id = TopicId([number as u8 + 1; 16]);
        let replicas = vec![vec![NodeId(1)]; 2];
        let max_partitions = u32::MAX;
        let command = match self.catalog.topic(&name) {
            Some(_) if number == 0 => Command::DeleteTopics(vec![id]),
            None if number == 0 && self.catalog.version > 0 => return,
            Some(topic) => Command::AddPartitions {
                owner: Default::default(),
                topic: id,
                total: topic.partitions.len() as u32 + 2,
                replicas,
                max_partitions,
            },
            None => {
                let partitions = [replicas.clone(), replicas].concat();
                let topic = NewTopic {
                    name,
                    id,
                    internal: false,
                    partitions,
                    configs: Vec::new(),
                };
                Command::CreateTopics {
                    owner: Default::default(),
                    topics: vec![topic],
                    max_partitions,
                }
            }
        };
        self.catalog.apply(command);

        let classic = self
            .clients
            .iter_mut()
            .flatten()
            .filter(|it| !it.kind.is_modern());
        classic.for_each(|client| client.is_outdated = true);
    }

    /// Some of the appends in flight reach the log, which the next coordinator loads through a snapshot.
    fn move_coordinator(&mut self) {
        let committed = self.rng.below(self.appends.len() as u64 + 1) as usize;
        for (_, records) in std::mem::take(&mut self.appends).iter().take(committed) {
            self.commit_records(records);
        }

        let image = Image::restore(&self.logged.snapshot()).expect("our own snapshot");
        assert!(image == self.logged, "a snapshot differs from its image");
        let next = Coordinator::load(self.config.clone(), image, self.now_ms);
        let mut actions = Vec::new();
        std::mem::replace(&mut self.coordinator, next).stop(&mut actions);
        actions.into_iter().for_each(|action| self.execute(action));
        assert!(self.open.is_empty(), "{:?} were forgotten", self.open);
    }

    /// Commits with an old epoch: a partition that the member has owned since then, or one of another member.
    fn commit(&mut self, slot: usize) {
        let owners = Vec::from_iter(self.owners());
        let client = self.clients[slot]
            .as_ref()
            .filter(|it| it.kind.is_modern() && it.epoch > 0);
        let Some((client, (key, owner))) = client.zip(self.rng.pick(&owners)) else {
            return;
        };

        let generation = client.owned.get(key).copied().unwrap_or(client.epoch - 1);
        let is_valid = *owner == slot;
        if is_valid && generation < client.epoch {
            self.seen.insert("old epoch commits");
        }

        let partition = CommittedPartition {
            partition: key.1,
            offset: 1,
            leader_epoch: -1,
            metadata: String::new(),
        };

        let topic = self
            .catalog
            .topic_by_id(key.0)
            .expect("an owned partition exists")
            .name
            .to_string();

        let request = CommitRequest {
            group: GROUP.to_owned(),
            tenant: Tenant::default(),
            member: client.member.clone(),
            generation,
            retention_ms: None,
            topics: vec![CommittedTopic {
                topic,
                partitions: vec![partition],
            }],
        };

        self.send(
            Some(Caller::Commit { is_valid }),
            Request::CommitOffsets(request),
        );
    }

    fn commit_records(&mut self, records: &[RawRecord]) {
        let sizes = |image: &Image| {
            let group = image.group(GROUP).cloned().unwrap_or_default();
            let classic = group.metadata.map_or(0, |it| it.members.len());
            let members = group.modern.members.values();
            let mixed = members.filter(|it| it.classic.is_some()).count();
            (classic, mixed, group.modern.members.len() - mixed)
        };
        let before = sizes(&self.logged);
        for record in records {
            self.logged
                .replay(&record.key, record.value.as_deref())
                .expect("our own records");
        }

        self.seen.extend(match (before, sizes(&self.logged)) {
            (_, (1.., 1.., _) | (1.., _, 1..)) => {
                panic!("the log has members of both kinds of group")
            }
            ((1.., _, _), (_, 1.., _)) => Some("upgrade"),
            ((_, 1.., _), (1.., _, _)) => Some("downgrade"),
            (_, (_, 1.., 1..)) => Some("mixed group"),
            _ => None,
        });
    }

    fn send(&mut self, caller: Option<Caller>, request: Request) {
        self.counter += 1;
        let ticket = Ticket(self.counter);
        self.open.insert(ticket, caller);
        self.handle(Event::Request { ticket, request });
    }

    fn handle(&mut self, event: Event<Request>) {
        let mut actions = Vec::new();
        self.coordinator.observe_catalog(&self.catalog);
        self.coordinator.step(self.now_ms, event, &mut actions);
        actions.into_iter().for_each(|action| self.execute(action));
    }

    fn execute(&mut self, action: Action<Reply>) {
        let (ticket, reply) = match action {
            Action::Append { token, records } => return self.appends.push_back((token, records)),
            Action::Reply { ticket, reply } => (ticket, reply),
            other => panic!("unexpected {other:?}"),
        };
        match (
            self.open
                .remove(&ticket)
                .expect("one reply for each request"),
            reply,
        ) {
            (Some(Caller::Client(slot)), reply) => {
                self.check_durable(slot, &reply);
                let is_lost = self.is_unlucky(60);
                let reply = if is_lost { None } else { Some(reply) };
                self.deliver(slot, reply);
            }
            (Some(Caller::Commit { is_valid }), Reply::CommitOffsets(result)) => match result {
                Ok(_) => assert!(
                    is_valid,
                    "{ticket:?} committed a partition of another member"
                ),
                Err(GroupError::NotCoordinator | GroupError::CoordinatorNotAvailable) => {}
                Err(error) => assert!(!is_valid, "an owner's commit failed with {error:?}"),
            },
            (Some(Caller::Describe), Reply::Describe(group)) => self.described = group,
            _ => {}
        }
    }

    fn check_durable(&self, slot: usize, reply: &Reply) {
        let Reply::ConsumerHeartbeat(Ok(response)) = reply else {
            return;
        };

        let member_id = &self.clients[slot]
            .as_ref()
            .expect("the caller runs")
            .member
            .member_id;
        let logged = self
            .logged
            .group(GROUP)
            .and_then(|it| it.modern.currents.get(member_id));
        let is_logged = logged.is_some_and(|logged| {
            let mut assigned = response.assignment.iter();
            logged.epoch == response.epoch && assigned.all(|it| logged.assigned.keys().eq(it))
        });
        assert!(
            is_logged,
            "{response:?} is not in the log, which has {logged:?}"
        );
    }

    fn deliver(&mut self, slot: usize, reply: Option<Reply>) {
        let client = self.clients[slot].as_mut().expect("the caller runs");
        client.receive(self.now_ms, reply, &self.catalog);
    }

    fn is_unlucky(&mut self, per_mille: u64) -> bool {
        self.is_faulty && self.rng.per_mille(per_mille)
    }
}

//! Rules of the consumer protocol that the simulator's well-behaved members do not meet, and the work of a join.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::catalog::{Catalog, Command, NewTopic};
use crate::consumer_group::GroupError::*;
use crate::consumer_group::coordinator::{Action, Event};
use crate::consumer_group::message::*;
use crate::consumer_group::work::{self, Work};
use crate::consumer_group::{Config, Coordinator, GroupError, Image};
use crate::coordinator::{AppendError, StateMachine, Ticket};
use crate::ids::{NodeId, TopicId};
use crate::pool::Tenant;

const REBALANCE_TIMEOUT_MS: u64 = 5_000;

/// A coordinator whose appends succeed at once, and the topics `t1` and `t2` with two partitions each.
struct Harness {
    coordinator: Coordinator,
    now_ms: u64,
}

impl Harness {
    fn new() -> Harness {
        Harness::with_config(Config {
            initial_rebalance_delay_ms: 0,
            consumer_assignment_interval_ms: 0,
            group_size_max: 2,
            ..Config::default()
        })
    }

    fn with_config(config: Config) -> Harness {
        let topic = |number| NewTopic {
            name: format!("t{number}"),
            id: TopicId([number; 16]),
            internal: false,
            partitions: vec![vec![NodeId(1)]; 2],
            configs: Vec::new(),
        };

        let mut catalog = Catalog::default();
        catalog.apply(Command::CreateTopics {
            owner: Default::default(),
            topics: vec![topic(1), topic(2)],
            max_partitions: 9,
        });

        let mut coordinator = Coordinator::load(config, Image::default(), 0);
        coordinator.observe_catalog(&catalog);
        Harness {
            coordinator,
            now_ms: 0,
        }
    }

    fn step(&mut self, event: Event) -> Option<Reply> {
        let mut events = VecDeque::from([event]);
        let mut last = None;
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            self.coordinator.step(self.now_ms, event, &mut actions);
            for action in actions {
                match action {
                    Action::Reply { reply, .. } => last = Some(reply),
                    Action::Append { token, .. } => events.push_back(Event::Appended {
                        token,
                        result: Ok(()),
                    }),
                    other => panic!("{other:?}"),
                }
            }
        }

        last
    }

    fn call(&mut self, request: Request) -> Reply {
        self.step(Event::Request {
            ticket: Ticket(0),
            request,
        })
        .unwrap()
    }

    /// Returns the epoch, and the size of the assignment if one was sent.
    fn send(
        &mut self,
        request: ConsumerHeartbeatRequest,
    ) -> Result<(i32, Option<usize>), GroupError> {
        match self.call(Request::ConsumerHeartbeat(Box::new(request))) {
            Reply::ConsumerHeartbeat(response) => {
                response.map(|response| (response.epoch, response.assignment.map(|all| all.len())))
            }
            other => panic!("{other:?}"),
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.step(Event::Tick);
    }

    fn join_classic(&mut self, protocol_type: &str) -> Reply {
        self.call(Request::Join(classic_join(protocol_type)))
    }
}

fn classic_join(protocol_type: &str) -> JoinRequest {
    JoinRequest {
        group: "g".to_owned(),
        tenant: Tenant::default(),
        member_id: String::new(),
        instance_id: None,
        client_id: String::new(),
        client_host: String::new(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: protocol_type.to_owned(),
        protocols: vec![Protocol {
            name: "p".to_owned(),
            metadata: Bytes::from_static(b"\0\0\0\0\0\x01\0\x02t1"),
        }],
        first_join: FirstJoin::Admit,
        stable_leader: StableLeader::NotAnnounced,
        fresh_id: 1,
    }
}

fn heartbeat(member_id: &str, epoch: i32) -> ConsumerHeartbeatRequest {
    ConsumerHeartbeatRequest {
        group: "g".to_owned(),
        member: MemberRef {
            member_id: member_id.to_owned(),
            instance_id: None,
        },
        epoch,
        ..ConsumerHeartbeatRequest::default()
    }
}

fn join(member_id: &str) -> ConsumerHeartbeatRequest {
    ConsumerHeartbeatRequest {
        rebalance_timeout_ms: Some(REBALANCE_TIMEOUT_MS as i32),
        topics: Some(["t1".to_owned()].into()),
        ..heartbeat(member_id, 0)
    }
}

#[test]
fn a_member_that_does_not_revoke_is_removed() {
    let mut harness = Harness::new();
    assert_eq!(harness.send(join("a")), Ok((1, Some(2))));
    assert_eq!(harness.send(join("b")), Ok((1, Some(0))));
    assert_eq!(harness.send(join("c")), Err(GroupMaxSizeReached));
    assert_eq!(harness.send(heartbeat("a", 1)), Ok((1, Some(1))));

    harness.pass(REBALANCE_TIMEOUT_MS - 1);
    assert_eq!(harness.send(heartbeat("a", 1)), Ok((1, None)));
    assert_eq!(harness.send(heartbeat("b", 1)), Ok((2, Some(0))));
    harness.pass(1);
    assert_eq!(harness.send(heartbeat("a", 1)), Err(UnknownMemberId));
    assert_eq!(harness.send(heartbeat("b", 2)), Ok((3, Some(2))));
}

#[test]
fn a_failed_removal_is_not_repeated_at_once() {
    let mut harness = Harness::new();
    harness.send(join("a")).unwrap();
    harness.send(join("b")).unwrap();
    assert_eq!(harness.send(heartbeat("a", 1)), Ok((1, Some(1))));

    // A failed append restarts the member's timer, with this timeout.
    let request = ConsumerHeartbeatRequest {
        rebalance_timeout_ms: Some(0),
        ..heartbeat("a", 1)
    };
    harness.send(request).unwrap();
    harness.now_ms = REBALANCE_TIMEOUT_MS;

    let mut actions = Vec::new();
    harness
        .coordinator
        .step(harness.now_ms, Event::Tick, &mut actions);
    let Some(Action::Append { token, .. }) = actions.pop() else {
        panic!("the member has expired");
    };

    let result = Err(AppendError::Unavailable);
    harness.coordinator.step(
        harness.now_ms,
        Event::Appended { token, result },
        &mut actions,
    );
    assert!(actions.is_empty());
    harness.pass(1_000);
    assert_eq!(harness.send(heartbeat("a", 1)), Err(UnknownMemberId));
}

#[test]
fn a_pattern_matches_only_what_the_member_may_describe() {
    let request = ConsumerHeartbeatRequest {
        topics: None,
        pattern: Some("t.*".to_owned()),
        may_describe: TopicFilter::new(|topic| topic == "t2"),
        ..join("a")
    };
    assert_eq!(Harness::new().send(request).unwrap().1, Some(2));
}

#[test]
fn subscribed_offsets_stay_and_a_fetch_needs_the_member_epoch() {
    let mut harness = Harness::new();
    harness.send(join("a")).unwrap();
    let topics = ["t1", "t2"].map(|topic| (topic.to_owned(), vec![0])).into();
    let request = DeleteOffsetsRequest {
        group: "g".to_owned(),
        topics,
    };
    let Reply::DeleteOffsets(Ok(outcome)) = harness.call(Request::DeleteOffsets(request)) else {
        panic!("the group exists");
    };

    let errors = Vec::from_iter(outcome.iter().map(|topic| topic.partitions[0].1));
    assert_eq!(errors, [Some(GroupSubscribedToTopic), None]);
    for (id, epoch, expected) in [
        ("a", 1, Ok(Vec::new())),
        ("a", 0, Err(StaleMemberEpoch)),
        ("b", 1, Err(UnknownMemberId)),
    ] {
        let request = FetchRequest {
            group: "g".to_owned(),
            topics: None,
            stability: Stability::Any,
            member: Some((id.to_owned(), epoch)),
        };
        assert_eq!(
            harness.call(Request::FetchOffsets(request)),
            Reply::FetchOffsets(expected)
        );
    }
}

#[test]
fn only_consumers_mix_and_an_empty_group_changes_its_kind() {
    let mut harness = Harness::new();
    harness.send(join("a")).unwrap();
    let refused = Reply::Join(Err(InconsistentGroupProtocol.into()));
    assert_eq!(harness.join_classic("connect"), refused);
    assert_eq!(harness.send(heartbeat("a", -1)), Ok((-1, None)));
    assert!(matches!(
        harness.join_classic("connect"),
        Reply::Join(Ok(_))
    ));
    assert_eq!(harness.coordinator.image(), &Image::default());
    assert_eq!(harness.send(join("a")), Err(NotConvertible));
}

#[test]
fn a_tenant_without_room_gets_no_new_targets_and_others_do() {
    let mut harness = Harness::with_config(Config {
        members_bytes_max: 64 << 10,
        consumer_assignment_interval_ms: 0,
        ..Config::default()
    });
    let join_as = |tenant: &str, group: &str| ConsumerHeartbeatRequest {
        group: group.to_owned(),
        tenant: Tenant::named(tenant),
        ..join("a")
    };

    assert_eq!(harness.send(join_as("greedy", "g")), Ok((1, Some(2))));
    let refusal =
        (0..1_000).find_map(|number| harness.send(join_as("greedy", &format!("g{number}"))).err());
    assert_eq!(refusal, Some(NoRoomForMembers));
    for group in ["billing", "shipping"] {
        assert_eq!(harness.send(join_as("modest", group)), Ok((1, Some(2))));
    }

    // The member does not grow, but the other topic could have any number of partitions.
    let resubscribe = ConsumerHeartbeatRequest {
        topics: Some(["t2".to_owned()].into()),
        ..heartbeat("a", 1)
    };
    assert_eq!(harness.send(resubscribe), Ok((1, None)));
}

#[test]
fn a_tenant_without_room_still_reassigns_its_partitions() {
    let mut harness = Harness::with_config(Config {
        members_bytes_max: 64 << 10,
        consumer_assignment_interval_ms: 0,
        ..Config::default()
    });
    let join_as = |tenant: &str, group: &str| ConsumerHeartbeatRequest {
        group: group.to_owned(),
        tenant: Tenant::named(tenant),
        ..join("a")
    };
    assert_eq!(harness.send(join_as("large", "g")), Ok((1, Some(2))));
    assert_eq!(harness.send(join("b")), Ok((1, Some(0))));

    for tenant in ["large", "small"] {
        let refusal = (0..1_000).find_map(|number| {
            harness
                .send(join_as(tenant, &format!("{tenant}{number}")))
                .err()
        });
        assert_eq!(refusal, Some(NoRoomForMembers));
    }

    harness.send(heartbeat("a", -1)).unwrap();
    assert_eq!(harness.coordinator.groups.room_of_owner("g"), 0);
    let (_, assigned) = harness.send(heartbeat("b", 1)).unwrap();
    assert_eq!(assigned, Some(2));
}

#[test]
fn a_long_protocol_type_is_refused() {
    let mut harness = Harness::new();
    let refused = Reply::Join(Err(InvalidRequest.into()));
    assert_eq!(harness.join_classic(&"t".repeat(256)), refused);

    let reply = harness.join_classic(&"t".repeat(255));
    assert!(matches!(reply, Reply::Join(Ok(_))));
}

#[test]
fn the_owner_is_removed_with_its_group() {
    let mut harness = Harness::new();
    let request = ConsumerHeartbeatRequest {
        tenant: Tenant::named("User:alice"),
        ..join("a")
    };
    harness.send(request).unwrap();
    harness.send(heartbeat("a", -1)).unwrap();
    assert_eq!(
        harness.coordinator.image().owners["g"].as_str(),
        "User:alice"
    );

    harness.call(Request::DeleteGroup {
        group: "g".to_owned(),
    });
    assert_eq!(harness.coordinator.image(), &Image::default());
    assert_eq!(harness.coordinator.offsets_usage().used, 0);
}

#[test]
fn an_empty_group_expires() {
    let mut harness = Harness::new();
    harness.send(join("a")).unwrap();
    (0..2).for_each(|_| harness.pass(Config::default().offsets_check_interval_ms));
    assert_eq!(harness.coordinator.image(), &Image::default());
    assert_eq!(harness.send(heartbeat("a", 1)), Err(GroupIdNotFound));
}

#[test]
fn a_join_visits_no_other_member() {
    let mut harness = Harness::with_config(Config::default());
    harness.send(join("first")).unwrap();
    work::take(Work::MemberVisit);

    // The joins span many assignment intervals, and are static and dynamic, by name and by pattern.
    for number in 0..600 {
        let mut request = join(&format!("m{number}"));
        if number % 2 == 0 {
            request.member.instance_id = Some(format!("i{number}"));
        }
        if number % 3 == 0 {
            request.topics = None;
            request.pattern = Some(format!("t.*|{number}"));
        }
        harness.send(request).unwrap();
        harness.pass(10);
    }
    assert!(matches!(
        harness.join_classic("consumer"),
        Reply::Join(Ok(_))
    ));
    assert_eq!(work::take(Work::MemberVisit), 0);

    // One heartbeat computes the targets. After it, heartbeats and leaves visit no other member either.
    harness.send(heartbeat("first", 1)).unwrap();
    assert!(work::take(Work::MemberVisit) > 600);
    harness.send(heartbeat("m1", 1)).unwrap();
    harness.send(heartbeat("m3", -1)).unwrap();
    assert_eq!(work::take(Work::MemberVisit), 0);
}

#[test]
fn a_join_of_a_classic_group_visits_no_other_member() {
    let mut harness = Harness::with_config(Config::default());
    for number in 0..600 {
        let request = Request::Join(JoinRequest {
            fresh_id: number.into(),
            ..classic_join("consumer")
        });
        let ticket = Ticket(number);
        assert_eq!(harness.step(Event::Request { ticket, request }), None);
    }
    assert_eq!(work::take(Work::MemberVisit), 0);

    // The end of the round answers all of them.
    harness.pass(500);
    harness.pass(500);
    assert!(work::take(Work::MemberVisit) >= 600);
}

#[test]
fn the_targets_are_computed_at_most_once_per_interval() {
    const JOINS_PER_INTERVAL: u64 = 50;
    let interval_ms = Config::default().consumer_assignment_interval_ms;
    let mut harness = Harness::with_config(Config::default());

    for interval in 0..4 {
        for number in 0..JOINS_PER_INTERVAL {
            let member_id = format!("m{interval}-{number}");
            let (epoch, _) = harness.send(join(&member_id)).unwrap();
            harness.send(heartbeat(&member_id, epoch)).unwrap();
            harness.pass(interval_ms / JOINS_PER_INTERVAL);
        }
        assert_eq!(work::take(Work::Assignment), 1);
    }
}

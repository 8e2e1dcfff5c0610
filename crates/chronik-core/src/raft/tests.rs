//! Tests of a group with one voter: when it leads, what it writes, and what it may acknowledge.

use bytes::Bytes;

use super::reads::ConfirmedRound;
use super::*;
use crate::raft::PeerHealth::{Alive, Down};

const SETTINGS: Settings = Settings {
    uid: GroupUid(9),
    replica: 1,
    boot: 1,
    election_ticks: 10,
    heartbeat_ticks: 2,
    applies_entries: false,
    lag: Lag {
        max_ticks: 40,
        rejoin_ticks: 8,
    },
};

/// Executes actions immediately and in order, like a disk with no latency.
fn execute(group: &mut RaftGroup, stored: &mut Stored) -> Vec<String> {
    let mut trace = Vec::new();
    loop {
        let mut actions = Vec::new();
        group.drain(&mut actions);
        if actions.is_empty() {
            return trace;
        }

        for action in actions {
            match action {
                RaftAction::Persist(persist) => {
                    trace.push(format!("persist {} entries", persist.entries.len()));
                    store(stored, &persist);
                    let mut out = Vec::new();
                    group.persisted(persist.number, &mut out);
                    assert!(out.is_empty(), "there is no peer to send to");
                }
                RaftAction::ReadConfirmed { round, index } => {
                    trace.push(format!("round {round} reads as of {index}"));
                }
                RaftAction::Committed { index } => trace.push(format!("committed {index}")),
                RaftAction::Leadership(l) => {
                    trace.push(format!("leader {} term {}", l.leader, l.term))
                }
                RaftAction::Apply(entries) => {
                    let last = entries.last().expect("never empty").index;
                    trace.push(format!("apply to {last}"));
                    stored.applied = last;
                    group.applied(last);
                }
                other => panic!("{other:?} in a group of one voter"),
            }
        }
    }
}

fn store(stored: &mut Stored, persist: &Persist) {
    if let Some(hard_state) = persist.hard_state {
        stored.hard_state = hard_state;
    }
    persist.entries.iter().for_each(|entry| stored.entry(entry));
}

fn payload(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[test]
fn a_single_voter_leads_after_its_own_sync_and_not_before() {
    let mut stored = Stored::new(vec![1]);
    let mut group = RaftGroup::new(&SETTINGS, stored.clone());
    assert!(group.is_sole_member());
    group.campaign();
    assert_eq!(
        group.propose([payload("early")]),
        Err(ProposeRejected::NotReady)
    );

    let trace = execute(&mut group, &mut stored);
    assert_eq!(
        trace,
        ["leader 1 term 2", "persist 1 entries", "committed 2"]
    );
    assert_eq!(group.propose([payload("a"), payload("b")]), Ok(3));
    assert_eq!(
        execute(&mut group, &mut stored),
        ["persist 2 entries", "committed 4"]
    );
}

#[test]
fn a_replica_does_not_lead_a_joint_membership_that_its_log_has_not_reached() {
    let members = Members {
        voters: vec![1],
        voters_outgoing: vec![1],
        auto_leave: true,
        ..Members::default()
    };
    let mut stored = Stored::new(vec![1]);
    stored.members(1000, members);
    let mut group = RaftGroup::new(&SETTINGS, stored.clone());

    group.campaign();
    execute(&mut group, &mut stored);

    assert_eq!(group.last_index(), 1);
    assert!(!group.is_leader());
}

#[test]
fn a_read_before_the_first_commit_waits_only_for_that_commit() {
    let mut stored = Stored::new(vec![1]);
    let mut group = RaftGroup::new(&SETTINGS, stored.clone());
    group.campaign();
    assert_eq!(group.read_index(), 1);
    assert_eq!(
        execute(&mut group, &mut stored),
        [
            "leader 1 term 2",
            "persist 1 entries",
            "committed 2",
            "round 1 reads as of 2"
        ]
    );
}

#[test]
fn a_read_round_is_retried_after_a_leader_change_or_a_timeout() {
    let mut reads = Reads::new(7);
    assert!(!reads.is_round_due());
    assert_eq!((reads.request(), reads.request()), (1, 1));
    let lost = reads.start_round();
    assert!(!reads.is_round_due());
    assert_eq!(reads.request(), 2, "it comes too late for the first round");

    reads.mark_lost();
    assert!(reads.is_round_due());
    let late = reads.start_round();
    reads.tick();
    assert!(!reads.is_round_due());

    reads.tick();
    assert!(reads.is_round_due());
    let newest = reads.start_round();
    reads.confirm(&late, 9);
    assert_eq!(reads.take_confirmed(8), None, "entry 9 is not here yet");
    assert!(
        !reads.is_round_due(),
        "the second round waits for the first"
    );
    assert_eq!(
        reads.take_confirmed(9),
        Some(ConfirmedRound { round: 1, index: 9 })
    );
    assert!(reads.is_round_due());

    reads.start_round();
    for context in [&lost, &newest] {
        reads.confirm(context, 3);
        assert_eq!(
            reads.take_confirmed(9),
            None,
            "it was requested before round 2"
        );
    }
}

#[test]
fn elections_continue_after_the_largest_plausible_term() {
    const TERM: u64 = 1 << 30;
    let mut group = RaftGroup::new(&SETTINGS, Stored::new(vec![1, 2, 3]));
    let mut heartbeat = |from, term| group.step(message(MessageType::MsgHeartbeat, from, term));
    assert_eq!(heartbeat(2, TERM + 1), Err(InvalidMessage::Term(TERM + 1)));
    assert_eq!(heartbeat(2, TERM), Ok(()));
    assert_eq!(heartbeat(3, TERM + 1), Ok(()));
}

#[test]
fn a_leader_serves_once_its_commit_index_is_emitted() {
    let mut stored = Stored::new(vec![1]);
    let mut group = RaftGroup::new(&SETTINGS, stored.clone());
    group.campaign();
    execute(&mut group, &mut stored);
    group.propose([payload("kept")]).expect("it leads");
    execute(&mut group, &mut stored);

    // The commit index is not on disk, so the replica relearns it after a restart.
    stored.hard_state.commit = 2;
    let mut group = RaftGroup::new(&SETTINGS, stored.clone());
    group.campaign();

    let mut actions = Vec::new();
    group.drain(&mut actions);
    for action in std::mem::take(&mut actions) {
        if let RaftAction::Persist(persist) = action {
            group.persisted(persist.number, &mut actions);
        }
    }

    assert!(
        !group.is_serving(),
        "its owner does not know of entry 3 yet"
    );

    group.drain(&mut actions);
    assert!(
        actions
            .iter()
            .any(|action| matches!(action, RaftAction::Committed { index: 4 }))
    );
    assert!(group.is_serving());
}

#[test]
fn nothing_is_committed_before_it_is_persisted() {
    let mut stored = Stored::new(vec![1]);
    let mut group = RaftGroup::new(&SETTINGS, stored.clone());
    group.campaign();
    execute(&mut group, &mut stored);
    group.propose([payload("a")]).unwrap();

    let mut first = Vec::new();
    group.drain(&mut first);
    group.propose([payload("b")]).unwrap();
    let mut second = Vec::new();
    group.drain(&mut second);

    let number = |actions: &[RaftAction]| match actions {
        [RaftAction::Persist(persist)] => persist.number,
        other => panic!("only a write was expected, not {other:?}"),
    };
    let first = number(&first);
    let second = number(&second);
    let mut out = Vec::new();
    group.persisted(first, &mut out);
    group.drain(&mut out);
    assert!(
        matches!(out[..], [RaftAction::Committed { index: 3 }]),
        "{out:?}"
    );

    out.clear();
    group.persisted(second, &mut out);
    group.drain(&mut out);
    assert!(
        matches!(out[..], [RaftAction::Committed { index: 4 }]),
        "{out:?}"
    );
}

#[test]
fn a_restart_raises_the_term_and_keeps_the_log() {
    let mut stored = Stored::new(vec![1]);
    for round in 1..4 {
        let mut group = RaftGroup::new(&SETTINGS, stored.clone());
        group.campaign();
        execute(&mut group, &mut stored);
        assert_eq!(group.term(), 1 + round);

        group.propose([payload("x")]).unwrap();
        execute(&mut group, &mut stored);
        let mut out = Writer::new();
        group.encode(&mut out);
        assert_eq!(
            RaftGroup::decode_terms(&mut Reader::new(&out.finish())).unwrap(),
            stored.terms
        );

        group.evict(u64::MAX);
        let trim = Trim {
            index: stored.last_index - 1,
            term: group.term_of(stored.last_index - 1).unwrap(),
        };
        group.trimmed(trim);
        stored.trim(trim);
    }

    assert_eq!(stored.last_index, 7);
}

#[test]
fn a_state_group_applies_unapplied_entries_after_a_restart() {
    let mut stored = Stored::new(vec![1]);
    let settings = Settings {
        applies_entries: true,
        ..SETTINGS
    };
    let mut group = RaftGroup::new(&settings, stored.clone());
    group.campaign();
    execute(&mut group, &mut stored);
    let applied = stored.applied;
    group.propose([payload("a"), payload("b")]).unwrap();
    let trace = execute(&mut group, &mut stored);
    assert!(trace.contains(&"apply to 4".to_owned()), "{trace:?}");

    // Crashed before it applied the last two: their entries come from the log.
    stored.applied = applied;
    let entry = |index, text| Entry {
        index,
        term: 2,
        data: payload(text),
        ..Entry::default()
    };
    stored.tail = vec![entry(3, "a"), entry(4, "b")];
    let mut group = RaftGroup::new(&settings, stored.clone());
    group.campaign();
    let trace = execute(&mut group, &mut stored);
    assert_eq!(stored.applied, 5, "{trace:?}");
}

#[test]
fn the_lease_does_not_block_a_vote_request_of_the_leader_itself() {
    let mut group = RaftGroup::new(&SETTINGS, Stored::new(vec![1, 2, 3]));
    group
        .step(message(MessageType::MsgHeartbeat, 2, 5))
        .unwrap();
    assert_eq!(group.node.raft.leader_id, 2);

    sent(&mut group);
    // The leader's remaining lease blocks other candidates, but not the leader itself.
    group
        .step(message(MessageType::MsgRequestPreVote, 3, 6))
        .unwrap();
    assert_eq!(sent(&mut group), []);

    group
        .step(message(MessageType::MsgRequestPreVote, 2, 5))
        .unwrap();
    assert_eq!(
        group.node.raft.leader_id, 2,
        "the request is from before its term"
    );

    sent(&mut group);
    group
        .step(message(MessageType::MsgRequestPreVote, 2, 6))
        .unwrap();
    assert_eq!(sent(&mut group), [MessageType::MsgRequestPreVoteResponse]);
}

#[test]
fn a_stale_candidate_is_recognized() {
    let group = RaftGroup::new(&SETTINGS, Stored::new(vec![1, 2, 3]));
    let mut request = message(MessageType::MsgRequestPreVote, 2, 6);
    assert!(!group.is_stale_candidate(&request));
    request.index = 0;
    assert!(group.is_stale_candidate(&request));
    request.set_msg_type(MessageType::MsgHeartbeat);
    assert!(!group.is_stale_candidate(&request));
}

#[test]
fn a_follower_is_idle_while_its_leader_is_alive() {
    let mut group = RaftGroup::new(&SETTINGS, Stored::new(vec![1, 2, 3]));
    assert!(!group.is_idle(|_| Alive), "no leader");
    group
        .step(message(MessageType::MsgHeartbeat, 2, 5))
        .unwrap();
    assert!(group.is_idle(|replica| if replica == 2 { Alive } else { Down }));
    assert!(!group.is_idle(|replica| if replica == 2 { Down } else { Alive }));

    sent(&mut group);
    group.read_index();
    assert_eq!(sent(&mut group), [], "its leader has committed nothing yet");
    assert!(group.is_idle(|_| Alive));

    let mut first = message(MessageType::MsgAppend, 2, 5);
    first.commit = 2;
    first.entries.push(raft::prelude::Entry {
        index: 2,
        term: 5,
        ..Default::default()
    });
    group.step(first).unwrap();

    // Only the response to the append waits for the disk.
    let answers = [MessageType::MsgReadIndex, MessageType::MsgAppendResponse];
    assert_eq!(sent(&mut group), answers);
    assert!(!group.is_idle(|_| Alive), "a read may need a retry");
}

#[test]
fn the_next_read_round_begins_when_the_previous_one_ends() {
    let mut group = RaftGroup::new(&SETTINGS, Stored::new(vec![1, 2, 3]));
    let mut first = message(MessageType::MsgAppend, 2, 5);
    first.commit = 2;
    first.entries.push(raft::prelude::Entry {
        index: 2,
        term: 5,
        ..Default::default()
    });
    group.step(first).unwrap();
    sent(&mut group);
    assert_eq!(group.read_index(), 1);
    assert_eq!(sent(&mut group), [MessageType::MsgReadIndex]);
    assert_eq!(group.read_index(), 2);

    let mut response = message(MessageType::MsgReadIndexResp, 2, 5);
    response.index = 2;
    response.entries.push(raft::prelude::Entry {
        data: Reads::new(SETTINGS.boot).start_round().into(),
        ..Default::default()
    });
    group.step(response).unwrap();
    let mut actions = Vec::new();
    group.drain(&mut actions);
    assert!(matches!(
        actions[..],
        [
            RaftAction::ReadConfirmed { round: 1, .. },
            RaftAction::Send(_)
        ]
    ));
}

#[test]
fn a_restarted_peer_gets_missing_entries_immediately() {
    let mut group = RaftGroup::new(&SETTINGS, Stored::new(vec![1, 2, 3]));
    group.campaign();
    sent(&mut group);
    group
        .step(message(MessageType::MsgRequestPreVoteResponse, 2, 2))
        .unwrap();
    sent(&mut group);
    group
        .step(message(MessageType::MsgRequestVoteResponse, 2, 2))
        .unwrap();
    assert_eq!(sent(&mut group), [MessageType::MsgAppend; 2]);

    group
        .propose([payload("lost")])
        .expect_err("no peer responded");
    assert_eq!(sent(&mut group), []);
    group.on_peer_restart(3);
    assert_eq!(sent(&mut group), [MessageType::MsgAppend]);
}

#[test]
fn the_initial_leader_needs_no_votes() {
    let create = |replica| {
        let settings = Settings {
            replica,
            ..SETTINGS
        };
        RaftGroup::new(&settings, Stored::new(vec![1, 2, 3]))
    };
    let [mut initial_leader, mut follower] = [1, 2].map(create);
    initial_leader.assume_initial_leadership();

    let mut actions = Vec::new();
    initial_leader.drain(&mut actions);
    assert!(
        initial_leader.is_serving(),
        "nothing was committed before its term"
    );

    let Some(RaftAction::Send(messages)) = actions
        .iter()
        .find(|action| matches!(action, RaftAction::Send(_)))
    else {
        panic!("it announces itself before anything is durable: {actions:?}")
    };

    assert!(messages.iter().all(announces_initial_leader));
    let first = messages.iter().find(|message| message.to == 2);
    follower.step(first.expect("one for each").clone()).unwrap();
    follower.drain(&mut Vec::new());

    let led = Leadership { term: 1, leader: 1 };
    assert_eq!(
        [initial_leader.leadership(), follower.leadership()],
        [led; 2]
    );
    follower.assume_initial_leadership();
    assert!(!follower.is_leader(), "there is one initial leader");
}

#[test]
fn a_read_is_throttled_only_if_no_commit_waits_for_it() {
    let mut stored = Stored::new(vec![1, 2, 3]);
    stored.members.learners = vec![4];
    let mut group = RaftGroup::new(&SETTINGS, stored);
    group.assume_initial_leadership();
    sent(&mut group);
    group.propose([payload("new")]).unwrap();
    sent(&mut group);

    let acknowledge = |group: &mut RaftGroup, from| {
        let mut response = message(MessageType::MsgAppendResponse, from, 1);
        response.index = group.last_index();
        group.step(response).unwrap();
    };
    let run = |group: &mut RaftGroup| {
        for _ in 0..2 * SETTINGS.lag.max_ticks {
            for from in [2, 3] {
                group
                    .step(message(MessageType::MsgHeartbeatResponse, from, 1))
                    .unwrap();
            }
            group.tick();
            sent(group);
        }
    };

    // All peers that have acknowledged nothing need this entry.
    let low = group.node.raft.prs().get(4).unwrap().next_idx;
    let fetch = Fetch {
        id: 1,
        low,
        high: low + 1,
        max_bytes: 1,
    };
    assert!(!group.may_throttle_fetch(&fetch), "the voters are in sync");

    run(&mut group);
    assert!(!group.may_throttle_fetch(&fetch), "no majority is in sync");
    acknowledge(&mut group, 2);
    run(&mut group);
    assert!(group.may_throttle_fetch(&fetch));

    acknowledge(&mut group, 3);
    run(&mut group);
    assert!(group.may_throttle_fetch(&fetch), "a learner is not in sync");
    group.throttle_learners(&[4]);
    assert!(!group.may_throttle_fetch(&fetch), "it has its own throttle");
}

fn message(kind: MessageType, from: u64, term: u64) -> Message {
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.to = SETTINGS.replica;
    message.from = from;
    message.term = term;
    // The candidate has every entry.
    message.index = 1;
    message.log_term = 1;
    message
}

/// Returns the message types that the group sends now, on a disk with no latency.
fn sent(group: &mut RaftGroup) -> Vec<MessageType> {
    let mut actions = Vec::new();
    group.drain(&mut actions);
    let numbers = actions.iter().filter_map(|action| match action {
        RaftAction::Persist(persist) => Some(persist.number),
        _ => None,
    });
    for number in numbers.collect::<Vec<_>>() {
        group.persisted(number, &mut actions);
    }

    group.drain(&mut actions);
    let messages = actions.into_iter().filter_map(|action| match action {
        RaftAction::Send(messages) => Some(messages),
        _ => None,
    });
    messages
        .flatten()
        .map(|message| message.get_msg_type())
        .collect()
}

/// A voter of three that restarts with the entries 2 to 4 of term 2, all of them committed.
fn restarted_voter() -> RaftGroup {
    let mut stored = Stored::new(vec![1, 2, 3]);
    for index in 2..=4 {
        stored.entry(&Entry {
            index,
            term: 2,
            ..Entry::default()
        });
    }
    stored.hard_state = HardState {
        term: 2,
        vote: 0,
        commit: 4,
    };
    RaftGroup::new(&SETTINGS, stored)
}

fn message_from_replica_2(kind: MessageType, term: u64) -> Message {
    let mut message = Message {
        from: 2,
        to: 1,
        term,
        ..Message::default()
    };
    message.set_msg_type(kind);
    message
}

#[test]
fn a_leader_whose_log_contradicts_a_committed_entry_is_not_acknowledged() {
    let mut append = message_from_replica_2(MessageType::MsgAppend, 19);
    append.index = 2;
    append.log_term = 2;
    append.entries.push(Entry {
        index: 3,
        term: 19,
        ..Entry::default()
    });
    let diverged = InvalidMessage::Diverged { index: 3 };
    assert_eq!(restarted_voter().step(append.clone()), Err(diverged));

    append.entries[0].term = 2;
    assert_eq!(restarted_voter().step(append), Ok(()));
}

#[test]
fn only_an_election_after_a_cold_start_skips_terms() {
    let term_of_election = |mut group: RaftGroup| {
        group.campaign();
        let granted = message_from_replica_2(MessageType::MsgRequestPreVoteResponse, 3);
        group.step(granted).unwrap();
        assert!(group.is_candidate());
        group.term()
    };
    assert_eq!(term_of_election(restarted_voter()), 3 + COLD_START_TERMS);

    let mut follower = restarted_voter();
    follower
        .step(message_from_replica_2(MessageType::MsgHeartbeat, 2))
        .unwrap();
    assert_eq!(term_of_election(follower), 3);
}

/// Persists everything at once, and returns the messages to send.
fn flush_messages(group: &mut RaftGroup) -> Vec<Message> {
    let mut sent = Vec::new();
    let mut actions = Vec::new();
    group.drain(&mut actions);
    while !actions.is_empty() {
        for action in std::mem::take(&mut actions) {
            match action {
                RaftAction::Persist(persist) => group.persisted(persist.number, &mut actions),
                RaftAction::Send(messages) => sent.extend(messages),
                _ => {}
            }
        }
        group.drain(&mut actions);
    }
    sent
}

#[test]
fn an_abdicating_leader_votes_only_for_a_successor_with_every_committed_entry() {
    let is_granted = |candidate: u64, later_terms: u64, last_index: u64| {
        let mut group = RaftGroup::new(&SETTINGS, Stored::new(vec![1, 2, 3]));
        group.assume_initial_leadership();
        flush_messages(&mut group);

        // Entries 2 and 3 are committed, and entry 4 is only here.
        let term = group.term();
        for index in [2, 3] {
            let mut response = message(MessageType::MsgAppendResponse, 2, term);
            response.index = index;
            group.step(response).unwrap();
            group.propose([payload("record")]).unwrap();
            flush_messages(&mut group);
        }
        assert_eq!((group.committed(), group.last_index()), (3, 4));

        group.abdicate(2);
        let mut request = message(MessageType::MsgRequestVote, candidate, term + later_terms);
        request.context = Bytes::from_static(raft::CAMPAIGN_TRANSFER);
        request.log_term = term;
        request.index = last_index;
        group.step(request).unwrap();
        group.voted_for_other()
    };

    assert!(is_granted(2, 1, 3));
    assert!(!is_granted(2, 1, 2), "it lacks a committed entry");
    assert!(
        !is_granted(2, 2, 3),
        "a leader in between may have committed more"
    );
    assert!(!is_granted(3, 1, 3), "it is not the successor");
}

//! Tests the rules that the membership simulation does not reach: the honest side of the witnesses, and the fencing table.

use std::time::Duration;

use super::fencing::{
    Decision, Fenced, LostEntries, MemberStatus, Obstacle, RollbackVerdict, decide,
};
use super::witness::{Exchange, Memory, Position, Witness};
use crate::catalog::Catalog;
use crate::ids::{GroupUid, NodeId};

const WAIT: Duration = Duration::from_secs(2);
const PEER: NodeId = NodeId(2);
const OTHER: NodeId = NodeId(3);

fn at(lsn: u64) -> Position {
    Position {
        incarnation: 1,
        lsn,
    }
}

fn restarted_at(lsn: u64) -> Witness<Duration> {
    restarted_with(lsn, Memory::default())
}

fn restarted_with(lsn: u64, memory: Memory) -> Witness<Duration> {
    Witness::new(at(lsn), memory, Some(WAIT), Duration::ZERO)
}

/// Returns what a process stores that has started at LSN 100 and has never reached its peer.
fn memory_without_peer(has_recovered: bool) -> Memory {
    let mut witness = restarted_at(100);
    witness.update(&[PEER], has_recovered, WAIT);
    witness.take_due_memory(WAIT).unwrap()
}

fn heard(position: Position) -> Exchange {
    Exchange {
        yours: vec![position],
        ..Exchange::default()
    }
}

#[test]
fn only_a_later_position_of_the_same_incarnation_is_evidence() {
    let earlier_directory = Position {
        incarnation: 2,
        lsn: 500,
    };
    for (told, has_recovered, is_evidence) in [
        (at(99), false, false),
        (at(100), false, false),
        (at(101), false, true),
        (at(101), true, false),
        (earlier_directory, false, false),
    ] {
        let mut witness = restarted_at(100);
        witness.receive(PEER, &heard(told), has_recovered);
        assert_eq!(witness.evidence().is_some(), is_evidence, "{told:?}");
        let response = witness.compose(PEER, 100);
        assert_eq!(response.has_gone_on, has_recovered);
        assert_eq!(response.own.is_none(), is_evidence || has_recovered);
    }
}

#[test]
fn a_peer_that_repeats_what_this_process_has_told_it_is_no_witness() {
    let mut witness = restarted_at(100);
    assert_eq!(witness.compose(PEER, 150).own, None);
    witness.receive(PEER, &heard(at(100)), false);
    assert_eq!(witness.compose(PEER, 150).own, Some(at(150)));

    witness.receive(PEER, &heard(at(150)), false);
    witness.receive_from_unknown(PEER, &heard(at(150)), &Catalog::default());
    assert_eq!(witness.evidence(), None);
}

#[test]
fn a_start_with_an_empty_disk_does_not_erase_the_position_of_the_replaced_incarnation() {
    let mut peer = restarted_at(0);
    let successor = Position {
        incarnation: 2,
        lsn: 3,
    };
    for own in [Some(at(500)), Some(successor)] {
        let exchange = Exchange {
            own,
            ..Exchange::default()
        };
        peer.receive(OTHER, &exchange, false);
    }

    let mut older_copy = restarted_at(100);
    older_copy.receive(PEER, &peer.compose(OTHER, 0), false);
    assert!(older_copy.evidence().is_some());
}

#[test]
fn an_older_copy_whose_log_has_grown_is_recognized_by_a_peer_that_it_does_not_know() {
    let mut witness = restarted_at(900);
    witness.receive_from_unknown(PEER, &heard(at(500)), &Catalog::default());
    // The peer's registration may still be in the part of the metadata log that is not applied.
    assert_eq!(witness.evidence(), None);

    witness.check_strangers(&Catalog::default());
    assert!(witness.evidence().is_some());
}

#[test]
fn a_peer_that_is_down_delays_only_the_sole_voters_and_only_for_a_while() {
    let mut witness = restarted_at(100);
    witness.receive(PEER, &heard(at(100)), false);
    witness.compare(PEER, &[], &Catalog::default(), |_| None);
    witness.update(&[PEER, OTHER], false, Duration::ZERO);
    assert!(!witness.accepts_messages_from(PEER));

    witness.on_unreachable(OTHER);
    witness.update(&[PEER, OTHER], false, Duration::ZERO);
    assert!(witness.accepts_messages_from(PEER) && !witness.may_lead_alone());

    witness.update(&[PEER, OTHER], false, WAIT);
    assert!(witness.may_lead_alone() && !witness.accepts_messages_from(OTHER));
}

#[test]
fn an_older_copy_that_has_grown_and_restarted_is_recognized_by_the_peer_that_was_away() {
    for (told, had_recovered, is_evidence, has_gone_on) in [
        (100, false, false, false),
        (500, false, true, false),
        (500, true, false, true),
        (900, true, false, false),
        // The directory has gone back a second time.
        (901, true, true, false),
    ] {
        let mut witness = restarted_with(900, memory_without_peer(had_recovered));
        witness.receive(PEER, &heard(at(told)), false);
        assert_eq!(witness.evidence().is_some(), is_evidence, "{told}");
        assert_eq!(witness.compose(PEER, 900).has_gone_on, has_gone_on);
    }
}

#[test]
fn a_peer_that_was_away_hears_a_position_only_once_its_answer_is_durable() {
    let mut witness = restarted_with(900, memory_without_peer(true));
    witness.receive(PEER, &heard(at(100)), false);
    assert_eq!(witness.take_due_memory(WAIT), Some(Memory::default()));
    assert_eq!(witness.compose(PEER, 950).own, None);

    witness.on_stored();
    assert_eq!(witness.compose(PEER, 950).own, Some(at(950)));
}

#[test]
fn stored_positions_lag_by_minutes_but_show_each_start_at_once() {
    let mut witness = restarted_at(100);
    let mut stored = Vec::new();
    for minute in 0..=18 {
        let exchange = Exchange {
            own: Some(at(10 * minute)),
            start_lsn: if minute < 17 { 0 } else { 165 },
            ..Exchange::default()
        };
        witness.receive(PEER, &exchange, false);
        if let Some(memory) = witness.take_due_memory(Duration::from_mins(minute)) {
            stored.push((minute, memory.heard.lsn(PEER, 1).unwrap()));
        }
    }
    assert_eq!(stored, [(0, 0), (1, 10), (10, 50), (15, 100), (17, 170)]);
}

#[test]
fn a_node_that_has_forgotten_stops_and_one_that_has_not_waits() {
    let lost = |has_diverged| {
        Some(LostEntries {
            group: GroupUid::META,
            leader: PEER,
            has_diverged,
        })
    };
    let needed = || Some(RollbackVerdict::NoMajority("a".to_owned()));

    use MemberStatus::{Current, Replaced, Undecided};
    let table = [
        (Current, None, None, Decision::Continue),
        (Undecided, None, None, Decision::Undecided),
        (Current, lost(false), None, Decision::Undecided),
        (
            Current,
            lost(false),
            Some(RollbackVerdict::Unconfirmed),
            Decision::Continue,
        ),
        (
            Current,
            lost(false),
            needed(),
            Decision::Stop(Fenced::Outdated),
        ),
        (
            Current,
            lost(true),
            Some(RollbackVerdict::Rejoin),
            Decision::Stop(Fenced::RolledBack),
        ),
        (
            Current,
            lost(true),
            needed(),
            Decision::Wait(Obstacle::Diverged(Some("a".to_owned()))),
        ),
        (
            Replaced,
            None,
            needed(),
            Decision::Wait(Obstacle::NeedsOtherDirectory("a".to_owned())),
        ),
        (Replaced, None, None, Decision::Wait(Obstacle::Superseded)),
    ];
    for (status, lost, verdict, expected) in table {
        assert_eq!(
            decide(status, lost, verdict),
            expected,
            "{status:?} {lost:?}"
        );
    }
}

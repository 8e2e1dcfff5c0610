//! Tests which steps of a reassignment wait for a backfill, and for how long.

use std::collections::BTreeMap;

use super::majorities::{target_of, view_with};
use crate::partition::LocalStart;
use crate::plan::handover::Handover;
use crate::plan::membership::next_step;
use crate::tier::Holding;

/// The first voter leads.
fn plan(voters: &[u64], learners: &[u64], dead: &[u64], target: &[u64]) -> Option<Handover> {
    let view = view_with(voters, learners, dead);
    let target = target_of(target);
    Handover::of(&next_step(&view, &target).unwrap(), &view, &target)
}

fn handover(leaving: u64, remaining: &[u64]) -> Handover {
    let remaining = remaining.to_vec();
    Handover {
        leaving,
        is_leaving_down: false,
        remaining,
    }
}

fn holding(offset: i64, is_complete: bool) -> Holding {
    let start = LocalStart { index: 1, offset };
    Holding { start, is_complete }
}

#[test]
fn every_step_that_gives_up_a_live_replica_is_checked() {
    assert_eq!(plan(&[1], &[], &[], &[2]), None);
    assert_eq!(plan(&[1], &[2], &[], &[2]), Some(handover(1, &[2])));
    assert_eq!(plan(&[1, 2], &[], &[], &[2]), Some(handover(1, &[2])));
    assert_eq!(plan(&[2, 1], &[], &[], &[2]), Some(handover(1, &[2])));
    assert_eq!(plan(&[1, 2], &[3], &[], &[1, 2, 3]), None);
}

#[test]
fn a_voter_that_is_down_is_dropped_once_one_remaining_voter_has_all_records() {
    let handover = plan(&[1, 2, 3], &[4], &[3], &[1, 2, 4]).unwrap();
    let mut reports = BTreeMap::from([1, 2, 4].map(|replica| (replica, Some(holding(20, false)))));
    assert!(handover.find_wait(&reports).is_some());

    reports.insert(2, Some(holding(0, true)));
    assert_eq!(handover.find_wait(&reports), None);
}

#[test]
fn a_remaining_voter_that_is_down_is_not_waited_for() {
    assert_eq!(
        plan(&[1, 2, 3], &[4], &[2], &[1, 2, 4]),
        Some(handover(3, &[1, 4]))
    );
}

#[test]
fn a_remaining_replica_must_be_complete_or_have_as_much_as_the_leaving_one() {
    for (remaining, waits) in [
        (Some(holding(20, false)), true),
        (Some(holding(20, true)), false),
        (Some(holding(10, false)), false),
        (None, true),
    ] {
        let reports = BTreeMap::from([(1, Some(holding(10, false))), (2, remaining)]);
        let wait = handover(1, &[2]).find_wait(&reports);
        assert_eq!(wait.is_some(), waits, "{remaining:?}");
    }
}

#[test]
fn a_missing_response_proves_nothing() {
    for responding in [1, 2] {
        let reports = BTreeMap::from([(responding, Some(holding(10, false)))]);
        assert!(handover(1, &[2]).find_wait(&reports).is_some());
    }
}

//! A lone user gets most of a budget, competing users get equal parts, and every request is served in the end.

use proptest::prelude::*;

use super::*;

const MIB: usize = 1 << 20;
const CAPACITY: usize = 256 * MIB;
const ALICE: UserId = UserId(1);
const BOB: UserId = UserId(2);

/// Grants requests of this size until one would have to wait, and returns their number.
fn fill<W>(scheduler: &mut Scheduler<W>, user: UserId, request_mib: usize) -> usize {
    fill_with(scheduler, user, Claim::whole(request_mib * MIB))
}

fn fill_with<W>(scheduler: &mut Scheduler<W>, user: UserId, claim: Claim) -> usize {
    let mut granted = 0;
    while scheduler.try_grant(user, claim) {
        granted += 1;
    }
    granted
}

fn write_claim(request_mib: usize) -> Claim {
    Claim {
        is_write: true,
        ..Claim::whole(request_mib * MIB)
    }
}

#[test]
fn a_lone_user_leaves_room_only_for_ordinary_requests_and_other_users() {
    // The size of Alice's requests, and how many fit. Then the requests of 1 MiB that still fit, hers and Bob's.
    for (request_mib, expected) in [
        (1, [224, 0, 28]),
        (3, [65, 29, 28]),
        (10, [19, 34, 28]),
        (100, [1, 124, 28]),
    ] {
        let mut scheduler = Scheduler::<()>::new(CAPACITY);
        let granted = [
            fill(&mut scheduler, ALICE, request_mib),
            fill(&mut scheduler, ALICE, 1),
            fill(&mut scheduler, BOB, 1),
        ];
        assert_eq!(granted, expected, "requests of {request_mib} MiB");
    }
}

#[test]
fn users_that_compete_end_up_with_equal_parts() {
    let mut scheduler = Scheduler::new(CAPACITY);
    fill(&mut scheduler, ALICE, 1);
    for _ in 0..500 {
        scheduler.enqueue(ALICE, Claim::whole(MIB), ());
        scheduler.enqueue(BOB, Claim::whole(MIB), ());
    }

    for _ in 0..200 {
        scheduler.release(ALICE, Class::Ordinary, MIB);
        while scheduler.grant_next().is_some() {}
    }
    let difference = scheduler.held_by(ALICE).abs_diff(scheduler.held_by(BOB));
    assert!(difference <= 2 * MIB, "{difference}");
}

#[test]
fn a_stream_of_ordinary_requests_does_not_starve_a_large_one() {
    for user in [ALICE, BOB] {
        let mut scheduler = Scheduler::new(CAPACITY);
        fill(&mut scheduler, ALICE, 1);
        scheduler.enqueue(user, Claim::whole(100 * MIB), ());

        let mut completed = 0;
        while scheduler.grant_next().is_none() {
            fill(&mut scheduler, ALICE, 1);
            scheduler.release(ALICE, Class::Ordinary, MIB);
            completed += 1;
            assert!(completed < 224, "{user:?} still waits");
        }
    }
}

#[test]
fn smaller_requests_pass_a_huge_one_that_waits_but_do_not_starve_it() {
    let mut scheduler = Scheduler::new(CAPACITY);
    assert!(scheduler.try_grant(ALICE, write_claim(99)));
    scheduler.enqueue(ALICE, write_claim(99), ());
    assert!(scheduler.grant_next().is_none());
    assert_eq!(fill_with(&mut scheduler, ALICE, write_claim(3)), 10);

    scheduler.release(ALICE, Class::Huge, 99 * MIB);
    assert!(scheduler.grant_next().is_some());
}

#[test]
fn the_large_requests_of_many_users_leave_room_for_ordinary_ones() {
    let mut scheduler = Scheduler::<()>::new(CAPACITY);
    for user in 10..20 {
        for request_mib in [98, 45, 11, 3] {
            fill_with(&mut scheduler, UserId(user), write_claim(request_mib));
        }
    }

    assert_eq!(fill_with(&mut scheduler, ALICE, write_claim(1)), 13);
}

#[test]
fn reads_do_not_wait_behind_the_writes_of_their_user() {
    // The size of Alice's writes, whether Bob's writes take the rest, and the reads of 1 MiB that Alice still gets.
    for (write_mib, has_neighbour, expected) in [(1, false, 14), (3, false, 14), (1, true, 4)] {
        let mut scheduler = Scheduler::new(CAPACITY);
        fill_with(&mut scheduler, ALICE, write_claim(write_mib));
        fill_with(&mut scheduler, ALICE, write_claim(1));
        scheduler.enqueue(ALICE, write_claim(write_mib), ());
        if has_neighbour {
            fill_with(&mut scheduler, BOB, write_claim(1));
            scheduler.enqueue(BOB, write_claim(1), ());
        }

        assert_eq!(fill(&mut scheduler, ALICE, 1), expected);
    }
}

#[test]
fn requests_that_have_only_begun_hold_only_their_first_step() {
    let first_step = Claim {
        request_bytes: 100 * MIB,
        held_bytes: 0,
        target_bytes: 64 << 10,
        is_write: true,
    };
    let mut scheduler = Scheduler::<()>::new(CAPACITY);
    for _ in 0..100 {
        assert!(scheduler.try_grant(ALICE, first_step));
    }

    assert_eq!(fill(&mut scheduler, ALICE, 10), 18);
}

#[test]
fn a_user_that_waits_for_its_own_requests_does_not_wait_for_other_users() {
    let mut scheduler = Scheduler::new(CAPACITY);
    fill(&mut scheduler, ALICE, 1);
    assert!(!scheduler.is_awaited(ALICE));

    let ticket = scheduler.enqueue(ALICE, Claim::whole(MIB), ());
    assert!(scheduler.try_grant(BOB, Claim::whole(MIB)));
    assert!(scheduler.is_awaited(ALICE));
    assert!(!scheduler.is_awaited(BOB));

    assert!(scheduler.cancel(ticket));
    scheduler.enqueue(BOB, Claim::whole(100 * MIB), ());
    assert!(scheduler.is_awaited(ALICE));
}

proptest! {
    /// Each request doubles its memory until it is complete, and then releases it.
    #[test]
    fn requests_that_grow_in_any_order_all_complete(
        requests in prop::collection::vec((0..3_u64, prop_oneof![1..3_usize, 3..17_usize, 17..150_usize], any::<bool>()), 1..40),
        picks in prop::collection::vec(any::<usize>(), 1..50),
    ) {
        let mut scheduler = Scheduler::new(CAPACITY);
        let mut held = vec![0; requests.len()];
        let mut running = Vec::from_iter(0..requests.len());
        let mut picks = picks.iter().cycle();

        while !running.is_empty() {
            let number = running.swap_remove(picks.next().unwrap() % running.len());
            let user = UserId(requests[number].0);
            let request_bytes = requests[number].1 * MIB;
            let claim = Claim {
                request_bytes,
                held_bytes: held[number],
                target_bytes: request_bytes.min(MIB.max(2 * held[number])),
                is_write: requests[number].2,
            };
            held[number] = claim.target_bytes;

            if claim.added_bytes() == 0 {
                scheduler.release(user, claim.class(), request_bytes);
            } else if scheduler.try_grant(user, claim) {
                running.push(number);
            } else {
                scheduler.enqueue(user, claim, number);
            }
            running.extend(std::iter::from_fn(|| scheduler.grant_next()));
            prop_assert!(scheduler.held_bytes() <= CAPACITY);
        }

        prop_assert!(scheduler.accounts.is_empty(), "a deadlock: {:?}", scheduler);
    }
}

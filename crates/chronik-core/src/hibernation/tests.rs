//! Tests of the rotation and of digests. The simulator runs both with real Raft groups.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::ids::{GroupUid, NodeId};
use crate::shard::{SLOTS, slot_of};
use crate::wire::{ANY_SIZE, Reader, encode_value};

#[test]
fn the_slowdown_grows_with_the_partitions() {
    let counts = [0, 6400, 6401, 30_000, 100_000, 10_000_000];
    assert_eq!(counts.map(slowdown), [4, 4, 8, 32, 64, 64]);
}

#[test]
fn awake_groups_share_a_bounded_tick_and_the_metadata_group_is_in_every_one() {
    let mut clock = Clock::default();
    clock.add(GroupUid::META);
    (1024..21_024).for_each(|uid| clock.add(GroupUid(uid)));
    let mut ticks = BTreeMap::new();
    for _ in 0..3 {
        let due = clock.advance(128);
        assert!(due.len() < 9000);
        for due in due {
            *ticks.entry(due.group).or_insert(0) += 1;
        }
    }

    assert_eq!((ticks.len(), ticks[&GroupUid::META]), (20_001, 3));
    assert!(ticks.values().all(|count| *count <= 3));
}

#[test]
fn a_slot_is_announced_when_it_differs_twice_in_a_row() {
    let group = GroupUid(1024);
    let leader = NodeId(1);
    let other = NodeId(2);
    let claim = Claim {
        group,
        leader,
        epoch: 3,
        lagging: &[],
    };

    let mut digests = Digests::default();
    digests.toggle(claim);
    let own = digests.led_by(leader);
    digests.toggle(claim);
    assert_eq!(digests.led_by(leader), Digest::default());

    let lagging = &[other];
    digests.toggle(Claim { lagging, ..claim });
    let stale = digests.led_by(leader);
    let mut comparison = Comparison::default();
    let received = [&stale, &own, &stale, &stale, &stale];
    let slots = received.map(|digest| comparison.compare(other, digest, &own));
    assert_eq!(slots.concat(), [slot_of(group)]);
    assert_eq!(slots[3], [slot_of(group)]);
}

proptest! {
    #[test]
    fn a_digest_has_exactly_one_hash_for_each_slot(hashes in prop::collection::vec(any::<u32>(), SLOTS - 1..=SLOTS + 1)) {
        let bytes = encode_value(&hashes);
        let digest = Reader::new(&bytes).value::<Digest>(ANY_SIZE);
        prop_assert_eq!(digest.is_ok(), hashes.len() == SLOTS);
        if let Ok(digest) = digest {
            prop_assert_eq!(encode_value(&digest), bytes);
        }
    }
}

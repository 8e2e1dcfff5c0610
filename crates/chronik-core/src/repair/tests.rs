//! Repairs of a model log from peers that are damaged, stale, compacted, corrupt or silent.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use chronik_records::BatchBuilder;
use chronik_records::batch::{self, BatchHeader};
use proptest::prelude::*;

use super::*;
use crate::ids::NodeId;
use crate::partition::Control;
use crate::raft::TermStart;
use crate::wire::{ANY_SIZE, Reader, encode_value};

const LAST: u64 = 12;
const NOOP: u64 = 6;
const CONTROL: u64 = 9;
const END_OFFSET: i64 = 20;

/// How a peer holds one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Held {
    Intact,
    Damaged,
    Erased,
    Corrupt,
    OtherTerm,
    /// Compaction removed one of the batch's records.
    Partial,
}

#[derive(Clone, Debug)]
struct Replica {
    held: Vec<Held>,
    committed: u64,
    responds: bool,
}

/// Entries 1 to 12 are batches of two records, except for the first entry of term 3 and a control entry.
fn base_offset(index: u64) -> i64 {
    2 * (1..index)
        .filter(|held| ![NOOP, CONTROL].contains(held))
        .count() as i64
}

fn entry(index: u64, held: Held) -> OfferedEntry {
    let term = match held {
        Held::OtherTerm => 1,
        _ => 2 + u64::from(index >= NOOP),
    };
    let mut builder = BatchBuilder::idempotent(-1, -1, -1);
    (0..2).for_each(|_| builder.push(7, None, Some(&b"value"[..]), &[]));

    let mut data = builder.build();
    if held == Held::Partial {
        let header = BatchHeader {
            record_count: 1,
            ..BatchHeader::read(&data).unwrap()
        };
        data = batch::assemble(&header, &data[batch::HEADER_LEN..]);
    }

    batch::assign_offset(&mut data, base_offset(index), term as i32);
    data[batch::HEADER_LEN + 3] ^= u8::from(held == Held::Corrupt);
    let data = match index {
        NOOP => Bytes::new(),
        CONTROL => Control::Trim { offset: 0 }.encode(),
        _ if held == Held::Erased => Bytes::new(),
        _ => data.into(),
    };

    OfferedEntry {
        index,
        term,
        changes_members: false,
        data,
    }
}

impl Replica {
    fn with(indexes: RangeInclusive<u64>, held: Held) -> Replica {
        let of_index = |index| {
            if indexes.contains(&index) {
                held
            } else {
                Held::Intact
            }
        };
        Replica {
            held: (0..=LAST).map(of_index).collect(),
            committed: LAST,
            responds: true,
        }
    }

    fn offer(&self, first_index: u64) -> Option<Offer> {
        let held = |index: u64| self.held[index as usize];
        let readable = (first_index..=LAST).take_while(|index| held(*index) != Held::Damaged);
        let entries: Vec<_> = readable
            .take(3)
            .map(|index| entry(index, held(index)))
            .collect();
        let through = first_index;
        let committed = self.committed;

        self.responds.then(|| {
            if entries.is_empty() {
                Offer::Lacks { through }
            } else {
                Offer::Entries { committed, entries }
            }
        })
    }

    fn supplies(&self, index: u64) -> bool {
        let is_intact = match self.held[index as usize] {
            Held::Intact => true,
            Held::Damaged | Held::OtherTerm => false,
            _ => [NOOP, CONTROL].contains(&index),
        };
        self.responds && index <= self.committed && is_intact
    }
}

fn local_log() -> LocalLog {
    LocalLog {
        terms: [(0, 2), (NOOP, 3)]
            .map(|(index, term)| TermStart { index, term })
            .to_vec(),
        committed: LAST,
        high_watermark: END_OFFSET,
        end_offset: END_OFFSET,
        ..LocalLog::default()
    }
}

fn peer(node: usize) -> Peer {
    Peer {
        node: NodeId(node as u64),
        is_reachable: true,
        is_in_sync: true,
        is_observer: false,
        is_damaged: false,
    }
}

/// Returns the writes and the losses of a repair of the whole log.
fn repair(log: &LocalLog, replicas: &[Replica], is_skip: bool) -> (Vec<Step>, Losses) {
    let peers: Vec<Peer> = (0..replicas.len()).map(peer).collect();
    let damaged = DamagedEntries {
        indexes: 1..=LAST,
        offsets: 0..END_OFFSET,
    };
    let mut writes = Vec::new();
    let mut losses = Losses::default();
    let mut fill = Fill::new(log, &peers, damaged, is_skip, &mut losses).unwrap();
    while let Some(step) = fill.next_step() {
        match step {
            Step::Ask { node, first_index } => {
                fill.on_response(node, replicas[node.0 as usize].offer(first_index))
            }
            write => writes.push(write),
        }
    }

    (writes, losses)
}

/// Whether a repair writes exactly the true entries that a peer can supply, in order, and reports the others as lost.
fn repairs_correctly(replicas: &[Replica]) -> bool {
    let log = local_log();
    let (writes, losses) = repair(&log, replicas, false);
    let is_supplied = |index: u64| replicas.iter().any(|replica| replica.supplies(index));
    let mut next_index = 1;
    let mut next_offset = 0;
    let mut is_correct = true;
    for write in writes {
        let (last_index, end) = match write {
            Step::Put(put) => {
                let index = put.entry.index;
                let is_marker = put.base_offset == END_OFFSET - 1;
                is_correct &= index == next_index && put.base_offset >= next_offset;
                is_correct &=
                    is_marker || (is_supplied(index) && put.entry == entry(index, Held::Intact));
                (index, put.base_offset + i64::from(put.offset_span))
            }
            Step::Erase {
                last_index,
                term,
                next_offset,
            } => {
                is_correct &= last_index >= next_index
                    && (next_index..=last_index).all(|index| {
                        (index == NOOP || !is_supplied(index))
                            && entry(index, Held::Intact).term == term
                    });
                (last_index, next_offset)
            }
            Step::Ask { .. } => return false,
        };
        is_correct &= end >= next_offset;
        (next_index, next_offset) = (last_index + 1, end);
    }

    let missing = || (1..=LAST).filter(|index| !is_supplied(*index));
    let lost = missing().flat_map(|index| base_offset(index)..base_offset(index + 1));
    is_correct
        && (next_index, next_offset) == (LAST + 1, END_OFFSET)
        && losses.offsets.iter().cloned().flatten().eq(lost)
        && losses.is_acceptable(None) == (missing().count() == 0)
}

fn lost(replicas: &[Replica]) -> Vec<(i64, i64)> {
    let offsets = repair(&local_log(), replicas, false).1.offsets;
    offsets
        .iter()
        .map(|range| (range.start, range.end))
        .collect()
}

fn any_replica() -> impl Strategy<Value = Replica> {
    use Held::*;
    let held = [
        Intact, Intact, Intact, Damaged, Erased, Corrupt, OtherTerm, Partial,
    ];
    let held = prop::collection::vec(prop::sample::select(held.to_vec()), LAST as usize + 1);
    (held, 0..3 * LAST, prop::bool::weighted(0.9)).prop_map(|(held, committed, responds)| Replica {
        held,
        committed,
        responds,
    })
}

proptest! {
    #[test]
    fn a_repair_takes_every_true_entry_and_no_other(replicas in prop::collection::vec(any_replica(), 0..5)) {
        prop_assert!(repairs_correctly(&replicas));
    }

    #[test]
    fn an_offer_round_trips_and_no_damage_to_it_causes_a_panic(at: prop::sample::Index, byte: u8) {
        let offer = Replica::with(0..=0, Held::Intact).offer(1).unwrap();
        let mut bytes = encode_value(&offer);
        prop_assert_eq!(Reader::new(&bytes).value(ANY_SIZE), Ok(offer));
        *at.get_mut(&mut bytes) = byte;
        let (log, mut losses) = (local_log(), Losses::default());
        let damaged = DamagedEntries { indexes: 1..=3, offsets: 0..6 };
        let mut fill = Fill::new(&log, &[peer(0)], damaged, false, &mut losses).unwrap();
        while let Some(step) = fill.next_step() {
            if let Step::Ask { node, .. } = step {
                fill.on_response(node, Reader::new(&bytes).value(ANY_SIZE).ok());
            }
        }
    }
}

#[cfg(feature = "plant")]
#[test]
fn the_planted_repair_faults_are_detected() {
    use chronik_fault::Fault;

    let uncommitted = Replica {
        committed: 3,
        ..Replica::with(0..=0, Held::Intact)
    };
    for (fault, replica) in [
        (Fault::RepairTakesUncommitted, uncommitted),
        (
            Fault::RepairTakesOtherTerm,
            Replica::with(4..=5, Held::OtherTerm),
        ),
    ] {
        let replicas = [replica];
        assert!(repairs_correctly(&replicas));

        let _guard = chronik_fault::inject(fault);
        assert!(!repairs_correctly(&replicas), "{fault:?}");
    }
}

#[test]
fn only_what_is_damaged_on_every_peer_is_lost() {
    let damaged = |indexes| Replica::with(indexes, Held::Damaged);
    assert_eq!(lost(&[damaged(1..=6), damaged(7..=12)]), []);
    assert_eq!(lost(&[damaged(1..=4), damaged(3..=12)]), [(4, 8)]);
    assert_eq!(lost(&[Replica::with(2..=3, Held::Erased)]), [(2, 6)]);
    assert_eq!(lost(&[]), [(0, END_OFFSET)]);
}

#[test]
fn uncommitted_entries_are_not_repaired() {
    let damaged = DamagedEntries {
        indexes: LAST..=LAST + 1,
        offsets: 0..0,
    };
    let log = local_log();
    let mut losses = Losses::default();
    assert!(Fill::new(&log, &[], damaged, false, &mut losses).is_none());
}

#[test]
fn a_skip_needs_consent_to_its_offsets_and_force_while_a_peer_is_silent() {
    let damaged = Replica::with(3..=3, Held::Damaged);
    let silent = Replica {
        responds: false,
        ..damaged.clone()
    };
    let (_, losses) = repair(&local_log(), &[damaged, silent], true);
    assert_eq!(losses.waiting_for, BTreeSet::from([NodeId(1)]));

    let is_accepted = |offsets: Range<i64>, is_forced| {
        let offsets = vec![offsets];
        losses.is_acceptable(Some(&SkipConsent { offsets, is_forced }))
    };
    assert!(is_accepted(4..6, true));
    assert!(!is_accepted(4..6, false));
    assert!(!is_accepted(4..5, true));

    let state = RepairState::Incomplete(losses);
    assert_eq!(
        state.describe("orders/0"),
        "waiting for node 1, which may have offsets 4 to 5"
    );
}

#[test]
fn entries_below_the_log_start_are_trimmed_instead() {
    let log = LocalLog {
        start_offset: 7,
        ..local_log()
    };
    let (_, losses) = repair(&log, &[Replica::with(1..=3, Held::Damaged)], false);
    assert_eq!(
        (losses.obsolete, losses.needs_consent),
        (Some((3, 6)), false)
    );
}

#[test]
fn a_compacted_partition_takes_no_entries_without_consent() {
    let log = LocalLog {
        is_compacted: true,
        ..local_log()
    };
    let (_, losses) = repair(&log, &[Replica::with(2..=3, Held::Erased)], false);
    assert!(losses.offsets.is_empty() && !losses.is_acceptable(None));
}

#[test]
fn a_compacted_replica_is_rebuilt_only_from_an_intact_leader_with_a_quorum() {
    let method = |peers: &[Peer], is_reassigning| {
        let replica = CompactedReplica {
            peers,
            leader: Some(NodeId(0)),
            is_reassigning,
            is_leaving: false,
        };
        replica.choose_method()
    };

    let damaged = |node| Peer {
        is_damaged: true,
        ..peer(node)
    };
    let down = Peer {
        is_reachable: false,
        ..peer(1)
    };
    let rebuild = Method::Rebuild { leader: NodeId(0) };
    assert_eq!(method(&[peer(0)], false), rebuild);
    assert_eq!(method(&[peer(0), damaged(1)], false), rebuild);

    for waits in [
        method(&[peer(0), peer(1)], true),
        method(&[peer(0), down], false),
        method(&[damaged(0), peer(1)], false),
    ] {
        assert!(matches!(waits, Method::Wait(_)), "{waits:?}");
    }

    assert_eq!(method(&[damaged(0), down], false), Method::Copy);
    assert_eq!(method(&[], false), Method::Copy);
}

#[test]
fn a_peer_may_have_erased_the_deleted_records_of_a_batch_but_no_others() {
    // The second entry has the offsets 2 and 3, and the peer has one of those records.
    let replicas = [Replica::with(2..=2, Held::Partial)];
    for (start_offset, is_complete) in [(2, false), (3, true), (4, true)] {
        let log = LocalLog {
            start_offset,
            ..local_log()
        };
        let (_, losses) = repair(&log, &replicas, false);
        assert_eq!(losses.offsets.is_empty(), is_complete, "{start_offset}");
    }
}

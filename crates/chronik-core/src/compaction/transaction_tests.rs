//! Compaction of a log that has transactions.

use std::collections::BTreeSet;

use chronik_records::{Marker, batch};

use super::{OffsetMap, Pass, Retained, without_records};
use crate::partition::test_leader::Leader;
use crate::partition::{Control, Log, TransactionScan};
use crate::transaction::Outcome::{Abort, Commit};

#[test]
fn an_old_snapshot_learns_from_a_compacted_log_that_its_transactions_have_ended() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.begin(2, 0, 0, 11);
    leader.begin(3, 0, 0, 12);
    leader.end(3, 0, 12, Abort);
    let snapshot = leader.replica.snapshot().unwrap().state;
    leader.end(1, 0, 10, Commit);
    leader.end(2, 0, 11, Commit);
    let erased = leader.entries.len();
    leader.begin(1, 0, 1, 13);
    leader.end(1, 0, 13, Abort);
    let settled = leader.log().plan_settled(6).unwrap();
    leader.control(settled.clone());
    let mut scan = TransactionScan::new(&Log::installed(&snapshot).unwrap());
    for entry in &leader.entries[erased..] {
        scan.entry(entry.index, &entry.data);
    }
    assert_eq!(&scan.finish(0, 8), leader.log().transactions());

    let pass = Pass {
        keys: OffsetMap::new((0, 0), 10, 1 << 10),
        now_ms: 0,
        delete_retention_ms: 0,
        tombstones_below: 100,
        transactions: leader.replica.transaction_view(100),
        last_batch_offset: i64::MAX,
        awaiting_marker: BTreeSet::new(),
    };
    assert!(pass.is_spent(&Control::Settled { below: 5 }, 8) && !pass.is_spent(&settled, 8));
}

#[test]
fn compaction_drops_aborted_batches_at_once_and_markers_only_when_they_are_settled() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.end(1, 0, 10, Commit);
    leader.begin(1, 0, 1, 12);
    leader.end(1, 0, 12, Abort);
    leader.begin(1, 0, 2, 14);
    let pass_at = |leader: &Leader, now_ms, members_clean_below| {
        let transactions = leader.replica.transaction_view(members_clean_below);
        Pass {
            keys: OffsetMap::new((0, 0), 10, 1 << 10),
            now_ms,
            delete_retention_ms: 100,
            tombstones_below: transactions.erasable_below(),
            transactions,
            last_batch_offset: i64::MAX,
            awaiting_marker: BTreeSet::new(),
        }
    };
    let batches: Vec<_> = leader
        .batches()
        .map(|(header, bytes)| (header, bytes[batch::HEADER_LEN..].to_vec()))
        .collect();
    let mut first = pass_at(&leader, 1000, 0);
    let view = &first.transactions;
    let seen = batches
        .iter()
        .map(|(header, _)| (view.hides_keys(header), view.is_unstable(header)));
    let normal = (false, false);
    assert!(seen.eq([normal, normal, (true, false), normal, (false, true)]));
    let mut clean = |at: usize| first.clean(&batches[at].0, &batches[at].1).retained;
    // The first marker gets no delete horizon, because its transaction still has a record.
    assert_eq!(
        [clean(0), clean(1), clean(2)],
        [Retained::Unchanged, Retained::Unchanged, Retained::Nothing]
    );
    let Retained::Records(header, records) = clean(3) else {
        panic!("the marker gets a delete horizon")
    };
    assert!(Marker::read(&header, &batch::assemble(&header, &records)).is_some());
    let is_erased = |mut pass: Pass| pass.clean(&header, &records).retained == Retained::Nothing;
    let controls = leader
        .entries
        .iter()
        .filter_map(|entry| Control::decode(&entry.data).ok());
    let opens: Vec<Control> = controls.collect();

    assert!(!is_erased(pass_at(&leader, 2000, 4)));
    leader.control(leader.log().plan_settled(3).unwrap());
    let pass = pass_at(&leader, 2000, 4);
    assert!(pass.is_spent(&opens[0], 0) && !pass.is_spent(&opens[1], 2) && !is_erased(pass));
    leader.control(leader.log().plan_settled(4).unwrap());
    assert_eq!(
        (leader.aborted(), leader.log().plan_settled(5)),
        (vec![], None)
    );
    assert!(pass_at(&leader, 2000, 4).is_spent(&opens[1], 2));
    assert!(!is_erased(pass_at(&leader, 1099, 4)) && is_erased(pass_at(&leader, 1100, 4)));
    assert!(!without_records(&header).is_control());
}

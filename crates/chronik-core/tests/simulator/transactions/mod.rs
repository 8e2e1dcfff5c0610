//! Transactions from end to end: the transaction coordinator, the group coordinator and two data partitions, each on a
//! Raft group of its own, under faults and with clients of both dialects.
//!
//! - `world`: time, faults and the routing of requests; `client`: a transactional producer.
//! - `host`: a replica and its disk; `runtime`: what the server does for a coordinator.
//! - `history`: what the committed entries add up to, and every check. A failed check panics.

mod client;
mod history;
mod host;
mod runtime;
mod world;

use std::collections::BTreeSet;

use chronik_core::ids::GroupUid;
use chronik_core::partition::Question;
use chronik_core::transaction::{End, Enlist, Inquiry, Serial};
use chronik_core::transaction_coordinator::{Reply, Request, TransactionError};
use chronik_fault::Fault;

use crate::run::catch_panic;
use world::World;

const SEEDS: u64 = 12;
/// The search ends at the first seed that shows the symptom.
const SEEDS_PER_FAULT: u64 = 40;
const ROUND_MS: u64 = 50;

/// The Raft groups.
const TRANSACTIONS: usize = 0;
const OFFSETS: usize = 1;
const RETAINED: usize = 2;
const COMPACTED: usize = 3;

/// A Raft group and one of its replicas.
type Address = (usize, u64);
/// The response to any [`Call`].
type Answer = Result<Reply, TransactionError>;

#[derive(Clone, Debug)]
enum Call {
    Coordinator(Request),
    /// Produce, or TxnOffsetCommit.
    Write(Enlist, Write),
    Marker(End),
}

/// One record or offset. No two have the same value.
#[derive(Clone, Copy, Debug)]
struct Write {
    key: u8,
    value: i64,
    sequence: i32,
}

/// What waits for an [`Answer`].
#[derive(Clone, Debug)]
enum Caller {
    /// A client and the number of its request.
    Client(usize, u64),
    /// A leader that holds batches back.
    Leader(Address, Question),
    /// A group coordinator, in a leader epoch, that holds a client's offset back.
    OffsetCommit(u64, i32, Box<(Caller, Enlist, Write)>),
    /// A transaction coordinator that has sent a marker to a group.
    Marker(u64, String, Serial, usize),
    Inquiry(usize, Inquiry),
    /// A coordinator's batch, by its number.
    Batch(u64),
    Operator,
}

fn uid(group: usize) -> GroupUid {
    crate::world::group_uid(group)
}

/// Returns the situations that occurred.
fn run(seed: u64) -> Result<BTreeSet<&'static str>, String> {
    let mut seen = BTreeSet::new();
    catch_panic(|| seen = World::new(seed).run())?;
    Ok(seen)
}

#[test]
fn all_seeds_keep_the_invariants() {
    let from = crate::setting("CHRONIK_SIM_FROM", 1);
    let mut seen = BTreeSet::new();
    let mut failures = Vec::new();
    for seed in from..from + crate::setting("CHRONIK_SIM_SEEDS", SEEDS) {
        match run(seed) {
            Ok(situations) => seen.extend(situations),
            Err(reason) => failures.push(format!("seed {seed}: {reason}")),
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let expected = [
        "abort",
        "commit",
        "erased run",
        "eviction",
        "fence",
        "inquiry",
        "install",
        "keep",
        "marker erased",
        "move",
        "rollover",
        "stale connection",
        "timeout",
        "truncation",
        "unlisted",
    ];
    assert_eq!(Vec::from_iter(seen), expected);
}

#[test]
fn the_planted_transaction_faults_are_detected() {
    for (fault, symptom) in [
        (Fault::LsoOffByOne, "an undecided record is visible"),
        (Fault::AbortedLostInSnapshot, "an aborted record is visible"),
        (Fault::OpenKeptAfterTruncation, "open only on one replica"),
        (Fault::OpenEvicted, "has forgotten an open transaction"),
        (Fault::EnlistmentSkipped, "outside an open transaction"),
        (Fault::LateGrantAccepted, "is opened after its marker"),
        (Fault::RepeatedMarkerEndsNext, "ends an undecided"),
        (Fault::AbortedSurveyed, "a committed record is missing"),
        (Fault::MarkerErasedEarly, "names an erased marker"),
        (Fault::MarkerBeforeDecision, "a marker is sent before"),
        (Fault::EndAnsweredEarly, "EndTxn is answered before"),
        (Fault::MarkersNotResent, "complete without its markers"),
        (Fault::StaleCoordinatorAppends, "has two outcomes"),
        (Fault::NoEpochRaiseOnTimeout, "is torn"),
        (Fault::PendingOffsetsVisible, "an uncommitted offset"),
        (Fault::PendingOffsetsNotKept, "a committed offset is lost"),
    ] {
        let _guard = chronik_fault::inject(fault);
        let mut reasons = (1..=SEEDS_PER_FAULT).filter_map(|seed| run(seed).err());
        let is_detected = reasons.any(|reason| reason.contains(symptom));
        assert!(is_detected, "{} is not detected", fault.name());
    }
}

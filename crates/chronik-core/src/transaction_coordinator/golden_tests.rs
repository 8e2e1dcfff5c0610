//! Golden bytes of the records in `__transaction_state`.

use std::sync::Arc;

use chronik_golden::Golden;

use super::{Decision, Entry, Participant, Phase, record};
use crate::ids::GroupUid;
use crate::pool::Tenant;
use crate::transaction::{Outcome, ProducerEpoch, Serial};

#[test]
fn the_record_of_each_phase_has_its_golden_bytes() {
    let producer = ProducerEpoch { id: 6, epoch: 2 };
    let group = GroupUid(1024);
    let participant = Participant {
        group,
        topic: "orders".into(),
        partition: 3,
    };
    let mut entry = Entry {
        owner: Tenant::named("User:alice"),
        producer,
        next_producer_id: Some(7),
        previous: Some(ProducerEpoch { id: 6, epoch: 1 }),
        timeout_ms: 60_000,
        phase: Phase::Empty,
        serial: Serial(40),
        started_ms: Some(1_800_000_000_000),
        updated_ms: 1_800_000_000_001,
        participants: Arc::new([(group, participant)].into()),
        decision: Some(Decision {
            producer,
            outcome: Outcome::Commit,
            next: ProducerEpoch { id: 7, epoch: 0 },
        }),
    };

    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "transaction_coordinator");
    golden.add("key", record::encode("billing", None).key);
    golden.add("eviction", record::encode_eviction().key);
    for phase in [
        Phase::Empty,
        Phase::Ongoing,
        Phase::Prepare(Outcome::Commit),
        Phase::Prepare(Outcome::Abort),
        Phase::Complete(Outcome::Commit),
        Phase::Complete(Outcome::Abort),
    ] {
        entry.phase = phase;
        let raw = record::encode("billing", Some(&entry));
        golden.add(&format!("{phase:?}"), raw.value.unwrap());
    }
    golden.check();
}

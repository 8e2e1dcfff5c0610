//! Histories of faulty applications, and of correct ones that look similar.

mod consumers;
mod duplicates;

use std::path::Path;

use chronik_proxy::{
    Api, Content, Delivered, Event, FetchedPartition, Observation, PartitionOffset, ProducedBatch,
    RecordHash, RuleId, Stored,
};
use proptest::prelude::*;

use super::cases::sanitize;
use super::writes::UNACKNOWLEDGED_MAX;
use super::{Checker, Verdict};
use crate::proxy::finding::Kind;
use crate::proxy::history::{Ending, Entry, Header};
use crate::proxy::scenario::Scenario;
use crate::verdict::Outcome;

const PRODUCE: Api = Api(0);
const FETCH: Api = Api(1);
const MESSAGE_TOO_LARGE: i16 = 10;
const NOT_ENOUGH_REPLICAS: i16 = 19;
const MINUTE_US: u64 = 60_000_000;
const A: RecordHash = record(1);
const B: RecordHash = record(2);

/// All records have the same key and timestamp.
const fn record(value: u64) -> RecordHash {
    RecordHash {
        key: Some(7),
        content: value,
        payload: value,
        timestamp_ms: 1000,
    }
}

fn acknowledged(records: &[RecordHash], offset: i64) -> ProducedBatch {
    ProducedBatch {
        topic: "orders".into(),
        partition: 0,
        acks: -1,
        transactional_id: None,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        records: records.to_vec(),
        stored: Stored::At(offset),
        duplicate: None,
        error: Some(0),
    }
}

fn unanswered(records: &[RecordHash], offset: i64) -> ProducedBatch {
    ProducedBatch {
        error: None,
        ..acknowledged(records, offset)
    }
}

fn refused(records: &[RecordHash]) -> ProducedBatch {
    ProducedBatch {
        stored: Stored::No,
        error: Some(NOT_ENOUGH_REPLICAS),
        ..acknowledged(records, 0)
    }
}

fn idempotent(producer_epoch: i16, batch: ProducedBatch) -> ProducedBatch {
    ProducedBatch {
        producer_id: 5,
        producer_epoch,
        ..batch
    }
}

fn fetch(from: i64, until: i64) -> Event {
    let partition = FetchedPartition {
        topic: "orders".into(),
        partition: 0,
        fetch_offset: Some(from),
        next_offset: Some(until),
        high_watermark: 1000,
        log_start_offset: 0,
        error: 0,
        reads_committed: true,
        delivered: vec![Delivered {
            offsets: from..until,
            content: Content::Records,
        }],
    };
    Event::Fetch {
        partitions: vec![partition],
    }
}

fn commit(offset: i64) -> Event {
    Event::Commit {
        group: "billing".into(),
        transactional_id: None,
        is_member: true,
        topic: "orders".into(),
        partition: 0,
        offset,
        is_stored: true,
        error: Some(0),
    }
}

fn offsets(offset: i64) -> Vec<PartitionOffset> {
    vec![PartitionOffset {
        topic: "orders".into(),
        partition: 0,
        offset,
    }]
}

fn offset_fetch(offset: i64) -> Event {
    Event::OffsetFetch {
        group: "billing".into(),
        offsets: offsets(offset),
    }
}

/// A run with one fault and one client.
struct Run {
    checker: Checker,
    now_us: u64,
    connection: u64,
}

impl Run {
    fn new(fault: &str, allow: &[Kind]) -> Run {
        let mut scenario = Scenario::from_rules(&[fault.parse().unwrap()]);
        scenario.allow = allow.to_vec();
        Run::of(scenario)
    }

    fn of(scenario: Scenario) -> Run {
        let rule = scenario.steps[0].rule.clone();
        let mut checker = Checker::new(Header {
            scenario,
            target: "test".into(),
            seed: 1,
        });
        checker.apply(Entry::FaultStarted {
            at_us: 0,
            step: 0,
            id: RuleId(0),
            rule,
        });

        let mut run = Run {
            checker,
            now_us: 0,
            connection: 0,
        };
        run.see(
            None,
            Event::Connected {
                software: Some("kgo 1.18".into()),
            },
        );
        run
    }

    fn with_batches(batches: impl IntoIterator<Item = ProducedBatch>) -> Run {
        let mut run = Run::new("lose_response", &[]);
        batches.into_iter().for_each(|batch| run.produce(batch));
        run
    }

    fn observation(&mut self, rule: Option<RuleId>, event: Event) -> Observation {
        self.now_us += 10;
        Observation {
            at_us: self.now_us,
            requested_us: self.now_us - 5,
            connection: self.connection,
            broker: Some(1),
            client: "shop".into(),
            rule,
            event,
        }
    }

    fn see(&mut self, rule: Option<RuleId>, event: Event) {
        let observation = self.observation(rule, event);
        self.checker.apply(Entry::Seen(observation));
    }

    fn inject(&mut self, api: Option<Api>) {
        self.see(Some(RuleId(0)), Event::Injected { api });
    }

    fn produce(&mut self, batch: ProducedBatch) {
        let error = batch.error;
        if error == Some(0) {
            self.see(None, Event::Produce(batch));
        } else {
            self.inject(Some(PRODUCE));
            self.see(Some(RuleId(0)), Event::Produce(batch));
        }
        self.connection += u64::from(error.is_none());
    }

    fn heal_and_wait(mut self, span_us: u64) -> Run {
        self.checker.apply(Entry::Healed { at_us: self.now_us });
        self.now_us += span_us;
        self
    }

    fn end(mut self, ending: Ending) -> Verdict {
        self.checker.apply(Entry::Ended {
            at_us: self.now_us,
            ending,
        });
        self.checker.apply(Entry::Closed);
        self.checker.finish(Path::new("run"))
    }

    fn findings(self, ending: Ending) -> Vec<Kind> {
        self.end(ending).totals.into_keys().collect()
    }
}

fn check_writes(batches: impl IntoIterator<Item = ProducedBatch>) -> Vec<Kind> {
    Run::with_batches(batches).findings(Ending::Finished)
}

fn check_reads(events: impl IntoIterator<Item = Event>) -> Vec<Kind> {
    let mut run = Run::with_batches([]);
    events.into_iter().for_each(|event| run.see(None, event));
    run.findings(Ending::Finished)
}

#[test]
fn a_finding_names_the_client_the_record_the_fault_and_the_fix() {
    let verdict =
        Run::with_batches([unanswered(&[A], 4), acknowledged(&[A, B], 5)]).end(Ending::Finished);

    assert_eq!(verdict.outcome, Outcome::Safety);
    let [finding] = &verdict.findings[..] else {
        panic!("{verdict:?}")
    };
    assert_eq!(finding.name, Kind::WrittenTwice);
    assert_eq!(finding.client, "shop");
    assert_eq!(
        finding.record.as_deref(),
        Some("orders/0 offset 4, timestamp 1970-01-01T00:00:01.000Z")
    );
    assert_eq!(finding.fault.as_deref(), Some("lose_response"));
    assert!(finding.fix.contains("kgo.DisableIdempotentWrite"));
}

#[test]
fn allowed_findings_and_warnings_pass() {
    let mut run = Run::new("lose_response", &[Kind::WrittenTwice]);
    run.produce(unanswered(&[A], 0));
    run.produce(ProducedBatch {
        acks: 1,
        ..acknowledged(&[A], 1)
    });

    let verdict = run.end(Ending::Finished);
    assert_eq!(verdict.outcome, Outcome::Pass);
    assert!(
        verdict
            .totals
            .into_keys()
            .eq([Kind::WrittenTwice, Kind::WeakAcks])
    );
}

#[test]
fn a_retry_that_is_observed_before_its_original_is_recognized() {
    for (original, expected) in [
        (unanswered(&[A], 0), vec![Kind::WrittenTwice]),
        (refused(&[A]), vec![]),
    ] {
        let mut run = Run::with_batches([]);
        let mut late = run.observation(Some(RuleId(0)), Event::Produce(original));
        run.connection += 1;
        run.produce(acknowledged(&[A], 1));
        late.at_us = run.now_us + 1;
        run.checker.apply(Entry::Seen(late));

        assert_eq!(run.findings(Ending::Finished), expected);
    }
}

#[test]
fn a_request_that_is_read_after_its_retry_is_not_abandoned() {
    let mut run = Run::with_batches([]);
    run.connection = 1;
    run.produce(acknowledged(&[A], 0));
    run.connection = 0;
    run.produce(refused(&[A]));

    assert_eq!(run.findings(Ending::Finished), []);
}

#[test]
fn the_copy_that_the_proxy_sent_is_only_a_warning() {
    for (offset, expected) in [(0, vec![]), (1, vec![Kind::NoIdempotence])] {
        let batch = ProducedBatch {
            duplicate: Some(Stored::At(offset)),
            ..acknowledged(&[A], 0)
        };
        assert_eq!(check_writes([batch]), expected);
    }
}

#[test]
fn an_epoch_bump_duplicates_only_what_was_stored() {
    let retry = idempotent(1, acknowledged(&[A], 1));
    assert_eq!(
        check_writes([idempotent(0, refused(&[A])), retry.clone()]),
        []
    );
    assert_eq!(
        check_writes([idempotent(0, unanswered(&[A], 0)), retry]),
        [Kind::WrittenTwice]
    );
}

#[test]
fn an_aborted_transaction_may_drop_or_repeat_its_records() {
    let batches = [
        idempotent(0, unanswered(&[A], 0)),
        idempotent(0, refused(&[B])),
        idempotent(1, acknowledged(&[A], 2)),
    ];
    let batches = batches.map(|batch| ProducedBatch {
        transactional_id: Some("shop".into()),
        ..batch
    });
    assert_eq!(check_writes(batches), []);
}

#[test]
fn only_a_lost_record_that_a_retry_could_save_is_abandoned() {
    assert_eq!(
        check_writes([refused(&[A]), acknowledged(&[B], 0)]),
        [Kind::Abandoned]
    );
    assert_eq!(
        check_writes([refused(&[A]), refused(&[A])]),
        [Kind::Abandoned]
    );

    assert_eq!(check_writes([unanswered(&[A], 0), refused(&[A])]), []);
    assert_eq!(
        check_writes([ProducedBatch {
            stored: Stored::Unknown,
            ..refused(&[A])
        }]),
        []
    );
    assert_eq!(
        check_writes([ProducedBatch {
            error: Some(MESSAGE_TOO_LARGE),
            ..refused(&[A])
        }]),
        []
    );
}

#[test]
fn the_application_may_send_a_record_again_later_and_to_another_partition() {
    let again = RecordHash {
        content: 99,
        timestamp_ms: 2000,
        ..A
    };
    let again = ProducedBatch {
        partition: 1,
        ..acknowledged(&[again], 0)
    };

    assert_eq!(check_writes([refused(&[A]), again.clone()]), []);
    assert_eq!(
        check_writes([unanswered(&[A], 0), again]),
        [Kind::WrittenTwice]
    );
}

#[test]
fn a_running_application_has_recover_max_for_its_retry() {
    for (wait_us, expected) in [
        (MINUTE_US / 2, Outcome::Inconclusive),
        (MINUTE_US, Outcome::Safety),
    ] {
        let run = Run::with_batches([refused(&[A]), acknowledged(&[B], 0)]).heal_and_wait(wait_us);
        assert!(run.checker.awaited(run.now_us).is_some());
        assert_eq!(run.end(Ending::Stopped).outcome, expected);
    }
}

#[test]
fn a_record_in_flight_at_shutdown_is_not_abandoned() {
    let mut run =
        Run::with_batches([refused(&[A]), acknowledged(&[A], 0)]).heal_and_wait(MINUTE_US);
    run.see(None, Event::Produce(refused(&[B])));
    assert_eq!(run.end(Ending::Stopped).outcome, Outcome::Pass);
}

#[test]
fn order_matters_only_within_one_key_of_one_producer() {
    assert_eq!(
        check_writes([refused(&[A]), acknowledged(&[B], 0), acknowledged(&[A], 1)]),
        [Kind::Reordered]
    );
    assert_eq!(
        check_writes([
            refused(&[A]),
            refused(&[B]),
            acknowledged(&[A], 0),
            acknowledged(&[B], 1)
        ]),
        []
    );

    let other_key = RecordHash { key: Some(8), ..B };
    assert_eq!(
        check_writes([
            refused(&[A]),
            acknowledged(&[other_key], 0),
            acknowledged(&[A], 1)
        ]),
        []
    );

    let mut run = Run::with_batches([refused(&[A])]);
    run.connection = 9;
    run.produce(acknowledged(&[B], 0));
    run.connection = 0;
    run.produce(acknowledged(&[A], 1));
    assert_eq!(run.findings(Ending::Finished), []);
}

#[test]
fn a_commit_beyond_the_delivered_records_is_found() {
    assert_eq!(
        check_reads([fetch(0, 10), commit(11)]),
        [Kind::CommitPastFetch]
    );
    assert_eq!(
        check_reads([fetch(0, 10), commit(15), fetch(10, 20)]),
        [Kind::CommitPastFetch]
    );
    assert_eq!(
        check_reads([fetch(0, 10), commit(15), offset_fetch(15), fetch(15, 20)]),
        [Kind::CommitPastFetch]
    );
}

#[test]
fn seeks_resets_and_the_progress_of_other_members_explain_a_commit() {
    assert_eq!(check_reads([fetch(0, 10), fetch(0, 5), commit(10)]), []);
    assert_eq!(
        check_reads([commit(50), offset_fetch(50), fetch(50, 60)]),
        []
    );
    assert_eq!(
        check_reads([fetch(0, 10), offset_fetch(50), commit(50), fetch(50, 60)]),
        []
    );
    assert_eq!(
        check_reads([
            fetch(0, 10),
            Event::ListOffsets {
                offsets: offsets(50)
            },
            commit(50)
        ]),
        []
    );
    assert_eq!(
        check_reads([fetch(0, 10), commit(50), fetch(50, 60)]),
        [Kind::Skipped]
    );
}

#[test]
fn an_application_that_hangs_or_crashes_has_not_given_its_records_up() {
    for (ending, expected) in [
        (Ending::Stopped, Kind::Stalled),
        (Ending::Crashed("exit status: 1".into()), Kind::Crashed),
    ] {
        let run = Run::with_batches([refused(&[A])]).heal_and_wait(MINUTE_US);
        assert_eq!(run.findings(ending), [expected]);
    }
}

#[test]
fn an_outage_does_not_stall_a_producer_that_was_idle() {
    for (idle_us, expected) in [(0, vec![Kind::Stalled]), (1_000_000, vec![])] {
        let mut run = Run::new("disconnect broker=1", &[]);
        run.produce(acknowledged(&[A], 0));
        run.now_us += 100_000;
        run.produce(acknowledged(&[B], 1));
        run.now_us += idle_us;
        run.inject(None);

        assert_eq!(
            run.heal_and_wait(MINUTE_US).findings(Ending::Stopped),
            expected
        );
    }
}

#[test]
fn a_transactional_application_has_recovered_only_once_it_commits() {
    for (commit, expected) in [(true, vec![]), (false, vec![Kind::Stalled])] {
        let batches = [unanswered(&[A], 0), acknowledged(&[A], 0)].map(|batch| ProducedBatch {
            transactional_id: Some("shop".into()),
            ..batch
        });
        let mut run = Run::with_batches(batches).heal_and_wait(MINUTE_US);
        assert_eq!(
            run.checker.awaited(run.now_us),
            Some("a committed transaction")
        );

        let end = Event::EndTxn {
            transactional_id: "shop".into(),
            producer_id: 5,
            producer_epoch: 0,
            commit,
            is_stored: true,
            error: Some(0),
        };
        run.see(None, end);
        assert_eq!(run.findings(Ending::Stopped), expected);
    }
}

fn dead_broker() -> Event {
    Event::Problem {
        message: "cannot connect to the broker".into(),
    }
}

#[test]
fn a_broker_that_is_really_down_neither_fails_nor_passes_the_application() {
    for (batches, ending) in [
        (vec![refused(&[A])], Ending::Stopped),
        (vec![refused(&[A]), acknowledged(&[A], 0)], Ending::Stopped),
        (vec![refused(&[A]), acknowledged(&[B], 0)], Ending::Stopped),
        (
            vec![refused(&[A])],
            Ending::Crashed("exit status: 1".into()),
        ),
    ] {
        let mut run = Run::with_batches(batches);
        run.see(None, dead_broker());

        let verdict = run.heal_and_wait(MINUTE_US).end(ending);
        assert_eq!(verdict.outcome, Outcome::Inconclusive, "{verdict:?}");
        assert!(verdict.findings.is_empty(), "{verdict:?}");
    }
}

#[test]
fn an_application_that_survives_a_real_outage_passes() {
    let mut run = Run::with_batches([refused(&[A])]);
    run.see(None, dead_broker());
    run.produce(acknowledged(&[A], 0));

    let verdict = run.heal_and_wait(MINUTE_US).end(Ending::Stopped);
    assert_eq!(verdict.outcome, Outcome::Pass);
}

#[test]
fn a_client_id_cannot_break_the_xml_or_reverse_the_text_of_a_report() {
    assert_eq!(sanitize("a\u{ffff}b\u{202e}c\n"), "abc");
}

#[test]
fn a_fault_that_matched_nothing_is_inconclusive() {
    let verdict = Run::with_batches([acknowledged(&[A], 0)]).end(Ending::Finished);
    assert_eq!(verdict.outcome, Outcome::Inconclusive);
    assert_eq!(
        verdict.inconclusive_reasons,
        ["`lose_response` matched nothing"]
    );
}

/// The producer has survived a fault, and the consumer is waiting for the coordinator.
fn run_with_joining_consumer(fault: &str) -> Run {
    let mut run = Run::new(fault, &[]);
    run.see(None, joining());
    run.produce(idempotent(0, unanswered(&[A], 0)));
    run.produce(idempotent(0, acknowledged(&[A], 0)));
    run
}

fn joining() -> Event {
    Event::Joining {
        group: "billing".into(),
    }
}

fn assignment() -> Event {
    Event::Assigned {
        group: "billing".into(),
        generation: 1,
    }
}

#[test]
fn a_consumer_that_tried_to_join_and_never_fetched_is_inconclusive() {
    // A fetch before the assignment is that of another consumer.
    for events in [vec![], vec![assignment()], vec![fetch(0, 1), assignment()]] {
        let mut run = run_with_joining_consumer("lose_response");
        for event in events {
            run.see(None, event);
        }

        let verdict = run.end(Ending::Stopped);
        assert_eq!(verdict.outcome, Outcome::Inconclusive);
        assert!(verdict.inconclusive_reasons[0].contains("group billing and never fetched"));
    }
}

#[test]
fn only_the_first_join_of_a_group_is_awaited() {
    let mut run = run_with_joining_consumer("lose_response");
    assert_eq!(run.checker.joining_group(), Some("billing"));

    for event in [assignment(), fetch(0, 1), joining()] {
        run.see(None, event);
    }
    assert_eq!(run.checker.joining_group(), None);
    assert_eq!(run.end(Ending::Stopped).outcome, Outcome::Pass);
}

#[test]
fn a_consumer_that_has_missed_its_faults_is_inconclusive() {
    for (fault, expected) in [
        ("lose_response", Outcome::Inconclusive),
        ("lose_response api=produce", Outcome::Pass),
    ] {
        let mut run = run_with_joining_consumer(fault).heal_and_wait(10);
        run.see(None, assignment());
        run.see(None, fetch(0, 1));
        assert_eq!(run.end(Ending::Stopped).outcome, expected, "{fault}");
    }
}

#[test]
fn the_fetches_of_another_consumer_do_not_excuse_one_that_has_missed_its_faults() {
    for (fault, expected) in [
        ("lose_response", Outcome::Inconclusive),
        ("lose_response topic=orders", Outcome::Pass),
    ] {
        let mut run = run_with_joining_consumer(fault);
        run.see(None, fetch(0, 1));

        let mut run = run.heal_and_wait(10);
        run.see(None, assignment());
        run.see(None, fetch(1, 2));
        assert_eq!(run.end(Ending::Stopped).outcome, expected, "{fault}");
    }
}

#[test]
fn a_fetch_whose_response_is_lost_ends_the_wait_for_its_group() {
    let mut run = Run::new("lose_response api=fetch", &[]);
    run.see(None, joining());
    run.see(None, assignment());
    run.inject(Some(FETCH));
    assert_eq!(run.checker.joining_group(), None);
}

#[test]
fn more_failed_records_than_can_be_followed_are_inconclusive() {
    let records: Vec<RecordHash> = (0..=UNACKNOWLEDGED_MAX as u64).map(record).collect();
    let verdict =
        Run::with_batches([refused(&records), acknowledged(&records, 0)]).end(Ending::Finished);
    assert_eq!(verdict.outcome, Outcome::Inconclusive);
}

proptest! {
    /// The batches have many identical records. They are all in flight together, and in each round the broker stores a
    /// few more of them without an answer and refuses the rest.
    #[test]
    fn an_idempotent_producer_that_retries_is_never_blamed(
        values in prop::collection::vec(prop::collection::vec((0u64..3, 0i64..2), 1..4), 1..6),
        mut stored_by_round in prop::collection::vec(0usize..6, 1..4),
    ) {
        let batches: Vec<Vec<RecordHash>> = values
            .iter()
            .map(|batch| batch.iter().map(|&(value, timestamp_ms)| RecordHash { timestamp_ms, ..record(value) }).collect())
            .collect();
        stored_by_round.sort_unstable();

        let mut run = Run::with_batches([]);
        for stored in stored_by_round {
            for (index, records) in batches.iter().enumerate() {
                let batch = if index < stored { unanswered(records, 4 * index as i64) } else { refused(records) };
                run.produce(idempotent(0, batch));
            }
        }
        for (index, records) in batches.iter().enumerate() {
            run.produce(idempotent(0, acknowledged(records, 4 * index as i64)));
        }

        let verdict = run.end(Ending::Finished);
        prop_assert!(verdict.outcome == Outcome::Pass && verdict.totals.is_empty(), "{verdict:?}");
    }
}

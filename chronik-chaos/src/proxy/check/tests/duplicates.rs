//! Both sides of the rules for stored records, and what the verdict says about its own coverage.

use clap::ValueEnum;

use super::*;

/// Each word is a write of one record with a new timestamp. Its response is lost after `?`, and it is refused after `!`.
fn run_script(script: &str) -> Run {
    let batches = script.split(' ').zip(0..).map(|(word, offset)| {
        let records = [RecordHash {
            timestamp_ms: offset,
            ..record(word.as_bytes()[0].into())
        }];
        match &word[1..] {
            "?" => unanswered(&records, offset),
            "!" => refused(&records),
            _ => acknowledged(&records, offset),
        }
    });
    Run::with_batches(batches)
}

fn later(record: RecordHash, ms: i64) -> RecordHash {
    RecordHash {
        timestamp_ms: record.timestamp_ms + ms,
        ..record
    }
}

#[test]
fn a_retry_is_told_from_a_repetition_without_its_timestamp() {
    for (script, expected) in [
        ("a? a b", vec![Kind::WrittenTwice]),
        ("a? b c a", vec![Kind::WrittenTwice]),
        ("a? a! a", vec![Kind::WrittenTwice]),
        ("a? b c", vec![]),
        ("a! a b", vec![]),
        ("a a b? c", vec![]),
        ("a a? a a", vec![Kind::Resent]),
        ("a? a b b c c", vec![Kind::Resent]),
        ("a? b c d a b c d", vec![Kind::Resent]),
        // Heartbeats between unique records.
        ("H a b H c? c d H e f g H i j", vec![Kind::WrittenTwice]),
        ("H a b H? H c d H e f g H i j", vec![Kind::Resent]),
        // The application sends a whole pair again if one write fails.
        (
            "a b? a b c? c d? d e? e f? f g? g h? h",
            vec![Kind::WrittenTwice],
        ),
        ("a! b a", vec![Kind::Reordered]),
        ("a b a! b a", vec![]),
    ] {
        assert_eq!(
            run_script(script).findings(Ending::Finished),
            expected,
            "{script}"
        );
    }
}

#[test]
fn headers_or_timestamps_tell_the_records_of_a_repeating_application_apart() {
    let with_id = RecordHash { content: 9, ..A };
    for (original, copy, expected) in [
        (later(A, 1), later(A, 1), Kind::WrittenTwice),
        (with_id, later(with_id, 1), Kind::WrittenTwice),
        (A, A, Kind::Resent),
    ] {
        let batches = [
            acknowledged(&[A], 0),
            unanswered(&[original], 1),
            acknowledged(&[copy], 2),
        ];
        assert_eq!(check_writes(batches), [expected]);
    }
}

#[test]
fn an_idempotent_producer_is_judged_by_the_offset_of_its_retry() {
    for (retry, offset, expected) in [
        (later(A, 300), 0, vec![]),
        (later(A, 300), 1, vec![Kind::WrittenTwice]),
        (B, 0, vec![]),
        (RecordHash { key: Some(8), ..B }, 0, vec![Kind::Abandoned]),
    ] {
        let batches = [unanswered(&[A], 0), acknowledged(&[retry], offset)];
        assert_eq!(
            check_writes(batches.map(|batch| idempotent(0, batch))),
            expected
        );
    }
}

#[test]
fn a_copy_that_was_created_while_the_library_retried_is_a_duplicate() {
    for (created_ms, expected) in [(0, vec![]), (500, vec![Kind::WrittenTwice]), (1500, vec![])] {
        let mut run = Run::with_batches([idempotent(0, unanswered(&[A], 0))]);
        run.now_us += 1_000_000;
        run.produce(idempotent(0, acknowledged(&[A], 0)));
        run.produce(idempotent(0, acknowledged(&[later(A, created_ms), B], 1)));
        assert_eq!(run.findings(Ending::Finished), expected);
    }
}

#[test]
fn a_killed_producer_is_blamed_neither_for_a_copy_nor_for_a_missing_retry() {
    let mut run = Run::with_batches([unanswered(&[A], 0), refused(&[B])]);
    run.checker.apply(Entry::Restarted { at_us: run.now_us });
    run.produce(acknowledged(&[A], 1));

    let verdict = run.end(Ending::Finished);
    assert!(verdict.totals.is_empty() && !verdict.checked.contains(&Kind::Abandoned));
}

#[test]
fn every_finding_is_either_checked_or_named_as_not_checked() {
    for (script, is_checked) in [("a? b", true), ("a! a", false), ("a a? a", false)] {
        let verdict = run_script(script).end(Ending::Finished);
        assert_eq!(verdict.outcome, Outcome::Pass);
        assert_eq!(verdict.checked.contains(&Kind::WrittenTwice), is_checked);

        for kind in Kind::value_variants() {
            let mut gaps = verdict
                .not_checked
                .iter()
                .filter_map(|line| line.split_once(':'));
            let is_named = gaps.any(|(names, _)| names.contains(&kind.name()));
            assert_ne!(verdict.checked.contains(kind), is_named, "{kind:?}");
        }
    }
}

#[test]
fn only_the_named_warnings_fail() {
    for (kind, expected) in [
        (Kind::WeakAcks, Outcome::Safety),
        (Kind::Skipped, Outcome::Pass),
    ] {
        let mut scenario = Scenario::from_rules(&["lose_response".parse().unwrap()]);
        scenario.fail_on = vec![kind];
        let mut run = Run::of(scenario);
        run.produce(ProducedBatch {
            acks: 1,
            ..unanswered(&[A], 0)
        });
        assert_eq!(run.end(Ending::Finished).outcome, expected);
    }
}

#[test]
fn a_producer_without_faults_and_a_consumer_without_records_do_not_pass() {
    let mut producer = Run {
        checker: Checker::new(Header {
            scenario: Scenario::from_rules(&[]),
            target: "test".into(),
            seed: 1,
        }),
        now_us: 0,
        connection: 0,
    };
    producer.see(None, Event::Connected { software: None });
    producer.produce(acknowledged(&[A], 0));

    let mut consumer = Run::new("disconnect api=fetch", &[]);
    consumer.inject(Some(FETCH));
    consumer.see(None, Event::Fetch { partitions: vec![] });

    for run in [producer, consumer] {
        let verdict = run.end(Ending::Finished);
        assert_eq!(verdict.outcome, Outcome::Inconclusive);
        assert!(verdict.inconclusive_reasons[0].starts_with("no record could be checked"));
    }
}

#[test]
fn a_refused_record_that_comes_again_elsewhere_leaves_a_gap() {
    for (topic, client, kind, is_checked) in [
        ("orders", "shop", Kind::Abandoned, true),
        ("audit", "shop", Kind::Abandoned, false),
        ("orders", "shop", Kind::Reordered, true),
        ("orders", "retry", Kind::Reordered, false),
    ] {
        let mut run = Run::with_batches([refused(&[B]), acknowledged(&[B], 0), refused(&[A])]);
        let again = ProducedBatch {
            topic: topic.into(),
            ..acknowledged(&[later(A, 1)], 1)
        };
        let mut observation = run.observation(None, Event::Produce(again));
        observation.client = client.into();
        run.checker.apply(Entry::Seen(observation));

        let verdict = run.end(Ending::Finished);
        assert_eq!(verdict.outcome, Outcome::Pass);
        assert_eq!(
            verdict.checked.contains(&kind),
            is_checked,
            "{topic} {client}"
        );
    }
}

#[test]
fn a_slow_broker_explains_a_copy_only_if_the_application_behaves_like_a_timeout() {
    for (copy, other_records, expected) in [
        (A, 1, vec![Kind::WrittenTwice]),
        (later(A, 200), 1, vec![Kind::WrittenTwice]),
        (later(A, 200), 10, vec![]),
        (RecordHash { content: 9, ..A }, 1, vec![]),
    ] {
        let mut run = Run::new("delay time=1s", &[]);
        let records = [A, copy]
            .into_iter()
            .chain((10..10 + other_records).map(record));
        for (record, offset) in records.zip(0..) {
            let mut delayed = run.observation(
                Some(RuleId(0)),
                Event::Produce(acknowledged(&[record], offset)),
            );
            delayed.at_us += 1_000_000;
            run.checker.apply(Entry::Seen(delayed));
            run.now_us += 200_000;
        }
        assert_eq!(run.findings(Ending::Finished), expected);
    }
}

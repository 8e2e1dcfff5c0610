//! Both sides of the rules for consumers and pipelines. A history is a script whose steps `apply_step` defines.

use super::*;
use crate::proxy::history::Processed;

/// Each letter is an offset: a `r`ecord, a compacted batch (`_`), a record listed as `a`borted, one fetched `u`ncommitted, or
/// the marker of a `C`ommit or an `A`bort.
fn fetch_letters(from: i64, letters: &str) -> Event {
    let producer_id = 9;
    let delivered = letters
        .chars()
        .zip(from..)
        .map(|(letter, offset)| Delivered {
            offsets: offset..offset + 1,
            content: match letter {
                'r' => Content::Records,
                '_' => Content::Compacted,
                'a' => Content::Aborted,
                'u' => Content::Uncommitted { producer_id },
                _ => Content::Marker {
                    producer_id,
                    is_commit: letter == 'C',
                },
            },
        });

    let mut event = fetch(from, from + letters.len() as i64);
    if let Event::Fetch { partitions } = &mut event {
        partitions[0].delivered = delivered.collect();
        partitions[0].reads_committed = !letters.contains('u');
    }
    event
}

fn apply_step(run: &mut Run, step: &str) {
    let words: Vec<&str> = step.split(' ').collect();
    let number: i64 = words.get(1).map_or(0, |word| word.parse().unwrap());
    let event = match words[0] {
        "fetch" => fetch_letters(number, words[2]),
        "resume" => offset_fetch(number),
        "commit" | "send-offset" => Event::Commit {
            group: words.get(2).unwrap_or(&"billing").to_string(),
            transactional_id: (words[0] == "send-offset").then(|| "shop".into()),
            is_member: true,
            topic: "orders".into(),
            partition: 0,
            offset: number,
            is_stored: true,
            error: Some(0),
        },
        "write" => Event::Produce(ProducedBatch {
            topic: words.get(2).unwrap_or(&"invoices").to_string(),
            transactional_id: Some("shop".into()),
            ..idempotent(0, acknowledged(&[record(number as u64)], run.now_us as i64))
        }),
        "end" | "end-unanswered" | "abort" => Event::EndTxn {
            transactional_id: "shop".into(),
            producer_id: 5,
            producer_epoch: 0,
            commit: step != "abort",
            is_stored: true,
            error: (step != "end-unanswered").then_some(0),
        },
        "done" => {
            return run.checker.apply(Entry::Processed(Processed {
                topic: words.get(2).unwrap_or(&"orders").to_string(),
                partition: 0,
                offsets: number..number + 1,
            }));
        }
        "garbage" => return run.checker.apply(Entry::InvalidReport { line: 1 }),
        "kill" => return run.checker.apply(Entry::Restarted { at_us: run.now_us }),
        _ => panic!("unknown step {step}"),
    };
    run.see(None, event);
}

fn judge(fault: &str, script: &str) -> Verdict {
    let mut run = Run::new(fault, &[]);
    run.inject(Some(FETCH));
    for step in script.split(", ") {
        apply_step(&mut run, step);
    }
    run.end(Ending::Finished)
}

#[derive(Debug, PartialEq)]
enum Expect {
    Fails,
    Warns,
    Passes,
    NotChecked,
}
use Expect::{Fails, NotChecked, Passes, Warns};

fn check_table(kind: Kind, table: &[(Expect, &str)]) {
    for (expected, script) in table {
        let verdict = judge("delay time=1s", script);
        let actual = match (verdict.outcome, verdict.totals.contains_key(&kind)) {
            (Outcome::Safety, true) => Fails,
            (Outcome::Pass, true) => Warns,
            (Outcome::Pass, false) if verdict.checked.contains(&kind) => Passes,
            (Outcome::Pass, false) => NotChecked,
            _ => panic!("{script}: {verdict:?}"),
        };
        assert_eq!(actual, *expected, "{script}: {verdict:?}");
    }
}

#[test]
fn a_record_is_lost_if_the_consumer_moves_past_it_without_a_report() {
    check_table(
        Kind::Unprocessed,
        &[
            (
                Fails,
                "fetch 0 rr, commit 1, kill, resume 1, fetch 1 r, done 1",
            ),
            (
                Passes,
                "fetch 0 rr, done 0, commit 1, kill, resume 1, fetch 1 r",
            ),
            (
                NotChecked,
                "fetch 0 rr, commit 1, kill, resume 1, fetch 1 r",
            ),
            (NotChecked, "fetch 0 rr, done 0, commit 1"),
            // Workers finish out of order.
            (Fails, "fetch 0 rrr, done 0, done 2, commit 3"),
            (
                Passes,
                "fetch 0 rrr, done 0, done 2, commit 1, kill, fetch 1 rr",
            ),
            // The application keeps its offsets itself, or resets to the latest offset.
            (Fails, "fetch 0 rrr, done 0, kill, fetch 2 r, done 2"),
            (
                Passes,
                "fetch 0 rrr, done 0, kill, fetch 2 r, fetch 1 rr, done 1",
            ),
            (Fails, "fetch 0 r, done 0, kill, fetch 5 r, done 5"),
            // Another member has processed records.
            (
                Passes,
                "fetch 0 rrr, done 0, commit 1, kill, resume 5, fetch 5 r",
            ),
            // The application seeks when it starts.
            (Passes, "fetch 0 rrr, fetch 2 r, done 2, commit 3, kill"),
            (Passes, "fetch 0 rCaA, done 0, commit 4, kill"),
            (Fails, "fetch 0 uuC, done 0, commit 3"),
            (NotChecked, "fetch 0 r__, done 0, commit 3, kill"),
            (
                NotChecked,
                "fetch 0 rr, done 0, commit 1, commit 2 audit, kill",
            ),
            // A second consumer looks at the newest or the oldest record.
            (NotChecked, "fetch 0 rrr, done 0, commit 1, kill, fetch 9 r"),
            (
                Passes,
                "resume 2, fetch 2 r, done 2, commit 3, fetch 0 rr, kill",
            ),
            (Passes, "fetch 2 r, done 2, commit 3, fetch 0 rr, kill"),
            // The reports follow their transaction.
            (
                NotChecked,
                "fetch 0 rr, send-offset 1, end, kill, fetch 1 r, send-offset 2, end, done 1",
            ),
            (
                Fails,
                "fetch 0 rr, send-offset 1, end, send-offset 2, end, done 1",
            ),
            // Each transaction carries the position behind the whole poll.
            (
                Fails,
                "fetch 0 rr, done 0, send-offset 2, end, kill, fetch 2 rrr, done 2, send-offset 5, end, done 3, send-offset 5, end, done 4",
            ),
        ],
    );
}

#[test]
fn a_commit_before_its_report_is_a_warning() {
    check_table(
        Kind::EarlyCommit,
        &[
            (Warns, "fetch 0 r, commit 1, done 0"),
            (Passes, "fetch 0 r, done 0, commit 1"),
            (Passes, "fetch 0 r, send-offset 1, end, done 0"),
            (NotChecked, "fetch 0 r, commit 1"),
        ],
    );
}

#[test]
fn only_an_aborted_record_is_a_dirty_read() {
    check_table(
        Kind::DirtyRead,
        &[
            (Fails, "fetch 0 uCuA"),
            (Fails, "fetch 0 uA, done 0"),
            (Fails, "fetch 0 aA, done 0"),
            (Passes, "fetch 0 aAr, done 2"),
            (NotChecked, "fetch 0 aAr"),
            (NotChecked, "fetch 0 uCu"),
            (NotChecked, "fetch 0 uCuA, done 0"),
            (NotChecked, "fetch 0 u, done 0, fetch 5 uA"),
        ],
    );
}

#[test]
fn offsets_outside_a_transaction_fail_once_they_have_duplicated_a_record() {
    check_table(
        Kind::OffsetsOutsideTransaction,
        &[
            (
                Fails,
                "fetch 0 rr, write 0, end, kill, resume 0, write 0, write 1, end",
            ),
            (Warns, "fetch 0 rr, write 0, end, commit 1"),
            (
                Warns,
                "fetch 0 rr, write 0, end, commit 1, kill, resume 1, write 0, write 1, end",
            ),
            (Warns, "fetch 0 rr, commit 2, write 0, send-offset 1, end"),
            (Passes, "fetch 0 rr, write 0, send-offset 1, end, commit 1"),
            (
                Passes,
                "fetch 0 rr, write 0, send-offset 1, end, kill, resume 1, write 0, send-offset 2, end",
            ),
            (NotChecked, "fetch 0 r, write 0, end, send-offset 1, end"),
            // The pipeline announces each of its starts.
            (
                NotChecked,
                "fetch 0 r, write 9, end, kill, resume 0, write 9, end, write 0, send-offset 1, end",
            ),
            (NotChecked, "write 0 orders, end, fetch 0 rC, commit 1"),
            // A consumer that ends before the first transaction, and a pipeline that commits ahead of each one.
            (NotChecked, "fetch 0 rr, commit 2, write 0, end"),
            (
                Warns,
                "fetch 0 rr, commit 1, write 0, end, commit 2, write 1, end",
            ),
        ],
    );
}

#[test]
fn a_transaction_is_a_duplicate_only_if_it_commits_twice() {
    check_table(
        Kind::WrittenTwice,
        &[
            (Fails, "write 0, end-unanswered, write 0, end"),
            (Passes, "write 0, end-unanswered, end, write 1, end"),
            (Passes, "write 0, abort, write 0, end-unanswered, end"),
            (NotChecked, "write 0, end-unanswered, end, write 0, end"),
        ],
    );
}

#[test]
fn a_restart_proves_nothing_without_valid_reports() {
    for (report, expected) in [
        ("done 0", Outcome::Pass),
        ("fetch 1 r", Outcome::Inconclusive),
        ("done 0 misspelt", Outcome::Inconclusive),
        ("done 1, garbage", Outcome::Inconclusive),
    ] {
        let script = format!("fetch 0 r, {report}, commit 1, kill, fetch 1 r");
        assert_eq!(judge("kill", &script).outcome, expected, "{script}");
    }
}

#[test]
fn a_jump_or_a_repetition_at_a_restart_is_a_warning() {
    check_table(
        Kind::Skipped,
        &[
            (Warns, "fetch 0 rC, done 0, kill, fetch 6 r, done 6"),
            (Passes, "fetch 0 rC, done 0, kill, fetch 2 r, done 2"),
        ],
    );
    check_table(
        Kind::Resent,
        &[
            (
                Warns,
                "fetch 0 r, write 0, send-offset 0, end, kill, write 0, send-offset 0, end",
            ),
            (
                NotChecked,
                "fetch 0 rr, write 0, write 0, send-offset 1, end, kill, write 0, send-offset 2, end",
            ),
        ],
    );
}

#[test]
fn an_application_has_started_when_it_works_and_has_its_partitions_again() {
    let mut run = Run::new("kill", &[]);
    assert_eq!(run.checker.starting_since_us(), Some(0));
    run.see(None, assignment());
    run.see(None, fetch(0, 1));
    assert_eq!(run.checker.starting_since_us(), None);

    apply_step(&mut run, "kill");
    run.see(None, fetch(0, 1));
    assert!(run.checker.starting_since_us().is_some() && run.checker.is_stalled());
    run.see(None, assignment());
    assert!(run.checker.starting_since_us().is_none() && !run.checker.is_stalled());
}

//! Tests that a process killed at any point recovers everything it acknowledged.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use bytes::Bytes;
use chronik_wal::{Index, Options, Retention, Rewritten, Stage, StageHook, Trim};

use crate::support::{Log, entry, open_cold, tiny_options, trim};

const DIRECTORY: &str = "CHRONIK_WAL_TEST_DIRECTORY";
const STAGE: &str = "CHRONIK_WAL_TEST_STAGE";
const GROUPS: u64 = 3;
const ROUNDS: usize = 12;

/// The child process: appends forever and prints what is durable. Without a directory it was not started as a child and
/// does nothing.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "a test process has no configuration"
)]
fn child_appends_until_it_is_killed() {
    let Ok(dir) = std::env::var(DIRECTORY) else {
        return;
    };

    let stage = std::env::var(STAGE).unwrap_or_default();
    let options = Options {
        keep_bytes: 256 << 10,
        on_stage: StageHook::new(move |reached| {
            if reached.name() == stage {
                std::process::exit(0);
            }
        }),
        ..tiny_options(Path::new(&dir))
    };
    let mut log = open_cold(&options, &[1, 2, 3]);
    let mut out = std::io::stdout().lock();

    for round in 0_u64.. {
        let records = (1..=GROUPS).map(|group| {
            let next = next_index(&log.index, group);
            entry(group, next, 1, next - 1, body_of(group, next))
        });
        log.append(records.collect());
        log.expect_alive();

        let next = next_index(&log.index, 1) - 1;
        writeln!(out, "durable {next}").expect("the parent listens");
        (1..=GROUPS).for_each(|group| log.commit(group, next));
        if round % 20 == 19
            && let Ok(mut replacement) = log.writer.cold_store().replace(3, 0..=u64::MAX)
        {
            let copied = replacement.copy_through(next / 2, &mut |_, _| Rewritten::Unchanged);
            copied
                .and_then(|()| replacement.commit(None))
                .expect("the group is unchanged");
        }

        // The first group keeps little, so that segments become sparse and are moved.
        if round % 7 == 6 {
            let keep = Retention {
                bytes: Some(20_000),
                limit_index: next,
                ..Retention::default()
            };
            if let Some(point) = log.index.offset_to_keep(1, keep) {
                log.append(vec![trim(1, point)]);
            }

            let slow = Retention {
                bytes: Some(100_000),
                limit_index: next,
                ..Retention::default()
            };
            if let Some(point) = log.index.offset_to_keep(2, slow) {
                log.append(vec![trim(2, point)]);
            }

            log.request_checkpoint(vec![(1, Bytes::from(format!("state {next}")))]);
        }
    }
}

fn next_index(index: &Index, group: u64) -> u64 {
    index
        .extent(group)
        .map_or(1, |extent| extent.last_index + 1)
}

fn body_of(group: u64, index: u64) -> Vec<u8> {
    let len = [4000, 1500, 40][group as usize - 1];
    let mut body = format!("{group}/{index}").into_bytes();
    body.resize(len, group as u8);
    body
}

#[test]
fn nothing_acknowledged_is_lost_by_a_kill() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut acknowledged = 0;
    for round in 0..ROUNDS {
        acknowledged = acknowledged.max(run_child(dir.path(), 5 + round * round * 4, ""));
        verify(dir.path(), acknowledged);
    }
    assert!(acknowledged > ROUNDS as u64 * 5);
}

#[test]
fn nothing_acknowledged_is_lost_at_any_stage_of_a_round() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut acknowledged = 0;
    for stage in Stage::ALL.iter().chain(Stage::ALL.iter().rev()) {
        acknowledged = acknowledged.max(run_child(dir.path(), 10_000, stage.name()));
        verify(dir.path(), acknowledged);
    }
}

/// Runs a child until it exits at `stage`, or kills it after `lines` appends. Returns the last index it printed.
fn run_child(dir: &Path, lines: usize, stage: &str) -> u64 {
    let this = std::env::current_exe().expect("a test has a program");
    let mut child = Command::new(this)
        .args([
            "--exact",
            "kill::child_appends_until_it_is_killed",
            "--nocapture",
            "--test-threads=1",
        ])
        .env(DIRECTORY, dir)
        .env(STAGE, stage)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the test can start itself");
    let mut output = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut last = 0;
    let mut seen = 0;
    let mut killed = false;

    // After the kill the pipe still holds what was acknowledged before.
    while let Some(Ok(line)) = output.next() {
        let Some(index) = line.split("durable ").nth(1) else {
            continue;
        };
        last = index.parse().expect("a number");
        seen += 1;
        if seen >= lines && !killed {
            child.kill().expect("it runs");
            killed = true;
        }
    }

    let status = child.wait().expect("it ended");
    assert_eq!(killed, stage.is_empty(), "{stage:?} after {seen} appends");
    assert!(killed || status.success());
    last
}

fn verify(dir: &Path, acknowledged: u64) {
    let log = Log::open(&tiny_options(dir)).expect("a kill damages nothing");
    for group in 1..=GROUPS {
        let extent = log.index.extent(group).expect("it was created");
        assert!(
            extent.last_index >= acknowledged,
            "group {group} lost entries"
        );

        let entries = log.read_all(group);
        let trimmed = log.groups[&group].trim;
        assert_eq!(
            entries.len() as u64,
            extent.last_index - trimmed.index,
            "group {group} has a gap"
        );

        for (index, stored) in (trimmed.index + 1..).zip(&entries) {
            assert_eq!(stored.row.index, index);
            assert_eq!(stored.bytes, body_of(group, index));
        }
        assert!(group != 3 || trimmed == Trim::default());
    }

    log.close();
}

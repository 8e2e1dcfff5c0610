//! Tests folding, backpressure and rotation.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;

use super::queue::CAPACITY;
use super::repeats::{LISTED_REFUSALS, TABLE_ENTRIES};
use super::*;
use crate::config::{Config, Size};

fn event(user: impl Display) -> Event {
    let event = Event::new("Write", "Topic:orders").by(user, "PLAIN");
    event.via("default", [10, 0, 0, 1].into())
}

/// Records into `audit.log` in a directory, and closes the log.
fn with_file(dir: &Path, record: impl FnOnce(&Audit)) {
    let settings = config::Audit {
        file: Some(dir.join("audit.log")),
        max_file_size: Size(4096),
        keep_files: 2,
        ..Config::default().audit
    };
    let audit = Audit::start(&settings, Arc::default()).unwrap();
    record(&audit);
    drop(audit.close_on_drop());

    // A slow disk may outlast the guard's timeout.
    drop(
        audit
            .0
            .changed
            .wait_while(audit.state(), |state| !state.is_flushed),
    );
}

fn lines(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn repeats_are_counted_and_every_change_is_written() {
    let dir = tempfile::tempdir().unwrap();
    with_file(dir.path(), |audit| {
        for id in 0..100 {
            audit.record(event("User:a\n").request_id(id), Outcome::Denied);
        }
        let begin = || audit.begin_change(event("User:a")).unwrap();
        let long = audit.begin_change(event("é".repeat(1000))).unwrap();
        long.finish(Ok::<(), &str>(()));
        begin().finish(Err("no quorum"));
        drop(begin());
    });

    let path = dir.path().join("audit.log");
    let lines = lines(&path);
    let summary = |line: &Value| format!("{} {}", line["outcome"].as_str().unwrap(), line["count"]);
    assert_eq!(
        lines.iter().map(summary).collect::<Vec<_>>(),
        [
            "denied 1",
            "succeeded 1",
            "failed 1",
            "unknown 1",
            "denied 99"
        ]
    );
    assert_eq!(
        [
            &lines[0]["principal"],
            &lines[0]["address"],
            &lines[0]["request_id"]
        ],
        ["User:a\n", "10.0.0.1", "0"]
    );
    assert_eq!(lines[1]["principal"], format!("{}…", "é".repeat(256)));
    assert_eq!(lines[2]["detail"], "no quorum");
    assert_eq!(
        fs::metadata(path).unwrap().permissions().mode() & 0o777,
        0o600
    );
}

#[test]
fn varied_names_are_counted_by_address() {
    let mut queue = Queue::default();
    for user in 0..100_000 {
        queue
            .push(Record::new(event(user), Outcome::LoginFailed))
            .unwrap();
    }

    let mut records = queue.take_records();
    records.extend(queue.take_repeats(0));
    assert_eq!(records.len(), LISTED_REFUSALS + 2);
    assert_eq!(
        records.iter().map(|record| record.count).sum::<u64>(),
        100_000
    );
    assert!(records.iter().all(|record| record.event.address.is_some()));
}

#[test]
fn strangers_with_many_addresses_are_bounded_and_leave_the_events_of_users_whole() {
    let mut queue = Queue::default();
    for number in 0..20_000_u32 {
        let claim = event("User:a").via("default", number.to_be_bytes().into());
        queue
            .push(Record::new(claim, Outcome::LoginFailed))
            .unwrap();
    }
    assert_eq!(queue.take_records().len(), TABLE_ENTRIES + 1);

    queue
        .push(Record::new(event("User:a"), Outcome::Denied))
        .unwrap();
    assert_eq!(queue.take_records()[0].event, event("User:a"));
}

#[test]
fn a_full_queue_refuses_only_the_changes_of_its_largest_users() {
    let mut queue = Queue::default();
    let mallory = event("User:mallory").account();
    for _ in 0..CAPACITY {
        assert!(queue.reserve(&mallory).is_ok());
    }
    assert!(queue.reserve(&mallory).is_err());
    assert!(queue.usage().is_nearly_full());

    let alice = event("User:alice").account();
    for _ in 0..CAPACITY / 3 {
        assert!(queue.reserve(&alice).is_ok());
    }
    assert!(queue.reserve(&alice).is_err());

    let denial = Record::new(event("User:mallory"), Outcome::Denied);
    assert_eq!(queue.push(denial), Ok(true));
}

#[test]
fn one_request_records_more_changes_than_the_queue_has_places() {
    let metrics = Arc::new(Metrics::default());
    // Without the thread that writes, the queue stays as it is.
    let audit = Audit(Arc::new(Shared {
        state: Mutex::default(),
        changed: Condvar::new(),
        metrics,
    }));
    let change = audit.begin_changes(vec![event("User:a"); CAPACITY + 1]);
    let results = [(Outcome::Succeeded, None), (Outcome::Failed, Some("no"))];
    change.unwrap().finish_each(results);
    assert!(audit.begin_change(event("User:a")).is_err());
    let _in_progress = audit.begin_change(event("User:b")).unwrap();

    let records = audit.state().queue.take_records();
    assert_eq!(records.len(), CAPACITY + 1);
    assert_eq!(
        [0, 1, 2].map(|at| records[at].outcome),
        [Outcome::Succeeded, Outcome::Failed, Outcome::Unknown]
    );
    assert!(audit.begin_change(event("User:a")).is_ok());
}

#[test]
fn the_file_is_rotated_and_the_oldest_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    with_file(dir.path(), |audit| {
        for id in 0..100 {
            audit.record(event("User:a").request_id(id), Outcome::Succeeded);
        }
    });
    assert!(!dir.path().join("audit.log.3").exists());

    let mut ids = Vec::new();
    for name in ["audit.log.2", "audit.log.1", "audit.log"] {
        let path = dir.path().join(name);
        assert!(fs::metadata(&path).unwrap().len() <= 4096);
        ids.extend(
            lines(&path)
                .into_iter()
                .map(|line| line["request_id"].as_str().unwrap().parse::<u32>().unwrap()),
        );
    }

    assert!(ids[0] > 0);
    assert_eq!(ids, (ids[0]..100).collect::<Vec<_>>());
}

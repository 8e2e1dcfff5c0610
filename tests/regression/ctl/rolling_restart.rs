//! `cluster rolling-restart` under the load of librdkafka: a command without effect, a failure, and the resumed run.

use std::{fs, thread};

use chronik_local::wait;

use super::{ALL, Ended, RUN_BOUND, Three, run};
use crate::idempotent_producers::Load;

#[test]
#[ignore = "full: slow"]
fn a_failed_rolling_restart_resumes_and_loses_no_record() {
    let mut three = Three::with_topic("orders");
    let mut load = Load::start("librdkafka", &three.cluster, "orders", 1);
    load.await_first_ack();
    let (idle, _) = roll(&mut three, &["--exec", "true", "--within", "1s"]);
    assert!(idle.stdout.contains("has not restarted"), "{idle:?}");

    let request = "echo $NODE_ID $NODE_HOST >> $HOME/requests";
    let only_once = format!("[ ! -s $HOME/requests ] && {request}");
    let (failed, mut restarted) = roll(&mut three, &["--exec", &only_once]);
    assert_eq!((failed.code, restarted.len()), (1, 1), "{failed:?}");
    let error = failed.json();
    let began = error["error"]["hint"]
        .as_str()
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap();
    let (resumed, rest) = roll(&mut three, &["--exec", request, "--resume", began]);
    assert_eq!(resumed.data()["restarted"], serde_json::json!(rest));
    restarted.extend(rest);
    restarted.sort_unstable();
    assert_eq!(restarted, ALL);

    let sent = load.stop().sent;
    let expected: String = (0..sent)
        .map(|number| format!("librdkafka 0 {number}\n"))
        .collect();
    assert_eq!(three.run(&["consume", "orders"]).stdout, expected);
    three.finish();
}

/// Runs the tool, and restarts each node that its command writes into the file `requests`.
fn roll(three: &mut Three, arguments: &[&str]) -> (Ended, Vec<usize>) {
    let requests = three.dir.path().join("requests");
    fs::write(&requests, "").unwrap();
    let mut command = three.command();
    command
        .args(["--admin", &ALL.map(|id| three.admin(id)).join(",")])
        .args(["cluster", "rolling-restart", "--yes", "-o", "json"])
        .args(arguments);
    let Three { cluster, dir } = three;
    let dir = &*dir;
    let mut restarted = Vec::new();
    thread::scope(|scope| {
        let tool = scope.spawn(|| run(&mut command, dir));
        wait::until("the rolling restart to end", RUN_BOUND, || {
            let text = fs::read_to_string(&requests).unwrap();
            if let Some(line) = text.lines().nth(restarted.len()) {
                let (id, host) = line.split_once(' ').unwrap();
                assert!(host.starts_with("127."), "{line}");
                let id: usize = id.parse().unwrap();
                cluster.node_mut(id).stop().unwrap();
                cluster.node_mut(id).spawn().unwrap();
                restarted.push(id);
            }
            tool.is_finished().then_some(())
        })
        .unwrap();
        (tool.join().unwrap(), restarted)
    })
}

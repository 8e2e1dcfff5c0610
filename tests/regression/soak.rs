//! The soak of the chaos tool in miniature: it passes, it ages a cluster, and it resumes after it is killed.

use std::fs;
use std::path::Path;
use std::time::Duration;

use chronik_local::{Launch, wait};
use serde_json::Value;

use crate::support::machine::can_create_namespaces;
use crate::support::machine::can_inject_disk_faults;
use crate::support::records::assert_no_violation;
use crate::support::{chaos, server, test_dir};

const SCENARIO: &str = r#"
name = "small"
duration = "8s"
cluster = { settings = { "retention.check_interval" = "200ms" } }
[soak]
topics = 12
records_per_second = 600
record_bytes = 100
phases = [ { for = "2s", percent = 100 }, { for = "1s", percent = 200 }, { for = "1s", percent = 0 } ]
retention = "4s"
restart_every = "4s"
disk_max_mib = 5120
p99_max = "1m"
warm_up = "1m"
growth_max_percent = 5.0
"#;

const AGING_SCENARIO: &str = r#"
name = "small"
seed = 1
duration = "1h"
expect = { recover_max = "5m" }
[cluster]
nodes = 1
rf = 1
min_isr = 1
secure = true
[cluster.settings]
"compaction.check_interval" = "200ms"
"group.consumer_session_timeout" = "6s"
"backup.every" = "2s"
"backup.keep" = "1000"
[soak]
topics = 2
records_per_second = 20
record_bytes = 100
phases = [ { for = "1s", percent = 100 } ]
retention = "1h"
restart_every = "1h"
disk_max_mib = 5120
p99_max = "1h"
warm_up = "1h"
growth_max_percent = 5.0
aging = { round = "500ms", clients_per_round = 2, tail_cache_mib = 8, read_cache_mib = 1, remote_cache_mib = 16 }
"#;

const BOUND: Duration = Duration::from_secs(300);

#[test]
fn a_killed_soak_resumes_with_the_remaining_time_and_keeps_its_failures() {
    let dir = test_dir();
    let dir = dir.path();
    let throttle = if can_inject_disk_faults() {
        "disk_bytes_per_second = 50_000_000\n"
    } else {
        ""
    };
    fs::write(dir.join("small.toml"), [SCENARIO, throttle].concat()).unwrap();
    let mut soak = soak_command(dir);

    // The first part cannot end by itself before it is killed.
    let mut endless = soak.clone();
    endless.args.extend(["--duration", "1h"].map(Into::into));
    let mut first = endless.spawn().unwrap();
    let tally = dir.join("small/part/tally.json");
    let acked = wait::until("an acknowledged record", BOUND, || {
        read_json(&tally)?["acked_records"]
            .as_u64()
            .filter(|acked| *acked > 0)
    });
    if let Some(status) = first.exit_status() {
        assert_no_violation(status.code(), &soak.log_tail());
    }
    first.kill().unwrap();
    let acked = acked.unwrap_or_else(|failed| panic!("{failed}\n{}", soak.log_tail()));

    // However long the first part ran, time must be left for a second one.
    let done = read_json(&tally).unwrap()["elapsed"]["secs"]
        .as_u64()
        .unwrap();
    soak.args
        .extend(["--duration".into(), format!("{}s", done + 8).into()]);
    let run_to_end = || soak.spawn().unwrap().await_exit(BOUND).unwrap().code();
    let code = run_to_end();
    let log = soak.log_tail();
    assert_no_violation(code, &log);
    // On an overloaded machine, such a short retention may overtake the consumer.
    let is_excused = code == Some(4) && log.contains("expired before the consumer");
    assert!(code == Some(0) || is_excused, "{log}");
    assert!(log.contains("part 1 was interrupted"), "{log}");
    assert!(log.contains("too short to judge growth"), "{log}");
    assert!(!dir.join("small/part/disks").exists());
    let figures = read_json(&dir.join("figures.json")).unwrap();
    let figure = |name: &str| figures[name].as_f64().unwrap();
    assert!(figure("duration_seconds") >= 8.0, "{figures}");
    assert!(figure("records_acked") >= acked as f64, "{figures}");

    let mut failed = read_json(&tally).unwrap();
    failed["failures"] = ["n2 was not ready"].as_slice().into();
    fs::write(&tally, failed.to_string()).unwrap();
    assert_eq!(run_to_end(), Some(1), "{}", soak.log_tail());
    assert!(!dir.join("small/part-3").exists());

    let other = SCENARIO.replace("topics = 12", "topics = 13");
    fs::write(dir.join("small.toml"), [&other, throttle].concat()).unwrap();
    assert_ne!(run_to_end(), Some(0));
    assert!(soak.log_tail().contains("ran another server or scenario"));
}

#[test]
fn a_soak_counts_what_ages_the_cluster_and_names_what_never_happened() {
    if !can_create_namespaces() {
        return;
    }

    let dir = test_dir();
    let dir = dir.path();
    fs::write(dir.join("small.toml"), AGING_SCENARIO).unwrap();
    let mut soak = soak_command(dir);
    let activities = [
        "topics_deleted",
        "classic_groups_deleted",
        "consumer_groups_deleted",
        "producers_checked",
        "transactions_committed",
        "transactions_aborted",
        "records_compacted_away",
        "backups_verified",
    ];

    let mut running = soak.spawn().unwrap();
    let observed = wait::until("every quick activity", BOUND, || {
        let tally = read_json(&dir.join("small/part/tally.json"))?;
        let counts = &tally["aging"]["counts"];
        activities
            .iter()
            .all(|name| counts[name].as_u64() > Some(0))
            .then_some(())
    });
    if let Some(status) = running.exit_status() {
        assert_no_violation(status.code(), &soak.log_tail());
    }
    running.kill().unwrap();
    observed.unwrap_or_else(|failed| panic!("{failed}\n{}", soak.log_tail()));

    // Five rounds have passed, so no time is left and this only judges the soak.
    soak.args.extend(["--duration", "1s"].map(Into::into));
    let status = soak.spawn().unwrap().await_exit(BOUND).unwrap();
    assert_no_violation(status.code(), &soak.log_tail());
    assert_eq!(status.code(), Some(4), "{}", soak.log_tail());

    let result = read_json(&dir.join("small/result.json")).unwrap();
    let reasons = result["inconclusive_reasons"].to_string();
    assert!(reasons.contains("backups_expired"), "{result}");
    for name in activities {
        let count = result["figures"][format!("aging_{name}")].as_f64();
        assert!(count > Some(0.0) && !reasons.contains(name), "{result}");
    }
}

fn soak_command(dir: &Path) -> Launch {
    let arguments = ["run", "small.toml", "--resume", "--out", ".", "--server"];
    Launch {
        name: "soak".into(),
        program: chaos(),
        args: [&arguments.map(Into::into)[..], &[server().into()]].concat(),
        environment: Vec::new(),
        working_dir: dir.to_owned(),
        log: dir.join("soak.log"),
    }
}

fn read_json(path: &Path) -> Option<Value> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

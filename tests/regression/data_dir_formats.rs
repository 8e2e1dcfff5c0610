//! Data directories that earlier builds wrote still open, and stay as they are until the upgrade is finalized.

use std::fs;
use std::process::Command;
use std::time::Duration;

use chronik_local::foreign::run;
use chronik_local::{ChronikOptions, wait};
use xtask::workspace_dir;

use crate::support::{Broker, server, test_dir};
use crate::upgrade::{run_upgrade, upgrade_status};

/// The archive is from a node of 2026-12-25 that was killed. Topic `orders` has the values 1 to 200: half of them
/// before its last checkpoint, and half after it.
#[test]
fn a_data_directory_of_format_2_serves_its_records_before_and_after_finalizing() {
    let dir = test_dir();
    let archive = workspace_dir().join("tests/regression/data/format-2.tar.gz");
    let mut tar = Command::new("tar");
    run("tar", tar.arg("-xzf").arg(archive).current_dir(dir.path())).unwrap();
    let identity_file = dir.path().join("data/meta.toml");
    let identity = || fs::read_to_string(&identity_file).unwrap();
    let original = identity();
    let node = ChronikOptions::new(server(), dir.path()).start().unwrap();
    let mut broker = Broker::of(node, dir);
    assert_has_all_records(&broker);

    let status = upgrade_status(&broker);
    assert_eq!([&status["level"], &status["target_level"]], [1, 7]);
    let unsupported = run_upgrade(&broker, &["finalize", "--level", "999", "--yes"]);
    assert_eq!(unsupported.code, 11, "{unsupported:?}");
    assert_eq!(identity(), original);

    let finalized = run_upgrade(&broker, &["finalize", "--yes"]);
    assert_eq!(finalized.code, 0, "{finalized:?}");
    wait::until("the level in meta.toml", Duration::from_secs(60), || {
        identity().contains("feature_level = 7").then_some(())
    })
    .unwrap();
    broker.kill_and_restart();
    assert_eq!(upgrade_status(&broker)["level"], 7);
    let lowered = run_upgrade(&broker, &["finalize", "--level", "1", "--yes"]);
    assert_eq!(lowered.code, 11, "{lowered:?}");
    assert_has_all_records(&broker);
    broker.finish();
}

fn assert_has_all_records(broker: &Broker) {
    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &broker.kafka_address().to_string()]);
    let values = run("kcat", kcat.args(["-C", "-t", "orders", "-e", "-q"])).unwrap();
    let expected: String = (1..=200).map(|value| format!("{value}\n")).collect();
    assert_eq!(values, expected);
}

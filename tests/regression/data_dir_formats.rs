//! Data directories that earlier builds wrote still open.

use std::process::Command;

use chronik_local::foreign::run;
use chronik_local::{ChronikOptions, workspace_dir};

use crate::support::{Broker, server, test_dir};

/// The archive is from a node of 2026-12-25 that was killed. Topic `orders` has the values 1 to 200: half of them
/// before its last checkpoint, and half after it.
#[test]
fn a_data_directory_of_format_2_serves_its_records() {
    let dir = test_dir();
    let archive = workspace_dir().join("tests/regression/data/format-2.tar.gz");
    let mut tar = Command::new("tar");
    run("tar", tar.arg("-xzf").arg(archive).current_dir(dir.path())).unwrap();
    let node = ChronikOptions::new(server(), dir.path()).start().unwrap();
    let broker = Broker::of(node, dir);

    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &broker.kafka_address().to_string()]);
    let values = run("kcat", kcat.args(["-C", "-t", "orders", "-e", "-q"])).unwrap();
    let expected: String = (1..=200).map(|value| format!("{value}\n")).collect();
    assert_eq!(values, expected);
    broker.finish();
}

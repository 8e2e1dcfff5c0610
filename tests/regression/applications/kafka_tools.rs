//! Kafka's own command line tools against three nodes. The cases are in `clients/tools/cases.txt`.

use std::process::Command;
use std::slice;

use chronik_local::kafka;

use crate::support::{clients_dir, drive, test_dir, tolerant_options};

#[test]
#[ignore = "full: needs Kafka's tools"]
fn every_case_of_the_command_line_tools_passes() {
    let source = clients_dir().join("tools/Tools.java");
    let cases = clients_dir().join("tools/cases.txt");
    let jars = kafka::class_path().unwrap();
    let classes =
        regression::javac::compile("tools-driver", slice::from_ref(&source), &jars).unwrap();
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("group.initial_rebalance_delay", "0ms")
        // The cases choose the preferred leaders.
        .with("rebalance.auto", "off");
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();

    let mut tools = Command::new("java");
    tools
        .current_dir(dir.path())
        .args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(format!("{}:{jars}", classes.display()))
        .args(["Tools", &cluster.bootstrap()])
        .arg(cases);
    let report = drive("Kafka's tools", &mut tools);
    assert!(
        report.contains("cases passed") && !report.contains("FAILED"),
        "see the report above"
    );
    cluster.stop().unwrap();
    assert_eq!(
        cluster.unexpected_errors(&[]).unwrap(),
        Vec::<String>::new()
    );
}

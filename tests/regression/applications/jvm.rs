//! Commands that start Java applications from their Maven artifacts.

use std::process::Command;

use chronik_local::foreign::maven::{self, Coordinate};

use crate::support::clients_dir;

const FLINK: &str = "2.2.0";
const FLINK_CONNECTOR: &str = "5.0.0-2.2";
pub(super) const LOGGER: Coordinate<'static> = ("org.slf4j", "slf4j-simple", "1.7.36");

/// Compiles `clients/flink/CopyJob.java`, and returns its command without the arguments.
pub(super) fn flink_job() -> Command {
    let artifacts = [
        ("org.apache.flink", "flink-clients", FLINK),
        ("org.apache.flink", "flink-connector-base", FLINK),
        ("org.apache.flink", "flink-connector-kafka", FLINK_CONNECTOR),
        LOGGER,
    ];
    let jars = class_path("flink", &artifacts);
    let source = clients_dir().join("flink/CopyJob.java");
    let classes = regression::javac::compile("flink-job", &[source], &jars);
    let classes = classes.unwrap_or_else(|failed| panic!("{failed}"));

    java(&format!("{}:{jars}", classes.display()), "CopyJob")
}

/// Compiles `clients/streams/SmokeDriver.java`, and returns its command without the arguments.
pub(super) fn smoke_driver(jars: &str) -> Command {
    let source = clients_dir().join("streams/SmokeDriver.java");
    let classes = regression::javac::compile("smoke-driver", &[source], jars);
    let classes = classes.unwrap_or_else(|failed| panic!("{failed}"));

    java(&format!("{}:{jars}", classes.display()), "SmokeDriver")
}

pub(super) fn class_path(name: &str, artifacts: &[Coordinate<'_>]) -> String {
    maven::class_path(name, artifacts).unwrap_or_else(|failed| panic!("{failed}"))
}

pub(super) fn java(class_path: &str, class: &str) -> Command {
    let mut command = Command::new("java");
    command
        .args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"])
        // RocksDB and Flink unpack files that a killed process does not remove.
        .arg("-Djava.io.tmpdir=.")
        .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
        .args(["-cp", class_path, class]);
    command
}

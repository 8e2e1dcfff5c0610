//! Avro, Protobuf, JSON Schema and the internal topics in `consume` and `produce`. The checks are in Python, beside
//! Confluent's serializers.

use std::path::PathBuf;
use std::process::Command;

use chronik_local::KafkaOptions;
use chronik_local::foreign::{install_dir, install_once, maven, run};

use crate::support::{Broker, chronikctl, drive, go, python, python_with, test_dir};

const APICURIO: &str = "io.apicurio:apicurio-registry-app:2.3.1.Final:tar.gz:all";

#[test]
fn records_are_decoded_filtered_and_encoded() {
    check_on_chronik(python("formats.py"), &["everyday", "internal"]);
}

#[test]
#[ignore = "full: waits until an endless jq expression is stopped"]
fn hostile_registries_records_and_expressions_get_a_clear_error() {
    check_on_chronik(python("formats.py"), &["hostile"]);
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn records_and_internal_topics_of_apache_kafka_are_decoded() {
    let dir = test_dir();
    let kafka = KafkaOptions::new(dir.path())
        .with("group.initial.rebalance.delay.ms", "0")
        .start()
        .unwrap();
    let mut script = python("formats.py");
    script
        .arg(chronikctl())
        .arg(kafka.bootstrap())
        .arg(dir.path());
    drive("formats", script.args(["everyday", "internal"]));
}

#[test]
#[ignore = "full: downloads and starts Apicurio Registry"]
fn confluent_serializers_agree_with_us_through_apicurio() {
    let installed = install_apicurio();
    check_on_chronik(serializers(), &["apicurio", &installed.to_string_lossy()]);
}

#[test]
#[ignore = "full: needs Go"]
fn confluent_serializers_agree_with_us_through_srfake() {
    let registry = go("srfake");
    check_on_chronik(
        serializers(),
        &["srfake", &registry.get_program().to_string_lossy()],
    );
}

fn serializers() -> Command {
    python_with(
        "confluent-serializers",
        "requirements-serializers.txt",
        "formats_confluent.py",
    )
}

fn check_on_chronik(mut script: Command, arguments: &[&str]) {
    let broker = Broker::start();
    script
        .arg(chronikctl())
        .arg(broker.bootstrap())
        .arg(broker.dir());
    drive("formats", script.args(arguments));
    broker.finish();
}

fn install_apicurio() -> PathBuf {
    maven::require_java().unwrap();
    let dir = install_dir("apicurio").unwrap();
    let unpack = || {
        let mut mvn = Command::new("mvn");
        mvn.current_dir(&dir)
            .args([
                "-B",
                "-q",
                "dependency:copy",
                "-DoutputDirectory=.",
                "-Dmdep.stripVersion",
            ])
            .arg(format!("-Dartifact={APICURIO}"));
        run("mvn dependency:copy", &mut mvn)?;

        let mut tar = Command::new("tar");
        tar.current_dir(&dir)
            .args(["xzf", "apicurio-registry-app-all.tar.gz"]);
        run("tar", &mut tar).map(drop)
    };
    install_once(&dir, APICURIO, unpack).unwrap();
    dir
}

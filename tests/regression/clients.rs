//! Unmodified third-party clients: each one produces with every codec, consumes, and makes admin requests.

use std::fmt::Write as _;
use std::process::Command;

use chronik_local::foreign::require;

use crate::support::kcat::{kcat_consume, kcat_produce};
use crate::support::{Broker, JAVA_CLIENTS, drive, java, python};

const RECORDS: &str = "3000";
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

#[test]
#[ignore = "full: slow"]
fn java_3_client_is_served() {
    java_is_served(JAVA_CLIENTS[0]);
}

#[test]
fn java_4_client_is_served() {
    java_is_served(JAVA_CLIENTS[1]);
}

#[test]
fn kafka_python_is_served() {
    python_is_served("drive_kafka_python.py");
}

#[test]
fn confluent_kafka_is_served() {
    python_is_served("drive_confluent.py");
}

/// See the runner in `.cargo/config.toml`.
#[test]
fn kcat_runs_with_its_own_librdkafka() {
    require("kcat", "apt-get install -y kcat").unwrap_or_else(|missing| panic!("{missing}"));
    let libraries = drive(
        "ldd",
        Command::new("sh").args(["-c", "ldd $(command -v kcat)"]),
    );
    assert!(!libraries.contains("rdkafka-sys"), "{libraries}");
}

#[test]
fn kcat_round_trips_every_codec() {
    require("kcat", "apt-get install -y kcat").unwrap_or_else(|missing| panic!("{missing}"));
    let broker = Broker::start();
    let bootstrap = broker.bootstrap();
    let mut input = String::new();
    for number in 0..2000 {
        writeln!(input, "key-{number}:value-{number}-{}", "abc".repeat(40)).unwrap();
    }

    for codec in CODECS {
        let topic = format!("kcat-{codec}");
        kcat_produce(&bootstrap, &topic, codec, &input);
        let output = kcat_consume(&bootstrap, &topic);
        assert_records_eq!(output, input, "what was produced with {codec}");
    }

    let listing = drive(
        "kcat -L",
        Command::new("kcat").args(["-b", &bootstrap, "-L"]),
    );
    for codec in CODECS {
        assert!(listing.contains(&format!("\"kcat-{codec}\"")));
    }

    broker.finish();
}

fn java_is_served(version: &str) {
    let broker = Broker::start();
    let mut driver = java(version, "Driver");
    drive(
        &format!("java {version}"),
        driver.args([&broker.bootstrap(), RECORDS]),
    );
    broker.finish();
}

fn python_is_served(script: &str) {
    let broker = Broker::start();
    let mut driver = python(script);
    drive(script, driver.args([&broker.bootstrap(), RECORDS]));
    broker.finish();
}

//! Avro, Protobuf, JSON Schema and the internal topics in `consume` and `produce`. Most checks are in Python, beside
//! Confluent's serializers.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::{fs, thread};

use chronik_local::KafkaOptions;
use chronik_local::foreign::{install_dir, install_once, maven, run};
use serde_json::{Value, json};

use crate::support::home::Home;
use crate::support::{Broker, chronikctl, drive, go, python, python_with, test_dir};

const APICURIO: &str = "io.apicurio:apicurio-registry-app:2.3.1.Final:tar.gz:all";

#[test]
fn a_search_selects_nothing_by_a_missing_field_and_outlives_a_hostile_record() {
    let broker = Broker::start();
    let home = create_orders_topic(&broker);
    let mut orders: Vec<String> = (0..3000)
        .map(|price| json!({"price": price, "count": 1}).to_string())
        .collect();
    // In jq, this product repeats the string.
    orders[1500] = json!({"price": "x", "count": 1_u64 << 60}).to_string();
    fs::write(home.path("orders"), orders.join("\n")).unwrap();
    home.succeed("produce orders --file orders");

    home.fail(
        "consume orders --where .value.prize<10 --resend-to orders --yes",
        10,
        "nothing was sent",
    );

    let search = "consume orders --where (.value.price*.value.count)%1000==1 --format %o,";
    let ended = home.finish(&mut home.command(search));
    assert_records_eq!(ended.stdout, "1,1001,2001,");
    assert_eq!(ended.code, 1, "{ended:?}");
    assert!(
        ended.stderr.contains("offset 1500 of orders/0 is skipped"),
        "{ended:?}"
    );
    broker.finish();
}

#[test]
fn a_json_schema_is_enforced_and_avro_dates_are_text() {
    let broker = Broker::start();
    let home = create_orders_topic(&broker);
    let schema = json!({"properties": {"total": {"type": "number"}}});
    let registry =
        start_registry(&json!({"id": 1, "schemaType": "JSON", "schema": schema.to_string()}));

    let produce =
        format!("produce orders --file orders --value-as registry --registry http://{registry}");
    fs::write(home.path("orders"), "{\"total\":5}\n{\"total\":\"5\"}\n").unwrap();
    home.fail(&produce, 2, "line 2 has an invalid value (at .total: ");
    fs::write(home.path("orders"), "{\"total\":7}\n").unwrap();
    home.succeed(&produce);
    assert_records_eq!(
        home.succeed("consume orders --value-as json"),
        "{\"total\":7}\n"
    );

    let schema = json!({"type": "int", "logicalType": "date"});
    fs::write(home.path("day.avsc"), schema.to_string()).unwrap();
    fs::write(home.path("days"), "20778\n\"1969-12-31\"\n").unwrap();
    home.succeed("produce orders --file days --value-as avro:day.avsc");
    assert_records_eq!(
        home.succeed("consume orders --from 1 --value-as avro:day.avsc"),
        "\"2026-11-21\"\n\"1969-12-31\"\n"
    );
    broker.finish();
}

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

fn create_orders_topic(broker: &Broker) -> Home {
    let home = Home::new();
    home.succeed(&format!("context add shop -b {}", broker.bootstrap()));
    home.succeed("topic create orders -p 1 -r 1 --yes");
    home
}

/// Starts a schema registry that has this response to every request.
fn start_registry(response: &Value) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let body = response.to_string();
    let response = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );

    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            for line in BufReader::new(&stream).lines() {
                if line.unwrap().is_empty() {
                    break;
                }
            }
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    address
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

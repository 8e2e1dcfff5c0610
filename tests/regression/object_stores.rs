//! The backup and restore drill on other object stores than MinIO. Each test is a step of the weekly tier.
//!
//! Google Cloud Storage has no test. Our client uploads with a plain PUT of the XML API, which `fake-gcs-server` 1.56
//! accepts only for signed URLs.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;
use std::time::Duration;

use chronik_local::foreign::run;
use chronik_local::{Launch, Process, free_port, wait};
use serde_json::{Value, json};

use crate::support::ctl::{ALL, Three};
use crate::support::kcat::{kcat, kcat_consume, kcat_produce};
use crate::support::{TestDir, azurite, test_dir, tolerant_options, toolchain};

const BOUND: Duration = Duration::from_secs(120);
const USER: &str = "chronik";
const S3_SECRET: &str = "the-secret-key";
/// The same secret in Base64.
const AZURE_KEY: &str = "dGhlLXNlY3JldC1rZXk=";
/// A shared access signature that allows creating containers. It is signed with [`AZURE_KEY`].
const AZURE_SAS: &str = "sv=2019-12-12&ss=b&srt=c&sp=c&se=2099-01-01T00:00:00Z\
    &sig=GhhzsRXyKwrkGSLsgvPUqlZDFOK3F8HYY45c%2BjZpMhw%3D";

/// A server on loopback with the bucket `logs`.
struct Store {
    url: &'static str,
    endpoint: String,
    /// The text of the nodes' credentials file.
    credentials: String,
    _process: Process,
    dir: TestDir,
}

#[test]
#[ignore = "full: needs Azurite; only the weekly tier runs it"]
fn a_lost_cluster_is_restored_from_azurite() {
    let dir = test_dir();
    let port = free_port().unwrap().to_string();
    let mut server = azurite();
    server
        .args(["--blobHost", "127.0.0.1", "--blobPort", &port])
        .args(["--location", "data"])
        .args(["--disableTelemetry", "--skipApiVersionCheck"])
        .env("AZURITE_ACCOUNTS", format!("{USER}:{AZURE_KEY}"));

    let endpoint = format!("http://127.0.0.1:{port}/{USER}");
    let create_container = put_request(&format!("{endpoint}/logs?restype=container&{AZURE_SAS}"));
    let process = start_server("azurite", &server, &dir, create_container);

    run_drill(&Store {
        url: "az://logs/test",
        endpoint,
        credentials: format!("account_name = {USER}\naccount_key = {AZURE_KEY}\n"),
        _process: process,
        dir,
    });
}

#[test]
#[ignore = "full: needs SeaweedFS; only the weekly tier runs it"]
fn a_lost_cluster_is_restored_from_seaweedfs() {
    let dir = test_dir();
    let identities = json!({ "identities": [{
        "name": USER,
        "credentials": [{ "accessKey": USER, "secretKey": S3_SECRET }],
        "actions": ["Admin"],
    }] });
    fs::write(dir.path().join("s3.json"), identities.to_string()).unwrap();

    let port = free_port().unwrap();
    let mut server = toolchain("weed", "seaweedfs=4.18");
    server
        .args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"])
        .args(["-master.telemetry=false", "-master.volumeSizeLimitMB=64"])
        .args(["-volume.max=32", "-volume.minFreeSpace=0"])
        .args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"])
        .arg(format!("-s3.port={port}"))
        .arg(format!("-s3.port.grpc={}", free_port().unwrap()));
    for service in ["master", "volume", "filer"] {
        server.arg(format!("-{service}.port={}", free_port().unwrap()));
        server.arg(format!("-{service}.port.grpc={}", free_port().unwrap()));
    }

    let endpoint = format!("http://127.0.0.1:{port}");
    let create_bucket = signed_put_request(&format!("{endpoint}/logs"));
    let process = start_server("seaweedfs", &server, &dir, create_bucket);

    // In its first 15 seconds SeaweedFS holds back some requests. The first upload makes it create the bucket's seven
    // volumes, which it finishes when that time is over.
    let mut first_upload = signed_put_request(&format!("{endpoint}/logs/first"));
    first_upload.args(["--data-binary", &"x".repeat(4096)]);
    run("curl", &mut first_upload).unwrap();
    wait::until("the volumes", BOUND, || {
        let log = fs::read_to_string(dir.path().join("seaweedfs.log")).ok()?;
        log.contains("Registered Volume 7").then_some(())
    })
    .unwrap();

    run_drill(&Store {
        url: "s3://logs/test",
        endpoint,
        credentials: format!("aws_access_key_id = {USER}\naws_secret_access_key = {S3_SECRET}\n"),
        _process: process,
        dir,
    });
}

/// Backs a cluster up twice, deletes the first backup, and restores the second one in a new cluster.
fn run_drill(store: &Store) {
    let lost = start_cluster(store);
    ctl(&lost, "storage check");
    lost.create_topic("orders");
    kcat_produce(&lost.cluster.bootstrap(), "orders", "none", "a:1\nb:2\n");
    ctl(&lost, "group seek billing --topic orders --to end --yes");
    let first = ctl(&lost, "backup create --yes");

    kcat_produce(&lost.cluster.bootstrap(), "orders", "none", "c:3\n");
    let second = ctl(&lost, "backup create --yes");
    ctl(
        &lost,
        &format!("backup delete {} --yes", first["backup_id"]),
    );
    let listed = ctl(&lost, "backup list");
    assert_eq!(listed["backups"].as_array().unwrap().len(), 1, "{listed}");
    ctl(&lost, "backup verify");
    lost.finish();

    let restored = start_cluster(store);
    let address = second["address"].as_str().unwrap();
    ctl(&restored, &format!("backup restore {address} --yes"));
    let records = kcat_consume(&restored.cluster.bootstrap(), "orders");
    assert_records_eq!(records, "a:1\nb:2\nc:3\n");
    let as_billing = ["-G", "billing", "-e", "-q", "orders"];
    assert_records_eq!(kcat(restored.cluster.node(1), &as_billing), "3\n");

    ctl(&restored, "backup create --yes");
    ctl(&restored, "backup verify");
    restored.finish();
}

fn start_cluster(store: &Store) -> Three {
    let credentials = store.dir.path().join("credentials");
    fs::write(&credentials, &store.credentials).unwrap();

    let dir = test_dir();
    let cluster = tolerant_options(&dir)
        .with("object_store.url", store.url)
        .with("object_store.endpoint", &store.endpoint)
        .with(
            "object_store.credentials_file",
            credentials.to_str().unwrap(),
        )
        .with("group.initial_rebalance_delay", "0ms")
        .with("tier.check_interval", "100ms")
        .cluster(ALL.len());
    Three::of(cluster.unwrap(), dir)
}

/// Starts a server, and returns once it has accepted the request that creates the bucket.
fn start_server(
    name: &str,
    server: &Command,
    dir: &TestDir,
    mut create_bucket: Command,
) -> Process {
    let text = |text: &OsStr| text.to_str().unwrap().to_owned();
    let environment = server
        .get_envs()
        .map(|(name, value)| (text(name), text(value.unwrap())));
    let launch = Launch {
        name: name.to_owned(),
        program: server.get_program().into(),
        args: server.get_args().map(OsStr::to_owned).collect(),
        environment: environment.collect(),
        working_dir: dir.path().to_owned(),
        log: dir.path().join(format!("{name}.log")),
    };

    let process = launch.spawn().unwrap();
    wait::until("the bucket", BOUND, || run("curl", &mut create_bucket).ok())
        .unwrap_or_else(|late| panic!("{late}: {}", launch.log_tail()));
    process
}

fn put_request(url: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail-with-body", "--noproxy", "*"])
        .args(["--request", "PUT", url]);
    curl
}

fn signed_put_request(url: &str) -> Command {
    let mut curl = put_request(url);
    curl.args(["--user", &format!("{USER}:{S3_SECRET}")])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3"])
        .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl
}

fn ctl(three: &Three, line: &str) -> Value {
    let arguments: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
    three.data(&arguments)
}

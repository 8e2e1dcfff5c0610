//! Workers of Kafka Connect and MirrorMaker 2, and their REST API.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use chronik_local::foreign::maven;
use chronik_local::{kafka, probe, wait};
use reqwest::Method;

const BOUND: Duration = Duration::from_secs(120);

/// A worker in a process of its own, killed when the test ends.
pub(crate) struct Worker {
    child: Child,
    log: std::path::PathBuf,
}

impl Worker {
    pub(crate) fn start(properties: &Path, dir: &Path) -> Worker {
        Worker::run("connect-file", "cli.ConnectDistributed", properties, dir)
    }

    pub(crate) fn start_mirror_maker(properties: &Path, dir: &Path) -> Worker {
        Worker::run("connect-mirror", "mirror.MirrorMaker", properties, dir)
    }

    fn run(connectors: &str, main_class: &str, properties: &Path, dir: &Path) -> Worker {
        let log = dir.join("connect.log");
        let output = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .unwrap();
        let child = worker_command(connectors, main_class, properties)
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .expect("java starts");
        Worker { child, log }
    }

    /// Returns the tail of the worker's log.
    pub(crate) fn log(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The command line of a worker with the connectors of one Maven artifact.
pub(crate) fn worker_command(connectors: &str, main_class: &str, properties: &Path) -> Command {
    let version = kafka::VERSION;
    let artifacts = [
        ("org.apache.kafka", "connect-runtime", version),
        ("org.apache.kafka", connectors, version),
        ("org.slf4j", "slf4j-simple", "1.7.36"),
    ];
    let jars = maven::class_path(&format!("{connectors}-{version}"), &artifacts);
    let jars = jars.unwrap_or_else(|failed| panic!("{failed}"));
    let mut command = Command::new("java");
    command
        .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", &jars])
        .arg(format!("org.apache.kafka.connect.{main_class}"))
        .arg(properties);
    command
}

pub(crate) fn await_rest(rest: SocketAddr) -> Result<(), wait::TimedOut> {
    wait::until("a worker that answers", BOUND, || {
        let (status, _) = call_rest(rest, Method::GET, "/connectors", "")?;
        (status == 200).then_some(())
    })
}

pub(crate) fn worker(bootstrap: &str, rest: SocketAddr) -> String {
    let converter = "org.apache.kafka.connect.storage.StringConverter";
    format!(
        "bootstrap.servers={bootstrap}\ngroup.id=connect\nlisteners=http://{rest}\n\
         key.converter={converter}\nvalue.converter={converter}\n\
         config.storage.topic=connect-configs\nconfig.storage.replication.factor=-1\n\
         offset.storage.topic=connect-offsets\noffset.storage.replication.factor=-1\n\
         offset.storage.partitions=2\n\
         status.storage.topic=connect-status\nstatus.storage.replication.factor=-1\n\
         status.storage.partitions=2\noffset.flush.interval.ms=500\n\
         scheduled.rebalance.max.delay.ms=0\n"
    )
}

pub(crate) fn connector(name: &str, class: &str, file: &Path) -> serde_json::Value {
    serde_json::json!({
        "name": name,
        "config": {
            "connector.class": format!("org.apache.kafka.connect.file.{class}Connector"),
            "tasks.max": "1",
            "file": file.display().to_string(),
            // A source names one topic, a sink a list of them.
            "topic": "lines",
            "topics": "lines",
        },
    })
}

pub(crate) fn create(rest: SocketAddr, connector: &serde_json::Value) {
    let mut connector = connector.clone();
    let is_source = connector["name"] == "source";
    let unused = if is_source { "topics" } else { "topic" };
    connector["config"].as_object_mut().unwrap().remove(unused);
    wait::until("a worker that takes a connector", BOUND, || {
        let (status, body) = call_rest(rest, Method::POST, "/connectors", &connector.to_string())?;
        match status {
            201 | 409 => (status == 201).then_some(()),
            500.. => None,
            _ => panic!("{status}: {body}"),
        }
    })
    .unwrap();
}

/// Returns the status and body of the response; none if the server does not respond yet.
fn call_rest(rest: SocketAddr, method: Method, path: &str, body: &str) -> Option<(u16, String)> {
    let client = probe::http_client(BOUND).expect("an HTTP client");
    let request = client.request(method, format!("http://{rest}{path}"));
    let request = request.header("content-type", "application/json");
    let response = request.body(body.to_owned()).send().ok()?;
    Some((response.status().as_u16(), response.text().ok()?))
}

//! The agent of chronik-chaos with a real server: it finds only the right process, and its faults end without it. The
//! faults that need hosts of their own are in `deploy/remote-faults.py` and `deploy/self-healing.py`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use chronik_local::{ChronikOptions, Cluster, process_exists, wait};
use serde_json::{Value, json};

use crate::support::{chaos, server, test_dir};

const BOUND: Duration = Duration::from_secs(120);

/// An agent whose tool is the test.
struct Agent {
    process: Child,
    requests: SyncSender<Value>,
    responses: Box<dyn Iterator<Item = String>>,
}

impl Agent {
    fn start() -> Agent {
        let mut process = Command::new(chaos())
            .arg("agent")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let mut input = process.stdin.take().unwrap();
        let (requests, unsent) = sync_channel::<Value>(1);
        thread::spawn(move || {
            loop {
                let request = match unsent.recv_timeout(Duration::from_secs(1)) {
                    Ok(request) => request,
                    Err(RecvTimeoutError::Timeout) => json!("heartbeat"),
                    Err(RecvTimeoutError::Disconnected) => return,
                };
                let _ = writeln!(input, "{request}");
            }
        });

        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let responses = Box::new(
            lines
                .map_while(Result::ok)
                .filter(|line| line != "\"heartbeat\""),
        );
        Agent {
            process,
            requests,
            responses,
        }
    }

    fn inject(&mut self, broker: &Value, action: Value, deadline: &str) -> String {
        let request =
            json!({ "inject": { "broker": broker, "action": action, "deadline": deadline } });
        self.requests.send(request).unwrap();
        self.responses.next().unwrap()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// One node. Its `start_cmd` creates a file, on which the test starts it.
struct Deployment {
    cluster: Cluster,
    broker: Value,
    start_request: PathBuf,
    inventory: PathBuf,
}

impl Deployment {
    fn start(dir: &Path) -> Deployment {
        let mut cluster = ChronikOptions::new(server(), dir).cluster(1).unwrap();
        cluster.start().unwrap();

        let identity = fs::read_to_string(cluster.node(1).data_dir().join("meta.toml")).unwrap();
        let cluster_id = identity
            .lines()
            .find_map(|line| line.strip_prefix("cluster_id = "))
            .unwrap();
        let start_request = dir.join("start");
        let start_cmd = format!("touch {}", start_request.display());
        let broker = json!({
            "cluster_id": cluster_id.trim_matches('"'),
            "node_id": 1,
            "port": cluster.node(1).kafka_address().port(),
            "supervisor": { "command": { "start_cmd": start_cmd } },
        });

        let inventory = dir.join("inventory.toml");
        let text = format!(
            "bootstrap = \"{}\"\nlocal.start_cmd = \"{start_cmd}\"\n",
            cluster.bootstrap()
        );
        fs::write(&inventory, text).unwrap();
        Deployment {
            cluster,
            broker,
            start_request,
            inventory,
        }
    }

    fn start_on_request(&mut self) {
        wait::until("start_cmd", BOUND, || {
            fs::remove_file(&self.start_request).ok()
        })
        .unwrap();
        let node = self.cluster.node_mut(1);
        assert!(!process_exists(node.pid().unwrap()));
        node.kill().unwrap();
        node.start().unwrap();
    }

    fn run_tool(&self, verb: &str) -> String {
        let output = Command::new(chaos())
            .args([verb, "--target"])
            .arg(&self.inventory)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[test]
fn only_the_named_broker_is_killed_and_it_starts_again_without_the_agent() {
    let dir = test_dir();
    let mut deployment = Deployment::start(dir.path());
    let mut agent = Agent::start();

    for (key, wrong) in [
        ("cluster_id", json!("no-such-cluster")),
        ("node_id", json!(2)),
        ("port", json!(1)),
        ("supervisor", json!("unknown")),
        (
            "supervisor",
            json!({ "command": { "start_cmd": "nohup /no/such/program &" } }),
        ),
        (
            "supervisor",
            json!({ "kubelet": { "pod_uid": "no-such-pod" } }),
        ),
    ] {
        let mut broker = deployment.broker.clone();
        broker[key] = wrong;
        let response = agent.inject(&broker, json!("kill"), "1h");
        assert!(response.starts_with("{\"failed\""), "{key}: {response}");
    }
    assert!(deployment.cluster.node_mut(1).is_running());

    assert_eq!(
        agent.inject(&deployment.broker, json!("kill"), "1h"),
        r#"{"injected":1}"#
    );
    drop(agent);
    deployment.start_on_request();

    deployment.run_tool("heal");
    assert!(
        deployment
            .run_tool("heal")
            .contains("nothing was left behind")
    );
    assert!(!deployment.start_request.exists());
    deployment.cluster.stop().unwrap();
}

#[test]
fn a_fault_ends_at_its_deadline_and_heal_frees_the_node_for_another_run() {
    let dir = test_dir();
    let mut deployment = Deployment::start(dir.path());
    let report = deployment.run_tool("doctor");
    assert!(report.contains("yes  kill, stop, restart"), "{report}");
    assert!(
        report.contains("no   partition, loss, delay: the broker has only a loopback address"),
        "{report}"
    );

    let mut agent = Agent::start();
    assert_eq!(
        agent.inject(&deployment.broker, json!("stop"), "1ms"),
        r#"{"injected":1}"#
    );
    deployment.start_on_request();
    let report = deployment.run_tool("doctor");
    assert!(
        report.contains("another run is using this node"),
        "{report}"
    );

    let report = deployment.run_tool("heal");
    assert!(report.contains("ended the agent of a run"), "{report}");
    assert!(
        report.contains("waiting for it to remove its topics"),
        "{report}"
    );
    assert!(!process_exists(agent.process.id()));
    assert!(deployment.run_tool("doctor").contains("yes  kill"));
    deployment.cluster.stop().unwrap();
}

#[test]
fn heal_uses_a_corrected_start_cmd() {
    let dir = test_dir();
    let mut deployment = Deployment::start(dir.path());
    let mut broker = deployment.broker.clone();
    broker["supervisor"] = json!({ "command": { "start_cmd": "false" } });
    let mut agent = Agent::start();
    assert_eq!(
        agent.inject(&broker, json!("kill"), "1h"),
        r#"{"injected":1}"#
    );

    let mut heal = Command::new(chaos())
        .args(["heal", "--target"])
        .arg(&deployment.inventory)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    deployment.start_on_request();
    assert!(heal.wait().unwrap().success());
    deployment.cluster.stop().unwrap();
}

/// A stopped process is what a host sees of a machine that has died: no heartbeat, no end of file, and no janitor.
#[test]
#[ignore = "full: a run, a restart, and the time that tells a dead run from a live one"]
fn heal_removes_the_topic_of_a_dead_run_whose_agent_is_still_there() {
    let dir = test_dir();
    let mut deployment = Deployment::start(dir.path());
    let scenario = "name = 'day'\nduration = '10m'\ncluster.partitions = 1\nworkload.rate = 10
        step = [{ at = '0s', fault = 'kill', target = 'one', for = '1ms' }]";
    fs::write(dir.path().join("day.toml"), scenario).unwrap();
    let mut tool = Command::new(chaos())
        .args([
            "run",
            "day.toml",
            "--target=inventory.toml",
            "--yes",
            "--allow-outage",
        ])
        .current_dir(dir.path())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    deployment.start_on_request();

    Command::new("kill")
        .args(["-STOP", &tool.id().to_string()])
        .status()
        .unwrap();
    let healed = Command::new(chaos())
        .args(["heal", "--yes", "--target"])
        .arg(&deployment.inventory)
        .output();
    let metadata = deployment.cluster.metadata(1, None);
    tool.kill().unwrap();
    // The pipe stays open until the janitor has ended too.
    tool.wait_with_output().unwrap();

    let healed = healed.unwrap();
    assert!(healed.status.success(), "{healed:?}");
    assert!(
        metadata.unwrap().partitions("chaos").is_empty(),
        "{healed:?}"
    );
    deployment.cluster.stop().unwrap();
}

#[test]
fn heal_resumes_a_cluster_in_which_no_broker_responds() {
    let dir = test_dir();
    let mut deployment = Deployment::start(dir.path());
    let mut agent = Agent::start();
    let pause = json!({ "pause": { "whole": true } });
    let response = agent.inject(&deployment.broker, pause, "1h");
    if response.contains("may not trace") {
        // Yama lets only root trace a process that is not its child.
        return;
    }
    assert_eq!(response, r#"{"injected":1}"#);

    let report = deployment.run_tool("heal");
    assert!(report.contains("ended the agent of a run"), "{report}");
    deployment.cluster.stop().unwrap();
}

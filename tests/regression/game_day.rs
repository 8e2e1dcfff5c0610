//! The safety rules of `chronik-chaos` on a cluster that it did not start. `deploy/game-day.py` has the long checks.

use std::fs;
use std::process::{Command, Stdio};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use chronik_local::{Security, probe, wait};
use chronik_security::certificate;
use chronik_security::jwt::TestSigner;
use serde_json::{Value, json};

use crate::support::ctl::{Ended, Three, command, create_on, run, run_within};
use crate::support::home::Home;
use crate::support::machine::can_inject_disk_faults;
use crate::support::records::{VIOLATION, assert_no_violation};
use crate::support::security::secured_broker;
use crate::support::{Broker, TestDir, chaos, test_dir};

/// A run has many phases with timeouts of their own, and may first have to install client libraries.
const RUN_BOUND: Duration = Duration::from_secs(600);

const USAGE: i32 = 2;
const REFUSED: i32 = 3;
const INCONCLUSIVE: i32 = 4;

const KILL_ONE: &str = "step = [{ at = '0s', fault = 'kill', target = 'one', for = '1s' }]";
/// A fault that needs no privileges and lasts until the run is aborted.
const LONG_STORM: &str =
    "step = [{ at = '0s', fault = 'storm', target = 'n1', for = '1h', with = { count = 1 } }]";

#[test]
fn nothing_happens_without_consent_or_beyond_what_the_cluster_tolerates() {
    let mut three = Three::with_topic("orders");
    write_inventory(&three.dir, &three.cluster.bootstrap(), "");
    let dir = &three.dir;

    expect(
        &run_scenario(dir, KILL_ONE, &[]),
        USAGE,
        "needs your consent",
    );
    expect(
        &run_scenario(dir, KILL_ONE, &["--dry-run", "--yes"]),
        0,
        "the loss of any 1 of 3 nodes",
    );
    expect(
        &run_scenario(dir, KILL_ONE, &["--yes", "--abort-if=true"]),
        REFUSED,
        "command succeeded",
    );

    expect(&run_tool(dir, &["compare", "healthy"]), USAGE, "--targets");

    let soak = run_tool(dir, &["run", "soak", "--duration=1m", "--out=runs"]);
    expect(&soak, USAGE, "needs your consent");
    assert!(
        !dir.path().join("runs/soak").exists(),
        "--resume would choose the refused soak"
    );

    let flood = run_scenario(
        dir,
        "workload.body_bytes = 100000",
        &["--dry-run", "--duration=20y"],
    );
    expect(&flood, REFUSED, "that a broker has free");

    let kill_two = KILL_ONE.replace("one", "majority");
    expect(
        &run_scenario(dir, &kill_two, &["--yes"]),
        REFUSED,
        "can stop the metadata quorum",
    );
    expect(
        &run_scenario(dir, &kill_two, &["--allow-outage", "--dry-run"]),
        0,
        "WILL STOP",
    );

    let then_wipe = KILL_ONE.replace("}]", "}, { at = '2s', fault = 'wipe', target = 'one' }]");
    expect(
        &run_scenario(dir, &then_wipe, &["--yes"]),
        REFUSED,
        "step wipe2",
    );

    write_inventory(
        dir,
        &three.cluster.bootstrap(),
        "node.2.start_cmd = '/no/such/program'",
    );
    expect(
        &run_scenario(dir, KILL_ONE, &["--dry-run"]),
        REFUSED,
        "/no/such/program does not exist",
    );

    create_on(&three, "fragile", &[3]);
    expect(
        &run_scenario(dir, KILL_ONE, &["--yes"]),
        REFUSED,
        "can stop fragile",
    );
    write_inventory(
        dir,
        &three.cluster.bootstrap(),
        "node.3 = { protect = true }",
    );
    expect(
        &run_scenario(dir, KILL_ONE, &["--dry-run"]),
        0,
        "Spares     n3",
    );

    three.cluster.node_mut(3).kill().unwrap();
    let forced = run_scenario(&three.dir, KILL_ONE, &["--yes", "--allow-outage"]);
    expect(&forced, REFUSED, "node 3 is down");

    assert!(three.cluster.node_mut(1).is_running() && three.cluster.node_mut(2).is_running());
    assert!(
        !three.dir.path().join("runs/day-1").exists(),
        "a run has begun"
    );
    assert_eq!(list_topics(&three), ["fragile", "orders"]);
}

#[test]
fn a_fault_without_an_effect_never_passes() {
    let three = Three::start();
    write_inventory(&three.dir, &three.cluster.bootstrap(), "");

    // The run has no consumer group, so no node is its coordinator. A local run would forgive a random fault for that.
    let random = "random = [{ from = '0s', every = '300ms', pick = [{ fault = 'kill', target = 'coordinator', for = '1ms' }] }]";
    expect(
        &run_scenario(&three.dir, random, &["--yes"]),
        INCONCLUSIVE,
        "had no proven effect",
    );
    three.finish();
}

#[test]
fn a_deployed_cluster_gets_the_whole_checker_and_is_left_as_it_was() {
    let three = Three::with_topic("orders");
    write_inventory(&three.dir, &three.cluster.bootstrap(), "");

    // Only root may trace a process that is not its child.
    let fault = if can_inject_disk_faults() {
        "pause"
    } else {
        "storm"
    };
    let steps = format!(
        "workload.transactions = {{ timeout_percent = 0 }}\nstep = [{{ at = '1s', fault = '{fault}', target = 'leader(0)', for = '500ms' }}]"
    );
    expect(
        &run_scenario(&three.dir, &steps, &["--yes"]),
        0,
        "Chronik's contract",
    );

    let result = fs::read(three.dir.path().join("runs/day-1/result.json")).unwrap();
    let result: Value = serde_json::from_slice(&result).unwrap();
    for name in [
        "replica-divergence",
        "offset-hole",
        "not-exactly-once",
        "healthy-but-unreadable",
    ] {
        let mut checks = result["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["name"] == name).unwrap();
        assert_eq!(check["status"], "held", "{check}");
    }

    assert_eq!(list_topics(&three), ["orders"]);
    let groups = three.run(&["group", "list"]);
    assert!(
        groups.code == 0 && !groups.stdout.contains("chaos"),
        "{groups:?}"
    );

    let replay = run_tool(&three.dir, &["replay", "runs/day-1", "--out=runs"]);
    expect(&replay, USAGE, "needs your consent");
    three.finish();
}

#[test]
fn a_run_aborts_on_request_and_when_another_node_fails() {
    let mut three = Three::start();
    write_inventory(&three.dir, &three.cluster.bootstrap(), "");
    let dir = &three.dir;

    // The schedule appears with the first fault.
    let flags = [
        "--yes",
        "--times=2",
        "--abort-if=test -e runs/day-1/schedule.jsonl",
    ];
    expect(
        &run_scenario(dir, LONG_STORM, &flags),
        INCONCLUSIVE,
        "aborted: the --abort-if command",
    );
    assert!(
        !dir.path().join("runs/day-1-2").exists(),
        "a run has followed the aborted one"
    );

    thread::scope(|scope| {
        let first = scope.spawn(|| run_scenario(dir, LONG_STORM, &["--yes"]));
        await_file(dir, "runs/day-1-2/schedule.jsonl", &first);
        expect(
            &run_scenario(dir, KILL_ONE, &["--dry-run"]),
            REFUSED,
            "another run may be in progress",
        );

        three.cluster.node_mut(3).kill().unwrap();
        expect(
            &first.join().unwrap(),
            INCONCLUSIVE,
            "aborted: node 3 is down",
        );
    });
    assert!(list_topics(&three).is_empty());
}

#[test]
fn a_topic_that_only_has_our_name_is_neither_used_nor_deleted() {
    let broker = Broker::start();
    assert_eq!(
        probe::create_topic(broker.kafka_endpoint(), "chaos-output", 1, 1).unwrap(),
        0
    );
    let dir = test_dir();
    write_inventory(&dir, &broker.bootstrap(), "");

    expect(
        &run_scenario(&dir, "", &["--yes"]),
        REFUSED,
        "`chaos-output` already exists",
    );
    expect(
        &run_tool(&dir, &["heal", "--yes"]),
        0,
        "kept the topic `chaos-output`",
    );
    let metadata = probe::metadata(broker.kafka_endpoint(), None).unwrap();
    assert_eq!(metadata.partitions("chaos-output").len(), 1);
    broker.finish();
}

#[test]
fn every_broker_must_belong_to_the_cluster() {
    let other = Broker::start();
    let misleading = Broker::start_with(&[("kafka.advertised", &other.bootstrap())]);
    let address = misleading.kafka_address();
    let dir = test_dir();

    write_inventory(&dir, &address.to_string(), "");
    expect(
        &run_scenario(&dir, "", &["--yes"]),
        REFUSED,
        "belongs to cluster",
    );
    write_inventory(&dir, &format!("{},{address}", other.bootstrap()), "");
    expect(
        &run_scenario(&dir, "", &["--yes"]),
        REFUSED,
        "different clusters",
    );
}

#[test]
#[ignore = "full: the gate waits ten seconds before it refuses"]
fn the_gate_refuses_while_a_node_is_in_maintenance() {
    let three = Three::with_topic("orders");
    write_inventory(&three.dir, &three.cluster.bootstrap(), "");

    expect(
        &three.run(&["node", "maintenance", "start", "3", "--yes"]),
        0,
        "",
    );
    expect(
        &run_scenario(&three.dir, KILL_ONE, &["--dry-run"]),
        REFUSED,
        "node 3 is in maintenance",
    );
    three.finish();
}

/// The user has exactly the ACLs that docs/game-day.md lists.
#[test]
#[ignore = "full: the gate waits ten seconds before it refuses"]
fn the_gate_refuses_if_acls_hide_a_topic() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    let address = broker.bootstrap();
    fs::write(home.path("password"), security.password().expose()).unwrap();
    let login = format!(
        "-b {address} --tls-ca {} --password-from file:password --sasl-user",
        security.ca().display()
    );
    for line in [
        "topic create secret",
        "user create chaos --password-file password",
        "acl create --allow chaos --operation describe,describe-configs --topic * --cluster",
        "acl create --allow chaos --operation all --topic chaos --group chaos --transactional-id chaos --prefixed",
    ] {
        home.succeed(&format!("{line} --yes {login} admin"));
    }
    let added = run(
        command(&home.dir)
            .current_dir(home.dir.path())
            .args(format!("context add staging {login} chaos").split(' ')),
        &home.dir,
    );
    expect(&added, 0, "");
    fs::write(home.path("inventory.toml"), "context = 'staging'").unwrap();

    let steps = format!(
        "workload.transactions = {{}}\n{}",
        LONG_STORM.replace("1h", "1s")
    );
    let flags = ["--yes", "--allow-outage"];
    expect(&run_scenario(&home.dir, &steps, &flags), 0, "PASS");

    home.succeed(&format!(
        "acl create --deny chaos --operation describe --topic secret --yes {login} admin"
    ));
    expect(
        &run_scenario(&home.dir, &steps, &flags),
        REFUSED,
        "ACLs hide secret",
    );
}

/// The second token has all rights on the Kafka port and none on the admin port, which shows which one is used there.
#[test]
fn the_admin_port_gets_a_renewed_token_and_its_refusal_aborts_the_run() {
    let home = Home::new();
    let signer = TestSigner::new("key");
    fs::write(home.path("jwks"), signer.jwks()).unwrap();
    let (broker, security) = secured_broker(|options| {
        options
            .with("kafka.mechanisms", "SCRAM-SHA-256,OAUTHBEARER")
            .with("oauth.jwks", &home.path("jwks").to_string_lossy())
            .with("oauth.issuer", "issuer")
            .with("oauth.audience", "chronik")
    });
    let write_token = |user: &str| {
        let claims = json!({ "iss": "issuer", "aud": "chronik", "sub": user, "exp": certificate::now() + 3600 });
        fs::write(home.path("token.new"), signer.sign(&claims)).unwrap();
        fs::rename(home.path("token.new"), home.path("token")).unwrap();
    };

    write_token(Security::ADMIN);
    home.succeed(&format!(
        "context add staging -b {} --tls-ca {} --token-from file:token",
        broker.bootstrap(),
        security.ca().display()
    ));
    home.succeed("acl create --allow chaos --operation all --topic * --group * --cluster --yes");
    fs::write(home.path("inventory.toml"), "context = 'staging'").unwrap();

    let dir = &home.dir;
    let storms = "random = [{ from = '0s', every = '3s', pick = [{ fault = 'storm', target = 'one', for = '2s', with = { count = 1 } }] }]";
    thread::scope(|scope| {
        let running = scope
            .spawn(|| run_scenario(dir, storms, &["--yes", "--allow-outage", "--duration=1m"]));
        await_file(dir, "runs/day-1/history.jsonl", &running);
        write_token("chaos");
        expect(
            &running.join().unwrap(),
            INCONCLUSIVE,
            "aborted: the admin API no longer accepts this user",
        );
    });
}

#[test]
#[ignore = "full: installs librdkafka and kafka-python"]
fn other_client_libraries_do_not_follow_an_address_into_another_cluster() {
    let mut broker = Broker::start();
    let address = broker.bootstrap();
    let dir = test_dir();
    write_inventory(&dir, &address, "");

    let workload = "workload.black_box = ['librdkafka', 'kafka-python']";
    thread::scope(|scope| {
        let running = scope.spawn(|| run_scenario(&dir, workload, &["--yes", "--duration=5m"]));
        await_file(&dir, "runs/day-1/history.jsonl", &running);

        broker.kill().unwrap();
        // Without its data, the node founds a new cluster.
        let kept = broker.dir().join("kept");
        fs::rename(broker.data_dir(), &kept).unwrap();
        broker.start().unwrap();
        wait::until("the abort", RUN_BOUND, || {
            let history = fs::read_to_string(dir.path().join("runs/day-1/history.jsonl")).unwrap();
            history.contains("belongs to cluster").then_some(())
        })
        .unwrap();
        let metadata = probe::metadata(broker.kafka_endpoint(), None).unwrap();
        assert!(metadata.partitions("chaos").is_empty());

        broker.kill().unwrap();
        fs::remove_dir_all(broker.data_dir()).unwrap();
        fs::rename(&kept, broker.data_dir()).unwrap();
        broker.start().unwrap();
        expect(
            &running.join().unwrap(),
            INCONCLUSIVE,
            "ended the producer with librdkafka",
        );
    });
}

fn await_file(dir: &TestDir, name: &str, running: &ScopedJoinHandle<'_, Ended>) {
    let path = dir.path().join(name);
    wait::until("the run's file", RUN_BOUND, || {
        (path.exists() || running.is_finished()).then_some(())
    })
    .unwrap();
}

/// The nodes belong to the test, so no fault that would need the `start_cmd` may ever get through.
fn write_inventory(dir: &TestDir, bootstrap: &str, more: &str) {
    let text = format!("bootstrap = '{bootstrap}'\nlocal = {{ start_cmd = 'false' }}\n{more}\n");
    fs::write(dir.path().join("inventory.toml"), text).unwrap();
}

fn run_scenario(dir: &TestDir, steps: &str, flags: &[&str]) -> Ended {
    let common =
        "name = 'day'\nseed = 1\nduration = '2s'\ncluster.partitions = 1\nworkload.rate = 10";
    let limits = "expect = { acked_min = 1, all_steps = true, recover_max = '3m' }";
    fs::write(
        dir.path().join("day.toml"),
        format!("{common}\n{steps}\n{limits}\n"),
    )
    .unwrap();

    let mut arguments = vec!["run", "day.toml", "--out=runs"];
    arguments.extend_from_slice(flags);
    run_tool(dir, &arguments)
}

fn run_tool(dir: &TestDir, arguments: &[&str]) -> Ended {
    let mut tool = Command::new(chaos());
    tool.args(arguments).arg("--target=inventory.toml");
    tool.current_dir(dir.path()).stdin(Stdio::null());
    tool.env("HOME", dir.path()).env_remove("XDG_CONFIG_HOME");
    run_within(&mut tool, dir, RUN_BOUND)
}

#[track_caller]
fn expect(ended: &Ended, code: i32, text: &str) {
    let printed = format!("{}{}", ended.stderr, ended.stdout);
    if code != VIOLATION {
        assert_no_violation(Some(ended.code), &printed);
    }
    assert!(
        ended.code == code && printed.contains(text),
        "exit code {}:\n{printed}",
        ended.code
    );
}

/// Without the internal ones.
fn list_topics(three: &Three) -> Vec<String> {
    let topics = three.cluster.metadata(1, None).unwrap().topics.into_iter();
    let mut names: Vec<String> = topics
        .map(|topic| topic.name)
        .filter(|name| !name.starts_with("__"))
        .collect();
    names.sort();
    names
}

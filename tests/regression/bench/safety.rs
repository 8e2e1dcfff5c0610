//! The tool leaves a cluster as it found it, and refuses what would harm it.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use chronik_client::{Connection, create_topic, metadata};
use chronik_local::contender::Kind;
use chronik_local::{Security, wait};
use chronik_security::certificate::{self, write_private};
use chronik_security::credentials::Connector;
use chronik_security::jwt::TestSigner;
use kafka_protocol::messages::ListGroupsRequest;
use rustix::process::Signal;
use serde_json::json;

use super::cluster::TestCluster;
use super::{INTERRUPTED, USAGE};
use crate::support::bench_load::{Load, run_expecting};
use crate::support::ctl::Three;
use crate::support::disks::SmallDisk;
use crate::support::security::secured_broker;
use crate::support::topics::delete_topic;
use crate::support::{Broker, bench, drive, test_dir, tolerant_options};

const TIMEOUT: Duration = Duration::from_secs(120);
const COULD_NOT_RUN: i32 = 3;
const SHORT: &str = "--partitions 1 --rate 100 --warmup 0s --messages 5";
/// An endless load whose consumer commits offsets, with the group id of an application in its properties.
const COMMITTING: &str = "--mode e2e --partitions 1 --rate 50 --warmup 0s --duration 1h -X group.id=billing \
                          -X enable.auto.commit=true -X auto.commit.interval.ms=100";

#[test]
fn a_run_removes_its_topics_and_groups_however_it_ends() {
    let cluster = TestCluster::start();

    let mut stopped = cluster.load(COMMITTING);
    await_group(&cluster, &stopped);
    assert!(!list_groups(&cluster).contains("billing"));
    stopped.signal(Signal::TERM);
    stopped.end();
    assert_nothing_is_left(&cluster, &stopped);

    // The first topic is created before the second one is refused.
    let mut failed = cluster.load("--topics 2 --partitions 1 --topic-config 1:retention.ms=soon");
    assert_eq!(failed.end(), COULD_NOT_RUN, "{}", failed.log());
    assert_nothing_is_left(&cluster, &failed);

    let mut finished = cluster.load(SHORT);
    finished.end();
    assert_eq!(finished.result()["complete"], true);
    assert_nothing_is_left(&cluster, &finished);
    cluster.finish();
}

#[test]
fn clean_removes_what_a_killed_run_left_and_nothing_else() {
    check_clean(TestCluster::start());
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn clean_and_the_disk_guard_work_on_kafka() {
    let cluster = TestCluster::start_kind(Kind::Kafka);
    check_disk_guard(&cluster);
    check_clean(cluster);
}

fn check_clean(cluster: TestCluster) {
    let mut kept = cluster.load(&format!("{SHORT} --keep"));
    kept.end();
    let kept_topic = list_topics(&cluster).pop_first().expect("a kept topic");
    let log = kept.log();
    let last_line = log.lines().last().unwrap();
    assert!(
        last_line.starts_with(&format!("kept topic {kept_topic}: ")),
        "{log}"
    );

    let mut load = cluster.load(COMMITTING);
    await_group(&cluster, &load);
    let mut temporary = list_topics(&cluster);
    temporary.remove(&kept_topic);
    let copy = format!("{}-copy", temporary.first().unwrap());
    for name in [
        "chronik-bench-canary",
        "chronik-bench-0123456789abcdef",
        &copy,
    ] {
        let connection = &mut connect_to_all(&cluster)[0];
        create_topic(connection, name, 1, 1, &[], TIMEOUT).unwrap();
        wait::until("the topic", TIMEOUT, || list_topics(&cluster).take(name)).unwrap();
    }
    let all = list_topics(&cluster);

    // It returns as soon as it has seen that the run is alive.
    let text = clean(&cluster, "--yes --idle 2m", 0);
    assert!(text.contains("it is alive"), "{text}");
    assert_eq!(list_topics(&cluster), all);

    // The run counts as alive until the broker has processed its last requests.
    load.kill();
    wait::until("the run to count as dead", TIMEOUT, || {
        clean(&cluster, "--yes --idle 3s", 0).find("cleaned up")
    })
    .unwrap();
    assert_eq!(list_topics(&cluster), &all - &temporary);
    assert_eq!(list_groups(&cluster), BTreeSet::new());
    cluster.finish();
}

#[test]
#[ignore = "full: waits for idle runs three times"]
fn clean_deletes_a_kept_topic_only_with_consent() {
    let cluster = TestCluster::start();
    let mut kept = cluster.load(&format!("{SHORT} --keep"));
    kept.end();

    clean(&cluster, "--kept --idle 3s", USAGE);
    let text = clean(&cluster, "--kept --idle 3s --dry-run --yes", 0);
    assert!(text.contains("B on all replicas"), "{text}");
    assert_eq!(list_topics(&cluster).len(), 1);

    clean(&cluster, "--kept --idle 3s --yes", 0);
    assert_nothing_is_left(&cluster, &kept);
    cluster.finish();
}

#[test]
#[ignore = "full: runs every kind of load"]
fn no_command_leaves_anything_behind() {
    let cluster = TestCluster::start();
    let agent = Load::subcommand(cluster.dir(), "agent --listen 127.0.0.1:0");
    let address = wait::until("an agent", TIMEOUT, || {
        let log = agent.log();
        let (line, _) = log.split_once('\n')?;
        Some(line.strip_prefix("listening on ")?.to_owned())
    })
    .unwrap();
    let suite = cluster.dir().join("suite.toml");
    let definition = format!(
        "name = 's'\nabout = ''\nrounds = 2\nworkloads = [{{ name = 'write', arguments = '--topic orders {SHORT}' }}, \
         {{ name = 'read', arguments = '--topic orders --mode consume' }}]"
    );
    fs::write(&suite, definition).unwrap();

    let brief = "--partitions 1 --concurrency 1 --warmup 0s --duration 2s";
    let target = format!("-b {} --min-free-disk 0", cluster.bootstrap());
    for line in [
        format!("suite {}", suite.display()),
        format!("--mode backlog --backlog 100k --rate 50 {brief}"),
        format!("--mode metadata {brief}"),
        format!("--mode connect --rate 10 {brief} --agents {address}"),
        format!("--mode e2e --rate 50 --topics 2 {brief} --agents {address}"),
    ] {
        let mut load = Load::subcommand(cluster.dir(), &format!("{line} {target}"));
        load.end();
        assert!(!load.log().contains("error:"), "{line}: {}", load.log());
        assert_nothing_is_left(&cluster, &load);
    }

    let line = format!("find-max {target} --slo errors=0 --start 50 --step 10m");
    let mut search = Load::subcommand(cluster.dir(), &line);
    wait::until("the first step", TIMEOUT, || search.dir()).unwrap();
    search.signal(Signal::INT);
    assert_eq!(
        search.end_without_violation(),
        INTERRUPTED,
        "{}",
        search.log()
    );
    assert_nothing_is_left(&cluster, &search);
    cluster.finish();
}

#[test]
fn a_full_disk_and_a_large_load_are_refused() {
    let cluster = TestCluster::start();
    check_disk_guard(&cluster);

    // This spelling leads to loopback, but the tool takes it for a host name.
    let remote = cluster.bootstrap().replace("127.0.0.1", "127.1");
    let suite = cluster.dir().join("suite.toml");
    let definition = "name = 's'\nabout = ''\nworkloads = [\
                      { name = 'first', arguments = '--rate 1 --partitions 60' }, \
                      { name = 'second', arguments = '--rate 1 --partitions 60' }]";
    fs::write(&suite, definition).unwrap();

    for command in [
        "run",
        "run --rate 1 --topics 40",
        "run --rate 100 --duration 1d",
        "run --rate 100 --repeat 1000",
        "find-max --slo errors=0",
        "suite builtin:smoke",
        &format!("suite {}", suite.display()),
    ] {
        let mut refused = Load::subcommand(
            cluster.dir(),
            &format!("{command} -b {remote} --min-free-disk 0"),
        );
        assert_eq!(refused.end(), USAGE, "{}", refused.log());
        assert!(refused.log().contains("add --yes"), "{}", refused.log());
        assert_nothing_is_left(&cluster, &refused);
    }

    for arguments in [SHORT, "--yes --partitions 1 --warmup 0s --duration 100ms"] {
        let mut allowed = Load::start(cluster.dir(), &remote, arguments);
        allowed.end();
        assert_eq!(allowed.result()["complete"], true);
    }
    cluster.finish();
}

#[test]
#[ignore = "full: fills a small disk"]
fn a_load_stops_before_the_disk_is_full() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("wal.segment_size", "8MiB");
    let mut cluster = options.cluster(1).unwrap();
    let _disk = SmallDisk::mount(cluster.node(1).data_dir(), 256);
    cluster.start().unwrap();

    let bootstrap = cluster.bootstrap();
    let line = format!("-b {bootstrap} --rate 8MB --message-size 100k --duration 1h");
    let mut load = Load::subcommand(dir.path(), &line);
    assert_eq!(load.end(), COULD_NOT_RUN, "{}", load.log());
    assert!(load.log().contains("the limit is 15 %"), "{}", load.log());
    assert_eq!(load.result()["complete"], false);

    let text = run_expecting(&["clean", "-b", &bootstrap], 0);
    assert!(text.contains("nothing to delete"), "{text}");
    cluster.stop().unwrap();
}

#[test]
#[ignore = "full: runs four loads"]
fn consent_is_for_one_load_and_never_for_replacing_records() {
    let cluster = TestCluster::start();
    let record = cluster.dir().join("record");
    fs::write(&record, "alice:real\n").unwrap();
    for policy in ["delete", "compact"] {
        let connection = &mut connect_to_all(&cluster)[0];
        create_topic(
            connection,
            policy,
            1,
            1,
            &[("cleanup.policy", policy.to_owned())],
            TIMEOUT,
        )
        .unwrap();
        let mut kcat = Command::new("kcat");
        kcat.args(["-b", &cluster.bootstrap(), "-P", "-K:", "-t", policy, "-l"]);
        drive("kcat", kcat.arg(&record));
    }

    let load = "--key seq --rate 100 --warmup 0s --messages 50";
    let mut allowed = cluster.load(&format!("{load} -t delete --write-to-existing delete"));
    allowed.end();
    assert_eq!(allowed.result()["complete"], true);

    for (flags, reason) in [
        ("-t delete", "offset 0"),
        ("-t compact", "offset 0"),
        ("-t compact --write-to-existing compact", "is compacted"),
    ] {
        let mut refused = cluster.load(&format!("{load} {flags}"));
        assert_eq!(refused.end(), USAGE, "{}", refused.log());
        assert!(refused.log().contains(reason), "{}", refused.log());
    }
    cluster.finish();
}

#[test]
#[ignore = "full: waits for records that cannot be delivered"]
fn a_load_stops_when_its_named_topic_is_deleted() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(1).unwrap();
    cluster.start().unwrap();
    let arguments = "-t orders --partitions 1 --rate 10 --warmup 0s --duration 1h";
    let mut load = Load::start(dir.path(), &cluster.bootstrap(), arguments);
    load.await_window();

    delete_topic(cluster.node(1), "orders");
    assert_ne!(load.end(), 0);
    assert!(
        load.log().contains("topic orders was deleted"),
        "{}",
        load.log()
    );
    cluster.stop().unwrap();
}

#[test]
#[ignore = "full: waits for a failover"]
fn a_run_cleans_up_although_the_controller_hangs() {
    let three = Three::start();
    let cluster = &three.cluster;
    let mut load = Load::start(three.dir.path(), &cluster.bootstrap(), COMMITTING);
    load.await_window();

    let metadata = cluster
        .await_metadata(1, "a controller", |metadata| metadata.controller.is_some())
        .unwrap();
    let controller = cluster.node(metadata.controller.unwrap().try_into().unwrap());
    load.signal(Signal::TERM);
    wait::until("the summary", TIMEOUT, || load.log().find("run e2e:")).unwrap();
    controller.pause().unwrap();

    load.end();
    controller.resume().unwrap();
    assert!(!load.log().contains("may be left"), "{}", load.log());
}

#[test]
fn a_suite_stays_in_its_own_directories() {
    let dir = test_dir();
    let foreign = dir.path().join("broker-0");
    fs::create_dir(&foreign).unwrap();
    let suite = dir.path().join("suite.toml");
    let definition = "name = 's/../escaped'\nabout = ''\ntargets = [{ name = 'broker', kind = 'chronik' }]\n\
                      workloads = [{ name = 'write', arguments = '--messages 1' }]";
    fs::write(&suite, definition).unwrap();

    let line = format!("suite {} --data {}", suite.display(), dir.path().display());
    let mut refused = Load::subcommand(dir.path(), &line);
    assert_eq!(refused.end(), USAGE, "{}", refused.log());
    assert!(
        refused.log().contains("is not from a suite"),
        "{}",
        refused.log()
    );
    assert!(foreign.exists());
    assert!(!refused.out().join("escaped").exists());
}

fn check_disk_guard(cluster: &TestCluster) {
    let line = format!(
        "-b {} --rate 10 --duration 1h --min-free-disk 100",
        cluster.bootstrap()
    );
    let mut refused = Load::subcommand(cluster.dir(), &line);
    assert_eq!(refused.end(), COULD_NOT_RUN, "{}", refused.log());
    assert!(
        refused.log().contains("of its disk free"),
        "{}",
        refused.log()
    );
    assert_nothing_is_left(cluster, &refused);
}

#[test]
fn an_advertised_broker_of_another_cluster_is_refused() {
    let other = Broker::start();
    let broker = Broker::start_with(&[("kafka.advertised", &other.bootstrap())]);
    let home = test_dir();
    let contexts = format!(
        "[contexts.staging]\nbootstrap = ['{}']\n",
        broker.bootstrap()
    );
    fs::create_dir(home.path().join("chronik")).unwrap();
    fs::write(home.path().join("chronik/config.toml"), contexts).unwrap();

    for command in ["run", "clean", "doctor", "verify t", "suite smoke", "agent"] {
        let output = Command::new(bench())
            .args(command.split(' '))
            .args(["-c", "staging"])
            .env("XDG_CONFIG_HOME", home.path())
            .current_dir(home.path())
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("advertised broker"), "{command}: {error}");
        assert_eq!(output.status.code(), Some(USAGE));
    }
    broker.finish();
    other.finish();
}

#[test]
fn a_running_load_logs_in_with_a_replaced_token() {
    let dir = test_dir();
    let signer = TestSigner::new("key");
    let jwks = dir.path().join("jwks");
    fs::write(&jwks, signer.jwks()).unwrap();
    let (mut broker, security) = secured_broker(|options| {
        options
            .with("kafka.mechanisms", "SCRAM-SHA-256,OAUTHBEARER")
            .with("oauth.jwks", &jwks.to_string_lossy())
            .with("oauth.issuer", "issuer")
            .with("oauth.audience", "chronik")
    });
    let token = dir.path().join("token");
    let issue_token = |signer: &TestSigner| {
        let expiry = certificate::now() + 3600;
        let claims =
            json!({ "iss": "issuer", "aud": "chronik", "sub": Security::ADMIN, "exp": expiry });
        write_private(&token, &signer.sign(&claims).into()).unwrap();
    };
    issue_token(&signer);

    let arguments = format!(
        "--mode e2e --partitions 1 --rate 50 --warmup 0s --duration 1h --token-from file:{} -X ssl.ca.location={} \
         -X reconnect.backoff.max.ms=1000",
        token.display(),
        security.ca().display()
    );
    let mut load = Load::start(dir.path(), &broker.bootstrap(), &arguments);
    await_consumption(&load, 0);

    // After the restart the broker trusts only the new key, so every client needs the new token.
    let signer = TestSigner::new("next");
    broker.kill().unwrap();
    fs::write(&jwks, signer.jwks()).unwrap();
    issue_token(&signer);
    let seconds = load.read("intervals.ndjson").lines().count();
    broker.kill_and_restart();
    await_consumption(&load, seconds + 2);

    load.signal(Signal::INT);
    load.end();
    assert!(!load.log().contains("may be left"), "{}", load.log());
    let secret = fs::read_to_string(&token).unwrap();
    assert!(!load.read("result.json").contains(secret.trim()));
    broker.finish();
}

/// Waits for a second, after the given ones, in which records were consumed.
fn await_consumption(load: &Load, skipped_seconds: usize) {
    wait::until("consumed records", TIMEOUT, || {
        let rows = fs::read_to_string(load.dir()?.join("intervals.ndjson")).ok()?;
        rows.lines()
            .skip(skipped_seconds)
            .filter_map(|row| serde_json::from_str::<serde_json::Value>(row).ok())
            .find(|row| row["consumed"].as_u64() > Some(0))
    })
    .unwrap_or_else(|late| panic!("{late}; {}", load.log()));
}

fn clean(cluster: &TestCluster, flags: &str, code: i32) -> String {
    let line = format!("clean -b {} {flags}", cluster.bootstrap());
    run_expecting(&Vec::from_iter(line.split(' ')), code)
}

fn await_group(cluster: &TestCluster, load: &Load) {
    wait::until("a group", TIMEOUT, || list_groups(cluster).pop_first())
        .unwrap_or_else(|late| panic!("{late}; {}", load.log()));
}

fn assert_nothing_is_left(cluster: &TestCluster, load: &Load) {
    assert_eq!(list_topics(cluster), BTreeSet::new(), "{}", load.log());
    assert_eq!(list_groups(cluster), BTreeSet::new(), "{}", load.log());
}

/// Leaves out the broker's internal topics.
fn list_topics(cluster: &TestCluster) -> BTreeSet<String> {
    let found = metadata(&mut connect_to_all(cluster)[0], None, TIMEOUT).unwrap();
    let names = found.topics.into_iter().map(|topic| topic.name);
    names.filter(|name| !name.starts_with("__")).collect()
}

fn list_groups(cluster: &TestCluster) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for mut connection in connect_to_all(cluster) {
        let response = connection
            .call(4, &ListGroupsRequest::default(), TIMEOUT)
            .unwrap();
        names.extend(
            response
                .groups
                .iter()
                .map(|group| group.group_id.to_string()),
        );
    }
    names
}

fn connect_to_all(cluster: &TestCluster) -> Vec<Connection> {
    cluster
        .bootstrap()
        .split(',')
        .map(|address| {
            Connection::open_with(address, "test", TIMEOUT, &Connector::default())
                .expect("a connection")
        })
        .collect()
}

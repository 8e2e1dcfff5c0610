//! Without faults no client notices the proxy, and none learns a broker's own address, even while leaders move.

use std::net::SocketAddr;
use std::process::Command;
use std::thread;

use chronik_client::topic_name;
use chronik_local::{probe, wait};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{ElectLeadersRequest, ListGroupsRequest};

use super::harness::{BOUND, Brokers};
use super::ledger::{CLIENTS, PARTITIONS, is_balanced, last_progress};
use crate::support::program::Program;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::{JAVA_CLIENTS, java, python};

/// What `confine.py` prints when its command connects to a broker.
const BLOCKED: &str = "blocked a connection";

#[test]
#[ignore = "full: needs Go and user namespaces"]
fn no_client_notices_or_escapes_the_proxy_on_chronik() {
    check_confined_clients(&Brokers::chronik(3));
}

#[test]
#[ignore = "full: needs three brokers of Apache Kafka, Go and user namespaces"]
fn no_client_notices_or_escapes_the_proxy_on_kafka() {
    check_confined_clients(&Brokers::kafka(3));
}

#[test]
#[ignore = "full: repeats the tests of the client libraries through the proxy"]
fn every_codec_and_admin_request_passes_through() {
    let brokers = Brokers::chronik(1);
    let drivers = [
        ("java", java(JAVA_CLIENTS[1], "Driver")),
        ("librdkafka", python("drive_confluent.py")),
        ("kafka-python", python("drive_kafka_python.py")),
    ];

    for (name, mut driver) in drivers {
        driver.args(["{bootstrap}", "3000"]);
        let proxy = brokers.start_proxy(name, &["--wait-for-exit"], Some(&driver));
        let verdict = proxy.await_verdict();
        verdict.assert_records_intact();
        assert_eq!(verdict.code, 0, "{}", verdict.describe());

        // The drivers try every setting of `acks`. The seek of the Java driver beyond the end of a log skips nothing.
        let is_expected = verdict
            .findings()
            .iter()
            .all(|finding| *finding == "weak-acks");
        assert!(is_expected, "{}", verdict.describe());
    }
}

fn check_confined_clients(brokers: &Brokers) {
    let mut proxy = brokers.start_proxy("proxy", &[], None);
    let address = proxy.await_address();
    check_that_brokers_are_blocked(brokers, address);

    let mut rounds = 0;
    for mode in ["idempotent", "transactional"] {
        rounds += run_while_leaders_move(brokers, address, mode);
    }

    let verdict = proxy.stop();
    verdict.assert_records_intact();
    assert!(verdict.is_clean(), "{}", verdict.output);
    // The proxy also counts the records of aborted transactions.
    let observed = verdict.result["traffic"]["stored_records"]
        .as_u64()
        .unwrap();
    let written = rounds * u64::try_from(PARTITIONS).unwrap();
    assert!(
        observed >= written,
        "the proxy saw {observed} of {written} records"
    );
}

/// The control: a client that does know the brokers' addresses is noticed, and does not reach them.
fn check_that_brokers_are_blocked(brokers: &Brokers, proxy: SocketAddr) {
    brokers.create_topic("control", PARTITIONS);

    for client in CLIENTS.iter().filter(|client| client.protocol == "classic") {
        let command = client.command(&brokers.cluster.bootstrap(), "control", "idempotent");
        let program = start_confined(brokers, proxy, &client.name("control"), &command);
        wait::until("a blocked connection", BOUND, || {
            program.output().find(BLOCKED)
        })
        .unwrap();
        assert_eq!(last_progress(&program.output()).read, 0);
    }
}

/// Returns how many rounds all clients have written together.
fn run_while_leaders_move(brokers: &Brokers, proxy: SocketAddr, mode: &str) -> u64 {
    for client in CLIENTS {
        brokers.create_topic(&client.name(mode), PARTITIONS);
    }
    let mut programs = CLIENTS.map(|client| {
        let name = client.name(mode);
        let command = client.command(&proxy.to_string(), &name, mode);
        start_confined(brokers, proxy, &name, &command)
    });
    await_new_rounds(&mut programs);
    check_group_protocols(brokers, mode);

    // The former leader names the address of the new one in its Produce and Fetch responses.
    for replicas in [[2, 3, 1], [3, 1, 2]] {
        thread::scope(|scope| {
            for client in CLIENTS {
                scope.spawn(move || move_leaders(brokers, &client.name(mode), &replicas));
            }
        });
        await_new_rounds(&mut programs);
    }

    let mut rounds = 0;
    for mut program in programs {
        program.request_stop().unwrap();
        // The application exits only when it has read all that it has written.
        let exited = program.await_exit(BOUND);
        let output = program.output();
        assert_records!(exited.is_ok(), "{exited:?}\n{output}");
        assert!(is_balanced(&output), "{output}");
        assert!(!output.contains(BLOCKED), "{output}");
        rounds += last_progress(&output).written;
    }
    rounds
}

/// Starts a command in a network namespace from which only the proxy's ports can be reached.
fn start_confined(brokers: &Brokers, proxy: SocketAddr, name: &str, command: &Command) -> Program {
    let metadata = wait::until("the proxy to list every broker", BOUND, || {
        let metadata = probe::metadata(proxy, None).ok();
        metadata.filter(|metadata| metadata.brokers.len() == brokers.cluster.ids().len())
    });
    let mut open = vec![proxy.to_string()];
    for broker in metadata.unwrap().brokers {
        open.push(format!("{}:{}", broker.host, broker.port));
    }

    let mut confined = python("confine.py");
    confined.args([open.join(","), brokers.cluster.bootstrap()]);
    confined.arg(command.get_program()).args(command.get_args());
    Program::start(name, &confined, brokers.dir.path())
}

/// Waits until every client has read records that it wrote after this call began.
fn await_new_rounds(programs: &mut [Program]) {
    let goals: Vec<u64> = programs
        .iter()
        .map(|program| last_progress(&program.output()).written + 3)
        .collect();

    for (program, goal) in programs.iter_mut().zip(goals) {
        let reached = wait::until("a client to read new records", BOUND, || {
            let output = program.output();
            assert!(!output.contains(BLOCKED), "{output}");
            assert_eq!(program.exit_status(), None, "{output}");
            if last_progress(&output).read >= goal {
                Some(())
            } else {
                None
            }
        });
        reached.unwrap();
    }
}

/// A client may fall back to the classic protocol silently if the proxy hides an API version from it.
fn check_group_protocols(brokers: &Brokers, mode: &str) {
    let mut groups = Vec::new();
    for id in brokers.cluster.ids() {
        let response = brokers.connect(id).call(5, &ListGroupsRequest::default());
        groups.extend(response.groups);
    }

    for client in CLIENTS {
        let name = client.name(mode);
        let group = groups.iter().find(|group| group.group_id.as_str() == name);
        let protocol = group.map(|group| group.group_type.to_lowercase());
        assert_eq!(protocol.as_deref(), Some(client.protocol), "{name}");
    }
}

/// Makes the first of `replicas` the leader of every partition of the topic.
fn move_leaders(brokers: &Brokers, topic: &str, replicas: &[usize]) {
    let partitions: Vec<i32> = (0..PARTITIONS).collect();
    reassign_of(&brokers.cluster, topic, 1, &partitions, replicas);
    await_settled(&brokers.cluster, 1);

    let selection = TopicPartitions::default()
        .with_topic(topic_name(topic))
        .with_partitions(partitions);
    let election = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![selection]))
        .with_timeout_ms(30_000);
    let leader = i32::try_from(replicas[0]).unwrap();
    let mut wire = brokers.connect(1);

    // An election is refused for as long as the preferred replica lags.
    let moved = wait::until("the leaders to move", BOUND, || {
        wire.call(2, &election);
        let metadata = brokers.cluster.metadata(1, Some(&[topic]));
        metadata.filter(|metadata| {
            let mut partitions = metadata.partitions(topic).iter();
            partitions.all(|partition| partition.leader == Some(leader))
        })
    });
    moved.unwrap();
}

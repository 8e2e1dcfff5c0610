//! Named Kafka listeners, their addresses and limits, and TLS on them.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use chronik_client::{ClientError, Metadata, metadata_request, requests};
use chronik_local::probe::{self, Endpoint};
use chronik_local::{Listeners, Node, wait};
use chronik_security::certificate::{
    Authority, Description, Validity, write_private, write_public,
};
use chronik_security::credentials::{Connector, Credentials};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeConfigsRequest, DescribeQuorumRequest, FindCoordinatorRequest,
    ProduceRequest,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::batches::batch;
use crate::support::frames::{framed, request};
use crate::support::partitions::try_produce;
use crate::support::security::{
    TIMEOUT, fetch_request, is_served, log_in, secured_broker, secured_options,
};
use crate::support::topics::try_create;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, test_dir, tolerant_options};

const LEADER_NOT_AVAILABLE: i16 = 5;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const LISTENER_NOT_FOUND: i16 = 72;

#[test]
fn clients_get_the_addresses_of_the_listener_that_they_asked() {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with_listener("outside", "plaintext")
        .with_numbered("listener.outside.advertised", "outside.example:900");
    let mut cluster = options.cluster(3).unwrap();
    // As in a rolling restart that has added a listener to one node so far.
    let partial = Listeners::free().unwrap().kafka;
    cluster
        .node_mut(1)
        .set("listener.partial.listen", &partial.to_string());
    cluster.start().unwrap();
    let outside = |id| cluster.node(id).listener("outside");
    let mut wire = Wire::connect_to(outside(1));
    assert_eq!(
        (
            try_create(&mut wire, "three", 3),
            try_create(&mut wire, "one", 1)
        ),
        (0, 0)
    );
    let is_complete = |metadata: &Metadata| {
        let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        metadata.brokers.len() == 3 && partitions.all(|partition| partition.leader.is_some())
    };
    let metadata = wait::until("all leaders", TIMEOUT, || {
        probe::metadata(outside(1), None).ok().filter(is_complete)
    });
    let assert_outside =
        |id: i32, host: &str, port: i32| assert_eq!((host, port), ("outside.example", 9000 + id));
    for broker in metadata.unwrap().brokers {
        assert_outside(broker.id, &broker.host, broker.port);
    }
    for broker in cluster.metadata(1, None).unwrap().brokers {
        assert_eq!(
            broker.endpoint(),
            cluster.node(broker.id as usize).bootstrap()
        );
    }
    let described = wire.call(0, &DescribeClusterRequest::default()).brokers;
    assert_eq!(described.len(), 3);
    for broker in described {
        assert_outside(broker.broker_id.0, &broker.host, broker.port);
    }
    let quorum = wait::until("the quorum", TIMEOUT, || {
        wire.call(2, &DescribeQuorumRequest::default()).nodes.pop()
    })
    .unwrap();
    assert_outside(
        quorum.node_id.0,
        &quorum.listeners[0].host,
        quorum.listeners[0].port.into(),
    );
    let node = DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name("1".into())
        .with_configuration_keys(Some(vec!["advertised.listeners".into()]));
    let configs = wire.call(
        4,
        &DescribeConfigsRequest::default().with_resources(vec![node]),
    );
    assert_eq!(
        configs.results[0].configs[0].value.as_deref(),
        Some("PLAINTEXT://outside.example:9001")
    );
    let hint = wait::until("a leader hint", TIMEOUT, || {
        (1..=3).find_map(|id| {
            Wire::connect_to(outside(id))
                .call(10, &produce("three"))
                .node_endpoints
                .pop()
        })
    })
    .unwrap();
    assert_outside(hint.node_id.0, &hint.host, hint.port);
    let groups = (0..32).map(|number| format!("group-{number}").into());
    let find = FindCoordinatorRequest::default().with_coordinator_keys(groups.collect());
    let coordinators = wait::until("the coordinators", TIMEOUT, || {
        Some(wire.call(4, &find).coordinators)
            .filter(|all| all.iter().all(|found| found.error_code == 0))
    });
    for found in coordinators.unwrap() {
        assert_outside(found.node_id.0, &found.host, found.port);
    }

    let mut wire = Wire::connect_to(partial);
    for (version, error) in [(5, LEADER_NOT_AVAILABLE), (8, LISTENER_NOT_FOUND)] {
        let metadata = wire.call(version, &metadata_request(Some(&["one"])));
        assert_eq!((metadata.brokers.len(), metadata.controller_id.0), (1, 1));
        let partitions = &metadata.topics[0].partitions;
        assert!(
            partitions
                .iter()
                .any(|partition| partition.error_code == error)
        );

        for partition in partitions {
            let expected = if partition.replica_nodes[0].0 == 1 {
                (0, 1)
            } else {
                (error, -1)
            };
            assert_eq!((partition.error_code, partition.leader_id.0), expected);
        }
    }
    for found in wire.call(4, &find).coordinators {
        assert!(
            found.port == i32::from(partial.port())
                || found.error_code == COORDINATOR_NOT_AVAILABLE
        );
    }
}

#[test]
fn a_node_serves_without_the_default_listener() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with_listener("only", "plaintext");
    let mut cluster = options.with("kafka.enabled", "false").cluster(1).unwrap();
    let node = cluster.node_mut(1);
    let default = node.kafka_address();
    let only = node.listener("only");
    let admin = node.admin_endpoint().unwrap().clone();
    node.set_endpoints(Endpoint::new(only, &Connector::default()), admin);
    node.start().unwrap();
    assert!(!probe::serves_kafka(default));
    assert_eq!(probe::create_topic(only, "t", 1, 1).unwrap(), 0);
    assert_eq!(
        probe::metadata(only, None).unwrap().brokers[0].endpoint(),
        only.to_string()
    );
}

#[test]
fn only_a_trusted_client_certificate_connects_and_stays_connected() {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let authority = security.authority().unwrap();
    let valid = Validity::days(1);
    let crl = security.dir().join("ca.crl");
    let revoke = |serials: &[&[u8]]| {
        write_public(&crl, &authority.create_crl(serials, valid).unwrap()).unwrap()
    };
    revoke(&[]);
    let options = options
        .with("tls.crl", crl.to_str().unwrap())
        .with_listener("mutual", "ssl")
        .with("listener.mutual.client_auth", "required");
    let broker = Broker::of(options.start().unwrap(), dir);
    let connect = |credentials: &Credentials| log_in(broker.listener("mutual"), credentials);
    let assert_refused = |credentials: &Credentials, reason: &str| {
        let result = connect(credentials)
            .and_then(|mut connection| chronik_client::metadata(&mut connection, None, TIMEOUT));
        assert!(
            matches!(&result, Err(ClientError::Tls(text)) if text.contains(reason)),
            "{result:?}"
        );
    };
    let files = |user: &str| {
        ["crt", "key"].map(|ending| security.dir().join(format!("client-{user}.{ending}")))
    };
    assert_refused(&security.anonymous(), "requires a client certificate");
    assert_refused(
        &security.issue_client("old", Validity::expired()).unwrap(),
        "expired",
    );
    let (foreign, [cert, key]) = (
        security.issue_client("foreign", valid).unwrap(),
        files("foreign"),
    );
    let (other_authority, _) = Authority::create(valid).unwrap();
    other_authority
        .issue_client("admin", valid)
        .unwrap()
        .write(&cert, &key)
        .unwrap();
    assert_refused(&foreign, "does not know the CA");

    let alice = security.issue_client("alice", valid).unwrap();
    let mut of_alice = Wire::from(connect(&alice).unwrap());
    let mut of_admin = Wire::from(
        connect(&Credentials {
            sasl: None,
            ..security.admin()
        })
        .unwrap(),
    );
    assert!(is_served(&mut of_alice));
    assert_eq!(try_create(&mut of_admin, "t", 1), 0);
    revoke(&[&Description::read(&files("alice")[0]).unwrap()[0].serial]);
    reload(&broker);
    wait::until("the close", TIMEOUT, || {
        (!is_served(&mut of_alice)).then_some(())
    })
    .unwrap();
    assert_refused(&alice, "revoked");
    assert!(is_served(&mut of_admin));
    broker.finish();
}

#[test]
fn a_mismatched_key_on_reload_keeps_the_previous_certificate() {
    let (broker, security) = secured_broker(|options| options);
    let (_, other) = Authority::create(Validity::days(1)).unwrap();
    write_private(&security.node_paths(1)[1], &other.key).unwrap();
    reload(&broker);
    wait::until("a refusal on each of the three ports", TIMEOUT, || {
        (counter(&broker, "chronik_tls_reload_failures_total") >= 3).then_some(())
    })
    .unwrap();
    assert!(is_served(&mut Wire::connect(&broker)));
    broker.finish();
}

#[test]
fn a_slow_reader_gets_the_end_of_a_large_response_over_tls() {
    // The socket takes less at once than TLS does, so the end of the response stays in TLS until it is flushed.
    let (broker, _) = secured_broker(|options| options.with("kafka.send_buffer_bytes", "8KiB"));
    let mut wire = Wire::connect(&broker);
    assert_eq!(try_create(&mut wire, "t", 1), 0);
    assert_eq!(try_produce(&mut wire, "t", 0, &"x".repeat(900_000)), 0);

    let in_flight = [(); 2].map(|()| wire.send(4, &fetch_request("t")));
    wait::until("the first response", TIMEOUT, || {
        (counter(&broker, "chronik_kafka_requests_total{api=\"Fetch\"}") > 0).then_some(())
    })
    .unwrap();

    for response in in_flight.map(|in_flight| wire.receive(in_flight)) {
        assert!(
            response.responses[0].partitions[0]
                .records
                .as_ref()
                .unwrap()
                .len()
                > 900_000
        );
    }

    broker.finish();
}

#[test]
fn the_log_names_a_client_with_the_wrong_protocol() {
    let (mut broker, security) =
        secured_broker(|options| options.with_listener("open", "plaintext"));
    for _ in 0..3 {
        assert!(log_in(broker.listener("open"), &security.anonymous()).is_err());
    }

    assert!(!probe::serves_kafka(broker.kafka_address()));
    let has_line = |text| {
        fs::read_to_string(broker.log())
            .unwrap()
            .contains(text)
            .then_some(())
    };
    wait::until("the warning", TIMEOUT, || has_line("does not speak TLS")).unwrap();
    broker.stop().unwrap();

    let log = fs::read_to_string(broker.log()).unwrap();
    assert_eq!(
        log.matches("a client began a TLS handshake").count(),
        1,
        "{log}"
    );
}

#[test]
fn an_address_at_its_cap_replaces_only_its_connections_that_have_not_logged_in() {
    let (broker, security) = secured_broker(|options| {
        options
            .with_listener("open", "plaintext")
            .with("limits.connections_per_address", "2")
    });
    let connect = |credentials: Credentials| {
        let mut wire = Wire::from(log_in(broker.kafka_address(), &credentials).ok()?);
        is_served(&mut wire).then_some(wire)
    };
    let mut strangers = [(); 2].map(|()| connect(security.anonymous()).unwrap());
    let mut users = [(); 2].map(|()| connect(security.admin()).unwrap());
    assert!(!strangers.iter_mut().any(is_served));
    assert!(connect(security.admin()).is_none() && !probe::serves_kafka(broker.listener("open")));
    assert!(users.iter_mut().all(is_served));

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut other: TcpStream = runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        socket
            .connect(broker.listener("open"))
            .await
            .unwrap()
            .into_std()
            .unwrap()
    });
    other.set_nonblocking(false).unwrap();
    other.set_read_timeout(Some(TIMEOUT)).unwrap();
    other.write_all(&framed(&request(18, 0, &[]))).unwrap();
    other.read_exact(&mut [0; 4]).unwrap();
    drop((users, other));
    broker.finish();
}

fn produce(topic: &str) -> ProduceRequest {
    requests::produce(
        topic,
        [(0, batch(b"value").into())],
        Duration::from_secs(30),
    )
    .with_acks(1)
}

fn reload(node: &Node) {
    let pid = Pid::from_raw(node.pid().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::HUP).unwrap();
}

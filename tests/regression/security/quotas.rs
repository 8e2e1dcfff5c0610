//! Kafka's quota APIs, and what clients see of each quota. The server's unit tests check the rates on a simulated clock.

use std::time::{Duration, Instant};

use chronik_client::requests::{self, new_topic};
use chronik_client::{Connection, metadata_request, text, topic_name};
use chronik_local::foreign::require;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, ApiVersionsRequest, CreatePartitionsRequest, CreateTopicsRequest,
    DeleteTopicsRequest, DescribeClientQuotasRequest, ProduceRequest,
};

use crate::support::batches::batch;
use crate::support::fetch_session::{Session, with_records};
use crate::support::kcat::{kcat_consume, kcat_produce};
use crate::support::security::{TIMEOUT, log_in, secured_broker};
use crate::support::topics::{alter_configs, create_topic};
use crate::support::wire::Wire;
use crate::support::{Broker, counter, test_dir, tolerant_options};

const TOPIC: &str = "limited";
const PRODUCE: &str = "producer_byte_rate";
const FETCH: &str = "consumer_byte_rate";
const LEADER_NOT_AVAILABLE: i16 = 5;
const UNSUPPORTED_VERSION: i16 = 35;
const TOPIC_ALREADY_EXISTS: i16 = 36;
const INVALID_REQUEST: i16 = 42;
const THROTTLING_QUOTA_EXCEEDED: i16 = 89;

/// Pairs of entity type and name; no name means the default.
type Entity<'a> = &'a [(&'a str, Option<&'a str>)];

/// The client id of [`Wire::connect`].
const WIRE: Entity<'_> = &[("client-id", Some("wire"))];

#[test]
fn quotas_are_validated_stored_and_described() {
    let (broker, mut admin) = started(&[]);
    let alice: Entity<'_> = &[("user", Some("alice"))];
    let twice: Entity<'_> = &[("user", Some("twice"))];
    let entries = vec![
        entry(alice, PRODUCE, Some(1000.0)),
        entry(
            &[("client-id", None), ("user", Some("alice"))],
            FETCH,
            Some(2000.0),
        ),
        entry(&[("user", Some("bob"))], PRODUCE, Some(-1.0)),
        entry(&[("user", Some("carol"))], "speed", Some(1.0)),
        entry(&[("ip", None)], PRODUCE, Some(1.0)),
        entry(twice, PRODUCE, Some(1.0)),
        entry(twice, FETCH, Some(1.0)),
    ];
    let request = AlterClientQuotasRequest::default().with_entries(entries);

    for (version, validate_only) in [(1, true), (0, false), (1, false)] {
        let response = admin.call(version, &request.clone().with_validate_only(validate_only));
        let errors = Vec::from_iter(response.entries.iter().map(|entry| entry.error_code));
        assert_eq!(errors[..2], [0; 2]);
        assert_eq!(errors[2..], [INVALID_REQUEST; 5]);
        assert_eq!(response.entries[1].entity.len(), 2);
        let stored = describe(&mut admin, &[], false).unwrap();
        assert_eq!(stored.len(), if validate_only { 0 } else { 2 });
    }

    let of_user = "user=alice producer_byte_rate=1000";
    let of_both = "user=alice client-id=<default> consumer_byte_rate=2000";
    let mut find = |filter: Entity<'_>, is_strict| describe(&mut admin, filter, is_strict);
    assert_eq!(find(alice, false).unwrap(), [of_user, of_both]);
    assert_eq!(find(alice, true).unwrap(), [of_user]);
    assert_eq!(find(&[("client-id", None)], false).unwrap(), [of_both]);
    assert_eq!(find(&[("group", None)], false), Err(UNSUPPORTED_VERSION));

    let mixed = [("ip", None), ("user", None)];
    assert_eq!(find(&mixed, false), Err(INVALID_REQUEST));
    set_quota(&mut admin, alice, PRODUCE, None);
    assert_eq!(describe(&mut admin, alice, false).unwrap(), [of_both]);
    broker.finish();
}

#[test]
fn the_most_specific_quota_mutes_a_producer_until_it_is_removed() {
    let (broker, security) = secured_broker(|options| options);
    let mut other = Wire::from(log_in(broker.kafka_endpoint().address, &security.admin()).unwrap());
    create_topic(&mut other, TOPIC, &[]);
    let mut wire = Wire::connect(&broker);
    set_quota(&mut other, WIRE, PRODUCE, Some(1000.0));
    set_quota(&mut other, &[("user", None)], PRODUCE, Some(1e9));
    assert_eq!(produce(&mut wire, 500_000), 0);

    let both = [("user", Some("admin")), WIRE[0]];
    set_quota(&mut other, &both, PRODUCE, Some(1000.0));

    // The mute lasts 499 s, and the test would not wait that long for any response.
    assert!(produce(&mut wire, 500_000) > 400_000);
    assert_eq!(produce(&mut other, 500_000), 0);
    assert_eq!(throttled(&broker, PRODUCE), 1);

    let unread = wire.send(3, &ApiVersionsRequest::default());
    set_quota(&mut other, &both, PRODUCE, None);
    assert_eq!(wire.receive(unread).throttle_time_ms, 0);
    broker.finish();
}

#[test]
fn pipelined_requests_without_acks_are_read_at_the_rate_of_the_quota() {
    let (broker, mut admin) = started(&[]);
    set_quota(&mut admin, WIRE, PRODUCE, Some(100_000.0));
    let mut wire = Wire::connect(&broker);
    let started_at = Instant::now();
    for _ in 0..3 {
        _ = wire.send(9, &produce_request(50_000).with_acks(0));
    }

    wire.call(0, &ApiVersionsRequest::default());
    // One second's worth is the burst.
    assert!(started_at.elapsed() >= Duration::from_millis(490));
    broker.finish();
}

#[test]
fn a_fetch_is_cut_to_the_quota_and_is_empty_while_that_is_overdrawn() {
    let (broker, mut admin) = started(&[]);
    for _ in 0..3 {
        produce(&mut admin, 200_000);
    }

    set_quota(&mut admin, WIRE, FETCH, Some(1000.0));
    let request = requests::fetch(TOPIC, [(0, 0)], 50 << 20).with_max_bytes(50 << 20);
    let first = Wire::connect(&broker).call(12, &request);
    let records = first.responses[0].partitions[0].records.as_ref().unwrap();
    assert_eq!(records.len(), batch(&vec![0; 200_000]).len());

    let second = Wire::connect(&broker).call(4, &request);
    assert!(second.responses.is_empty());
    for response in [first, second] {
        assert!((1..=5000).contains(&response.throttle_time_ms));
    }
    broker.finish();
}

#[test]
fn a_fetch_session_outlasts_a_quota() {
    let (broker, mut admin) = started(&[]);
    let mut session = Session::open(Wire::connect(&broker), TOPIC, 1);
    for _ in 0..2 {
        produce(&mut admin, 200_000);
    }

    set_quota(&mut admin, WIRE, FETCH, Some(1000.0));
    assert_eq!(with_records(&session.fetch(&[])), [0]);
    assert!(session.fetch(&[(0, 1)]).is_empty());
    set_quota(&mut admin, WIRE, FETCH, None);

    let rows = session.fetch(&[]);
    let records = rows[0].records.as_ref().unwrap();
    assert_eq!(records[..8], 1_i64.to_be_bytes(), "the base offset");
    broker.finish();
}

#[test]
fn the_mutation_quota_refuses_new_versions_and_mutes_old_ones() {
    let (broker, mut admin) = started(&[]);
    set_quota(&mut admin, WIRE, "controller_mutation_rate", Some(0.01));
    // A refusal mutes its connection, so each request has its own.
    let wire = || Wire::connect(&broker);
    let create = |names: &[&str]| {
        let topics = names.iter().map(|name| new_topic(name, 5, 1, &[]));
        CreateTopicsRequest::default()
            .with_topics(topics.collect())
            .with_timeout_ms(30_000)
    };
    let created = wire().call(6, &create(&["first", "second", TOPIC]));
    assert_eq!(
        Vec::from_iter(created.topics.iter().map(|topic| topic.error_code)),
        [0, THROTTLING_QUOTA_EXCEEDED, TOPIC_ALREADY_EXISTS]
    );
    let validated = wire().call(6, &create(&["second"]).with_validate_only(true));
    assert_eq!(validated.topics[0].error_code, 0);

    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_assignments(None)
        .with_count(2);
    let extend = CreatePartitionsRequest::default().with_topics(vec![topic]);
    let extended = wire().call(3, &extend);
    assert_eq!(extended.results[0].error_code, THROTTLING_QUOTA_EXCEEDED);
    assert!(extended.throttle_time_ms > 0);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)]);
    let deleted = wire().call(5, &delete);
    assert_eq!(deleted.responses[0].error_code, THROTTLING_QUOTA_EXCEEDED);
    let automatic = metadata_request(Some(&["second"][..])).with_allow_auto_topic_creation(true);
    let listed = wire().call(9, &automatic);
    assert_eq!(listed.topics[0].error_code, LEADER_NOT_AVAILABLE);
    assert_eq!(listed.throttle_time_ms, 0);

    let mut old = wire();
    let created = old.call(5, &create(&["second"]));
    assert_eq!(created.topics[0].error_code, 0);
    assert!(created.throttle_time_ms > 400_000);
    // A muted connection does not hold up the shutdown.
    _ = old.send(0, &ApiVersionsRequest::default());
    broker.finish();
}

#[test]
fn processing_time_counts_against_the_request_quota() {
    let (broker, mut admin) = started(&[]);
    // A tenth of a microsecond per second.
    set_quota(&mut admin, WIRE, "request_percentage", Some(0.000_01));
    let request = metadata_request(Some(&[TOPIC][..]));
    assert!(Wire::connect(&broker).call(9, &request).throttle_time_ms > 0);
    assert_eq!(admin.call(9, &request).throttle_time_ms, 0);
    broker.finish();
}

#[test]
fn new_connections_and_metadata_changes_are_delayed_without_an_error() {
    let (broker, mut admin) = started(&[("limits.metadata_changes", "5")]);
    let started_at = Instant::now();
    for change in 0..10 {
        let size = (1_000_000 + change).to_string();
        let changes = [("max.message.bytes", Some(&*size))];
        assert_eq!(alter_configs(&mut admin, TOPIC, &changes), 0);
    }
    assert!(started_at.elapsed() >= Duration::from_millis(990));

    let address = [("ip", Some("127.0.0.1"))];
    set_quota(&mut admin, &address, "connection_creation_rate", Some(2.0));
    let started_at = Instant::now();
    // Two are the burst, and the third overdraws it.
    for _ in 0..5 {
        Wire::connect(&broker).call(0, &ApiVersionsRequest::default());
    }
    assert!(started_at.elapsed() >= Duration::from_millis(990));
    broker.finish();
}

#[test]
fn librdkafka_sees_no_error_under_a_produce_and_a_fetch_quota() {
    require("kcat", "apt-get install -y kcat").unwrap_or_else(|missing| panic!("{missing}"));
    let (broker, mut admin) = started(&[]);
    for key in [PRODUCE, FETCH] {
        set_quota(&mut admin, &[("client-id", None)], key, Some(200_000.0));
    }

    // Each record is larger than the burst.
    let input = format!("key:{}\n", "x".repeat(250_000)).repeat(3);
    kcat_produce(&broker.bootstrap(), TOPIC, "none", &input);
    assert_records!(kcat_consume(&broker.bootstrap(), TOPIC) == input);
    assert!(throttled(&broker, PRODUCE) > 0 && throttled(&broker, FETCH) > 0);
    broker.finish();
}

/// A node with the topic, and a connection whose client id has no quota.
fn started(settings: &[(&str, &str)]) -> (Broker, Wire) {
    let dir = test_dir();
    let mut options = tolerant_options(&dir);
    for (key, value) in settings {
        options = options.with(key, value);
    }
    let broker = Broker::of(options.start().unwrap(), dir);
    let connection = Connection::open(broker.kafka_endpoint().address, "admin", TIMEOUT);
    let mut admin = Wire::from(connection.unwrap());
    create_topic(&mut admin, TOPIC, &[]);
    (broker, admin)
}

fn entry(entity: Entity<'_>, key: &str, value: Option<f64>) -> EntryData {
    let parts = entity.iter().map(|(entity_type, name)| {
        EntityData::default()
            .with_entity_type(text(entity_type))
            .with_entity_name(name.map(text))
    });
    let op = OpData::default()
        .with_key(text(key))
        .with_value(value.unwrap_or_default())
        .with_remove(value.is_none());
    EntryData::default()
        .with_entity(parts.collect())
        .with_ops(vec![op])
}

fn set_quota(admin: &mut Wire, entity: Entity<'_>, key: &str, value: Option<f64>) {
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry(entity, key, value)]);
    let result = admin.call(1, &request).entries.remove(0);
    assert_eq!(result.error_code, 0, "{:?}", result.error_message);
}

/// Returns a line for each entity, or the error code.
fn describe(admin: &mut Wire, filter: Entity<'_>, is_strict: bool) -> Result<Vec<String>, i16> {
    let components = filter.iter().map(|(entity_type, name)| {
        ComponentData::default()
            .with_entity_type(text(entity_type))
            .with_match_type(name.is_none().into())
            .with_match(name.map(text))
    });

    let request = DescribeClientQuotasRequest::default()
        .with_components(components.collect())
        .with_strict(is_strict);
    let response = admin.call(1, &request);
    let entries = response.entries.ok_or(response.error_code)?;
    let lines = entries.iter().map(|entry| {
        let parts = entry.entity.iter().map(|part| {
            let name = part.entity_name.as_deref().unwrap_or("<default>");
            format!("{}={name}", part.entity_type)
        });
        let values = entry
            .values
            .iter()
            .map(|quota| format!("{}={}", quota.key, quota.value));
        Vec::from_iter(parts.chain(values)).join(" ")
    });
    Ok(lines.collect())
}

fn produce_request(value_bytes: usize) -> ProduceRequest {
    let records = batch(&vec![0; value_bytes]);
    requests::produce(TOPIC, [(0, records.into())], Duration::from_secs(30))
}

/// Returns the throttle time.
fn produce(wire: &mut Wire, value_bytes: usize) -> i32 {
    let response = wire.call(9, &produce_request(value_bytes));
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    response.throttle_time_ms
}

fn throttled(broker: &Broker, quota: &str) -> u64 {
    let series = format!("chronik_quota_throttled_total{{quota=\"{quota}\"}}");
    counter(broker, &series)
}

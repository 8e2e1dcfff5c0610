//! The pools that all tenants share: one tenant takes all that it can, and another is still served.

use std::time::Duration;

use chronik_client::{Connection, requests, text, topic_name};
use chronik_local::{Cluster, Node, probe, wait};
use chronik_security::certificate::Validity;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use serde_json::Value;

use crate::support::attacks::{init_request, join_with_metadata, member_heartbeat, member_join};
use crate::support::batches::batch_of;
use crate::support::fetch_session::{self, Session};
use crate::support::security::{log_in, secured_broker};
use crate::support::transactional_producer::{GROUP_KEY, TRANSACTION_KEY};
use crate::support::wire::Wire;
use crate::support::{Broker, cluster, counter, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(60);
const TOPIC: &str = "orders";
const MIN_POOL_BYTES: usize = 64 << 10;

const REQUEST_TIMED_OUT: i16 = 7;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
const PRODUCER_FENCED: i16 = 90;

/// A secured node with one partition per coordinator, and a connection for each of three users.
struct SharedNode {
    broker: Broker,
    /// These two may use the topic, and the groups and transactional ids that begin with their name.
    greedy: Wire,
    modest: Wire,
    /// Has no ACL.
    stranger: Wire,
}

/// A producer of the old dialect, whose transactions have one partition.
struct Producer {
    name: TransactionalId,
    id: ProducerId,
    epoch: i16,
}

#[test]
fn a_user_that_fills_the_memory_for_members_leaves_room_for_others() {
    let mut node = SharedNode::start();

    // Ever smaller members take what the large ones have left.
    let first = join(&mut node.greedy, "greedy-first", 0);
    let mut groups = (0..1_000).map(|number| format!("greedy-{number}"));
    for metadata_bytes in [512 << 10, 32 << 10, 2 << 10, 0] {
        let refusal = groups
            .by_ref()
            .map(|group| join(&mut node.greedy, &group, metadata_bytes).error_code)
            .find(|error| *error != 0);
        assert_eq!(refusal, Some(COORDINATOR_NOT_AVAILABLE));
    }

    let joined = join(&mut node.modest, "modest-billing", 1_000);
    assert_eq!(joined.error_code, 0);
    assert_eq!(sync(&mut node.modest, "modest-billing", joined), 0);
    assert_eq!(commit(&mut node.modest, "modest-reports", 1), 0);

    // An assignment is no way around the limit.
    assert_eq!(
        sync(&mut node.greedy, "greedy-first", first),
        COORDINATOR_NOT_AVAILABLE
    );
    await_warning(&node.broker, "group_members", "User:CN=greedy");
    assert_eq!(pool_counter(&node.broker, "refusals", "group_members"), 5);
    node.broker.finish();
}

#[test]
fn a_job_with_a_new_transactional_id_for_every_transaction_outlasts_the_limit() {
    let mut node = SharedNode::start();
    let idle = Producer::init(&mut node.modest, "modest-idle").unwrap();
    let unfinished = Producer::init(&mut node.greedy, "greedy-unfinished").unwrap();
    assert_eq!(unfinished.begin(&mut node.greedy), 0);
    let zombie = Producer::init(&mut node.greedy, "greedy-restarted").unwrap();
    Producer::init(&mut node.greedy, "greedy-restarted").unwrap();

    // The names alone take three times the limit.
    const NAME_BYTES: usize = 1_024;
    for number in 0..3 * MIN_POOL_BYTES / NAME_BYTES {
        let name = format!("greedy-{number:0NAME_BYTES$}");
        let producer = Producer::init(&mut node.greedy, &name).unwrap();
        assert_eq!(producer.begin(&mut node.greedy), 0);
        assert_eq!(producer.commit(&mut node.greedy), 0);
    }
    await_warning(&node.broker, "transactional_ids", "User:CN=greedy");
    assert!(pool_counter(&node.broker, "evictions", "transactional_ids") > 0);

    // Neither the other user's older id nor the unfinished transaction was evicted.
    assert_eq!(idle.begin(&mut node.modest), 0);
    assert_eq!(idle.commit(&mut node.modest), 0);
    assert_eq!(unfinished.commit(&mut node.greedy), 0);
    assert_eq!(zombie.raise_epoch(&mut node.greedy), PRODUCER_FENCED);
    node.broker.finish();
}

#[test]
fn a_user_with_too_many_open_transactions_is_refused_and_others_are_not() {
    let mut node = SharedNode::start();
    let mut open = Vec::new();
    let refusal = loop {
        assert!(open.len() < 1_000, "the pool has no limit");
        match Producer::init(&mut node.greedy, &format!("greedy-{}", open.len())) {
            Ok(producer) => {
                assert_eq!(producer.begin(&mut node.greedy), 0);
                open.push(producer);
            }
            Err(error) => break error,
        }
    };
    assert_eq!(refusal, COORDINATOR_NOT_AVAILABLE);

    let producer = Producer::init(&mut node.modest, "modest-billing").unwrap();
    assert_eq!(producer.begin(&mut node.modest), 0);
    assert_eq!(producer.commit(&mut node.modest), 0);
    assert_eq!(open[0].commit(&mut node.greedy), 0);
    node.broker.finish();
}

#[test]
fn a_user_without_acls_loses_its_fetch_session_to_a_smaller_one() {
    let mut node = SharedNode::start();
    let positions: Vec<(i32, i64)> = (0..100).map(|partition| (partition, 0)).collect();
    let full_fetch = fetch_session::request(0, 0, TOPIC, &positions);
    let taken = node.stranger.call(fetch_session::VERSION, &full_fetch);
    assert_ne!(taken.session_id, 0);

    let mut session = Session::open(node.modest, TOPIC, 1);
    assert_ne!(session.id, 0);
    assert_eq!(counter(&node.broker, "chronik_fetch_session_partitions"), 1);
    assert_eq!(pool_counter(&node.broker, "evictions", "fetch_sessions"), 1);

    // The stranger learns that its session is gone, and can take only what is free.
    let next = fetch_session::request(taken.session_id, 1, TOPIC, &[]);
    let response = node.stranger.call(fetch_session::VERSION, &next);
    assert_eq!(response.error_code, FETCH_SESSION_ID_NOT_FOUND);
    let limited = "chronik_kafka_limited_total{limit=\"fetch_sessions\"}";
    assert_eq!(counter(&node.broker, limited), 1);
    let response = node.stranger.call(fetch_session::VERSION, &full_fetch);
    assert_eq!(response.session_id, 0);
    let smaller = fetch_session::request(0, 0, TOPIC, &positions[1..]);
    node.stranger.call(fetch_session::VERSION, &smaller);

    await_warning(&node.broker, "fetch_sessions", "User:CN=stranger");
    assert!(session.fetch(&[]).is_empty());
    node.broker.finish();
}

#[test]
fn a_user_with_too_many_producers_is_refused_and_no_producer_is_forgotten() {
    let mut node = SharedNode::start_with(&[("limits.producers", "64")]);
    for topic in ["orders-a", "orders-b"] {
        node.greedy
            .create_topic(requests::new_topic(topic, 1, 1, &[]), BOUND);
    }

    // Both topics draw on the share of their creator.
    for producer in 0..28 {
        assert!(produce_as(&mut node.greedy, "orders-a", producer).is_ok());
        assert!(produce_as(&mut node.greedy, "orders-b", producer).is_ok());
    }
    let refusal =
        (28..32).find_map(|producer| produce_as(&mut node.greedy, "orders-a", producer).err());
    assert_eq!(refusal, Some(REQUEST_TIMED_OUT));
    assert_eq!(pool_counter(&node.broker, "refusals", "producers"), 1);

    // Another tenant starts a producer, and the retries of both are still recognized.
    assert_eq!(produce_as(&mut node.modest, TOPIC, 100), Ok(0));
    assert_records_eq!(produce_as(&mut node.modest, TOPIC, 100), Ok(0));
    assert_records_eq!(produce_as(&mut node.greedy, "orders-a", 0), Ok(0));

    node.broker.kill_and_restart();
    await_warning(&node.broker, "producers", "User:CN=greedy");
    let mut admin = Wire::connect(&node.broker);
    admin.call(5, &requests::delete_topics(&["orders-b"], BOUND));
    wait::until("room for a producer", BOUND, || {
        produce_as(&mut admin, "orders-a", 50).ok()
    })
    .unwrap();
    node.broker.finish();
}

#[test]
fn a_user_with_too_many_producers_does_not_lock_out_the_owner_of_the_topic() {
    const SHARED: &str = "orders-shared";
    let mut node = SharedNode::start_with(&[("limits.producers", "64")]);
    node.modest
        .create_topic(requests::new_topic(SHARED, 1, 1, &[]), BOUND);

    let refused = (0..64).find(|producer| produce_as(&mut node.greedy, SHARED, *producer).is_err());
    assert_eq!(refused, Some(56));
    assert_eq!(produce_as(&mut node.modest, SHARED, 100), Ok(56));

    // The log names the user of each producer.
    node.broker.kill_and_restart();
    await_warning(&node.broker, "producers", "User:CN=greedy");
    node.broker.finish();
}

#[test]
fn empty_transactions_take_no_room_from_other_users_and_give_none_to_their_own() {
    let mut node = SharedNode::start_with(&[("limits.producers", "64")]);
    let mut ids = Vec::new();
    for number in 0..56 {
        let producer = Producer::init(&mut node.greedy, &format!("greedy-{number}")).unwrap();
        assert_eq!(producer.begin(&mut node.greedy), 0);
        assert_eq!(producer.commit(&mut node.greedy), 0);
        ids.push(u64::try_from(producer.id.0).unwrap());
    }
    await_warning(&node.broker, "producers", "Topic:orders");

    for producer in 1_000_000..1_000_032 {
        assert!(produce_as(&mut node.modest, TOPIC, producer).is_ok());
    }

    // The first batch of such a producer needs room in its user's share, which is seven eighths of the other half.
    let refused = ids
        .iter()
        .position(|id| produce_as(&mut node.greedy, TOPIC, *id).is_err());
    assert_eq!(refused, Some(28));
    node.broker.finish();
}

#[test]
fn a_user_that_keeps_starting_producers_loses_only_its_own_idle_ones() {
    // The short expiration makes producers evictable, but no check lets them expire.
    let mut node = SharedNode::start_with(&[
        ("limits.producers", "32"),
        ("retention.producer_id_expiration", "1s"),
        ("retention.check_interval", "1h"),
    ]);
    assert_eq!(produce_as(&mut node.modest, TOPIC, 100), Ok(0));

    for producer in 0..40 {
        let offset = wait::until("room for a producer", BOUND, || {
            produce_as(&mut node.greedy, TOPIC, producer).ok()
        });
        assert_eq!(offset.unwrap(), 1 + producer as i64);
    }
    assert!(pool_counter(&node.broker, "evictions", "producers") > 0);

    // The other user's older producer is still known. An evicted one returns as after an expiry.
    assert_records_eq!(produce_as(&mut node.modest, TOPIC, 100), Ok(0));
    let returned = wait::until("room for a producer", BOUND, || {
        produce_as(&mut node.greedy, TOPIC, 0).ok()
    });
    assert_eq!(returned.unwrap(), 41);
    node.broker.finish();
}

#[test]
fn health_names_the_user_with_the_most_partitions() {
    let mut node = SharedNode::start_with(&[("cluster.max_partitions", "20")]);
    node.greedy
        .create_topic(requests::new_topic("orders-wide", 15, 1, &[]), BOUND);

    await_warning(&node.broker, "partitions", "User:CN=greedy");
    node.broker.finish();
}

#[test]
#[ignore = "full: it opens 3,300 transactions"]
fn health_names_the_tenant_with_the_most_open_transactions() {
    let broker = Broker::start_with(&[
        ("group.offsets_partitions", "1"),
        ("transaction.state_partitions", "1"),
    ]);
    let mut wire = connect_as(&broker, "greedy");
    wire.create_topic(requests::new_topic(TOPIC, 1, 1, &[]), BOUND);
    create_coordinator(&mut wire, GROUP_KEY);
    create_coordinator(&mut wire, TRANSACTION_KEY);

    for number in 0..3_300 {
        let name = TransactionalId(text(&format!("job-{number}")));
        let producer = wire.call(4, &init_request(&name).with_transaction_timeout_ms(900_000));
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![TxnOffsetCommitRequestPartition::default()]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(name)
            .with_group_id(GroupId(text("jobs")))
            .with_producer_id(producer.producer_id)
            .with_producer_epoch(producer.producer_epoch)
            .with_topics(vec![topic]);
        assert_eq!(wire.call(5, &request).topics[0].partitions[0].error_code, 0);
    }

    await_warning(&broker, "open_transactions", "Client:greedy@");
    broker.finish();
}

#[test]
fn a_group_that_gets_no_new_partitions_for_lack_of_memory_is_reported() {
    const STALLED: &str = "chronik_pool_stalled_groups";
    let mut node = SharedNode::start_with(&[("group.max_members_bytes", "64KiB")]);
    let topics = ["orders-new".to_owned()];
    let joined = node
        .greedy
        .call(1, &member_join("greedy-stalled", 0, &topics));
    assert_eq!(joined.error_code, 0);

    // The assignments of other groups take all of the tenant's share, and then the topic appears.
    let wide = ["orders-wide".to_owned()];
    node.greedy
        .create_topic(requests::new_topic(&wide[0], 500, 1, &[]), BOUND);
    let refused = (0..100).find(|number| {
        let request = member_join(&format!("greedy-{number}"), 0, &wide);
        node.greedy.call(1, &request).error_code != 0
    });
    assert!(refused.is_some());
    node.greedy
        .create_topic(requests::new_topic(&topics[0], 1, 1, &[]), BOUND);

    let heartbeat = member_heartbeat("greedy-stalled", 0, joined.member_epoch);
    wait::until("the report", BOUND, || {
        assert_eq!(node.greedy.call(1, &heartbeat).error_code, 0);
        let log = std::fs::read_to_string(node.broker.log()).unwrap();
        log.lines()
            .any(|line| line.contains("get no assignment") && line.contains("greedy-stalled"))
            .then_some(())
    })
    .unwrap();
    assert_eq!(counter(&node.broker, STALLED), 1);

    node.greedy
        .call(1, &member_heartbeat("greedy-stalled", 0, -1));
    fetch_session::await_gauge(&node.broker, STALLED, 0);
    node.broker.finish();
}

#[test]
fn an_empty_fetch_is_charged_for_the_partitions_that_it_reads_from_its_session() {
    const CHARGED: &str = r#"chronik_kafka_request_charged_bytes_total{api="Fetch"}"#;
    let broker = Broker::start_with(&[]);
    let mut wire = Wire::connect(&broker);

    // Every fetch reads the partitions of an unknown topic again. The larger session is served off the I/O threads.
    for partitions in [1_000, 10_000] {
        let positions: Vec<(i32, i64)> = (0..partitions).map(|partition| (partition, 0)).collect();
        let opened = wire.call(
            fetch_session::VERSION,
            &fetch_session::request(0, 0, TOPIC, &positions),
        );
        let before = counter(&broker, CHARGED);

        let empty = fetch_session::request(opened.session_id, 1, TOPIC, &[]);
        let rows = fetch_session::rows(wire.call(fetch_session::VERSION, &empty));
        assert_eq!(rows.len(), positions.len());
        let charged = counter(&broker, CHARGED) - before;
        assert!(charged >= 500 * rows.len() as u64, "{charged}");
    }
    broker.finish();
}

#[test]
fn the_next_coordinator_knows_the_owners_and_fences_evicted_producers() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir)
        .with("group.offsets_partitions", "1")
        .with("group.max_offsets_bytes", "64KiB")
        .with("transaction.state_partitions", "1")
        .with("transaction.max_state_bytes", "64KiB")
        .cluster(3)
        .unwrap();
    cluster.start().unwrap();
    assert_eq!(
        probe::create_topic(cluster.node(1).kafka_address(), TOPIC, 1, 3).unwrap(),
        0
    );
    let all = [1, 2, 3];

    // Groups and offsets. Without authentication, the client id tells the tenants apart.
    create_coordinator(&mut connect_as(cluster.node(1), "admin"), GROUP_KEY);
    cluster
        .await_preferred_leaders(&all, "__consumer_offsets")
        .unwrap();
    let first = await_coordinator(&cluster, &all, serves_groups);
    let mut greedy = connect_as(cluster.node(first), "greedy");
    let refusal = (100..200)
        .map(|number| commit(&mut greedy, &format!("greedy-{number}"), 1))
        .find(|error| *error != 0);
    assert_eq!(refusal, Some(COORDINATOR_NOT_AVAILABLE));

    let next = fail_over(&mut cluster, first, serves_groups);
    let mut greedy = connect_as(cluster.node(next), "greedy");
    let mut modest = connect_as(cluster.node(next), "modest");
    assert_eq!(
        commit(&mut greedy, "greedy-200", 1),
        COORDINATOR_NOT_AVAILABLE
    );
    assert_eq!(commit(&mut greedy, "greedy-100", 2), 0);
    assert_eq!(commit(&mut modest, "modest-100", 1), 0);
    await_warning(cluster.node(next), "group_offsets", "Client:greedy@");

    let unused = ["greedy-101", "greedy-102"].map(|group| GroupId(text(group)));
    greedy.call(
        2,
        &DeleteGroupsRequest::default().with_groups_names(unused.into()),
    );
    assert_eq!(commit(&mut greedy, "greedy-200", 1), 0);
    cluster.node_mut(first).start().unwrap();

    // Transactional ids.
    create_coordinator(&mut greedy, TRANSACTION_KEY);
    cluster
        .await_preferred_leaders(&all, "__transaction_state")
        .unwrap();
    let first = await_coordinator(&cluster, &all, serves_transactions);
    let mut greedy = connect_as(cluster.node(first), "greedy");
    let mut modest = connect_as(cluster.node(first), "modest");
    let idle = Producer::init(&mut modest, "modest-idle").unwrap();
    let evicted = Producer::init(&mut greedy, "greedy-first").unwrap();
    for number in 0..30 {
        Producer::init(&mut greedy, &format!("greedy-{number:02000}")).unwrap();
    }

    let next = fail_over(&mut cluster, first, serves_transactions);
    let mut greedy = connect_as(cluster.node(next), "greedy");
    let mut modest = connect_as(cluster.node(next), "modest");
    await_warning(cluster.node(next), "transactional_ids", "Client:greedy@");
    assert_eq!(evicted.raise_epoch(&mut greedy), PRODUCER_FENCED);
    for number in 30..40 {
        Producer::init(&mut greedy, &format!("greedy-{number:02000}")).unwrap();
    }
    assert_eq!(idle.raise_epoch(&mut modest), 0);

    cluster.node_mut(first).start().unwrap();
    cluster::finish(cluster, &[]);
}

impl SharedNode {
    fn start() -> SharedNode {
        SharedNode::start_with(&[])
    }

    fn start_with(settings: &[(&str, &str)]) -> SharedNode {
        let (broker, security) = secured_broker(|mut options| {
            for &(key, value) in settings {
                options = options.with(key, value);
            }
            options
                .with_listener("users", "ssl")
                .with("listener.users.client_auth", "required")
                .with("group.offsets_partitions", "1")
                .with("transaction.state_partitions", "1")
                .with("transaction.max_state_bytes", "64KiB")
                .with("limits.fetch_session_partitions", "100")
        });
        assert_eq!(
            probe::create_topic(broker.kafka_endpoint(), TOPIC, 1, 1).unwrap(),
            0
        );

        let mut admin = Wire::connect(&broker);
        allow_own_prefix(&mut admin, "greedy");
        allow_own_prefix(&mut admin, "modest");
        create_coordinator(&mut admin, GROUP_KEY);
        create_coordinator(&mut admin, TRANSACTION_KEY);
        wait::until("both coordinators", BOUND, || {
            (serves_groups(&mut admin) && serves_transactions(&mut admin)).then_some(())
        })
        .unwrap();

        let [greedy, modest, stranger] = ["greedy", "modest", "stranger"].map(|user| {
            let credentials = security.issue_client(user, Validity::days(1)).unwrap();
            Wire::from(log_in(broker.listener("users"), &credentials).unwrap())
        });
        SharedNode {
            broker,
            greedy,
            modest,
            stranger,
        }
    }
}

/// Unlike the producer in `support`, this one never repeats a request, so that a test sees every refusal.
impl Producer {
    fn init(wire: &mut Wire, name: &str) -> Result<Producer, i16> {
        let name = TransactionalId(text(name));
        let response = wire.call(4, &init_request(&name));
        if response.error_code != 0 {
            return Err(response.error_code);
        }

        Ok(Producer {
            name,
            id: response.producer_id,
            epoch: response.producer_epoch,
        })
    }

    /// Asks for the next epoch, as a client does to recover from an error.
    fn raise_epoch(&self, wire: &mut Wire) -> i16 {
        let request = init_request(&self.name)
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch);
        wire.call(4, &request).error_code
    }

    fn begin(&self, wire: &mut Wire) -> i16 {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![0]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let topics = wire.call(3, &request).results_by_topic_v3_and_below;
        topics[0].results_by_partition[0].partition_error_code
    }

    fn commit(&self, wire: &mut Wire) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(true);
        wire.call(3, &request).error_code
    }
}

fn allow_own_prefix(admin: &mut Wire, user: &str) {
    const TOPICS: i8 = 2;
    const GROUPS: i8 = 3;
    const TRANSACTIONAL_IDS: i8 = 5;
    const PREFIXED: i8 = 4;
    const ALL_OPERATIONS: i8 = 2;
    const ALLOW: i8 = 3;

    let resources = [(TOPICS, TOPIC), (GROUPS, user), (TRANSACTIONAL_IDS, user)];
    let creations = resources.map(|(resource_type, prefix)| {
        AclCreation::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(prefix))
            .with_resource_pattern_type(PREFIXED)
            .with_principal(text(&format!("User:CN={user}")))
            .with_host(text("*"))
            .with_operation(ALL_OPERATIONS)
            .with_permission_type(ALLOW)
    });
    let response = admin.call(
        2,
        &CreateAclsRequest::default().with_creations(creations.into()),
    );
    assert!(response.results.iter().all(|result| result.error_code == 0));
}

fn connect_as(node: &Node, client_id: &'static str) -> Wire {
    Wire::from(Connection::open(node.kafka_address(), client_id, BOUND).unwrap())
}

/// The first lookup creates the coordinator's topic.
fn create_coordinator(wire: &mut Wire, key_type: i8) {
    let request = FindCoordinatorRequest::default()
        .with_key_type(key_type)
        .with_key(text("any"));
    wait::until("a coordinator", BOUND, || {
        (wire.call(3, &request).error_code == 0).then_some(())
    })
    .unwrap();
}

fn serves_groups(wire: &mut Wire) -> bool {
    wire.call(5, &requests::offset_fetch("any", TOPIC, &[0]))
        .error_code
        == 0
}

fn serves_transactions(wire: &mut Wire) -> bool {
    Producer::init(wire, "any").is_ok()
}

fn await_coordinator(cluster: &Cluster, nodes: &[usize], serves: fn(&mut Wire) -> bool) -> usize {
    wait::until("a loaded coordinator", BOUND, || {
        nodes
            .iter()
            .copied()
            .find(|id| serves(&mut connect_as(cluster.node(*id), "admin")))
    })
    .unwrap()
}

/// Stops a coordinator, and returns its successor.
fn fail_over(cluster: &mut Cluster, coordinator: usize, serves: fn(&mut Wire) -> bool) -> usize {
    cluster.node_mut(coordinator).stop().unwrap();
    let mut others = cluster.ids();
    others.retain(|id| *id != coordinator);
    await_coordinator(cluster, &others, serves)
}

fn join(wire: &mut Wire, group: &str, metadata_bytes: usize) -> JoinGroupResponse {
    wire.call(3, &join_with_metadata(group, metadata_bytes))
}

/// The only member of a group assigns 100 KiB to itself.
fn sync(wire: &mut Wire, group: &str, joined: JoinGroupResponse) -> i16 {
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(vec![0; 100 << 10].into());
    let request = SyncGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id)
        .with_assignments(vec![assignment]);
    wire.call(2, &request).error_code
}

fn commit(wire: &mut Wire, group: &str, offset: i64) -> i16 {
    let response = wire.call(7, &requests::offset_commit(group, TOPIC, [(0, offset)]));
    response.topics[0].partitions[0].error_code
}

/// Sends the first batch of an idempotent producer, and returns its offset.
fn produce_as(wire: &mut Wire, topic: &str, producer: u64) -> Result<i64, i16> {
    let response = wire.produce(topic, 0, batch_of(producer, b"value").into(), -1);
    match response.error_code {
        0 => Ok(response.base_offset),
        error => Err(error),
    }
}

fn pool_counter(node: &Node, what: &str, pool: &str) -> u64 {
    counter(
        node,
        &format!("chronik_pool_{what}_total{{pool=\"{pool}\"}}"),
    )
}

/// Waits until `health` warns about a pool and names its largest tenant, and checks the metric that the alert uses.
fn await_warning(node: &Node, pool: &str, tenant: &str) {
    wait::until("the warning", BOUND, || {
        let (_, health) = probe::http(node.admin_endpoint()?, "/v1/cluster/health").ok()?;
        let health: Value = serde_json::from_str(&health).ok()?;
        let is_warned = health["warnings"].as_array()?.iter().any(|warning| {
            let message = warning["message"].as_str().unwrap();
            warning["code"] == "POOL_NEARLY_FULL"
                && message.contains(pool)
                && message.contains(tenant)
        });
        is_warned.then_some(())
    })
    .unwrap();

    let metrics = probe::http_ok(node.admin_endpoint().unwrap(), "/metrics").unwrap();
    let series = format!("chronik_pool_usage_ratio{{pool=\"{pool}\"}} ");
    let ratio = metrics.lines().find_map(|line| line.strip_prefix(&series));
    let ratio: f64 = ratio.unwrap().parse().unwrap();
    assert!((0.8..=1.0).contains(&ratio), "{ratio}");
}

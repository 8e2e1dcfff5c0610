//! Reads transactions and producers through the Kafka protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_admin::v1::{Transaction, TransactionList, TransactionPartition};
use chronik_client::requests;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, FindCoordinatorRequest,
    ListTransactionsRequest, TransactionalId,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::clock;
use crate::cluster::kafka::lookup::{LATEST, Offsets, find, leaders, name_of, offsets};
use crate::cluster::{PartitionSet, visibility};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, is_retriable, outcome, text, topic_name};
use crate::output::listed;

/// The state of a transaction that has no outcome yet.
pub(crate) const ONGOING: &str = "Ongoing";
/// From this age on, an unfinished transaction is highlighted. It is the default timeout of clients.
const OLD_MS: u64 = 60_000;
/// The states in which a transaction holds back the last stable offset of its partitions.
const UNFINISHED: [&str; 4] = [
    ONGOING,
    "PrepareCommit",
    "PrepareAbort",
    "PrepareEpochFence",
];
/// The default of `transaction.max.timeout.ms`, after which a coordinator has aborted any transaction.
const MAX_TIMEOUT_MS: u64 = 15 * 60_000;
/// The topic whose leaders are the transaction coordinators.
const STATE_TOPIC: &str = "__transaction_state";
/// The key type of FindCoordinator for a transactional id.
const TRANSACTION_KEY: i8 = 1;
const READ_COMMITTED: i8 = 1;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// An idempotent or transactional producer, as the leader of one partition knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Producer {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) leader: i32,
    pub(crate) producer_id: i64,
    pub(crate) producer_epoch: i32,
    pub(crate) coordinator_epoch: i32,
    /// The timestamp of its last batch, usually by the producer's own clock; negative if there is none.
    pub(crate) last_timestamp_ms: i64,
    /// Where its open transaction begins, if it has one.
    pub(crate) transaction_start_offset: Option<i64>,
}

impl Producer {
    /// As TOPIC/PARTITION.
    pub(crate) fn partition_name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }

    /// Whether it has been silent for longer than a transaction may normally last.
    pub(crate) fn is_overdue(&self) -> bool {
        u64::try_from(self.last_timestamp_ms)
            .is_ok_and(|at_ms| clock::wall_ms().saturating_sub(at_ms) > MAX_TIMEOUT_MS)
    }
}

pub(crate) fn is_old(transaction: &Transaction) -> bool {
    transaction.age_ms.is_some_and(|age_ms| age_ms >= OLD_MS)
}

/// The time until the coordinator aborts a transaction that has no outcome yet.
pub(crate) fn time_left_ms(transaction: &Transaction) -> Option<u64> {
    if transaction.state != ONGOING {
        return None;
    }

    let age_ms = transaction.age_ms?;
    Some(transaction.timeout_ms.saturating_sub(age_ms))
}

/// Lists the unfinished transactions of all coordinators, oldest first, with the names of their partitions. A broker
/// leaves out the transactional ids that the caller may not describe.
pub(crate) async fn list(kafka: &mut Kafka) -> Result<TransactionList, Failure> {
    let mut list = TransactionList {
        cluster_id: kafka.cluster_id.clone(),
        ..TransactionList::default()
    };

    let request =
        ListTransactionsRequest::default().with_state_filters(UNFINISHED.map(text).into());
    let requests = kafka
        .nodes()
        .into_iter()
        .map(|node| (node, request.clone()));
    let mut descriptions = Vec::new();
    for (node, response) in kafka.send_each(requests).await {
        match response {
            Ok(response) if response.error_code == 0 => {
                let ids = Vec::from_iter(
                    response
                        .transaction_states
                        .into_iter()
                        .map(|state| state.transactional_id),
                );
                if !ids.is_empty() {
                    descriptions.push((
                        node,
                        DescribeTransactionsRequest::default().with_transactional_ids(ids),
                    ));
                }
            }
            Err(failure) if !failure.error.retryable => return Err(failure),
            _ => list.unreachable_nodes.push(node_id(node)),
        }
    }

    for (node, response) in kafka.send_each(descriptions).await {
        let Ok(response) = response else {
            list.unreachable_nodes.push(node_id(node));
            continue;
        };

        let states = response.transaction_states;
        if states.iter().any(|state| is_retriable(state.error_code)) {
            list.unreachable_nodes.push(node_id(node));
        }
        // A transaction may have finished since it was listed.
        let unfinished = states.iter().filter(|state| is_unfinished(state));
        list.transactions
            .extend(unfinished.map(|state| convert(state, node)));
    }

    list.transactions
        .sort_by_key(|transaction| transaction.started_at_ms);
    Ok(list)
}

/// Like [`list`], and also counts as unreachable the replicas of coordinator partitions that have no leader. Brokers
/// that are down vanish from the metadata, so the list would otherwise look complete.
pub(crate) async fn list_with_offline(kafka: &mut Kafka) -> Result<TransactionList, Failure> {
    let mut list = list(kafka).await?;
    let metadata = kafka.metadata(Some(&[STATE_TOPIC.to_owned()])).await?;
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        if partition.leader_id.0 < 0 {
            list.unreachable_nodes
                .extend(partition.replica_nodes.iter().map(|node| node_id(node.0)));
        }
    }

    list.unreachable_nodes.sort_unstable();
    list.unreachable_nodes.dedup();
    Ok(list)
}

/// Describes a transactional id, without the offsets of its partitions. Waits for a coordinator that is moving.
pub(crate) async fn describe(kafka: &mut Kafka, id: &str) -> Result<Transaction, Failure> {
    if !kafka.offers(&DescribeTransactionsRequest::default()) {
        return Err(Failure::not_offered(
            "this broker cannot describe transactions; Kafka can from version 3.0 on",
        ));
    }

    // FindCoordinator would create the topic on a cluster that has never had a transaction.
    if find(kafka, STATE_TOPIC)
        .await
        .is_err_and(|failure| failure.error.code == Code::NotFound)
    {
        return Err(unknown_id(id));
    }

    let deadline = Instant::now() + kafka.timeout();
    loop {
        match ask_coordinator(kafka, id).await {
            Err(failure) if failure.error.retryable && Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await
            }
            described => return described,
        }
    }
}

async fn ask_coordinator(kafka: &mut Kafka, id: &str) -> Result<Transaction, Failure> {
    let subject = format!("transactional id {id:?}");
    let request = FindCoordinatorRequest::default()
        .with_key(text(id))
        .with_key_type(TRANSACTION_KEY);
    let found = kafka.send_any(&request).await?;
    check(found.error_code, &subject, None)?;

    let request = DescribeTransactionsRequest::default()
        .with_transactional_ids(vec![TransactionalId(text(id))]);
    let response = kafka.send(found.node_id.0, &request).await?;
    match response.transaction_states.first() {
        Some(state) if state.error_code != ResponseError::TransactionalIdNotFound.code() => {
            check(state.error_code, &subject, None)?;
            Ok(convert(state, found.node_id.0))
        }
        _ => Err(unknown_id(id)),
    }
}

/// Adds the leader and the offsets of those partitions whose leaders respond.
pub(crate) async fn add_offsets(kafka: &mut Kafka, transaction: &mut Transaction) {
    let mut by_topic: BTreeMap<String, BTreeMap<i32, &mut TransactionPartition>> = BTreeMap::new();
    for row in &mut transaction.partitions {
        if let Some((topic, number)) = row.partition.rsplit_once('/')
            && let Ok(number) = number.parse::<i32>()
        {
            by_topic
                .entry(topic.to_owned())
                .or_default()
                .insert(number, row);
        }
    }

    for (topic, rows) in by_topic {
        let Ok(found) = find(kafka, &topic).await else {
            continue;
        };
        let mut leaders = leaders(&found);
        leaders.retain(|number, _| rows.contains_key(number));

        // In this order, the last stable offset cannot be beyond the end.
        let stable = last_stable_offsets(kafka, &topic, &leaders).await;
        let ends = offsets(kafka, &topic, &leaders, LATEST).await;
        for (number, row) in rows {
            if let Some(end) = ends.get(&number) {
                row.leader = leaders.get(&number).copied().map(node_id);
                row.last_stable_offset = stable.get(&number).copied();
                row.high_watermark = Some(*end);
            }
        }
    }
}

async fn last_stable_offsets(
    kafka: &mut Kafka,
    topic: &str,
    leaders: &BTreeMap<i32, i32>,
) -> Offsets {
    let requests = group_by_leader(leaders)
        .into_iter()
        .map(|(leader, partitions)| {
            (
                leader,
                requests::list_offsets(topic, partitions, LATEST)
                    .with_isolation_level(READ_COMMITTED),
            )
        });

    let responses = kafka.send_each(requests).await;
    responses
        .into_iter()
        .filter_map(|(_, response)| response.ok())
        .flat_map(|response| response.topics)
        .flat_map(|topic| topic.partitions)
        .filter(|partition| partition.error_code == 0)
        .map(|partition| (partition.partition_index, partition.offset))
        .collect()
}

/// Returns the producers of those partitions of a topic that have a leader.
pub(crate) async fn producers(kafka: &mut Kafka, topic: &str) -> Result<Vec<Producer>, Failure> {
    read_producers(kafka, &[topic.to_owned()], &PartitionSet::new()).await
}

/// Returns the transactions that have long been open in these topics and that no coordinator will end.
pub(crate) async fn hanging(
    kafka: &mut Kafka,
    topics: &[String],
) -> Result<Vec<Producer>, Failure> {
    let mut suspects = read_producers(kafka, topics, &PartitionSet::new()).await?;
    suspects.retain(Producer::is_overdue);
    retain_forgotten(kafka, &mut suspects).await?;
    Ok(suspects)
}

/// Keeps the producers that have a transaction open in their partition, which no coordinator knows.
pub(crate) async fn retain_forgotten(
    kafka: &mut Kafka,
    suspects: &mut Vec<Producer>,
) -> Result<(), Failure> {
    suspects.retain(|producer| producer.transaction_start_offset.is_some());
    if suspects.is_empty() {
        return Ok(());
    }

    // The transaction of an id that the caller may not describe would look forgotten.
    visibility::require_all_transactional_ids(kafka).await?;
    let known = list_with_offline(kafka).await?;
    if !known.unreachable_nodes.is_empty() {
        let message = format!(
            "the transaction coordinators on node {} do not respond",
            listed(&known.unreachable_nodes)
        );
        return Err(Failure::new(Code::NoLeader, message).hint("chronikctl health"));
    }
    suspects.retain(|producer| {
        !known
            .transactions
            .iter()
            .any(|transaction| will_end(transaction, producer))
    });

    // A transaction that ended before the coordinators were asked is no longer open in its partition either.
    let topics = BTreeSet::from_iter(suspects.iter().map(|producer| producer.topic.clone()));
    let present = read_producers(kafka, &Vec::from_iter(topics), &PartitionSet::new()).await?;
    suspects.retain(|producer| present.contains(producer));
    Ok(())
}

/// Whether this transaction will write a marker for the producer to its partition.
fn will_end(transaction: &Transaction, producer: &Producer) -> bool {
    transaction.producer_id == producer.producer_id
        && transaction
            .partitions
            .iter()
            .any(|row| row.partition == producer.partition_name())
}

/// Returns the producers of some partitions. Unlike [`producers`], it leaves the others of their topics in hibernation.
pub(crate) async fn producers_in(
    kafka: &mut Kafka,
    partitions: &PartitionSet,
) -> Result<Vec<Producer>, Failure> {
    let topics: Vec<String> = partitions.keys().cloned().collect();
    read_producers(kafka, &topics, partitions).await
}

/// Of a topic in `only`, just the listed partitions are asked.
async fn read_producers(
    kafka: &mut Kafka,
    topics: &[String],
    only: &PartitionSet,
) -> Result<Vec<Producer>, Failure> {
    let mut requests: BTreeMap<i32, DescribeProducersRequest> = BTreeMap::new();
    for topic in kafka.metadata(Some(topics)).await?.topics {
        let name = name_of(&topic);
        outcome(topic.error_code, "topic", &name, None)?;
        let mut leaders = leaders(&topic);
        if let Some(wanted) = only.get(&name) {
            leaders.retain(|partition, _| wanted.contains(partition));
        }
        for (leader, partitions) in group_by_leader(&leaders) {
            let wanted = TopicRequest::default()
                .with_name(topic_name(&name))
                .with_partition_indexes(partitions);
            requests.entry(leader).or_default().topics.push(wanted);
        }
    }

    let mut producers = Vec::new();
    for (leader, response) in kafka.send_each(requests).await {
        for topic in response?.topics {
            let subject = format!(
                "listing the producers of {} (needs Read on the topic)",
                topic.name.as_str()
            );
            for partition in &topic.partitions {
                check(partition.error_code, &subject, None)?;
                producers.extend(partition.active_producers.iter().map(|state| Producer {
                    topic: topic.name.to_string(),
                    partition: partition.partition_index,
                    leader,
                    producer_id: state.producer_id.0,
                    producer_epoch: state.producer_epoch,
                    coordinator_epoch: state.coordinator_epoch,
                    last_timestamp_ms: state.last_timestamp,
                    transaction_start_offset:
                        Some(state.current_txn_start_offset).filter(|offset| *offset >= 0),
                }));
            }
        }
    }
    Ok(producers)
}

fn group_by_leader(leaders: &BTreeMap<i32, i32>) -> BTreeMap<i32, Vec<i32>> {
    let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (partition, leader) in leaders {
        by_leader.entry(*leader).or_default().push(*partition);
    }
    by_leader
}

fn is_unfinished(state: &TransactionState) -> bool {
    UNFINISHED.contains(&state.transaction_state.as_str())
}

fn convert(state: &TransactionState, coordinator: i32) -> Transaction {
    let started_at_ms = if is_unfinished(state) {
        u64::try_from(state.transaction_start_time_ms).ok()
    } else {
        None
    };

    let partitions = state.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|number| (topic.topic.as_str(), *number))
    });
    let partitions = BTreeSet::from_iter(partitions)
        .into_iter()
        .map(|(topic, number)| TransactionPartition {
            partition: format!("{topic}/{number}"),
            ..TransactionPartition::default()
        });

    Transaction {
        transactional_id: state.transactional_id.to_string(),
        state: state.transaction_state.to_string(),
        producer_id: state.producer_id.0,
        producer_epoch: state.producer_epoch.into(),
        coordinator: node_id(coordinator),
        timeout_ms: state.transaction_timeout_ms.unsigned_abs().into(),
        started_at_ms,
        // The protocol does not carry the coordinator's present time, so this relies on our own clock.
        age_ms: started_at_ms.map(|at_ms| clock::wall_ms().saturating_sub(at_ms)),
        partitions: partitions.collect(),
    }
}

fn node_id(broker: i32) -> u64 {
    broker.unsigned_abs().into()
}

fn unknown_id(id: &str) -> Failure {
    Failure::new(
        Code::NotFound,
        format!("there is no transactional id {id:?}"),
    )
    .hint("chronikctl txn list")
}

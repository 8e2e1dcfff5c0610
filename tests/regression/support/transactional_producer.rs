//! A transactional producer on the wire, for tests that choose the version and the content of each request.

use std::net::SocketAddr;
use std::time::Duration;

use chronik_client::{Connection, requests, text, topic_name};
use chronik_local::{Node, wait};
use chronik_records::BatchBuilder;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;

use crate::support::batches::now_ms;

pub(crate) const GROUP_KEY: i8 = 0;
pub(crate) const TRANSACTION_KEY: i8 = 1;
/// A transaction timeout that no test reaches.
pub(crate) const LONG_MS: i32 = 600_000;
const BOUND: Duration = Duration::from_secs(60);
/// The node does not lead the partition or the coordinator, or that is unavailable or busy.
const RETRIABLE: [i16; 9] = [3, 6, 7, 14, 15, 16, 19, 51, 78];

/// A producer id and its epoch.
pub(crate) type Pair = (i64, i16);

/// Writes to partition 0 of one topic. All its records have the same key.
pub(crate) struct Producer {
    nodes: Vec<SocketAddr>,
    pub(crate) name: TransactionalId,
    topic: TopicName,
    /// The pair and the next sequence of [`Self::send`], [`Self::commit`] and [`Self::abort`].
    pub(crate) pair: Pair,
    sequence: i32,
}

impl Producer {
    /// Sends nothing.
    pub(crate) fn new(nodes: &[&Node], name: &str, topic: &str) -> Producer {
        Producer {
            nodes: nodes.iter().map(|node| node.kafka_address()).collect(),
            name: TransactionalId(text(name)),
            topic: topic_name(topic),
            pair: (-1, -1),
            sequence: 0,
        }
    }

    pub(crate) fn start(nodes: &[&Node], name: &str, topic: &str) -> Producer {
        let mut producer = Producer::new(nodes, name, topic);
        producer.find_coordinator(TRANSACTION_KEY, name);
        producer.pair = producer.init(LONG_MS, None, 5).unwrap();
        producer
    }

    /// Writes a record in the dialect of KIP-890, and returns its offset.
    pub(crate) fn send(&mut self, value: &str) -> i64 {
        let offset = self.produce(self.pair, self.sequence, value, 12);
        self.sequence += 1;
        offset.unwrap()
    }

    pub(crate) fn commit(&mut self) {
        (self.pair, self.sequence) = (self.end(self.pair, true, 5).unwrap(), 0);
    }

    pub(crate) fn abort(&mut self) {
        (self.pair, self.sequence) = (self.end(self.pair, false, 5).unwrap(), 0);
    }

    /// Waits until all markers of the last transaction are committed. The coordinator aborts an empty one only then.
    pub(crate) fn await_markers(&mut self) {
        self.abort();
    }

    /// Writes the only batch of this transaction in any partition, in the dialect of KIP-890.
    pub(crate) fn send_batch(&self, topic: &str, partition: i32, records: &[(String, String)]) {
        let mut batch = BatchBuilder::transactional(self.pair.0, self.pair.1, 0);
        for (key, value) in records {
            batch.push(
                now_ms() as i64,
                Some(key.as_bytes()),
                Some(value.as_bytes()),
                &[],
            );
        }

        let request = requests::produce(topic, [(partition, batch.build().into())], BOUND / 2)
            .with_transactional_id(Some(self.name.clone()));
        let error = |it: &ProduceResponse| it.responses[0].partition_responses[0].error_code;
        self.call(12, &request, error).unwrap();
    }

    /// Returns the node id. The first call creates the coordinator's topic.
    pub(crate) fn find_coordinator(&self, key_type: i8, key: &str) -> usize {
        let request = FindCoordinatorRequest::default().with_key_type(key_type);
        let found = self.call(3, &request.with_key(text(key)), |it| it.error_code);
        found.unwrap().node_id.0.try_into().unwrap()
    }

    pub(crate) fn init(
        &self,
        timeout_ms: i32,
        expected: Option<Pair>,
        version: i16,
    ) -> Result<Pair, i16> {
        let (producer_id, epoch) = expected.unwrap_or((-1, -1));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.name.clone()))
            .with_transaction_timeout_ms(timeout_ms)
            .with_producer_id(ProducerId(producer_id))
            .with_producer_epoch(epoch);
        let response = self.call(version, &request, |it| it.error_code)?;
        Ok((response.producer_id.0, response.producer_epoch))
    }

    /// Returns the error code of each partition.
    pub(crate) fn add(
        &self,
        pair: Pair,
        topic: &str,
        partitions: &[i32],
        version: i16,
    ) -> Vec<i16> {
        let topic = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.to_vec());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(ProducerId(pair.0))
            .with_v3_and_below_producer_epoch(pair.1)
            .with_v3_and_below_topics(vec![topic]);
        let errors = |response: &AddPartitionsToTxnResponse| {
            let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
            Vec::from_iter(results.iter().map(|result| result.partition_error_code))
        };
        errors(&call_until_definite(&self.nodes, version, &request, |it| {
            errors(it)[0]
        }))
    }

    /// Returns the record's offset.
    pub(crate) fn produce(
        &self,
        pair: Pair,
        sequence: i32,
        value: &str,
        version: i16,
    ) -> Result<i64, i16> {
        let mut batch = BatchBuilder::transactional(pair.0, pair.1, sequence);
        batch.push(now_ms() as i64, Some(b"key"), Some(value.as_bytes()), &[]);
        let partition = produce_request::PartitionProduceData::default();
        let topic = produce_request::TopicProduceData::default()
            .with_name(self.topic.clone())
            .with_partition_data(vec![partition.with_records(Some(batch.build().into()))]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.name.clone()))
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic]);
        let error = |it: &ProduceResponse| it.responses[0].partition_responses[0].error_code;
        let response = self.call(version, &request, error)?;
        Ok(response.responses[0].partition_responses[0].base_offset)
    }

    /// Commits an offset of partition 0 in the transaction. Returns the error code.
    pub(crate) fn commit_offset(
        &self,
        group: &str,
        topic: &str,
        version: i16,
        generation: i32,
        offset: i64,
    ) -> i16 {
        let partition = txn_offset_commit_request::TxnOffsetCommitRequestPartition::default()
            .with_committed_offset(offset);
        let topic = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(ProducerId(self.pair.0))
            .with_producer_epoch(self.pair.1)
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic]);

        let response = self.call(version, &request, |it| {
            it.topics[0].partitions[0].error_code
        });
        response.err().unwrap_or(0)
    }

    /// From version 5 on, returns the pair of the next transaction.
    pub(crate) fn end(&self, pair: Pair, commits: bool, version: i16) -> Result<Pair, i16> {
        let response = self.call(version, &self.end_request(pair, commits), |it| {
            it.error_code
        })?;
        Ok((response.producer_id.0, response.producer_epoch))
    }

    pub(crate) fn end_request(&self, pair: Pair, commits: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(ProducerId(pair.0))
            .with_producer_epoch(pair.1)
            .with_committed(commits)
    }

    pub(crate) fn call<R: Request>(
        &self,
        version: i16,
        request: &R,
        error_of: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, i16> {
        call_any(&self.nodes, version, request, error_of)
    }
}

/// Waits until no transaction is open in a partition, and returns its end. A restore leaves some to be aborted.
pub(crate) fn await_stable_end(node: &Node, topic: &str, partition: i32) -> i64 {
    let list_end = |isolation_level: i8| {
        let request = requests::list_offsets(topic, [partition], chronik_client::LATEST)
            .with_isolation_level(isolation_level);
        let error = |it: &ListOffsetsResponse| it.topics[0].partitions[0].error_code;
        let response = call_any(&[node.kafka_address()], 9, &request, error).unwrap();
        response.topics[0].partitions[0].offset
    };

    let stable = wait::until("all transactions to end", BOUND, || {
        let stable_offset = list_end(1);
        (stable_offset == list_end(0)).then_some(stable_offset)
    });
    stable.unwrap()
}

/// Sends a request to the nodes in turn until one is responsible for it.
pub(crate) fn call_any<R: Request>(
    nodes: &[SocketAddr],
    version: i16,
    request: &R,
    error_of: impl Fn(&R::Response) -> i16,
) -> Result<R::Response, i16> {
    let response = call_until_definite(nodes, version, request, &error_of);
    match error_of(&response) {
        0 => Ok(response),
        error => Err(error),
    }
}

/// Also repeats a request whose connection is closed, as a coordinator does with one that is older than its load.
fn call_until_definite<R: Request>(
    nodes: &[SocketAddr],
    version: i16,
    request: &R,
    error_of: impl Fn(&R::Response) -> i16,
) -> R::Response {
    let call = |address: &SocketAddr| {
        let mut connection = Connection::open(*address, "transactional", BOUND).ok()?;
        let response = connection.call(version, request, BOUND).ok();
        response.filter(|response| !RETRIABLE.contains(&error_of(response)))
    };
    wait::until("a definite response", BOUND, || nodes.iter().find_map(call)).unwrap()
}

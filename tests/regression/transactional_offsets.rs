//! Offsets that are committed in a transaction count only once it commits, in both dialects and across restarts.

use std::net::SocketAddr;
use std::time::Duration;

use chronik_client::{text, topic_name};
use chronik_local::wait;
use chronik_records::BatchBuilder;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;

use crate::cluster::try_create;
use crate::support::Broker;
use crate::wire::Wire;

const GROUP: &str = "billing";
const TOPIC: &str = "orders";
const BOUND: Duration = Duration::from_secs(60);
/// A coordinator is loading, unavailable, elsewhere, or busy with the previous transaction.
const RETRIABLE: [i16; 4] = [14, 15, 16, 51];
const ILLEGAL_GENERATION: i16 = 22;
const INVALID_PRODUCER_EPOCH: i16 = 47;
const INVALID_TXN_STATE: i16 = 48;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;

#[test]
fn pending_offsets_are_invisible_until_the_commit_and_survive_a_kill() {
    let mut broker = Broker::start();
    let address = broker.kafka_address();
    assert_eq!(try_create(&mut Wire::connect(&broker), TOPIC, 1), 0);
    let mut producer = Producer::start(address, "payments-1");

    // The old dialect: the client adds the group's partition itself.
    assert_eq!(producer.commit_offset(3, -1, 5), INVALID_TXN_STATE);
    producer.add_offsets();
    assert_eq!(producer.commit_offset(3, 7, 5), ILLEGAL_GENERATION);
    assert_eq!(producer.commit_offset(3, -1, 5), 0);
    for _ in 0..2 {
        assert_eq!(fetch(address, false), Ok(-1));
        assert_eq!(fetch(address, true), Err(UNSTABLE_OFFSET_COMMIT));
        broker.kill_and_restart();
    }
    assert_eq!(producer.end(3, true), 0);
    assert_eq!(await_stable(address), 5);

    // The new one: the commit adds it, and the end raises the epoch.
    assert_eq!(producer.commit_offset(5, -1, 9), 0);
    assert_eq!(producer.end(5, false), 0);
    assert_eq!(await_stable(address), 5);
    assert_eq!(producer.commit_offset(5, -1, 12), 0);
    assert_eq!(producer.end(5, true), 0);
    assert_eq!(await_stable(address), 12);

    // A successor aborts what is pending, and fences the producer.
    assert_eq!(producer.commit_offset(5, -1, 20), 0);
    Producer::start(address, "payments-1");
    assert_eq!(producer.commit_offset(5, -1, 21), INVALID_PRODUCER_EPOCH);
    assert_eq!(await_stable(address), 12);
    broker.kill_and_restart();
    assert_eq!(fetch(address, true), Ok(12));
    broker.finish();
}

/// A transactional producer. As clients do, it finds the coordinator again after a retriable error.
pub(crate) struct Producer {
    bootstrap: SocketAddr,
    id: TransactionalId,
    producer_id: ProducerId,
    epoch: i16,
    sequence: i32,
}

impl Producer {
    pub(crate) fn start(bootstrap: SocketAddr, id: &str) -> Producer {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(id))))
            .with_transaction_timeout_ms(600_000);
        let (error, response) = call_coordinator(bootstrap, (1, id), |wire| {
            let response = wire.call(4, &request);
            (response.error_code, response)
        });
        assert_eq!(error, 0);
        Producer {
            bootstrap,
            id: TransactionalId(text(id)),
            producer_id: response.producer_id,
            epoch: response.producer_epoch,
            sequence: 0,
        }
    }

    /// Writes to partition 0, in the new dialect.
    pub(crate) fn produce(&mut self, leader: SocketAddr, topic: &str, value: &str) {
        const NOT_ENOUGH_REPLICAS: i16 = 19;
        let mut batch = BatchBuilder::transactional(self.producer_id.0, self.epoch, self.sequence);
        batch.push(-1, None, Some(value.as_bytes()), &[]);
        self.sequence += 1;
        let partition = PartitionProduceData::default().with_records(Some(batch.build().into()));
        let topic = TopicProduceData::default()
            .with_name(topic_name(topic))
            .with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic]);
        let mut wire = Wire::connect_to(leader);
        let error = wait::until("an enlistment", BOUND, || {
            let error = wire.call(12, &request).responses[0].partition_responses[0].error_code;
            (error != NOT_ENOUGH_REPLICAS).then_some(error)
        });
        assert_eq!(error.unwrap(), 0);
    }

    /// Returns the error code.
    pub(crate) fn end(&mut self, version: i16, commits: bool) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id)
            .with_producer_epoch(self.epoch)
            .with_committed(commits);
        let (error, response) = call_coordinator(self.bootstrap, (1, &self.id), |wire| match wire
            .try_call(version, &request)
        {
            Some(response) => (response.error_code, response),
            // The coordinator closes a connection that may be older than its leader epoch.
            None => (RETRIABLE[0], EndTxnResponse::default()),
        });
        if error == 0 && version >= 5 {
            (self.producer_id, self.epoch, self.sequence) =
                (response.producer_id, response.producer_epoch, 0);
        }
        error
    }

    fn add_offsets(&self) {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id)
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text(GROUP)));
        let added = call_coordinator(self.bootstrap, (1, &self.id), |wire| {
            (wire.call(3, &request).error_code, ())
        });
        assert_eq!(added.0, 0);
    }

    /// Returns the error code.
    fn commit_offset(&self, version: i16, generation: i32, offset: i64) -> i16 {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id)
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text(GROUP)))
            .with_generation_id(generation)
            .with_topics(vec![topic]);
        let commit = |wire: &mut Wire| {
            (
                wire.call(version, &request).topics[0].partitions[0].error_code,
                (),
            )
        };
        call_coordinator(self.bootstrap, (0, GROUP), commit).0
    }
}

/// Repeats a call to the coordinator of a key type and key until its error is not retriable.
fn call_coordinator<T>(
    bootstrap: SocketAddr,
    (key_type, key): (i8, &str),
    call: impl Fn(&mut Wire) -> (i16, T),
) -> (i16, T) {
    let find = FindCoordinatorRequest::default()
        .with_key_type(key_type)
        .with_key(text(key));
    let response = wait::until("a response of the coordinator", BOUND, || {
        let found = Wire::connect_to(bootstrap).call(2, &find);
        let address = format!("{}:{}", found.host.as_str(), found.port)
            .parse()
            .ok();
        let response = call(&mut Wire::connect_to(
            address.filter(|_| found.error_code == 0)?,
        ));
        (!RETRIABLE.contains(&response.0)).then_some(response)
    });
    response.unwrap()
}

fn fetch(bootstrap: SocketAddr, require_stable: bool) -> Result<i64, i16> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(GROUP)))
        .with_topics(Some(vec![topic]))
        .with_require_stable(require_stable);
    let (error, response) = call_coordinator(bootstrap, (0, GROUP), |wire| {
        let response = wire.call(7, &request);
        (response.error_code, response)
    });
    assert_eq!(error, 0);
    match &response.topics[0].partitions[0] {
        partition if partition.error_code == 0 => Ok(partition.committed_offset),
        partition => Err(partition.error_code),
    }
}

/// The markers follow the response to EndTxn.
fn await_stable(bootstrap: SocketAddr) -> i64 {
    wait::until("a stable offset", BOUND, || fetch(bootstrap, true).ok()).unwrap()
}

//! The client side of a fetch session (KIP-227).

use std::time::Duration;

use chronik_client::{InFlight, topic_name};
use chronik_local::{Node, wait};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};

use crate::support::counter;
use crate::support::wire::Wire;

pub(crate) const VERSION: i16 = 12;
const BOUND: Duration = Duration::from_secs(60);
/// Longer than the timeout of [`Wire`], so only a wake-up ends such a fetch in time.
const LONG_WAIT_MS: i32 = 300_000;

/// The client's side of a session on one topic.
pub(crate) struct Session {
    pub(crate) wire: Wire,
    topic: &'static str,
    pub(crate) id: i32,
    pub(crate) epoch: i32,
}

impl Session {
    /// Starts at offset 0 of each partition, and returns once none of them has an error.
    pub(crate) fn open(mut wire: Wire, topic: &'static str, partitions: i32) -> Session {
        let positions = Vec::from_iter((0..partitions).map(|partition| (partition, 0)));
        let id = wait::until("a full fetch without errors", BOUND, || {
            let response = wire.call(VERSION, &request(0, 0, topic, &positions));
            let id = response.session_id;
            let rows = rows(response);
            assert_eq!(rows.len(), positions.len());
            rows.iter().all(|row| row.error_code == 0).then_some(id)
        });

        Session {
            wire,
            topic,
            id: id.unwrap(),
            epoch: 1,
        }
    }

    /// An incremental fetch that sets these offsets, and does not wait.
    pub(crate) fn fetch(&mut self, positions: &[(i32, i64)]) -> Vec<PartitionData> {
        let request = self.next_request(positions);
        self.call(&request)
    }

    /// Returns once the node holds an incremental fetch.
    pub(crate) fn start_waiting(&mut self, node: &Node) -> InFlight<FetchRequest> {
        let request = self.next_request(&[]).with_max_wait_ms(LONG_WAIT_MS);
        let in_flight = self.wire.send(VERSION, &request);
        await_gauge(node, "chronik_fetch_waiting", 1);
        in_flight
    }

    pub(crate) fn receive(&mut self, in_flight: InFlight<FetchRequest>) -> Vec<PartitionData> {
        let response = self.wire.receive(in_flight);
        assert_eq!((response.error_code, response.session_id), (0, self.id));
        rows(response)
    }

    pub(crate) fn next_request(&mut self, positions: &[(i32, i64)]) -> FetchRequest {
        self.epoch += 1;
        request(self.id, self.epoch - 1, self.topic, positions)
    }

    pub(crate) fn call(&mut self, request: &FetchRequest) -> Vec<PartitionData> {
        let in_flight = self.wire.send(VERSION, request);
        self.receive(in_flight)
    }
}

/// The indexes of the partitions that have records.
pub(crate) fn with_records(rows: &[PartitionData]) -> Vec<i32> {
    let rows = rows.iter();
    let rows = rows.filter(|row| row.records.as_ref().is_some_and(|it| !it.is_empty()));
    rows.map(|row| row.partition_index).collect()
}

pub(crate) fn request(id: i32, epoch: i32, topic: &str, positions: &[(i32, i64)]) -> FetchRequest {
    let partition = |&(index, offset): &(i32, i64)| {
        FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 20)
    };

    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(positions.iter().map(partition).collect());
    FetchRequest::default()
        .with_session_id(id)
        .with_session_epoch(epoch)
        .with_min_bytes(1)
        .with_topics(Vec::from_iter((!positions.is_empty()).then_some(topic)))
}

pub(crate) fn rows(response: FetchResponse) -> Vec<PartitionData> {
    let topics = response.responses.into_iter();
    topics.flat_map(|topic| topic.partitions).collect()
}

pub(crate) fn await_gauge(node: &Node, series: &'static str, value: u64) {
    let reached = || (counter(node, series) == value).then_some(());
    wait::until(series, BOUND, reached).unwrap();
}

//! `chronik-client` for tests: a fixed timeout, and a panic instead of an error.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_client::{Connection, InFlight, requests};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::protocol::Request;

use crate::support::Broker;

/// Upper bound for any response in a test, even to a join.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Wire(Connection);

impl From<Connection> for Wire {
    fn from(connection: Connection) -> Wire {
        Wire(connection)
    }
}

impl Wire {
    /// Logs in as the administrator, if the broker is secured.
    pub(crate) fn connect(broker: &Broker) -> Wire {
        let endpoint = broker.kafka_endpoint();
        let opened = Connection::open_with(endpoint.address, "wire", TIMEOUT, &endpoint.connector);
        Wire(opened.expect("the broker listens"))
    }

    pub(crate) fn connect_to(address: SocketAddr) -> Wire {
        Wire(Connection::open(address, "wire", TIMEOUT).expect("the broker listens"))
    }

    pub(crate) fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.0.call(version, request, TIMEOUT).expect("a response")
    }

    /// Creates a topic, and fails if the broker refuses it or needs longer than `timeout`.
    pub(crate) fn create_topic(
        &mut self,
        topic: CreatableTopic,
        timeout: Duration,
    ) -> CreatableTopicResult {
        let request = requests::create_topics([topic], timeout);
        let result = self.call(5, &request).topics.remove(0);
        assert_eq!(result.error_code, 0, "{:?}", result.error_message);
        result
    }

    /// Sends a batch to one partition, once, and returns that partition's result.
    pub(crate) fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        batch: Bytes,
        acks: i16,
    ) -> PartitionProduceResponse {
        let request =
            requests::produce(topic, [(partition, batch)], Duration::from_secs(30)).with_acks(acks);
        let mut topic = self.call(9, &request).responses.remove(0);
        topic.partition_responses.remove(0)
    }

    /// Sends a fetch of one partition, once, and returns that partition's result.
    pub(crate) fn fetch(&mut self, version: i16, request: &FetchRequest) -> PartitionData {
        let mut topic = self.call(version, request).responses.remove(0);
        topic.partitions.remove(0)
    }

    /// Whether a response arrives; false means that the node closed the connection.
    pub(crate) fn gets_response<R: Request>(&mut self, version: i16, request: &R) -> bool {
        self.0.call(version, request, TIMEOUT).is_ok()
    }

    /// Sends without waiting; responses arrive in the same order.
    pub(crate) fn send<R: Request>(&mut self, version: i16, request: &R) -> InFlight<R> {
        let sent = self.0.send(version, request, Instant::now() + TIMEOUT);
        sent.expect("the broker reads the request")
    }

    pub(crate) fn receive<R: Request>(&mut self, in_flight: InFlight<R>) -> R::Response {
        let response = self.0.receive(in_flight, Instant::now() + TIMEOUT);
        response.expect("a response")
    }
}

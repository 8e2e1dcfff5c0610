//! The offsets of a tiered topic.

use chronik_client::requests;
use chronik_local::Node;

use crate::support::wire::Wire;

pub(crate) const TOPIC: &str = "orders";
pub(crate) const EARLIEST_LOCAL: i64 = -4;
pub(crate) const LATEST_TIERED: i64 = -5;

/// Returns the offset, or the Kafka error code.
pub(crate) fn try_list_offset(node: &Node, timestamp: i64) -> Result<i64, i16> {
    let request = requests::list_offsets(TOPIC, [0], timestamp);
    let response = Wire::connect_to(node.kafka_address()).call(9, &request);
    let found = &response.topics[0].partitions[0];
    match found.error_code {
        0 => Ok(found.offset),
        error => Err(error),
    }
}

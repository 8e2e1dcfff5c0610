//! The offsets and the objects of a tiered topic.

use std::fs;
use std::path::{Path, PathBuf};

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

/// The files below a directory, except snapshots, markers and generations.
pub(crate) fn list_objects(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    let list = |path: PathBuf| {
        if path.is_dir() {
            list_objects(&path)
        } else {
            vec![path]
        }
    };
    let paths = paths.filter(|path| {
        !path.ends_with("snapshots") && !path.ends_with("markers") && !path.ends_with("generations")
    });
    paths.flat_map(list).collect()
}

pub(crate) fn directory_of(address: &str) -> PathBuf {
    PathBuf::from(address.strip_prefix("file://").expect("a directory"))
}

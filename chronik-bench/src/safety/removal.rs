//! The cleaner and the sizes of topics, for the end of a run and for `clean`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;

use super::{Broker, User};
use crate::client::{CLIENT_ID, ClientSettings};
use crate::error::BenchError;
use crate::output;
use crate::topic::TopicLayout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a cluster in which no broker responds.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Cleaner = chronik_client::Cleaner<User>;

/// Returns a cleaner that talks only to the cluster of these brokers.
pub(crate) fn create_cleaner(
    client: &ClientSettings,
    brokers: &[Broker],
) -> Result<Cleaner, BenchError> {
    let cluster_id = brokers
        .first()
        .and_then(|broker| broker.cluster_id.as_deref());
    let brokers = User::new(client, cluster_id)?.brokers(CLIENT_ID, brokers, CONNECT_TIMEOUT);
    Ok(Cleaner::new(brokers).attended(OUTAGE_TIMEOUT, |error| {
        output::note(&format!("warning: {error}; trying again"));
    }))
}

/// Returns the size of each topic with all its replicas, or nothing unless every broker tells its part.
pub(crate) fn measure_topics(brokers: &[Broker], topics: &[TopicLayout]) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::<String, u64>::new();
    for broker in brokers {
        let dirs = broker
            .connect()
            .and_then(|mut connection| connection.describe_log_dirs(topics));
        let Ok(dirs) = dirs else {
            return BTreeMap::new();
        };

        for topic in dirs.iter().flat_map(|dir| &dir.topics) {
            let size = sizes.entry(topic.name.to_string()).or_default();
            for partition in &topic.partitions {
                *size = size.saturating_add_signed(partition.partition_size);
            }
        }
    }
    sizes
}

pub(crate) fn describe_size(bytes: Option<u64>) -> String {
    match bytes {
        Some(bytes) => format!("{} on all replicas", ByteSize(bytes)),
        None => "size unknown".to_owned(),
    }
}

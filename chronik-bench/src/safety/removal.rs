//! Finds and deletes the tool's own topics and consumer groups, at the end of a run and for `clean`.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use super::{Broker, Owner};
use crate::error::BenchError;
use crate::output;
use crate::topic::{Cluster, TopicLayout};

/// The members of a killed run stay in their group until their session expires, by default after 45 seconds.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A consumer group that a run has created.
pub(crate) struct OwnGroup {
    pub(crate) owner: Owner,
    pub(crate) name: String,
    coordinator: Broker,
}

pub(crate) fn list_own_groups(broker: &Broker) -> Result<Vec<OwnGroup>, BenchError> {
    let mut groups = Vec::new();
    for name in broker.connect()?.list_groups()? {
        if let Some(owner) = Owner::from_name(&name) {
            groups.push(OwnGroup {
                owner,
                name,
                coordinator: broker.clone(),
            });
        }
    }
    Ok(groups)
}

pub(crate) fn delete_group(group: &OwnGroup) -> Result<(), BenchError> {
    let name = &group.name;
    let mut connection = group.coordinator.connect()?;
    if connection.delete_group(name)? {
        return Ok(());
    }

    output::note(&format!(
        "waiting for the members of group {name} to time out"
    ));
    poll_until(&format!("group {name} still has members"), || {
        connection.delete_group(name)
    })
}

/// Deletes topics, and waits until the cluster no longer lists them.
pub(crate) fn delete_topics(cluster: &Cluster, names: &[String]) -> Result<(), BenchError> {
    if names.is_empty() {
        return Ok(());
    }

    for name in names {
        assert!(Owner::from_name(name).is_some(), "topic {name} is not ours");
        cluster.delete_topic(name)?;
    }
    poll_until("the cluster still lists a deleted topic", || {
        let listed = cluster.list_topics()?;
        Ok(names.iter().all(|name| !listed.contains(name)))
    })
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

fn poll_until(
    problem: &str,
    mut is_done: impl FnMut() -> Result<bool, BenchError>,
) -> Result<(), BenchError> {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done()? {
        if Instant::now() > deadline {
            return Err(BenchError::CouldNotRun(format!(
                "{problem} after {TIMEOUT:?}"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

//! Finds and deletes the tool's own topics and consumer groups, at the end of a run and for `clean`.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use super::{Broker, Owner, list_brokers};
use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::output;
use crate::topic::{Cluster, TopicLayout};

/// The members of a killed run stay in their group until their session expires, by default after 45 seconds.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Together, the pauses outlast the nine seconds for which Kafka still lists a dead broker.
const RETRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A consumer group that a run has created.
pub(crate) struct OwnGroup {
    pub(crate) owner: Owner,
    pub(crate) name: String,
}

pub(crate) fn list_own_groups(broker: &Broker) -> Result<Vec<OwnGroup>, BenchError> {
    let mut groups = Vec::new();
    for name in broker.connect()?.list_groups()? {
        if let Some(owner) = Owner::from_name(&name) {
            groups.push(OwnGroup { owner, name });
        }
    }
    Ok(groups)
}

/// Repeats a deletion that a failing broker has interrupted, unless the whole cluster is unreachable. Each attempt gets
/// a new client, because librdkafka keeps waiting for the controller that it knows.
pub(crate) fn retry_after_failover(
    client: &ClientSettings,
    delete: impl Fn(&Cluster) -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    let attempt = || delete(&Cluster::new(client.bootstrap(), client)?);
    for _ in 0..RETRIES {
        let failed = match attempt() {
            Err(failed @ (BenchError::Cluster { .. } | BenchError::Broker { .. })) => failed,
            outcome => return outcome,
        };
        if Cluster::connect(client.bootstrap(), client).is_err() {
            return Err(failed);
        }

        output::note(&format!(
            "warning: {}; trying again",
            output::chain(&failed)
        ));
        thread::sleep(RETRY_PAUSE);
    }
    attempt()
}

/// Deletes the groups of a run. It lists the brokers again, because the groups of one that has left are now elsewhere.
pub(crate) fn delete_groups(client: &ClientSettings, owner: Owner) -> Result<(), BenchError> {
    retry_after_failover(client, |cluster| {
        for broker in list_brokers(cluster, client)? {
            for group in list_own_groups(&broker)? {
                if group.owner == owner {
                    delete_group(&broker, &group.name)?;
                }
            }
        }
        Ok(())
    })
}

fn delete_group(coordinator: &Broker, name: &str) -> Result<(), BenchError> {
    let mut connection = coordinator.connect()?;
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

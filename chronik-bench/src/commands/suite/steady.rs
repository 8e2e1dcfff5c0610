//! Keeps the loads of a suite in the state that a cluster lives in: it deletes as much as it receives.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_local::wait;

use crate::error::BenchError;
use crate::plan::Plan;
use crate::topic::Cluster;

/// How long after the previous load a broker may take to check its retention.
const RETENTION_WAIT: Duration = Duration::from_secs(15);

/// Fails unless retention has deleted records from each topic of the load.
pub(super) fn require_deletions(plan: &Plan) -> Result<(), BenchError> {
    let cluster = Cluster::connect(&plan.bootstrap, &plan.client)?;
    for name in &plan.topics {
        let found = wait::until("retention", RETENTION_WAIT, || {
            find_trimmed_partition(&cluster, name).transpose()
        });
        let Ok(found) = found else {
            return Err(BenchError::CouldNotRun(format!(
                "retention has deleted nothing from topic {name}, so this is not the steady state; write more in the warm-up"
            )));
        };
        found?;
    }
    Ok(())
}

fn find_trimmed_partition(cluster: &Cluster, topic: &str) -> Result<Option<i32>, BenchError> {
    let layout = cluster.existing_topic(topic)?;
    for partition in 0..layout.partitions.cast_signed() {
        let (start, _) = cluster.watermarks(topic, partition)?;
        if start > 0 {
            return Ok(Some(partition));
        }
    }
    Ok(None)
}

pub(super) fn delete_topics(plan: &Plan, names: &BTreeSet<String>) -> Result<(), BenchError> {
    let cluster = Cluster::connect(&plan.bootstrap, &plan.client)?;
    for name in names {
        if cluster.layout(name)?.is_some() {
            cluster.delete_topic(name)?;
        }
    }
    Ok(())
}

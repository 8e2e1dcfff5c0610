//! Asks for consent before a load disturbs applications, by writing into their topics or by burdening their cluster.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use chronik_context::{is_loopback, prompt};

use super::demand::{Demand, describe_excess};
use super::{Broker, Owner};
use crate::error::BenchError;
use crate::load::{SampledRecords, sample_records};
use crate::plan::Plan;
use crate::topic::{Cluster, TopicLayout, default_replication_factor};
use crate::workload::KeySpec;

/// The bootstrap addresses for which the user has answered the prompt, so that a suite or a search asks only once.
static APPROVED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Returns `false` if there is no terminal.
pub(crate) fn ask_user(question: &str) -> bool {
    let answer = prompt(&format!("{question} [y/N]")).unwrap_or_default();
    answer.eq_ignore_ascii_case("y") || answer.eq_ignore_ascii_case("yes")
}

/// Fails if the command's loads are large, a broker is not on loopback, and the user does not agree. The advertised
/// addresses count too, because a local bootstrap address may be a tunnel.
pub(super) fn require_load_consent(plan: &Plan, brokers: &[Broker]) -> Result<(), BenchError> {
    let has_consent = plan.safety.yes
        || plan.safety.confirm.is_some()
        || lock_approved().contains(&plan.bootstrap);
    if has_consent {
        return Ok(());
    }

    let advertised = brokers.iter().map(|broker| broker.address.as_str());
    let mut addresses = advertised.chain(plan.bootstrap.split(','));
    let Some(remote) = addresses.find(|address| !is_loopback(address.trim())) else {
        return Ok(());
    };

    let replicas = default_replication_factor(brokers.len());
    let excess = describe_excess(&plan.command_demands, replicas)
        .or_else(|| describe_excess(&[Demand::estimate(plan, 1)], replicas));
    let Some(excess) = excess else {
        return Ok(());
    };

    let danger = format!(
        "this command will {excess}, which can slow down every application of the cluster at {remote}"
    );
    if !ask_user(&format!("warning: {danger}. Continue?")) {
        return Err(BenchError::Usage(format!(
            "{danger}; add --yes to accept that, or run a smaller load with a fixed --rate"
        )));
    }
    lock_approved().insert(plan.bootstrap.clone());
    Ok(())
}

fn lock_approved() -> MutexGuard<'static, BTreeSet<String>> {
    APPROVED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fails unless the load may write to this topic: the tool has created it, its records are from an earlier load,
/// or the user has named it in `--write-to-existing`. Records cannot be taken back.
pub(super) fn require_topic_consent(
    plan: &Plan,
    cluster: &Cluster,
    topic: &TopicLayout,
) -> Result<(), BenchError> {
    let is_ours = topic.was_created || Owner::from_name(&topic.name).is_some();
    if is_ours {
        return Ok(());
    }
    if plan.writes_to_existing {
        return refuse_overwriting(plan, cluster, topic);
    }

    let sampled = sample_records(cluster, &plan.client, topic)?;
    match describe_doubt(sampled) {
        None => Ok(()),
        Some(finding) => Err(BenchError::ExistingTopic {
            topic: topic.name.clone(),
            finding,
            argument: plan.topic_argument.clone().unwrap_or_default(),
        }),
    }
}

/// `--write-to-existing` agrees to additional records. In a compacted topic, a record also deletes the application's
/// value for its key, and the keys of `--payloads` are usually the application's own.
fn refuse_overwriting(
    plan: &Plan,
    cluster: &Cluster,
    topic: &TopicLayout,
) -> Result<(), BenchError> {
    let has_keys =
        plan.payloads.is_some() || !matches!(plan.key, KeySpec::None | KeySpec::RoundRobin);
    if !has_keys {
        return Ok(());
    }
    let finding = match cluster.is_compacted(&topic.name) {
        Some(false) => return Ok(()),
        Some(true) => "is compacted",
        None => "may be compacted (reading its configuration failed, which needs DescribeConfigs)",
    };

    match sample_records(cluster, &plan.client, topic)? {
        SampledRecords::Ours | SampledRecords::Absent => Ok(()),
        SampledRecords::Foreign { .. } | SampledRecords::Unreadable { .. } => {
            Err(BenchError::Usage(format!(
                "topic {} {finding}, so test records would replace an application's records with the same keys. Nothing \
             was written. Load a new topic with --topic-config cleanup.policy=compact instead",
                topic.name
            )))
        }
    }
}

/// Returns why the topic may be an application's, or `None` if it is known to be ours.
fn describe_doubt(sampled: SampledRecords) -> Option<String> {
    match sampled {
        SampledRecords::Ours => None,
        SampledRecords::Foreign { partition, offset } => Some(format!(
            "the record at offset {offset} of partition {partition} lacks the header of chronik-bench"
        )),
        SampledRecords::Absent => Some("it has no record that shows who uses it".to_owned()),
        SampledRecords::Unreadable { reason } => {
            Some(format!("its records cannot be read ({reason})"))
        }
    }
}

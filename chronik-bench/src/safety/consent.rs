//! Asks for consent before a load disturbs applications, by writing into their topics or by saturating their cluster.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use chronik_context::{is_loopback, prompt};

use super::{Broker, Owner};
use crate::error::BenchError;
use crate::load::{NewestRecords, read_newest_records};
use crate::plan::Plan;
use crate::topic::{Cluster, TopicLayout};

/// The bootstrap addresses for which the user has answered the prompt, so that a suite or a search asks only once.
static APPROVED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Returns `false` if there is no terminal.
pub(crate) fn ask_user(question: &str) -> bool {
    let answer = prompt(&format!("{question} [y/N]")).unwrap_or_default();
    answer.eq_ignore_ascii_case("y") || answer.eq_ignore_ascii_case("yes")
}

/// Fails if the load has no rate limit, a broker is not on loopback, and the user does not agree. The advertised
/// addresses count too, because a local bootstrap address may be a tunnel.
pub(super) fn require_rate_consent(plan: &Plan, brokers: &[Broker]) -> Result<(), BenchError> {
    let has_consent = plan.safety.yes
        || plan.safety.confirm.is_some()
        || lock_approved().contains(&plan.bootstrap);
    if has_consent || plan.has_rate_limit() {
        return Ok(());
    }

    let advertised = brokers.iter().map(|broker| broker.address.as_str());
    let mut addresses = advertised.chain(plan.bootstrap.split(','));
    let Some(remote) = addresses.find(|address| !is_loopback(address.trim())) else {
        return Ok(());
    };

    let danger = format!(
        "this load has no rate limit, so it will slow down every application of the cluster at {remote}"
    );
    if !ask_user(&format!("warning: {danger}. Continue?")) {
        return Err(BenchError::Usage(format!(
            "{danger}; add --yes to accept that, or run a load with a fixed --rate"
        )));
    }
    lock_approved().insert(plan.bootstrap.clone());
    Ok(())
}

fn lock_approved() -> MutexGuard<'static, BTreeSet<String>> {
    APPROVED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fails unless the load may write to this topic: the tool has created it, its newest records are from an earlier load,
/// or the user has named it in `--write-to-existing`. Records cannot be taken back.
pub(super) fn require_topic_consent(
    plan: &Plan,
    cluster: &Cluster,
    topic: &TopicLayout,
) -> Result<(), BenchError> {
    let is_ours = topic.was_created || Owner::from_name(&topic.name).is_some();
    if is_ours || plan.writes_to_existing {
        return Ok(());
    }

    let newest = read_newest_records(cluster, &plan.client, topic)?;
    match describe_doubt(newest) {
        None => Ok(()),
        Some(finding) => Err(BenchError::ExistingTopic {
            topic: topic.name.clone(),
            finding,
            argument: plan.topic_argument.clone().unwrap_or_default(),
        }),
    }
}

/// Returns why the topic may be an application's, or `None` if it is known to be ours.
fn describe_doubt(newest: NewestRecords) -> Option<String> {
    match newest {
        NewestRecords::Ours => None,
        NewestRecords::Foreign { partition, offset } => Some(format!(
            "the record at offset {offset} of partition {partition} lacks the header of chronik-bench"
        )),
        NewestRecords::Absent => Some("it has no record that shows who uses it".to_owned()),
        NewestRecords::Unreadable { reason } => {
            Some(format!("its newest records cannot be read ({reason})"))
        }
    }
}

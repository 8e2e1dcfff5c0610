//! Keeps a load out of topics that belong to an application: its consumers would receive our records, and records
//! cannot be taken back.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::error::BenchError;
use crate::load::{NewestRecords, read_newest_records};
use crate::plan::Plan;
use crate::topic::{Cluster, TopicLayout};

/// The topics that this process has created or checked. One command may run many loads in a topic, and not every load
/// leaves records that can be recognised: short payloads have no room for the header, and Kafka's tools write none.
static APPROVED: Mutex<BTreeSet<ApprovedTopic>> = Mutex::new(BTreeSet::new());

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ApprovedTopic {
    bootstrap: String,
    name: String,
}

/// Fails unless the load may write to this topic: the tool has created it, its newest records are from an earlier load,
/// or the user has named it in `--write-to-existing`.
pub(crate) fn require_consent(
    plan: &Plan,
    cluster: &Cluster,
    topic: &TopicLayout,
) -> Result<(), BenchError> {
    if !plan.writes_records() || plan.writes_to_existing {
        return Ok(());
    }

    let key = ApprovedTopic {
        bootstrap: plan.bootstrap.clone(),
        name: topic.name.clone(),
    };
    let is_approved = topic.was_created || approved_topics().contains(&key);
    if !is_approved {
        let newest = read_newest_records(cluster, &plan.client, topic)?;
        if let Some(finding) = describe_doubt(newest) {
            return Err(BenchError::ExistingTopic {
                topic: topic.name.clone(),
                finding,
                argument: plan.topic_argument.clone(),
            });
        }
    }

    approved_topics().insert(key);
    Ok(())
}

fn approved_topics() -> MutexGuard<'static, BTreeSet<ApprovedTopic>> {
    APPROVED.lock().unwrap_or_else(PoisonError::into_inner)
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

//! Recognises and removes the topics and the consumer group that runs create in a deployed cluster.

use std::collections::BTreeSet;
use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use chronik_client::{BrokerError, EndOffsets, FoundTopic, Ownership};
use serde::{Deserialize, Serialize};

use super::{Consent, Refusal, list_some};
use crate::cluster::Attachment;
use crate::kafka::{CALL_TIMEOUT, Endpoint, User, explain_error};
use crate::soak::TOPIC_PREFIX;
use crate::workload::{GROUP, OUTPUT_TOPIC, STATE_TOPIC, TOPIC};
use crate::{output, seed};

/// How long `heal` waits for a cluster that has stopped responding.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(90);
/// A run in progress writes to its topics within this time.
const ACTIVITY_WINDOW: Duration = Duration::from_secs(2);

type Cleaner = chronik_client::Cleaner<User>;

/// Proof that a run created a topic. The name is no proof, and Kafka's topics have no labels. So each run gives its
/// topics a peculiar value of a harmless config that every Kafka service accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Mark(u32);

impl Mark {
    const KEY: &str = "max.message.bytes";
    /// The marks are the odd numbers in this range.
    const RANGE: Range<u32> = 1_371_000..1_399_000;

    pub(crate) fn fresh() -> Mark {
        let offset = seed::fresh() % Mark::RANGE.len() as u64;
        Mark((Mark::RANGE.start + offset as u32) | 1)
    }

    pub(crate) fn config(self) -> (&'static str, String) {
        (Mark::KEY, self.0.to_string())
    }

    /// Returns the first of these topics that another run or program has created.
    pub(crate) fn find_foreign(
        self,
        nodes: &[Endpoint],
        topics: &[String],
    ) -> Result<Option<String>, String> {
        create_cleaner(nodes)
            .find_foreign(self, topics)
            .map_err(explain_error)
    }

    fn is_valid(self) -> bool {
        Mark::RANGE.contains(&self.0) && self.0 % 2 == 1
    }
}

impl Ownership for Mark {
    const MARK_KEY: Option<&'static str> = Some(Mark::KEY);

    fn is_topic_name(name: &str) -> bool {
        is_run_topic(name)
    }

    fn from_topic(_name: &str, mark: Option<u32>) -> Option<Mark> {
        mark.map(Mark).filter(|mark| mark.is_valid())
    }

    fn is_group_name(name: &str) -> bool {
        name == GROUP
    }

    fn may_commit_in(topic: &str) -> bool {
        is_run_topic(topic)
    }
}

/// Whether runs use this name. The names are fixed, so that a second run finds the topic of the first and refuses.
pub(super) fn is_run_topic(name: &str) -> bool {
    let soak_number = name.strip_prefix(TOPIC_PREFIX);
    [TOPIC, OUTPUT_TOPIC, STATE_TOPIC].contains(&name)
        || soak_number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Removes what any run has left, after consent. Returns what it did.
pub(crate) fn remove_leftovers(
    attachment: &Attachment,
    consent: &Consent,
) -> Result<Vec<String>, Refusal> {
    let mut cleaner = log_in(attachment)?.attended(OUTAGE_TIMEOUT, |error| {
        output::line(format!("{error}; trying again"));
    });
    let found = cleaner.list_topics::<Mark>().map_err(refuse)?;
    let (own, foreign): (BTreeSet<_>, BTreeSet<_>) =
        found.into_iter().partition(|topic| topic.owner.is_some());
    let mut done: Vec<String> = foreign
        .iter()
        .map(|topic| {
            format!(
                "kept the topic `{}`, which chronik-chaos did not create",
                topic.name
            )
        })
        .collect();
    if own.is_empty() {
        return Ok(done);
    }

    let ends = cleaner.read_end_offsets(&own).map_err(refuse)?;
    sleep(ACTIVITY_WINDOW);
    require_idle(&mut cleaner, &own, &ends)?;

    let names = list_some(own.iter().map(|topic| &topic.name), ", ");
    consent.obtain(
        attachment,
        &format!("Delete {names} and the consumer group {GROUP}?"),
    )?;
    // The user may have taken a long time to answer.
    require_idle(&mut cleaner, &own, &ends)?;

    done.extend(remove_selected(&mut cleaner, |topic| own.contains(topic))?);
    Ok(done)
}

/// Removes the topics that have one of these marks, and their consumer group. Returns what it did.
pub(crate) fn remove_marked(
    attachment: &Attachment,
    marks: &[Mark],
) -> Result<Vec<String>, Refusal> {
    remove_selected(&mut log_in(attachment)?, |topic| {
        topic.owner.is_some_and(|mark| marks.contains(&mark))
    })
}

/// Whether an application uses the name of the runs' consumer group.
pub(super) fn is_group_taken(nodes: &[Endpoint]) -> Result<bool, String> {
    let groups = create_cleaner(nodes)
        .list_groups::<Mark>()
        .map_err(explain_error)?;
    Ok(groups.iter().any(|group| !group.is_own))
}

/// Deleting the topics of a run in progress would make it report lost records. A topic that has vanished is no sign of
/// life, because the janitor of a killed run also deletes topics.
fn require_idle(
    cleaner: &mut Cleaner,
    topics: &BTreeSet<FoundTopic<Mark>>,
    earlier_ends: &EndOffsets,
) -> Result<(), Refusal> {
    let ends = cleaner.read_end_offsets(topics).map_err(refuse)?;
    if ends
        .iter()
        .any(|(partition, end)| earlier_ends.get(partition) != Some(end))
    {
        return Err(Refusal::StillWriting);
    }
    Ok(())
}

fn remove_selected(
    cleaner: &mut Cleaner,
    select: impl Fn(&FoundTopic<Mark>) -> bool,
) -> Result<Vec<String>, Refusal> {
    // The group belongs to the run that owns the topic `chaos`, so it has to go first. The topics hold the disk space,
    // so they are deleted even if the group cannot be.
    let group_removal =
        cleaner.delete_group_of_topic::<Mark>(GROUP, |topic| topic.name == TOPIC && select(topic));
    let topics = cleaner.delete_topics(select).map_err(refuse)?;
    let had_group = group_removal.map_err(|error| {
        Refusal::Cleanup(format!(
            "the topics were removed, but the group `{GROUP}` may stay until the next run ends: {}",
            explain_error(error)
        ))
    })?;

    let mut done = Vec::new();
    if had_group {
        done.push(format!("removed the consumer group `{GROUP}`"));
    }
    for name in topics {
        done.push(format!("removed the topic `{name}`"));
    }
    Ok(done)
}

fn log_in(attachment: &Attachment) -> Result<Cleaner, Refusal> {
    let nodes = attachment.endpoints(&attachment.log_in()?);
    Ok(create_cleaner(&Vec::from_iter(nodes.into_values())))
}

/// All endpoints of a cluster have the same user.
fn create_cleaner(nodes: &[Endpoint]) -> Cleaner {
    let user = nodes
        .first()
        .map(|node| node.user.clone())
        .unwrap_or_default();
    Cleaner::new(user.brokers(nodes, CALL_TIMEOUT))
}

fn refuse(error: BrokerError) -> Refusal {
    Refusal::Cleanup(explain_error(error))
}

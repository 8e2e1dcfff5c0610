//! Recognises and removes the topics and the consumer group that runs create in a deployed cluster.

use std::collections::BTreeSet;
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_client::text;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    DeleteGroupsRequest, GroupId, ListGroupsRequest, OffsetFetchRequest,
};
use serde::{Deserialize, Serialize};

use super::{Consent, Refusal, list_some};
use crate::cluster::Attachment;
use crate::kafka::{
    AdminClient, CALL_TIMEOUT, Endpoint, LATEST, NEEDS_ACLS, check_code, error_code, list_offsets,
    name_of,
};
use crate::seed;
use crate::soak::TOPIC_PREFIX;
use crate::workload::{GROUP, OUTPUT_TOPIC, STATE_TOPIC, TOPIC};

/// After a run was killed, its faults have to end and the members of its group have to expire.
const TIMEOUT: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(300);
/// A run in progress writes to its topics within this time.
const ACTIVITY_WINDOW: Duration = Duration::from_secs(2);

/// Proof that a run created a topic. The name is no proof, and Kafka's topics have no labels. So each run gives its
/// topics a peculiar value of a harmless config that every Kafka service accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
        let mut nodes = nodes.iter().cycle();
        retry(|| {
            let node = nodes.next().ok_or("the cluster has no node")?;
            let values = AdminClient::connect(node)?.read_topic_config(topics, Mark::KEY)?;
            if values.len() < topics.len() {
                return Err("the brokers do not know the topic".into());
            }
            Ok(values
                .into_iter()
                .find(|(_, value)| *value != self.0)
                .map(|(name, _)| name))
        })
    }

    fn is_valid(self) -> bool {
        Mark::RANGE.contains(&self.0) && self.0 % 2 == 1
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
    let nodes: Vec<Endpoint> = attachment
        .endpoints(&attachment.log_in()?)
        .into_values()
        .collect();
    let mut marks = Vec::new();
    let mut names = BTreeSet::new();
    let mut foreign = BTreeSet::new();
    for (topic, mark) in retry(|| list_everywhere(&nodes)).map_err(Refusal::Cleanup)? {
        if mark.is_valid() {
            marks.push(mark);
            names.insert(name_of(&topic));
        } else {
            foreign.insert(name_of(&topic));
        }
    }

    let mut done: Vec<String> = foreign
        .iter()
        .map(|name| format!("kept the topic `{name}`, which chronik-chaos did not create"))
        .collect();
    if names.is_empty() {
        return Ok(done);
    }
    if are_written_to(&nodes, &names) {
        return Err(Refusal::StillWriting);
    }

    consent.obtain(
        attachment,
        &format!(
            "Delete {} and the consumer group {GROUP}?",
            list_some(&names, ", ")
        ),
    )?;
    done.extend(remove_marked(attachment, &marks)?);
    Ok(done)
}

/// Removes the topics that have one of these marks, and their consumer group. Returns what it did.
pub(crate) fn remove_marked(
    attachment: &Attachment,
    marks: &[Mark],
) -> Result<Vec<String>, Refusal> {
    let nodes: Vec<Endpoint> = attachment
        .endpoints(&attachment.log_in()?)
        .into_values()
        .collect();
    let mut done = Vec::new();

    // The group belongs to the run that owns the topic `chaos`, so it has to go first.
    let group_removal = retry(|| {
        let topics = list_everywhere(&nodes)?;
        if topics
            .iter()
            .any(|(topic, mark)| marks.contains(mark) && name_of(topic) == TOPIC)
        {
            return remove_group(&nodes);
        }
        Ok(false)
    });
    if group_removal == Ok(true) {
        done.push(format!("removed the consumer group `{GROUP}`"));
    }

    retry(|| {
        let mut outcome = Ok(());
        for mut client in connect_all(&nodes)? {
            let topics = match list_run_topics(&mut client) {
                Ok(topics) => topics,
                Err(error) => {
                    outcome = Err(error);
                    continue;
                }
            };
            for (topic, mark) in topics {
                if !marks.contains(&mark) {
                    continue;
                }
                match client.delete_topic(&topic) {
                    Ok(()) => done.push(format!("removed the topic `{}`", name_of(&topic))),
                    Err(error) => outcome = Err(format!("{}: {error}", name_of(&topic))),
                }
            }
        }
        outcome
    })
    .map_err(Refusal::Cleanup)?;

    group_removal.map_err(|error| Refusal::Cleanup(format!("{GROUP}: {error}")))?;
    Ok(done)
}

/// Whether an application uses the name of the runs' consumer group.
pub(super) fn is_group_taken(nodes: &[Endpoint]) -> Result<bool, String> {
    retry(|| match find_group(nodes)? {
        Some(mut coordinator) => has_foreign_offsets(&mut coordinator),
        None => Ok(false),
    })
}

/// Returns the brokers that respond. Any one of them may have outdated metadata, so callers ask all.
fn connect_all(nodes: &[Endpoint]) -> Result<Vec<AdminClient>, String> {
    let mut clients = Vec::new();
    let mut last_error = String::new();
    for node in nodes {
        match AdminClient::connect(node) {
            Ok(client) => clients.push(client),
            Err(error) => last_error = error,
        }
    }

    if clients.is_empty() {
        return Err(last_error);
    }
    Ok(clients)
}

fn list_everywhere(nodes: &[Endpoint]) -> Result<Vec<(MetadataResponseTopic, Mark)>, String> {
    let mut topics = Vec::new();
    let mut outcome = Err(String::new());
    for mut client in connect_all(nodes)? {
        let listed = list_run_topics(&mut client).map(|found| topics.extend(found));
        outcome = outcome.or(listed);
    }
    outcome.map(|()| topics)
}

/// Returns the topics with the names that runs use, each with what it has in the place of a mark.
fn list_run_topics(client: &mut AdminClient) -> Result<Vec<(MetadataResponseTopic, Mark)>, String> {
    let mut topics = client.metadata(None)?.topics;
    topics.retain(|topic| is_run_topic(&name_of(topic)));

    let names: Vec<String> = topics.iter().map(name_of).collect();
    let values = client.read_topic_config(&names, Mark::KEY)?;
    let marked = topics.into_iter().filter_map(|topic| {
        let mark = Mark(*values.get(&name_of(&topic))?);
        Some((topic, mark))
    });
    Ok(marked.collect())
}

/// Returns the group's coordinator if the group exists. FindCoordinator would create `__consumer_offsets`.
fn find_group(nodes: &[Endpoint]) -> Result<Option<AdminClient>, String> {
    let mut outcome = Ok(None);
    for mut client in connect_all(nodes)? {
        let listed = client.send(&ListGroupsRequest::default());
        match listed.and_then(|response| check_code(response.error_code).map(|()| response.groups))
        {
            Ok(groups) if groups.iter().any(|group| group.group_id.as_str() == GROUP) => {
                return Ok(Some(client));
            }
            Ok(_) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

fn has_foreign_offsets(coordinator: &mut AdminClient) -> Result<bool, String> {
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(GROUP)))
        .with_topics(None);
    let response = coordinator.send(&request)?;
    check_code(response.error_code)?;
    Ok(response
        .topics
        .iter()
        .any(|topic| !is_run_topic(&topic.name)))
}

/// Returns whether there was a group to remove.
fn remove_group(nodes: &[Endpoint]) -> Result<bool, String> {
    let Some(mut coordinator) = find_group(nodes)? else {
        return Ok(false);
    };
    if has_foreign_offsets(&mut coordinator)? {
        return Ok(false);
    }

    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(GROUP))]);
    for result in coordinator.send(&request)?.results {
        if result.error_code != error_code::GROUP_ID_NOT_FOUND {
            check_code(result.error_code)?;
        }
    }
    Ok(true)
}

/// Deleting the topics of a run in progress would make it report lost records.
fn are_written_to(nodes: &[Endpoint], names: &BTreeSet<String>) -> bool {
    let read_end = |name: &String| {
        nodes.iter().find_map(|node| {
            let mut connection = node.connect(CALL_TIMEOUT).ok()?;
            list_offsets(&mut connection, (name.as_str(), 0), LATEST, CALL_TIMEOUT)
                .ok()?
                .ok()
        })
    };

    // A soak leaves the first topic, `chaos`, empty.
    let before: Vec<Option<u64>> = names.iter().take(2).map(read_end).collect();
    sleep(ACTIVITY_WINDOW);
    names
        .iter()
        .zip(before)
        .any(|(name, end)| end.is_some() && read_end(name) > end)
}

fn retry<T>(mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Err(error) if Instant::now() < deadline && !error.contains(NEEDS_ACLS) => sleep(PAUSE),
            outcome => return outcome,
        }
    }
}

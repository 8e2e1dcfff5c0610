//! Finds and deletes the topics and consumer groups that a test tool has created in a cluster that is not its own.
//!
//! - Every attempt to delete proves the [`Ownership`] again, on the broker that gets the request.
//! - A topic is deleted by its id where the broker allows that, so that a newer topic with the same name is safe.
//! - All brokers are asked, because any one of them may have outdated metadata.
//! - A group or an end offset that cannot be read is an error. It never counts as absent or as idle.
//!
//! Unlike the rest of this crate, the cleaner retries: it often runs just after a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteTopicsRequest, GroupId, ListGroupsRequest, OffsetFetchRequest,
};

use crate::brokers::{TIMEOUT, send};
use crate::{
    Broker, BrokerError, Brokers, ClientError, EndOffsets, Identity, Link, check_code,
    metadata_request, millis, read_topic_config, requests, text,
};

/// The faults of a killed run have to end, and the members of its groups have to expire, by default after 45 seconds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// A broker that lists a deleted topic for longer than this is taken to be cut off from the controller.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Identifies one run of a tool, and proves what the tool has created. Kafka has no labels for topics or groups.
pub trait Ownership: Copy + Ord {
    /// The numeric topic config that holds the proof, unless the name alone is the proof.
    const MARK_KEY: Option<&'static str>;

    fn is_topic_name(name: &str) -> bool;

    /// Returns the run that has created a topic with one of the tool's names and this value of [`Self::MARK_KEY`].
    fn from_topic(name: &str, mark: Option<u32>) -> Option<Self>;

    fn is_group_name(name: &str) -> bool;

    /// Whether the tool's groups may commit in this topic. A group with any other offset is an application's.
    fn may_commit_in(topic: &str) -> bool;
}

/// A topic with one of the tool's names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FoundTopic<O> {
    pub name: String,
    /// `None` if the tool has not created the topic.
    pub owner: Option<O>,
    /// Zero if the cluster has no topic ids.
    id: u128,
}

/// A consumer group with one of the tool's names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FoundGroup {
    pub name: String,
    pub is_own: bool,
}

#[derive(Debug)]
pub struct Cleaner<I> {
    brokers: Brokers<I>,
    outage_timeout: Duration,
    report_retry: fn(&BrokerError),
}

/// The brokers that have to respond, among those that the cluster lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Required {
    /// Enough for topics, which every broker knows.
    Reachable,
    /// Needed for groups, which only their coordinator lists. FindCoordinator would create `__consumer_offsets`.
    All,
}

impl<I: Identity + Clone> Cleaner<I> {
    pub fn new(brokers: Brokers<I>) -> Self {
        Self {
            brokers,
            outage_timeout: RETRY_TIMEOUT,
            report_retry: |_| {},
        }
    }

    /// For a user who waits: says why a step is repeated, and gives up early if no broker responds.
    pub fn attended(self, outage_timeout: Duration, report_retry: fn(&BrokerError)) -> Self {
        Self {
            outage_timeout,
            report_retry,
            ..self
        }
    }

    /// Returns the topics that any broker lists.
    pub fn list_topics<O: Ownership>(&mut self) -> Result<BTreeSet<FoundTopic<O>>, BrokerError> {
        self.retry(list_topics_everywhere)
    }

    /// Waits until these new topics are listed, and returns one that `owner` has not created.
    pub fn find_foreign<O: Ownership>(
        &mut self,
        owner: O,
        names: &[String],
    ) -> Result<Option<String>, BrokerError> {
        self.retry(|brokers| {
            let mut missing = BTreeSet::from_iter(names);
            let mut topics = list_topics_everywhere::<O>(brokers)?;
            topics.retain(|topic| missing.contains(&topic.name));
            for topic in topics {
                if topic.owner != Some(owner) {
                    return Ok(Some(topic.name));
                }
                missing.remove(&topic.name);
            }

            match missing.pop_first() {
                Some(name) => Err(BrokerError::NotListed(name.clone())),
                None => Ok(None),
            }
        })
    }

    pub fn list_groups<O: Ownership>(&mut self) -> Result<BTreeSet<FoundGroup>, BrokerError> {
        let lists = self.retry(|brokers| {
            ask_brokers(brokers, Required::All, |link| {
                list_groups::<O>(link, |_| true)
            })
        })?;
        Ok(lists.into_iter().flatten().collect())
    }

    /// Returns the end of every partition of those topics that still exist. A run is alive if two readings differ.
    ///
    /// A partition without a leader is an error, because a live run could not write to it either.
    pub fn read_end_offsets<O: Ownership>(
        &mut self,
        topics: &BTreeSet<FoundTopic<O>>,
    ) -> Result<EndOffsets, BrokerError> {
        let mut names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        names.dedup();

        self.retry(|brokers| {
            let metadata = brokers.fetch_metadata(Some(&names))?;
            let mut unknown = BTreeSet::from_iter(&names);
            for topic in &metadata.topics {
                if !topic.partitions.is_empty() {
                    unknown.remove(&topic.name);
                }
            }

            // Either the run has deleted these topics, or this broker is behind the others.
            if !unknown.is_empty() {
                let listed = list_topics_everywhere::<O>(brokers)?;
                if let Some(topic) = listed.iter().find(|topic| unknown.contains(&topic.name)) {
                    return Err(BrokerError::NotListed(topic.name.clone()));
                }
            }

            let (ends, problem) = brokers.list_end_offsets(&metadata);
            problem.map_or(Ok(ends), Err)
        })
    }

    /// Deletes the selected topics among the tool's own, waits until they are no longer listed, and returns their names.
    pub fn delete_topics<O: Ownership>(
        &mut self,
        select: impl Fn(&FoundTopic<O>) -> bool,
    ) -> Result<BTreeSet<String>, BrokerError> {
        let mut deleted = BTreeSet::new();
        let mut last_deletion = Instant::now();
        self.retry(|brokers| {
            // With ZooKeeper only the controller deletes topics, and it is one of the brokers that are asked.
            let views = ask_brokers(brokers, Required::Reachable, |link| {
                let mut topics = list_topics::<O>(link)?;
                topics.retain(|topic, _| topic.owner.is_some() && select(topic));

                let mut outcome = Ok(topics.len());
                for (topic, by_id) in topics {
                    if deleted.contains(&topic) {
                        continue;
                    }
                    match delete_topic(link, &topic.name, by_id) {
                        Ok(()) => {
                            deleted.insert(topic);
                            last_deletion = Instant::now();
                        }
                        // A topic that may not be deleted does not keep the others.
                        Err(error) if is_final(&error) => outcome = Err(error),
                        Err(error) => return Err(error),
                    }
                }
                outcome
            })?;

            let is_gone_everywhere = views.iter().all(|listed| *listed == 0);
            if is_gone_everywhere
                || (views.contains(&0) && last_deletion.elapsed() > PROPAGATION_TIMEOUT)
            {
                return Ok(());
            }
            Err(BrokerError::StillListed)
        })?;
        Ok(deleted.into_iter().map(|topic| topic.name).collect())
    }

    /// Deletes the selected groups among the tool's own once they have no members, and returns their names.
    pub fn delete_groups<O: Ownership>(
        &mut self,
        select: impl Fn(&str) -> bool,
    ) -> Result<BTreeSet<String>, BrokerError> {
        let mut deleted = BTreeSet::new();
        self.retry(|brokers| delete_groups::<O>(brokers, &select, &mut deleted))?;
        Ok(deleted)
    }

    /// For a tool whose runs all use one group name. The group belongs to the run that owns a certain topic, so it is
    /// deleted only while a selected topic exists. Returns whether there was a group to delete.
    pub fn delete_group_of_topic<O: Ownership>(
        &mut self,
        group: &str,
        select: impl Fn(&FoundTopic<O>) -> bool,
    ) -> Result<bool, BrokerError> {
        self.retry(|brokers| {
            let topics = list_topics_everywhere::<O>(brokers)?;
            if !topics
                .iter()
                .any(|topic| topic.owner.is_some() && select(topic))
            {
                return Ok(false);
            }

            // Once the coordinator has deleted the group, the other brokers do not matter.
            let mut deleted = BTreeSet::new();
            let outcome = delete_groups::<O>(brokers, |name| name == group, &mut deleted);
            if !deleted.is_empty() {
                return Ok(true);
            }
            outcome.map(|()| false)
        })
    }

    fn retry<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Brokers<I>) -> Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        // The first attempt does not count towards the timeout, because it may delete thousands of topics.
        let mut first_failure = None;
        let mut has_reported = false;
        loop {
            let error = match attempt(&mut self.brokers) {
                Err(error) if !is_final(&error) => error,
                outcome => return outcome,
            };
            let timeout = match error {
                BrokerError::Unreachable(_) => self.outage_timeout,
                _ => RETRY_TIMEOUT,
            };
            if first_failure.get_or_insert_with(Instant::now).elapsed() > timeout {
                return Err(error);
            }

            if !has_reported && !matches!(error, BrokerError::StillListed) {
                has_reported = true;
                (self.report_retry)(&error);
            }
            self.brokers.prefer_next();
            sleep(RETRY_PAUSE);
        }
    }
}

/// Whether no retry can help.
fn is_final(error: &BrokerError) -> bool {
    match error {
        BrokerError::Request { cause, .. } => matches!(**cause, ClientError::Unsupported(_)),
        BrokerError::Rejected {
            code: ResponseError::TopicDeletionDisabled | ResponseError::PolicyViolation,
            ..
        } => true,
        _ => error.is_denied(),
    }
}

/// Asks every known broker, also after one has failed. Returns at least one response.
fn ask_brokers<I: Identity + Clone, T>(
    brokers: &mut Brokers<I>,
    required: Required,
    mut request: impl FnMut(&mut Link<I>) -> Result<T, BrokerError>,
) -> Result<Vec<T>, BrokerError> {
    let metadata = brokers.fetch_metadata(Some(&[]))?;
    let listed: Vec<String> = metadata.brokers.iter().map(Broker::endpoint).collect();

    let mut responses = Vec::new();
    let mut failure = None;
    let mut tolerated = None;
    for link in brokers.links() {
        let connected = link
            .connect()
            .map_err(|error| BrokerError::request(link.address(), error));
        let is_listed = listed.iter().any(|address| address == link.address());
        let must_respond = is_listed && (required == Required::All || connected.is_ok());
        match connected.and_then(|()| request(link)) {
            Ok(response) => responses.push(response),
            Err(error) if must_respond => failure = Some(error),
            Err(error) => tolerated = Some(error),
        }
    }

    if responses.is_empty() {
        failure = failure.or(tolerated);
    }
    failure.map_or(Ok(responses), Err)
}

fn list_topics_everywhere<O: Ownership>(
    brokers: &mut Brokers<impl Identity + Clone>,
) -> Result<BTreeSet<FoundTopic<O>>, BrokerError> {
    let views = ask_brokers(brokers, Required::Reachable, list_topics)?;
    Ok(views.into_iter().flat_map(BTreeMap::into_keys).collect())
}

/// Returns each topic with the entry that deletes it by id. The id is read before the mark, so if the topic is replaced
/// in between, the id is that of a topic that no longer exists.
fn list_topics<O: Ownership>(
    link: &mut Link<impl Identity>,
) -> Result<BTreeMap<FoundTopic<O>, DeleteTopicState>, BrokerError> {
    let mut ids = BTreeMap::new();
    for topic in send(link, &metadata_request(None::<&[&str]>))?.topics {
        let name = topic.name.unwrap_or_default().to_string();
        if O::is_topic_name(&name) {
            ids.insert(name, topic.topic_id);
        }
    }

    let mut marks = BTreeMap::new();
    if let Some(key) = O::MARK_KEY {
        marks = read_topic_config(link, &Vec::from_iter(ids.keys().cloned()), key)?;
        ids.retain(|name, _| marks.contains_key(name));
    }

    let topics = ids.into_iter().map(|(name, id)| {
        let owner = O::from_topic(&name, marks.get(&name).copied());
        let by_id = DeleteTopicState::default()
            .with_name(None)
            .with_topic_id(id);
        (
            FoundTopic {
                name,
                owner,
                id: id.as_u128(),
            },
            by_id,
        )
    });
    Ok(topics.collect())
}

fn delete_topic(
    link: &mut Link<impl Identity>,
    name: &str,
    by_id: DeleteTopicState,
) -> Result<(), BrokerError> {
    let has_id = !by_id.topic_id.is_nil();
    let mut request = DeleteTopicsRequest::default()
        .with_topics(vec![by_id])
        .with_timeout_ms(millis(TIMEOUT));
    let needs_name = link
        .versions(TIMEOUT)
        .is_ok_and(|versions| versions.choose(&request).is_none());
    if !has_id || needs_name {
        request = requests::delete_topics(&[name], TIMEOUT);
    }

    for result in send(link, &request)?.responses {
        match ResponseError::try_from_code(result.error_code) {
            Some(ResponseError::UnknownTopicId | ResponseError::UnknownTopicOrPartition) => {}
            _ => check_code(&format!("deleting topic {name}"), result.error_code)?,
        }
    }
    Ok(())
}

fn list_groups<O: Ownership>(
    link: &mut Link<impl Identity>,
    select: impl Fn(&str) -> bool,
) -> Result<Vec<FoundGroup>, BrokerError> {
    let listed = send(link, &ListGroupsRequest::default())?;
    check_code("listing consumer groups", listed.error_code)?;

    let mut groups = Vec::new();
    for group in listed.groups {
        let name = group.group_id.to_string();
        if !O::is_group_name(&name) || !select(&name) {
            continue;
        }

        let request = OffsetFetchRequest::default()
            .with_group_id(group.group_id)
            .with_topics(None);
        let offsets = send(link, &request)?;
        check_code(
            &format!("reading the offsets of group {name}"),
            offsets.error_code,
        )?;
        let is_own = offsets
            .topics
            .iter()
            .all(|topic| O::may_commit_in(&topic.name));
        groups.push(FoundGroup { name, is_own });
    }
    Ok(groups)
}

/// Adds to `deleted` even if a broker fails.
fn delete_groups<O: Ownership>(
    brokers: &mut Brokers<impl Identity + Clone>,
    select: impl Fn(&str) -> bool,
    deleted: &mut BTreeSet<String>,
) -> Result<(), BrokerError> {
    ask_brokers(brokers, Required::All, |link| {
        for group in list_groups::<O>(link, &select)? {
            if group.is_own {
                delete_group(link, &group.name)?;
                deleted.insert(group.name);
            }
        }
        Ok(())
    })?;
    Ok(())
}

fn delete_group(link: &mut Link<impl Identity>, name: &str) -> Result<(), BrokerError> {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(name))]);
    for result in send(link, &request)?.results {
        match ResponseError::try_from_code(result.error_code) {
            Some(ResponseError::GroupIdNotFound) => {}
            Some(ResponseError::NonEmptyGroup) => {
                return Err(BrokerError::HasMembers(name.to_owned()));
            }
            _ => check_code(&format!("deleting group {name}"), result.error_code)?,
        }
    }
    Ok(())
}

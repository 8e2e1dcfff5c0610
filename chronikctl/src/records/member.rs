//! Membership in a consumer group, with the classic protocol and eager rebalancing.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_client::millis;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, HeartbeatRequest,
    JoinGroupRequest, LeaveGroupRequest, OffsetCommitResponse, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::sleep;

use super::assignor::{Subscriptions, assign_ranges, decode_versioned, encode_versioned};
use crate::cluster::groups::requests::{commit_request, committed, coordinator};
use crate::cluster::kafka::lookup::Offsets;
use crate::exit::Failure;
use crate::kafka::{Kafka, Versioned, check, is_retriable, rejection, text};
use crate::output::note;

const ILLEGAL_GENERATION: i16 = 22;
const INCONSISTENT_GROUP_PROTOCOL: i16 = 23;
const UNKNOWN_MEMBER_ID: i16 = 25;
const REBALANCE_IN_PROGRESS: i16 = 27;
const MEMBER_ID_REQUIRED: i16 = 79;

/// Also the time for which an unavailable coordinator is retried.
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);
/// The Java client's default. The coordinator may hold JoinGroup for that long while it waits for other members.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(300);
/// Also the interval of commits.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Member<'a> {
    group: &'a str,
    topic: &'a str,
    coordinator: Option<i32>,
    /// Empty until the coordinator assigns one.
    id: StrBytes,
    generation: i32,
    committed: Offsets,
    last_heartbeat: Instant,
}

impl<'a> Member<'a> {
    pub(crate) fn new(group: &'a str, topic: &'a str) -> Self {
        Member {
            group,
            topic,
            coordinator: None,
            id: StrBytes::default(),
            generation: -1,
            committed: Offsets::new(),
            last_heartbeat: Instant::now(),
        }
    }

    /// Takes part in a rebalance. Returns the assigned partitions and the group's committed offsets.
    pub(crate) async fn join(&mut self, kafka: &mut Kafka) -> Result<(Vec<i32>, Offsets), Failure> {
        let partitions = loop {
            if let Some(partitions) = self.join_once(kafka).await? {
                break partitions;
            }
        };
        let group = self.group;
        let fetch = async |kafka: &mut Kafka, node| committed(kafka, node, group).await;
        let mut offsets = self.retry_on_coordinator(kafka, fetch).await?;
        self.committed = offsets.remove(self.topic).unwrap_or_default();

        let list: Vec<String> = partitions.iter().map(i32::to_string).collect();
        note(&if list.is_empty() {
            format!("group {group}: other members have all partitions")
        } else {
            format!("group {group}: assigned {}/{}", self.topic, list.join(","))
        });
        Ok((partitions, self.committed.clone()))
    }

    /// Returns none if the member must join again.
    async fn join_once(&mut self, kafka: &mut Kafka) -> Result<Option<Vec<i32>>, Failure> {
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![text(self.topic)]);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(encode_versioned(&subscription)?);
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(self.group)))
            .with_session_timeout_ms(millis(SESSION_TIMEOUT))
            .with_rebalance_timeout_ms(millis(REBALANCE_TIMEOUT))
            .with_member_id(self.id.clone())
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);

        let wait = REBALANCE_TIMEOUT;
        let joined = self
            .call(kafka, &request, wait, |response| response.error_code)
            .await?;
        if matches!(joined.error_code, 0 | MEMBER_ID_REQUIRED) {
            self.id = joined.member_id;
        }

        if !self.check_membership(joined.error_code)? {
            return Ok(None);
        }

        self.generation = joined.generation_id;
        let assignments = if joined.leader == self.id {
            assign_partitions(kafka, joined.members).await?
        } else {
            Vec::new()
        };
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(text(self.group)))
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_assignments(assignments);
        let synced = self
            .call(kafka, &request, wait, |response| response.error_code)
            .await?;
        if !self.check_membership(synced.error_code)? {
            return Ok(None);
        }

        let assignment = if synced.assignment.is_empty() {
            ConsumerProtocolAssignment::default()
        } else {
            decode_versioned(synced.assignment)?
        };
        let topics = assignment.assigned_partitions.into_iter();
        let own = topics.filter(|assigned| assigned.topic.as_str() == self.topic);
        Ok(Some(own.flat_map(|assigned| assigned.partitions).collect()))
    }

    /// Commits and sends a heartbeat, if they are due. Returns false if the member must join again.
    pub(crate) async fn heartbeat(
        &mut self,
        kafka: &mut Kafka,
        positions: &Offsets,
    ) -> Result<bool, Failure> {
        if self.last_heartbeat.elapsed() < HEARTBEAT_INTERVAL {
            return Ok(true);
        }
        if !self.commit(kafka, positions).await? {
            return Ok(false);
        }

        let request = HeartbeatRequest::default()
            .with_group_id(GroupId(text(self.group)))
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone());
        let wait = kafka.timeout();
        let response = self
            .call(kafka, &request, wait, |response| response.error_code)
            .await?;
        self.last_heartbeat = Instant::now();
        self.check_membership(response.error_code)
    }

    /// Commits the positions that have changed. Returns false if the group has moved on to another generation.
    pub(crate) async fn commit(
        &mut self,
        kafka: &mut Kafka,
        positions: &Offsets,
    ) -> Result<bool, Failure> {
        let mut changed = positions.clone();
        changed.retain(|partition, offset| self.committed.get(partition) != Some(offset));
        if changed.is_empty() {
            return Ok(true);
        }

        let request = commit_request(
            self.group,
            &[(self.topic.to_owned(), changed.clone())].into(),
        )
        .with_generation_id_or_member_epoch(self.generation)
        .with_member_id(self.id.clone());

        let wait = kafka.timeout();
        let response = self.call(kafka, &request, wait, first_error).await?;
        let is_committed = self.check_membership(first_error(&response))?;
        if is_committed {
            self.committed.extend(changed);
        }

        Ok(is_committed)
    }

    /// Commits and leaves, so that the other members take over without waiting for the session to expire.
    pub(crate) async fn leave(
        &mut self,
        kafka: &mut Kafka,
        positions: &Offsets,
    ) -> Result<(), Failure> {
        let is_committed = self.commit(kafka, positions).await;
        if !self.id.is_empty() {
            let request = LeaveGroupRequest::default()
                .with_group_id(GroupId(text(self.group)))
                .with_member_id(self.id.clone());
            let wait = kafka.timeout();
            let response = self
                .call(kafka, &request, wait, |response| response.error_code)
                .await?;
            self.check_membership(response.error_code)?;
        }

        if !is_committed? {
            let message = format!("group {} rebalanced before the last commit", self.group);
            let hint = format!("chronikctl group describe {}", self.group);
            return Err(Failure::new(Code::Internal, message).hint(hint));
        }
        Ok(())
    }

    /// Returns false for the errors that joining again resolves.
    fn check_membership(&mut self, error_code: i16) -> Result<bool, Failure> {
        let what = format!("group {}", self.group);
        match error_code {
            UNKNOWN_MEMBER_ID => {
                self.id = StrBytes::default();
                Ok(false)
            }
            ILLEGAL_GENERATION | REBALANCE_IN_PROGRESS | MEMBER_ID_REQUIRED => Ok(false),
            INCONSISTENT_GROUP_PROTOCOL => {
                let reason = Some("its members do not support the range assignor");
                Err(rejection(error_code, &what, reason).hint("choose another name for --group"))
            }
            _ => check(error_code, &what, None).map(|()| true),
        }
    }

    /// Returns the first response of the coordinator that has no retriable error.
    async fn call<R: Versioned>(
        &mut self,
        kafka: &mut Kafka,
        request: &R,
        wait: Duration,
        error_code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, Failure> {
        let what = format!("group {}", self.group);
        let send = async |kafka: &mut Kafka, node| {
            let response = kafka.send_within(node, request, wait).await?;
            match error_code(&response) {
                code if is_retriable(code) => Err(rejection(code, &what, None)),
                _ => Ok(response),
            }
        };
        self.retry_on_coordinator(kafka, send).await
    }

    /// Runs a request on the coordinator, and looks the coordinator up again while it is loading, moving or down.
    async fn retry_on_coordinator<T>(
        &mut self,
        kafka: &mut Kafka,
        request: impl AsyncFn(&mut Kafka, i32) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut failing_since = None;
        loop {
            let attempt = async {
                let node = match self.coordinator {
                    Some(node) => node,
                    None => {
                        // The coordinator may be a broker whose address is not known yet.
                        kafka.metadata(Some(&[])).await?;
                        coordinator(kafka, self.group).await?
                    }
                };
                self.coordinator = Some(node);
                request(kafka, node).await
            };

            let failure = match attempt.await {
                Err(failure) if failure.error.retryable => failure,
                outcome => return outcome,
            };
            self.coordinator = None;
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= SESSION_TIMEOUT {
                return Err(failure);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn first_error(response: &OffsetCommitResponse) -> i16 {
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut codes = partitions.map(|partition| partition.error_code);
    codes.find(|code| *code != 0).unwrap_or(0)
}

/// The work of the group leader: assigns the topics of all members, not only its own.
async fn assign_partitions(
    kafka: &mut Kafka,
    members: Vec<JoinGroupResponseMember>,
) -> Result<Vec<SyncGroupRequestAssignment>, Failure> {
    let mut subscriptions = Subscriptions::new();
    for member in members {
        let subscription: ConsumerProtocolSubscription = decode_versioned(member.metadata)?;
        let topics = subscription.topics.iter().map(ToString::to_string);
        subscriptions.insert(member.member_id.to_string(), topics.collect());
    }

    let topics: BTreeSet<String> = subscriptions.values().flatten().cloned().collect();
    let topics = Vec::from_iter(topics);
    let metadata = match kafka.metadata(Some(&topics)).await {
        // The broker may have stopped during the rebalance; the client has connected to another one.
        Err(_) => kafka.metadata(Some(&topics)).await?,
        Ok(metadata) => metadata,
    };
    let known = metadata.topics.into_iter();
    let counts = known.filter_map(|topic| Some((topic.name?.to_string(), topic.partitions.len())));
    let mut assignments = Vec::new();

    for (member, assignment) in assign_ranges(&subscriptions, &counts.collect()) {
        assignments.push(
            SyncGroupRequestAssignment::default()
                .with_member_id(text(&member))
                .with_assignment(encode_versioned(&assignment)?),
        );
    }

    Ok(assignments)
}

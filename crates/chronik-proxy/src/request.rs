//! A client's request, with the topics, groups and member that it is about.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use tokio::sync::OwnedSemaphorePermit;
use uuid::Uuid;

use crate::Api;
use crate::failure::Failure;
use crate::limits::{FIELD_BYTES, MAX_NAME_BYTES, PARTITION_BYTES};
use crate::message::{RequestBody, decode_request_header, decoded_versions, invalid_request};
use crate::shared::{Origin, Shared};

/// The APIs that can have [`Request::partitions`].
pub(crate) const APIS_WITH_TOPICS: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::TxnOffsetCommit,
    ApiKey::AddPartitionsToTxn,
    ApiKey::ShareFetch,
    ApiKey::ShareAcknowledge,
];
/// The APIs that can have [`Request::groups`].
pub(crate) const APIS_WITH_GROUP: &[ApiKey] = &[
    ApiKey::FindCoordinator,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::ShareFetch,
    ApiKey::ShareAcknowledge,
];
/// The `key_type` of FindCoordinator for a consumer group.
const GROUP_KEY: i8 = 0;
/// The index of a [`Partition`] that stands for a whole topic.
const WHOLE_TOPIC: i32 = -1;

pub(crate) struct Request {
    pub(crate) origin: Origin,
    pub(crate) api: Api,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    pub(crate) frame: Bytes,
    pub(crate) body: RequestBody,
    /// For Produce, every partition in the order of the request. For Fetch, every partition of the session. For other
    /// APIs, one entry for each topic.
    pub(crate) partitions: Vec<Partition>,
    _memory: OwnedSemaphorePermit,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Topic {
    pub(crate) name: Arc<str>,
    /// Nil if the message gave the name.
    pub(crate) id: Uuid,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub(crate) topic: Topic,
    pub(crate) index: i32,
}

#[derive(Clone, Copy, Hash)]
pub(crate) struct Member<'a> {
    pub(crate) group: &'a str,
    pub(crate) id: &'a str,
}

/// The partitions that a connection fetches. An incremental Fetch lists only those that changed. Clients start a new
/// session when they reconnect, so the state of one connection is enough.
#[derive(Default)]
pub(crate) struct FetchSession {
    partitions: BTreeSet<Partition>,
    memory: Option<OwnedSemaphorePermit>,
}

impl Topic {
    pub(crate) fn partition(&self, index: i32) -> Partition {
        Partition {
            topic: self.clone(),
            index,
        }
    }
}

impl Request {
    /// Decodes a frame, and updates `origin` with its client id and time.
    pub(crate) fn decode(
        frame: Bytes,
        origin: &mut Origin,
        session: &mut FetchSession,
        shared: &Shared,
    ) -> Result<Self, Failure> {
        let header = decode_request_header(&frame)?;
        let api = Api(header.request_api_key);
        let version = header.request_api_version;
        origin.client = printable(header.client_id.as_deref().unwrap_or_default());
        origin.requested_us = shared.now_us();

        let (body, fields) = match decoded_versions(api) {
            Some(known) if known.contains(&version) => RequestBody::decode(api, version, &frame)?,
            // Passing it on would let records go unobserved, or show the client a broker's real address.
            Some(known) if !api.is_any(&[ApiKey::ApiVersions]) => {
                return Err(invalid_request(format!(
                    "the proxy reads versions {} to {} of {api}, not {version}; let the client negotiate its versions",
                    known.start(),
                    known.end()
                )));
            }
            _ => (RequestBody::Opaque, 0),
        };

        let partitions = list_partitions(&body, session, shared)?;
        let memory = shared.reserve(fields * FIELD_BYTES + partitions.len() * PARTITION_BYTES)?;
        Ok(Self {
            origin: origin.clone(),
            api,
            version,
            correlation_id: header.correlation_id,
            frame,
            body,
            partitions,
            _memory: memory,
        })
    }

    pub(crate) fn expects_response(&self) -> bool {
        !matches!(&self.body, RequestBody::Produce(produce) if produce.acks == 0)
    }

    pub(crate) fn groups(&self) -> Vec<&str> {
        match &self.body {
            RequestBody::FindCoordinator(body) if body.key_type != GROUP_KEY => Vec::new(),
            RequestBody::FindCoordinator(body) if self.version < 4 => vec![body.key.as_str()],
            RequestBody::FindCoordinator(body) => body
                .coordinator_keys
                .iter()
                .map(|key| key.as_str())
                .collect(),
            RequestBody::OffsetFetch(body) if self.version < 8 => vec![body.group_id.as_str()],
            RequestBody::OffsetFetch(body) => body
                .groups
                .iter()
                .map(|group| group.group_id.as_str())
                .collect(),
            RequestBody::OffsetCommit(body) => vec![body.group_id.as_str()],
            RequestBody::JoinGroup(body) => vec![body.group_id.as_str()],
            RequestBody::SyncGroup(body) => vec![body.group_id.as_str()],
            RequestBody::Heartbeat(body) => vec![body.group_id.as_str()],
            RequestBody::LeaveGroup(body) => vec![body.group_id.as_str()],
            RequestBody::ConsumerGroupHeartbeat(body) => vec![body.group_id.as_str()],
            RequestBody::AddOffsetsToTxn(body) => vec![body.group_id.as_str()],
            RequestBody::TxnOffsetCommit(body) => vec![body.group_id.as_str()],
            RequestBody::ShareFetch(body) => body.group_id.iter().map(|id| id.as_str()).collect(),
            RequestBody::ShareAcknowledge(body) => {
                body.group_id.iter().map(|id| id.as_str()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The sender of a heartbeat or a commit, if it has joined its group.
    pub(crate) fn member(&self) -> Option<Member<'_>> {
        let id = match &self.body {
            RequestBody::Heartbeat(body) => &body.member_id,
            RequestBody::ConsumerGroupHeartbeat(body) if body.member_epoch > 0 => &body.member_id,
            RequestBody::OffsetCommit(body) if body.generation_id_or_member_epoch > 0 => {
                &body.member_id
            }
            RequestBody::TxnOffsetCommit(body) if body.generation_id_or_member_epoch > 0 => {
                &body.member_id
            }
            _ => return None,
        };
        Some(Member {
            group: self.groups().pop()?,
            id,
        })
    }
}

fn list_partitions(
    body: &RequestBody,
    session: &mut FetchSession,
    shared: &Shared,
) -> Result<Vec<Partition>, Failure> {
    let by_name = |name: &str| shared.topic(name, Uuid::nil()).partition(WHOLE_TOPIC);
    let by_id = |id: Uuid| shared.topic("", id).partition(WHOLE_TOPIC);

    let mut partitions = Vec::new();
    match body {
        RequestBody::Produce(body) => {
            for data in &body.topic_data {
                let topic = shared.topic(&data.name, data.topic_id);
                partitions.extend(
                    data.partition_data
                        .iter()
                        .map(|data| topic.partition(data.index)),
                );
            }
        }
        RequestBody::Fetch(body) => {
            if body.session_epoch <= 0 {
                session.partitions.clear();
            }
            for added in &body.topics {
                let topic = shared.topic(&added.topic, added.topic_id);
                session.partitions.extend(
                    added
                        .partitions
                        .iter()
                        .map(|added| topic.partition(added.partition)),
                );
            }
            for forgotten in &body.forgotten_topics_data {
                let topic = shared.topic(&forgotten.topic, forgotten.topic_id);
                for index in &forgotten.partitions {
                    session.partitions.remove(&topic.partition(*index));
                }
            }

            session.memory = Some(shared.reserve(session.partitions.len() * PARTITION_BYTES)?);
            partitions.extend(session.partitions.iter().cloned());
        }
        RequestBody::Metadata(body) => {
            for topic in body.topics.iter().flatten() {
                partitions.push(match &topic.name {
                    Some(name) if !name.is_empty() => by_name(name),
                    _ => by_id(topic.topic_id),
                });
            }
        }
        RequestBody::OffsetFetch(body) => {
            partitions.extend(
                body.topics
                    .iter()
                    .flatten()
                    .map(|topic| by_name(&topic.name)),
            );
            for group in &body.groups {
                partitions.extend(
                    group
                        .topics
                        .iter()
                        .flatten()
                        .map(|topic| by_name(&topic.name)),
                );
            }
        }
        RequestBody::ListOffsets(body) => {
            partitions.extend(body.topics.iter().map(|topic| by_name(&topic.name)))
        }
        RequestBody::OffsetCommit(body) => {
            partitions.extend(body.topics.iter().map(|topic| by_name(&topic.name)))
        }
        RequestBody::TxnOffsetCommit(body) => {
            partitions.extend(body.topics.iter().map(|topic| by_name(&topic.name)))
        }
        RequestBody::AddPartitionsToTxn(body) => partitions.extend(
            body.v3_and_below_topics
                .iter()
                .map(|topic| by_name(&topic.name)),
        ),
        RequestBody::ShareFetch(body) => {
            partitions.extend(body.topics.iter().map(|topic| by_id(topic.topic_id)))
        }
        RequestBody::ShareAcknowledge(body) => {
            partitions.extend(body.topics.iter().map(|topic| by_id(topic.topic_id)))
        }
        _ => {}
    }
    Ok(partitions)
}

/// Copies a name from the wire, with a bounded length and without characters that would control a terminal.
pub(crate) fn printable(name: &str) -> String {
    name[..name.floor_char_boundary(MAX_NAME_BYTES)].replace(char::is_control, "?")
}

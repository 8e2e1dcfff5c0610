//! Fetch requests of versions 4 to 18.

use std::sync::Arc;

use chronik_core::fetch_session::Position;
use chronik_core::ids::TopicId;

use crate::kafka::api::convert::DEBUGGING_REPLICA;
use crate::kafka::codec::wire::{WireError, WireReader};

/// From version 15 on, this tagged field begins with the replica id.
const REPLICA_STATE_TAG: u32 = 1;

#[derive(Debug)]
pub(in crate::kafka) struct FetchRequest {
    /// Whether it has a replica id. That changes only the right that it needs: Chronik's replicas do not fetch.
    pub(super) claims_replica: bool,
    /// Whether it asks for what the local replica has, even without a leader. It needs the rights of a consumer.
    pub(super) allows_stale: bool,
    pub(super) max_wait_ms: i32,
    pub(super) min_bytes: i32,
    pub(super) max_bytes: i32,
    pub(super) read_committed: bool,
    pub(super) session_id: i32,
    pub(super) session_epoch: i32,
    /// The client's rack, if it sent one.
    pub(super) rack: Option<Box<str>>,
    pub(super) topics: Vec<FetchTopic>,
    /// The partitions to remove from the session.
    pub(super) forgotten: Vec<(TopicKey, Vec<i32>)>,
}

#[derive(Debug)]
pub(super) struct FetchTopic {
    pub(super) topic: TopicKey,
    pub(super) partitions: Vec<FetchPartition>,
}

/// Topics are identified by name up to version 12 and by id after that.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TopicKey {
    Name(Arc<str>),
    Id(TopicId),
}

#[derive(Debug)]
pub(super) struct FetchPartition {
    pub(super) index: i32,
    pub(super) position: Position,
}

impl FetchRequest {
    pub(in crate::kafka) fn decode(
        version: i16,
        flexible: bool,
        frame: &[u8],
    ) -> Result<Self, WireError> {
        let mut input = WireReader::new(frame, flexible);
        let mut replica_id = if version < 15 { input.i32()? } else { -1 };
        let max_wait_ms = input.i32()?;
        let min_bytes = input.i32()?;
        let max_bytes = input.i32()?;
        let read_committed = input.i8()? == 1;
        let (session_id, session_epoch) = if version >= 7 {
            (input.i32()?, input.i32()?)
        } else {
            (0, -1)
        };
        let mut topics = Vec::new();
        for _ in 0..input.count(1)? {
            topics.push(topic(&mut input, version)?);
        }

        let forgotten = match version {
            7.. => forgotten_topics(&mut input, version)?,
            _ => Vec::new(),
        };
        let rack = match version {
            11.. => Some(input.text()?).filter(|rack| !rack.is_empty()),
            _ => None,
        };
        input.tags(|tag, bytes| {
            if let (15.., REPLICA_STATE_TAG, Some(id)) = (version, tag, bytes.first_chunk()) {
                replica_id = i32::from_be_bytes(*id);
            }
        })?;

        Ok(FetchRequest {
            claims_replica: replica_id >= 0,
            allows_stale: replica_id == DEBUGGING_REPLICA,
            max_wait_ms,
            min_bytes,
            max_bytes,
            read_committed,
            session_id,
            session_epoch,
            rack: rack.map(Into::into),
            topics,
            forgotten,
        })
    }
}

fn topic(input: &mut WireReader<'_>, version: i16) -> Result<FetchTopic, WireError> {
    let topic = topic_key(input, version)?;
    let mut partitions = Vec::new();
    for _ in 0..input.count(1)? {
        partitions.push(partition(input, version)?);
    }
    input.skip_tags()?;
    Ok(FetchTopic { topic, partitions })
}

fn topic_key(input: &mut WireReader<'_>, version: i16) -> Result<TopicKey, WireError> {
    match version {
        ..13 => Ok(TopicKey::Name(input.text()?.into())),
        13.. => Ok(TopicKey::Id(TopicId(input.uuid()?))),
    }
}

fn partition(input: &mut WireReader<'_>, version: i16) -> Result<FetchPartition, WireError> {
    let index = input.i32()?;
    let leader_epoch = if version >= 9 { input.i32()? } else { -1 };
    let offset = input.i64()?;
    if version >= 12 {
        let _last_fetched_epoch = input.i32()?;
    }
    if version >= 5 {
        let _follower_log_start_offset = input.i64()?;
    }

    let max_bytes = input.i32()?;
    input.skip_tags()?;
    let position = Position {
        offset,
        max_bytes,
        leader_epoch,
    };
    Ok(FetchPartition { index, position })
}

fn forgotten_topics(
    input: &mut WireReader<'_>,
    version: i16,
) -> Result<Vec<(TopicKey, Vec<i32>)>, WireError> {
    let mut topics = Vec::new();
    for _ in 0..input.count(1)? {
        let topic = topic_key(input, version)?;
        let indexes = (0..input.count(4)?).map(|_| input.i32());
        topics.push((topic, indexes.collect::<Result<_, _>>()?));
        input.skip_tags()?;
    }
    Ok(topics)
}

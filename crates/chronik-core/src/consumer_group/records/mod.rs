//! The records of `__consumer_offsets`, in the format every Kafka tool reads.

use bytes::Bytes;

use crate::coordinator::RawRecord;
use crate::ids::TopicId;
use crate::pool::Tenant;

mod codec;
pub mod modern;
#[cfg(test)]
mod tests;

/// The longest string a record can hold: its length is a positive i16.
pub const TEXT_BYTES_MAX: usize = i16::MAX as usize;

/// A committed offset or a group's metadata; without a value it is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    Offset {
        key: OffsetKey,
        value: Option<OffsetValue>,
    },
    Group {
        group: String,
        value: Option<GroupMetadata>,
    },
    Modern {
        group: String,
        record: modern::ModernRecord,
    },
    /// The tenant that a group is charged to. Kafka has no such record, and its tools skip unknown keys.
    Owner {
        group: String,
        value: Option<Tenant>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OffsetKey {
    pub group: String,
    pub topic: String,
    pub partition: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetValue {
    pub offset: i64,
    /// -1 if the client did not know it.
    pub leader_epoch: i32,
    pub metadata: String,
    pub committed_at_ms: i64,
    /// Only for clients that send a retention time.
    pub expires_at_ms: Option<i64>,
    /// The topic that had the key's name at the time of the commit; [`TopicId::ZERO`] if there was none. The offset means
    /// nothing in a later topic of that name.
    pub topic_id: TopicId,
}

/// A generation with its members; without members, the last generation of an empty group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMetadata {
    pub protocol_type: String,
    pub generation: i32,
    pub protocol_name: Option<String>,
    pub leader: Option<String>,
    pub state_since_ms: i64,
    pub members: Vec<MemberMetadata>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberMetadata {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    pub subscription: Bytes,
    pub assignment: Bytes,
}

/// Why bytes are not a record of this topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("{needed} bytes were needed, {left} are left")]
    Short { needed: usize, left: usize },
    #[error("a length of {0} is not valid here")]
    Length(i32),
    #[error("a string is not UTF-8")]
    NotText,
    #[error("{what} version {version} is unknown")]
    Version { what: &'static str, version: i16 },
    #[error("{0} bytes follow the end")]
    Trailing(usize),
}

impl Record {
    pub fn encode(&self) -> RawRecord {
        match self {
            Record::Offset { key, value } => RawRecord {
                key: codec::offset_key(key),
                value: value.as_ref().map(codec::offset_value),
            },
            Record::Group { group, value } => RawRecord {
                key: codec::group_key(group),
                value: value.as_ref().map(codec::group_value),
            },
            Record::Modern { group, record } => modern::encode(group, record),
            Record::Owner { group, value } => RawRecord {
                key: codec::owner_key(group),
                value: value.as_ref().map(codec::owner_value),
            },
        }
    }

    /// The time of the commit, or of the group's change of state; other records have none.
    pub(super) fn timestamp_ms(&self) -> Option<i64> {
        let timestamp_ms = match self {
            Record::Offset { value, .. } => value.as_ref()?.committed_at_ms,
            Record::Group { value, .. } => value.as_ref()?.state_since_ms,
            Record::Modern { .. } | Record::Owner { .. } => return None,
        };
        if timestamp_ms < 0 {
            return None;
        }

        Some(timestamp_ms)
    }

    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Record, RecordError> {
        if modern::KEYS.contains(&codec::Reader::new(key).i16()?) {
            let (group, record) = modern::decode(key, value)?;
            return Ok(Record::Modern { group, record });
        }
        match codec::read_key(key)? {
            codec::Key::Offset(key) => Ok(Record::Offset {
                key,
                value: value.map(codec::read_offset_value).transpose()?,
            }),
            codec::Key::Owner(group) => Ok(Record::Owner {
                group,
                value: value.map(codec::read_owner_value).transpose()?,
            }),
            codec::Key::Group(group) => Ok(Record::Group {
                group,
                value: value.map(codec::read_group_value).transpose()?,
            }),
        }
    }
}

//! The records of a group that uses the consumer protocol: Kafka's keys 3, 5, 6, 7, 8 and 16. Values are in the flexible
//! encoding, with varint lengths and tagged fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::codec::{Reader, Writer};
use super::{RecordError, TEXT_BYTES_MAX};
use crate::consumer_group::message::{Partitions, Protocol, TopicPartition, by_topic};
use crate::coordinator::RawRecord;
use crate::ids::TopicId;

const EPOCH_KEY: i16 = 3;
const MEMBER_KEY: i16 = 5;
const TARGET_EPOCH_KEY: i16 = 6;
const TARGET_KEY: i16 = 7;
const CURRENT_KEY: i16 = 8;
const PATTERN_KEY: i16 = 16;
pub(super) const KEYS: [i16; 6] = [
    EPOCH_KEY,
    MEMBER_KEY,
    TARGET_EPOCH_KEY,
    TARGET_KEY,
    CURRENT_KEY,
    PATTERN_KEY,
];
/// Our own tagged field, far from those that Kafka may add.
const CHANGED_AT_TAG: usize = 10_000;

/// Without a value it is a tombstone. The string is a member id, or the pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModernRecord {
    Epoch(Option<GroupEpoch>),
    Member(String, Option<MemberInfo>),
    TargetEpoch(Option<i32>),
    Target(String, Option<Partitions>),
    Current(String, Option<Current>),
    Pattern(String, Option<Matches>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupEpoch {
    pub epoch: i32,
    /// Covers the id and the partition count of each subscribed topic.
    pub topics_hash: i64,
    pub changed_at_ms: i64,
}

/// What a member has told the coordinator about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: BTreeSet<String>,
    pub pattern: Option<String>,
    pub rebalance_timeout_ms: i32,
    pub assignor: Option<String>,
    /// Set for a member that still uses the classic protocol.
    pub classic: Option<ClassicInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicInfo {
    pub session_timeout_ms: i32,
    pub protocols: Vec<Protocol>,
}

/// Partitions, each with the member epoch at which it was assigned (KIP-1251).
pub type Held = BTreeMap<TopicPartition, i32>;

/// How far a member has got towards its target assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Current {
    pub epoch: i32,
    /// The epoch that the member still has if the response with `epoch` was lost.
    pub previous_epoch: i32,
    pub progress: Progress,
    pub assigned: Held,
    pub revoking: Held,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    #[default]
    Stable = 0,
    /// It has yet to confirm that it has revoked partitions.
    Unrevoked = 1,
    /// It waits for partitions that other members hold.
    Unreleased = 2,
}

/// The topics that a pattern matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Matches {
    pub topics: BTreeSet<String>,
    pub catalog_version: i64,
    pub resolved_at_ms: i64,
}

pub(super) fn encode(group: &str, record: &ModernRecord) -> RawRecord {
    use ModernRecord::*;

    let (kind, name, value) = match record {
        Epoch(value) => (EPOCH_KEY, None, encode_value(value, write_epoch)),
        Member(id, value) => (MEMBER_KEY, Some(id), encode_value(value, write_member)),
        TargetEpoch(value) => {
            let write = |out: &mut Writer, epoch: &i32| write_tags(out.i32(*epoch), []);
            (TARGET_EPOCH_KEY, None, encode_value(value, write))
        }
        Target(id, value) => (TARGET_KEY, Some(id), encode_value(value, write_target)),
        Current(id, value) => (CURRENT_KEY, Some(id), encode_value(value, write_current)),
        Pattern(text, value) => (PATTERN_KEY, Some(text), encode_value(value, write_matches)),
    };

    let mut key = Writer::default();
    key.i16(kind).text(group);
    if let Some(name) = name {
        key.text(name);
    }

    RawRecord {
        key: key.finish(),
        value,
    }
}

pub(super) fn decode(
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(String, ModernRecord), RecordError> {
    use ModernRecord::*;

    let mut key = Reader::new(key);
    let kind = key.i16()?;
    let group = key.text()?;
    let record = match kind {
        EPOCH_KEY => Epoch(decode_value(value, read_epoch)?),
        MEMBER_KEY => Member(key.text()?, decode_value(value, read_member)?),
        TARGET_EPOCH_KEY => TargetEpoch(decode_value(value, |input| {
            let epoch = input.i32()?;
            read_tags(input).map(|_| epoch)
        })?),
        TARGET_KEY => Target(key.text()?, decode_value(value, read_target)?),
        CURRENT_KEY => Current(key.text()?, decode_value(value, read_current)?),
        _ => Pattern(key.text()?, decode_value(value, read_matches)?),
    };
    key.end()?;
    Ok((group, record))
}

fn encode_value<T>(value: &Option<T>, write: impl Fn(&mut Writer, &T)) -> Option<Bytes> {
    let value = value.as_ref()?;
    Some(encoded(|out| write(out.i16(0), value)))
}

fn decode_value<T>(
    value: Option<&[u8]>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, RecordError>,
) -> Result<Option<T>, RecordError> {
    let Some(value) = value else {
        return Ok(None);
    };

    let mut input = Reader::new(value);
    let version = input.i16()?;
    if version != 0 {
        let what = "consumer group";
        return Err(RecordError::Version { what, version });
    }

    let value = read(&mut input)?;
    input.end()?;
    Ok(Some(value))
}

fn write_epoch(out: &mut Writer, value: &GroupEpoch) {
    let field = |tag, number: i64| (tag, Bytes::copy_from_slice(&number.to_be_bytes()));
    let hash = field(0, value.topics_hash);
    let changed_at = field(CHANGED_AT_TAG, value.changed_at_ms);
    write_tags(out.i32(value.epoch), [hash, changed_at]);
}

fn read_epoch(input: &mut Reader<'_>) -> Result<GroupEpoch, RecordError> {
    let epoch = input.i32()?;
    let mut tags = read_tags(input)?;
    let mut number = |tag| tags.get_mut(&tag).map_or(Ok(0), Reader::i64);
    Ok(GroupEpoch {
        epoch,
        topics_hash: number(0)?,
        changed_at_ms: number(CHANGED_AT_TAG)?,
    })
}

fn write_member(out: &mut Writer, member: &MemberInfo) {
    write_optional(out, member.instance_id.as_deref());
    write_optional(out, member.rack_id.as_deref());
    write_bytes(out, member.client_id.as_bytes());
    write_bytes(out, member.client_host.as_bytes());
    write_names(out, &member.topics);
    write_optional(out, member.pattern.as_deref());
    out.i32(member.rebalance_timeout_ms);
    write_optional(out, member.assignor.as_deref());

    let classic = member.classic.as_ref();
    let classic = classic.map(|classic| (0, encoded(|out| write_classic(out, classic))));
    write_tags(out, classic);
}

fn read_member(input: &mut Reader<'_>) -> Result<MemberInfo, RecordError> {
    Ok(MemberInfo {
        instance_id: read_optional(input)?,
        rack_id: read_optional(input)?,
        client_id: read_text(input)?,
        client_host: read_text(input)?,
        topics: read_array(input, read_text)?,
        pattern: read_optional(input)?,
        rebalance_timeout_ms: input.i32()?,
        assignor: read_optional(input)?,
        classic: read_tags(input)?
            .get_mut(&0)
            .map_or(Ok(None), read_classic)?,
    })
}

fn write_classic(out: &mut Writer, classic: &ClassicInfo) {
    // The struct is nullable, and 1 says that it is present.
    write_varint(out, 1);
    out.i32(classic.session_timeout_ms);
    write_varint(out, classic.protocols.len() + 1);
    for protocol in &classic.protocols {
        write_bytes(out, protocol.name.as_bytes());
        write_bytes(out, &protocol.metadata);
        write_tags(out, []);
    }
    write_tags(out, []);
}

fn read_classic(input: &mut Reader<'_>) -> Result<Option<ClassicInfo>, RecordError> {
    if read_varint(input)? == 0 {
        return Ok(None);
    }
    Ok(Some(ClassicInfo {
        session_timeout_ms: input.i32()?,
        protocols: read_array(input, |input| {
            let name = read_text(input)?;
            let metadata = Bytes::copy_from_slice(read_bytes(input)?.unwrap_or_default());
            read_tags(input).map(|_| Protocol { name, metadata })
        })?,
    }))
}

fn write_target(out: &mut Writer, target: &Partitions) {
    write_partitions(out, target, None);
    write_tags(out, []);
}

fn read_target(input: &mut Reader<'_>) -> Result<Partitions, RecordError> {
    let held = read_held(input, 0)?;
    read_tags(input).map(|_| held.into_keys().collect())
}

fn write_current(out: &mut Writer, current: &Current) {
    out.i32(current.epoch).i32(current.previous_epoch);
    out.raw(&[current.progress as u8]);
    for held in [&current.assigned, &current.revoking] {
        write_partitions(out, held.keys(), Some(held));
    }
    write_tags(out, []);
}

fn read_current(input: &mut Reader<'_>) -> Result<Current, RecordError> {
    let epoch = input.i32()?;
    let current = Current {
        epoch,
        previous_epoch: input.i32()?,
        progress: match input.array()? {
            [0] => Progress::Stable,
            [1] => Progress::Unrevoked,
            // An unknown state too: the member is reconciled again.
            _ => Progress::Unreleased,
        },
        assigned: read_held(input, epoch)?,
        revoking: read_held(input, epoch)?,
    };
    read_tags(input).map(|_| current)
}

fn write_matches(out: &mut Writer, matches: &Matches) {
    write_names(out, &matches.topics);
    out.i64(matches.catalog_version).i64(matches.resolved_at_ms);
    write_tags(out, []);
}

fn read_matches(input: &mut Reader<'_>) -> Result<Matches, RecordError> {
    let matches = Matches {
        topics: read_array(input, read_text)?,
        catalog_version: input.i64()?,
        resolved_at_ms: input.i64()?,
    };
    read_tags(input).map(|_| matches)
}

fn write_partitions<'a>(
    out: &mut Writer,
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
    epochs: Option<&Held>,
) {
    let topics = by_topic(partitions);
    write_varint(out, topics.len() + 1);
    for (topic, indexes) in topics {
        out.raw(&topic.0);
        write_varint(out, indexes.len() + 1);
        indexes.iter().for_each(|index| _ = out.i32(*index));
        let write_epochs = |out: &mut Writer, epochs: &Held| {
            write_varint(out, indexes.len() + 1);
            for index in &indexes {
                out.i32(epochs[&(topic, *index)]);
            }
        };
        let field = epochs.map(|epochs| (0, encoded(|out| write_epochs(out, epochs))));
        write_tags(out, field);
    }
}

fn read_held(input: &mut Reader<'_>, default_epoch: i32) -> Result<Held, RecordError> {
    let mut held = Held::new();
    read_array::<(), ()>(input, |input| {
        let topic = TopicId(input.array()?);
        let indexes: Vec<i32> = read_array(input, Reader::i32)?;
        let epochs: Vec<i32> = match read_tags(input)?.get_mut(&0) {
            Some(field) => read_array(field, Reader::i32)?,
            None => Vec::new(),
        };
        let epochs = epochs.into_iter().chain(std::iter::repeat(default_epoch));
        held.extend(indexes.into_iter().map(|index| (topic, index)).zip(epochs));
        Ok(())
    })?;
    Ok(held)
}

pub(super) fn encoded(write: impl FnOnce(&mut Writer)) -> Bytes {
    let mut out = Writer::default();
    write(&mut out);
    out.finish()
}

fn write_varint(out: &mut Writer, mut value: usize) {
    while value >= 0x80 {
        out.raw(&[value as u8 | 0x80]);
        value >>= 7;
    }
    out.raw(&[value as u8]);
}

fn read_varint(input: &mut Reader<'_>) -> Result<usize, RecordError> {
    let mut value = 0;
    for shift in [0, 7, 14, 21, 28] {
        let [byte] = input.array()?;
        value |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(RecordError::Length(i32::MAX))
}

pub(super) fn write_bytes(out: &mut Writer, bytes: &[u8]) {
    write_varint(out, bytes.len() + 1);
    out.raw(bytes);
}

fn read_bytes<'a>(input: &mut Reader<'a>) -> Result<Option<&'a [u8]>, RecordError> {
    let len = read_varint(input)?.checked_sub(1);
    len.map(|len| input.take(len)).transpose()
}

fn write_optional(out: &mut Writer, text: Option<&str>) {
    match text {
        Some(text) => write_bytes(out, text.as_bytes()),
        None => write_varint(out, 0),
    }
}

fn read_optional(input: &mut Reader<'_>) -> Result<Option<String>, RecordError> {
    read_bytes(input)?
        .map(|bytes| match bytes.len() {
            0..=TEXT_BYTES_MAX => {
                String::from_utf8(bytes.to_vec()).map_err(|_| RecordError::NotText)
            }
            len => Err(RecordError::Length(i32::try_from(len).unwrap_or(i32::MAX))),
        })
        .transpose()
}

pub(super) fn read_text(input: &mut Reader<'_>) -> Result<String, RecordError> {
    read_optional(input)?.ok_or(RecordError::Length(-1))
}

fn write_names(out: &mut Writer, names: &BTreeSet<String>) {
    write_varint(out, names.len() + 1);
    for name in names {
        write_bytes(out, name.as_bytes());
    }
}

/// Null reads as empty. Each element takes at least one byte, and nothing is allocated ahead of it.
fn read_array<'a, T, C: FromIterator<T>>(
    input: &mut Reader<'a>,
    mut read: impl FnMut(&mut Reader<'a>) -> Result<T, RecordError>,
) -> Result<C, RecordError> {
    (1..read_varint(input)?).map(|_| read(input)).collect()
}

pub(super) fn write_tags(out: &mut Writer, fields: impl IntoIterator<Item = (usize, Bytes)>) {
    let fields = Vec::from_iter(fields);
    write_varint(out, fields.len());
    for (tag, bytes) in fields {
        write_varint(out, tag);
        write_varint(out, bytes.len());
        out.raw(&bytes);
    }
}

pub(super) fn read_tags<'a>(
    input: &mut Reader<'a>,
) -> Result<BTreeMap<usize, Reader<'a>>, RecordError> {
    let count = read_varint(input)?;
    let field = |_| {
        let tag = read_varint(input)?;
        let len = read_varint(input)?;
        Ok((tag, Reader::new(input.take(len)?)))
    };
    (0..count).map(field).collect()
}

//! Produce requests, decoded without copying a record: every batch is cut out of the frame as its own buffer.

use std::ops::Range;

use bytes::{Buf, BytesMut};
use chronik_core::ids::TopicId;

use crate::kafka::codec::wire::{WireError, WireReader};

/// From this version on, topics are identified by their ids.
pub(super) const TOPIC_IDS_FROM: i16 = 13;

#[derive(Debug)]
pub(in crate::kafka) struct ProduceRequest {
    pub(super) transactional_id: Option<Box<str>>,
    pub(super) acks: i16,
    pub(super) timeout_ms: i32,
    pub(super) topics: Vec<TopicData>,
}

#[derive(Debug)]
pub(super) struct TopicData {
    /// The version decides which of the name and the id is set.
    pub(super) name: Box<str>,
    pub(super) id: TopicId,
    pub(super) partitions: Vec<PartitionData>,
}

#[derive(Debug)]
pub(super) struct PartitionData {
    pub(super) index: i32,
    /// These bytes are not shared, so they may be patched in place.
    pub(super) records: Option<BytesMut>,
}

/// Where a partition's records lie in the frame.
type RecordsRange = (i32, Option<Range<usize>>);
type TopicRanges = (Box<str>, TopicId, Vec<RecordsRange>);

impl ProduceRequest {
    pub(in crate::kafka) fn decode(
        version: i16,
        flexible: bool,
        frame: &mut BytesMut,
    ) -> Result<Self, WireError> {
        let mut input = WireReader::new(frame, flexible);
        let transactional_id = input.nullable_text()?.map(Box::from);
        let acks = input.i16()?;
        let timeout_ms = input.i32()?;
        let mut ranges = Vec::new();
        for _ in 0..input.count(1)? {
            let (name, id) = match version {
                TOPIC_IDS_FROM.. => (Box::default(), TopicId(input.uuid()?)),
                _ => (Box::from(input.text()?), TopicId::ZERO),
            };
            ranges.push((name, id, partitions(&mut input)?));
            input.skip_tags()?;
        }

        input.skip_tags()?;
        let topics = cut(frame, ranges);
        Ok(ProduceRequest {
            transactional_id,
            acks,
            timeout_ms,
            topics,
        })
    }
}

fn partitions(input: &mut WireReader<'_>) -> Result<Vec<RecordsRange>, WireError> {
    let mut ranges = Vec::new();
    for _ in 0..input.count(1)? {
        ranges.push((input.i32()?, input.nullable_bytes()?));
        input.skip_tags()?;
    }
    Ok(ranges)
}

/// The ranges are ascending, so that each cut leaves the later ones in the frame.
fn cut(frame: &mut BytesMut, ranges: Vec<TopicRanges>) -> Vec<TopicData> {
    let mut consumed = 0;
    let mut records = |range: Range<usize>| {
        frame.advance(range.start - consumed);
        consumed = range.end;
        frame.split_to(range.len())
    };
    let mut partition = |(index, range): RecordsRange| PartitionData {
        index,
        records: range.map(&mut records),
    };
    let topic = |(name, id, partitions): TopicRanges| TopicData {
        name,
        id,
        partitions: partitions.into_iter().map(&mut partition).collect(),
    };
    ranges.into_iter().map(topic).collect()
}

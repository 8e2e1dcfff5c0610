//! The records of `__transaction_state`: Kafka's TransactionLogKey 0 and TransactionLogValue 1.
//!
//! What Kafka does not store is in one tagged field, which its tools skip.

use std::sync::Arc;

use bytes::Bytes;

use super::entry::{Decision, Entry, Participant, Phase};
use crate::coordinator::RawRecord;
use crate::ids::GroupUid;
use crate::pool::Tenant;
use crate::transaction::{Outcome, ProducerEpoch, Serial};
use crate::wire::{Reader, WireError, Writer};

/// The length of an id is a positive i16.
pub(super) const ID_BYTES_MAX: usize = i16::MAX as usize;

const KEY_VERSION: i16 = 0;
const VALUE_VERSION: i16 = 1;
const NEXT_PRODUCER_ID_TAG: usize = 1;
/// Far above the tags that Kafka assigns.
const CHRONIK_TAG: usize = 10_000;
/// The key of the record which says that this partition has evicted an id. It is a key version that Kafka does not have.
pub(super) const EVICTION_KEY: &[u8] = &10_000_i16.to_be_bytes();

pub(super) fn encode_eviction() -> RawRecord {
    RawRecord {
        key: Bytes::from_static(EVICTION_KEY),
        // The value has only a version.
        value: Some(Bytes::from_static(&[0, 0])),
    }
}

pub(super) fn encode(id: &str, entry: Option<&Entry>) -> RawRecord {
    let len = i16::try_from(id.len()).expect("the coordinator rejects longer ids");
    let mut key = Writer::new();
    key.raw(&KEY_VERSION.to_be_bytes()).raw(&len.to_be_bytes());
    key.raw(id.as_bytes());
    RawRecord {
        key: key.finish(),
        value: entry.map(encode_value),
    }
}

fn encode_value(entry: &Entry) -> Bytes {
    let status = Phase::ALL.iter().position(|phase| *phase == entry.phase);
    let mut participants: Vec<&Participant> = entry.participants.values().collect();
    participants.sort_by(|a, b| a.topic.cmp(&b.topic));
    let topics = || participants.chunk_by(|a, b| a.topic == b.topic);

    let mut out = Writer::new();
    out.raw(&VALUE_VERSION.to_be_bytes())
        .raw(&entry.producer.id.to_be_bytes())
        .raw(&entry.producer.epoch.to_be_bytes())
        .raw(&entry.timeout_ms.to_be_bytes())
        .u8(status.expect("every phase is listed") as u8);
    write_varint(&mut out, topics().count() + 1);
    for topic in topics() {
        write_varint(&mut out, topic[0].topic.len() + 1).raw(topic[0].topic.as_bytes());
        write_varint(&mut out, topic.len() + 1);
        for participant in topic {
            out.raw(&participant.partition.to_be_bytes());
        }
        write_varint(&mut out, 0);
    }
    // No start time is -1.
    out.raw(&entry.updated_ms.to_be_bytes())
        .raw(&entry.started_ms.unwrap_or(u64::MAX).to_be_bytes());

    write_varint(&mut out, 1 + usize::from(entry.next_producer_id.is_some()));
    if let Some(id) = entry.next_producer_id {
        write_tagged(&mut out, NEXT_PRODUCER_ID_TAG, &id.to_be_bytes());
    }
    let mut own = Writer::new();
    own.i64(entry.serial.0)
        .option(entry.previous, |out, previous| previous.write(out))
        .option(entry.decision, |out, decision| {
            let out = decision.next.write(decision.producer.write(out));
            out.u8((decision.outcome == Outcome::Commit).into())
        });
    for participant in &participants {
        own.u64(participant.group.0);
    }
    own.text(entry.owner.as_str());
    write_tagged(&mut out, CHRONIK_TAG, &own.finish());
    out.finish()
}

pub(super) fn decode_key(key: &[u8]) -> Result<&str, WireError> {
    let mut input = Reader::new(key);
    expect_version(&mut input, KEY_VERSION)?;
    let len = i16::from_be_bytes(input.array()?);
    let len = usize::try_from(len).map_err(|_| input.unknown("length", len as u64))?;
    let id = read_text(&mut input, len)?;
    input.end()?;
    Ok(id)
}

pub(super) fn decode_value(value: &[u8]) -> Result<Entry, WireError> {
    let mut input = Reader::new(value);
    expect_version(&mut input, VALUE_VERSION)?;
    let producer = ProducerEpoch {
        id: i64::from_be_bytes(input.array()?),
        epoch: i16::from_be_bytes(input.array()?),
    };
    let timeout_ms = i32::from_be_bytes(input.array()?);
    let status = input.u8()?;
    let phase = Phase::ALL.get(usize::from(status));
    let phase = *phase.ok_or_else(|| input.unknown("transaction status", status.into()))?;
    let mut partitions = Vec::new();
    for _ in 0..read_length(&mut input)? {
        let len = read_length(&mut input)?;
        let topic: Arc<str> = read_text(&mut input, len)?.into();
        for _ in 0..read_length(&mut input)? {
            partitions.push((topic.clone(), i32::from_be_bytes(input.array()?)));
        }
        read_tagged(&mut input, |_, _| {})?;
    }
    let updated_ms = u64::from_be_bytes(input.array()?);
    let started_ms = u64::try_from(i64::from_be_bytes(input.array()?)).ok();
    let mut next_producer_id = None;
    let mut own = &[][..];
    read_tagged(&mut input, |tag, bytes| match tag {
        NEXT_PRODUCER_ID_TAG => next_producer_id = bytes.try_into().ok().map(i64::from_be_bytes),
        CHRONIK_TAG => own = bytes,
        _ => {}
    })?;
    input.end()?;

    let mut own = Reader::new(own);
    let serial = Serial(own.i64()?);
    let previous = own.option(ProducerEpoch::read)?;
    let decision = own.option(read_decision)?;
    let participants = partitions.into_iter().map(|(topic, partition)| {
        let group = GroupUid(own.u64()?);
        let participant = Participant {
            group,
            topic,
            partition,
        };
        Ok((group, participant))
    });
    let participants = Arc::new(participants.collect::<Result<_, WireError>>()?);
    let owner = Tenant::named(&own.text()?);
    own.end()?;
    Ok(Entry {
        owner,
        producer,
        next_producer_id,
        previous,
        timeout_ms,
        phase,
        serial,
        started_ms,
        updated_ms,
        participants,
        decision,
    })
}

fn read_decision(input: &mut Reader<'_>) -> Result<Decision, WireError> {
    Ok(Decision {
        producer: ProducerEpoch::read(input)?,
        next: ProducerEpoch::read(input)?,
        outcome: match input.u8()? {
            0 => Outcome::Abort,
            1 => Outcome::Commit,
            other => return Err(input.unknown("transaction outcome", other.into())),
        },
    })
}

fn expect_version(input: &mut Reader<'_>, expected: i16) -> Result<(), WireError> {
    match i16::from_be_bytes(input.array()?) {
        version if version == expected => Ok(()),
        version => Err(input.unknown("record version", version as u64)),
    }
}

fn read_text<'a>(input: &mut Reader<'a>, len: usize) -> Result<&'a str, WireError> {
    let position = input.position();
    std::str::from_utf8(input.take(len)?).map_err(|_| WireError::NotText { position })
}

fn write_tagged(out: &mut Writer, tag: usize, bytes: &[u8]) {
    write_varint(write_varint(out, tag), bytes.len()).raw(bytes);
}

fn read_tagged<'a>(
    input: &mut Reader<'a>,
    mut on_field: impl FnMut(usize, &'a [u8]),
) -> Result<(), WireError> {
    for _ in 0..read_varint(input)? {
        let tag = read_varint(input)?;
        let len = read_varint(input)?;
        on_field(tag, input.take(len)?);
    }
    Ok(())
}

fn write_varint(out: &mut Writer, mut value: usize) -> &mut Writer {
    while value >= 0x80 {
        out.u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.u8(value as u8)
}

fn read_varint(input: &mut Reader<'_>) -> Result<usize, WireError> {
    let mut value = 0;
    for shift in (0..32).step_by(7) {
        let byte = input.u8()?;
        value |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(input.unknown("varint", value as u64))
}

/// Reads the length of a compact string or array; null counts as empty.
fn read_length(input: &mut Reader<'_>) -> Result<usize, WireError> {
    Ok(read_varint(input)?.saturating_sub(1))
}

//! Turns one Protobuf message into JSON.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protox::prost_reflect::{
    DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage, Value,
};

use super::well_known::{format_scalar, wrapped_field};
use crate::records::codec::json::{JsonWriter, MAX_BYTES, too_deep, too_large};
use crate::records::codec::{Cursor, Mismatch};

/// A decoded message may take this much memory, by the estimates below.
const MAX_MEMORY_BYTES: usize = 256 << 20;
const VALUE_BYTES: usize = 128;
/// A message keeps its fields in a B-tree, whose first node has room for eleven.
const MESSAGE_BYTES: usize = 1024;
/// The decoder's frames are large, and the dashboard runs it on a thread with a stack of 2 MiB.
const MAX_NESTING: usize = 48;

pub(crate) fn decode(descriptor: &MessageDescriptor, bytes: &[u8]) -> Result<String, Mismatch> {
    if bytes.len() > MAX_BYTES
        || estimate_memory(Some(descriptor), &mut Cursor::new(bytes), 0)? > MAX_MEMORY_BYTES
    {
        return Err(too_large());
    }
    let message = DynamicMessage::decode(descriptor.clone(), bytes)
        .map_err(|error| Mismatch::new(error.to_string()))?;

    let mut out = JsonWriter::for_input(bytes);
    write_message(&mut out, &message)?;
    Ok(out.finish())
}

/// Walks over the fields without keeping any. Two bytes on the wire can become a kilobyte when they are decoded.
fn estimate_memory(
    descriptor: Option<&MessageDescriptor>,
    input: &mut Cursor<'_>,
    depth: usize,
) -> Result<usize, Mismatch> {
    const VARINT: u64 = 0;
    const FIXED_64: u64 = 1;
    const DELIMITED: u64 = 2;
    const START_GROUP: u64 = 3;
    const END_GROUP: u64 = 4;
    const FIXED_32: u64 = 5;

    if depth > MAX_NESTING {
        return Err(too_deep());
    }

    let mut total = MESSAGE_BYTES;
    while !input.rest().is_empty() && total <= MAX_MEMORY_BYTES {
        let tag = input.read_varint()?;
        let field = descriptor.and_then(|message| message.get_field((tag >> 3) as u32));
        let kind = field.map_or(Kind::Bytes, |field| field.kind());
        total += VALUE_BYTES;

        match tag & 7 {
            VARINT => _ = input.read_varint()?,
            FIXED_64 => _ = input.read_bytes(8)?,
            FIXED_32 => _ = input.read_bytes(4)?,
            START_GROUP => total += estimate_memory(kind.as_message(), input, depth + 1)?,
            END_GROUP => break,
            DELIMITED => {
                let length = input.read_varint()?;
                let content = input.read_bytes(length as i64)?;
                total += match &kind {
                    Kind::Message(nested) => {
                        estimate_memory(Some(nested), &mut Cursor::new(content), depth + 1)?
                    }
                    Kind::String | Kind::Bytes => content.len(),
                    // In a packed list, each byte can be a number.
                    _ => content.len() * VALUE_BYTES,
                };
            }
            other => {
                return Err(Mismatch::new(format!(
                    "{other} is not a Protobuf wire type"
                )));
            }
        }
    }
    Ok(total)
}

fn write_message(out: &mut JsonWriter, message: &DynamicMessage) -> Result<(), Mismatch> {
    let descriptor = message.descriptor();
    if let Some(json) = format_scalar(message) {
        return out.write_literal(json);
    }
    if let Some(field) = wrapped_field(&descriptor) {
        return write_value(out, &field.kind(), &message.get_field(&field));
    }

    out.open('{')?;
    for field in descriptor.fields() {
        if field.supports_presence() && !message.has_field(&field) {
            continue;
        }
        out.write_key(field.name())?;
        write_value(out, &field.kind(), &message.get_field(&field))
            .map_err(|error| error.in_field(field.name()))?;
    }

    // The record was written with a newer schema, or with an unrelated one.
    let unknown: BTreeSet<u32> = message
        .unknown_fields()
        .map(|field| field.number())
        .collect();
    if !unknown.is_empty() {
        out.write_key("@unknown_fields")?;
        out.open('[')?;
        for number in unknown {
            out.write_literal(number)?;
        }
        out.close(']')?;
    }
    out.close('}')
}

fn write_value(out: &mut JsonWriter, kind: &Kind, value: &Value) -> Result<(), Mismatch> {
    match value {
        Value::Bool(flag) => out.write_literal(flag),
        Value::I32(number) => out.write_literal(number),
        Value::I64(number) => out.write_literal(number),
        Value::U32(number) => out.write_literal(number),
        Value::U64(number) => out.write_literal(number),
        Value::F32(number) => out.write_float(*number),
        Value::F64(number) => out.write_float(*number),
        Value::String(text) => out.write_text(text),
        Value::Bytes(bytes) => out.write_text(&BASE64_STANDARD.encode(bytes)),
        Value::EnumNumber(number) => {
            match kind.as_enum().and_then(|values| values.get_value(*number)) {
                Some(known) => out.write_text(known.name()),
                None => out.write_literal(number),
            }
        }
        Value::Message(message) => write_message(out, message),
        Value::List(items) => {
            out.open('[')?;
            for item in items {
                write_value(out, kind, item)?;
            }
            out.close(']')
        }
        Value::Map(entries) => write_map(out, kind, entries),
    }
}

fn write_map(
    out: &mut JsonWriter,
    kind: &Kind,
    entries: &HashMap<MapKey, Value>,
) -> Result<(), Mismatch> {
    let entry = kind.as_message().expect("a map is a list of messages");
    let value_kind = entry.map_entry_value_field().kind();
    let sorted: BTreeMap<&MapKey, &Value> = entries.iter().collect();

    out.open('{')?;
    for (key, value) in sorted {
        let name = match key {
            MapKey::Bool(flag) => flag.to_string(),
            MapKey::I32(number) => number.to_string(),
            MapKey::I64(number) => number.to_string(),
            MapKey::U32(number) => number.to_string(),
            MapKey::U64(number) => number.to_string(),
            MapKey::String(text) => text.clone(),
        };
        out.write_key(&name)?;
        write_value(out, &value_kind, value)?;
    }
    out.close('}')
}

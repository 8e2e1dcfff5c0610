//! Turns JSON into one Protobuf message. A field that the schema lacks or a number that does not fit is an error.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protox::prost::Message;
use protox::prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};

use super::well_known::{parse_scalar, wrapped_field};
use crate::records::codec::Mismatch;
use crate::records::codec::json::Json;

pub(crate) fn encode(descriptor: &MessageDescriptor, value: &Json) -> Result<Vec<u8>, Mismatch> {
    Ok(build_message(descriptor, value)?.encode_to_vec())
}

fn build_message(descriptor: &MessageDescriptor, value: &Json) -> Result<DynamicMessage, Mismatch> {
    let mut message = DynamicMessage::new(descriptor.clone());
    let Json::Object(given) = value else {
        match wrapped_field(descriptor) {
            Some(field) => set_field(&mut message, &field, value)?,
            None => parse_scalar(&mut message, value)?,
        }
        return Ok(message);
    };

    for (name, value) in given {
        let field = descriptor
            .get_field_by_name(name)
            .or_else(|| descriptor.get_field_by_json_name(name))
            .ok_or_else(|| Mismatch::new("the schema has no such field").in_field(name))?;
        set_field(&mut message, &field, value).map_err(|error| error.in_field(name))?;
    }

    for field in descriptor.fields() {
        if field.is_required() && !message.has_field(&field) {
            return Err(Mismatch::new("the field is required").in_field(field.name()));
        }
    }
    Ok(message)
}

fn set_field(
    message: &mut DynamicMessage,
    field: &FieldDescriptor,
    value: &Json,
) -> Result<(), Mismatch> {
    let kind = field.kind();
    let built = match value {
        Json::Null => return Ok(()),
        Json::Object(entries) if field.is_map() => build_map(&kind, entries)?,
        Json::Array(items) if field.is_list() => {
            let mut list = Vec::new();
            for (index, item) in items.iter().enumerate() {
                list.push(build_value(&kind, item).map_err(|error| error.at_index(index))?);
            }
            Value::List(list)
        }
        _ if field.is_map() => return Err(value.mismatch("an object")),
        _ if field.is_list() => return Err(value.mismatch("an array")),
        _ => build_value(&kind, value)?,
    };

    // Setting a second field of a oneof would silently clear the first.
    if let Some(oneof) = field.containing_oneof()
        && oneof.fields().any(|other| message.has_field(&other))
    {
        let name = oneof.name();
        return Err(Mismatch::new(format!(
            "another field of the oneof {name} is set"
        )));
    }
    message
        .try_set_field(field, built)
        .map_err(|error| Mismatch::new(error.to_string()))
}

fn build_map(kind: &Kind, entries: &BTreeMap<String, Json>) -> Result<Value, Mismatch> {
    let entry = kind.as_message().expect("a map is a list of messages");
    let key_kind = entry.map_entry_key_field().kind();
    let value_kind = entry.map_entry_value_field().kind();

    let mut map = HashMap::new();
    for (name, value) in entries {
        let key = build_value(&key_kind, &Json::Text(name.clone()))?
            .into_map_key()
            .expect("compiling has checked the type of the key");
        let value = build_value(&value_kind, value).map_err(|error| error.in_field(name))?;
        map.insert(key, value);
    }
    Ok(Value::Map(map))
}

fn build_value(kind: &Kind, value: &Json) -> Result<Value, Mismatch> {
    Ok(match (kind, value) {
        (Kind::Double, _) => Value::F64(value.to_float("double")?),
        (Kind::Float, _) => Value::F32(value.to_float("float")?),
        (Kind::Int32 | Kind::Sint32 | Kind::Sfixed32, _) => Value::I32(value.parse_as("int32")?),
        (Kind::Int64 | Kind::Sint64 | Kind::Sfixed64, _) => Value::I64(value.parse_as("int64")?),
        (Kind::Uint32 | Kind::Fixed32, _) => Value::U32(value.parse_as("uint32")?),
        (Kind::Uint64 | Kind::Fixed64, _) => Value::U64(value.parse_as("uint64")?),
        (Kind::Bool, Json::Bool(flag)) => Value::Bool(*flag),
        // The key of a map is always a string in JSON.
        (Kind::Bool, _) => Value::Bool(value.parse_as("bool")?),
        (Kind::String, Json::Text(text)) => Value::String(text.clone()),
        (Kind::Bytes, Json::Text(text)) => {
            let bytes = BASE64_STANDARD
                .decode(text)
                .map_err(|_| value.mismatch("base64"))?;
            Value::Bytes(bytes.into())
        }
        (Kind::String | Kind::Bytes, _) => return Err(value.mismatch("a string")),
        (Kind::Enum(values), Json::Text(name)) => {
            let Some(known) = values.get_value_by_name(name) else {
                let names: Vec<String> = values
                    .values()
                    .map(|known| known.name().to_owned())
                    .collect();
                return Err(value.mismatch(&format!("one of {}", names.join(", "))));
            };
            Value::EnumNumber(known.number())
        }
        (Kind::Enum(values), _) => Value::EnumNumber(value.parse_as(values.full_name())?),
        (Kind::Message(nested), _) => Value::Message(build_message(nested, value)?),
    })
}

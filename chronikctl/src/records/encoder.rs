//! Turns the text or JSON that `produce` reads into the bytes of a key or value. It never registers a schema.

use std::time::Duration;

use chronik_context::{Context, Interaction};
use uuid::Uuid;

use super::Field;
use super::codec::Mismatch;
use super::codec::json::{Json, quote};
use super::codec::json_schema::JsonValidator;
use super::format::{DataFormat, Side};
use super::registry::{Registry, missing_registry};
use super::schema::RecordType;
use crate::exit::Failure;

/// Encodes the keys or the values of one topic. The default leaves them as they are.
#[derive(Default)]
pub(crate) struct Encoder {
    encoding: Encoding,
    /// The schema id in front of each payload, if the schema is from a registry.
    frame: Vec<u8>,
    /// Only for a JSON Schema. Avro and Protobuf cannot encode a value that violates their schema.
    validator: Option<JsonValidator>,
}

#[derive(Default)]
enum Encoding {
    #[default]
    Raw,
    Hex,
    Long,
    Uuid,
    Schema(RecordType),
}

impl Encoder {
    pub(crate) fn new(
        context: &Context,
        topic: &str,
        side: Side,
        timeout: Duration,
    ) -> Result<Encoder, Failure> {
        let mut frame = Vec::new();
        let mut validator = None;
        let encoding = match DataFormat::of_topic(context, topic, side)? {
            DataFormat::Auto | DataFormat::Text => Encoding::Raw,
            DataFormat::Hex => Encoding::Hex,
            DataFormat::Long => Encoding::Long,
            DataFormat::Uuid => Encoding::Uuid,
            DataFormat::Json => Encoding::Schema(RecordType::Json),
            DataFormat::Avro(file) => Encoding::Schema(RecordType::read_avro(&file)?),
            DataFormat::Proto { file, message } => {
                Encoding::Schema(RecordType::read_protobuf(&file, message.as_deref())?)
            }
            DataFormat::Registry { schema, message } => {
                let mut registry = Registry::of_context(context, timeout, Interaction::Allowed)?
                    .ok_or_else(missing_registry)?;
                let name = schema.unwrap_or_else(|| format!("{topic}-{}", side.name()));
                let found = registry.find_type(&name, message.as_deref())?;
                frame = found.record_type.frame(found.id);
                if matches!(found.record_type, RecordType::Json) {
                    validator = Some(registry.find_validator(found.id)?);
                }
                Encoding::Schema(found.record_type)
            }
        };
        Ok(Encoder {
            encoding,
            frame,
            validator,
        })
    }

    /// Whether the input is a decoded value, rather than another notation for the bytes.
    pub(crate) fn is_structured(&self) -> bool {
        !matches!(self.encoding, Encoding::Raw | Encoding::Hex)
    }

    /// Encodes text in the form that `consume` prints.
    pub(crate) fn encode_text(&self, text: Vec<u8>) -> Result<Vec<u8>, Mismatch> {
        match &self.encoding {
            Encoding::Raw => Ok(text),
            Encoding::Hex => {
                let digits = as_utf8(&text)?.trim();
                let hex = digits.strip_prefix("0x").unwrap_or(digits).to_owned();
                Field::Binary { hex }.into_bytes().map_err(Mismatch::new)
            }
            Encoding::Schema(record_type) if !record_type.is_string() => self.encode_json(&text),
            _ => self.encode_json(quote(as_utf8(&text)?).as_bytes()),
        }
    }

    /// Encodes the key or value of a line that `consume -o jsonl` prints.
    pub(crate) fn encode_json(&self, json: &[u8]) -> Result<Vec<u8>, Mismatch> {
        match &self.encoding {
            Encoding::Raw | Encoding::Hex => {
                let field: Field = serde_json::from_slice(json)
                    .map_err(|_| Mismatch::new(r#"expected a string or {"hex": DIGITS}"#))?;
                match field {
                    Field::Text(text) => self.encode_text(text.into_bytes()),
                    binary => binary.into_bytes().map_err(Mismatch::new),
                }
            }
            Encoding::Long => {
                let number: i64 = Json::parse(json)?.parse_as("a long")?;
                Ok(number.to_be_bytes().to_vec())
            }
            Encoding::Uuid => {
                let uuid: Uuid = Json::parse(json)?.parse_as("a UUID")?;
                Ok(uuid.as_bytes().to_vec())
            }
            Encoding::Schema(record_type) => {
                let payload = record_type.encode(json)?;
                if let Some(validator) = &self.validator {
                    validator.check(&payload)?;
                }
                Ok([self.frame.clone(), payload].concat())
            }
        }
    }
}

fn as_utf8(text: &[u8]) -> Result<&str, Mismatch> {
    str::from_utf8(text).map_err(|_| Mismatch::new("it is not UTF-8"))
}

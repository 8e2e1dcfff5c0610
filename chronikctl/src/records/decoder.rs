//! The one decoder of keys and values, for `consume`, `top keys` and the dashboard's browser.

use std::time::Duration;

use chronik_context::{Context, Interaction};
use uuid::Uuid;

use super::codec::Mismatch;
use super::codec::internal::InternalTopic;
use super::codec::json::quote;
use super::decoded::{Content, Datum, Decoded, RawRecord};
use super::format::{DataFormat, FormatArgs, Side};
use super::registry::{Registry, SchemaError, missing_registry};
use super::schema::{Framed, RecordType};
use crate::config::Settings;
use crate::exit::Failure;

/// Decodes the records of one topic. It blocks while it fetches a schema that it has not seen.
pub(crate) struct Decoder {
    key: Decoding,
    value: Decoding,
    registry: Option<Registry>,
    lacks_registry: bool,
}

/// A format whose schema has been loaded.
enum Decoding {
    Auto,
    /// By the schema that each record names, and else by the one that the user has named.
    Registry(Option<RecordType>),
    Local(RecordType),
    Internal(InternalTopic),
    Text,
    Hex,
    Long,
    Uuid,
}

impl Decoder {
    pub(crate) fn new(
        settings: &Settings,
        topic: &str,
        formats: &FormatArgs,
    ) -> Result<Decoder, Failure> {
        let context = formats.apply_to(&settings.context);
        Decoder::of_context(
            &context,
            topic,
            settings.timeouts.call,
            Interaction::Allowed,
        )
    }

    pub(crate) fn of_context(
        context: &Context,
        topic: &str,
        timeout: Duration,
        interaction: Interaction,
    ) -> Result<Decoder, Failure> {
        let mut registry = Registry::of_context(context, timeout, interaction)?;
        let key = DataFormat::of_topic(context, topic, Side::Key)?;
        let value = DataFormat::of_topic(context, topic, Side::Value)?;
        Ok(Decoder {
            key: Decoding::load(key, topic, registry.as_mut())?,
            value: Decoding::load(value, topic, registry.as_mut())?,
            registry,
            lacks_registry: false,
        })
    }

    /// Fails only if the registry does. A key or value that does not match its format has the reason as its content.
    pub(crate) fn decode<'a>(&mut self, record: &RawRecord<'a>) -> Result<Decoded<'a>, Failure> {
        Ok(Decoded {
            key: self.decode_side(record, Side::Key)?,
            value: self.decode_side(record, Side::Value)?,
        })
    }

    pub(crate) fn decode_key<'a>(
        &mut self,
        record: impl Into<RawRecord<'a>>,
    ) -> Result<Option<Datum<'a>>, Failure> {
        self.decode_side(&record.into(), Side::Key)
    }

    /// Returns advice if records seemed to name a schema, but no registry is known.
    pub(crate) fn advice(&self) -> Option<&'static str> {
        if !self.lacks_registry {
            return None;
        }
        Some("records seem to have schema ids; --registry URL or --value-as avro:FILE decodes them")
    }

    fn decode_side<'a>(
        &mut self,
        record: &RawRecord<'a>,
        side: Side,
    ) -> Result<Option<Datum<'a>>, Failure> {
        let bytes = match side {
            Side::Key => record.key,
            Side::Value => record.value,
        };
        let Some(bytes) = bytes else { return Ok(None) };

        let content = match self.convert(record, side, bytes) {
            Ok(content) => content,
            Err(SchemaError::Unusable(reason)) => Content::Failed(reason),
            Err(SchemaError::Registry(failure)) => return Err(failure),
        };
        Ok(Some(Datum { bytes, content }))
    }

    fn convert(
        &mut self,
        record: &RawRecord<'_>,
        side: Side,
        bytes: &[u8],
    ) -> Result<Content, SchemaError> {
        let decoding = match side {
            Side::Key => &self.key,
            Side::Value => &self.value,
        };
        let header = record.schema_header(side);
        let framed = Framed::parse(bytes, header);

        match decoding {
            Decoding::Auto => {
                let Some(framed) = framed else {
                    return Ok(Content::Raw);
                };
                // A big-endian long usually starts with a zero too, and one UUID in 256 does.
                let is_guess = header.is_none() && matches!(bytes.len(), 8 | 16);
                let Some(registry) = &mut self.registry else {
                    self.lacks_registry |= !is_guess && framed.id.is_plausible();
                    return Ok(Content::Raw);
                };
                match decode_by_id(registry, &framed, is_guess && side == Side::Key) {
                    Err(SchemaError::Unusable(_)) if is_guess => Ok(Content::Raw),
                    outcome => outcome,
                }
            }
            Decoding::Registry(named) => {
                let outcome = match (&mut self.registry, &framed) {
                    (Some(registry), Some(framed)) => {
                        decode_by_id(registry, framed, named.is_some())
                    }
                    _ => Err(Mismatch::new("it does not start with a schema id").into()),
                };
                match (outcome, named) {
                    (Err(SchemaError::Unusable(_)), Some(named)) => decode_as(named, bytes, framed),
                    (outcome, _) => outcome,
                }
            }
            Decoding::Local(record_type) => decode_as(record_type, bytes, framed),
            Decoding::Internal(topic) => {
                let json = match side {
                    Side::Key => topic.decode_key(bytes)?,
                    Side::Value => topic.decode_value(record.key.unwrap_or_default(), bytes)?,
                };
                Ok(Content::Json {
                    json,
                    format: "internal".to_owned(),
                    is_string: false,
                })
            }
            Decoding::Text => Ok(Content::Raw),
            Decoding::Hex => Ok(Content::Hex),
            Decoding::Long => decode_long(bytes),
            Decoding::Uuid => decode_uuid(bytes),
        }
    }
}

impl Decoding {
    fn load(
        format: DataFormat,
        topic: &str,
        registry: Option<&mut Registry>,
    ) -> Result<Decoding, Failure> {
        // A pattern such as `*` that names the applications' format does not mean the brokers' own topics.
        if let Some(internal) = InternalTopic::named(topic)
            && !matches!(format, DataFormat::Text | DataFormat::Hex)
        {
            return Ok(Decoding::Internal(internal));
        }

        Ok(match format {
            DataFormat::Auto => Decoding::Auto,
            DataFormat::Registry { schema, message } => {
                let registry = registry.ok_or_else(missing_registry)?;
                match schema {
                    Some(name) => Decoding::Registry(Some(
                        registry.find_type(&name, message.as_deref())?.record_type,
                    )),
                    None => Decoding::Registry(None),
                }
            }
            DataFormat::Avro(file) => Decoding::Local(RecordType::read_avro(&file)?),
            DataFormat::Proto { file, message } => {
                Decoding::Local(RecordType::read_protobuf(&file, message.as_deref())?)
            }
            DataFormat::Json => Decoding::Local(RecordType::Json),
            DataFormat::Text => Decoding::Text,
            DataFormat::Hex => Decoding::Hex,
            DataFormat::Long => Decoding::Long,
            DataFormat::Uuid => Decoding::Uuid,
        })
    }
}

fn decode_by_id(
    registry: &mut Registry,
    framed: &Framed<'_>,
    is_guess: bool,
) -> Result<Content, SchemaError> {
    let id = framed.id;
    let outcome = registry.find(id, is_guess).and_then(|schema| {
        let record_type = schema.type_of(framed)?;
        Ok(Content::Json {
            json: record_type.decode_framed(framed)?,
            format: format!("{}, {id}", record_type.name()),
            is_string: record_type.is_string(),
        })
    });

    match outcome {
        Err(SchemaError::Unusable(reason)) => Err(SchemaError::Unusable(format!("{id}: {reason}"))),
        outcome => outcome,
    }
}

/// Decodes with a schema that the user has named. The record may still have a schema id, which is then skipped.
fn decode_as(
    record_type: &RecordType,
    bytes: &[u8],
    framed: Option<Framed<'_>>,
) -> Result<Content, SchemaError> {
    let json = match (record_type.decode(bytes), framed) {
        (Err(_), Some(framed)) => record_type.decode_framed(&framed)?,
        (outcome, _) => outcome?,
    };
    Ok(Content::Json {
        json,
        format: record_type.name().to_owned(),
        is_string: record_type.is_string(),
    })
}

fn decode_long(bytes: &[u8]) -> Result<Content, SchemaError> {
    let array = <[u8; 8]>::try_from(bytes)
        .map_err(|_| Mismatch::new(format!("a long has 8 bytes, not {}", bytes.len())))?;
    Ok(Content::Json {
        json: i64::from_be_bytes(array).to_string(),
        format: "long".to_owned(),
        is_string: false,
    })
}

fn decode_uuid(bytes: &[u8]) -> Result<Content, SchemaError> {
    // Kafka's own UUIDSerializer writes text.
    let uuid = Uuid::from_slice(bytes)
        .or_else(|_| Uuid::try_parse_ascii(bytes))
        .map_err(|_| Mismatch::new(format!("a UUID has 16 bytes, not {}", bytes.len())))?;
    Ok(Content::Json {
        json: quote(&uuid.to_string()),
        format: "UUID".to_owned(),
        is_string: true,
    })
}

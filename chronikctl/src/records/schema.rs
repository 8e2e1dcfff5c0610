//! A schema of any of the three kinds, from a file or a registry, and Confluent's framing around a record.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use uuid::Uuid;

use super::codec::avro::{self, AvroSchema};
use super::codec::json::{self, Json};
use super::codec::protobuf::{self, FileDescriptor, Imports, MessageDescriptor};
use super::codec::{Cursor, Mismatch};
use crate::exit::Failure;

/// The size of a schema's source, together with its references. Parsing can take 400 times as much memory.
pub(super) const MAX_SOURCE_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum SchemaId {
    Number(i32),
    Guid(Uuid),
}

impl SchemaId {
    /// Registries count their ids up from 1 or from 100,001, whereas arbitrary bytes mostly give a huge number.
    pub(super) fn is_plausible(self) -> bool {
        !matches!(self, SchemaId::Number(10_000_000..))
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Number(id) => write!(formatter, "schema {id}"),
            SchemaId::Guid(guid) => write!(formatter, "schema {guid}"),
        }
    }
}

/// A key or value that names its schema: in front of the payload, or in a header.
pub(super) struct Framed<'a> {
    pub(super) id: SchemaId,
    /// What follows the id in the header, if that is where the id is.
    header_rest: Option<&'a [u8]>,
    body: &'a [u8],
}

impl<'a> Framed<'a> {
    pub(super) fn parse(bytes: &'a [u8], header: Option<&'a [u8]>) -> Option<Framed<'a>> {
        let mut input = Cursor::new(header.unwrap_or(bytes));
        let id = match input.read_array::<1>().ok()? {
            [0] => SchemaId::Number(i32::from_be_bytes(input.read_array().ok()?)),
            [1] if header.is_some() => SchemaId::Guid(Uuid::from_bytes(input.read_array().ok()?)),
            _ => return None,
        };
        if matches!(id, SchemaId::Number(..=0)) {
            return None;
        }

        let rest = input.rest();
        Some(match header {
            Some(_) => Framed {
                id,
                header_rest: Some(rest),
                body: bytes,
            },
            None => Framed {
                id,
                header_rest: None,
                body: rest,
            },
        })
    }

    /// Returns the message indexes, which follow the id, and the payload of a Protobuf record.
    fn split_indexes(&self) -> Result<(Vec<usize>, &'a [u8]), Mismatch> {
        let mut body = Cursor::new(self.body);
        let indexes = match self.header_rest {
            Some(rest) => protobuf::read_indexes(&mut Cursor::new(rest))?,
            None => protobuf::read_indexes(&mut body)?,
        };
        Ok((indexes, body.rest()))
    }
}

/// What a registry stores under one id. A JSON Schema is not kept, since JSON can be read without it.
#[derive(Clone)]
pub(super) enum Schema {
    Avro(Arc<AvroSchema>),
    Protobuf(FileDescriptor),
    Json,
}

impl Schema {
    /// Chooses the type of a record by its name, which only Protobuf needs.
    pub(super) fn select_type(&self, message: Option<&str>) -> Result<RecordType, Mismatch> {
        match self {
            Schema::Protobuf(file) => {
                protobuf::find_message(file, message).map(RecordType::Protobuf)
            }
            _ if message.is_some() => Err(Mismatch::new("#TYPE is only for Protobuf schemas")),
            Schema::Avro(schema) => Ok(RecordType::Avro(Arc::clone(schema))),
            Schema::Json => Ok(RecordType::Json),
        }
    }

    pub(super) fn type_of(&self, framed: &Framed<'_>) -> Result<RecordType, Mismatch> {
        let Schema::Protobuf(file) = self else {
            return self.select_type(None);
        };
        let (indexes, _) = framed.split_indexes()?;
        protobuf::message_at(file, &indexes).map(RecordType::Protobuf)
    }
}

/// All that is needed to convert one payload.
pub(super) enum RecordType {
    Avro(Arc<AvroSchema>),
    Protobuf(MessageDescriptor),
    Json,
}

impl RecordType {
    pub(super) fn read_avro(file: &Path) -> Result<RecordType, Failure> {
        let schema = AvroSchema::parse(&read_source(file)?, &[])
            .map_err(|error| invalid_file(file, &error))?;
        Ok(RecordType::Avro(Arc::new(schema)))
    }

    /// An import is relative to the root of a source tree, so it is looked for in each directory above the file.
    pub(super) fn read_protobuf(file: &Path, message: Option<&str>) -> Result<RecordType, Failure> {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let imports = Imports {
            texts: [(name.to_string(), read_source(file)?)].into(),
            directories: file.ancestors().skip(1).map(Path::to_path_buf).collect(),
        };
        protobuf::compile(&name, imports)
            .and_then(|compiled| Schema::Protobuf(compiled).select_type(message))
            .map_err(|error| invalid_file(file, &error))
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            RecordType::Avro(_) => "Avro",
            RecordType::Protobuf(_) => "Protobuf",
            RecordType::Json => "JSON",
        }
    }

    /// Whether every record is a string, as keys often are. It is then shown and typed without quotes.
    pub(super) fn is_string(&self) -> bool {
        matches!(self, RecordType::Avro(schema) if schema.is_string())
    }

    pub(super) fn decode(&self, payload: &[u8]) -> Result<String, Mismatch> {
        match self {
            RecordType::Avro(schema) => avro::decode(schema, payload),
            RecordType::Protobuf(message) => protobuf::decode(message, payload),
            RecordType::Json => json::compact(payload),
        }
    }

    pub(super) fn decode_framed(&self, framed: &Framed<'_>) -> Result<String, Mismatch> {
        if matches!(self, RecordType::Protobuf(_)) {
            let (_, payload) = framed.split_indexes()?;
            return self.decode(payload);
        }
        self.decode(framed.body)
    }

    pub(super) fn encode(&self, text: &[u8]) -> Result<Vec<u8>, Mismatch> {
        match self {
            RecordType::Avro(schema) => avro::encode(schema, &Json::parse(text)?),
            RecordType::Protobuf(message) => protobuf::encode(message, &Json::parse(text)?),
            RecordType::Json => {
                json::compact(text)?;
                Ok(text.to_vec())
            }
        }
    }

    /// Returns the bytes in front of each payload of this type.
    pub(super) fn frame(&self, id: i32) -> Vec<u8> {
        let mut frame = vec![0_u8];
        frame.extend(id.to_be_bytes());
        if let RecordType::Protobuf(message) = self {
            protobuf::write_indexes(&mut frame, message);
        }
        frame
    }
}

fn read_source(file: &Path) -> Result<String, Failure> {
    let source = File::open(file)
        .and_then(|opened| io::read_to_string(opened.take(MAX_SOURCE_BYTES as u64 + 1)))
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    if source.len() > MAX_SOURCE_BYTES {
        return Err(invalid_file(
            file,
            &Mismatch::new("it is larger than 1 MiB"),
        ));
    }
    Ok(source)
}

fn invalid_file(file: &Path, error: &Mismatch) -> Failure {
    Failure::usage(format!("cannot use the schema {}: {error}", file.display()))
}

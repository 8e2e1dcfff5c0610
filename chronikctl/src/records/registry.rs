//! Fetches schemas and their references from a registry with Confluent's API, and remembers both hits and misses.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_context::{Context, Interaction, RegistryClient, RegistryResponse};
use serde::Deserialize;

use super::codec::Mismatch;
use super::codec::avro::AvroSchema;
use super::codec::json_schema::JsonValidator;
use super::codec::protobuf::{self, Imports};
use super::schema::{MAX_SOURCE_BYTES, RecordType, Schema, SchemaId};
use crate::exit::Failure;

const MAX_REFERENCES: usize = 100;
/// The cache starts again when it has this many schemas, or this much of their source.
const MAX_CACHED: usize = 512;
const MAX_CACHED_BYTES: usize = 4 * MAX_SOURCE_BYTES;
/// Binary data that only looks framed names a new id in each record. Such lookups are limited per period.
const MAX_MISSES: usize = 200;
const MAX_MISSES_OF_GUESSES: usize = 16;
const MISS_PERIOD: Duration = Duration::from_secs(60);
/// After a failure, the dashboard shows records undecoded for this long rather than wait for the registry again.
const BACKOFF: Duration = Duration::from_secs(15);
/// The compiler needs a name for the schema itself, which no import will have.
const ROOT_FILE: &str = "(schema)";

pub(super) enum SchemaError {
    /// It concerns one schema or one record, and other records can still be read.
    Unusable(String),
    /// The registry does not work, or refuses the login.
    Registry(Failure),
}

impl From<Mismatch> for SchemaError {
    fn from(mismatch: Mismatch) -> SchemaError {
        SchemaError::Unusable(mismatch.to_string())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredSchema {
    /// Only in the response for a subject.
    id: Option<i32>,
    schema: String,
    /// Absent for Avro.
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

/// A type that the user has named, with the id of its schema.
pub(super) struct RegisteredType {
    pub(super) id: i32,
    pub(super) record_type: RecordType,
}

struct Outage {
    noticed: Instant,
    failure: Failure,
}

pub(super) struct Registry {
    /// Client properties are shared with other programs, so a mistake in them matters only once a record needs a schema.
    client: Result<RegistryClient, Failure>,
    schemas: HashMap<SchemaId, Schema>,
    cached_bytes: usize,
    /// The reason for each id that could not be used in this period.
    misses: HashMap<SchemaId, String>,
    period_start: Instant,
    outage: Option<Outage>,
}

impl Registry {
    pub(super) fn of_context(
        context: &Context,
        timeout: Duration,
        interaction: Interaction,
    ) -> Result<Option<Registry>, Failure> {
        context.registry.check()?;
        let client =
            RegistryClient::of_context(context, timeout, interaction).map_err(Failure::from);
        Ok(client.transpose().map(|client| Registry {
            client,
            schemas: HashMap::new(),
            cached_bytes: 0,
            misses: HashMap::new(),
            period_start: Instant::now(),
            outage: None,
        }))
    }

    /// Returns the schema that a record names. A guess gives up earlier, so that numeric keys leave lookups for the values.
    pub(super) fn find(&mut self, id: SchemaId, is_guess: bool) -> Result<Schema, SchemaError> {
        if let Some(schema) = self.schemas.get(&id) {
            return Ok(schema.clone());
        }

        if self.period_start.elapsed() > MISS_PERIOD {
            self.period_start = Instant::now();
            self.misses.clear();
        }
        if let Some(reason) = self.misses.get(&id) {
            return Err(SchemaError::Unusable(reason.clone()));
        }
        let limit = if is_guess {
            MAX_MISSES_OF_GUESSES
        } else {
            MAX_MISSES
        };
        if self.misses.len() >= limit {
            return Err(SchemaError::Unusable(format!(
                "not looked up, because {limit} other ids were unknown within a minute"
            )));
        }

        if self.schemas.len() >= MAX_CACHED || self.cached_bytes > MAX_CACHED_BYTES {
            self.schemas.clear();
            self.cached_bytes = 0;
        }
        let outcome = self.load(id);
        match &outcome {
            Ok(schema) => _ = self.schemas.insert(id, schema.clone()),
            Err(SchemaError::Unusable(reason)) => _ = self.misses.insert(id, reason.clone()),
            Err(SchemaError::Registry(_)) => {}
        }
        outcome
    }

    /// Returns a type of the schema with this id, or of the latest version of this subject.
    pub(super) fn find_type(
        &mut self,
        name: &str,
        message: Option<&str>,
    ) -> Result<RegisteredType, Failure> {
        self.load_type(name, message)
            .map_err(|error| explain_unusable(name, error))
    }

    /// Compiles the JSON Schema with this id, which only a producer needs.
    pub(super) fn find_validator(&mut self, id: i32) -> Result<JsonValidator, Failure> {
        let id = id.to_string();
        self.load_validator(&id)
            .map_err(|error| explain_unusable(&id, error))
    }

    fn load_validator(&mut self, id: &str) -> Result<JsonValidator, SchemaError> {
        let mut stored = self.fetch(&["schemas", "ids", id])?;
        let references = self.fetch_references(&mut stored)?;
        Ok(JsonValidator::compile(&stored.schema, references)?)
    }

    fn load_type(
        &mut self,
        name: &str,
        message: Option<&str>,
    ) -> Result<RegisteredType, SchemaError> {
        if let Ok(id) = name.parse::<i32>() {
            let record_type = self.load(SchemaId::Number(id))?.select_type(message)?;
            return Ok(RegisteredType { id, record_type });
        }

        let stored = self.fetch(&["subjects", name, "versions", "latest"])?;
        let id = stored
            .id
            .ok_or_else(|| Mismatch::new("the registry's response has no id"))?;
        let record_type = self.compile(stored)?.select_type(message)?;
        Ok(RegisteredType { id, record_type })
    }

    fn load(&mut self, id: SchemaId) -> Result<Schema, SchemaError> {
        let stored = match id {
            SchemaId::Number(id) => self.fetch(&["schemas", "ids", &id.to_string()])?,
            SchemaId::Guid(guid) => self.fetch(&["schemas", "guids", &guid.to_string()])?,
        };
        self.compile(stored)
    }

    fn compile(&mut self, mut stored: StoredSchema) -> Result<Schema, SchemaError> {
        let schema_type = stored.schema_type.take();
        match schema_type.as_deref() {
            None | Some("" | "AVRO") => {
                let references = self.fetch_references(&mut stored)?;
                let sources: Vec<&str> = references
                    .iter()
                    .map(|(_, source)| source.as_str())
                    .collect();
                Ok(Schema::Avro(Arc::new(AvroSchema::parse(
                    &stored.schema,
                    &sources,
                )?)))
            }
            Some("PROTOBUF") => {
                let mut imports = Imports::default();
                imports.texts.extend(self.fetch_references(&mut stored)?);
                imports.texts.insert(ROOT_FILE.to_owned(), stored.schema);
                Ok(Schema::Protobuf(protobuf::compile(ROOT_FILE, imports)?))
            }
            Some("JSON") => Ok(Schema::Json),
            Some(other) => Err(Mismatch::new(format!("the type {other} is unknown")).into()),
        }
    }

    /// Returns the name and source of each direct and indirect reference. A name is fetched once, so a cycle ends.
    fn fetch_references(
        &mut self,
        root: &mut StoredSchema,
    ) -> Result<Vec<(String, String)>, SchemaError> {
        let mut sources: Vec<(String, String)> = Vec::new();
        let mut pending = VecDeque::from(root.references.take().unwrap_or_default());
        let mut bytes = root.schema.len();
        if bytes > MAX_SOURCE_BYTES {
            return Err(Mismatch::new("it is larger than 1 MiB").into());
        }

        while let Some(Reference {
            name,
            subject,
            version,
        }) = pending.pop_front()
        {
            if sources.iter().any(|(known, _)| *known == name) {
                continue;
            }

            let stored = match self.fetch(&["subjects", &subject, "versions", &version.to_string()])
            {
                Err(SchemaError::Unusable(reason)) => {
                    let problem =
                        format!("its reference {subject:.100}, version {version}: {reason}");
                    return Err(SchemaError::Unusable(problem));
                }
                outcome => outcome?,
            };
            bytes += stored.schema.len();
            sources.push((name, stored.schema));
            for reference in stored.references.unwrap_or_default() {
                bytes += size_of::<Reference>() + reference.name.len() + reference.subject.len();
                pending.push_back(reference);
            }

            if sources.len() > MAX_REFERENCES || bytes > MAX_SOURCE_BYTES {
                return Err(SchemaError::Unusable(format!(
                    "it has more than {MAX_REFERENCES} references, or more than 1 MiB with them"
                )));
            }
        }

        self.cached_bytes += bytes;
        Ok(sources)
    }

    fn fetch(&mut self, segments: &[&str]) -> Result<StoredSchema, SchemaError> {
        if let Some(outage) = &self.outage
            && outage.noticed.elapsed() < BACKOFF
        {
            return Err(SchemaError::Registry(outage.failure.clone()));
        }

        let client = match &mut self.client {
            Ok(client) => client,
            Err(failure) => return Err(SchemaError::Registry(failure.clone())),
        };
        match client.get(segments) {
            Ok(RegistryResponse::Found(body)) => serde_json::from_slice(&body).map_err(|error| {
                Mismatch::new(format!("the registry's response is not a schema: {error}")).into()
            }),
            Ok(RegistryResponse::Refused(reason)) => Err(SchemaError::Unusable(reason)),
            Err(error) => {
                let failure = Failure::from(error);
                self.outage = Some(Outage {
                    noticed: Instant::now(),
                    failure: failure.clone(),
                });
                Err(SchemaError::Registry(failure))
            }
        }
    }
}

fn explain_unusable(name: &str, error: SchemaError) -> Failure {
    match error {
        SchemaError::Registry(failure) => failure,
        SchemaError::Unusable(reason) => Failure::usage(format!("cannot use the schema {name}: {reason}"))
            .hint("name a schema that is already registered, as registry:SUBJECT or registry:ID; add #TYPE for Protobuf"),
    }
}

pub(super) fn missing_registry() -> Failure {
    Failure::usage("the format registry needs the address of a schema registry")
        .hint("add --registry URL, here or to chronikctl context add")
}

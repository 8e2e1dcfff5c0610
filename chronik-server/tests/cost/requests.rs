//! Generates hostile requests from a message schema: one array is repeated, and strings are as long as they may be.
//!
//! All other fields get values that the node accepts, chosen by their names, so that a request reaches the expensive
//! part of its handler.

use std::{fmt, ptr};

use bytes::BufMut;
use chronik_records::BatchBuilder;
use chronik_server::kafka::codec::validator::{self, Field, Kind, RequestSchema, Struct};
use chronik_server::limits::STRING_BYTES;
use kafka_protocol::messages::ApiKey;

/// The group id, the transactional id, and every string without a meaning.
pub(crate) const NAME: &str = "n";

/// The longest valid name of a topic.
pub(crate) fn topic() -> String {
    "t".repeat(249)
}

pub(crate) fn longest(prefix: &str) -> String {
    prefix.to_owned() + &"x".repeat(STRING_BYTES - prefix.len())
}

pub(crate) fn batch() -> Vec<u8> {
    let mut builder = BatchBuilder::default();
    builder.push(1, None, Some(b"value"), &[]);
    builder.build()
}

/// The values that differ from one request to the next.
#[derive(Default)]
pub(crate) struct Ids {
    pub(crate) topic: [u8; 16],
    pub(crate) producer: i64,
    pub(crate) producer_epoch: i16,
    pub(crate) request: usize,
}

/// One way to make a request large.
pub(crate) struct Case {
    pub(crate) api: ApiKey,
    version: i16,
    /// Every other array has one element. Without a repeated array, those that may be null are null.
    repeated: Option<&'static Field>,
    elements: Elements,
    long_strings: Vec<&'static Field>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Elements {
    Equal,
    /// They have different strings and partition indexes, and the same topic id.
    Distinct,
    /// Their strings and arrays are empty, so that they are as short as possible.
    Empty,
}

impl Case {
    pub(crate) fn all_of(api: ApiKey, version: i16) -> Vec<Case> {
        let mut fields = Vec::new();
        collect_fields(Kind::Struct(schema_of(api).body), version, &mut fields);

        let mut repeats = vec![(None, Elements::Equal)];
        let mut strings = Vec::new();
        for field in fields {
            if matches!(field.kind, Kind::Array(..)) {
                let kinds = [Elements::Equal, Elements::Distinct, Elements::Empty];
                repeats.extend(kinds.map(|elements| (Some(field), elements)));
            }
            if matches!(field.kind, Kind::String | Kind::Array(Kind::String, _)) {
                strings.push(field);
            }
        }

        // One long string often gets a request refused before another has its effect, so each is also tried alone.
        let mut choices = vec![Vec::new()];
        choices.extend(strings.iter().map(|field| vec![*field]));
        if strings.len() > 1 {
            choices.push(strings);
        }

        let mut cases = Vec::new();
        for (repeated, elements) in repeats {
            for long_strings in &choices {
                if elements != Elements::Empty || long_strings.is_empty() {
                    cases.push(Case {
                        api,
                        version,
                        repeated,
                        elements,
                        long_strings: long_strings.clone(),
                    });
                }
            }
        }
        cases
    }

    /// How many repetitions fit a request of about this length; at least two.
    pub(crate) fn repetitions_within(&self, max_bytes: usize) -> usize {
        let one = self.encode(1, &Ids::default()).len();
        let two = self.encode(2, &Ids::default()).len();
        (max_bytes.saturating_sub(one) / (two - one).max(1)).max(2)
    }

    /// Returns the frame with its length prefix.
    pub(crate) fn encode(&self, repetitions: usize, ids: &Ids) -> Vec<u8> {
        let schema = schema_of(self.api);
        let mut writer = Writer {
            case: self,
            ids,
            repetitions,
            is_flexible: self.version >= schema.flexible_from,
            position: None,
            out: vec![0; 4],
        };

        // The header, with a correlation id and no client id.
        writer.out.put_i16(self.api as i16);
        writer.out.put_i16(self.version);
        writer.out.put_i32(7);
        writer.out.put_i16(-1);
        writer.end_struct();
        writer.write_struct(schema.body);

        let mut frame = writer.out;
        let len = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&len.to_be_bytes());
        frame
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let array = self.repeated.map_or("nothing", |field| field.name);
        let long = Vec::from_iter(self.long_strings.iter().map(|field| field.name));
        write!(
            f,
            "{:?} repeating {array} ({:?}) with long {long:?}",
            self.api, self.elements
        )
    }
}

fn schema_of(api: ApiKey) -> &'static RequestSchema {
    validator::schema(api as i16).expect("every API has a schema")
}

fn fields_of(layout: &'static Struct, version: i16) -> impl Iterator<Item = &'static Field> {
    let fields = layout.fields.iter();
    fields.filter(move |field| field.present.contains(version) && !field.tagged.contains(version))
}

fn collect_fields(kind: Kind, version: i16, fields: &mut Vec<&'static Field>) {
    match kind {
        Kind::Array(element, _) => collect_fields(*element, version, fields),
        Kind::Struct(layout) => {
            for field in fields_of(layout, version) {
                fields.push(field);
                collect_fields(field.kind, version, fields);
            }
        }
        Kind::Fixed(_) | Kind::String | Kind::Bytes => {}
    }
}

struct Writer<'a> {
    case: &'a Case,
    ids: &'a Ids,
    repetitions: usize,
    is_flexible: bool,
    /// The index of the element, while inside the repeated array.
    position: Option<usize>,
    out: Vec<u8>,
}

impl Writer<'_> {
    fn write_struct(&mut self, layout: &'static Struct) {
        for field in fields_of(layout, self.case.version) {
            self.write_value(field, field.kind);
        }
        self.end_struct();
    }

    fn end_struct(&mut self) {
        if self.is_flexible {
            self.out.push(0);
        }
    }

    fn write_value(&mut self, field: &'static Field, kind: Kind) {
        let is_nullable = field.nullable.contains(self.case.version);
        match kind {
            // DeleteTopics refuses an id beside a name.
            Kind::Fixed(16) if self.case.api == ApiKey::DeleteTopics => self.out.extend([0; 16]),
            Kind::Fixed(16) => self.out.extend(self.ids.topic),
            Kind::Fixed(len) => {
                let number = self.choose_number(field);
                self.out.put_int(number, len);
            }
            Kind::String => {
                let text = self.choose_string(field);
                self.write_length(text.as_ref().map(String::len), 2);
                self.out.put_slice(text.unwrap_or_default().as_bytes());
            }
            Kind::Bytes => {
                let bytes = if self.is_in_empty_element() {
                    Vec::new()
                } else if field.name == "Records" {
                    batch()
                } else {
                    vec![0; 32]
                };
                self.write_length(Some(bytes.len()), 4);
                self.out.put_slice(&bytes);
            }
            Kind::Struct(layout) => {
                if is_nullable && matches!(field.kind, Kind::Struct(_)) {
                    self.out.push(1);
                }
                self.write_struct(layout);
            }
            Kind::Array(element, _) => match self.case.repeated {
                Some(repeated) if ptr::eq(repeated, field) => self.repeat_element(field, *element),
                None if is_nullable => self.write_length(None, 4),
                _ if self.is_in_empty_element() || self.must_be_empty(field) => {
                    self.write_length(Some(0), 4)
                }
                _ => {
                    self.write_length(Some(1), 4);
                    self.write_value(field, *element);
                }
            },
        }
    }

    fn repeat_element(&mut self, field: &'static Field, element: Kind) {
        self.write_length(Some(self.repetitions), 4);
        for position in 0..self.repetitions {
            self.position = Some(position);
            self.write_value(field, element);
        }
        self.position = None;
    }

    /// Writes a length or null, in `plain_bytes` before the flexible versions.
    fn write_length(&mut self, len: Option<usize>, plain_bytes: usize) {
        if !self.is_flexible {
            self.out
                .put_int(len.map_or(-1, |len| len as i64), plain_bytes);
            return;
        }

        let mut value = len.map_or(0, |len| len + 1);
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }

    fn is_in_empty_element(&self) -> bool {
        self.position.is_some() && self.case.elements == Elements::Empty
    }

    /// Whether an element in this array would get the request refused, and the array is not needed for the repeated one.
    fn must_be_empty(&self, field: &Field) -> bool {
        let mut inner = Vec::new();
        collect_fields(field.kind, self.case.version, &mut inner);
        if let Some(repeated) = self.case.repeated
            && inner.iter().any(|field| ptr::eq(*field, repeated))
        {
            return false;
        }

        matches!(
            (self.case.api, field.name),
            (ApiKey::ConsumerGroupHeartbeat, "TopicPartitions")
                | (ApiKey::CreateTopics, "Assignments")
                | (ApiKey::DescribeConfigs, "ConfigurationKeys")
                | (ApiKey::Fetch, "ForgottenTopicsData")
        )
    }

    /// Zero, except in the later elements of a case with distinct ones.
    fn variant(&self) -> usize {
        match self.position {
            Some(position) if self.case.elements == Elements::Distinct => position,
            _ => 0,
        }
    }

    fn choose_number(&self, field: &Field) -> i64 {
        let api = self.case.api;
        match field.name {
            "Index" | "Partition" | "Partitions" | "PartitionIndex" | "PartitionIndexes" => {
                self.variant() as i64
            }
            "producerId" | "ProducerEpoch" if api == ApiKey::InitProducerId => -1,
            "producerId" => self.ids.producer,
            "ProducerEpoch" | "V3AndBelowProducerEpoch" => self.ids.producer_epoch.into(),
            "brokerId" if api == ApiKey::UnregisterBroker => 99,
            "brokerId" => 1 + self.variant() as i64,
            "MemberEpoch" if api == ApiKey::OffsetFetch => -1,
            "Acks"
            | "CurrentLeaderEpoch"
            | "DurationFilter"
            | "GenerationId"
            | "GenerationIdOrMemberEpoch"
            | "NumPartitions"
            | "ReplicationFactor" => -1,
            // New partitions would be state, which has limits of its own.
            "validateOnly" => 1,
            "ValidateOnly" if api == ApiKey::CreatePartitions => 1,
            "EndpointType" | "Mechanism" | "RequireStable" => 1,
            // A topic, a literal name, read and allow.
            "ResourceType" | "ResourceTypes" | "ResourceTypeFilter" => 2,
            "ResourcePatternType" | "PatternTypeFilter" | "Operation" | "PermissionType" => 3,
            "Count" | "Iterations" | "ResponsePartitionLimit" => 4_096,
            "MaxBytes" | "PartitionMaxBytes" => 64 << 10,
            name if name.to_lowercase().ends_with("timeoutms") => 300_000,
            name if name.starts_with("Include") => 1,
            _ => 0,
        }
    }

    fn choose_string(&self, field: &Field) -> Option<String> {
        if self.is_in_empty_element() {
            return Some(String::new());
        }

        let text = self.choose_short_string(field);
        if self
            .case
            .long_strings
            .iter()
            .any(|long| ptr::eq(*long, field))
        {
            return Some(longest(&text.unwrap_or_default()));
        }
        text
    }

    fn choose_short_string(&self, field: &Field) -> Option<String> {
        let api = self.case.api;
        let is_join = matches!(api, ApiKey::JoinGroup | ApiKey::ConsumerGroupHeartbeat);
        let is_config = matches!(
            api,
            ApiKey::CreateTopics | ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs
        );
        let repeats_configs = self
            .case
            .repeated
            .is_some_and(|array| array.name == "Configs");
        let text = match field.name {
            "Principal" | "PrincipalFilter" => "User:n",
            "Host" | "HostFilter" => "*",
            "EntityType" => "user",
            "Key" => "producer_byte_rate",
            "Value" => "-1",
            "Name" if is_config && !repeats_configs => "retention.ms",
            _ if self.variant() > 0 => return Some(self.variant().to_string()),
            "Name" if is_config => "retention.ms",
            "topicName" if api == ApiKey::CreateTopics => NAME,
            "topicName" if api == ApiKey::DescribeQuorum => "__cluster_metadata",
            "topicName" | "ResourceName" | "ResourceNameFilter" => return Some(topic()),
            // The first member of a new group does not wait for others.
            "groupId" if is_join => return Some(self.ids.request.to_string()),
            "MemberId" if api != ApiKey::ConsumerGroupHeartbeat => "",
            "GroupInstanceId" if !is_join => return None,
            "ServerAssignor" | "SubscribedTopicRegex" => return None,
            _ => NAME,
        };
        Some(text.to_owned())
    }
}

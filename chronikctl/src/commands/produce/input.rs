//! Reads the input of `produce` into records: lines of text, or JSON lines.

use std::io::{BufRead, BufReader, Read};

use serde::Deserialize;
use serde_json::value::RawValue;

use super::Args;
use crate::config::Settings;
use crate::exit::Failure;
use crate::output::plural;
use crate::records::{CHUNK_BYTES, Encoder, FRAMING_BYTES, Field, Side};

/// Far above the line of any record that a broker accepts uncompressed.
const MAX_LINE_BYTES: u64 = 256 << 20;
const CHUNK_RECORDS: usize = 1000;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InputRecord {
    pub(super) partition: Option<i32>,
    pub(super) timestamp_ms: Option<i64>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl InputRecord {
    fn size(&self) -> usize {
        let len = |field: &Option<Vec<u8>>| field.as_ref().map_or(0, Vec::len);
        let headers = self.headers.iter();
        let headers = headers.map(|(name, value)| FRAMING_BYTES + name.len() + len(value));
        FRAMING_BYTES + len(&self.key) + len(&self.value) + headers.sum::<usize>()
    }
}

#[derive(Default)]
pub(super) struct Encoders {
    key: Encoder,
    value: Encoder,
}

impl Encoders {
    pub(super) fn new(settings: &Settings, args: &Args) -> Result<Encoders, Failure> {
        let mut context = settings.context.clone();
        // An export has the encoded bytes, which the context's formats must not encode a second time.
        if args.json || args.from_dump.is_some() {
            context.value_as.clear();
        }
        if args.key.is_none() && args.key_separator.is_none() {
            context.key_as.clear();
        }

        let context = args.formats.apply_to(&context);
        let timeout = settings.timeouts.call;
        Ok(Encoders {
            key: Encoder::new(&context, &args.topic, Side::Key, timeout)?,
            value: Encoder::new(&context, &args.topic, Side::Value, timeout)?,
        })
    }

    pub(super) fn has_format(&self) -> bool {
        self.key.is_structured() || self.value.is_structured()
    }

    fn get(&self, side: Side) -> &Encoder {
        match side {
            Side::Key => &self.key,
            Side::Value => &self.value,
        }
    }
}

#[derive(Deserialize)]
struct JsonLine {
    partition: Option<u32>,
    committed: Option<bool>,
    timestamp_ms: Option<i64>,
    key: Option<Box<RawValue>>,
    /// Required, or any unrelated JSON object would become a tombstone.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<Box<RawValue>>,
    #[serde(default)]
    headers: Vec<(Field, Option<Field>)>,
    key_format: Option<String>,
    value_format: Option<String>,
    key_error: Option<String>,
    value_error: Option<String>,
}

/// The key or the value of a JSON line, with what `consume` has said about it.
struct JsonPayload {
    side: Side,
    json: Option<Box<RawValue>>,
    was_decoded: bool,
    was_undecodable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum DumpRecords {
    /// Lose no acknowledged record, but perhaps load some that failed or were retried
    All,
    /// Load only committed records, but perhaps lose some that were acknowledged
    Committed,
}

/// The position in the input.
pub(super) struct Input<'a, R> {
    args: &'a Args,
    encoders: &'a Encoders,
    /// What an invalid line means for the lines before it.
    consequence: &'static str,
    source: BufReader<R>,
    lines_read: u64,
    uncommitted_lines: u64,
    /// A line that did not belong to the previous chunk.
    pending: Option<Result<InputRecord, Failure>>,
}

impl<'a, R: Read> Input<'a, R> {
    pub(super) fn new(args: &'a Args, encoders: &'a Encoders, source: R) -> Self {
        Input {
            args,
            encoders,
            consequence: "only the lines before it were produced",
            source: BufReader::with_capacity(CHUNK_BYTES, source),
            lines_read: 0,
            uncommitted_lines: 0,
            pending: None,
        }
    }

    /// Reads the whole input without keeping any of it.
    pub(super) fn check_all(mut self) -> Result<(), Failure> {
        self.consequence = "nothing was produced";
        while self.read_record()?.is_some() {}
        Ok(())
    }

    /// Says how many of the lines so far were not known to be committed, if any.
    pub(super) fn describe_uncommitted(&self) -> Option<String> {
        let action = match self.args.from_dump {
            Some(DumpRecords::Committed) => "skipped",
            _ => "included",
        };
        let records = plural(self.uncommitted_lines, "record");
        if self.uncommitted_lines > 0 {
            Some(format!("{action} {records} not known to be committed"))
        } else {
            None
        }
    }

    /// Returns the records available now, up to a limit, or none at the end of the input. Does not wait for another
    /// line while there are records to send. An invalid line fails only after the records before it.
    pub(super) fn read_chunk(&mut self) -> Result<Vec<InputRecord>, Failure> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while chunk.is_empty()
            || (chunk.len() < CHUNK_RECORDS && self.source.buffer().contains(&b'\n'))
        {
            let next = self.pending.take();
            let Some(next) = next.or_else(|| self.read_record().transpose()) else {
                break;
            };
            if !chunk.is_empty()
                && !next
                    .as_ref()
                    .is_ok_and(|record| bytes + record.size() <= CHUNK_BYTES)
            {
                self.pending = Some(next);
                break;
            }
            let record = next?;
            bytes += record.size();
            chunk.push(record);
        }

        Ok(chunk)
    }

    fn read_record(&mut self) -> Result<Option<InputRecord>, Failure> {
        loop {
            let mut line = Vec::new();
            let mut source = (&mut self.source).take(MAX_LINE_BYTES);
            let len = source
                .read_until(b'\n', &mut line)
                .map_err(|error| Failure::usage(format!("cannot read the input: {error}")))?;
            if len == 0 {
                return Ok(None);
            }

            self.lines_read += 1;
            if line.pop_if(|last| *last == b'\n').is_none() && len as u64 == MAX_LINE_BYTES {
                return Err(self.reject_line("is longer than 256 MiB"));
            }

            let record = if self.args.json || self.args.from_dump.is_some() {
                self.parse_json(&line)?
            } else {
                Some(self.parse_text(line)?)
            };
            let Some(mut record) = record else { continue };

            // In Protobuf and Avro, a value such as `{}` may have no bytes.
            if self.args.tombstones && !self.encoders.value.is_structured() {
                record.value.take_if(|value| value.is_empty());
            }
            for (name, value) in &self.args.headers {
                let header = (name.clone().into_bytes(), Some(value.clone().into_bytes()));
                record.headers.push(header);
            }

            return Ok(Some(record));
        }
    }

    fn parse_text(&self, mut line: Vec<u8>) -> Result<InputRecord, Failure> {
        let mut key = self.args.key.clone().map(String::into_bytes);
        if let Some(separator) = &self.args.key_separator {
            let mut windows = line.windows(separator.len());
            let Some(at) = windows.position(|window| window == separator.as_bytes()) else {
                return Err(self.reject_line(&format!("has no key separator {separator:?}")));
            };
            key = Some(line[..at].to_vec());
            line.drain(..at + separator.len());
        }

        let mut record = InputRecord::default();
        if let Some(key) = key {
            record.key = Some(self.encode_text(Side::Key, key)?);
        }
        if !(self.args.tombstones && line.is_empty()) {
            record.value = Some(self.encode_text(Side::Value, line)?);
        }
        Ok(record)
    }

    fn encode_text(&self, side: Side, text: Vec<u8>) -> Result<Vec<u8>, Failure> {
        let encoded = self.encoders.get(side).encode_text(text);
        encoded.map_err(|error| self.reject_payload(side, &error.to_string()))
    }

    /// Returns none for a line that is skipped.
    fn parse_json(&mut self, line: &[u8]) -> Result<Option<InputRecord>, Failure> {
        if line.trim_ascii().is_empty() {
            return Ok(None);
        }

        let line: JsonLine = serde_json::from_slice(line).map_err(|error| {
            let reason = error.to_string();
            let parts = reason.rsplit_once(" at line ");
            self.reject_json(parts.map_or(&*reason, |(reason, _)| reason))
        })?;
        if line.committed == Some(false) {
            self.uncommitted_lines += 1;
            if self.args.from_dump == Some(DumpRecords::Committed) {
                return Ok(None);
            }
        }

        self.build_record(line).map(Some)
    }

    fn build_record(&self, line: JsonLine) -> Result<InputRecord, Failure> {
        let mut record = InputRecord {
            partition: line
                .partition
                .map(|partition| i32::try_from(partition).unwrap_or(i32::MAX)),
            timestamp_ms: line.timestamp_ms,
            ..InputRecord::default()
        };
        let to_bytes = |field: Field| {
            field
                .into_bytes()
                .map_err(|reason| self.reject_json(reason))
        };
        for (name, value) in line.headers {
            record
                .headers
                .push((to_bytes(name)?, value.map(to_bytes).transpose()?));
        }

        let key = JsonPayload {
            side: Side::Key,
            json: line.key,
            was_decoded: line.key_format.is_some(),
            was_undecodable: line.key_error.is_some(),
        };
        let value = JsonPayload {
            side: Side::Value,
            json: line.value,
            was_decoded: line.value_format.is_some(),
            was_undecodable: line.value_error.is_some(),
        };
        record.key = self.encode_payload(&key)?;
        record.value = self.encode_payload(&value)?;

        // Consumers would trust a header that still names the old schema.
        for payload in [key, value] {
            if payload.was_decoded {
                record
                    .headers
                    .retain(|(name, _)| name.as_slice() != payload.side.schema_header());
            }
        }
        Ok(record)
    }

    fn encode_payload(&self, payload: &JsonPayload) -> Result<Option<Vec<u8>>, Failure> {
        let json = match &payload.json {
            Some(json) => json.get(),
            // This is the null of an Avro union, not a tombstone.
            None if payload.was_decoded => "null",
            None => return Ok(None),
        };

        let encoder = self.encoders.get(payload.side);
        if payload.was_undecodable {
            let bytes = Encoder::default().encode_json(json.as_bytes());
            return bytes
                .map(Some)
                .map_err(|error| self.reject_json(&error.to_string()));
        }
        if payload.was_decoded && !encoder.is_structured() {
            let side = payload.side.name();
            return Err(self.reject_line(&format!("has a decoded {side}")).hint(format!(
                "encode it with --{side}-as FORMAT, or export the exact bytes with consume --{side}-as text"
            )));
        }

        match encoder.encode_json(json.as_bytes()) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if encoder.is_structured() => {
                Err(self.reject_payload(payload.side, &error.to_string()))
            }
            Err(error) => Err(self.reject_json(&error.to_string())),
        }
    }

    fn reject_payload(&self, side: Side, reason: &str) -> Failure {
        self.reject_line(&format!("has an invalid {} ({reason})", side.name()))
    }

    fn reject_json(&self, reason: &str) -> Failure {
        self.reject_line(&format!("is not a record in JSON ({reason})"))
            .hint(r#"write lines such as {"key":"k","value":"text","headers":[["name",{"hex":"00ff"}]]}"#)
    }

    fn reject_line(&self, problem: &str) -> Failure {
        let number = self.lines_read;
        Failure::usage(format!("line {number} {problem}; {}", self.consequence))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use clap::Parser;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::cli::{Cli, Command};

    static RAW: LazyLock<Encoders> = LazyLock::new(Encoders::default);

    fn parse_args(flags: &str) -> Args {
        let line = format!("chronikctl produce orders {flags}");
        match Cli::parse_from(line.split_whitespace()).command {
            Command::Produce(args) => args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn text_lines_have_keys_headers_and_tombstones() {
        let args = parse_args(r"-K \t -Z -H a=b=c");
        let mut input = Input::new(&args, &RAW, &b"k\tv\tw\ngone\t\nno key\n"[..]);
        let record = |key: &str, value: Option<&str>| InputRecord {
            key: Some(key.into()),
            value: value.map(Vec::from),
            headers: vec![("a".into(), Some("b=c".into()))],
            ..InputRecord::default()
        };
        let expected = [record("k", Some("v\tw")), record("gone", None)];
        assert_eq!(input.read_chunk().unwrap(), expected);
        let message = input.read_chunk().unwrap_err().error.message;
        assert!(message.starts_with("line 3 has no key"), "{message}");
    }

    #[test]
    fn a_chunk_ends_before_a_large_record_and_an_invalid_line() {
        let args = parse_args("--json");
        let large = json!({"value": "x".repeat(CHUNK_BYTES)});
        for invalid in [
            json!({"value": {"hex": "f"}}),
            json!({"value": {"hex": "ff", "id": 1}}),
            json!({"key": "no value"}),
        ] {
            let text = format!("{{\"value\":null}}\n{{\"value\":\"\"}}\n{large}\n{invalid}\n");
            let mut input = Input::new(&args, &RAW, text.as_bytes());
            assert_eq!(input.read_chunk().unwrap().len(), 2);
            assert_eq!(input.read_chunk().unwrap().len(), 1);
            let message = input.read_chunk().unwrap_err().error.message;
            assert!(message.starts_with("line 4 "), "{message}");
        }
    }

    #[test]
    fn uncommitted_records_are_included_or_skipped_and_counted() {
        let text = "{\"value\":\"a\",\"committed\":true}\n{\"value\":\"b\",\"committed\":false}\n";
        for (choice, records, summary) in [
            ("all", 2, "included 1 record "),
            ("committed", 1, "skipped 1 record "),
        ] {
            let args = parse_args(&format!("--from-dump {choice}"));
            let mut input = Input::new(&args, &RAW, text.as_bytes());
            assert_eq!(input.read_chunk().unwrap().len(), records);
            assert!(input.describe_uncommitted().unwrap().starts_with(summary));
        }
    }

    #[test]
    fn batches_have_the_chosen_codec() {
        for (attributes, codec) in (0..).zip(["none", "gzip", "snappy", "lz4", "zstd"]) {
            let args = parse_args(&format!("-z {codec}"));
            let chunk = Input::new(&args, &RAW, &b"one\ntwo"[..])
                .read_chunk()
                .unwrap();
            let batches = super::super::encode_batches(&args, &chunk, 3, 2).unwrap();
            let header = chronik_records::BatchHeader::read(&batches[&2].1).unwrap();
            assert_eq!(header.attributes, attributes);
        }
    }

    #[test]
    fn any_value_is_loaded_and_no_damage_panics() {
        let json = parse_args("--json");
        let keyed = parse_args("-K ::");
        proptest!(|(value in any::<Vec<u8>>(), at in any::<prop::sample::Index>(), byte in any::<u8>())| {
            let mut text = json!({"value": Field::of(&value)}).to_string().into_bytes();
            let chunk = Input::new(&json, &RAW, &text[..]).read_chunk().unwrap();
            prop_assert_eq!(chunk[0].value.as_ref(), Some(&value));
            *at.get_mut(&mut text) = byte;
            _ = Input::new(&json, &RAW, &text[..]).read_chunk();
            _ = Input::new(&keyed, &RAW, &value[..]).read_chunk();
        });
    }
}

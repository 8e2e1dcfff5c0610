//! Reads the input of `produce` into records: lines of text, or JSON lines.

use std::io::{BufRead, BufReader, Read};

use serde::Deserialize;

use super::Args;
use crate::exit::Failure;
use crate::output::plural;
use crate::records::{CHUNK_BYTES, FRAMING_BYTES, Field};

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

#[derive(Deserialize)]
struct JsonLine {
    partition: Option<u32>,
    committed: Option<bool>,
    timestamp_ms: Option<i64>,
    key: Option<Field>,
    /// Required, or any unrelated JSON object would become a tombstone.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<Field>,
    #[serde(default)]
    headers: Vec<(Field, Option<Field>)>,
}

impl JsonLine {
    fn into_record(self) -> Result<InputRecord, &'static str> {
        let bytes = |field: Option<Field>| field.map(Field::into_bytes).transpose();
        let mut headers = Vec::new();
        for (name, value) in self.headers {
            headers.push((name.into_bytes()?, bytes(value)?));
        }

        Ok(InputRecord {
            partition: self
                .partition
                .map(|partition| i32::try_from(partition).unwrap_or(i32::MAX)),
            timestamp_ms: self.timestamp_ms,
            key: bytes(self.key)?,
            value: bytes(self.value)?,
            headers,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Uncommitted {
    /// Lose no acknowledged record, but perhaps load some that failed or were retried
    Include,
    /// Load only committed records, but perhaps lose some that were acknowledged
    Skip,
}

/// The position in the input.
pub(super) struct Input<'a, R> {
    args: &'a Args,
    source: BufReader<R>,
    lines_read: u64,
    uncommitted_lines: u64,
    /// A line that did not belong to the previous chunk.
    pending: Option<Result<InputRecord, Failure>>,
}

impl<'a, R: Read> Input<'a, R> {
    pub(super) fn new(args: &'a Args, source: R) -> Self {
        Input {
            args,
            source: BufReader::with_capacity(CHUNK_BYTES, source),
            lines_read: 0,
            uncommitted_lines: 0,
            pending: None,
        }
    }

    /// Says how many of the lines so far were not known to be committed, if any.
    pub(super) fn describe_uncommitted(&self) -> Option<String> {
        let action = match self.args.uncommitted {
            Some(Uncommitted::Skip) => "skipped",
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

            let record = if self.args.json || self.args.from_dump {
                self.parse_json(&line)?
            } else {
                Some(self.parse_text(line)?)
            };
            let Some(mut record) = record else { continue };

            if self.args.tombstones {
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

        Ok(InputRecord {
            key,
            value: Some(line),
            ..InputRecord::default()
        })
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
            if self.args.uncommitted == Some(Uncommitted::Skip) {
                return Ok(None);
            }
        }

        let record = line.into_record();
        record.map(Some).map_err(|reason| self.reject_json(reason))
    }

    fn reject_json(&self, reason: &str) -> Failure {
        self.reject_line(&format!("is not a record in JSON ({reason})"))
            .hint(r#"write lines such as {"key":"k","value":"text","headers":[["name",{"hex":"00ff"}]]}"#)
    }

    fn reject_line(&self, problem: &str) -> Failure {
        let number = self.lines_read;
        Failure::usage(format!(
            "line {number} {problem}; only the lines before it were produced"
        ))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::cli::{Cli, Command};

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
        let mut input = Input::new(&args, &b"k\tv\tw\ngone\t\nno key\n"[..]);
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
            let mut input = Input::new(&args, text.as_bytes());
            assert_eq!(input.read_chunk().unwrap().len(), 2);
            assert_eq!(input.read_chunk().unwrap().len(), 1);
            let message = input.read_chunk().unwrap_err().error.message;
            assert!(message.starts_with("line 4 "), "{message}");
        }
    }

    #[test]
    fn uncommitted_records_are_included_or_skipped_and_counted() {
        let text = "{\"value\":\"a\",\"committed\":true}\n{\"value\":\"b\",\"committed\":false}\n";
        for (action, records, summary) in [
            ("include", 2, "included 1 record "),
            ("skip", 1, "skipped 1 record "),
        ] {
            let args = parse_args(&format!("--from-dump --uncommitted {action}"));
            let mut input = Input::new(&args, text.as_bytes());
            assert_eq!(input.read_chunk().unwrap().len(), records);
            assert!(input.describe_uncommitted().unwrap().starts_with(summary));
        }
    }

    #[test]
    fn batches_have_the_chosen_codec() {
        for (attributes, codec) in (0..).zip(["none", "gzip", "snappy", "lz4", "zstd"]) {
            let args = parse_args(&format!("-z {codec}"));
            let chunk = Input::new(&args, &b"one\ntwo"[..]).read_chunk().unwrap();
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
            let chunk = Input::new(&json, &text[..]).read_chunk().unwrap();
            prop_assert_eq!(chunk[0].value.as_ref(), Some(&value));
            *at.get_mut(&mut text) = byte;
            _ = Input::new(&json, &text[..]).read_chunk();
            _ = Input::new(&keyed, &value[..]).read_chunk();
        });
    }
}

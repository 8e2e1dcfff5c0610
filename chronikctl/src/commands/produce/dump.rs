//! Reads the JSON lines of `chronik-server wal dump --partition` into record batches.

use std::io::{BufRead, Read};

use chronik_records::{BatchBuilder, Header};
use serde::Deserialize;

use super::{BATCH_BYTES, BATCH_RECORDS, InputBatch};
use crate::exit::Failure;
use crate::output::plural;

/// Far above the line of any record that a broker accepts uncompressed.
const MAX_LINE_BYTES: u64 = 256 << 20;

#[derive(Deserialize)]
struct Line {
    partition: u32,
    committed: Option<bool>,
    timestamp_ms: i64,
    key: Option<Field>,
    value: Option<Field>,
    headers: Vec<(Field, Option<Field>)>,
}

#[derive(Deserialize)]
#[serde(try_from = "EncodedField")]
struct Field(Vec<u8>);

#[derive(Deserialize)]
#[serde(untagged, expecting = r#"expected a string or {"hex": DIGITS}"#)]
enum EncodedField {
    Text(String),
    Binary { hex: String },
}

impl TryFrom<EncodedField> for Field {
    type Error = &'static str;

    fn try_from(field: EncodedField) -> Result<Field, Self::Error> {
        let hex = match field {
            EncodedField::Text(text) => return Ok(Field(text.into_bytes())),
            EncodedField::Binary { hex } => hex,
        };
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        let bytes = hex
            .as_bytes()
            .chunks(2)
            .map(|pair| Some((digit(pair.first()?)? << 4 | digit(pair.get(1)?)?) as u8));
        let bytes: Option<Vec<u8>> = bytes.collect();
        bytes.map(Field).ok_or("expected pairs of hex digits")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Uncommitted {
    /// Lose no acknowledged record, but perhaps load some that failed or were retried
    Include,
    /// Load only committed records, but perhaps lose some that were acknowledged
    Skip,
}

/// The position in a dump.
pub(super) struct DumpReader {
    uncommitted: Uncommitted,
    uncommitted_lines: u64,
    lines_read: u64,
    /// A line that did not belong to the previous batch, with its length.
    pending: Option<Result<(Line, usize), Failure>>,
}

impl DumpReader {
    pub(super) fn new(uncommitted: Uncommitted) -> DumpReader {
        DumpReader {
            uncommitted,
            uncommitted_lines: 0,
            lines_read: 0,
            pending: None,
        }
    }

    /// Says how many of the lines so far were not known to be committed, if any.
    pub(super) fn describe_uncommitted(&self) -> Option<String> {
        let action = match self.uncommitted {
            Uncommitted::Include => "included",
            Uncommitted::Skip => "skipped",
        };
        let records = plural(self.uncommitted_lines, "record");
        (self.uncommitted_lines > 0)
            .then(|| format!("{action} {records} not known to be committed"))
    }

    /// Returns consecutive records of one partition. An invalid line fails only after the records before it.
    pub(super) fn next_batch(
        &mut self,
        input: &mut impl BufRead,
    ) -> Result<Option<InputBatch>, Failure> {
        let mut batch = BatchBuilder::default();
        let (mut partition, mut records, mut bytes) = (None, 0, 0);
        while records < BATCH_RECORDS {
            let next = self.pending.take();
            let Some(next) = next.or_else(|| self.read_line(input).transpose()) else {
                break;
            };
            if let Ok((line, _)) = &next
                && line.committed == Some(false)
                && self.uncommitted == Uncommitted::Skip
            {
                continue;
            }
            let fits = |(line, len): &(Line, usize)| {
                partition == Some(line.partition) && bytes + len <= BATCH_BYTES
            };
            if records > 0 && !next.as_ref().is_ok_and(fits) {
                self.pending = Some(next);
                break;
            }
            let (line, len) = next?;
            let headers = line.headers.iter();
            let headers: Vec<Header<'_>> = headers
                .map(|(name, value)| (name.0.as_slice(), bytes_of(value)))
                .collect();
            batch.push(
                line.timestamp_ms,
                bytes_of(&line.key),
                bytes_of(&line.value),
                &headers,
            );
            (partition, records, bytes) = (Some(line.partition), records + 1, bytes + len);
        }
        Ok(partition.map(|partition| InputBatch {
            partition: Some(i32::try_from(partition).unwrap_or(i32::MAX)),
            records: records as u64,
            encoded: batch.build().into(),
        }))
    }

    fn read_line(&mut self, input: &mut impl BufRead) -> Result<Option<(Line, usize)>, Failure> {
        let mut text = Vec::new();
        let read = input.take(MAX_LINE_BYTES).read_until(b'\n', &mut text);
        let len =
            read.map_err(|error| Failure::usage(format!("cannot read the input: {error}")))?;
        if len == 0 {
            return Ok(None);
        }
        self.lines_read += 1;
        let line: Line = serde_json::from_slice(&text).map_err(|error| {
            let (number, reason) = (self.lines_read, error.to_string());
            let reason = reason.rsplit_once(" at line ").map_or(&*reason, |(reason, _)| reason);
            Failure::usage(format!(
                "line {number} is not a record of `chronik-server wal dump` ({reason}); only the lines before it were produced"
            ))
        })?;
        self.uncommitted_lines += u64::from(line.committed == Some(false));
        Ok(Some((line, len)))
    }
}

fn bytes_of(field: &Option<Field>) -> Option<&[u8]> {
    field.as_ref().map(|field| field.0.as_slice())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kafka::decode;

    fn line(partition: u32, value: &str) -> String {
        format!(r#"{{"partition":{partition},"timestamp_ms":7,"value":{value},"headers":[]}}"#)
            + "\n"
    }

    #[test]
    fn a_batch_ends_before_another_partition_a_large_record_and_an_invalid_line() {
        let large = format!("\"{}\"", "x".repeat(BATCH_BYTES));
        let lines = [
            (0, "null"),
            (0, "\"\""),
            (1, "null"),
            (1, &large),
            (1, r#"{"hex":"f"}"#),
        ];
        let text: String = lines
            .map(|(partition, value)| line(partition, value))
            .concat();
        let (mut reader, mut input) = (DumpReader::new(Uncommitted::Include), text.as_bytes());
        for (partition, records) in [(0, 2), (1, 1), (1, 1)] {
            let batch = reader.next_batch(&mut input).unwrap().unwrap();
            assert_eq!((batch.partition, batch.records), (Some(partition), records));
        }
        let failure = reader.next_batch(&mut input).err().unwrap();
        assert!(failure.error.message.starts_with("line 5 "), "{failure:?}");
    }

    #[test]
    fn uncommitted_records_are_included_or_skipped_and_counted() {
        let text = [r#""a","committed":true"#, r#""b","committed":false"#];
        let text = text.map(|value| line(0, value)).concat();
        for (action, records, summary) in [
            (Uncommitted::Include, 2, "included 1 record "),
            (Uncommitted::Skip, 1, "skipped 1 record "),
        ] {
            let mut reader = DumpReader::new(action);
            let batch = reader.next_batch(&mut text.as_bytes()).unwrap().unwrap();
            assert_eq!(batch.records, records);
            assert!(reader.describe_uncommitted().unwrap().starts_with(summary));
        }
    }

    proptest! {
        #[test]
        fn any_value_is_loaded_and_no_damage_panics(value: Vec<u8>, at: prop::sample::Index, byte: u8) {
            let hex: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
            let mut text = line(0, &format!(r#"{{"hex":"{hex}"}}"#)).into_bytes();
            let batch = DumpReader::new(Uncommitted::Include).next_batch(&mut &text[..]).unwrap().unwrap();
            let (records, _) = decode(batch.encoded, 0).unwrap();
            prop_assert_eq!(records[0].value.as_deref(), Some(&value[..]));
            *at.get_mut(&mut text) = byte;
            _ = DumpReader::new(Uncommitted::Include).next_batch(&mut &text[..]);
        }
    }
}

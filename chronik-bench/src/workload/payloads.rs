//! The user's own records, from the JSON lines that `chronikctl consume -o jsonl` writes.

use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use chronik_check::header::{HEADER_LEN, body_hash};
use serde::Deserialize;

use super::stamp::{STAMP_HEADER, content_hash};
use crate::error::BenchError;

/// All records are held in memory, so that the send loop never waits for a disk.
const FILE_BYTES_MAX: usize = 256 << 20;
const RECORDS_MAX: usize = 1_000_000;
const LINE_BYTES_MAX: usize = 16 << 20;
const EXAMPLE: &str = r#"{"key":"k","value":"text","headers":[["name",{"hex":"00ff"}]]}"#;

/// The records of a file; there is at least one.
pub(crate) struct Payloads {
    records: Vec<UserRecord>,
}

#[derive(Debug)]
pub(super) struct UserRecord {
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<(String, Option<Vec<u8>>)>,
    pub(super) content_hash: u64,
}

#[derive(Deserialize)]
struct JsonLine {
    key: Option<Field>,
    /// Required, or any unrelated JSON object would become a tombstone.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<Field>,
    #[serde(default)]
    headers: Vec<(String, Option<Field>)>,
}

/// The marks that `consume` leaves on a line whose key or value it has decoded, for example from Avro.
#[derive(Deserialize)]
struct Formats {
    key_format: Option<String>,
    value_format: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = r#"expected a string or {"hex": DIGITS}"#)]
enum Field {
    Text(String),
    Binary { hex: String },
}

impl Payloads {
    pub(crate) fn read(path: &Path) -> Result<Self, BenchError> {
        File::open(path)
            .map_err(|error| error.to_string())
            .and_then(|file| Self::parse(BufReader::new(file)))
            .map_err(|problem| {
                BenchError::Usage(format!("--payloads {}: {problem}", path.display()))
            })
    }

    fn parse(mut input: impl BufRead) -> Result<Self, String> {
        let mut records = Vec::new();
        let mut total_bytes = 0;
        for number in 1.. {
            let mut line = Vec::new();
            total_bytes += input
                .by_ref()
                .take(LINE_BYTES_MAX as u64 + 1)
                .read_until(b'\n', &mut line)
                .map_err(|error| error.to_string())?;
            if line.is_empty() {
                break;
            }

            if line.len() > LINE_BYTES_MAX {
                return Err(format!(
                    "line {number} is longer than 16 MiB; write one record on each line"
                ));
            }
            if total_bytes > FILE_BYTES_MAX || records.len() == RECORDS_MAX {
                return Err(format!(
                    "the file has more than 256 MiB or a million records; shorten it with `head -n {}`",
                    number - 1
                ));
            }
            if !line.trim_ascii().is_empty() {
                records
                    .push(parse_line(&line).map_err(|problem| format!("line {number} {problem}"))?);
            }
        }

        if records.is_empty() {
            return Err(
                "the file has no records; export some with `chronikctl consume TOPIC -o jsonl`"
                    .to_owned(),
            );
        }
        Ok(Self { records })
    }

    pub(super) fn records(&self) -> &[UserRecord] {
        &self.records
    }

    pub(crate) fn count(&self) -> usize {
        self.records.len()
    }

    /// Includes the key, the headers, and the header that the tool adds.
    pub(crate) fn mean_record_bytes(&self) -> f64 {
        let mut total = 0;
        for record in &self.records {
            total += HEADER_LEN;
            total += record.key.as_ref().map_or(0, Vec::len);
            total += record.value.as_ref().map_or(0, Vec::len);
            for (name, value) in &record.headers {
                total += name.len() + value.as_ref().map_or(0, Vec::len);
            }
        }
        total as f64 / self.count() as f64
    }

    /// At least 1, because a rate in bytes is divided by it.
    pub(crate) fn mean_value_bytes(&self) -> usize {
        let values = self
            .records
            .iter()
            .filter_map(|record| record.value.as_ref());
        let total: usize = values.map(Vec::len).sum();
        total.div_ceil(self.count()).max(1)
    }

    /// Identifies the keys and values in a result without revealing them.
    pub(crate) fn fingerprint(&self) -> String {
        let hash = self.records.iter().fold(0u64, |hash, record| {
            body_hash(&(hash ^ record.content_hash).to_le_bytes())
        });
        format!("{} records with hash {hash:016x}", self.count())
    }
}

impl fmt::Debug for Payloads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fingerprint())
    }
}

fn parse_line(line: &[u8]) -> Result<UserRecord, String> {
    let formats: Formats = serde_json::from_slice(line).map_err(describe_json_error)?;
    if formats.key_format.is_some() || formats.value_format.is_some() {
        return Err("has a decoded key or value; export the exact bytes with \
                    `chronikctl consume TOPIC -o jsonl --key-as text --value-as text`"
            .to_owned());
    }

    let line: JsonLine = serde_json::from_slice(line).map_err(describe_json_error)?;
    let key = decode_field(line.key)?;
    let value = decode_field(line.value)?;
    let mut headers = Vec::new();
    for (name, value) in line.headers {
        // The file may be an export of an earlier run.
        if name != STAMP_HEADER {
            headers.push((name, decode_field(value)?));
        }
    }

    Ok(UserRecord {
        content_hash: content_hash(key.as_deref(), value.as_deref()),
        key,
        value,
        headers,
    })
}

fn describe_json_error(error: serde_json::Error) -> String {
    // The line within one record would be mistaken for the line of the file.
    let reason = error.to_string().replace(" at line 1 ", " at ");
    format!("is not a record ({reason:.200}); write lines such as {EXAMPLE}")
}

fn decode_field(field: Option<Field>) -> Result<Option<Vec<u8>>, String> {
    match field {
        None => Ok(None),
        Some(Field::Text(text)) => Ok(Some(text.into_bytes())),
        Some(Field::Binary { hex }) => hex::decode(hex)
            .map(Some)
            .map_err(|error| format!("has invalid hex digits ({error})")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn encode_field(bytes: Option<&[u8]>) -> Value {
        let Some(bytes) = bytes else {
            return Value::Null;
        };
        match str::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(_) => json!({ "hex": hex::encode(bytes) }),
        }
    }

    #[test]
    fn errors_name_the_line_and_the_problem() {
        for (text, expected) in [
            ("\n", "has no records"),
            ("{\"value\":null}\n\n{\"id\":7}", "line 3 is not a record"),
            (r#"{"value":{"hex":"abc"}}"#, "line 1 has invalid hex"),
            (r#"{"value":"a","value_format":"avro"}"#, "--value-as text"),
        ] {
            let problem = Payloads::parse(text.as_bytes()).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }

        let endless = BufReader::new(std::io::repeat(b'x'));
        assert!(Payloads::parse(endless).unwrap_err().contains("longer"));
    }

    proptest! {
        #[test]
        fn exported_bytes_come_back(key: Option<Vec<u8>>, text: Option<String>, header: Option<Vec<u8>>) {
            let value = text.map(String::into_bytes);
            let line = json!({
                "offset": 5,
                "key": encode_field(key.as_deref()),
                "value": encode_field(value.as_deref()),
                "headers": [["trace", encode_field(header.as_deref())], [STAMP_HEADER, "old"]],
            });

            let record = parse_line(line.to_string().as_bytes()).unwrap();
            prop_assert_eq!(record.key, key);
            prop_assert_eq!(record.value, value);
            prop_assert_eq!(record.headers, vec![("trace".to_owned(), header)]);
        }

        #[test]
        fn damaged_files_do_not_panic(at in 0..EXAMPLE.len(), damage in prop::collection::vec(any::<u8>(), 0..4)) {
            let mut bytes = EXAMPLE.as_bytes().to_vec();
            bytes.splice(at..=at, damage);
            if let Ok(payloads) = Payloads::parse(bytes.as_slice()) {
                prop_assert!(payloads.mean_value_bytes() >= 1);
            }
        }
    }
}

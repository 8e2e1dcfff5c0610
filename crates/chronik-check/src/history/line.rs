//! Converts between an event and its line of JSON. The field names are those of [`Event`] and its parts.

use super::event::{Action, Content, Event, Record, Value};
use super::{FORMAT, MAX_RUN_RECORDS};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The highest offset at which a run of records still ends within Kafka's signed offsets.
const MAX_BASE_OFFSET: u64 = i64::MAX as u64 - MAX_RUN_RECORDS as u64;

/// Why a line is not an event.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error("not a history line: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the field `{field}` is out of range")]
    OutOfRange { field: &'static str },
    #[error(
        "the history has format {found}, and this program reads format {FORMAT}; use the version that recorded it"
    )]
    Format { found: u32 },
}

/// Every line of format 1 had this field.
#[derive(Deserialize)]
struct Format1Line {
    #[serde(rename = "ty")]
    _kind: IgnoredAny,
}

/// Appends the event's line with its newline.
pub fn write_line(event: &Event, out: &mut Vec<u8>) {
    serde_json::to_writer(&mut *out, event)
        .expect("an event has only string keys, and writing to a Vec does not fail");
    out.push(b'\n');
}

pub(super) fn parse_line(line: &[u8]) -> Result<Event, LineError> {
    let event: Event = match serde_json::from_slice(line) {
        Ok(event) => event,
        Err(_) if serde_json::from_slice::<Format1Line>(line).is_ok() => {
            return Err(LineError::Format { found: 1 });
        }
        Err(error) => return Err(error.into()),
    };

    validate(&event.action)?;
    Ok(event)
}

/// Refuses another format, and numbers that would overflow when the checker computes the end of a run of records.
fn validate(action: &Action) -> Result<(), LineError> {
    match action {
        Action::Run(run) if run.format != FORMAT => Err(LineError::Format { found: run.format }),
        Action::SendInvoke(send) => {
            validate_count(send.count)?;
            validate_value(send.value, send.count)
        }
        Action::SendEnd(end) => end.offset.map_or(Ok(()), validate_offset),
        Action::Poll(poll) => poll
            .records
            .iter()
            .flat_map(|(_, records)| records)
            .try_for_each(validate_record),
        _ => Ok(()),
    }
}

fn validate_record(record: &Record) -> Result<(), LineError> {
    validate_offset(record.offset)?;
    validate_count(record.count)?;
    if let Content::Value(value) = record.content {
        validate_value(value, record.count)?;
    }
    Ok(())
}

fn validate_offset(offset: u64) -> Result<(), LineError> {
    if offset > MAX_BASE_OFFSET {
        return Err(LineError::OutOfRange { field: "offset" });
    }
    Ok(())
}

fn validate_count(count: u32) -> Result<(), LineError> {
    if count == 0 || count > MAX_RUN_RECORDS {
        return Err(LineError::OutOfRange { field: "count" });
    }
    Ok(())
}

fn validate_value(first: Value, count: u32) -> Result<(), LineError> {
    if first.seq.checked_add(u64::from(count)).is_none() {
        return Err(LineError::OutOfRange { field: "value" });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_formats_are_refused_by_number() {
        let older =
            br#"{"t":0,"proc":0,"ty":"ok","f":"run","format":1,"run":7,"contract":"chronik"}"#;
        assert!(matches!(
            parse_line(older),
            Err(LineError::Format { found: 1 })
        ));

        let newer = br#"{"time_ns":0,"proc":0,"action":{"run":{"format":99,"run":7,"contract":"chronik"}}}"#;
        assert!(matches!(
            parse_line(newer),
            Err(LineError::Format { found: 99 })
        ));
    }

    #[test]
    fn a_line_is_written_as_it_was_read() {
        let line = r#"{"time_ns":2,"proc":7,"action":{"send_end":{"op":9,"outcome":"ok","offset":4711,"attempts":[{"node":1,"result":"NOT_LEADER_OR_FOLLOWER"},{"result":"OK"}]}}}"#;

        let mut written = Vec::new();
        write_line(&parse_line(line.as_bytes()).unwrap(), &mut written);
        assert_eq!(String::from_utf8(written).unwrap(), format!("{line}\n"));
    }
}

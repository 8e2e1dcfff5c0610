//! Avro's logical types for dates and times, as text in the notation of RFC 3339.

use jiff::SignedDuration;
use jiff::civil::{self, DateTime, Time};
use jiff::fmt::temporal::Pieces;

use crate::records::codec::Mismatch;
use crate::records::codec::json::Json;

/// An `int` or a `long` that counts days or fractions of a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Temporal {
    meaning: Meaning,
    /// The digits of the fraction of a second. All are always written, so that the texts sort as the times do.
    digits: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Date,
    TimeOfDay,
    Timestamp,
    LocalTimestamp,
}

const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);
const NANOS_PER_SECOND: i128 = 1_000_000_000;

impl Temporal {
    /// The specification says to ignore a logical type that is unknown, or that annotates the wrong type.
    pub(super) fn find(type_name: &str, logical_type: &str) -> Option<Temporal> {
        let (meaning, digits) = match logical_type {
            "date" => (Meaning::Date, 0),
            "time-millis" => (Meaning::TimeOfDay, 3),
            "time-micros" => (Meaning::TimeOfDay, 6),
            "timestamp-millis" => (Meaning::Timestamp, 3),
            "timestamp-micros" => (Meaning::Timestamp, 6),
            "timestamp-nanos" => (Meaning::Timestamp, 9),
            "local-timestamp-millis" => (Meaning::LocalTimestamp, 3),
            "local-timestamp-micros" => (Meaning::LocalTimestamp, 6),
            "local-timestamp-nanos" => (Meaning::LocalTimestamp, 9),
            _ => return None,
        };
        let temporal = Temporal { meaning, digits };
        if temporal.type_name() != type_name {
            return None;
        }
        Some(temporal)
    }

    /// The name of the type that is stored.
    pub(super) fn type_name(self) -> &'static str {
        if self.is_int() { "int" } else { "long" }
    }

    /// Returns none for a number that is out of range.
    pub(super) fn format(self, number: i64) -> Option<String> {
        let elapsed = SignedDuration::try_from_nanos_i128(i128::from(number) * self.unit_nanos())?;
        let time = EPOCH.checked_add(elapsed).ok()?;
        let digits = self.digits;
        Some(match self.meaning {
            Meaning::Date => time.date().to_string(),
            Meaning::TimeOfDay if time.date() != EPOCH.date() => return None,
            Meaning::TimeOfDay => format!("{:.digits$}", time.time()),
            Meaning::Timestamp => format!("{time:.digits$}Z"),
            Meaning::LocalTimestamp => format!("{time:.digits$}"),
        })
    }

    /// Takes the text, or the number that is stored.
    pub(super) fn parse(self, value: &Json) -> Result<i64, Mismatch> {
        let name = self.type_name();
        if let Json::Text(text) = value
            && text.parse::<i64>().is_err()
        {
            return self.parse_text(text).ok_or_else(|| {
                let example = self.format(0).unwrap_or_default();
                value.mismatch(&format!("a value such as \"{example}\""))
            });
        }

        if self.is_int() {
            value.parse_as::<i32>(name).map(i64::from)
        } else {
            value.parse_as(name)
        }
    }

    /// Refuses what would lose information: more digits than the type has, and a zone that is missing or cannot be stored.
    fn parse_text(self, text: &str) -> Option<i64> {
        let text = match self.meaning {
            Meaning::TimeOfDay => format!("1970-01-01T{text}"),
            _ => text.to_owned(),
        };
        let pieces = Pieces::parse(text.as_str()).ok()?;
        let zone_seconds = match (self.meaning, pieces.to_numeric_offset()) {
            (Meaning::Timestamp, Some(offset)) => i128::from(offset.seconds()),
            (Meaning::Timestamp, None) | (_, Some(_)) => return None,
            (_, None) => 0,
        };

        let time_of_day = pieces.time().unwrap_or(Time::midnight());
        let elapsed = pieces.date().to_datetime(time_of_day).duration_since(EPOCH);
        let nanos = elapsed.as_nanos() - zone_seconds * NANOS_PER_SECOND;
        if nanos % self.unit_nanos() != 0 {
            return None;
        }
        i64::try_from(nanos / self.unit_nanos()).ok()
    }

    fn is_int(self) -> bool {
        matches!(
            (self.meaning, self.digits),
            (Meaning::Date, _) | (Meaning::TimeOfDay, 3)
        )
    }

    fn unit_nanos(self) -> i128 {
        match self.meaning {
            Meaning::Date => 86_400 * NANOS_PER_SECOND,
            _ => NANOS_PER_SECOND / 10_i128.pow(self.digits as u32),
        }
    }
}

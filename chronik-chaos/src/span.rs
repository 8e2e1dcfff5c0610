//! Durations as people write them: `15s`, `200ms`, `1.5s`, `8h`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A duration with its unit, in files and on the command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Span(pub(crate) Duration);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid duration `{0}`; use a number and a unit: 200ms, 15s, 10m, 8h")]
pub(crate) struct InvalidSpan(String);

impl Span {
    pub(crate) fn ns(self) -> u64 {
        u64::try_from(self.0.as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) const fn from_ms(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }
}

impl FromStr for Span {
    type Err = InvalidSpan;

    fn from_str(text: &str) -> Result<Self, InvalidSpan> {
        let duration = humantime::parse_duration(text).map_err(|_| InvalidSpan(text.to_owned()))?;
        // The schedule counts nanoseconds in 64 bits and adds spans up.
        if duration > Duration::from_secs(1_000_000_000) {
            return Err(InvalidSpan(text.to_owned()));
        }
        Ok(Self(duration))
    }
}

impl TryFrom<String> for Span {
    type Error = InvalidSpan;

    fn try_from(text: String) -> Result<Self, InvalidSpan> {
        text.parse()
    }
}

impl From<Span> for String {
    fn from(span: Span) -> String {
        span.to_string()
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn spans_are_parsed() {
        let rows = [
            ("15s", 15_000),
            ("200ms", 200),
            ("1.5s", 1_500),
            ("2m", 120_000),
            ("0s", 0),
        ];

        for (text, ms) in rows {
            assert_eq!(text.parse(), Ok(Span::from_ms(ms)), "{text}");
        }
        for text in ["", "5", "s", "-1s", "5 parsecs", "1e99h"] {
            assert!(text.parse::<Span>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn spans_round_trip(ns in 0u64..1_000_000_000_000) {
            let span = Span(Duration::from_nanos(ns));
            prop_assert_eq!(span.to_string().parse(), Ok(span));
        }

        #[test]
        fn arbitrary_text_never_panics(text in ".{0,20}") {
            let _ = text.parse::<Span>();
        }
    }
}

//! The wall clock, for timestamps in output and in the journal; it is never used to measure durations.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last millisecond of the year 9999.
const MAX_RFC3339_MS: u64 = 253_402_300_799_999;

/// Milliseconds since 1970.
#[expect(
    clippy::disallowed_methods,
    reason = "this is the one reader of the wall clock"
)]
pub(crate) fn wall_ms() -> u64 {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// The present time, as in `2026-11-21T18:55:40.123Z`.
pub(crate) fn now() -> String {
    rfc3339(wall_ms())
}

/// Formats a time in UTC with milliseconds.
pub(crate) fn rfc3339(ms: u64) -> String {
    // Producers choose record timestamps, and `humantime` fails beyond the year 9999.
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(MAX_RFC3339_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Parses a UTC timestamp, with or without fractional seconds, into milliseconds since 1970.
pub(crate) fn parse_rfc3339(text: &str) -> Option<u64> {
    let time = humantime::parse_rfc3339(text).ok()?;
    u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        for ms in [0, 951_782_400_000, 1_795_287_340_123, 4_102_444_799_999] {
            assert_eq!(parse_rfc3339(&rfc3339(ms)), Some(ms));
        }
        assert_eq!(parse_rfc3339("2000-02-29T00:00:00Z"), Some(951_782_400_000));
        assert_eq!(
            parse_rfc3339("2000-02-29T00:00:00.5Z"),
            Some(951_782_400_500)
        );

        for text in [
            "2000-02-29",
            "2000-02-29T00:00:00",
            "x-02-29T00:00:00Z",
            "2000-02-29T24:00:00Z",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }

    #[test]
    fn known_timestamps_are_formatted() {
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(rfc3339(1_795_287_340_123), "2026-11-21T18:55:40.123Z");
    }
}

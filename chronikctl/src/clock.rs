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

/// Parses a timestamp that ends in `Z` or in a zone offset, with or without fractional seconds, into milliseconds since
/// 1970.
pub(crate) fn parse_rfc3339(text: &str) -> Option<u64> {
    let (local, zone) = text.split_at(text.rfind(['Z', '+', '-'])?);
    // `humantime` knows only UTC, and overlooks some of what follows a fraction.
    if local.contains(['Z', '+']) {
        return None;
    }
    let time = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
    let local_ms = u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    local_ms.checked_add_signed(-parse_zone_minutes(zone)? * 60_000)
}

/// Returns how far `Z`, `+02:00`, `-0330` or `+02` is ahead of UTC.
fn parse_zone_minutes(zone: &str) -> Option<i64> {
    let (sign, digits) = match zone.split_at_checked(1)? {
        ("Z", "") => return Some(0),
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };

    let (hours, rest) = digits.split_at_checked(2)?;
    let hours: i64 = hours.parse().ok()?;
    let minutes: i64 = match rest.strip_prefix(':').unwrap_or(rest) {
        _ if rest.is_empty() => 0,
        minutes if minutes.len() == 2 => minutes.parse().ok()?,
        _ => return None,
    };
    if hours > 23 || minutes > 59 {
        return None;
    }
    Some(sign * (hours * 60 + minutes))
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
    fn a_time_may_have_a_zone_offset() {
        for text in [
            "2000-02-29T02:00:00+02:00",
            "2000-02-28T20:30:00.000-0330",
            "2000-02-29T09:00:00+09",
        ] {
            assert_eq!(parse_rfc3339(text), Some(951_782_400_000), "{text}");
        }
        for zone in [
            "+2",
            "+24:00",
            "+02:60",
            "+02:",
            "+02:0",
            "Z+02",
            ".5+02:00Z",
            "+-2:00",
        ] {
            assert_eq!(
                parse_rfc3339(&format!("2000-02-29T00:00:00{zone}")),
                None,
                "{zone}"
            );
        }
        assert_eq!(parse_rfc3339("1970-01-01T00:00:00+01:00"), None);
    }

    proptest::proptest! {
        #[test]
        fn no_zone_panics(zone in "[-+Z0-9:.é]{0,9}") {
            _ = parse_rfc3339(&format!("2000-02-29T00:00:00{zone}"));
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

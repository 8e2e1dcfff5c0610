//! Parses the value of a setting: people write `1d` and `10GiB`, and the cluster takes plain numbers.

use crate::args::{duration, size};
use crate::output::{UNLIMITED, unlimited_value};

/// Converts a value as typed to the number that the cluster takes. Kafka's names end in their unit; the values of other
/// settings are left to the cluster to validate.
pub(crate) fn plain_value(name: &str, value: &str) -> Result<String, String> {
    if value.starts_with('+') {
        return Err(format!(
            "{name}: {value:?} is relative; give the new value itself"
        ));
    }

    let (number, expected) = match name.rsplit_once('.') {
        Some((_, "ms")) => (
            whole_ms(value),
            "a duration; try 30s, 12h, 7d or a number of milliseconds",
        ),
        Some((_, "bytes")) => (
            size(value),
            "a size; try 512MiB, 10GiB or a number of bytes",
        ),
        _ => return Ok(value.to_owned()),
    };

    let number = match value {
        UNLIMITED => Some(unlimited_value(name)),
        _ => value.parse().ok().or_else(|| i64::try_from(number?).ok()),
    };
    let number = number.ok_or_else(|| format!("{name}: {value:?} is not {expected}"))?;
    Ok(number.to_string())
}

fn whole_ms(text: &str) -> Option<u64> {
    let time = duration(text).ok()?;
    let ms = u64::try_from(time.as_millis()).ok()?;
    if time.subsec_nanos().is_multiple_of(1_000_000) {
        Some(ms)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::output::readable_value;

    #[test]
    fn units_are_converted_in_both_directions() {
        for (name, typed, plain) in [
            ("retention.ms", "1d", "86400000"),
            ("retention.ms", "16m40s", "1000000"),
            ("retention.ms", "unlimited", "-1"),
            ("retention.bytes", "10GiB", "10737418240"),
            ("retention.bytes", "10GB", "10000000000"),
            ("local.retention.ms", "-2", "-2"),
            ("max.compaction.lag.ms", "unlimited", "9223372036854775807"),
            ("max.message.bytes", "1048588", "1048588"),
            ("segment.jitter.ms", "0", "0"),
            ("min.insync.replicas", "2", "2"),
            ("cleanup.policy", "compact", "compact"),
        ] {
            assert_eq!(plain_value(name, typed).as_deref(), Ok(plain));
            assert_eq!(readable_value(name, plain), typed);
        }
    }

    #[test]
    fn a_wrong_unit_is_rejected() {
        for value in ["", "soon", "1GiB", "500us", "-1d", "9223372036854775808ms"] {
            let error = plain_value("retention.ms", value).unwrap_err();
            assert!(error.contains("is not a duration; try"), "{error}");
        }
        for value in ["", "1d", "10G", "10Gb", "-1GiB", "99999999999GiB"] {
            let error = plain_value("retention.bytes", value).unwrap_err();
            assert!(error.contains("is not a size; try"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn a_shown_value_can_be_typed_back(digits in -2..1_000_000_i64, unit in 0..4_u32, base in 1000..=1024_i64) {
            let plain = (digits * base.pow(unit)).to_string();
            for name in ["retention.ms", "retention.bytes", "segment.ms"] {
                prop_assert_eq!(plain_value(name, &readable_value(name, &plain)), Ok(plain.clone()));
            }
        }

        #[test]
        fn any_value_becomes_a_number_or_an_error(value in "[0-9]{0,22}[.]?[0-9]{0,3} ?(d|ms|y|GiB|B|\\PC{0,3})") {
            for name in ["retention.ms", "retention.bytes"] {
                if let Ok(plain) = plain_value(name, &value) {
                    prop_assert!(plain.parse::<i64>().is_ok());
                }
            }
        }
    }

    #[test]
    fn a_relative_value_is_refused() {
        assert!(plain_value("retention.ms", "+1000").is_err());
        assert!(plain_value("min.insync.replicas", "+1").is_err());
    }
}

//! Shows the value of a setting with a unit, such as `1d` or `10GiB`.

pub(crate) const UNLIMITED: &str = "unlimited";
const TIME_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];
const SIZE_UNITS: [(&str, u64); 8] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("kB", 1000),
];

/// Formats a value with a unit, without rounding, so that it can be typed back.
pub(crate) fn readable_value(name: &str, value: &str) -> String {
    match (name.rsplit_once('.'), value.parse::<i64>()) {
        (Some((_, "ms" | "bytes")), Ok(number)) if number == unlimited_value(name) => {
            UNLIMITED.to_owned()
        }
        (Some((_, "ms")), Ok(ms @ 1..)) => exact_duration(ms.unsigned_abs()),
        (Some((_, "bytes")), Ok(bytes @ 1..)) => exact_size(bytes.unsigned_abs()),
        _ => value.to_owned(),
    }
}

/// The number by which Kafka turns a limit off.
pub(crate) fn unlimited_value(name: &str) -> i64 {
    match name.trim_start_matches("log.").trim_start_matches("local.") {
        "retention.ms" | "retention.bytes" => -1,
        _ => i64::MAX,
    }
}

fn exact_duration(mut ms: u64) -> String {
    let mut text = String::new();
    for (unit, length) in TIME_UNITS {
        if ms >= length {
            text.push_str(&format!("{}{unit}", ms / length));
            ms %= length;
        }
    }
    text
}

/// Uses the largest unit that divides the size, or none.
fn exact_size(bytes: u64) -> String {
    let units = SIZE_UNITS.into_iter();
    let dividing = units.filter(|(_, length)| bytes.is_multiple_of(*length));
    match dividing.max_by_key(|(_, length)| *length) {
        Some((unit, length)) => format!("{}{unit}", bytes / length),
        None => bytes.to_string(),
    }
}

//! The units of charted values, and how a value is written in each.

use bytesize::ByteSize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Count,
    PerSecond,
    Bytes,
    BytesPerSecond,
    Milliseconds,
    Percent,
}

impl Unit {
    pub fn format(self, value: f64) -> String {
        match self {
            _ if value.is_nan() => "-".to_owned(),
            Unit::Count => abbreviate(value),
            Unit::PerSecond if value > 0.0 && value < 0.95 => format!("{:.1}/s", value.max(0.1)),
            Unit::PerSecond => format!("{}/s", abbreviate(value)),
            Unit::Bytes => bytes(value as u64),
            Unit::BytesPerSecond => format!("{}/s", bytes(value as u64)),
            Unit::Percent => format!("{value:.0} %"),
            Unit::Milliseconds if value >= 1000.0 => format!("{:.1} s", value / 1000.0),
            Unit::Milliseconds if value >= 10.0 => format!("{value:.0} ms"),
            Unit::Milliseconds if value >= 1.0 => format!("{value:.1} ms"),
            Unit::Milliseconds => format!("{value:.2} ms"),
        }
    }
}

/// `950`, `12.3k`, `4.5M`.
fn abbreviate(value: f64) -> String {
    match value.abs() {
        ..10_000.0 => format!("{value:.0}"),
        ..1e6 => format!("{:.1}k", value / 1e3),
        ..1e9 => format!("{:.1}M", value / 1e6),
        _ => format!("{:.1}G", value / 1e9),
    }
}

/// `1.4 GiB`, `120 KiB`, `7 B`.
pub fn bytes(bytes: u64) -> String {
    let size = ByteSize(bytes).display().iec();
    let text = size.to_string();
    // Three significant digits are enough, and keep table columns narrow.
    match text.find('.') {
        Some(3..) => format!("{size:.0}"),
        _ => text,
    }
}

//! Human-readable formatting of numbers. Machine-readable output keeps the plain numbers.

use bytesize::ByteSize;

/// `1.4 GiB`, `120 KiB`, `7 B`.
pub(crate) fn bytes(bytes: u64) -> String {
    let size = ByteSize(bytes).display().iec();
    let text = size.to_string();
    // Three significant digits are enough, and keep table columns narrow.
    match text.find('.') {
        Some(3..) => format!("{size:.0}"),
        _ => text,
    }
}

/// `12ms`, `3.4s`, `5m10s`, `2h03m`, `4d01h`.
pub(crate) fn duration_ms(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0 => format!("{ms}ms"),
        1..60 => format!("{seconds}.{}s", ms % 1000 / 100),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

/// `1 node`, `2 nodes`.
pub(crate) fn plural(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}

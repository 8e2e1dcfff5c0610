//! Formats numbers and durations for people, and escapes text for markup.

use std::time::Duration;

/// Escapes text for an element or a double-quoted attribute of HTML or XML. Control characters, such as those of
/// terminal colours, are dropped because XML cannot represent them.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\n' | '\t' => escaped.push(character),
            _ if character.is_control() => {}
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Formats a duration as a person would write it: `12s`, `1m 5s`, `350ms`.
pub fn format_duration(duration: Duration) -> String {
    let rounded = match duration.as_secs() {
        0 => Duration::from_millis(duration.subsec_millis().into()),
        seconds => Duration::from_secs(seconds),
    };
    humantime::format_duration(rounded).to_string()
}

/// Formats `1500000` as `1.5M`.
pub fn format_short(value: f64) -> String {
    let (scaled, unit) = match value.abs() {
        size if size >= 1e9 => (value / 1e9, "G"),
        size if size >= 1e6 => (value / 1e6, "M"),
        size if size >= 1e3 => (value / 1e3, "k"),
        _ => (value, ""),
    };
    let text = format!("{scaled:.2}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    format!("{text}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_escaped_and_control_characters_are_dropped() {
        assert_eq!(
            escape("\x1b<a b=\"&\">\n"),
            "&lt;a b=&quot;&amp;&quot;&gt;\n"
        );
    }

    #[test]
    fn numbers_and_durations_are_short() {
        assert_eq!(format_short(1_500_000.0), "1.5M");
        assert_eq!(format_short(0.25), "0.25");
        assert_eq!(format_duration(Duration::from_millis(65_400)), "1m 5s");
        assert_eq!(format_duration(Duration::from_micros(350_900)), "350ms");
    }
}

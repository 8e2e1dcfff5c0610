//! Human-readable formatting of numbers, lists and shell words. Machine-readable output keeps the plain numbers.

use std::fmt::Display;

/// Control characters that only lay out text.
pub(crate) const LAYOUT: &[char] = &['\n', '\t'];

/// Replaces control characters other than `kept`, and those that reorder text, with their JSON escapes.
pub(crate) fn escape(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if kept.contains(&character) => escaped.push(character),
            '\n' => escaped.push_str(r"\n"),
            '\r' => escaped.push_str(r"\r"),
            '\t' => escaped.push_str(r"\t"),
            '\0'..' ' | '\x7f'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => escaped.push(character),
        }
    }

    escaped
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

/// `node 3 is`, `nodes 1, 2 and 3 are`.
pub(crate) fn nodes_are(nodes: impl IntoIterator<Item = impl Display>) -> String {
    let nodes: Vec<String> = nodes.into_iter().map(|node| node.to_string()).collect();
    match nodes.as_slice() {
        [] => "no node is".to_owned(),
        [only] => format!("node {only} is"),
        [others @ .., last] => format!("nodes {} and {last} are", others.join(", ")),
    }
}

/// Quotes text as a single shell word.
pub(crate) fn quoted(text: &str) -> String {
    if !text.is_empty()
        && text
            .chars()
            .all(|letter| letter.is_alphanumeric() || "/._-:,=".contains(letter))
    {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Formats a name as the last argument of a suggested command, where it must not be taken for a flag.
pub(crate) fn operand(name: &str) -> String {
    let separator = if name.starts_with('-') { "-- " } else { "" };
    format!("{separator}{}", quoted(name))
}

/// `1,2,3`.
pub(crate) fn listed(nodes: &[impl Display]) -> String {
    let numbers: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    numbers.join(",")
}

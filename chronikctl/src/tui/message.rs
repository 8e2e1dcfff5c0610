//! A record as the message browser keeps and shows it: bounded in size, and without control characters.

use std::fmt::Write as _;

use chronik_tui::canvas::Piece;
use ratatui::text::Span;
use serde::de::IgnoredAny;

use crate::clock;
use crate::kafka::RecordRef;
use crate::output::{Tone, bytes, escape};
use crate::records::{Content, Decoded, encode_hex};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Message {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp_ms: i64,
    pub(crate) key: Option<Excerpt>,
    pub(crate) value: Option<Excerpt>,
    headers: Vec<(Excerpt, Option<Excerpt>)>,
    header_count: usize,
    decoded: Option<DecodedValue>,
    /// Why the key or the value could not be decoded.
    problem: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
struct DecodedValue {
    format: String,
    text: Excerpt,
}

/// The beginning of a key, value or header.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Excerpt {
    kept: Vec<u8>,
    /// The length of the whole.
    pub(crate) length: usize,
}

/// How a value is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ValueFormat {
    /// Decoded if it has a format, else JSON if it is JSON, else text if it is UTF-8, else hex.
    #[default]
    Detected,
    Text,
    Hex,
}

const MAX_VALUE_BYTES: usize = 64 << 10;
const MAX_FIELD_BYTES: usize = 1 << 10;
const MAX_HEADERS: usize = 32;
/// Deeper levels of JSON are not indented further.
const MAX_INDENT: usize = 16;

impl Message {
    pub(super) fn new(partition: i32, record: &RecordRef<'_>, decoded: &Decoded<'_>) -> Message {
        let field = |data: &[u8]| Excerpt::new(data, MAX_FIELD_BYTES);
        let headers = record.fields.headers().take(MAX_HEADERS);
        let decoded_value = decoded.value.as_ref().and_then(|value| {
            let format = match value.content {
                Content::Hex => "hex",
                _ => value.format()?,
            };
            Some(DecodedValue {
                format: format.to_owned(),
                text: Excerpt::new(value.text().as_bytes(), MAX_VALUE_BYTES),
            })
        });

        Message {
            partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: decoded.key.as_ref().map(|key| field(&key.searchable())),
            value: record
                .fields
                .value
                .map(|data| Excerpt::new(data, MAX_VALUE_BYTES)),
            headers: headers
                .map(|(name, value)| (field(name), value.map(field)))
                .collect(),
            header_count: record.fields.headers().count(),
            decoded: decoded_value,
            problem: decoded.problem(),
        }
    }

    pub(super) fn shown_value(&self) -> Option<&Excerpt> {
        match &self.decoded {
            Some(decoded) => Some(&decoded.text),
            None => self.value.as_ref(),
        }
    }

    /// The bytes that it holds in memory, roughly.
    pub(super) fn footprint(&self) -> usize {
        let headers = self
            .headers
            .iter()
            .flat_map(|(name, value)| [Some(name), value.as_ref()]);
        let excerpts = headers
            .chain([self.key.as_ref(), self.value.as_ref()])
            .chain([self.decoded.as_ref().map(|decoded| &decoded.text)])
            .flatten();
        excerpts
            .map(|excerpt| size_of::<Excerpt>() + excerpt.kept.len())
            .sum()
    }

    pub(super) fn id(&self) -> String {
        format!("{} {}", self.partition, self.offset)
    }

    pub(crate) fn title(&self) -> String {
        format!("Partition {}, offset {}", self.partition, self.offset)
    }

    /// `2026-11-21 18:55:40.123`, in UTC.
    fn time(&self) -> String {
        match u64::try_from(self.timestamp_ms) {
            Ok(ms) => clock::rfc3339(ms).replace('T', " ").replace('Z', ""),
            Err(_) => "-".to_owned(),
        }
    }

    /// `18:55:40`, or `11-21 18:55:40` if that was not today.
    pub(super) fn short_time(&self, today: &str) -> String {
        let time = self.time();
        let omitted = if time.starts_with(today) {
            "2026-11-21 "
        } else {
            "2026-"
        };
        let shown = time.get(omitted.len().."2026-11-21 18:55:40".len());
        shown.unwrap_or(&time).to_owned()
    }

    /// Returns the key, the headers and the value as lines of at most `width` columns; of the value, only
    /// what can fill `height` lines is formatted.
    pub(crate) fn lines(
        &self,
        format: ValueFormat,
        width: usize,
        height: usize,
    ) -> Vec<Vec<Piece>> {
        let whole = |field: Option<&Excerpt>| {
            field.map_or("(null)".to_owned(), |field| field.preview(MAX_FIELD_BYTES))
        };
        let mut lines = vec![
            (Tone::Dim, format!("time    {} UTC", self.time())),
            (
                Tone::Strong,
                format!("key     {}", whole(self.key.as_ref())),
            ),
        ];

        for (name, value) in &self.headers {
            lines.push((
                Tone::Plain,
                format!("header  {} = {}", whole(Some(name)), whole(value.as_ref())),
            ));
        }

        if self.header_count > self.headers.len() {
            lines.push((
                Tone::Dim,
                format!("header  … {} more", self.header_count - self.headers.len()),
            ));
        }

        if let Some(problem) = &self.problem {
            lines.push((Tone::Bad, format!("error   {}", escape(problem, &[]))));
        }

        let mut value_lines = Vec::new();
        match &self.value {
            None => lines.push((Tone::Warn, "value   (null): a tombstone".to_owned())),
            Some(value) => {
                let decoded = match format {
                    ValueFormat::Detected => self.decoded.as_ref(),
                    ValueFormat::Text | ValueFormat::Hex => None,
                };
                let shown = decoded.map_or(value, |decoded| &decoded.text);
                let (name, body) = shown.format(
                    format,
                    width,
                    width.saturating_mul(height).saturating_mul(4),
                );
                let name = decoded.map_or(name, |decoded| decoded.format.as_str());
                let mut title = format!("value   {name}, {}", bytes(value.length as u64));
                if shown.is_cut() {
                    _ = write!(
                        title,
                        "; the first {} are shown",
                        bytes(shown.kept.len() as u64)
                    );
                }
                lines.push((Tone::Accent, title));
                value_lines = body;
            }
        }

        lines
            .into_iter()
            .map(|line| vec![line])
            .chain(value_lines)
            .flat_map(|line| split_at_width(&line, width))
            .collect()
    }
}

impl Excerpt {
    fn new(data: &[u8], limit: usize) -> Excerpt {
        Excerpt {
            kept: data[..data.len().min(limit)].to_vec(),
            length: data.len(),
        }
    }

    fn is_cut(&self) -> bool {
        self.kept.len() < self.length
    }

    /// Returns the first `limit` bytes on one line: as text, or else in hex.
    pub(super) fn preview(&self, limit: usize) -> String {
        let data = &self.kept[..self.kept.len().min(limit)];
        let is_cut = data.len() < self.length;
        let more = if is_cut { "…" } else { "" };
        match as_text(data, is_cut) {
            Some(text) => format!("{}{more}", escape(text, &[])),
            None => format!("0x{}{more}", encode_hex(data)),
        }
    }

    fn format(
        &self,
        format: ValueFormat,
        width: usize,
        limit: usize,
    ) -> (&'static str, Vec<Vec<Piece>>) {
        let shown = &self.kept[..self.kept.len().min(limit)];
        match (format, as_text(&self.kept, self.is_cut())) {
            (ValueFormat::Detected, Some(text)) if is_json(text, self.is_cut()) => {
                let json = indent_json(&text[..text.floor_char_boundary(limit)]);
                let lines = json.split('\n').map(|line| colour_json(&escape(line, &[])));
                ("JSON", lines.collect())
            }
            (ValueFormat::Hex, _) | (ValueFormat::Detected, None) => {
                let dump = dump_hex(shown, width).into_iter();
                ("hex", dump.map(|line| vec![(Tone::Plain, line)]).collect())
            }
            _ => {
                let text = String::from_utf8_lossy(shown);
                let lines = text
                    .split('\n')
                    .map(|line| vec![(Tone::Plain, escape(line, &[]))]);
                ("text", lines.collect())
            }
        }
    }
}

impl ValueFormat {
    pub(super) fn next(self) -> ValueFormat {
        match self {
            ValueFormat::Detected => ValueFormat::Hex,
            ValueFormat::Hex => ValueFormat::Text,
            ValueFormat::Text => ValueFormat::Detected,
        }
    }
}

/// Returns the data as text unless it is binary; a cut may have split its last character.
fn as_text(data: &[u8], is_cut: bool) -> Option<&str> {
    let text = match str::from_utf8(data) {
        Ok(text) => text,
        Err(error) if is_cut && error.error_len().is_none() => {
            str::from_utf8(&data[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    // Integers and Avro records are often valid UTF-8 by accident.
    if text.contains('\0') {
        None
    } else {
        Some(text)
    }
}

/// Colours the beginning of a value if it is JSON. It may end with an ellipsis and with padding.
pub(crate) fn colour_preview(preview: &str) -> Vec<Piece> {
    if is_json(preview.trim_end_matches([' ', '…']), true) {
        colour_json(preview)
    } else {
        vec![(Tone::Plain, preview.to_owned())]
    }
}

/// Splits one line of JSON into names, strings, literals and punctuation. The line may end within a token.
fn colour_json(line: &str) -> Vec<Piece> {
    const PUNCTUATION: [char; 7] = ['{', '}', '[', ']', ':', ',', ' '];

    let mut pieces = Vec::new();
    let mut rest = line;
    while !rest.is_empty() {
        let (mut tone, length) = if rest.starts_with('"') {
            (Tone::Plain, find_string_end(rest))
        } else if rest.starts_with(PUNCTUATION) {
            (Tone::Dim, rest.find(|sign| !PUNCTUATION.contains(&sign)))
        } else {
            (Tone::Literal, rest.find(PUNCTUATION))
        };

        let (token, after) = rest.split_at(length.unwrap_or(rest.len()));
        if tone == Tone::Plain && after.trim_start().starts_with(':') {
            tone = Tone::Accent;
        }
        pieces.push((tone, token.to_owned()));
        rest = after;
    }
    pieces
}

/// Returns the position after the quote that closes the string at the start of the text.
fn find_string_end(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return Some(at + 1);
        }
        is_escaped = !is_escaped && byte == b'\\';
    }
    None
}

fn is_json(text: &str, is_cut: bool) -> bool {
    text.trim_start().starts_with(['{', '['])
        && serde_json::from_str::<IgnoredAny>(text)
            .map_or_else(|error| is_cut && error.is_eof(), |_| true)
}

/// Indents JSON without parsing it, which keeps the order of keys and the digits of numbers, and works on a prefix.
fn indent_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len() * 2);
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut previous = ' ';
    for sign in json.chars() {
        if is_in_string {
            is_in_string = is_escaped || sign != '"';
            is_escaped = !is_escaped && sign == '\\';
            text.push(sign);
            continue;
        }
        if sign.is_whitespace() {
            continue;
        }

        let has_opened = matches!(previous, '{' | '[');
        let is_closing = matches!(sign, '}' | ']');
        depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(is_closing));

        // An empty object or array stays on one line.
        if has_opened != is_closing || previous == ',' {
            text.push('\n');
            text.push_str(&"  ".repeat(depth.min(MAX_INDENT)));
        } else if previous == ':' {
            text.push(' ');
        }

        text.push(sign);
        (is_in_string, previous) = (sign == '"', sign);
    }

    text
}

fn dump_hex(data: &[u8], width: usize) -> Vec<String> {
    let per_line = if width >= 72 { 16 } else { 8 };
    let line = |(number, chunk): (usize, &[u8])| {
        let mut line = format!("{:05x} ", number * per_line);
        chunk
            .iter()
            .for_each(|byte| _ = write!(line, " {byte:02x}"));
        line.push_str(&" ".repeat(2 + 3 * (per_line - chunk.len())));
        line.extend(chunk.iter().map(|byte| match byte {
            b' '..=b'~' => char::from(*byte),
            _ => '.',
        }));
        line
    };
    data.chunks(per_line).enumerate().map(line).collect()
}

fn split_at_width(line: &[Piece], width: usize) -> Vec<Vec<Piece>> {
    let mut rows = Vec::new();
    let mut row = Vec::new();
    let mut used = 0;
    for (tone, text) in line {
        let mut part = String::new();
        for sign in text.chars() {
            let columns = if sign.is_ascii() {
                1
            } else {
                Span::raw(&*sign.encode_utf8(&mut [0; 4])).width()
            };
            if used + columns > width && used > 0 {
                row.push((*tone, std::mem::take(&mut part)));
                rows.push(std::mem::take(&mut row));
                used = 0;
            }
            part.push(sign);
            used += columns;
        }
        row.push((*tone, part));
    }

    rows.push(row);
    rows
}

#[cfg(test)]
impl Message {
    pub(super) fn sample(offset: i64, key: &[u8], value: &[u8]) -> Message {
        Message {
            offset,
            timestamp_ms: 1_795_287_340_000,
            key: Some(Excerpt::new(key, MAX_FIELD_BYTES)),
            value: Some(Excerpt::new(value, MAX_VALUE_BYTES)),
            headers: vec![(Excerpt::new(b"trace", 9), Some(Excerpt::new(key, 9)))],
            header_count: 1,
            ..Message::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn show(value: &[u8], format: ValueFormat) -> Vec<String> {
        let lines = Message::sample(0, b"k", value).lines(format, 76, 100);
        lines.into_iter().skip(3).map(join).collect()
    }

    fn join(line: Vec<Piece>) -> String {
        line.into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn json_is_coloured_also_where_it_is_cut_and_text_is_not() {
        let expected = [
            (Tone::Dim, "{"),
            (Tone::Accent, r#""a\":""#),
            (Tone::Dim, ":["),
            (Tone::Literal, "1.5"),
            (Tone::Dim, ","),
            (Tone::Plain, r#""té… "#),
        ];
        assert_eq!(
            colour_preview(r#"{"a\":":[1.5,"té… "#),
            expected.map(|(tone, text)| (tone, text.to_owned()))
        );
        assert_eq!(colour_preview("[INFO] 1").len(), 1);
    }

    #[test]
    fn json_is_indented_with_its_order_and_digits() {
        let json = br#"{"z":123456789012345678901234567890, "a":[{},"x,\":{"]}"#;
        let expected = [
            "value   JSON, 55 B",
            "{",
            r#"  "z": 123456789012345678901234567890,"#,
            r#"  "a": ["#,
            "    {},",
            r#"    "x,\":{""#,
            "  ]",
            "}",
        ];
        assert_eq!(show(json, ValueFormat::Detected), expected);
        assert_eq!(
            show(b"{oops", ValueFormat::Detected),
            ["value   text, 5 B", "{oops"]
        );
    }

    #[test]
    fn binary_values_are_shown_in_hex() {
        let lines = show(b"\x00\xffAB", ValueFormat::Detected);
        assert_eq!(lines[0], "value   hex, 4 B");
        assert!(lines[1].starts_with("00000  00 ff 41 42 ") && lines[1].ends_with(" ..AB"));
    }

    #[test]
    fn a_huge_value_is_cut_and_still_recognized() {
        let json = format!(r#"{{"blob":"{}"}}"#, "é".repeat(5 << 20));
        assert!(Message::sample(0, b"k", json.as_bytes()).footprint() < 2 * MAX_VALUE_BYTES);
        let lines = show(json.as_bytes(), ValueFormat::Detected);
        assert_eq!(
            lines[0],
            "value   JSON, 10.0 MiB; the first 64.0 KiB are shown"
        );
    }

    proptest! {
        #[test]
        fn no_control_character_is_shown(
            data in prop_oneof![
                prop::collection::vec(any::<u8>(), 0..200),
                "[\\[\\]{}\",:\\\\a\x1b\x07\r\n\u{9b}\u{202e}語 ]{0,60}".prop_map(String::into_bytes),
            ],
            width in 1_usize..100,
        ) {
            let message = Message::sample(0, &data, &data);
            let formats = [ValueFormat::Detected, ValueFormat::Text, ValueFormat::Hex];
            let lines = formats.into_iter().flat_map(|format| message.lines(format, width, 9));
            let preview = Excerpt::new(&data, 50).preview(20);
            for line in lines.map(join).chain([preview]) {
                prop_assert!(!line.contains(|sign: char| sign.is_control() || sign == '\u{202e}'), "{line:?}");
            }
            let text = String::from_utf8_lossy(&data).into_owned();
            indent_json(&text);
            prop_assert_eq!(join(colour_json(&text)), text);
        }
    }
}

//! Formats consumed records, so that their control characters do not reach a terminal.

use std::io::{self, IsTerminal};

use bytes::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::clock;
use crate::exit::Failure;
use crate::kafka::FetchedRecord;
use crate::output::{Format, LAYOUT, escape};
use crate::records::{Content, Datum, Decoded, Field, encode_hex, readable};

/// One record in JSON, as `produce --json` reads it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Record<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: String,
    timestamp_ms: i64,
    key: Option<Payload<'a>>,
    /// Null in a tombstone.
    value: Option<Payload<'a>>,
    /// Pairs of name and value, in order; a name may occur more than once.
    headers: Vec<(String, Option<Field>)>,
    /// The format from which the key was decoded, if it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_format: Option<&'a str>,
    /// The format from which the value was decoded, if it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_format: Option<&'a str>,
    /// Why the key could not be decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_error: Option<&'a str>,
    /// Why the value could not be decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_error: Option<&'a str>,
}

/// The bytes of a key or value, or any JSON if it was decoded.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Payload<'a> {
    Raw(Field),
    Decoded(#[schemars(with = "serde_json::Value")] &'a RawValue),
}

fn to_payload<'a>(datum: &'a Datum<'_>) -> Payload<'a> {
    match &datum.content {
        Content::Raw => Payload::Raw(Field::of(datum.bytes)),
        Content::Hex | Content::Failed(_) => Payload::Raw(Field::Binary {
            hex: encode_hex(datum.bytes),
        }),
        Content::Json { json, .. } => {
            Payload::Decoded(serde_json::from_str(json).expect("the decoder writes JSON"))
        }
    }
}

/// The argument of `--format`.
#[derive(Clone, Debug)]
pub(super) struct Template(Vec<Part>);

#[derive(Clone, Copy, Debug)]
enum Part {
    Literal(char),
    Topic,
    Partition,
    Offset,
    Key,
    Value,
    Headers,
    Time,
    EpochMs,
    KeySize,
    ValueSize,
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Template, String> {
        let mut parts = Vec::new();
        let mut characters = text.chars();
        while let Some(first) = characters.next() {
            if !matches!(first, '%' | '\\') {
                parts.push(Part::Literal(first));
                continue;
            }

            // rpk's modifiers, as in `%h{%k=%v}`, would otherwise be printed as text.
            let mut ahead = characters.clone();
            if first == '%' && ahead.next() != Some('%') && ahead.next() == Some('{') {
                return Err(
                    r"directives take no {...}; %h prints the headers as NAME=VALUE pairs, and \{ prints a brace".to_owned(),
                );
            }

            parts.push(match (first, characters.next()) {
                ('%', Some('t')) => Part::Topic,
                ('%', Some('p')) => Part::Partition,
                ('%', Some('o')) => Part::Offset,
                ('%', Some('k')) => Part::Key,
                // rpk's letter and kcat's.
                ('%', Some('v' | 's')) => Part::Value,
                ('%', Some('h')) => Part::Headers,
                ('%', Some('d')) => Part::Time,
                ('%', Some('T')) => Part::EpochMs,
                ('%', Some('K')) => Part::KeySize,
                ('%', Some('V' | 'S')) => Part::ValueSize,
                ('\\', Some('n')) => Part::Literal('\n'),
                ('\\', Some('t')) => Part::Literal('\t'),
                ('\\', Some(brace @ ('{' | '}'))) => Part::Literal(brace),
                (_, Some(second)) if second == first => Part::Literal(first),
                (_, second) => {
                    let found: String = [first].into_iter().chain(second).collect();
                    return Err(format!(
                        r"{found} is unknown; use %t %p %o %k %v %h %d %T %K %V %% \n \t \\"
                    ));
                }
            });
        }

        if parts.iter().all(|part| matches!(part, Part::Literal(_))) {
            return Err(
                r"it prints no part of a record; try '%k %v\n', or -o jsonl for JSON".to_owned(),
            );
        }
        Ok(Template(parts))
    }

    fn fill(
        &self,
        topic: &str,
        partition: i32,
        record: &FetchedRecord,
        decoded: &Decoded<'_>,
        is_terminal: bool,
    ) -> Vec<u8> {
        let data = |bytes: Option<&[u8]>| match (bytes.unwrap_or_default(), is_terminal) {
            (bytes, true) => escape(&readable(bytes), LAYOUT).into_bytes(),
            (bytes, false) => bytes.to_vec(),
        };
        let show = |datum: &Option<Datum<'_>>| match datum {
            None => Vec::new(),
            Some(Datum {
                bytes,
                content: Content::Raw,
            }) => data(Some(*bytes)),
            Some(datum) => data(Some(datum.text().as_bytes())),
        };
        let size = |field: &Option<Bytes>| match field {
            Some(bytes) => bytes.len().to_string(),
            None => "-1".to_owned(),
        };
        let header = |(name, value): &(String, Option<Bytes>)| {
            [data(Some(name.as_bytes())), data(value.as_deref())].join(&b'=')
        };
        let fill_part = |part: &Part| match part {
            Part::Literal(character) => character.to_string().into_bytes(),
            Part::Topic => topic.into(),
            Part::Partition => partition.to_string().into(),
            Part::Offset => record.offset.to_string().into(),
            Part::Key => show(&decoded.key),
            Part::Value => show(&decoded.value),
            Part::Headers => record
                .headers
                .iter()
                .map(header)
                .collect::<Vec<_>>()
                .join(&b','),
            Part::Time => format_time(record).into(),
            Part::EpochMs => record.timestamp_ms.to_string().into(),
            Part::KeySize => size(&record.key).into(),
            Part::ValueSize => size(&record.value).into(),
        };
        self.0.iter().map(fill_part).collect::<Vec<_>>().concat()
    }
}

pub(super) enum Renderer {
    Value,
    /// Partition, offset, time, key, headers and value.
    Wide,
    /// Partition, offset, time, key and value.
    Tsv,
    Json,
    Template {
        template: Template,
        is_terminal: bool,
    },
}

impl Renderer {
    pub(super) fn new(format: Format, template: Option<Template>) -> Result<Renderer, Failure> {
        Ok(match (template, format) {
            (Some(template), _) => Renderer::Template {
                template,
                is_terminal: io::stdout().is_terminal(),
            },
            (None, Format::Table) => Renderer::Value,
            (None, Format::Wide) => Renderer::Wide,
            (None, Format::Tsv) => Renderer::Tsv,
            (None, Format::Jsonl) => Renderer::Json,
            (None, Format::Json | Format::Yaml) => {
                let message = "records are a stream, which -o json and -o yaml cannot represent";
                return Err(Failure::usage(message).hint("-o jsonl"));
            }
        })
    }

    pub(super) fn render(
        &self,
        topic: &str,
        partition: i32,
        record: &FetchedRecord,
        decoded: &Decoded<'_>,
    ) -> Vec<u8> {
        let show = |datum: &Option<Datum<'_>>, kept: &[char]| match datum {
            Some(datum) => escape(&datum.text(), kept),
            None => "-".to_owned(),
        };
        let up_to_key = |separator: &str| {
            [
                partition.to_string(),
                record.offset.to_string(),
                format_time(record),
                show(&decoded.key, &[]),
            ]
            .join(separator)
        };

        let line = match self {
            Renderer::Template {
                template,
                is_terminal,
            } => {
                return template.fill(topic, partition, record, decoded, *is_terminal);
            }
            Renderer::Value => show(&decoded.value, LAYOUT),
            Renderer::Wide => {
                let pairs: Vec<String> = record
                    .headers
                    .iter()
                    .map(|(name, value)| {
                        let value = readable(value.as_deref().unwrap_or(b"-"));
                        escape(&format!("{name}={value}"), &[])
                    })
                    .collect();
                let headers = if pairs.is_empty() {
                    "-".to_owned()
                } else {
                    pairs.join(",")
                };
                [up_to_key("  "), headers, show(&decoded.value, &[])].join("  ")
            }
            Renderer::Tsv => [up_to_key("\t"), show(&decoded.value, &[])].join("\t"),
            Renderer::Json => {
                let field = |bytes: &Option<Bytes>| bytes.as_deref().map(Field::of);
                let headers = record.headers.iter();
                let row = Record {
                    topic,
                    partition,
                    offset: record.offset,
                    timestamp: format_time(record),
                    timestamp_ms: record.timestamp_ms,
                    key: decoded.key.as_ref().map(to_payload),
                    value: decoded.value.as_ref().map(to_payload),
                    key_format: decoded.key.as_ref().and_then(Datum::format),
                    value_format: decoded.value.as_ref().and_then(Datum::format),
                    key_error: decoded.key.as_ref().and_then(Datum::problem),
                    value_error: decoded.value.as_ref().and_then(Datum::problem),
                    headers: headers
                        .map(|(name, value)| (name.clone(), field(value)))
                        .collect(),
                };
                let row = serde_json::to_string(&row).expect("a record serializes to JSON");

                // serde_json escapes only the characters below a space.
                escape(&row, &[])
            }
        };
        (line + "\n").into_bytes()
    }
}

fn format_time(record: &FetchedRecord) -> String {
    clock::rfc3339(record.timestamp_ms.max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::records::RawRecord;

    fn fill_raw(template: &Template, record: &FetchedRecord, is_terminal: bool) -> Vec<u8> {
        template.fill(
            "a",
            1,
            record,
            &Decoded::raw(&RawRecord::from(record)),
            is_terminal,
        )
    }

    fn render_raw(renderer: &Renderer, record: &FetchedRecord) -> Vec<u8> {
        renderer.render("a", 1, record, &Decoded::raw(&RawRecord::from(record)))
    }

    fn record(data: &[u8]) -> FetchedRecord {
        let field = Some(Bytes::copy_from_slice(data));
        FetchedRecord {
            offset: 5,
            timestamp_ms: 7,
            key: field.clone(),
            value: field.clone(),
            headers: vec![(String::from_utf8_lossy(data).into_owned(), field)],
        }
    }

    #[test]
    fn a_template_is_exact_in_a_pipe_and_escaped_on_a_terminal() {
        let template = Template::parse(r"%t/%p@%o %T %V%% %v\n").unwrap();
        let fill = |is_terminal| fill_raw(&template, &record(b"\x1b[2J"), is_terminal);
        assert_eq!(fill(false), b"a/1@5 7 4% \x1b[2J\n");
        assert_eq!(fill(true), b"a/1@5 7 4% \\u001b[2J\n");
        for invalid in ["%", "%x", r"%v\q", "json"] {
            assert!(Template::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_brace_after_a_directive_must_be_escaped() {
        for modified in ["%h{%k=%v}", "%v{hex}", "%a{compression}"] {
            let error = Template::parse(modified).unwrap_err();
            assert!(error.contains("NAME=VALUE"), "{modified}: {error}");
        }
        let template = Template::parse(r"{%o\{%h}%%{").unwrap();
        assert_eq!(fill_raw(&template, &record(b"x"), false), b"{5{x=x}%{");
    }

    #[test]
    fn wide_output_has_the_headers_and_tsv_does_not() {
        let mut fetched = record(b"x");
        let wide = Renderer::Wide;
        let tsv = Renderer::Tsv;
        assert!(render_raw(&wide, &fetched).ends_with(b"Z  x  x=x  x\n"));
        assert!(render_raw(&tsv, &fetched).ends_with(b"Z\tx\tx\n"));
        fetched.headers.clear();
        assert!(render_raw(&wide, &fetched).ends_with(b"Z  x  -  x\n"));
    }

    proptest! {
        #[test]
        fn no_control_character_is_printed(text in "[\\x00-\\xff]{0,20}", bytes in any::<Vec<u8>>()) {
            let template = Template::parse("%k %v %h").unwrap();
            let on_terminal = Renderer::Template { template, is_terminal: true };
            for data in [text.as_bytes(), &bytes[..]] {
                for renderer in [&Renderer::Value, &Renderer::Wide, &Renderer::Tsv, &Renderer::Json, &on_terminal] {
                    let line = String::from_utf8(render_raw(renderer, &record(data))).unwrap();
                    prop_assert!(!line.replace(LAYOUT, "").contains(char::is_control));
                }
                let line = render_raw(&Renderer::Json, &record(data));
                let row: serde_json::Value = serde_json::from_slice(&line).unwrap();
                let value: Field = serde_json::from_value(row["value"].clone()).unwrap();
                prop_assert_eq!(value.into_bytes().unwrap(), data);
            }
        }

        #[test]
        fn no_template_panics(text in "[%\\\\a-zA-Zé{}]{0,12}") {
            if let Ok(template) = Template::parse(&text) {
                fill_raw(&template, &record(b"\xff"), true);
            }
        }
    }
}

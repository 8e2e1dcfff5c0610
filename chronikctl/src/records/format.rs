//! The formats of keys and values, as flags and contexts name them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{self, PathBuf};

use chronik_context::{Context, RegistryAccess};

use crate::exit::Failure;
use crate::pattern::Pattern;

const HEADING: &str = "Formats";
const CHOICES: &str =
    "auto, registry[:ID|SUBJECT][#TYPE], avro:FILE, proto:FILE#TYPE, json, text, hex, long or uuid";

// The flags of every command that reads or writes records.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct FormatArgs {
    /// The format of values: auto, registry[:ID|SUBJECT][#TYPE], avro:FILE, proto:FILE#TYPE, json, text, hex, long or uuid.
    /// The default is the context's, or auto, which decodes by the registry's schemas and produces bytes as they are
    #[arg(long, value_name = "FORMAT", value_parser = DataFormat::parse, help_heading = HEADING)]
    value_as: Option<DataFormat>,
    /// The format of keys, with the same choices
    #[arg(long, value_name = "FORMAT", value_parser = DataFormat::parse, help_heading = HEADING)]
    key_as: Option<DataFormat>,
    #[command(flatten)]
    registry: RegistryAccess,
}

impl FormatArgs {
    /// Returns the context with the flags in place of its own settings. Another registry does not get the credentials of
    /// the context's.
    pub(crate) fn apply_to(&self, context: &Context) -> Context {
        let for_all_topics =
            |format: &DataFormat| BTreeMap::from([("*".to_owned(), format.to_string())]);
        let mut context = context.clone();
        if let Some(format) = &self.key_as {
            context.key_as = for_all_topics(format);
        }
        if let Some(format) = &self.value_as {
            context.value_as = for_all_topics(format);
        }
        if self.registry.registry.is_some() {
            context.registry = self.registry.clone();
        }
        context
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Key,
    Value,
}

impl Side {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Side::Key => "key",
            Side::Value => "value",
        }
    }

    /// The header in which Confluent's serializers can name the schema.
    pub(crate) fn schema_header(self) -> &'static [u8] {
        match self {
            Side::Key => b"__key_schema_id",
            Side::Value => b"__value_schema_id",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DataFormat {
    Auto,
    Registry {
        /// An id or a subject.
        schema: Option<String>,
        message: Option<String>,
    },
    Avro(PathBuf),
    Proto {
        file: PathBuf,
        message: Option<String>,
    },
    Json,
    Text,
    Hex,
    Long,
    Uuid,
}

impl DataFormat {
    /// Paths become absolute, so that a context can store them.
    pub(crate) fn parse(text: &str) -> Result<DataFormat, String> {
        let absolute =
            |file: &str| path::absolute(file).map_err(|error| format!("{text}: {error}"));
        if let Some(file) = text.strip_prefix("avro:") {
            return Ok(DataFormat::Avro(absolute(file)?));
        }

        let (head, message) = match text.rsplit_once('#') {
            Some((head, message)) if !message.contains('/') => (head, Some(message.to_owned())),
            _ => (text, None),
        };
        let (name, argument) = head.split_once(':').unwrap_or((head, ""));
        match (name, argument) {
            ("registry", "") => {
                return Ok(DataFormat::Registry {
                    schema: None,
                    message,
                });
            }
            ("registry", schema) => {
                let schema = Some(schema.to_owned());
                return Ok(DataFormat::Registry { schema, message });
            }
            ("avro" | "proto" | "protobuf", "") => {
                return Err(format!(
                    "{name} needs a schema: use {name}:FILE, or the format registry with --registry URL"
                ));
            }
            ("proto" | "protobuf", file) => {
                let file = absolute(file)?;
                return Ok(DataFormat::Proto { file, message });
            }
            _ => {}
        }

        match text {
            "auto" => Ok(DataFormat::Auto),
            "json" => Ok(DataFormat::Json),
            "text" | "string" => Ok(DataFormat::Text),
            "hex" => Ok(DataFormat::Hex),
            "long" => Ok(DataFormat::Long),
            "uuid" => Ok(DataFormat::Uuid),
            _ => Err(format!("{text:?} is not a format; use {CHOICES}")),
        }
    }

    /// Returns the format of the most specific pattern that matches the topic.
    pub(super) fn of_topic(
        context: &Context,
        topic: &str,
        side: Side,
    ) -> Result<DataFormat, Failure> {
        let formats = match side {
            Side::Key => &context.key_as,
            Side::Value => &context.value_as,
        };
        let invalid = |pattern: &str, problem: String| {
            let key = format!("contexts.{}.{}_as.{pattern:?}", context.name, side.name());
            Failure::usage(format!("{key}: {problem}")).hint("chronikctl context show --explain")
        };

        let mut matching = Vec::new();
        for text in formats.keys() {
            let pattern = Pattern::parse(text).map_err(|problem| invalid(text, problem))?;
            if pattern.matches(topic) {
                matching.push(text.as_str());
            }
        }

        let chosen = matching
            .into_iter()
            .max_by_key(|pattern| (pattern.replace('*', "").len(), Reverse(pattern.len())));
        let Some(pattern) = chosen else {
            return Ok(DataFormat::Auto);
        };
        DataFormat::parse(&formats[pattern]).map_err(|problem| invalid(pattern, problem))
    }
}

impl fmt::Display for DataFormat {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = |separator: char, part: &Option<String>| match part {
            Some(part) => format!("{separator}{part}"),
            None => String::new(),
        };
        match self {
            DataFormat::Auto => formatter.write_str("auto"),
            DataFormat::Registry { schema, message } => {
                write!(
                    formatter,
                    "registry{}{}",
                    suffix(':', schema),
                    suffix('#', message)
                )
            }
            DataFormat::Avro(file) => write!(formatter, "avro:{}", file.display()),
            DataFormat::Proto { file, message } => {
                write!(
                    formatter,
                    "proto:{}{}",
                    file.display(),
                    suffix('#', message)
                )
            }
            DataFormat::Json => formatter.write_str("json"),
            DataFormat::Text => formatter.write_str("text"),
            DataFormat::Hex => formatter.write_str("hex"),
            DataFormat::Long => formatter.write_str("long"),
            DataFormat::Uuid => formatter.write_str("uuid"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_most_specific_pattern_wins() {
        let mut context = Context::named("test");
        for (pattern, format) in [("*", "hex"), ("shop.a*", "json"), ("shop.a", "long")] {
            context
                .value_as
                .insert(pattern.to_owned(), format.to_owned());
        }
        for (topic, expected) in [("shop-a", "hex"), ("shop.ab", "json"), ("shop.a", "long")] {
            let format = DataFormat::of_topic(&context, topic, Side::Value).unwrap();
            assert_eq!(format.to_string(), expected);
        }
    }

    proptest! {
        #[test]
        fn a_stored_format_is_read_back(text in "(registry|avro|proto|json)[:#/aé7]{0,6}") {
            if let Ok(format) = DataFormat::parse(&text) {
                prop_assert_eq!(DataFormat::parse(&format.to_string()), Ok(format));
            }
        }
    }
}

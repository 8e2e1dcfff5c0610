//! Forms: the input of an action, or where the message browser reads and what it shows.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use uuid::Uuid;

use super::action::Action;
use crate::cli::Cli;
use crate::records::OffsetSet;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Form {
    pub(crate) purpose: Purpose,
    /// One per field.
    pub(crate) values: Vec<String>,
    pub(crate) at: usize,
    /// Why the last submission was rejected.
    pub(crate) error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Throttle,
    /// With the flags that name the user and the client id.
    SetQuota(Vec<String>),
    CreateTopic,
    AlterTopic(String),
    AddPartitions(String),
    Seek(String),
    Resend {
        topic: String,
        topic_id: Uuid,
        records: OffsetSet,
    },
    Jump,
    Search,
}

const MAX_INPUT_BYTES: usize = 1024;

impl Form {
    /// Creates a form whose first fields have values; the last of these has the cursor.
    pub(super) fn new(purpose: Purpose, initial: &[&str]) -> Form {
        let mut form = Form {
            purpose,
            values: initial.iter().map(|value| (*value).to_owned()).collect(),
            at: initial.len().saturating_sub(1),
            error: None,
        };
        form.values.resize(form.fields().len(), String::new());
        form
    }

    pub(crate) fn title(&self) -> String {
        match &self.purpose {
            Purpose::Throttle => "throttle reassignments".to_owned(),
            Purpose::SetQuota(entity) => format!("set a quota for {}", entity.join(" ")),
            Purpose::CreateTopic => "create a topic".to_owned(),
            Purpose::AlterTopic(topic) => format!("change a setting of topic {topic}"),
            Purpose::AddPartitions(topic) => format!("add partitions to topic {topic}"),
            Purpose::Seek(group) => format!("seek consumer group {group}"),
            Purpose::Resend { topic, .. } => format!("resend the marked messages of {topic}"),
            Purpose::Jump => "jump to an offset or time".to_owned(),
            Purpose::Search => "filter messages".to_owned(),
        }
    }

    /// Returns the label and the help of each field.
    pub(crate) fn fields(&self) -> &'static [(&'static str, &'static str)] {
        const POSITION: &str = "start, end, an offset, 10m (ago), or 2026-11-21T18:55:40Z";
        match self.purpose {
            Purpose::Throttle => &[("rate", "such as 50MiB/s from each node, or none")],
            Purpose::SetQuota(_) => &[
                (
                    "produce",
                    "such as 10MiB/s to each node; none removes the limit",
                ),
                (
                    "fetch",
                    "such as 20MiB/s from each node; empty changes nothing",
                ),
                ("requests", "in percent of one thread of each node"),
            ],
            Purpose::CreateTopic => &[
                ("name", "letters, digits, and . _ -"),
                ("partitions", "empty for the cluster's default"),
                ("replicas", "empty for the cluster's default"),
                ("settings", "such as retention.ms=1d cleanup.policy=compact"),
            ],
            Purpose::AlterTopic(_) => &[
                ("setting", "such as retention.ms"),
                (
                    "value",
                    "such as 1d or 10GiB; empty resets it to the default",
                ),
            ],
            Purpose::AddPartitions(_) => &[("total", "the new number of partitions")],
            Purpose::Seek(_) => &[
                ("to", "start, end, an offset, +N, -N, 10m (ago), or a time"),
                ("topic", "empty for all topics of the group"),
                ("partition", "empty for all partitions"),
            ],
            Purpose::Resend { .. } => &[("to", "the topic that gets the copies")],
            Purpose::Jump => &[
                ("position", POSITION),
                ("partition", "empty for all partitions"),
            ],
            Purpose::Search => &[(
                "filter",
                "words in the key, value or headers; !word; or key=TEXT for an exact key",
            )],
        }
    }

    /// Returns the action that the input amounts to, if the form is for one.
    pub(crate) fn action(&self) -> Option<Action> {
        let value = |at: usize| self.values[at].trim();
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();

        // An empty field is an option that is not given. With `=`, a value cannot be taken for an option.
        let option = |name: &str, value: &str| match value {
            "" => Vec::new(),
            _ if value.starts_with('-') => vec![format!("{name}={value}")],
            _ => vec![name.to_owned(), value.to_owned()],
        };
        let (words, name) = match &self.purpose {
            Purpose::Throttle => {
                let rate = value(0).trim_start_matches('-').replace(' ', "");
                (words(&format!("rebalance throttle {rate}")), None)
            }
            Purpose::SetQuota(entity) => {
                let mut all = [words("quota set"), entity.clone()].concat();
                let keys = [
                    "producer_byte_rate",
                    "consumer_byte_rate",
                    "request_percentage",
                ];
                for (at, key) in keys.into_iter().enumerate() {
                    if !value(at).is_empty() {
                        all.push(format!("{key}={}", value(at)));
                    }
                }
                (all, None)
            }
            Purpose::CreateTopic => {
                let mut all = [
                    words("topic create"),
                    option("--partitions", value(1)),
                    option("--replicas", value(2)),
                ]
                .concat();
                all.extend(
                    value(3)
                        .split_whitespace()
                        .flat_map(|setting| option("--config", setting)),
                );
                (all, Some(value(0)).filter(|name| !name.is_empty()))
            }
            Purpose::AlterTopic(topic) => {
                let change = match value(1) {
                    "" => option("--reset", value(0)),
                    new => option("--set", &format!("{}={new}", value(0))),
                };
                (
                    [words("topic alter"), change].concat(),
                    Some(topic.as_str()),
                )
            }
            Purpose::AddPartitions(topic) => (
                [words("topic add-partitions"), option("--total", value(0))].concat(),
                Some(topic.as_str()),
            ),
            Purpose::Seek(group) => {
                let parts = [
                    words("group seek"),
                    option("--to", value(0)),
                    option("--topic", value(1)),
                    option("--partition", value(2)),
                ];
                (parts.concat(), Some(group.as_str()))
            }
            Purpose::Resend {
                topic,
                topic_id,
                records,
            } => {
                // Even an empty target is passed on: without that option, the command would print the records.
                let mut all = words(&format!(
                    "consume --records={records} --topic-id={topic_id}"
                ));
                all.push(format!("--resend-to={}", value(0)));
                (all, Some(topic.as_str()))
            }
            Purpose::Jump | Purpose::Search => return None,
        };

        Some(Action::Command {
            title: self.title(),
            words,
            name: name.map(str::to_owned),
        })
    }
}

/// Parses an action's command line; the error is clap's first paragraph.
pub(super) fn parse(arguments: Vec<String>) -> Result<Cli, String> {
    Cli::parse_words(arguments).map_err(|error| {
        let text = error.to_string();
        let first = text.split("\n\n").next().unwrap_or_default();
        let words = first.trim_start_matches("error:").split_whitespace();
        words.collect::<Vec<_>>().join(" ")
    })
}

/// Applies a key to a line of input.
pub(super) fn edit(text: &mut String, key: KeyEvent) {
    match (key.code, key.modifiers.contains(KeyModifiers::CONTROL)) {
        (KeyCode::Backspace, _) | (KeyCode::Char('h'), true) => _ = text.pop(),
        (KeyCode::Char('u'), true) => text.clear(),
        (KeyCode::Char(letter), false) if text.len() < MAX_INPUT_BYTES => text.push(letter),
        _ => {}
    }
}

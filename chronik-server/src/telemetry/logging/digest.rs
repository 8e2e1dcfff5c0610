//! A digest of logged warnings and errors: one entry per call site, with its count and last message.
//!
//! The number of call sites is fixed, so only the length of the messages needs a limit.

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_admin::LogCode;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber, callsite};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::clock;

/// Warnings and errors since the process began.
#[derive(Debug, Default)]
pub struct Digest {
    call_sites: Mutex<HashMap<callsite::Identifier, LogSummary>>,
}

/// Summary of the log lines from one call site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    pub level: Level,
    pub target: &'static str,
    /// The `code` field of the last line.
    pub code: Option<LogCode>,
    /// The message of the last line.
    pub message: String,
    /// The other fields of the last line.
    pub fields: String,
    pub count: u64,
    pub first_at_ms: u64,
    pub last_at_ms: u64,
}

/// Feeds a digest with every line.
pub(super) struct DigestLayer(pub(super) Arc<Digest>);

/// Maximum length of a stored text.
const MAX_TEXT_BYTES: usize = 512;

impl Digest {
    /// Returns the entries logged since `at_ms` (milliseconds since the Unix epoch), most recent first.
    pub fn since(&self, at_ms: u64) -> Vec<LogSummary> {
        let call_sites = self.call_sites();
        let recent = call_sites
            .values()
            .filter(|known| known.last_at_ms >= at_ms);
        let mut summaries: Vec<LogSummary> = recent.cloned().collect();
        summaries.sort_by(|first, second| {
            let age = second.last_at_ms.cmp(&first.last_at_ms);
            age.then_with(|| first.message.cmp(&second.message))
        });
        summaries
    }

    fn record(&self, event: &Event<'_>, now_ms: u64) {
        let mut text = EventText::default();
        event.record(&mut text);
        let metadata = event.metadata();
        let mut call_sites = self.call_sites();
        let known = call_sites.entry(metadata.callsite());
        let known = known.or_insert_with(|| LogSummary {
            level: *metadata.level(),
            target: metadata.target(),
            code: None,
            message: String::new(),
            fields: String::new(),
            count: 0,
            first_at_ms: now_ms,
            last_at_ms: now_ms,
        });
        known.code = text.code;
        known.message = truncate(text.message);
        known.fields = truncate(text.fields);
        known.count += 1;
        known.last_at_ms = now_ms;
    }

    fn call_sites(&self) -> MutexGuard<'_, HashMap<callsite::Identifier, LogSummary>> {
        self.call_sites
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Subscriber> Layer<S> for DigestLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        self.0.record(event, clock::wall_ms().unsigned_abs());
    }
}

/// The message and fields of an event, as text.
#[derive(Default)]
struct EventText {
    code: Option<LogCode>,
    message: String,
    fields: String,
}

impl Visit for EventText {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "code"
            && let Some(code) = LogCode::from_name(value)
        {
            self.code = Some(code);
        } else {
            self.record_debug(field, &value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name if self.fields.is_empty() => write!(self.fields, "{name}={value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

fn truncate(mut text: String) -> String {
    if text.len() > MAX_TEXT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use tracing::{error, info, warn};
    use tracing_subscriber::filter::LevelFilter;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn each_call_site_keeps_its_count_and_last_message() {
        let digest = Arc::new(Digest::default());
        let layer = DigestLayer(digest.clone()).with_filter(LevelFilter::WARN);
        let subscriber = tracing_subscriber::registry().with(layer);
        tracing::subscriber::with_default(subscriber, || {
            for node in 1..=3 {
                warn!(
                    code = LogCode::NodeSuspected.name(),
                    node, "node {node} is slow"
                );
            }
            info!("all is well");
            error!(error = %"no space", "{}", "long ".repeat(1000));
        });

        let summaries = digest.since(0);
        assert_eq!(summaries.len(), 2);
        let slow = summaries.iter().find(|known| known.level == Level::WARN);
        let slow = slow.unwrap();
        assert_eq!(
            (slow.count, slow.message.as_str(), slow.fields.as_str()),
            (3, "node 3 is slow", "node=3")
        );

        assert_eq!(slow.code, Some(LogCode::NodeSuspected));

        let long = summaries.iter().find(|known| known.level == Level::ERROR);
        let long = long.unwrap();
        assert!(long.message.len() < MAX_TEXT_BYTES + 8);
        assert_eq!(long.fields, "error=no space");
        assert_eq!(digest.since(u64::MAX), []);
    }
}

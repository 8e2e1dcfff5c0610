//! Logging to standard error: human-readable on a terminal, JSON otherwise.

mod digest;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::panic::{self, PanicHookInfo};
use std::sync::{Arc, Mutex, PoisonError};

use tracing::error;
use tracing_subscriber::filter::{FilterExt, LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use crate::config::{Log, LogFilter, LogFormat, ValueError};

pub use digest::{Digest, LogSummary};

/// The target of audit events. No log level silences it, since an operator may change the level at run time.
pub(crate) const AUDIT_TARGET: &str = "audit";

/// Starts logging, for the whole process and once. A panic becomes a log line like any other.
pub fn start(log: &Log, no_color: bool) -> LogControl {
    let is_terminal = io::stderr().is_terminal();
    let is_human = match log.format {
        LogFormat::Auto => is_terminal,
        LogFormat::Human => true,
        LogFormat::Json => false,
    };
    let lines = tracing_subscriber::fmt::layer().with_writer(io::stderr);
    let lines = if is_human {
        lines.with_ansi(is_terminal && !no_color).boxed()
    } else {
        lines.json().flatten_event(true).boxed()
    };
    let (filter, handle) = reload::Layer::new(log.level.targets());
    let filter = filter.or(Targets::new().with_target(AUDIT_TARGET, LevelFilter::INFO));
    let digest = Arc::new(Digest::default());
    let digest_layer = digest::DigestLayer(digest.clone()).with_filter(LevelFilter::WARN);
    tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .with(digest_layer)
        .init();
    panic::set_hook(Box::new(log_panic));

    LogControl {
        handle,
        level: Arc::new(Mutex::new(log.level.text().to_owned())),
        digest,
    }
}

/// Changes the log level at runtime, and gives access to the digest of warnings and errors.
#[derive(Clone)]
pub struct LogControl {
    handle: Handle<Targets, Registry>,
    level: Arc<Mutex<String>>,
    digest: Arc<Digest>,
}

impl LogControl {
    /// For tests: it changes nothing, because nothing logs.
    #[cfg(test)]
    pub(crate) fn silent() -> LogControl {
        let (_, handle) = reload::Layer::new(Targets::new());
        LogControl {
            handle,
            level: Arc::new(Mutex::new("info".to_owned())),
            digest: Arc::default(),
        }
    }

    /// Warnings and errors since the process began.
    pub fn digest(&self) -> &Digest {
        &self.digest
    }

    /// Returns the current log filter, as it was written.
    pub fn level(&self) -> String {
        let level = self.level.lock().unwrap_or_else(PoisonError::into_inner);
        level.clone()
    }

    /// Returns the current log filter.
    pub fn targets(&self) -> Targets {
        self.level().parse().unwrap_or_default()
    }

    /// Sets the severity of some targets, or removes it, and keeps the rest of the filter. The empty target is the root.
    pub fn set_targets(&self, changes: &[(String, Option<LevelFilter>)]) {
        let mut current = self.level.lock().unwrap_or_else(PoisonError::into_inner);
        let filter = change_targets(&current.parse().unwrap_or_default(), changes);
        *current = filter.to_string();
        _ = self.handle.reload(filter);
    }

    /// Validates a log filter.
    pub fn check(level: &str) -> Result<(), ValueError> {
        LogFilter::read(level).map(|_| ())
    }

    /// Sets the log filter and returns the previous one.
    pub fn set(&self, level: &str) -> Result<String, ValueError> {
        let filter = LogFilter::read(level)?;
        let mut current = self.level.lock().unwrap_or_else(PoisonError::into_inner);
        // An error means that the subscriber is gone because the process is exiting.
        _ = self.handle.reload(filter.targets());
        Ok(std::mem::replace(&mut *current, level.to_owned()))
    }
}

fn change_targets(filter: &Targets, changes: &[(String, Option<LevelFilter>)]) -> Targets {
    let mut levels: BTreeMap<&str, LevelFilter> = filter.iter().collect();
    let mut root = filter.default_level().unwrap_or(LevelFilter::OFF);
    for (target, level) in changes {
        match (target.as_str(), *level) {
            ("", level) => root = level.unwrap_or(root),
            (target, Some(level)) => _ = levels.insert(target, level),
            (target, None) => _ = levels.remove(target),
        }
    }
    Targets::new().with_default(root).with_targets(levels)
}

/// Formats an error with its chain of causes.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let message = panic.payload_as_str().unwrap_or("no message");
    let location = panic.location().map(ToString::to_string);
    let thread = std::thread::current().name().map(str::to_owned);
    let backtrace = Backtrace::capture();
    let backtrace = match backtrace.status() {
        BacktraceStatus::Captured => Some(backtrace.to_string()),
        _ => None,
    };
    error!(location, thread, backtrace, "panic: {message}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_some_targets_keeps_the_others() {
        let log = LogControl::silent();
        log.set("info,raft=warn,h2=off").unwrap();
        log.set_targets(&[
            (String::new(), Some(LevelFilter::ERROR)),
            ("chronik_wal".to_owned(), Some(LevelFilter::DEBUG)),
            ("h2".to_owned(), None),
        ]);
        assert!(LogControl::check(&log.level()).is_ok());
        let expected: Targets = "error,raft=warn,chronik_wal=debug".parse().unwrap();
        assert_eq!(log.targets(), expected);
    }
}

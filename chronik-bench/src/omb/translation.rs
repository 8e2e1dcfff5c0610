//! The options that stand for OMB's files, and the ways in which they differ from them.

use std::collections::BTreeSet;
use std::fmt::Display;

const CLIENTS_DIFFER: &str = "The numbers are similar to OpenMessaging's, not equal. OMB uses the Java client and times \
    end-to-end latency from the record's timestamp in milliseconds. This run uses librdkafka and times from the intended \
    send in microseconds, and its consumers neither join a group nor commit offsets.";

#[derive(Debug)]
pub(super) struct Translation {
    /// The long names of the options on the user's command line, which take precedence over the files.
    given: BTreeSet<String>,
    words: Vec<String>,
    differences: Vec<String>,
}

impl Translation {
    pub(super) fn new(given: BTreeSet<String>) -> Self {
        Self {
            given,
            words: Vec::new(),
            differences: vec![CLIENTS_DIFFER.to_owned()],
        }
    }

    pub(super) fn is_any_given(&self, options: &[&str]) -> bool {
        options.iter().any(|option| self.given.contains(*option))
    }

    /// Sets an option, unless the user has.
    pub(super) fn set(&mut self, option: &str, value: impl Display) {
        if !self.given.contains(option) {
            self.words.push(format!("--{option}={value}"));
        }
    }

    pub(super) fn set_flag(&mut self, option: &str) {
        if !self.given.contains(option) {
            self.words.push(format!("--{option}"));
        }
    }

    /// Adds an option that can be repeated. The user's come later on the command line, and so replace equal keys.
    pub(super) fn add_pair(&mut self, option: &str, key: &str, value: impl Display) {
        self.words.push(format!("{option}={key}={value}"));
    }

    pub(super) fn add_difference(&mut self, sentence: &str) {
        self.differences.push(sentence.to_owned());
    }

    pub(super) fn words(&self) -> &[String] {
        &self.words
    }

    pub(super) fn differences(&self) -> &[String] {
        &self.differences
    }
}

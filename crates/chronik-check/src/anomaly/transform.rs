//! The rules for a consume-transform-produce loop, which compare everything else with the output that is visible.
//!
//! - not-exactly-once: the transactions that took effect consumed an input offset twice, or skipped one.
//! - offsets-torn: a stable committed offset is not where the last of those transactions ended.
//! - compacted-state-wrong: the last value of a key is not that of the last of those transactions that wrote it.
//! - zombie-write: a transaction took effect although its producer was fenced before it requested the commit.
//!
//! They run at the end, because only the final read decides a commit whose outcome is unknown.

use crate::finding::{Anomaly, Finding, Findings};
use crate::history::{Name, Transform};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of steps that are remembered.
const MAX_STEPS: usize = 1 << 20;

/// The events of all loops, each with its line.
#[derive(Debug, Default)]
pub(crate) struct Transforms {
    steps: Vec<(u64, Step)>,
}

#[derive(Debug)]
pub(crate) enum Step {
    Begin(Transform),
    Fenced(u64),
    /// A fetch of an input's committed offset.
    Offset(Name, Option<u64>),
    State(Vec<(u64, u64)>),
}

/// What the transactions that took effect so far have left behind, each with the line on which its transaction began.
#[derive(Default)]
struct Expected<'a> {
    offsets: BTreeMap<&'a Name, (u64, u64)>,
    keys: BTreeMap<u64, (u64, u64)>,
    /// Inputs with a transaction whose outcome is not known; nothing after it can be judged.
    undecided: BTreeSet<&'a Name>,
}

impl Transforms {
    pub(crate) fn record(&mut self, line: u64, step: Step) {
        // The offsets of other consumers are not kept.
        let is_foreign = self.steps.is_empty() && matches!(step, Step::Offset(..));
        if !is_foreign && !self.is_full() {
            self.steps.push((line, step));
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.steps.len() >= MAX_STEPS
    }

    /// `took_effect` returns `None` for a transaction whose outcome is not known.
    pub(crate) fn check(&self, findings: &mut Findings, took_effect: impl Fn(u64) -> Option<bool>) {
        let mut expected = Expected::default();
        let inputs = self.steps.iter().filter_map(|(_, step)| match step {
            Step::Begin(transform) => Some(&transform.input),
            _ => None,
        });
        let inputs: BTreeSet<&Name> = inputs.collect();
        for (line, step) in &self.steps {
            match step {
                Step::Begin(transform) => match took_effect(transform.transaction) {
                    Some(true) => expected.apply(findings, transform, *line),
                    Some(false) => {}
                    None => _ = expected.undecided.insert(&transform.input),
                },
                Step::Fenced(transaction) if took_effect(*transaction) == Some(true) => {
                    let detail = format!(
                        "transaction {transaction} took effect, though its producer had been fenced"
                    );
                    findings.report(Finding::new(Anomaly::ZombieWrite, detail).lines([*line]));
                }
                Step::Offset(input, offset) if inputs.contains(input) => {
                    expected.check_offset(findings, input, *offset, *line);
                }
                Step::State(keys) => expected.check_state(findings, keys, *line),
                Step::Fenced(_) | Step::Offset(..) => {}
            }
        }
    }
}

impl<'a> Expected<'a> {
    fn apply(&mut self, findings: &mut Findings, transform: &'a Transform, line: u64) {
        let transaction = transform.transaction;
        let input = &transform.input;
        let start = transform.start;
        self.keys.insert(transform.key, (transaction, line));

        let (end, earlier) = self
            .offsets
            .insert(input, (transform.end, line))
            .unwrap_or_default();
        if start != end && !self.undecided.contains(input) {
            let detail = format!(
                "transaction {transaction} consumed from offset {start}, but the output before it covers the offsets below {end}"
            );
            let finding = Finding::new(Anomaly::NotExactlyOnce, detail).place(input);
            findings.report(finding.offset(start).lines([earlier, line]));
        }
    }

    fn check_offset(&self, findings: &mut Findings, input: &Name, offset: Option<u64>, line: u64) {
        let (end, earlier) = self.offsets.get(input).copied().unwrap_or_default();
        let offset = offset.unwrap_or(0);
        if offset != end && !self.undecided.contains(input) {
            let detail = format!(
                "the committed offset is {offset}, but the output covers the offsets below {end}"
            );
            let finding = Finding::new(Anomaly::OffsetsTorn, detail).place(input);
            findings.report(finding.offset(offset).lines([earlier, line]));
        }
    }

    fn check_state(&self, findings: &mut Findings, keys: &[(u64, u64)], line: u64) {
        if !self.undecided.is_empty() {
            return;
        }

        let read: BTreeMap<u64, u64> = keys.iter().copied().collect();
        let all: BTreeSet<&u64> = read.keys().chain(self.keys.keys()).collect();
        let describe = |writer: Option<u64>| {
            writer.map_or("no value".to_owned(), |writer| {
                format!("the value of transaction {writer}")
            })
        };
        for key in all {
            let (writer, earlier) = self.keys.get(key).copied().unzip();
            let found = read.get(key).copied();
            if found != writer {
                let found = describe(found);
                let writer = describe(writer);
                let detail =
                    format!("key {key} of the compacted topic has {found}; expected: {writer}");
                let finding = Finding::new(Anomaly::CompactedStateWrong, detail);
                findings.report(finding.lines(earlier.into_iter().chain([line])));
            }
        }
    }
}

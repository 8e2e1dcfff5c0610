//! Chooses the topics of a suite's workloads, for one round on one target.

use std::collections::BTreeMap;

use crate::cli::{LoadArguments, Mode};
use crate::safety::Owner;

/// In a suite, `--topic` is only a label by which workloads share a temporary topic. It names a real topic with
/// `--write-to-existing` or `--no-create`, and in a workload that consumes what no earlier one has written.
pub(super) struct SuiteTopics {
    owner: Owner,
    numbers: BTreeMap<String, usize>,
}

impl SuiteTopics {
    pub(super) fn new() -> Self {
        Self {
            owner: Owner::random(),
            numbers: BTreeMap::new(),
        }
    }

    /// Sets the topic of the workload with this number.
    pub(super) fn assign_topic(&mut self, load: &mut LoadArguments, number: usize) {
        load.owner = self.owner;
        let Some(label) = load.topic.clone() else {
            load.topic_number = Some(number);
            return;
        };

        let is_real =
            load.write_to_existing.is_some() || load.no_create || load.mode == Mode::Consume;
        if self.numbers.contains_key(&label) || !is_real {
            load.topic_number = Some(*self.numbers.entry(label).or_insert(number));
            load.topic = None;
            load.write_to_existing = None;
        }
    }
}

//! Finds the consumer groups that read the captured topics: those whose committed offsets move during the capture.

use std::collections::BTreeMap;

use chronik_client::check_code;
use kafka_protocol::messages::{ListGroupsRequest, OffsetFetchRequest};

use super::brokers::Brokers;
use crate::error::BenchError;
use crate::output::chain;
use crate::signals::Signals;

/// Each group costs one request at the start and one at the end.
const GROUPS_PER_BROKER_MAX: usize = 2_000;

#[derive(Debug, Default)]
pub(super) struct GroupOffsets {
    /// For each topic and each group, the sum of the committed offsets.
    by_topic: BTreeMap<String, BTreeMap<String, i128>>,
    problem: Option<String>,
}

impl GroupOffsets {
    /// `topics` is sorted.
    pub(super) fn read(brokers: &mut Brokers, topics: &[String], signals: &Signals) -> Self {
        let mut offsets = Self::default();
        for address in brokers.addresses() {
            if let Err(failed) = offsets.read_coordinator(brokers, &address, topics, signals) {
                offsets.problem = Some(chain(&failed));
            }
        }
        offsets
    }

    fn read_coordinator(
        &mut self,
        brokers: &mut Brokers,
        address: &str,
        topics: &[String],
        signals: &Signals,
    ) -> Result<(), BenchError> {
        let mut listed = brokers.call(address, &ListGroupsRequest::default())?;
        check_code("ListGroups", listed.error_code)?;
        if listed.groups.len() > GROUPS_PER_BROKER_MAX {
            self.problem = Some(format!(
                "{address} has more than {GROUPS_PER_BROKER_MAX} groups"
            ));
            listed
                .groups
                .sort_by(|left, right| left.group_id.cmp(&right.group_id));
            listed.groups.truncate(GROUPS_PER_BROKER_MAX);
        }

        for group in listed.groups {
            if signals.is_over() {
                return Err(BenchError::Interrupted);
            }
            let request = OffsetFetchRequest::default()
                .with_group_id(group.group_id.clone())
                .with_topics(None);
            let response = brokers.call(address, &request)?;
            if let Err(failed) = check_code("OffsetFetch", response.error_code) {
                self.problem = Some(chain(&failed));
            }

            for topic in response.topics {
                let name = topic.name.to_string();
                if topics.binary_search(&name).is_ok() {
                    let sum = topic
                        .partitions
                        .iter()
                        .map(|partition| i128::from(partition.committed_offset.max(0)))
                        .sum();
                    self.by_topic
                        .entry(name)
                        .or_default()
                        .insert(group.group_id.to_string(), sum);
                }
            }
        }
        Ok(())
    }

    /// Why some groups could not be read.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Returns for each topic how many groups have advanced in it.
    pub(super) fn count_readers_since(&self, before: &Self) -> BTreeMap<String, u32> {
        let mut readers = BTreeMap::new();
        for (topic, groups) in &self.by_topic {
            for (group, sum) in groups {
                let earlier = before
                    .by_topic
                    .get(topic)
                    .and_then(|groups| groups.get(group));
                if *sum > earlier.copied().unwrap_or(0) {
                    *readers.entry(topic.clone()).or_default() += 1;
                }
            }
        }
        readers
    }
}

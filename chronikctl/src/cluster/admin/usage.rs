//! The size and traffic of topics from the admin API. Rates come from two samples of the nodes' counters.

use std::collections::BTreeMap;

use chronik_admin::client::Client;
use chronik_admin::v1::{TopicList, TopicListRequest, TopicSummary, TopicUsage};

use crate::cluster::{Cluster, NodeId, Part, Rates, Reading, Sources, Why};
use crate::exit::Failure;

/// One sample.
#[derive(Default)]
pub(crate) struct Counters {
    at_ms: u64,
    /// The nodes that are missing from the sums.
    unreachable_nodes: Vec<NodeId>,
    by_topic_id: BTreeMap<String, TopicUsage>,
}

pub(crate) async fn load_sizes(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    apply_sizes(cluster, &fetch(sources).await?, Part::Sizes);
    Ok(())
}

impl Counters {
    /// Loads the sizes too.
    pub(crate) async fn load_rates(
        &mut self,
        sources: &mut Sources<'_>,
        cluster: &mut Cluster,
    ) -> Result<(), Failure> {
        let list = fetch(sources).await?;
        apply_sizes(cluster, &list, Part::Rates);
        self.advance(cluster, list, sources.now_ms());
        Ok(())
    }

    fn advance(&mut self, cluster: &mut Cluster, list: TopicList, at_ms: u64) {
        // Sums over different nodes cannot be subtracted.
        if list.unreachable_nodes != self.unreachable_nodes {
            self.by_topic_id.clear();
        }
        for summary in &list.topics {
            if let Some(topic) = cluster.topic_mut(&summary.name) {
                topic.rates = self.compare(summary, at_ms).unwrap_or_default();
            }
        }

        let usages = list
            .topics
            .into_iter()
            .filter_map(|topic| Some((topic.topic_id, topic.usage?)));
        *self = Counters {
            at_ms,
            unreachable_nodes: list.unreachable_nodes,
            by_topic_id: usages.collect(),
        };
    }

    fn compare(&self, topic: &TopicSummary, at_ms: u64) -> Option<Rates> {
        let before = self.by_topic_id.get(&topic.topic_id)?;
        let now = topic.usage?;
        let seconds = at_ms.saturating_sub(self.at_ms).max(1) as f64 / 1000.0;

        // A counter decreases when a node restarts.
        let rate = |before: u64, now: u64| {
            Some(Reading::Measured(now.checked_sub(before)? as f64 / seconds))
        };
        Some(Rates {
            records_in: rate(before.records_in, now.records_in)?,
            bytes_in: rate(before.bytes_in, now.bytes_in)?,
            bytes_out: rate(before.bytes_out, now.bytes_out)?,
        })
    }
}

async fn fetch(sources: &mut Sources<'_>) -> Result<TopicList, Failure> {
    let call = |client: Client| async move {
        let service = client.topics();
        let request = TopicListRequest {
            internal: true,
            usage: true,
        };
        client.with_timeout(service.list(request)).await
    };
    sources.query(call).await
}

fn apply_sizes(cluster: &mut Cluster, list: &TopicList, part: Part) {
    for summary in &list.topics {
        if let (Some(topic), Some(usage)) = (cluster.topic_mut(&summary.name), summary.usage) {
            topic.size_bytes = Reading::Measured(usage.size_bytes);
            topic.remote_bytes = Reading::Measured(usage.remote_bytes);
            if usage.records_in > 0 {
                topic.record_bytes =
                    Reading::Estimated(usage.bytes_in as f64 / usage.records_in as f64);
            }
        }
    }

    if !list.unreachable_nodes.is_empty() {
        let missing: Vec<String> = list.unreachable_nodes.iter().map(u64::to_string).collect();
        let message = format!(
            "the sizes and rates lack the nodes that did not report: {}",
            missing.join(", ")
        );
        cluster.set_unavailable(part, Why::Unreachable, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Topic;

    #[test]
    fn a_rate_needs_two_comparable_samples() {
        let mut cluster = Cluster {
            topics: vec![Topic::default()],
            ..Cluster::default()
        };
        let mut counters = Counters::default();
        for (second, records_in, unreachable_nodes, rate, case) in [
            (0, 100, vec![3], None, "the first sample"),
            (2, 300, vec![3], Some(100.0), "the same nodes"),
            (4, 9_000, vec![], None, "a node came back"),
            (6, 400, vec![], None, "a node restarted"),
        ] {
            let usage = Some(TopicUsage {
                records_in,
                ..TopicUsage::default()
            });
            let topics = vec![TopicSummary {
                usage,
                ..TopicSummary::default()
            }];
            counters.advance(
                &mut cluster,
                TopicList {
                    topics,
                    unreachable_nodes,
                },
                second * 1000,
            );
            assert_eq!(cluster.topics[0].rates.records_in.get(), rate, "{case}");
        }
    }
}

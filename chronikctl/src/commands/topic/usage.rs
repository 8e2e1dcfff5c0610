//! The size and traffic of topics, which only the admin API reports. Rates come from two samples of its counters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{TopicList, TopicListRequest, TopicUsage};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use crate::args::interval;
use crate::exit::Failure;
use crate::output::Warning;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(super) struct Sampling {
    /// Measure the rates over this time
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval)]
    pub(super) sample: Duration,
}

/// The size and traffic of one topic. All are absent without an admin API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(super) struct Usage {
    /// The size of all replicas on the reachable nodes.
    pub(super) size_bytes: Option<u64>,
    /// The size of the topic's objects in the bucket.
    pub(super) remote_bytes: Option<u64>,
    /// Records produced. Rates are also absent if a node stopped or started while they were measured.
    pub(super) records_in_per_second: Option<u64>,
    /// Bytes produced.
    pub(super) bytes_in_per_second: Option<u64>,
    /// Bytes fetched by consumers.
    pub(super) bytes_out_per_second: Option<u64>,
}

/// Returns the usage by topic, with rates if there is a time to measure them over. The warning says why these columns
/// are empty or too low.
pub(super) async fn measure(
    session: &Session,
    sample: Option<Duration>,
    columns: &[&str],
) -> (BTreeMap<String, Usage>, Option<Warning>) {
    let samples = async {
        let first = fetch_counters(session).await?;
        if first.topics.is_empty() {
            return Ok((None, first));
        }
        let Some(sample) = sample else {
            return Ok((None, first));
        };
        let started = Instant::now();
        sleep(sample).await;
        let second = fetch_counters(session).await?;
        Ok::<_, Failure>((Some((first, started.elapsed())), second))
    };

    let (earlier, latest) = match samples.await {
        Ok(samples) => samples,
        Err(failure) => {
            let warning = Warning::columns_empty(columns, &failure);
            return (BTreeMap::new(), Some(warning));
        }
    };
    let missing = latest.unreachable_nodes.iter().map(u64::to_string);
    let missing: Vec<String> = missing.collect();
    let warning = if missing.is_empty() {
        None
    } else {
        Some(Warning {
            code: "SIZES_INCOMPLETE".to_owned(),
            message: format!(
                "the sizes and rates lack the nodes that did not report: {}",
                missing.join(", ")
            ),
        })
    };
    (compare_samples(earlier, latest), warning)
}

async fn fetch_counters(session: &Session) -> Result<TopicList, Failure> {
    let list = |client: Client| async move {
        let mut service = client.topics();
        let request = TopicListRequest {
            internal: true,
            usage: true,
        };
        client.with_timeout(service.list(request)).await
    };
    Ok(session.query(list).await?.1)
}

fn compare_samples(
    earlier: Option<(TopicList, Duration)>,
    latest: TopicList,
) -> BTreeMap<String, Usage> {
    // Sums over different nodes cannot be subtracted.
    let earlier = earlier.filter(|(list, _)| list.unreachable_nodes == latest.unreachable_nodes);
    let (earlier, elapsed) = earlier.unwrap_or_default();
    let before: BTreeMap<String, TopicUsage> = earlier
        .topics
        .into_iter()
        .filter_map(|topic| Some((topic.topic_id, topic.usage?)))
        .collect();
    let topics = latest.topics.into_iter().filter_map(|topic| {
        let now = topic.usage?;
        let rate = |counter: fn(&TopicUsage) -> u64| {
            let added = counter(&now).checked_sub(counter(before.get(&topic.topic_id)?))?;
            Some((added as f64 / elapsed.as_secs_f64()).round() as u64)
        };
        let usage = Usage {
            size_bytes: Some(now.size_bytes),
            remote_bytes: Some(now.remote_bytes),
            records_in_per_second: rate(|usage| usage.records_in),
            bytes_in_per_second: rate(|usage| usage.bytes_in),
            bytes_out_per_second: rate(|usage| usage.bytes_out),
        };
        Some((topic.name, usage))
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::TopicSummary;

    use super::*;

    fn sample(records_in: u64, unreachable_nodes: &[u64]) -> TopicList {
        let topic = TopicSummary {
            name: "orders".to_owned(),
            usage: Some(TopicUsage {
                size_bytes: 7,
                records_in,
                ..TopicUsage::default()
            }),
            ..TopicSummary::default()
        };
        TopicList {
            topics: vec![topic],
            unreachable_nodes: unreachable_nodes.to_vec(),
        }
    }

    #[test]
    fn a_rate_needs_two_comparable_samples() {
        let rate = |earlier: Option<TopicList>| {
            let earlier = earlier.map(|list| (list, Duration::from_secs(2)));
            let usage = compare_samples(earlier, sample(300, &[]))["orders"];
            assert_eq!(usage.size_bytes, Some(7));
            usage.records_in_per_second
        };
        assert_eq!(rate(Some(sample(100, &[]))), Some(100));
        assert_eq!(rate(None), None);
        assert_eq!(rate(Some(sample(400, &[]))), None, "a node restarted");
        assert_eq!(rate(Some(sample(100, &[3]))), None, "a node came back");
    }
}

//! Finds the settings in which results differ: numbers of different workloads say nothing about each other.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::BenchError;
use crate::model::BenchResult;

/// Results under the name by which a message refers to them.
pub(crate) type ResultSet<'a> = (&'a str, &'a [BenchResult]);

/// Fails unless all results are of one workload.
pub(crate) fn require_one_workload(
    sets: &[ResultSet<'_>],
    next_step: &str,
) -> Result<(), BenchError> {
    let differences = workload_differences(sets);
    if differences.is_empty() {
        return Ok(());
    }
    Err(BenchError::Usage(format!(
        "the results are of different workloads, so they cannot be compared:\n  {}\n{next_step}",
        differences.join("\n  ")
    )))
}

/// Returns one line for each setting that has more than one value, between the sets or within one.
pub(crate) fn workload_differences(sets: &[ResultSet<'_>]) -> Vec<String> {
    let mut by_setting: BTreeMap<String, BTreeMap<&str, BTreeSet<String>>> = BTreeMap::new();
    for &(set, results) in sets {
        for (setting, value) in results.iter().flat_map(settings) {
            let by_set = by_setting.entry(setting).or_default();
            by_set.entry(set).or_default().insert(value);
        }
    }

    by_setting.retain(|_, by_set| by_set.values().flatten().collect::<BTreeSet<_>>().len() > 1);
    let mut lines = Vec::new();
    for (setting, by_set) in by_setting {
        let sides: Vec<String> = by_set
            .into_iter()
            .map(|(set, values)| format!("{} in {set}", Vec::from_iter(values).join(" and ")))
            .collect();
        lines.push(format!("{setting}: {}", sides.join(", ")));
    }

    lines
}

/// The settings that decide what a cluster is asked to do. Its address and software, the way to connect to it, the
/// seed and the length of the run are not among them.
fn settings(result: &BenchResult) -> Vec<(String, String)> {
    let workload = &result.workload;
    let target = &result.target;

    // A number that was read from JSON may differ in its last bit.
    let rounded = |number: f64| ((number * 1e3).round() / 1e3).to_string();
    let options = [
        ("--mode", workload.mode.clone()),
        ("loop", workload.load_loop.clone()),
        (
            "--rate",
            or_none(workload.target_msgs_per_second.map(rounded)),
        ),
        ("--arrival", or_none(workload.arrival.as_ref())),
        ("--concurrency", or_none(workload.concurrency)),
        ("--max-outstanding", or_none(workload.max_outstanding)),
        ("--producers", workload.producers.to_string()),
        ("--consumers", workload.consumers.to_string()),
        ("--groups", workload.groups.to_string()),
        ("--message-size", rounded(workload.message_bytes_mean)),
        ("--entropy", rounded(workload.entropy)),
        ("--key", workload.key.clone()),
        ("--payloads", or_none(workload.payloads.as_ref())),
        ("--transactional", or_none(workload.transaction_messages)),
        ("--topics", target.topics.to_string()),
        ("partitions", target.partitions.to_string()),
        ("replication factor", target.replication_factor.to_string()),
    ];

    // `user.*` repeats `-X`, which also holds credentials and paths.
    let properties = workload
        .client_config
        .iter()
        .filter(|(key, _)| !key.starts_with("user.") && !key.ends_with(".security.protocol"))
        .map(|(key, value)| (key.clone(), value.clone()));
    let options = options.map(|(name, value)| (name.to_owned(), value));
    options.into_iter().chain(properties).collect()
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(message_bytes: f64, acks: &str) -> BenchResult {
        let mut result = BenchResult::default();
        result.workload.message_bytes_mean = message_bytes;
        let config = &mut result.workload.client_config;
        config.insert("producer.acks".into(), acks.into());
        result
    }

    #[test]
    fn each_differing_setting_is_named_with_its_values() {
        let base = [run(1024.0, "-1")];
        let candidate = [run(100.0, "1")];
        assert_eq!(
            workload_differences(&[("base", &base), ("candidate", &candidate)]),
            [
                "--message-size: 1024 in base, 100 in candidate",
                "producer.acks: -1 in base, 1 in candidate"
            ]
        );
    }

    #[test]
    fn a_set_that_mixes_workloads_is_refused() {
        let mixed = [run(1024.0, "1"), run(100.0, "1")];
        let refused = require_one_workload(&[("base", &mixed)], "select one").unwrap_err();
        let text = refused.to_string();
        assert!(
            text.ends_with("--message-size: 100 and 1024 in base\nselect one"),
            "{text}"
        );
    }

    #[test]
    fn another_cluster_seed_or_duration_is_the_same_workload() {
        let mut other = run(1024.0 + 1e-12, "1");
        other.target.software = Some("Kafka".into());
        other.target.bootstrap = "elsewhere:9092".into();
        other.workload.seed = 7;
        other.time.window_s = 5.0;

        let mut base = run(1024.0, "1");
        for (result, value) in [(&mut base, "a"), (&mut other, "b")] {
            for key in ["user.sasl.username", "producer.security.protocol"] {
                result
                    .workload
                    .client_config
                    .insert(key.into(), value.into());
            }
        }

        assert!(workload_differences(&[("base", &[base]), ("candidate", &[other])]).is_empty());
    }
}

//! Audit entries about the files that a load came from: the user's records, or an OpenMessaging workload.

use super::{Entry, Light};
use crate::model::BenchResult;
use crate::plan::{Plan, configs_of_topic};

pub(super) fn check_inputs(plan: &Plan, result: &BenchResult) -> Vec<Entry> {
    let mut entries = Vec::new();
    if let Some(payloads) = &plan.payloads
        && plan.writes_records()
        && is_compressed(plan, result)
    {
        entries.push(check_repetition(payloads.count(), result));
    }

    if !plan.omb_differences.is_empty() {
        entries.push(Entry {
            name: "equal to OpenMessaging".to_owned(),
            light: Light::Skipped,
            detail: plan.omb_differences.join(" "),
            advice: None,
        });
    }
    entries
}

fn is_compressed(plan: &Plan, result: &BenchResult) -> bool {
    let topic_configs = configs_of_topic(&plan.topic_configs, 0);
    let topic_codecs = topic_configs
        .iter()
        .filter(|(key, _)| key == "compression.type")
        .map(|(_, codec)| codec);
    let producer_codec = result
        .workload
        .client_config
        .get("producer.compression.type");
    topic_codecs
        .chain(producer_codec)
        .any(|codec| !["none", "uncompressed", "producer"].contains(&codec.as_str()))
}

/// A codec stores the second copy of a record within a batch in a few bytes. Keys divide the file among the partitions,
/// so a batch starts to repeat once it is as long as one partition's share of the file.
fn check_repetition(records: usize, result: &BenchResult) -> Entry {
    let partitions = f64::from(result.target.partitions);
    let largest_batch = result.batches.messages.max.max(1.0);
    let needed = largest_batch * partitions;

    let mut entry = Entry {
        name: "payload repetition".to_owned(),
        light: Light::Green,
        detail: format!(
            "{records} records for {partitions} partitions, in batches of up to {largest_batch}"
        ),
        advice: None,
    };
    if (records as f64) < needed {
        entry.light = Light::Amber;
    } else if result.batches.messages.count == 0 {
        entry.light = Light::Skipped;
        entry.detail = "the run ended before the client reported its batch sizes".to_owned();
    }
    entry.explain(
        "records can repeat inside a batch, and then compress far better than real traffic",
        &format!("give --payloads a file with at least {needed} different records"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_must_fill_a_batch_for_every_partition() {
        let mut result = BenchResult::default();
        result.target.partitions = 6;
        assert_eq!(check_repetition(600, &result).light, Light::Skipped);

        result.batches.messages.count = 1;
        result.batches.messages.max = 100.0;
        assert_eq!(check_repetition(599, &result).light, Light::Amber);
        assert_eq!(check_repetition(600, &result).light, Light::Green);
    }
}

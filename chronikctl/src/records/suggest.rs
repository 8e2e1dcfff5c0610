//! Finds the topic and the partitions that the user has named, and suggests what a wrong name probably meant.

use chronik_admin::Code;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

use crate::cluster::kafka::lookup::find_with_reconnect;
use crate::exit::Failure;
use crate::kafka::Kafka;

/// Returns a topic's metadata. If there is no such topic, the hint is the nearest name, if any, and `next_step`.
pub(crate) async fn find_or_suggest(
    kafka: &mut Kafka,
    name: &str,
    next_step: &str,
) -> Result<MetadataResponseTopic, Failure> {
    let failure = match find_with_reconnect(kafka, name).await {
        Err(failure) if failure.error.code == Code::NotFound => failure,
        found => return found,
    };
    let topics = kafka.metadata(None).await.unwrap_or_default().topics;
    let names = topics.iter().filter_map(|topic| topic.name.as_ref());
    let nearest = names
        .map(|known| known.as_str())
        .map(|known| (strsim::damerau_levenshtein(name, known), known))
        .filter(|(edits, _)| *edits <= name.len().div_ceil(3))
        .min();
    Err(failure.hint(match nearest {
        Some((_, known)) => format!("did you mean {known}? If not: {next_step}"),
        None => next_step.to_owned(),
    }))
}

/// Returns the named partitions, or all if none is named.
pub(crate) fn select_partitions(
    topic: &str,
    partition_count: usize,
    named: &[i32],
) -> Result<Vec<i32>, Failure> {
    let all = 0..i32::try_from(partition_count).unwrap_or(i32::MAX);
    if let Some(missing) = named.iter().find(|partition| !all.contains(*partition)) {
        let message = format!("{topic} has no partition {missing}");
        return Err(Failure::usage(message).hint(format!("chronikctl topic describe {topic}")));
    }

    Ok(all
        .filter(|partition| named.is_empty() || named.contains(partition))
        .collect())
}

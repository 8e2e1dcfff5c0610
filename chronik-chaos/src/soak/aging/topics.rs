//! Topics that come and go, a compacted topic, and a tiered topic that is read from the bucket.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::client::{Client, Record};
use super::{Activity, Aging, Failure};
use crate::kafka::{delete_topic, error_code};
use crate::seed::Rng;
use crate::soak::clients::CALL_TIMEOUT;

/// A topic lives for this many rounds, which is long enough to be uploaded or compacted.
const TOPIC_ROUNDS: usize = 4;
const LASTING_KEYS: u64 = 1_000;
const KEYS_PER_ROUND: u64 = 50;
const TIERED_BATCH_BYTES: usize = 512 << 10;
const SMALL_BATCH_BYTES: usize = 4 << 10;

/// A batch whose records can be generated again from its round.
struct Written {
    topic: String,
    round: u64,
    offsets: Range<u64>,
    at: Instant,
}

/// Creates a plain, a compacted and a tiered topic in turn. Each is read once more just before its deletion.
pub(super) fn churn_topics(aging: &Aging) -> Result<(), Failure> {
    let mut operator = Client::for_operator(aging);
    let mut client = Client::new(aging, "topics");
    let kinds = [Vec::new(), compacted_configs(aging), tiered_configs(aging)];
    let mut live = VecDeque::new();

    aging.repeat_rounds(aging.spec.round.0, |round| {
        let configs = &kinds[round as usize % kinds.len()];
        let topic = operator.create_topic(&format!("topic-{round}"), configs)?;
        live.push_back(write_batch(&mut client, &topic, round, SMALL_BATCH_BYTES)?);

        if live.len() > TOPIC_ROUNDS
            && let Some(oldest) = live.pop_front()
        {
            check_batch(aging, &mut client, &oldest, SMALL_BATCH_BYTES)?;
            let action = format!("delete {}", oldest.topic);
            // Only the steady node's catalog is recent enough to say that the topic is already gone.
            operator.prefer_node(0);
            operator.call_unless(
                &action,
                &[error_code::UNKNOWN_TOPIC_OR_PARTITION],
                |connection| Ok((delete_topic(connection, &oldest.topic, CALL_TIMEOUT)?, ())),
            )?;
            aging.count(Activity::TopicsDeleted, 1);
        }
        Ok(())
    })
}

/// Overwrites, adds and deletes keys, and compares the whole topic on one replica after another with the last values.
pub(super) fn overwrite_keys(aging: &Aging) -> Result<(), Failure> {
    let topic = Client::for_operator(aging).create_topic("compacted", &compacted_configs(aging))?;
    let mut client = Client::new(aging, "compaction");
    let mut rng = Rng::new(aging.clients.run, "keys");
    let mut expected = BTreeMap::new();
    let mut most_removed = 0;

    aging.repeat_rounds(aging.spec.round.0, |round| {
        let mut records = Vec::new();
        for index in 0..KEYS_PER_ROUND {
            let value = format!("{round}-{index}");
            records.push(Record::new(
                format!("lasting-{}", rng.below(LASTING_KEYS)),
                value.clone(),
            ));
            records.push(Record::new(format!("brief-{}-{index}", round + 1), value));
            records.push(Record::new(format!("brief-{round}-{index}"), ""));
        }
        let end = client.append(&topic, &records)?.offsets.end;
        apply_records(&mut expected, records);

        client.prefer_node(round);
        let stored = client.read(&topic, &(0..end))?;
        let removed = end.saturating_sub(stored.len() as u64);
        let mut found = BTreeMap::new();
        apply_records(&mut found, stored);

        for key in expected.keys().chain(found.keys()) {
            if found.get(key) != expected.get(key) {
                return Err(Failure::WrongData(format!(
                    "the key {key} of {topic} has the value {:?} instead of {:?}",
                    found.get(key),
                    expected.get(key)
                )));
            }
        }

        aging.count(Activity::CompactedKeysChecked, found.len() as u64);
        aging.count(
            Activity::RecordsCompactedAway,
            removed.saturating_sub(most_removed),
        );
        most_removed = most_removed.max(removed);
        Ok(())
    })
}

/// Reads each batch from the steady node after half of its retention, when only the bucket should have it.
pub(super) fn read_tiered_records(aging: &Aging) -> Result<(), Failure> {
    let topic = Client::for_operator(aging).create_topic("tiered", &tiered_configs(aging))?;
    let mut client = Client::new(aging, "tiering");
    let read_after = aging.clients.spec.retention.0 / 2;
    let mut unread = VecDeque::new();

    aging.repeat_rounds(aging.spec.round.0, |round| {
        unread.push_back(write_batch(&mut client, &topic, round, TIERED_BATCH_BYTES)?);

        while let Some(batch) = unread.pop_front_if(|batch| batch.at.elapsed() >= read_after) {
            client.prefer_node(0);
            if check_batch(aging, &mut client, &batch, TIERED_BATCH_BYTES)? {
                aging.count(Activity::TieredBatchesChecked, 1);
            }
        }
        Ok(())
    })
}

fn write_batch(
    client: &mut Client,
    topic: &str,
    round: u64,
    bytes: usize,
) -> Result<Written, Failure> {
    let at = Instant::now();
    let appended = client.append(topic, &[generate_record(round, bytes)])?;
    Ok(Written {
        topic: topic.to_owned(),
        round,
        offsets: appended.offsets,
        at,
    })
}

/// Returns false if the rounds were so slow that retention may delete the batch before it is read.
fn check_batch(
    aging: &Aging,
    client: &mut Client,
    batch: &Written,
    bytes: usize,
) -> Result<bool, Failure> {
    if batch.at.elapsed() > aging.clients.spec.retention.0 * 3 / 4 {
        return Ok(false);
    }
    client.check_records(
        &batch.topic,
        &batch.offsets,
        &[generate_record(batch.round, bytes)],
    )?;
    Ok(true)
}

/// The value is random, so that compression does not shrink it in the bucket.
fn generate_record(round: u64, bytes: usize) -> Record {
    let mut rng = Rng::new(round, "value");
    let mut value = Vec::with_capacity(bytes);
    while value.len() < bytes {
        value.extend_from_slice(&rng.next().to_le_bytes());
    }
    Record::new(round.to_string(), value)
}

fn apply_records(table: &mut BTreeMap<String, String>, records: Vec<Record>) {
    for record in records {
        if record.value.is_empty() {
            table.remove(&record.key);
        } else {
            table.insert(
                record.key,
                String::from_utf8_lossy(&record.value).into_owned(),
            );
        }
    }
}

fn compacted_configs(aging: &Aging) -> Vec<(&'static str, String)> {
    vec![
        ("cleanup.policy", "compact".to_owned()),
        ("segment.ms", format_ms(aging.spec.round.0)),
        ("max.compaction.lag.ms", format_ms(aging.spec.round.0 * 3)),
        (
            "delete.retention.ms",
            format_ms(aging.clients.spec.retention.0 / 4),
        ),
    ]
}

fn tiered_configs(aging: &Aging) -> Vec<(&'static str, String)> {
    vec![
        ("remote.storage.enable", "true".to_owned()),
        ("local.retention.ms", format_ms(aging.spec.round.0)),
    ]
}

fn format_ms(duration: Duration) -> String {
    duration.as_millis().to_string()
}

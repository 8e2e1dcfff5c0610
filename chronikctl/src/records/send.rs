//! Sends record batches to their leaders, and retries only where that cannot duplicate a record.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::Code;
use chronik_client::requests;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use crate::cluster::kafka::lookup::{find, leaders};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, is_retriable};

/// The acknowledged records.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Produced {
    pub(crate) topic: String,
    pub(crate) records: u64,
    pub(crate) batches: Vec<Batch>,
    /// Number of unacknowledged records, and the error.
    pub(crate) failed: u64,
    pub(crate) error: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Batch {
    pub(crate) partition: i32,
    pub(crate) base_offset: i64,
    pub(crate) records: u64,
}

/// Encoded batches that are not acknowledged yet, with their record counts, by partition.
pub(crate) type Unsent = BTreeMap<i32, (u64, Bytes)>;

/// A failure, and whether a retry is safe because nothing can have been appended.
type Rejection = (Failure, bool);

/// Kafka's error codes for a timeout, and for too few replicas after the leader appended the batch.
const MAYBE_APPENDED: [i16; 2] = [7, 20];
/// Retry interval while a partition has no leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Sends the batches and waits for their acknowledgements.
pub(crate) async fn send_batches(
    kafka: &mut Kafka,
    topic: &str,
    mut batches: Unsent,
) -> Result<(), Failure> {
    let mut produced = Produced {
        topic: topic.to_owned(),
        ..Produced::default()
    };
    send(kafka, &mut batches, &mut produced).await
}

/// Moves batches from `unsent` to `produced`, retrying only those that cannot have been appended.
pub(crate) async fn send(
    kafka: &mut Kafka,
    unsent: &mut Unsent,
    produced: &mut Produced,
) -> Result<(), Failure> {
    let deadline = Instant::now() + kafka.timeout();
    loop {
        match send_once(kafka, unsent, produced).await {
            Ok(()) => return Ok(()),
            Err((_, true)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Err((failure, _)) => return Err(failure),
        }
    }
}

async fn send_once(
    kafka: &mut Kafka,
    unsent: &mut Unsent,
    produced: &mut Produced,
) -> Result<(), Rejection> {
    let topic = find(kafka, &produced.topic).await;
    let led = leaders(&topic.map_err(|failure| (failure, true))?);
    let mut by_leader: BTreeMap<i32, Vec<(i32, Bytes)>> = BTreeMap::new();
    for (partition, (_, batch)) in unsent.iter() {
        let Some(leader) = led.get(partition) else {
            let name = format!("{}/{partition}", produced.topic);
            let failure = Failure::new(Code::NoLeader, format!("{name} has no leader"));
            let hint = format!("chronikctl explain partition {name}");
            return Err((failure.hint(hint), true));
        };
        by_leader
            .entry(*leader)
            .or_default()
            .push((*partition, batch.clone()));
    }

    for (leader, data) in by_leader {
        send_to_leader(kafka, leader, data, unsent, produced).await?;
    }
    if !unsent.is_empty() {
        let message = "the produce response omits a partition";
        return Err((Failure::new(Code::Internal, message), false));
    }
    Ok(())
}

async fn send_to_leader(
    kafka: &mut Kafka,
    leader: i32,
    data: Vec<(i32, Bytes)>,
    unsent: &mut Unsent,
    produced: &mut Produced,
) -> Result<(), Rejection> {
    let request = requests::produce(&produced.topic, data, kafka.timeout());
    let response = kafka.send(leader, &request).await;
    let topics = response.map_err(|failure| (failure, false))?.responses;
    let mut outcome = Ok(());

    for response in topics.iter().flat_map(|topic| &topic.partition_responses) {
        let partition = response.index;
        let code = response.error_code;
        let what = format!("{}/{partition}", produced.topic);
        if let Err(failure) = check(code, &what, response.error_message.as_deref()) {
            // One batch that may have been appended rules out the retry, which could duplicate it.
            if !matches!(outcome, Err((_, false))) {
                let may_retry = is_retriable(code) && !MAYBE_APPENDED.contains(&code);
                outcome = Err((failure, may_retry));
            }
        } else if let Some((records, _)) = unsent.remove(&partition) {
            produced.records += records;
            produced.batches.push(Batch {
                partition,
                base_offset: response.base_offset,
                records,
            });
        }
    }

    outcome
}

//! An idempotent producer: sends record batches to their leaders, and retries without duplicating a record.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::Code;
use chronik_client::requests;
use chronik_records::{BatchHeader, batch};
use kafka_protocol::messages::InitProducerIdRequest;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;
use uuid::Uuid;

use crate::cluster::kafka::lookup::{find, leaders};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, is_retriable};
use crate::output::note;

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

/// Writes to one topic, with at most one batch in flight per partition. It must not be used again after a failure,
/// because it cannot know whether the sequence numbers of the failed batches were used.
pub(crate) struct Producer {
    /// Without it, only the batches that cannot have been appended are retried.
    identity: Option<Identity>,
    next_sequences: BTreeMap<i32, i32>,
    /// Known from the first request on.
    topic_id: Option<Uuid>,
}

#[derive(Clone, Copy)]
struct Identity {
    id: i64,
    epoch: i16,
}

struct Rejection {
    failure: Failure,
    is_retriable: bool,
    may_be_appended: bool,
}

/// Kafka's error codes for a timeout, and for too few replicas after the leader appended the batch.
const MAYBE_APPENDED: [i16; 2] = [7, 20];
/// Apache Kafka also responds with this code if the leader has lost its leadership after it appended the batch.
const NOT_LEADER: i16 = 6;
/// Half of a broker's default limit for a batch.
pub(crate) const CHUNK_BYTES: usize = 512 << 10;
/// An upper bound for the lengths and deltas in front of a record or header.
pub(crate) const FRAMING_BYTES: usize = 32;
/// Retry interval while a partition has no leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Produced {
    pub(crate) fn new(topic: &str) -> Produced {
        Produced {
            topic: topic.to_owned(),
            ..Produced::default()
        }
    }
}

impl Producer {
    /// Asks for a producer id. Partitions may still take writes while the controllers cannot assign one, so a failure is
    /// not fatal.
    pub(crate) async fn start(kafka: &mut Kafka) -> Producer {
        let identity = request_identity(kafka).await;

        // A user who may write to no topic is denied an id too. The denial of the first batch will name the topic.
        if let Err(failure) = &identity
            && failure.error.code != Code::PermissionDenied
        {
            note(&format!(
                "warning: the cluster has assigned no producer id, so a batch whose response is lost will not be retried ({})",
                failure.error.message
            ));
        }

        Producer {
            identity: identity.ok(),
            next_sequences: BTreeMap::new(),
            topic_id: None,
        }
    }

    /// Moves batches from `unsent` to `produced` as they are acknowledged.
    pub(crate) async fn send(
        &mut self,
        kafka: &mut Kafka,
        unsent: &mut Unsent,
        produced: &mut Produced,
    ) -> Result<(), Failure> {
        self.assign_sequences(unsent);

        let deadline = Instant::now() + kafka.timeout();
        let mut is_in_doubt = false;
        loop {
            // A silent leader uses up the whole timeout in one attempt, so always allow another one.
            let is_last = Instant::now() >= deadline;
            let Err(rejection) = send_once(kafka, &mut self.topic_id, unsent, produced).await
            else {
                return Ok(());
            };

            is_in_doubt |= rejection.may_be_appended;
            let could_duplicate = is_in_doubt && self.identity.is_none();
            if is_last || !rejection.is_retriable || could_duplicate {
                let mut failure = rejection.failure;
                if is_in_doubt {
                    mark_in_doubt(&mut failure);
                }
                return Err(failure);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Gives each batch the producer id and the sequence number by which a leader recognises its repetition.
    fn assign_sequences(&mut self, unsent: &mut Unsent) {
        let Some(identity) = self.identity else {
            return;
        };

        for (partition, (_, bytes)) in unsent {
            let sequence = self.next_sequences.entry(*partition).or_default();
            let header = BatchHeader {
                producer_id: identity.id,
                producer_epoch: identity.epoch,
                base_sequence: *sequence,
                ..BatchHeader::read(bytes).expect("this program has built the batch")
            };
            *bytes = batch::assemble(&header, &bytes[batch::HEADER_LEN..]).into();

            // After the largest sequence number comes zero.
            *sequence = sequence.wrapping_add(header.record_count) & i32::MAX;
        }
    }
}

impl Rejection {
    fn before_sending(failure: Failure) -> Rejection {
        Rejection {
            failure,
            is_retriable: true,
            may_be_appended: false,
        }
    }

    fn without_response(failure: Failure) -> Rejection {
        Rejection {
            is_retriable: failure.error.retryable,
            may_be_appended: true,
            failure,
        }
    }
}

/// If the cluster turns out to have no quorum, that replaces the message of every unavailability but a timeout. So the
/// failure is reported as the timeout that it is for these batches.
fn mark_in_doubt(failure: &mut Failure) {
    failure.error.message += "; the last records may have been written anyway";
    if failure.code() == Code::Deadline.exit() {
        failure.error.code = Code::Deadline;
    }
}

/// A broker that has just started responds with a retriable error until it has reserved a block of ids.
async fn request_identity(kafka: &mut Kafka) -> Result<Identity, Failure> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let deadline = Instant::now() + kafka.timeout();
    loop {
        let response = kafka.send_any(&request).await?;
        if !is_retriable(response.error_code) || Instant::now() >= deadline {
            check(response.error_code, "InitProducerId", None)?;
            return Ok(Identity {
                id: response.producer_id.0,
                epoch: response.producer_epoch,
            });
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn send_once(
    kafka: &mut Kafka,
    topic_id: &mut Option<Uuid>,
    unsent: &mut Unsent,
    produced: &mut Produced,
) -> Result<(), Rejection> {
    let topic = find(kafka, &produced.topic)
        .await
        .map_err(Rejection::before_sending)?;
    // Going on would count the deleted records as produced, and partition keys by the old number of partitions.
    if *topic_id.get_or_insert(topic.topic_id) != topic.topic_id {
        let message = format!(
            "topic {} has been recreated meanwhile, which has deleted the earlier records",
            produced.topic
        );
        return Err(Rejection {
            failure: Failure::new(Code::Stale, message),
            is_retriable: false,
            may_be_appended: false,
        });
    }

    let led = leaders(&topic);
    let mut by_leader: BTreeMap<i32, Vec<(i32, Bytes)>> = BTreeMap::new();
    for (partition, (_, batch)) in unsent.iter() {
        let Some(leader) = led.get(partition) else {
            let name = format!("{}/{partition}", produced.topic);
            let failure = Failure::new(Code::NoLeader, format!("{name} has no leader"));
            let hint = format!("chronikctl explain partition {name}");
            return Err(Rejection::before_sending(failure.hint(hint)));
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
        return Err(Rejection::without_response(Failure::new(
            Code::Internal,
            message,
        )));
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
    let topics = response.map_err(Rejection::without_response)?.responses;

    let mut failure = None;
    let mut are_all_retriable = true;
    let mut may_be_appended = false;
    for response in topics.iter().flat_map(|topic| &topic.partition_responses) {
        let partition = response.index;
        let code = response.error_code;
        let what = format!("{}/{partition}", produced.topic);
        if let Err(rejected) = check(code, &what, response.error_message.as_deref()) {
            // The error that rules out a retry is the one to report.
            if are_all_retriable {
                failure = Some(rejected);
            }
            are_all_retriable &= is_retriable(code);
            may_be_appended |=
                MAYBE_APPENDED.contains(&code) || (code == NOT_LEADER && !kafka.is_chronik());
        } else if let Some((records, _)) = unsent.remove(&partition) {
            produced.records += records;
            produced.batches.push(Batch {
                partition,
                base_offset: response.base_offset,
                records,
            });
        }
    }

    match failure {
        None => Ok(()),
        Some(failure) => Err(Rejection {
            failure,
            is_retriable: are_all_retriable,
            may_be_appended,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_in_doubt_that_ends_without_a_leader_is_a_timeout() {
        let mut failure = Failure::new(Code::NoLeader, "orders/0 has no leader");
        mark_in_doubt(&mut failure);
        assert_eq!(failure.error.code, Code::Deadline);
    }
}

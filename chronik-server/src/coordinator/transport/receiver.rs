//! Executes requests on the node that leads their destination: a coordinator's partition, or a participant.

use std::collections::HashMap;
use std::time::Duration;

use chronik_core::ids::GroupUid;
use chronik_core::tier::backup::Commit;
use chronik_core::transaction::{EnlistError, Grant, Outcome, ProducerEpoch, Standing};
use chronik_core::transaction_coordinator::{Participant, TransactionError};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::broker::{Appends, Broker, LocalCut, NO_MARKER, PendingAppend, View};
use crate::coordinator::{
    CoordinatorHandle, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, TransactionHandle, partition_index,
};
use crate::rpc::{TransactionReply, TransactionRequest};

/// A request fails after this time, so that it does not hold back the replies to the others of its call.
pub(super) const SERVE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct TransactionReceiver {
    broker: Broker,
    groups: CoordinatorHandle,
    transactions: TransactionHandle,
}

impl TransactionReceiver {
    pub(crate) fn new(
        broker: Broker,
        groups: CoordinatorHandle,
        transactions: TransactionHandle,
    ) -> Self {
        TransactionReceiver {
            broker,
            groups,
            transactions,
        }
    }

    /// Executes the requests concurrently, so that they share an fsync. Returns a reply to each.
    pub(crate) async fn serve(&self, requests: Vec<TransactionRequest>) -> Vec<TransactionReply> {
        let deadline = Instant::now() + SERVE_TIMEOUT;
        if let Some(cut) = self.broker.cuts().current() {
            self.place_commits(&cut, &requests).boxed().await;
        }

        let view = &self.broker.view();
        let now_ms = self.broker.deletion_guard().cluster_time_ms().cast_signed();
        let mut appends = Appends::default();
        let mut additions: HashMap<_, Vec<_>> = HashMap::new();
        for (producer, participant) in requests.iter().filter_map(addition) {
            additions.entry(producer).or_default().push(participant);
        }

        let start = |request: TransactionRequest| {
            // A producer's first request adds the partitions of its others too, so that they share one record.
            let added = addition(&request).map(|(producer, participant)| {
                additions
                    .remove(&producer)
                    .unwrap_or_else(|| vec![participant])
            });
            let marker = match request {
                TransactionRequest::End { group, end } if !holds_offsets(view, group) => {
                    Some(appends.push_marker(group, end, now_ms))
                }
                _ => None,
            };

            async move {
                let reply = timeout_at(deadline, self.execute(view, request, marker, added)).await;
                reply.ok().flatten().unwrap_or(TransactionReply::Failed)
            }
        };
        let replies: Vec<_> = requests.into_iter().map(start).collect();
        self.broker.append(appends);
        join_all(replies).await
    }

    /// Every commit marker passes here, so that a backup can tell on which side of its cut the transaction is.
    async fn place_commits(&self, cut: &LocalCut, requests: &[TransactionRequest]) {
        let mut groups = Vec::new();
        let mut commits = Vec::new();
        for request in requests {
            if let TransactionRequest::End { group, end } = request
                && end.outcome == Outcome::Commit
            {
                groups.push(*group);
                commits.push(Commit {
                    producer_id: end.producer.id,
                    serial: end.serial,
                });
            }
        }

        if !commits.is_empty() {
            let cuts = self.broker.cuts();
            cuts.prepare_change(cut, groups, commits).await;
        }
    }

    /// `marker` is the append that a request for a data partition has begun; `added` are the partitions that an
    /// enlistment adds.
    async fn execute(
        &self,
        view: &View,
        request: TransactionRequest,
        marker: Option<PendingAppend>,
        added: Option<Vec<Participant>>,
    ) -> Option<TransactionReply> {
        let destination = destination(view, &request)?;
        Some(match request {
            TransactionRequest::Enlist { enlist, .. } => {
                let id = enlist.transactional_id;
                let producer = enlist.producer;
                let group = enlist.partition;
                let coordinator = coordinator_of(view, &id)?;
                let serial = if let Some(participants) = added {
                    self.transactions
                        .add(id, producer, participants, None)
                        .await
                } else {
                    self.transactions.verify(id, producer, group).await
                };

                let grant = serial.map(|serial| Grant {
                    serial,
                    coordinator,
                });
                TransactionReply::Enlisted(grant.map_err(to_enlist_error))
            }
            TransactionRequest::Inquire { inquiry, aborts } => {
                let id = inquiry.producer.id;
                let serial = inquiry.serial;
                let is_finished = self
                    .transactions
                    .query(destination, id, serial, aborts)
                    .await;
                TransactionReply::Standing(if is_finished.ok()? {
                    Standing::Finished
                } else {
                    Standing::Ongoing
                })
            }
            TransactionRequest::End { group, end } => {
                let is_appended = match marker {
                    Some(marker) => marker.wait().await.ok()?.base_offset != NO_MARKER,
                    // The group coordinator applies the pending offsets with the marker.
                    None => self
                        .groups
                        .end_transaction(group, end)
                        .await
                        .map(|()| false)
                        .ok()?,
                };
                TransactionReply::Marked { is_appended }
            }
        })
    }
}

/// Returns the Raft group whose leader executes a request.
pub(super) fn destination(view: &View, request: &TransactionRequest) -> Option<GroupUid> {
    let coordinator = match request {
        TransactionRequest::End { group, .. } => return Some(*group),
        TransactionRequest::Enlist { enlist, .. } => {
            coordinator_of(view, &enlist.transactional_id)?
        }
        TransactionRequest::Inquire { inquiry, .. } => inquiry.coordinator,
    };
    let topic = view.catalog.topic(TRANSACTIONS_TOPIC)?;
    Some(topic.partitions.get(coordinator as usize)?.group)
}

/// Returns the producer and the partition of an enlistment that adds its partition.
fn addition(request: &TransactionRequest) -> Option<((String, ProducerEpoch), Participant)> {
    match request {
        TransactionRequest::Enlist {
            enlist,
            topic,
            partition,
        } if enlist.adds_partition => {
            let participant = Participant {
                group: enlist.partition,
                topic: topic.clone(),
                partition: *partition,
            };
            Some((
                (enlist.transactional_id.clone(), enlist.producer),
                participant,
            ))
        }
        _ => None,
    }
}

fn coordinator_of(view: &View, transactional_id: &str) -> Option<u32> {
    let topic = view.catalog.topic(TRANSACTIONS_TOPIC)?;
    Some(partition_index(transactional_id, topic.partitions.len()) as u32)
}

fn holds_offsets(view: &View, group: GroupUid) -> bool {
    let topic = view.catalog.topic(OFFSETS_TOPIC);
    topic.is_some_and(|topic| {
        topic
            .partitions
            .iter()
            .any(|partition| partition.group == group)
    })
}

fn to_enlist_error(error: TransactionError) -> EnlistError {
    use TransactionError as Error;
    match error {
        Error::Fenced => EnlistError::Fenced,
        Error::InvalidId | Error::UnknownProducer | Error::NotFound => EnlistError::WrongProducerId,
        Error::InvalidState | Error::NotEnlisted => EnlistError::NotEnlisted,
        // The coordinator is away or busy.
        _ => EnlistError::Unavailable,
    }
}

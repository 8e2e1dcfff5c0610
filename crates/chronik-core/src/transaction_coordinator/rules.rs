//! What each request does to the entry of its transactional id.

use std::sync::Arc;

use chronik_fault::injected;

use super::entry::{Decision, Entry, Participant, Phase};
use super::machine::Config;
use super::message::{Cause, Reply, TransactionError};
use crate::ids::GroupUid;
use crate::pool::Tenant;
use crate::transaction::{Outcome, ProducerEpoch, Serial};

pub(super) enum Step {
    /// Nothing changes.
    Reply(Reply),
    Write(Entry, Reply),
    /// Writes a decision. Without a reply the request then waits.
    Decide(Entry, Cause, Option<Reply>),
    /// The request is served again once the markers are confirmed.
    Wait,
}

/// The rules, with what they need to know beside the entry.
pub(super) struct Rules<'a> {
    pub(super) config: &'a Config,
    pub(super) now_ms: u64,
}

impl Rules<'_> {
    pub(super) fn init(
        &self,
        entry: Option<Entry>,
        tenant: &Tenant,
        timeout_ms: i32,
        expected: Option<ProducerEpoch>,
        new_producer_id: Option<i64>,
    ) -> Result<Step, TransactionError> {
        if !(1..=self.config.max_timeout_ms).contains(&timeout_ms) {
            return Err(TransactionError::InvalidTimeout);
        }

        let producer = match &entry {
            None => first_epoch(new_producer_id)?,
            Some(entry) => {
                let current = entry.current();
                let is_retry = expected.is_some() && expected == entry.previous;
                if is_retry
                    && !entry.phase.is_unfinished()
                    && current.epoch <= self.config.last_epoch
                {
                    return Ok(Step::Reply(Reply::Producer(current)));
                }
                if !is_retry && expected.is_some_and(|expected| expected != current) {
                    return Err(TransactionError::Fenced);
                }

                match entry.phase {
                    Phase::Ongoing => {
                        let aborted = Entry {
                            previous: expected,
                            ..self.abort(entry, Cause::Fenced)
                        };
                        return Ok(Step::Decide(aborted, Cause::Fenced, None));
                    }
                    Phase::Prepare(_) => return Ok(Step::Wait),
                    Phase::Empty | Phase::Complete(_) => self.raise(current, new_producer_id)?,
                }
            }
        };

        let entry = Entry {
            owner: entry.as_ref().map_or(tenant, |entry| &entry.owner).clone(),
            producer,
            next_producer_id: None,
            previous: expected,
            timeout_ms,
            phase: Phase::Empty,
            serial: entry.as_ref().map_or(Serial(0), |entry| entry.serial),
            started_ms: None,
            updated_ms: self.now_ms,
            participants: Arc::default(),
            decision: entry.and_then(|entry| entry.decision),
        };
        Ok(Step::Write(entry, Reply::Producer(producer)))
    }

    /// `serial` is used if a transaction begins.
    pub(super) fn add(
        &self,
        mut entry: Entry,
        producer: ProducerEpoch,
        participants: &[Participant],
        serial: Serial,
    ) -> Result<Step, TransactionError> {
        check_producer(&entry, producer)?;
        match entry.phase {
            Phase::Prepare(_) => return Ok(Step::Wait),
            Phase::Ongoing => {
                if participants
                    .iter()
                    .all(|new| entry.participants.contains_key(&new.group))
                {
                    return Ok(Step::Reply(Reply::Enlisted(entry.serial)));
                }
            }
            Phase::Empty | Phase::Complete(_) => {
                entry.phase = Phase::Ongoing;
                entry.serial = serial;
                entry.started_ms = Some(self.now_ms);
                entry.previous = None;
                // From now on an EndTxn with this pair means the new transaction.
                entry.decision.take_if(|last| last.producer == producer);
            }
        }

        let added = participants.iter().map(|new| (new.group, new.clone()));
        Arc::make_mut(&mut entry.participants).extend(added);
        let reply = Reply::Enlisted(entry.serial);
        Ok(Step::Write(entry, reply))
    }

    pub(super) fn verify(
        entry: &Entry,
        producer: ProducerEpoch,
        group: GroupUid,
    ) -> Result<Step, TransactionError> {
        check_producer(entry, producer)?;
        if entry.phase == Phase::Ongoing && entry.participants.contains_key(&group) {
            Ok(Step::Reply(Reply::Enlisted(entry.serial)))
        } else {
            Err(TransactionError::NotEnlisted)
        }
    }

    pub(super) fn end(
        &self,
        mut entry: Entry,
        producer: ProducerEpoch,
        outcome: Outcome,
        raises_epoch: bool,
        new_producer_id: Option<i64>,
    ) -> Result<Step, TransactionError> {
        let current = entry.current();
        // A client of KIP-890 cannot know whether a failed Produce began a transaction, so it may always abort.
        let may_be_empty = raises_epoch && outcome == Outcome::Abort;
        if let Some(last) = entry.decision
            && last.producer == producer
            && !(may_be_empty && producer == current)
        {
            if last.outcome == outcome {
                return Ok(Step::Reply(Reply::Producer(last.next)));
            }
            if last.next == current {
                return Err(TransactionError::InvalidState);
            }
        }

        // The coordinator has aborted it already, and no other producer has taken over.
        if may_be_empty
            && entry.previous == Some(producer)
            && entry.phase.outcome() == Some(Outcome::Abort)
            && current.epoch <= self.config.last_epoch
        {
            return Ok(Step::Reply(Reply::Producer(current)));
        }

        check_producer(&entry, producer)?;
        let is_empty = match entry.phase {
            Phase::Ongoing => false,
            _ if !may_be_empty => return Err(TransactionError::InvalidState),
            Phase::Prepare(_) => return Ok(Step::Wait),
            Phase::Empty | Phase::Complete(_) => true,
        };

        let mut next = current;
        if raises_epoch {
            next = self.raise(current, new_producer_id)?;
            entry.producer.epoch += 1;
            entry.next_producer_id = if next.id == current.id {
                None
            } else {
                Some(next.id)
            };
            entry.previous = Some(current);
        }

        entry.phase = Phase::Prepare(outcome);
        entry.decision = Some(Decision {
            producer,
            outcome,
            next,
        });

        let reply = Reply::Producer(next);
        Ok(if is_empty {
            Step::Write(entry.complete(), reply)
        } else {
            Step::Decide(entry, Cause::Client, Some(reply))
        })
    }

    /// Aborts an ongoing transaction without its producer. The raised epoch keeps that producer from continuing as if
    /// nothing had happened, and so from committing only the rest.
    pub(super) fn abort(&self, entry: &Entry, cause: Cause) -> Entry {
        let mut aborted = entry.clone();
        aborted.phase = Phase::Prepare(Outcome::Abort);
        if !(cause == Cause::Timeout && injected!(NoEpochRaiseOnTimeout)) {
            aborted.previous = Some(entry.producer);
            aborted.producer.epoch = entry.producer.epoch.saturating_add(1);
        }
        aborted
    }

    fn raise(
        &self,
        current: ProducerEpoch,
        new_producer_id: Option<i64>,
    ) -> Result<ProducerEpoch, TransactionError> {
        if current.epoch < self.config.last_epoch {
            Ok(ProducerEpoch {
                epoch: current.epoch + 1,
                ..current
            })
        } else {
            first_epoch(new_producer_id)
        }
    }
}

fn first_epoch(new_producer_id: Option<i64>) -> Result<ProducerEpoch, TransactionError> {
    let id = new_producer_id.ok_or(TransactionError::NeedsProducerId)?;
    Ok(ProducerEpoch { id, epoch: 0 })
}

/// The highest epoch is for markers only.
fn check_producer(entry: &Entry, producer: ProducerEpoch) -> Result<(), TransactionError> {
    let current = entry.current();
    if producer.id != current.id {
        return Err(TransactionError::UnknownProducer);
    }
    if producer.epoch == current.epoch && producer.epoch < i16::MAX {
        Ok(())
    } else {
        Err(TransactionError::Fenced)
    }
}

//! A leader's decisions about transactions: which batches may enter the log, and which requests get a marker.

use bytes::Bytes;
use chronik_fault::injected;
use chronik_records::{BatchHeader, Marker, batch};

use super::{Action, Cycle, Outcome, Payload, Queued, Replica, epoch};
use crate::partition::TransactionView;
use crate::partition::control::{Control, Open};
use crate::partition::enlistments::{Overdue, Question};
use crate::partition::log::Rejected;
use crate::partition::producers::{SequenceError, Verdict};
use crate::transaction::{self, End, Enlist, EnlistError, Grant, ProducerEpoch, Serial};

/// How a transactional batch gets into a partition in which its transaction is not open yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The leader asks the coordinator.
    Ask(Enlist),
    /// The caller has asked, in the leader epoch that it passes as the expected one. Only such a batch may lack a
    /// sequence. `now_ms` dates the marker of an older transaction that is still open.
    Granted { grant: Grant, now_ms: i64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    #[error(transparent)]
    Enlist(#[from] EnlistError),
    #[error("a producer with an open transaction can only send transactional batches")]
    PlainBatch,
    #[error("the partition has too many waiting, open or aborted transactions")]
    Busy,
    #[error(
        "a producer cannot send a control batch, or a transactional batch without its producer id"
    )]
    Malformed,
}

/// What happens to a batch that is not rejected.
enum Step {
    /// It is placed like any other batch.
    Place,
    /// It waits for the coordinator, or behind a batch that does.
    Wait(Option<Enlist>),
    /// Its transaction is opened first.
    Open(Grant, i64),
}

impl<T> Replica<T> {
    /// Takes the answer to an [`Action::Enlist`]. One that is repeated, or from another term, has no effect.
    pub fn enlisted(
        &mut self,
        question: Question,
        answer: Result<Grant, EnlistError>,
        now_ms: i64,
        out: &mut Vec<Action<T>>,
    ) {
        let mut batches = self.enlistments.release(question);
        let Some(Payload::Batch(first, _, _, admission)) =
            batches.first_mut().map(|queued| &mut queued.payload)
        else {
            return;
        };

        match answer {
            Ok(grant) => *admission = Some(Box::new(Admission::Granted { grant, now_ms })),
            Err(error) => {
                let asked = first.producer_epoch;
                let is_asked = |queued: &mut Queued<T>| {
                    queued
                        .header()
                        .is_some_and(|header| header.producer_epoch == asked)
                };
                for queued in batches.extract_if(.., is_asked) {
                    self.reject(queued, Outcome::Rejected(enlist_error(error)), out);
                }
            }
        }

        // In front, because later batches of the producer may be queued.
        for mut queued in batches.into_iter().rev() {
            queued.expected_epoch.get_or_insert(question.leader_epoch);
            self.queued.push_front(queued);
        }
    }

    /// Queues a marker request, which needs only a majority of replicas.
    ///
    /// The outcome is [`Outcome::Appended`] once its marker is committed. It is [`Outcome::Done`] if the transaction had
    /// its marker before, or was abandoned and got an abort marker in place of a commit marker.
    pub fn end_transaction(
        &mut self,
        ticket: T,
        end: End,
        now_ms: i64,
        expected_epoch: Option<i32>,
    ) {
        self.queued.push_back(Queued {
            ticket,
            payload: Payload::End(end, now_ms),
            expected_epoch,
            user: None,
        });
    }

    /// Consumers with `read_committed` see the records below this offset.
    pub fn last_stable_offset(&self) -> i64 {
        let stable = self.log.last_stable_offset();
        if injected!(LsoOffByOne) {
            self.log.high_watermark().min(stable + 1)
        } else {
            stable
        }
    }

    /// Returns the leader's work on transactions that stay open. It asks about each one every `after_ms`, counted from
    /// the call that first saw it.
    pub fn check_open(&mut self, now_ms: i64, after_ms: i64) -> Vec<Overdue> {
        if !self.group.is_leader() {
            return Vec::new();
        }
        self.enlistments
            .check_open(self.log.transactions(), now_ms, after_ms)
    }

    /// When [`Replica::check_open`] first saw the oldest transaction that is still open.
    pub fn oldest_open_since_ms(&self) -> Option<i64> {
        self.enlistments
            .oldest_open_since_ms(self.log.transactions())
    }

    /// Shortens the list of aborted transactions if it has reached `max_listed`, and returns by how many. Readers get the
    /// same records either way, so replicas need not agree on when they do this.
    pub fn limit_aborted(&mut self, max_listed: usize) -> usize {
        let stable_offset = self.log.last_stable_offset();
        self.log
            .transactions_mut()
            .limit_aborted(max_listed, stable_offset)
    }

    /// Returns what a compaction pass that starts now must know.
    pub fn transaction_view(&self, tombstones_below: i64) -> TransactionView {
        let stable = self.last_stable_offset();
        let erasable_below = if injected!(MarkerErasedEarly) {
            stable
        } else {
            self.log.erasable_below(tombstones_below)
        };

        TransactionView::new(stable, erasable_below, self.log.transactions())
    }

    /// Returns the request if it may be placed now. Otherwise it waits or is rejected.
    pub(super) fn admit(
        &mut self,
        queued: Queued<T>,
        cycle: &mut Cycle,
        out: &mut Vec<Action<T>>,
    ) -> Option<Queued<T>> {
        let Payload::Batch(header, _, _, admission) = &queued.payload else {
            return Some(queued);
        };

        let producer = producer_of(header);
        match self.choose_step(header, admission.as_deref()) {
            Ok(Step::Place) => Some(queued),
            Ok(Step::Open(grant, now_ms)) => {
                self.append_open(producer, grant, now_ms, cycle);
                Some(queued)
            }
            Ok(Step::Wait(enlist)) if self.enlistments.has_room(producer.id) => {
                let leader_epoch = epoch(self.group.term());
                let question = self.enlistments.hold(producer.id, leader_epoch, queued);
                if let Some(question) = question
                    && let Some(enlist) = enlist
                {
                    out.push(Action::Enlist(question, enlist));
                }
                None
            }
            refused => {
                let rejected = refused.err().unwrap_or(TransactionError::Busy.into());
                self.reject(queued, Outcome::Rejected(rejected), out);
                None
            }
        }
    }

    /// Responds to a request that is not proposed. A producer without state may begin with any sequence, so if it will
    /// retry, its later batches must be kept from overtaking this one.
    pub(super) fn reject(&mut self, queued: Queued<T>, outcome: Outcome, out: &mut Vec<Action<T>>) {
        let is_retried = outcome == Outcome::NotEnoughReplicas
            || outcome == Outcome::Rejected(TransactionError::Busy.into())
            || outcome == Outcome::Rejected(enlist_error(EnlistError::Unavailable));
        if let Some(header) = queued.header()
            && is_retried
            && header.is_idempotent()
            && header.base_sequence >= 0
            && (!header.is_transactional() || !self.log.producers().contains(header.producer_id))
        {
            self.enlistments.turn_away(header);
        }

        out.push(Action::Respond(queued.ticket, outcome));
    }

    /// Whether a batch outside a transaction was pipelined behind one that has yet to be retried. It is then refused in the
    /// same way. After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would bump its epoch, and send the batches of all its
    /// partitions again, including those that are stored already.
    pub(super) fn follows_refused_batch(&self, batch: &BatchHeader) -> bool {
        let awaited = self.enlistments.awaited_retry(batch);
        if batch.is_transactional() || awaited.is_none_or(|awaited| batch.base_sequence <= awaited)
        {
            return false;
        }

        let producers = self.log.producers();
        !producers.contains(batch.producer_id) || producers.check_sequence(batch).is_err()
    }

    /// Appends the entries that a marker request needs, if any; returns its outcome once the log is committed.
    pub(super) fn mark(&mut self, mut end: End, now_ms: i64, cycle: &mut Cycle) -> Outcome {
        let requested = end.outcome;
        let ends_any = injected!(RepeatedMarkerEndsNext);
        match self.log.transactions().open_of(end.producer.id) {
            Some(it) if it.open.serial == end.serial || ends_any => {
                if it.is_abandoned {
                    end.outcome = transaction::Outcome::Abort;
                }
            }
            _ if self.highest_serial(end.producer.id) >= Some(end.serial) => return Outcome::Done,
            // The serial is recorded so that a late grant is refused. The marker may be lost with this leader, and
            // the entry that remains must not admit the batches of the next transaction.
            _ => {
                let producer = ProducerEpoch {
                    epoch: Open::NO_EPOCH,
                    ..end.producer
                };
                let grant = Grant {
                    serial: end.serial,
                    coordinator: end.coordinator,
                };
                self.append_open(producer, grant, now_ms, cycle);
            }
        }

        let base_offset = self.append_marker(end, now_ms, cycle);
        if end.outcome == requested {
            Outcome::Appended { base_offset }
        } else {
            Outcome::Done
        }
    }

    fn choose_step(
        &self,
        batch: &BatchHeader,
        admission: Option<&Admission>,
    ) -> Result<Step, Rejected> {
        let id = batch.producer_id;
        let is_malformed = batch.is_control()
            || (batch.is_transactional() && !batch.is_idempotent())
            || matches!(admission, Some(Admission::Ask(it)) if it.producer != producer_of(batch));
        if is_malformed {
            return Err(TransactionError::Malformed.into());
        }
        if self.enlistments.is_waiting(id) {
            return Ok(Step::Wait(None));
        }

        let open = self.log.transactions().open_of(id);
        if !batch.is_transactional() && open.is_none() {
            return Ok(Step::Place);
        }
        if batch.base_sequence < 0 && !matches!(admission, Some(Admission::Granted { .. })) {
            return Err(SequenceError::Incomplete.into());
        }
        if let Verdict::Duplicate(_) = self.log.producers().check_sequence(batch)? {
            return Ok(Step::Place);
        }
        if !batch.is_transactional() {
            return Err(TransactionError::PlainBatch.into());
        }

        let got = batch.producer_epoch;
        let current = open.map_or(Open::NO_EPOCH, |transaction| {
            transaction.open.producer.epoch
        });
        if got < current {
            return Err(SequenceError::OldEpoch { got, current }.into());
        }

        let open_serial = open
            .filter(|transaction| got == current && !transaction.is_abandoned)
            .map(|transaction| transaction.open.serial);
        match admission {
            Some(Admission::Granted { grant, .. }) if open_serial == Some(grant.serial) => {
                Ok(Step::Place)
            }
            Some(Admission::Granted { grant, now_ms }) => {
                self.check_grant(id, *grant)?;
                Ok(Step::Open(*grant, *now_ms))
            }
            _ if open_serial.is_some() || injected!(EnlistmentSkipped) => Ok(Step::Place),
            Some(Admission::Ask(enlist)) => {
                self.check_first_sequence(batch, enlist.adds_partition)?;
                Ok(Step::Wait(Some(enlist.clone())))
            }
            None => Err(enlist_error(EnlistError::NotEnlisted)),
        }
    }

    fn check_grant(&self, producer_id: i64, grant: Grant) -> Result<(), Rejected> {
        let is_late = self.highest_serial(producer_id) >= Some(grant.serial);
        if is_late && !injected!(LateGrantAccepted) {
            return Err(enlist_error(EnlistError::NotEnlisted));
        }
        if self.log.transactions().is_full() {
            return Err(TransactionError::Busy.into());
        }
        Ok(())
    }

    /// Checks the sequence of a producer without state. With KIP-890 every transaction has an epoch of its own.
    fn check_first_sequence(
        &self,
        batch: &BatchHeader,
        starts_at_zero: bool,
    ) -> Result<(), SequenceError> {
        if self.log.producers().contains(batch.producer_id) {
            return Ok(());
        }

        let got = batch.base_sequence;
        match self.enlistments.awaited_retry(batch) {
            _ if starts_at_zero && got != 0 => Err(SequenceError::EpochNotAtZero { got }),
            Some(awaited) if got > awaited => Err(SequenceError::OutOfOrder {
                got,
                last: awaited - 1,
            }),
            _ => Ok(()),
        }
    }

    fn highest_serial(&self, producer_id: i64) -> Option<Serial> {
        let open = self.log.transactions().open_of(producer_id);
        let marker = self
            .log
            .producers()
            .get(producer_id)
            .and_then(|producer| producer.marker);
        open.map(|transaction| transaction.open.serial)
            .max(marker.map(|marker| marker.serial))
    }

    /// The coordinator begins a transaction only after the previous one has all its markers, so an older one that is
    /// still open here is not known to it.
    fn append_open(
        &mut self,
        producer: ProducerEpoch,
        grant: Grant,
        now_ms: i64,
        cycle: &mut Cycle,
    ) {
        if let Some(older) = self.log.transactions().open_of(producer.id) {
            self.append_marker(older.inquiry().abort(), now_ms, cycle);
        }
        let open = Open {
            producer,
            serial: grant.serial,
            coordinator: grant.coordinator,
            first_offset: self.log.end_offset(),
        };
        self.append_entry(Control::Open(open).encode(), cycle);
        self.enlistments.on_admitted(producer.id);
    }

    /// Returns the marker's offset.
    fn append_marker(&mut self, end: End, now_ms: i64, cycle: &mut Cycle) -> i64 {
        let marker = Marker {
            is_commit: end.outcome == transaction::Outcome::Commit,
            coordinator_epoch: end.coordinator_epoch,
        };
        let mut bytes = marker.build(end.producer.id, end.producer.epoch, now_ms);
        let offset = self.log.end_offset();
        batch::assign_offset(&mut bytes, offset, epoch(self.group.term()));
        self.append_entry(Bytes::from(bytes), cycle);
        offset
    }
}

fn producer_of(batch: &BatchHeader) -> ProducerEpoch {
    ProducerEpoch {
        id: batch.producer_id,
        epoch: batch.producer_epoch,
    }
}

fn enlist_error(error: EnlistError) -> Rejected {
    TransactionError::Enlist(error).into()
}

#[cfg(test)]
mod tests;

//! What only a leader knows about transactions: the batches that wait for their coordinator, and since when a
//! transaction has been open. It is dropped when leadership changes.

use std::collections::BTreeMap;

use chronik_records::BatchHeader;

use super::transactions::{MAX_OPEN, Transactions};
use crate::transaction::{End, Inquiry, Serial};

/// Well above the five requests that an idempotent producer may have in flight.
pub(super) const MAX_WAITING_BATCHES: usize = 32;
pub(super) const MAX_WAITING_PRODUCERS: usize = 1024;

/// Identifies one enlistment among all that any leader of the partition has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Question {
    pub(super) leader_epoch: i32,
    number: u64,
    producer_id: i64,
}

/// What the leader does about a transaction that has not got its marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overdue {
    Ask(Inquiry),
    /// A restore or a forced recovery left it open.
    Abort(End),
}

/// `B` is a queued batch. All maps are by producer id.
pub(super) struct Enlistments<B> {
    waiting: BTreeMap<i64, Waiting<B>>,
    questions: u64,
    turned_away: BTreeMap<i64, AwaitedRetry>,
    watched: BTreeMap<i64, Watched>,
}

/// The batches of one producer that wait for the coordinator's answer to `question`, oldest first.
struct Waiting<B> {
    question: Question,
    batches: Vec<B>,
}

/// The earliest batch that a producer was told to retry.
#[derive(Clone, Copy)]
struct AwaitedRetry {
    epoch: i16,
    sequence: i32,
}

struct Watched {
    serial: Serial,
    since_ms: i64,
    asked_ms: i64,
}

impl<B> Enlistments<B> {
    pub(super) fn new() -> Enlistments<B> {
        Enlistments {
            waiting: BTreeMap::new(),
            questions: 0,
            turned_away: BTreeMap::new(),
            watched: BTreeMap::new(),
        }
    }

    pub(super) fn is_waiting(&self, producer_id: i64) -> bool {
        self.waiting.contains_key(&producer_id)
    }

    pub(super) fn has_room(&self, producer_id: i64) -> bool {
        match self.waiting.get(&producer_id) {
            Some(waiting) => waiting.batches.len() < MAX_WAITING_BATCHES,
            None => self.waiting.len() < MAX_WAITING_PRODUCERS,
        }
    }

    /// Returns the question to ask if it is the first batch that waits for this producer.
    pub(super) fn hold(
        &mut self,
        producer_id: i64,
        leader_epoch: i32,
        batch: B,
    ) -> Option<Question> {
        debug_assert!(
            self.has_room(producer_id),
            "the number of waiting batches is bounded"
        );

        if let Some(waiting) = self.waiting.get_mut(&producer_id) {
            waiting.batches.push(batch);
            return None;
        }

        self.questions += 1;
        let question = Question {
            leader_epoch,
            number: self.questions,
            producer_id,
        };
        let batches = vec![batch];
        self.waiting
            .insert(producer_id, Waiting { question, batches });
        Some(question)
    }

    /// Returns the batches that waited for an answer, oldest first; none if it is late or repeated.
    pub(super) fn release(&mut self, question: Question) -> Vec<B> {
        let id = question.producer_id;
        let mut found = self
            .waiting
            .extract_if(id..=id, |_, waiting| waiting.question == question);
        found
            .next()
            .map_or(Vec::new(), |(_, waiting)| waiting.batches)
    }

    /// Returns all waiting batches.
    pub(super) fn clear(&mut self) -> impl Iterator<Item = B> + use<B> {
        self.turned_away.clear();
        self.watched.clear();
        let waiting = std::mem::take(&mut self.waiting).into_values();
        waiting.flat_map(|waiting| waiting.batches)
    }

    pub(super) fn turn_away(&mut self, batch: &BatchHeader) {
        if self.turned_away.len() >= MAX_OPEN {
            self.turned_away.pop_first();
        }

        let new = AwaitedRetry {
            epoch: batch.producer_epoch,
            sequence: batch.base_sequence,
        };
        let lowest = self.turned_away.entry(batch.producer_id).or_insert(new);
        if new.epoch > lowest.epoch || (new.epoch == lowest.epoch && new.sequence < lowest.sequence)
        {
            *lowest = new;
        }
    }

    /// The sequence whose retry a producer must send before any later batch.
    pub(super) fn awaited_retry(&self, batch: &BatchHeader) -> Option<i32> {
        let retry = self.turned_away.get(&batch.producer_id)?;
        if retry.epoch == batch.producer_epoch {
            Some(retry.sequence)
        } else {
            None
        }
    }

    /// Forgets the awaited retry of a producer that has got into the log.
    pub(super) fn on_admitted(&mut self, producer_id: i64) {
        self.turned_away.remove(&producer_id);
    }

    pub(super) fn check_open(
        &mut self,
        transactions: &Transactions,
        now_ms: i64,
        after_ms: i64,
    ) -> Vec<Overdue> {
        self.watched
            .retain(|id, watched| watched.is_open(*id, transactions));
        let mut overdue = Vec::new();
        for transaction in transactions.open() {
            let inquiry = transaction.inquiry();
            let watched = self.watched.entry(inquiry.producer.id).or_insert(Watched {
                serial: inquiry.serial,
                since_ms: now_ms,
                asked_ms: now_ms,
            });
            // The clock may have been set back.
            watched.asked_ms = watched.asked_ms.min(now_ms);
            if transaction.is_abandoned {
                overdue.push(Overdue::Abort(inquiry.abort()));
            } else if now_ms.saturating_sub(watched.asked_ms) >= after_ms {
                watched.asked_ms = now_ms;
                overdue.push(Overdue::Ask(inquiry));
            }
        }

        overdue
    }

    pub(super) fn oldest_open_since_ms(&self, transactions: &Transactions) -> Option<i64> {
        let open = self
            .watched
            .iter()
            .filter(|(id, watched)| watched.is_open(**id, transactions));
        open.map(|(_, watched)| watched.since_ms).min()
    }
}

impl Watched {
    fn is_open(&self, producer_id: i64, transactions: &Transactions) -> bool {
        let open = transactions.open_of(producer_id);
        open.is_some_and(|transaction| transaction.open.serial == self.serial)
    }
}

//! Drives a coordinator as the server's runtime does: it loads the log, appends in its leader epoch, and takes snapshots.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_core::coordinator::{
    Action, AppendError, Event, RawRecord, StateMachine, Ticket, Token,
};
use chronik_core::partition::{Admission, Control, Outcome};
use chronik_core::transaction::{self, Grant, ProducerEpoch};
use chronik_records::batch::HEADER_LEN;
use chronik_records::{BatchBuilder, records};

use super::Caller;
use super::host::{Host, Row};

pub(super) struct Runtime<M: StateMachine> {
    pub(super) serving: Option<Serving<M>>,
    pub(super) requests: Vec<(Caller, M::Request)>,
    /// By the number of the batch.
    pub(super) outcomes: BTreeMap<u64, Outcome>,
    /// It does nothing before this time, unless its replica leads again. Then it acts before it notices the new epoch.
    pub(super) stalled_until_ms: u64,
}

pub(super) struct Serving<M: StateMachine> {
    pub(super) machine: M,
    pub(super) epoch: i32,
    /// The first offset that the image does not cover.
    pub(super) next_offset: i64,
    callers: BTreeMap<Ticket, Caller>,
    replies: Vec<(Caller, Option<M::Reply>)>,
    /// Numbers tickets and batches, and begins above those of earlier loads.
    counter: u64,
    submitted: VecDeque<Submitted>,
    /// It is proposed once the batches up to this number are committed.
    snapshot: Option<(u64, Control)>,
}

struct Submitted {
    number: u64,
    token: Option<Token>,
    keys: Vec<Bytes>,
}

impl<M: StateMachine> Default for Runtime<M> {
    fn default() -> Self {
        Runtime {
            serving: None,
            requests: Vec::new(),
            outcomes: BTreeMap::new(),
            stalled_until_ms: 0,
        }
    }
}

impl<M: StateMachine> Runtime<M> {
    /// Returns the replies; a caller without one has not reached the coordinator.
    pub(super) fn run_turn(
        &mut self,
        now_ms: u64,
        host: &mut Host,
        config: &M::Config,
        takes_snapshot: bool,
    ) -> Vec<(Caller, Option<M::Reply>)> {
        let leads = host.replica.group().is_serving().then(|| host.epoch());
        let Some(serving) = &mut self.serving else {
            self.serving = leads.map(|_| Serving::load(now_ms, host, config.clone()));
            return self.requests.drain(..).map(|it| (it.0, None)).collect();
        };
        if now_ms < self.stalled_until_ms && leads.is_none_or(|epoch| epoch == serving.epoch) {
            return Vec::new();
        }

        self.stalled_until_ms = 0;
        let is_current = serving.complete_batches(now_ms, host, &mut self.outcomes);
        for (caller, request) in self.requests.drain(..) {
            let ticket = Ticket(serving.count());
            serving.callers.insert(ticket, caller);
            if is_current {
                serving.step(now_ms, host, Event::Request { ticket, request });
            }
        }

        if is_current && serving.machine.next_deadline_ms() <= now_ms {
            serving.step(now_ms, host, Event::Tick);
        }
        if is_current {
            serving.advance_snapshot(host, takes_snapshot);
        }

        let mut replies = std::mem::take(&mut serving.replies);
        if !is_current || leads != Some(serving.epoch) {
            let callers = std::mem::take(&mut serving.callers).into_values();
            replies.extend(callers.map(|caller| (caller, None)));
            self.serving = None;
        }
        replies
    }
}

impl<M: StateMachine> Serving<M> {
    fn load(now_ms: u64, host: &Host, config: M::Config) -> Serving<M> {
        let log = host.replica.log();
        let (offset, mut image) = match log.kept() {
            Some((offset, state)) => (*offset, M::restore(state).expect("a snapshot decodes")),
            None => (0, M::Image::default()),
        };
        for (_, row) in host.batches(offset, log.high_watermark()) {
            replay::<M>(&mut image, row);
        }

        Serving {
            machine: M::load(config, image, now_ms),
            epoch: host.epoch(),
            next_offset: log.high_watermark(),
            callers: BTreeMap::new(),
            replies: Vec::new(),
            counter: now_ms << 16,
            submitted: VecDeque::new(),
            snapshot: None,
        }
    }

    fn count(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Reports the outcomes that are next in order. Returns false if the log may hold records that the image does not.
    fn complete_batches(
        &mut self,
        now_ms: u64,
        host: &mut Host,
        outcomes: &mut BTreeMap<u64, Outcome>,
    ) -> bool {
        while let Some(outcome) = self
            .submitted
            .front()
            .and_then(|it| outcomes.remove(&it.number))
        {
            let batch = self.submitted.pop_front().expect("it has an outcome");
            let result = match outcome {
                Outcome::Appended { base_offset } if base_offset == self.next_offset => {
                    self.next_offset += batch.keys.len().max(1) as i64;
                    Ok(())
                }
                Outcome::Done => Err(AppendError::AlreadyMarked),
                Outcome::Rejected(_) => {
                    self.snapshot.take_if(|(last, _)| batch.number <= *last);
                    Err(AppendError::Unavailable)
                }
                _ => return false,
            };
            if let Some(token) = batch.token {
                self.step(now_ms, host, Event::Appended { token, result });
            }
        }
        true
    }

    fn step(&mut self, now_ms: u64, host: &mut Host, event: Event<M::Request>) {
        let mut actions = Vec::new();
        self.machine.step(now_ms, event, &mut actions);
        for action in actions {
            match action {
                Action::Reply { ticket, reply } => {
                    let caller = self.callers.remove(&ticket).expect("one reply per request");
                    self.replies.push((caller, Some(reply)));
                }
                Action::Append { token, records } => self.append(host, Some(token), &records, None),
                Action::AppendTransactional {
                    token,
                    producer,
                    grant,
                    records,
                } => self.append(host, Some(token), &records, Some((producer, grant))),
                Action::AppendMarker { token, end } => {
                    let caller = self.track(Some(token), &[]);
                    host.replica
                        .end_transaction(caller, end, now_ms as i64, Some(self.epoch));
                }
            }
        }
    }

    /// Appends the live records again, except those with a newer one in flight, and then trims the log before them.
    fn advance_snapshot(&mut self, host: &mut Host, begins: bool) {
        if begins && self.snapshot.is_none() {
            let is_changing = |key| self.submitted.iter().any(|it| it.keys.contains(&key));
            let is_changing = |record: &RawRecord| is_changing(record.key.clone());
            let live = self.machine.live_records().map(|(_, record)| record);
            let live: Vec<RawRecord> = live.filter(|it| !is_changing(it)).collect();
            if !live.is_empty() {
                self.append(host, None, &live, None);
            }
            let offset = self.next_offset;
            let state = self.machine.snapshot();
            self.snapshot = Some((self.counter, Control::Keep { offset, state }));
        }

        let oldest = self.submitted.front().map_or(u64::MAX, |it| it.number);
        if let Some((_, keep)) = self.snapshot.take_if(|(last, _)| *last < oldest) {
            host.replica
                .propose_control(Caller::Operator, keep, Some(self.epoch));
        }
    }

    fn append(
        &mut self,
        host: &mut Host,
        token: Option<Token>,
        records: &[RawRecord],
        transaction: Option<(ProducerEpoch, Grant)>,
    ) {
        let mut builder = transaction.map_or_else(BatchBuilder::default, |(producer, _)| {
            BatchBuilder::transactional(producer.id, producer.epoch, -1)
        });
        for record in records {
            builder.push(0, Some(&record.key), record.value.as_deref(), &[]);
        }
        let admission = transaction.map(|(_, grant)| Admission::Granted { grant, now_ms: 0 });
        let caller = self.track(token, records);
        host.produce(caller, &builder, Some(self.epoch), admission);
    }

    fn track(&mut self, token: Option<Token>, records: &[RawRecord]) -> Caller {
        let number = self.count();
        self.submitted.push_back(Submitted {
            number,
            token,
            keys: records.iter().map(|record| record.key.clone()).collect(),
        });
        Caller::Batch(number)
    }
}

/// Applies a batch or a marker to an image.
pub(super) fn replay<M: StateMachine>(image: &mut M::Image, row: &Row) {
    let Some(header) = &row.header else { return };
    if let Some(outcome) = marker_outcome(row) {
        return M::replay_marker(image, header.producer_id, outcome);
    }

    for (key, value) in keys_and_values(row) {
        let is_read = if header.is_transactional() {
            M::replay_transactional(image, header.producer_id, key, value).is_ok()
        } else {
            M::replay(image, key, value).is_ok()
        };
        assert!(is_read, "a coordinator cannot read its record");
    }
}

pub(super) fn marker_outcome(row: &Row) -> Option<transaction::Outcome> {
    row.marker.map(|marker| {
        if marker.is_commit {
            transaction::Outcome::Commit
        } else {
            transaction::Outcome::Abort
        }
    })
}

pub(super) fn keys_and_values(row: &Row) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let headers = row.header.iter();
    let all = headers.flat_map(|header| records(header, &row.entry.data[HEADER_LEN..]));
    all.map(|record| record.expect("a whole record"))
        .map(|record| (record.key.unwrap_or_default(), record.value))
}

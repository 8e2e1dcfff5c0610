//! What a connection has done in the current window of five seconds and in the one before. Time comes in as a value.

use std::ops::AddAssign;

use crate::telemetry::metrics::Limit;

pub(super) const WINDOW_MS: u64 = 5_000;
/// A connection's further topics are counted together.
pub(crate) const MAX_TOPICS: usize = 8;
/// No topic has a longer name.
const TOPIC_NAME_BYTES: usize = 249;

/// The records that a client has produced (in) and fetched (out).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Volume {
    pub(crate) bytes_in: u64,
    pub(crate) records_in: u64,
    pub(crate) batches_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) records_out: u64,
}

/// The counts that belong to no topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) connects: u64,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    pub(crate) throttled_ms: u64,
    /// One bit for each [`Limit`] that has delayed or refused the client.
    limit_bits: u64,
}

/// Both windows together.
pub(crate) struct Summary {
    /// The time that they cover so far.
    pub(crate) span_ms: u64,
    pub(crate) counts: Counts,
    pub(crate) last_error: i16,
    /// Those that have delayed or refused the client.
    pub(crate) limits: Vec<Limit>,
    pub(crate) topics: Vec<TopicSummary>,
    pub(crate) other_topics: Volume,
}

pub(crate) struct TopicSummary {
    pub(crate) name: String,
    pub(crate) volume: Volume,
    pub(crate) last_write_ago_ms: Option<u64>,
}

#[derive(Clone, Default)]
pub(super) struct History {
    now_ms: u64,
    muted_until_ms: u64,
    counts: Windows<Counts>,
    last_error: i16,
    last_limit: Option<Limit>,
    /// An idle topic stays until another needs its place, so that a producer that writes once an hour is still known.
    topics: Vec<TopicSlot>,
    other_topics: Windows<Volume>,
}

#[derive(Clone)]
struct TopicSlot {
    name: String,
    volume: Windows<Volume>,
    written_at_ms: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Windows<T> {
    previous: T,
    current: T,
}

impl History {
    /// Moves to the present. Windows rotate only here, so an idle connection needs no timer.
    pub(super) fn advance(&mut self, now_ms: u64) {
        if now_ms <= self.now_ms {
            return;
        }

        let rotations = now_ms / WINDOW_MS - self.now_ms / WINDOW_MS;
        for _ in 0..rotations.min(2) {
            self.rotate();
        }

        // A mute can last minutes, without a request. Each window gets the part of it that has passed in that window.
        let current_from_ms = now_ms - now_ms % WINDOW_MS;
        let previous_from_ms = current_from_ms.saturating_sub(WINDOW_MS);
        self.counts.previous.throttled_ms +=
            self.uncounted_mute_ms(previous_from_ms, current_from_ms);
        self.counts.current.throttled_ms += self.uncounted_mute_ms(current_from_ms, now_ms);
        self.now_ms = now_ms;
    }

    pub(super) fn count_connect(&mut self) {
        self.counts.current.connects += 1;
    }

    pub(super) fn count_request(&mut self) {
        self.counts.current.requests += 1;
    }

    pub(super) fn count_error(&mut self, code: i16) {
        self.counts.current.errors += 1;
        self.last_error = code;
    }

    pub(super) fn count_limit(&mut self, limit: Limit) {
        self.counts.current.limit_bits |= bit_of(limit);
        self.last_limit = Some(limit);
    }

    pub(super) fn set_mute(&mut self, remaining_ms: u64) {
        self.muted_until_ms = self.now_ms.saturating_add(remaining_ms);
    }

    pub(super) fn count_topic(&mut self, name: &str, volume: Volume) {
        // A request for an unknown topic id has no name. Like one with an invalid name, it has moved no records.
        if name.is_empty() || name.len() > TOPIC_NAME_BYTES {
            return;
        }

        let written_at_ms = if volume.batches_in > 0 {
            Some(self.now_ms)
        } else {
            None
        };
        let volume = Windows {
            previous: Volume::default(),
            current: volume,
        };
        self.add_topic(name, volume, written_at_ms);
    }

    /// Adds the counts of a closed connection.
    pub(super) fn absorb(&mut self, mut closed: History) {
        self.advance(closed.now_ms);
        closed.advance(self.now_ms);

        self.counts.absorb(closed.counts);
        if closed.counts.sum().errors > 0 {
            self.last_error = closed.last_error;
        }
        self.other_topics.absorb(closed.other_topics);
        for slot in closed.topics {
            self.add_topic(&slot.name, slot.volume, slot.written_at_ms);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.counts.sum() == Counts::default()
            && self
                .topics
                .iter()
                .all(|slot| slot.volume.sum().bytes() == 0)
    }

    pub(super) fn summarize(&self) -> Summary {
        let topics = self.topics.iter().map(|slot| TopicSummary {
            name: slot.name.clone(),
            volume: slot.volume.sum(),
            last_write_ago_ms: slot.written_at_ms.map(|at_ms| self.now_ms - at_ms),
        });

        Summary {
            // A node that has just started has no previous window.
            span_ms: (WINDOW_MS + self.now_ms % WINDOW_MS).min(self.now_ms.max(1)),
            counts: self.counts.sum(),
            last_error: self.last_error,
            limits: self.list_limits(),
            topics: topics.collect(),
            other_topics: self.other_topics.sum(),
        }
    }

    fn list_limits(&self) -> Vec<Limit> {
        let mut bits = self.counts.sum().limit_bits;
        // A mute can outlast the windows in which its quota was counted.
        if self.muted_until_ms > self.now_ms {
            bits |= self.last_limit.map_or(0, bit_of);
        }

        let limits = Limit::ALL.iter().copied();
        limits.filter(|limit| bits & bit_of(*limit) != 0).collect()
    }

    fn uncounted_mute_ms(&self, from_ms: u64, until_ms: u64) -> u64 {
        until_ms
            .min(self.muted_until_ms)
            .saturating_sub(from_ms.max(self.now_ms))
    }

    fn rotate(&mut self) {
        self.counts.rotate();
        self.other_topics.rotate();
        for slot in &mut self.topics {
            slot.volume.rotate();
        }

        // A topic with many small requests may hide among the others. It is the most likely one to take a free slot.
        self.make_room(self.other_topics.previous.bytes());
    }

    fn add_topic(&mut self, name: &str, volume: Windows<Volume>, written_at_ms: Option<u64>) {
        if let Some(slot) = self.topics.iter_mut().find(|slot| slot.name == name) {
            slot.volume.absorb(volume);
            slot.written_at_ms = slot.written_at_ms.max(written_at_ms);
            return;
        }

        self.make_room(volume.sum().bytes());
        if self.topics.len() < MAX_TOPICS {
            self.topics.push(TopicSlot {
                name: name.to_owned(),
                volume,
                written_at_ms,
            });
        } else {
            self.other_topics.absorb(volume);
        }
    }

    /// If no slot is free, frees that of the quietest topic, provided that it has fewer bytes than these.
    fn make_room(&mut self, bytes: u64) {
        if self.topics.len() < MAX_TOPICS {
            return;
        }

        let sizes = self.topics.iter().map(|slot| slot.volume.sum().bytes());
        let quietest = sizes.enumerate().min_by_key(|(_, size)| *size);
        if let Some((position, size)) = quietest
            && size < bytes
        {
            let evicted = self.topics.swap_remove(position);
            self.other_topics.absorb(evicted.volume);
        }
    }
}

impl<T: AddAssign + Copy + Default> Windows<T> {
    fn rotate(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    fn absorb(&mut self, other: Windows<T>) {
        self.previous += other.previous;
        self.current += other.current;
    }

    fn sum(&self) -> T {
        let mut sum = self.previous;
        sum += self.current;
        sum
    }
}

impl Volume {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_in + self.bytes_out
    }
}

impl AddAssign for Volume {
    fn add_assign(&mut self, other: Volume) {
        self.bytes_in += other.bytes_in;
        self.records_in += other.records_in;
        self.batches_in += other.batches_in;
        self.bytes_out += other.bytes_out;
        self.records_out += other.records_out;
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.connects += other.connects;
        self.requests += other.requests;
        self.errors += other.errors;
        self.throttled_ms += other.throttled_ms;
        self.limit_bits |= other.limit_bits;
    }
}

fn bit_of(limit: Limit) -> u64 {
    const { assert!(Limit::ALL.len() <= u64::BITS as usize) };
    1 << (limit as u32)
}

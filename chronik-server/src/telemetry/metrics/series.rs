//! The kinds of metrics: numbers that many threads change without waiting for each other.

use chronik_core::shard::MAX_SHARDS;

use std::cell::Cell;
use std::fmt::Write as _;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::Duration;

use super::RELAXED;
use super::label::Label;
use crate::clock;

/// What the text format and the documentation need from a metric.
pub(super) trait Series {
    /// The type in the text format.
    fn kind(&self) -> &'static str;

    /// The names of its labels.
    fn labels(&self) -> &'static [&'static str] {
        &[]
    }

    /// Whether nothing was ever recorded.
    fn is_untouched(&self) -> bool;

    /// Appends its samples. `labels` is empty or `name="text"`.
    fn render(&self, name: &str, labels: &str, text: &mut String);
}

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

/// A number that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

/// The sum of what the shards have set, each for its own Raft groups.
pub type ShardSum = ShardGauge<true>;

/// The highest of the values that the shards have set; at least 0.
pub type ShardMax = ShardGauge<false>;

/// A gauge with one part per shard. A thread sets the part that [`set_thread_shard`] has given it.
#[derive(Debug, Default)]
pub struct ShardGauge<const IS_SUM: bool>([Gauge; MAX_SHARDS]);

thread_local! {
    static THREAD_SHARD: Cell<usize> = const { Cell::new(0) };
}

/// Makes the calling thread that of this shard.
pub fn set_thread_shard(number: usize) {
    THREAD_SHARD.set(number);
}

/// One of a few numbered states, also zero; not shown before it is first set.
#[derive(Debug)]
pub struct State(AtomicI64);

/// A guard that keeps a gauge incremented until it is dropped, however its owner ends.
#[derive(Debug)]
pub struct GaugeGuard<'gauge>(&'gauge Gauge);

/// The largest number ever seen.
#[derive(Debug, Default)]
pub struct Peak(AtomicU64);

/// A cumulative duration.
#[derive(Debug, Default)]
pub struct SecondsCounter(AtomicU64);

/// The wall clock at the time of the scrape.
#[derive(Debug, Default)]
pub struct WallClock;

/// A distribution of durations, reported in seconds.
pub type Seconds = Histogram<1>;

/// A distribution of durations, reported in milliseconds.
pub type Milliseconds = Histogram<1_000>;

/// A distribution of durations in fixed buckets, reported in `PER_SECOND` units per second.
#[derive(Debug, Default)]
pub struct Histogram<const PER_SECOND: u64> {
    /// The last bucket holds what exceeds every bound.
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

/// A distribution whose quantiles are computed elsewhere.
#[derive(Debug, Default)]
pub struct SecondsSummary {
    median_us: AtomicU64,
    p99_us: AtomicU64,
    max_us: AtomicU64,
    sum_us: AtomicU64,
    count: AtomicU64,
}

/// One metric per value of a label, found by position: no hashing, no lock.
#[derive(Debug)]
pub struct Family<L, M> {
    members: Box<[M]>,
    /// The members of a sparse label that are shown before they count anything.
    exposed: Box<[AtomicBool]>,
    label: PhantomData<fn(L)>,
}

impl Counter {
    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, RELAXED);
    }

    /// Follows a count that is kept elsewhere.
    pub fn follow(&self, total: u64) {
        self.0.fetch_max(total, RELAXED);
    }

    /// The count.
    pub fn get(&self) -> u64 {
        self.0.load(RELAXED)
    }
}

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: i64) {
        self.0.store(value, RELAXED);
    }

    /// Sets the value to a size or count.
    pub fn set_len(&self, len: usize) {
        self.set(i64::try_from(len).unwrap_or(i64::MAX));
    }

    /// Sets the value to an unsigned number.
    pub fn set_unsigned(&self, value: u64) {
        self.set(i64::try_from(value).unwrap_or(i64::MAX));
    }

    /// Adds `amount`, which may be negative.
    pub fn add(&self, amount: i64) {
        self.0.fetch_add(amount, RELAXED);
    }

    /// Increments the gauge until the returned guard is dropped.
    pub fn raise(&self) -> GaugeGuard<'_> {
        self.add(1);
        GaugeGuard(self)
    }

    /// The number.
    pub fn get(&self) -> i64 {
        self.0.load(RELAXED)
    }
}

impl<const IS_SUM: bool> ShardGauge<IS_SUM> {
    /// Sets this shard's value.
    pub fn set(&self, value: i64) {
        self.0[THREAD_SHARD.get()].set(value);
    }

    /// Sets this shard's value to a size or count.
    pub fn set_len(&self, len: usize) {
        self.0[THREAD_SHARD.get()].set_len(len);
    }

    /// Sets this shard's value to an unsigned number.
    pub fn set_unsigned(&self, value: u64) {
        self.0[THREAD_SHARD.get()].set_unsigned(value);
    }

    /// The number for the whole node.
    pub fn get(&self) -> i64 {
        let combine = if IS_SUM {
            i64::saturating_add
        } else {
            i64::max
        };
        self.0.iter().map(Gauge::get).fold(0, combine)
    }
}

impl State {
    /// Sets the state.
    pub fn set(&self, state: i64) {
        self.0.store(state, RELAXED);
    }

    /// Hides the series until it is set again.
    pub fn clear(&self) {
        self.set(NEVER_SET);
    }

    /// The state; -1 if it was never set.
    pub fn get(&self) -> i64 {
        self.0.load(RELAXED)
    }
}

impl Default for State {
    fn default() -> Self {
        Self(AtomicI64::new(NEVER_SET))
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

impl Peak {
    /// Records a value if it is a new peak.
    pub fn observe(&self, value: u64) {
        // Most values are no new peak, and reading does not take the cache line from other threads.
        if value > self.0.load(RELAXED) {
            self.0.fetch_max(value, RELAXED);
        }
    }
}

impl SecondsCounter {
    /// Adds a duration.
    pub fn add(&self, duration: Duration) {
        self.0.fetch_add(nanoseconds(duration), RELAXED);
    }

    /// Follows a time that is measured elsewhere.
    pub fn follow(&self, total: Duration) {
        self.0.fetch_max(nanoseconds(total), RELAXED);
    }

    /// Returns the total duration.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.0.load(RELAXED))
    }
}

impl<const PER_SECOND: u64> Histogram<PER_SECOND> {
    /// Records one duration.
    pub fn observe(&self, duration: Duration) {
        let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US.partition_point(|bound_us| *bound_us < duration_us);
        self.counts[bucket].fetch_add(1, RELAXED);
        self.sum_us.fetch_add(duration_us, RELAXED);
    }

    /// Returns the lower and upper bound in microseconds and the count of each bucket; the last one's bounds are equal.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64, u64)> {
        self.counts.iter().enumerate().map(|(at, count)| {
            let from_us = at.checked_sub(1).map_or(0, |before| BOUNDS_US[before]);
            let to_us = BOUNDS_US.get(at).copied().unwrap_or(from_us);
            (from_us, to_us, count.load(RELAXED))
        })
    }

    /// The sum of all durations, in microseconds.
    pub fn sum_us(&self) -> u64 {
        self.sum_us.load(RELAXED)
    }

    /// How many durations there were.
    pub fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(RELAXED)).sum()
    }
}

impl SecondsSummary {
    /// Replaces the quantiles, the sum and the count, all of them since the process started.
    pub fn set(&self, median_us: u64, p99_us: u64, max_us: u64, sum_us: u64, count: u64) {
        self.median_us.store(median_us, RELAXED);
        self.p99_us.store(p99_us, RELAXED);
        self.max_us.store(max_us, RELAXED);
        self.sum_us.store(sum_us, RELAXED);
        self.count.store(count, RELAXED);
    }

    /// The sum of all observations, in microseconds.
    pub fn sum_us(&self) -> u64 {
        self.sum_us.load(RELAXED)
    }
}

impl<L: Label, M> Family<L, M> {
    /// The metric of one label value.
    pub fn at(&self, label: L) -> &M {
        &self.members[label.position()]
    }

    /// Shows a member of a sparse label even while it is zero.
    pub fn expose(&self, label: L) {
        self.exposed[label.position()].store(true, RELAXED);
    }
}

impl<L: Label, M: Default> Default for Family<L, M> {
    fn default() -> Self {
        Self {
            members: (0..L::COUNT).map(|_| M::default()).collect(),
            exposed: (0..L::COUNT).map(|_| AtomicBool::new(false)).collect(),
            label: PhantomData,
        }
    }
}

impl Series for Counter {
    fn kind(&self) -> &'static str {
        "counter"
    }

    fn is_untouched(&self) -> bool {
        self.get() == 0
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        sample(text, name, labels, self.get());
    }
}

impl Series for Gauge {
    fn kind(&self) -> &'static str {
        "gauge"
    }

    fn is_untouched(&self) -> bool {
        self.get() == 0
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        sample(text, name, labels, self.get());
    }
}

impl<const IS_SUM: bool> Series for ShardGauge<IS_SUM> {
    fn kind(&self) -> &'static str {
        "gauge"
    }

    fn is_untouched(&self) -> bool {
        self.get() == 0
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        sample(text, name, labels, self.get());
    }
}

impl Series for State {
    fn kind(&self) -> &'static str {
        "gauge"
    }

    fn is_untouched(&self) -> bool {
        self.get() == NEVER_SET
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        sample(text, name, labels, self.get());
    }
}

impl Series for WallClock {
    fn kind(&self) -> &'static str {
        "gauge"
    }

    fn is_untouched(&self) -> bool {
        false
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        sample(text, name, labels, clock::wall_ms() as f64 / 1e3);
    }
}

impl Series for Peak {
    fn kind(&self) -> &'static str {
        "gauge"
    }

    fn is_untouched(&self) -> bool {
        self.0.load(RELAXED) == 0
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        sample(text, name, labels, self.0.load(RELAXED));
    }
}

impl Series for SecondsCounter {
    fn kind(&self) -> &'static str {
        "counter"
    }

    fn is_untouched(&self) -> bool {
        self.0.load(RELAXED) == 0
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        let seconds = Duration::from_nanos(self.0.load(RELAXED)).as_secs_f64();
        sample(text, name, labels, seconds);
    }
}

impl<const PER_SECOND: u64> Series for Histogram<PER_SECOND> {
    fn kind(&self) -> &'static str {
        "histogram"
    }

    fn is_untouched(&self) -> bool {
        self.count() == 0
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        let comma = if labels.is_empty() { "" } else { "," };
        let bucket = format!("{name}_bucket");
        let mut count = 0;
        for (position, bucket_count) in self.counts.iter().enumerate() {
            count += bucket_count.load(RELAXED);
            let bound = match BOUNDS_US.get(position) {
                Some(bound_us) => in_unit(*bound_us, PER_SECOND).to_string(),
                None => "+Inf".to_owned(),
            };
            sample(
                text,
                &bucket,
                &format!("{labels}{comma}le=\"{bound}\""),
                count,
            );
        }

        let sum = in_unit(self.sum_us.load(RELAXED), PER_SECOND);
        sample(text, &format!("{name}_sum"), labels, sum);
        sample(text, &format!("{name}_count"), labels, count);
    }
}

impl Series for SecondsSummary {
    fn kind(&self) -> &'static str {
        "summary"
    }

    fn is_untouched(&self) -> bool {
        self.count.load(RELAXED) == 0
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        let comma = if labels.is_empty() { "" } else { "," };
        let quantiles = [
            ("0.5", &self.median_us),
            ("0.99", &self.p99_us),
            ("1", &self.max_us),
        ];
        for (quantile, value_us) in quantiles {
            let labels = format!("{labels}{comma}quantile=\"{quantile}\"");
            sample(text, name, &labels, in_unit(value_us.load(RELAXED), 1));
        }

        let sum = in_unit(self.sum_us.load(RELAXED), 1);
        sample(text, &format!("{name}_sum"), labels, sum);
        sample(
            text,
            &format!("{name}_count"),
            labels,
            self.count.load(RELAXED),
        );
    }
}

impl<L: Label, M: Series + Default> Series for Family<L, M> {
    fn kind(&self) -> &'static str {
        M::default().kind()
    }

    fn labels(&self) -> &'static [&'static str] {
        const { &[L::NAME] }
    }

    fn is_untouched(&self) -> bool {
        self.members.iter().all(Series::is_untouched)
    }

    fn render(&self, name: &str, _labels: &str, text: &mut String) {
        for (position, member) in self.members.iter().enumerate() {
            if L::IS_SPARSE && member.is_untouched() && !self.exposed[position].load(RELAXED) {
                continue;
            }
            let labels = format!("{}=\"{}\"", L::NAME, L::text(position));
            member.render(name, &labels, text);
        }
    }
}

/// The value of a state before it is first set.
const NEVER_SET: i64 = -1;

/// Upper ends of the buckets in microseconds: from a write to a fast disk to a client's default timeout.
const BOUNDS_US: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 10_000_000, 30_000_000,
];

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a metric of 285 years may be a microsecond off"
)]
fn in_unit(microseconds: u64, per_second: u64) -> f64 {
    (microseconds as f64) * (per_second as f64) / 1e6
}

pub(super) fn sample(text: &mut String, name: &str, labels: &str, value: impl std::fmt::Display) {
    // Writing to a string cannot fail.
    let _ = match labels {
        "" => writeln!(text, "{name} {value}"),
        labels => writeln!(text, "{name}{{{labels}}} {value}"),
    };
}

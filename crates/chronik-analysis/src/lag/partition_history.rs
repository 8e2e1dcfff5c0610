//! A group's recent commits in one partition, and what can be measured from them.

use std::collections::VecDeque;

use super::sample::PartitionSample;
use super::verdict::Rates;

/// Records may wait for this many commit periods, and at least for `MIN_STALL_LIMIT_MS`.
const STALL_PERIODS: u64 = 3;
const MIN_STALL_LIMIT_MS: u64 = 30_000;
/// The stall limit until the commit period is known.
pub(super) const UNKNOWN_PERIOD_LIMIT_MS: u64 = 90_000;

/// Commits are kept for this long, within the two limits on their number.
const COMMIT_WINDOW_MS: u64 = 240_000;
const MIN_COMMITS_KEPT: usize = 6;
const MAX_COMMITS_KEPT: usize = 16;
const START_MOVES_KEPT: usize = 4;
/// Longer than the five minutes for which Kubernetes delays the restart of a container that keeps crashing.
const TAKEOVER_WINDOW_MS: u64 = 600_000;
/// A rewind, or a deletion of unconsumed records, casts doubt on a consumer that keeps up for this long.
const DOUBT_MS: u64 = 300_000;
/// Rates are means over one to two times this duration.
const RATE_WINDOW_MS: u64 = 60_000;
/// At a low inflow, the lag varies by this many records by chance.
const MIN_TOLERANCE_RECORDS: f64 = 10.0;

#[derive(Clone, Debug, Default)]
pub(super) struct PartitionHistory {
    /// The latest sample in which the leader responded.
    latest: Option<Point>,
    /// The leader has not responded since `latest`.
    has_gap: bool,
    committed: Option<u64>,
    start: u64,
    /// The log start offset in the sample before the latest.
    previous_start: u64,
    /// The end offset when the group had nothing left to consume, although its commit was lower. Deleting up to there is no loss.
    caught_up_offset: u64,
    /// The end offset at the latest commit, or in the first sample, if the commit was then one offset short of it.
    short_end: Option<u64>,
    ends_in_aborted: bool,
    /// How often the commit has moved backwards, and when it last did. The count starts again once the group keeps up.
    rewinds: u32,
    rewound_ms: u64,
    /// When the start of the log was last beyond the commit of a running consumer, if that was recently.
    overtaken_ms: Option<u64>,
    /// A hash of the id of the member that was last assigned the partition.
    owner: Option<u64>,
    takeovers: Option<Takeovers>,
    /// For how long records have waited without a commit, if any are waiting.
    waited_ms: Option<u64>,
    /// The wait began before the first sample, so it may be far longer.
    has_unseen_wait: bool,
    /// The part of `waited_ms` in which an open transaction has held up the consumer.
    blocked_ms: u64,
    /// The stall limit that the latest commit suggests.
    stall_limit_ms: Option<u64>,
    is_keeping_up: bool,
    /// When the group last had no lag at all.
    caught_up_ms: Option<u64>,
    /// The first sample after each commit, oldest first.
    commits: VecDeque<Point>,
    /// The sample from which rates are measured, and the one that is going to replace it.
    rate_base: Point,
    next_rate_base: Point,
    start_moves: VecDeque<StartMove>,
}

/// A group's position in a partition at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Point {
    pub(super) at_ms: u64,
    /// The time since the sample before. A commit may have happened at any moment in it.
    pub(super) interval_ms: u64,
    /// The next offset to consume.
    position: u64,
    end: u64,
}

/// The members that were given the partition one after the other while records waited, none of which has committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Takeovers {
    pub(super) count: u64,
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct StartMove {
    at_ms: u64,
    start: u64,
}

/// What the group's sample adds to that of a partition.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) at_ms: u64,
    /// The time since the previous sample in which the consumers could have committed.
    pub(super) counted_ms: u64,
    pub(super) owner: Option<u64>,
}

impl Point {
    pub(super) fn lag(&self) -> u64 {
        self.end - self.position
    }

    pub(super) fn inflow_since(&self, earlier: &Point) -> u64 {
        self.end.saturating_sub(earlier.end)
    }

    fn rates_since(&self, earlier: &Point) -> Option<Rates> {
        if self.at_ms <= earlier.at_ms {
            return None;
        }
        let seconds = (self.at_ms - earlier.at_ms) as f64 / 1000.0;
        Some(Rates {
            produced: self.inflow_since(earlier) as f64 / seconds,
            consumed: self.position.saturating_sub(earlier.position) as f64 / seconds,
        })
    }

    /// Returns the lag that sampling alone explains: what arrives in two intervals at the rate since `earlier`.
    pub(super) fn tolerance(&self, earlier: &Point, interval_ms: u64) -> f64 {
        let per_second = self
            .rates_since(earlier)
            .map_or(0.0, |rates| rates.produced);
        (2.0 * per_second * interval_ms as f64 / 1000.0).max(MIN_TOLERANCE_RECORDS)
    }
}

impl PartitionHistory {
    /// Adds a sample. Returns whether the committed offset has advanced.
    pub(super) fn record(&mut self, sample: &PartitionSample<'_>, step: Step) -> bool {
        let (Some(log), Some(lag)) = (sample.log, sample.lag()) else {
            self.has_gap = true;
            return false;
        };

        let is_truncated = self.latest.is_some_and(|latest| log.end < latest.end);
        if is_truncated {
            *self = PartitionHistory::default();
        } else if sample.committed < self.committed {
            *self = PartitionHistory {
                rewinds: self.rewinds.saturating_add(1),
                rewound_ms: step.at_ms,
                ..PartitionHistory::default()
            };
        }

        self.record_owner(step);

        let point = Point {
            at_ms: step.at_ms,
            interval_ms: self.latest.map_or(0, |latest| step.at_ms - latest.at_ms),
            position: log.end - lag,
            end: log.end,
        };
        let previous = self.latest.unwrap_or(point);

        // The lag until now may have held nothing to consume, so the wait begins with the new records.
        if point.end > previous.end && (self.ends_in_aborted || self.is_one_short()) {
            self.waited_ms = None;
            self.takeovers = None;
            self.has_unseen_wait = false;
        }

        let has_committed = self.latest.is_some() && sample.committed > self.committed;
        if has_committed {
            self.learn_stall_limit(point);
            self.add_commit(point);
            self.is_keeping_up = lag as f64 <= point.tolerance(&previous, point.interval_ms);
            self.waited_ms = None;
        }

        if lag == 0 {
            self.is_keeping_up = true;
            self.caught_up_ms = Some(point.at_ms);
            self.waited_ms = None;
        } else if sample.committed.is_some() || point.end > previous.end {
            // Without a commit only new records wait, because the consumer may have begun at the end of the log.
            self.waited_ms.get_or_insert(0);
        }
        if has_committed || lag == 0 {
            self.takeovers = None;
        }
        if sample.find_blocking_transaction().is_some() || self.blocked_ms > self.waited_ms() {
            self.blocked_ms = self.waited_ms();
        }
        if sample.only_markers == Some(true) || sample.maybe_aborted || sample.share_lag == Some(0)
        {
            self.caught_up_offset = log.end;
        }
        if self.is_keeping_up && step.at_ms - self.rewound_ms >= DOUBT_MS {
            self.rewinds = 0;
        }

        if self.latest.is_none() {
            self.has_unseen_wait = lag > 0;
        } else if has_committed || lag == 0 || self.takeovers.is_some() {
            self.has_unseen_wait = false;
        }
        if self.latest.is_none() || has_committed {
            let next = sample.committed.map(|offset| offset.saturating_add(1));
            self.short_end = next.filter(|next| *next == log.end);
        }
        self.ends_in_aborted = sample.maybe_aborted;

        self.record_rates(point);
        self.record_start(point, log.start, sample.committed);
        self.record_overtaking(sample, point);
        self.latest = Some(point);
        self.committed = sample.committed;
        self.has_gap = false;
        has_committed
    }

    /// A new owner is not to blame for the time before it took over. But the takeover counts until a commit follows.
    fn record_owner(&mut self, step: Step) {
        self.takeovers
            .take_if(|takeovers| step.at_ms - takeovers.last_ms > TAKEOVER_WINDOW_MS);

        if step.owner.is_none() || step.owner == self.owner {
            if !self.has_gap {
                self.waited_ms = self.waited_ms.map(|ms| ms + step.counted_ms);
            }
            return;
        }

        self.owner = step.owner;
        if self.waited_ms.is_some() {
            self.waited_ms = Some(0);
            let takeovers = self.takeovers.get_or_insert(Takeovers {
                count: 0,
                first_ms: step.at_ms,
                last_ms: step.at_ms,
            });
            takeovers.count += 1;
            takeovers.last_ms = step.at_ms;
        }
    }

    /// Commits have no timestamps, and one that repeats its offset is invisible. So the commit period is only known
    /// to be at least the wait that this commit ends, and at most the time since the commit before. With a steady
    /// inflow the two are equal. With a trickle they are far apart, and the limit for an unknown period applies.
    fn learn_stall_limit(&mut self, commit: Point) {
        let at_least_ms = self.waited_ms.unwrap_or(0).saturating_mul(STALL_PERIODS);
        self.stall_limit_ms = match self.commits.back() {
            Some(before) => {
                let at_most_ms = (commit.at_ms - before.at_ms).saturating_mul(STALL_PERIODS);
                Some(
                    at_most_ms
                        .clamp(MIN_STALL_LIMIT_MS, UNKNOWN_PERIOD_LIMIT_MS)
                        .max(at_least_ms),
                )
            }
            None if at_least_ms > UNKNOWN_PERIOD_LIMIT_MS => Some(at_least_ms),
            None => None,
        };
    }

    fn add_commit(&mut self, commit: Point) {
        while self.commits.len() >= MIN_COMMITS_KEPT
            && commit.at_ms - self.commits[0].at_ms > COMMIT_WINDOW_MS
        {
            self.commits.pop_front();
        }

        // Frequent commits are thinned out where they are densest. The rules look for the lowest lags, which stay.
        if self.commits.len() == MAX_COMMITS_KEPT {
            let commits = &self.commits;
            let later = (1..commits.len())
                .min_by_key(|index| commits[*index].at_ms - commits[index - 1].at_ms)
                .unwrap_or(1);
            if commits[later].lag() < commits[later - 1].lag() {
                self.commits.remove(later - 1);
            } else {
                self.commits.remove(later);
            }
        }
        self.commits.push_back(commit);
    }

    fn record_rates(&mut self, point: Point) {
        if self.latest.is_none() {
            self.rate_base = point;
            self.next_rate_base = point;
        }

        if point.at_ms - self.next_rate_base.at_ms >= RATE_WINDOW_MS {
            self.rate_base = self.next_rate_base;
            self.next_rate_base = point;
        }
    }

    /// Kafka Streams deletes the records of a repartition topic up to the offset that it has just committed. Such a purge
    /// follows the group and never overtakes it, so it does not count towards the rate of deletion.
    fn record_start(&mut self, point: Point, start: u64, committed: Option<u64>) {
        if self.latest.is_none() {
            self.start = start;
        }
        self.previous_start = self.start;
        if start <= self.start {
            return;
        }

        self.start = start;
        let recent_position = self.rate_base.position;
        if committed.is_some_and(|committed| (recent_position..=committed).contains(&start)) {
            self.start_moves.clear();
        } else {
            let at_ms = point.at_ms;
            push_bounded(
                &mut self.start_moves,
                StartMove { at_ms, start },
                START_MOVES_KEPT,
            );
        }
    }

    /// A consumer that retention overtakes resets its own offset, and then looks as if it had caught up.
    fn record_overtaking(&mut self, sample: &PartitionSample<'_>, point: Point) {
        self.overtaken_ms
            .take_if(|at_ms| point.at_ms - *at_ms >= DOUBT_MS);
        if sample.member.is_none() || sample.only_compacted || self.is_keeping_up {
            return;
        }

        // A single offset may be a transaction marker.
        if let Some(committed) = sample.committed
            && committed.max(self.caught_up_offset).saturating_add(1) < self.start
        {
            self.overtaken_ms = Some(point.at_ms);
        }
    }

    pub(super) fn was_overtaken(&self) -> bool {
        self.overtaken_ms.is_some()
    }

    pub(super) fn is_owned_by(&self, member: Option<u64>) -> bool {
        member.is_some() && member == self.owner
    }

    pub(super) fn committed(&self) -> Option<u64> {
        self.committed
    }

    pub(super) fn waited_ms(&self) -> u64 {
        self.waited_ms.unwrap_or(0)
    }

    /// Returns for how long the consumer could have read the records that wait.
    pub(super) fn readable_ms(&self) -> u64 {
        self.waited_ms().saturating_sub(self.blocked_ms)
    }

    pub(super) fn has_waiting_records(&self) -> bool {
        self.waited_ms.is_some()
    }

    pub(super) fn has_unseen_wait(&self) -> bool {
        self.has_unseen_wait
    }

    pub(super) fn short_end(&self) -> Option<u64> {
        self.short_end
    }

    /// Whether the commit is one offset short of the end, and that offset was not seen to arrive after it. Many applications
    /// commit the offset of their last record instead of the next, and look like this whenever they have caught up.
    pub(super) fn is_one_short(&self) -> bool {
        self.latest
            .is_some_and(|latest| self.short_end == Some(latest.end))
    }

    pub(super) fn rewinds(&self) -> u32 {
        self.rewinds
    }

    pub(super) fn takeovers(&self) -> Option<Takeovers> {
        self.takeovers
    }

    pub(super) fn previous_start(&self) -> u64 {
        self.previous_start
    }

    pub(super) fn stall_limit_ms(&self) -> Option<u64> {
        self.stall_limit_ms
    }

    /// Whether the latest commit left no lag to speak of, or there has been none at all since.
    pub(super) fn is_keeping_up(&self) -> bool {
        self.is_keeping_up
    }

    pub(super) fn caught_up_ms(&self) -> Option<u64> {
        self.caught_up_ms
    }

    pub(super) fn caught_up_offset(&self) -> u64 {
        self.caught_up_offset
    }

    pub(super) fn commits(&self) -> &VecDeque<Point> {
        &self.commits
    }

    /// Returns the rates up to the latest sample. Records that are consumed but not committed yet are missing.
    pub(super) fn sampled_rates(&self) -> Option<Rates> {
        self.latest?.rates_since(&self.rate_base)
    }

    /// Returns the rates from one commit to another, which do not depend on the phase of the commit period, unless the
    /// latest commit is older than `max_age_ms`.
    pub(super) fn committed_rates(&self, max_age_ms: u64) -> Option<Rates> {
        let last = self.commits.back()?;
        if self.latest?.at_ms - last.at_ms > max_age_ms {
            return None;
        }
        let base = self
            .commits
            .iter()
            .rfind(|commit| last.at_ms - commit.at_ms >= RATE_WINDOW_MS);
        last.rates_since(base.unwrap_or(&self.commits[0]))
    }

    /// Returns the records that are deleted per second. Retention deletes in large steps, so the first step only
    /// starts the clock. A single trim by an operator therefore has no rate.
    pub(super) fn deletion_rate(&self) -> Option<f64> {
        let first = self.start_moves.front()?;
        let elapsed_ms = self.latest?.at_ms - first.at_ms;
        if self.start == first.start || elapsed_ms == 0 {
            return None;
        }
        Some((self.start - first.start) as f64 * 1000.0 / elapsed_ms as f64)
    }

    /// Estimates how long ago the log ended at the group's position.
    pub(super) fn estimate_lag_ms(&self) -> Option<u64> {
        let latest = self.latest?;
        if self.has_gap {
            return None;
        }
        if latest.lag() == 0 {
            return Some(0);
        }

        let points = self
            .commits
            .iter()
            .chain([&self.rate_base, &self.next_rate_base, &latest]);
        let before = points
            .clone()
            .filter(|point| point.end <= latest.position)
            .max_by_key(|point| point.at_ms);
        let after = points
            .filter(|point| point.end > latest.position)
            .min_by_key(|point| point.at_ms)?;
        let rates = match before {
            Some(before) => after.rates_since(before)?,
            None => latest.rates_since(after)?,
        };
        if rates.produced <= 0.0 {
            return None;
        }

        let earlier_ms = (after.end - latest.position - 1) as f64 * 1000.0 / rates.produced;
        let estimate_ms = (latest.at_ms - after.at_ms).saturating_add(earlier_ms as u64);
        Some(estimate_ms.max(self.waited_ms()))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.commits.capacity() * size_of::<Point>()
            + self.start_moves.capacity() * size_of::<StartMove>()
    }
}

pub(super) fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, max_len: usize) {
    if queue.len() >= max_len {
        queue.pop_front();
    }
    queue.push_back(item);
}

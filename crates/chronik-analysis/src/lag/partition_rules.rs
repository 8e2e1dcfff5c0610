//! The rules that look at one partition.

use super::history::History;
use super::partition_history::{PartitionHistory, Point, UNKNOWN_PERIOD_LIMIT_MS};
use super::sample::{PartitionSample, Sample};
use super::verdict::{Rates, Status};

/// A trend needs this many commits, over this much time.
const TREND_COMMITS: usize = 4;
const TREND_MS: u64 = 15_000;
/// A consumer is slow if its lag grows by this share of the inflow.
pub(super) const SLOW_SHARE: f64 = 0.05;
/// Lag that has grown for this long without reaching the limits is steady.
const STEADY_AFTER_MS: u64 = 120_000;
const AT_RISK_WITHIN_SECONDS: f64 = 3600.0;

/// Why a partition has its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Deleted {
        records: u64,
    },
    DeletedSoon {
        within_ms: u64,
    },
    BeyondEnd,
    NoConsumer,
    NoCommitYet,
    NeverCommits,
    Stalled,
    OpenTransaction {
        first_offset: u64,
    },
    Growing,
    /// Its member is busy with other partitions, and reads less than they all receive.
    Starved,
    NoLeader,
    MaybeMarker,
    TooFewCommits,
    CatchingUp,
    KeepingUp,
    CaughtUp,
}

/// A partition with the rule that matched and the numbers behind it.
pub(super) struct Judged<'a> {
    pub(super) sample: &'a PartitionSample<'a>,
    pub(super) history: &'a PartitionHistory,
    pub(super) reason: Reason,
    pub(super) lag: u64,
    pub(super) stall_limit_ms: u64,
    pub(super) rates: Option<Rates>,
}

impl Reason {
    pub(super) fn status(self) -> Status {
        match self {
            Reason::Deleted { .. } => Status::DataLost,
            Reason::DeletedSoon { .. } | Reason::BeyondEnd => Status::AtRisk,
            Reason::NoConsumer => Status::Stopped,
            Reason::NoCommitYet | Reason::NeverCommits => Status::NoCommits,
            Reason::Stalled | Reason::OpenTransaction { .. } => Status::Stalled,
            Reason::Growing | Reason::Starved => Status::Slow,
            Reason::NoLeader | Reason::MaybeMarker | Reason::TooFewCommits => Status::Watching,
            Reason::CatchingUp | Reason::KeepingUp | Reason::CaughtUp => Status::Ok,
        }
    }

    pub(super) fn is_problem(self) -> bool {
        let is_warning = matches!(self, Reason::NoConsumer | Reason::NoCommitYet);
        self.status() < Status::Watching && !is_warning
    }

    /// Whether the partition's consumer is stalled or slow.
    pub(super) fn blames_consumer(self) -> bool {
        matches!(self, Reason::Stalled | Reason::Growing | Reason::Starved)
    }
}

impl<'a> Judged<'a> {
    pub(super) fn new(
        group: &Sample<'_>,
        group_history: &History,
        sample: &'a PartitionSample<'a>,
        history: &'a PartitionHistory,
    ) -> Judged<'a> {
        let stall_limit_ms = group_history.stall_limit_ms(history);
        let has_left = group.members.is_empty()
            && group.uses_membership
            && !group_history.commits_without_members();
        let mut reason = judge_progress(sample, history, stall_limit_ms, has_left);

        // During a rebalance a partition has no owner, but its consumers have not stopped.
        if reason == Reason::Stalled && sample.member.is_none() && !group.is_rebalancing {
            reason = Reason::NoConsumer;
        }

        let mut rates = history
            .committed_rates(stall_limit_ms)
            .or_else(|| history.sampled_rates());
        if reason == Reason::NoLeader {
            rates = None;
        }
        if let Some(rates) = &mut rates
            && matches!(
                reason.status(),
                Status::Stopped | Status::NoCommits | Status::Stalled
            )
        {
            rates.consumed = 0.0;
        }

        Judged {
            sample,
            history,
            reason,
            lag: sample.lag().unwrap_or(0),
            stall_limit_ms,
            rates,
        }
    }

    /// Returns the reason for which the group misses records, or is going to.
    pub(super) fn find_loss(&self) -> Option<Reason> {
        let log = self.sample.log?;
        let committed = self.sample.committed?;
        if committed > log.end {
            return Some(Reason::BeyondEnd);
        }
        if self.sample.only_compacted {
            return None;
        }

        let position = committed.max(self.history.caught_up_offset());
        if position < log.start {
            let records = log.start - position;
            return Some(Reason::Deleted { records });
        }

        // A consumer that keeps up is as fast as retention, and any difference between the two rates is noise. One
        // that is catching up can still be overtaken once the producers have paused.
        if self.reason.status() >= Status::Watching && self.reason != Reason::CatchingUp {
            return None;
        }
        let closing_rate = self.history.deletion_rate()? - self.rates?.consumed;
        let seconds = (position - log.start) as f64 / closing_rate;
        if closing_rate <= 0.0 || seconds > AT_RISK_WITHIN_SECONDS {
            return None;
        }
        let within_ms = (seconds * 1000.0) as u64;
        Some(Reason::DeletedSoon { within_ms })
    }

    /// Whether the consumer has committed here lately, and is not on its way to a stall.
    pub(super) fn is_advancing(&self) -> bool {
        self.history.waited_ms() < self.stall_limit_ms / 2
            && self.rates.is_some_and(|rates| rates.consumed > 0.0)
    }
}

fn judge_progress(
    sample: &PartitionSample<'_>,
    history: &PartitionHistory,
    stall_limit_ms: u64,
    has_left: bool,
) -> Reason {
    let (Some(log), Some(lag)) = (sample.log, sample.lag()) else {
        return Reason::NoLeader;
    };
    if lag == 0 {
        return Reason::CaughtUp;
    }
    if has_left {
        return Reason::NoConsumer;
    }

    let Some(committed) = sample.committed else {
        if history.waited_ms() >= stall_limit_ms.max(UNKNOWN_PERIOD_LIMIT_MS) {
            return Reason::NeverCommits;
        }
        return Reason::NoCommitYet;
    };
    if history.waited_ms() < stall_limit_ms {
        return judge_trend(history);
    }

    // The marker of the previous transaction may lie between the commit and the open one. A consumer that has
    // committed beyond the last stable offset reads uncommitted records, and no transaction holds it up.
    if let Some(first_offset) = log.last_stable
        && first_offset < log.end
        && (committed..=committed.saturating_add(1)).contains(&first_offset)
    {
        return Reason::OpenTransaction { first_offset };
    }
    if lag == 1 && sample.only_markers.is_none() {
        return Reason::MaybeMarker;
    }
    Reason::Stalled
}

/// Compares the lowest lag of the later half of the commits with that of the earlier half. A burst raises the lag for
/// a while, but only a slow consumer never gets it down again.
fn judge_trend(history: &PartitionHistory) -> Reason {
    if history.is_keeping_up() {
        return Reason::KeepingUp;
    }

    let commits: Vec<Point> = history.commits().iter().copied().collect();
    let [first, .., last] = commits.as_slice() else {
        return Reason::TooFewCommits;
    };
    let span_ms = last.at_ms - first.at_ms;
    if commits.len() < TREND_COMMITS || span_ms < TREND_MS {
        return Reason::TooFewCommits;
    }

    let (earlier, later) = commits.split_at(commits.len() / 2);
    let middle = &later[0];
    let interval_ms = later
        .iter()
        .map(|commit| commit.interval_ms)
        .max()
        .unwrap_or(0);
    let tolerance = last.tolerance(middle, interval_ms);

    let recent = &commits[commits.len() - TREND_COMMITS..];
    let is_falling = recent.is_sorted_by(|before, after| before.lag() > after.lag());
    let peak = if is_falling {
        recent[0].lag().max(middle.lag())
    } else {
        middle.lag()
    };
    if peak.saturating_sub(last.lag()) as f64 > tolerance {
        return Reason::CatchingUp;
    }

    // An idle group does not commit, so the later commits may all belong to one short burst.
    if history.caught_up_ms() > Some(last.at_ms - TREND_MS.max(span_ms / 2)) {
        return Reason::KeepingUp;
    }

    let growth = lowest_lag(later).saturating_sub(lowest_lag(earlier)) as f64;
    let inflow = middle.inflow_since(first) as f64;
    let still_grows = last.lag() > middle.lag() && last.inflow_since(&recent[0]) > 0;
    if growth > tolerance && growth > SLOW_SHARE * inflow && still_grows {
        return Reason::Growing;
    }
    if last.lag() > first.lag() && span_ms < STEADY_AFTER_MS {
        return Reason::TooFewCommits;
    }
    Reason::KeepingUp
}

fn lowest_lag(commits: &[Point]) -> u64 {
    commits.iter().map(Point::lag).min().unwrap_or(0)
}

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
/// Lag that has grown from none at all for less than this time may come from a burst.
const BURST_MS: u64 = 120_000;
const AT_RISK_WITHIN_SECONDS: f64 = 3600.0;
/// A consumer is behind if its lag is the inflow of this time, and shrinks by less than this share of the inflow.
const BEHIND_SECONDS: f64 = 300.0;
const CATCH_UP_SHARE: f64 = 0.2;
/// This many members in a row that do not commit are a crash loop.
const CRASH_LOOP_TAKEOVERS: u64 = 3;
/// A consumer whose commit has moved backwards this often may be reading the same records in a loop.
const LOOP_REWINDS: u32 = 2;
/// A partition without a commit is idle if no record has arrived for this long.
const IDLE_AFTER_MS: u64 = 15_000;
/// A sink that commits with each file may pause for an hour. No commit period is taken to be as long as this.
const MAX_PERIOD_MS: u64 = 7_200_000;
/// The default of `transaction.max.timeout.ms`. Until then, a producer such as Flink may just wait for its checkpoint.
const MAX_TRANSACTION_MS: u64 = 900_000;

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
    Stalled,
    /// The group commits elsewhere, but has never done so in this partition.
    NeverCommits,
    CrashLoop {
        members: u64,
    },
    OpenTransaction {
        first_offset: u64,
        is_overdue: bool,
    },
    Growing,
    /// Its member is busy with other partitions, and reads less than they all receive.
    Starved,
    NoConsumer,
    /// It looks like a stall, but the group's commit period is unknown.
    Silent,
    /// It looks like a stall, but the group has gone on after such a wait before.
    FamiliarPause,
    /// It looks like a stall, but the group commits after this many records, and fewer are waiting.
    PartialBatch {
        records: u64,
    },
    Behind {
        by_ms: u64,
    },
    NoLeader,
    NoCommitYet,
    NewOwner,
    TooFewCommits,
    /// The wait is longer than usual, but not yet a stall.
    UnusualWait,
    Overtaken,
    Rewound {
        times: u32,
    },
    MaybeMarker,
    MaybeOffByOne,
    MaybeAborted,
    /// There is no commit, and no record has arrived that would call for one.
    NoNewRecords,
    /// The same, and its member keeps up elsewhere, so that member would have read any records that were meant for it.
    BeganAtEnd,
    CatchingUp,
    KeepingUp,
    CaughtUp,
}

/// A partition with the rule that matched and the numbers behind it.
pub(super) struct Judged<'a> {
    pub(super) sample: &'a PartitionSample<'a>,
    pub(super) history: &'a PartitionHistory,
    pub(super) reason: Reason,
    /// Why the consumer does not get away, if `reason` is that retention is about to reach it.
    pub(super) cause: Option<Reason>,
    pub(super) lag: u64,
    pub(super) stall_limit_ms: u64,
    pub(super) rates: Option<Rates>,
}

impl Reason {
    pub(super) fn status(self) -> Status {
        match self {
            Reason::Deleted { .. } => Status::DataLost,
            Reason::DeletedSoon { .. } | Reason::BeyondEnd => Status::AtRisk,
            Reason::Stalled
            | Reason::NeverCommits
            | Reason::CrashLoop { .. }
            | Reason::OpenTransaction {
                is_overdue: true, ..
            } => Status::Stalled,
            Reason::Growing | Reason::Starved => Status::Slow,
            Reason::NoConsumer => Status::Stopped,
            Reason::Silent | Reason::FamiliarPause | Reason::PartialBatch { .. } => {
                Status::NoCommits
            }
            Reason::Behind { .. } | Reason::Overtaken | Reason::OpenTransaction { .. } => {
                Status::Behind
            }
            Reason::NoLeader
            | Reason::NoCommitYet
            | Reason::NewOwner
            | Reason::TooFewCommits
            | Reason::UnusualWait
            | Reason::Rewound { .. } => Status::Watching,
            Reason::MaybeMarker
            | Reason::MaybeOffByOne
            | Reason::MaybeAborted
            | Reason::NoNewRecords => Status::Idle,
            Reason::BeganAtEnd | Reason::CatchingUp | Reason::KeepingUp | Reason::CaughtUp => {
                Status::Ok
            }
        }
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
        let mut reason = judge_progress(group, group_history, sample, history);

        // During a rebalance a partition has no owner, but its consumers have not stopped.
        let is_overdue = matches!(reason, Reason::Stalled | Reason::Silent);
        if is_overdue && sample.member.is_none() && !group_history.is_reassigning() {
            reason = Reason::NoConsumer;
        }

        let mut rates = history
            .committed_rates(stall_limit_ms)
            .or_else(|| history.sampled_rates());
        if reason == Reason::NoLeader {
            rates = None;
        }
        let stands_still = matches!(
            reason.status(),
            Status::Stopped | Status::NoCommits | Status::Stalled
        );
        if let Some(rates) = &mut rates
            && (stands_still || sample.committed.is_none())
        {
            rates.consumed = 0.0;
        }

        Judged {
            sample,
            history,
            reason,
            cause: None,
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
            // The one offset that is gone may have been a transaction marker, or the record that was consumed last.
            if self.history.short_end() == Some(log.start) {
                if self.lag > 0 {
                    return None;
                }
                return Some(Reason::MaybeOffByOne);
            }

            // The commit is read before the log start offset, and an application may commit and purge in between. If its
            // member is active, the next sample decides.
            let is_active = self.sample.member.is_some() && self.has_waited_briefly();
            if is_active && position >= self.history.previous_start() {
                return None;
            }
            let records = log.start - position;
            return Some(Reason::Deleted { records });
        }

        // A consumer that keeps up is as fast as retention, and any difference between the two rates is noise. One
        // that is catching up can still be overtaken once the producers have paused.
        if !self.reason.status().needs_attention() && self.reason != Reason::CatchingUp {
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
        self.has_waited_briefly() && self.rates.is_some_and(|rates| rates.consumed > 0.0)
    }

    fn has_waited_briefly(&self) -> bool {
        self.history.waited_ms() < self.stall_limit_ms / 2
    }
}

fn judge_progress(
    group: &Sample<'_>,
    group_history: &History,
    sample: &PartitionSample<'_>,
    history: &PartitionHistory,
) -> Reason {
    let Some(lag) = sample.lag() else {
        return Reason::NoLeader;
    };
    if lag == 0 {
        return Reason::CaughtUp;
    }
    if sample.maybe_aborted {
        return Reason::MaybeAborted;
    }

    // Only an application that chooses its own offsets can commit its last record instead of the next.
    let may_commit_one_short = history.is_one_short() && !group.commits_often;

    // A consumer that crashes leaves its group empty for a while, so this rule comes before the next.
    let stall_limit_ms = group_history.stall_limit_ms(history);
    if let Some(takeovers) = history.takeovers()
        && takeovers.count >= CRASH_LOOP_TAKEOVERS
        && takeovers.last_ms - takeovers.first_ms >= stall_limit_ms
        && sample.committed.is_some()
        && !may_be_marker(sample)
        && !may_commit_one_short
    {
        return Reason::CrashLoop {
            members: takeovers.count,
        };
    }
    if group.members.is_empty() && group.uses_membership && !group_history.is_often_empty() {
        return Reason::NoConsumer;
    }

    let knows_period =
        group.commits_often || (group_history.knows_period() && !group.commits_by_file);
    if sample.committed.is_none() {
        if !history.has_waiting_records() && group_history.observed_ms() >= IDLE_AFTER_MS {
            return Reason::NoNewRecords;
        }
        if history.waited_ms() < stall_limit_ms.max(UNKNOWN_PERIOD_LIMIT_MS) {
            return Reason::NoCommitYet;
        }
        return if knows_period {
            Reason::NeverCommits
        } else {
            Reason::Silent
        };
    }

    if history.waited_ms() < stall_limit_ms {
        if history.takeovers().is_some() {
            return Reason::NewOwner;
        }
        let trend = judge_trend(history);
        let times = history.rewinds();
        if trend.status() == Status::Ok && times >= LOOP_REWINDS {
            return Reason::Rewound { times };
        }
        return trend;
    }

    // A record can be much older than its wait, so its timestamp counts only for a wait that was not seen to begin.
    let mut waited_ms = history.waited_ms();
    if history.has_unseen_wait() {
        waited_ms = waited_ms.max(sample.age_ms.unwrap_or(0));
    }
    if let Some(first_offset) = sample.find_blocking_transaction() {
        let is_overdue = waited_ms >= MAX_TRANSACTION_MS;
        Reason::OpenTransaction {
            first_offset,
            is_overdue,
        }
    } else if history.readable_ms() < stall_limit_ms {
        // The transaction has only just ended.
        Reason::TooFewCommits
    } else if may_be_marker(sample) {
        Reason::MaybeMarker
    } else if may_commit_one_short && history.commits().is_empty() {
        Reason::Silent
    } else if may_commit_one_short {
        Reason::MaybeOffByOne
    } else if knows_period || waited_ms >= MAX_PERIOD_MS {
        Reason::Stalled
    } else {
        Reason::Silent
    }
}

fn may_be_marker(sample: &PartitionSample<'_>) -> bool {
    sample.lag() == Some(1) && sample.only_markers.is_none()
}

/// Returns `Behind` for a lag that is several minutes of the inflow, unless it shrinks at a fair pace.
///
/// The timestamps of the records would not do, because a mirror or a replay writes old ones.
pub(super) fn find_steady_lag(lag: u64, rates: Rates) -> Option<Reason> {
    if rates.produced <= 0.0 || rates.consumed >= (1.0 + CATCH_UP_SHARE) * rates.produced {
        return None;
    }
    let seconds = lag as f64 / rates.produced;
    if seconds < BEHIND_SECONDS {
        return None;
    }
    let by_ms = (seconds * 1000.0) as u64;
    Some(Reason::Behind { by_ms })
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

    // The lowest lags are compared here too, because those of a bursty topic rise and fall all the time.
    let inflow = middle.inflow_since(first) as f64;
    let growth = lowest_lag(later) as f64 - lowest_lag(earlier) as f64;
    let produced = last.inflow_since(first) as f64 * 1000.0 / span_ms as f64;
    let rates = Rates {
        produced,
        consumed: produced * (1.0 - growth / inflow.max(1.0)),
    };
    let behind = find_steady_lag(lowest_lag(&commits), rates);

    let recent = &commits[commits.len() - TREND_COMMITS..];
    let is_falling = recent.is_sorted_by(|before, after| before.lag() > after.lag());
    let peak = if is_falling {
        recent[0].lag().max(middle.lag())
    } else {
        middle.lag()
    };
    if behind.is_none() && peak.saturating_sub(last.lag()) as f64 > tolerance {
        return Reason::CatchingUp;
    }

    // An idle group does not commit, so the later commits may all belong to one short burst.
    if history.caught_up_ms() > Some(last.at_ms - TREND_MS.max(span_ms / 2)) {
        return Reason::KeepingUp;
    }

    let previous = &commits[commits.len() - 2];
    let arrived = last.inflow_since(previous);
    let still_grows = last.lag() > middle.lag() && last.inflow_since(&recent[0]) > 0;
    if growth > tolerance && growth > SLOW_SHARE * inflow && still_grows {
        // A sink that commits whole files leaves a rest, which may grow several times in a row. But each of its commits
        // covers all that had arrived by the one before.
        let covers_previous = last.lag() <= arrived;
        let has_fallen = previous.lag().saturating_sub(last.lag()) as f64 > tolerance;
        let may_be_burst = history
            .caught_up_ms()
            .is_some_and(|at_ms| last.at_ms.saturating_sub(at_ms) < BURST_MS);
        if covers_previous || has_fallen || may_be_burst {
            return Reason::TooFewCommits;
        }
        return Reason::Growing;
    }
    if last.lag() > first.lag() && span_ms < STEADY_AFTER_MS {
        return Reason::TooFewCommits;
    }

    // One commit after a long stall is no recovery, although the lowest lags are still those from before the stall.
    let ends_stall = last.at_ms - previous.at_ms >= STEADY_AFTER_MS
        && last.lag().saturating_sub(previous.lag()) > arrived / 2;
    if behind.is_none() && ends_stall {
        return Reason::TooFewCommits;
    }
    behind.unwrap_or(Reason::KeepingUp)
}

fn lowest_lag(commits: &[Point]) -> u64 {
    commits.iter().map(Point::lag).min().unwrap_or(0)
}

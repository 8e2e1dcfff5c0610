//! The rules that compare partitions and members, and the choice of the group's verdict.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::history::{CHURN_CHANGES, History};
use super::partition_history::PartitionHistory;
use super::partition_rules::{Judged, Reason, SLOW_SHARE};
use super::sample::Sample;
use super::verdict::{PartitionVerdict, Rates, Status, Verdict};
use super::wording::{describe_partition, format_count, format_duration};

const REBALANCE_LIMIT_MS: u64 = 60_000;
/// A partition with this many times the median inflow of its topic is hot.
const HOT_FACTOR: f64 = 3.0;
/// A member that works off a backlog elsewhere may neglect a partition for this many stall limits.
const BUSY_FACTOR: u64 = 10;
const MAX_EVIDENCE: usize = 4;

/// What one member does over all of its partitions.
#[derive(Default)]
struct MemberLoad {
    rates: Rates,
    works_off_backlog: bool,
}

/// Judges a group as of `sample`, which must be the latest one that `history` has recorded.
pub fn assess(history: &History, sample: &Sample<'_>) -> Verdict {
    let no_history = PartitionHistory::default();
    let mut partitions = Vec::with_capacity(sample.partitions.len());
    for partition in &sample.partitions {
        let own_history = history.partition(partition).unwrap_or(&no_history);
        partitions.push(Judged::new(sample, history, partition, own_history));
    }

    excuse_busy_members(&mut partitions);
    for partition in &mut partitions {
        if let Some(loss) = partition.find_loss() {
            partition.reason = loss;
        }
    }

    let rates = sum_rates(&partitions);
    let mut verdict = judge_partitions(sample, &partitions, rates);
    if let Some(rebalancing) = judge_membership(history)
        && rebalancing.status < verdict.status
    {
        verdict = rebalancing;
    }

    verdict.rates = rates;
    verdict.observed_ms = history.observed_ms();
    verdict.partitions = partitions
        .iter()
        .map(|partition| PartitionVerdict {
            status: partition.reason.status(),
            estimated_lag_ms: partition.history.estimate_lag_ms(),
        })
        .collect();
    verdict
}

/// A consumer with a backlog processes all that it has fetched from one partition before it turns to the next. Its
/// other partitions then get no commit for a long time, although it does not hang. Its total rate decides on those.
fn excuse_busy_members(partitions: &mut [Judged<'_>]) {
    let mut members: BTreeMap<usize, MemberLoad> = BTreeMap::new();
    for partition in partitions.iter() {
        let Some(member) = partition.sample.member else {
            continue;
        };
        let load = members.entry(member).or_default();
        load.rates
            .include(partition.history.sampled_rates().unwrap_or_default());
        load.works_off_backlog |= partition.is_advancing() && !partition.history.is_keeping_up();
    }

    for partition in partitions {
        let Some(load) = partition
            .sample
            .member
            .and_then(|member| members.get(&member))
        else {
            continue;
        };
        let is_overdue = matches!(partition.reason, Reason::Stalled | Reason::NeverCommits);
        let may_wait = partition.history.waited_ms() / BUSY_FACTOR < partition.stall_limit_ms;
        let is_excused = is_overdue && may_wait && load.works_off_backlog;
        if !is_excused {
            continue;
        }

        partition.reason = if load.rates.consumed < (1.0 - SLOW_SHARE) * load.rates.produced {
            Reason::Starved
        } else {
            Reason::CatchingUp
        };
    }
}

/// Returns none unless the rates of all partitions are known.
fn sum_rates(partitions: &[Judged<'_>]) -> Option<Rates> {
    let (first, others) = partitions.split_first()?;
    let mut sum = first.rates?;
    for partition in others {
        sum.include(partition.rates?);
    }
    Some(sum)
}

fn judge_membership(history: &History) -> Option<Verdict> {
    let mut verdict = Verdict {
        status: Status::Rebalancing,
        is_problem: true,
        ..Verdict::default()
    };
    if let Some(churn_ms) = history.churn_ms() {
        let time = format_duration(churn_ms);
        verdict.message =
            format!("its members have changed {CHURN_CHANGES} times in the last {time}");
        return Some(verdict);
    }

    let rebalancing_ms = history.rebalancing_ms()?;
    if rebalancing_ms < REBALANCE_LIMIT_MS {
        verdict.status = Status::Watching;
        verdict.is_problem = false;
        verdict.message = "a rebalance is in progress".to_owned();
    } else {
        verdict.message = format!(
            "it has not been stable for {}",
            format_duration(rebalancing_ms)
        );
    }
    Some(verdict)
}

/// Gives the group the status of its worst partition. A warning about one partition never hides a problem in another.
fn judge_partitions(
    sample: &Sample<'_>,
    partitions: &[Judged<'_>],
    rates: Option<Rates>,
) -> Verdict {
    let mut ranked: Vec<&Judged<'_>> = partitions
        .iter()
        .filter(|partition| partition.reason.status() != Status::Ok)
        .collect();
    ranked.sort_by_key(|partition| {
        (
            !partition.reason.is_problem(),
            partition.reason.status(),
            Reverse(partition.lag),
        )
    });
    let Some((worst, others)) = ranked.split_first() else {
        return judge_healthy(sample, partitions, rates);
    };

    let mut verdict = Verdict {
        status: worst.reason.status(),
        is_problem: worst.reason.is_problem(),
        message: describe_partition(worst),
        partition: Some(worst.sample.name()),
        blames_transaction: matches!(worst.reason, Reason::OpenTransaction { .. }),
        ..Verdict::default()
    };
    if let Some(member) = worst
        .sample
        .member
        .and_then(|index| sample.members.get(index))
    {
        verdict.member = Some((*member).to_owned());
    }
    if verdict.status == Status::Stopped && sample.members.is_empty() {
        let records = format_count(total_lag(partitions), "record");
        verdict.message = format!("it has no active members and lags by {records}");
        return verdict;
    }

    let mut affected = others
        .iter()
        .filter(|partition| partition.reason.status() != Status::Watching);
    for partition in affected.by_ref().take(MAX_EVIDENCE) {
        verdict.evidence.push(describe_partition(partition));
    }
    let omitted = affected.count() as u64;
    if omitted > 0 {
        verdict
            .evidence
            .push(format!("and {}", format_count(omitted, "more partition")));
    }

    if worst.reason.blames_consumer()
        && let Some(skew) = find_skew(partitions, worst)
    {
        verdict.status = Status::Skewed;
        verdict.message = format!("{skew}: {}", verdict.message);
    }
    verdict
}

fn judge_healthy(sample: &Sample<'_>, partitions: &[Judged<'_>], rates: Option<Rates>) -> Verdict {
    let mut verdict = Verdict {
        status: Status::Ok,
        ..Verdict::default()
    };
    let lag = total_lag(partitions);
    let gain = rates.map_or(0.0, |rates| rates.consumed - rates.produced);

    verdict.message = if partitions.is_empty() && sample.members.is_empty() {
        verdict.status = Status::Watching;
        "it has no active members and no committed offsets, so its lag is unknown".to_owned()
    } else if partitions.is_empty() {
        // Kafka Connect and schema registries use groups only to coordinate their workers.
        "it consumes no partitions".to_owned()
    } else if lag == 0 {
        "caught up".to_owned()
    } else if !partitions
        .iter()
        .any(|partition| partition.reason == Reason::CatchingUp)
    {
        "keeping up".to_owned()
    } else if gain > 0.0 {
        let eta_ms = (lag as f64 * 1000.0 / gain) as u64;
        verdict.eta_ms = Some(eta_ms);
        format!("catching up, about {} to go", format_duration(eta_ms))
    } else {
        "catching up".to_owned()
    };
    verdict
}

/// Says how the stalled and slow partitions differ from the others, if they do.
fn find_skew(partitions: &[Judged<'_>], worst: &Judged<'_>) -> Option<&'static str> {
    let (behind, others): (Vec<&Judged<'_>>, Vec<&Judged<'_>>) = partitions
        .iter()
        .partition(|partition| partition.reason.blames_consumer());

    // When a whole group hangs, its partitions reach the limit one after the other. That is no skew, so the others
    // must be seen to do well.
    let healthy: Vec<&Judged<'_>> = others
        .into_iter()
        .filter(|partition| partition.reason.status() == Status::Ok && partition.is_advancing())
        .collect();

    let medians = median_inflows(partitions);
    let are_hot = behind.iter().all(|partition| {
        let inflow = inflow_of(partition);
        inflow > 0.0 && inflow >= HOT_FACTOR * medians[partition.sample.topic]
    });
    if are_hot && (worst.reason == Reason::Growing || !healthy.is_empty()) {
        return Some("only partitions with three times the median inflow or more are behind");
    }

    let member = worst.sample.member?;
    let is_one_member = behind
        .iter()
        .all(|partition| partition.sample.member == Some(member));
    if is_one_member
        && healthy
            .iter()
            .any(|partition| partition.sample.member != Some(member))
    {
        return Some("only one member is behind");
    }
    None
}

/// Returns the median inflow of the partitions of each topic.
fn median_inflows<'a>(partitions: &[Judged<'a>]) -> BTreeMap<&'a str, f64> {
    let mut by_topic: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for partition in partitions {
        by_topic
            .entry(partition.sample.topic)
            .or_default()
            .push(inflow_of(partition));
    }

    let mut medians = BTreeMap::new();
    for (topic, mut inflows) in by_topic {
        inflows.sort_by(f64::total_cmp);
        medians.insert(topic, inflows[(inflows.len() - 1) / 2]);
    }
    medians
}

fn inflow_of(partition: &Judged<'_>) -> f64 {
    partition
        .history
        .sampled_rates()
        .map_or(0.0, |rates| rates.produced)
}

fn total_lag(partitions: &[Judged<'_>]) -> u64 {
    partitions
        .iter()
        .map(|partition| partition.lag)
        .fold(0, u64::saturating_add)
}

//! The rules that compare partitions and members, and the choice of the group's verdict.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::history::{CHURN_CHANGES, History};
use super::partition_history::PartitionHistory;
use super::partition_rules::{Judged, Reason, SLOW_SHARE, find_steady_lag};
use super::sample::Sample;
use super::verdict::{PartitionVerdict, Rates, Status, Verdict};
use super::wording::{describe_partition, format_count, format_duration};

const REBALANCE_LIMIT_MS: u64 = 60_000;
/// A rebalance may wait for a member's `max.poll.interval.ms`, which is five minutes by default.
const STUCK_REBALANCE_MS: u64 = 360_000;
/// A new member may be about to crash like its predecessor, so the group is not called healthy for this long.
const SETTLING_MS: u64 = 60_000;
/// A member that restarts keeps its partitions for its `session.timeout.ms`, which is 45 seconds by default.
const RESTART_MS: u64 = 60_000;
/// A partition with this many times the median inflow of its topic is hot.
const HOT_FACTOR: f64 = 3.0;
/// A member that works off a backlog elsewhere may neglect a partition for this many stall limits.
const BUSY_FACTOR: u64 = 10;
const MAX_EVIDENCE: usize = 4;

/// What one member does over all of its partitions.
#[derive(Default)]
struct MemberLoad {
    rates: Rates,
    lag: u64,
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

    if !sample.commits_by_file {
        excuse_busy_members(&mut partitions);
    }
    if !sample.commits_often {
        excuse_uncommitted_topics(&mut partitions);
    }
    excuse_idle_partitions(&mut partitions);
    excuse_known_waits(history, sample, &mut partitions);
    find_losses(sample, &mut partitions);
    doubt_recoveries(history, sample, &mut partitions);

    let rates = sum_rates(&partitions);
    let mut verdict = judge_partitions(sample, &partitions, rates);
    if verdict.status == Status::Ok
        && history.commits_without_members()
        && let Some(message) = describe_unread_partitions(sample)
    {
        verdict.status = Status::Idle;
        verdict.message = message;
    }
    if let Some(membership) = judge_membership(history, &partitions) {
        if membership.status < verdict.status {
            verdict = membership;
        } else if membership.status.needs_attention() {
            verdict.evidence.push(membership.message);
        }
    }

    verdict.rates = rates;
    verdict.observed_ms = history.observed_ms();
    verdict.partitions = partitions
        .iter()
        .map(|partition| PartitionVerdict {
            status: partition.reason.status(),
            estimated_lag_ms: partition.history.estimate_lag_ms(),
            began_at_end: partition.reason == Reason::BeganAtEnd,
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
        load.lag = load.lag.saturating_add(partition.lag);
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
        let is_overdue = matches!(
            partition.reason,
            Reason::Stalled | Reason::NeverCommits | Reason::Silent
        );
        let may_wait = partition.history.waited_ms() / BUSY_FACTOR < partition.stall_limit_ms;
        let is_excused = is_overdue && may_wait && load.works_off_backlog;
        if !is_excused {
            continue;
        }

        partition.reason = if load.rates.consumed < (1.0 - SLOW_SHARE) * load.rates.produced {
            Reason::Starved
        } else {
            find_steady_lag(load.lag, load.rates).unwrap_or(Reason::CatchingUp)
        };
    }
}

/// An application may commit in some of its topics and never in others, such as those from which it fills a table.
fn excuse_uncommitted_topics(partitions: &mut [Judged<'_>]) {
    let mut committed_topics = BTreeSet::new();
    for partition in partitions.iter() {
        if partition.sample.committed.is_some() {
            committed_topics.insert(partition.sample.topic);
        }
    }

    for partition in partitions {
        if partition.reason == Reason::NeverCommits
            && !committed_topics.contains(partition.sample.topic)
        {
            partition.reason = Reason::Silent;
        }
    }
}

/// Most clients commit only in partitions from which they have read. One that began at the end of an idle partition has
/// no commit there, like one that hangs on the first record. What its member does elsewhere tells the two apart.
fn excuse_idle_partitions(partitions: &mut [Judged<'_>]) {
    let mut active_members = BTreeSet::new();
    for partition in partitions.iter() {
        if partition.reason.status() == Status::Ok
            && partition.history.is_keeping_up()
            && partition.history.commits().len() > 1
        {
            active_members.extend(partition.sample.member);
        }
    }

    for partition in partitions {
        if partition.reason == Reason::NoNewRecords
            && let Some(member) = partition.sample.member
            && active_members.contains(&member)
        {
            partition.reason = Reason::BeganAtEnd;
            partition.lag = 0;
        }
    }
}

/// A member may be restarting. An application that counts its records leaves a rest when the producers pause, and
/// one that commits after each job is silent during a long job.
fn excuse_known_waits(history: &History, sample: &Sample<'_>, partitions: &mut [Judged<'_>]) {
    let lag_per_member = total_lag(partitions) / sample.members.len().max(1) as u64;
    let batch_size = history.find_batch_size();

    for partition in partitions {
        if partition.reason != Reason::Stalled {
            continue;
        }
        if partition.history.waited_ms() < RESTART_MS {
            partition.reason = Reason::UnusualWait;
            continue;
        }
        if sample.commits_often {
            continue;
        }

        if let Some(records) = batch_size
            && lag_per_member.max(partition.lag) < records
        {
            partition.reason = Reason::PartialBatch { records };
        } else if history.has_resumed_after(partition.history.waited_ms()) {
            partition.reason = Reason::FamiliarPause;
        }
    }
}

/// A consumer that has just skipped records, or that waits again right after a stall, is not known to be healthy.
fn doubt_recoveries(history: &History, sample: &Sample<'_>, partitions: &mut [Judged<'_>]) {
    let usual_limit_ms = history.usual_stall_limit_ms().unwrap_or(u64::MAX);
    for partition in partitions {
        if partition.reason.status().needs_attention() {
            continue;
        }

        // Kafka Streams may commit and purge between the two reads of a sample.
        if partition.history.was_overtaken() && !sample.commits_often {
            partition.reason = Reason::Overtaken;
        } else if partition.reason == Reason::KeepingUp
            && partition.history.waited_ms() >= usual_limit_ms
        {
            partition.reason = Reason::UnusualWait;
        }
    }
}

/// An application that assigns partitions itself may never notice new ones, and those are missing from its lag.
fn describe_unread_partitions(sample: &Sample<'_>) -> Option<String> {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for partition in &sample.partitions {
        *counts.entry(partition.topic).or_default() += 1;
    }

    let partial = sample
        .partitions
        .iter()
        .find(|partition| counts[partition.topic] < partition.topic_partitions)?;
    Some(format!(
        "it commits in only {} of the {} partitions of {}, so it may not read the others",
        counts[partial.topic], partial.topic_partitions, partial.topic
    ))
}

fn find_losses(sample: &Sample<'_>, partitions: &mut [Judged<'_>]) {
    let is_assignment_known = !sample.is_rebalancing
        && sample
            .partitions
            .iter()
            .any(|partition| partition.member.is_some());

    // Without an assignment, the commits that have been seen tell which topics a running group reads.
    let mut read_topics = BTreeSet::new();
    let mut is_running = false;
    for partition in partitions.iter() {
        if !partition.history.commits().is_empty() {
            read_topics.insert(partition.sample.topic);
            is_running |= !partition.reason.status().needs_attention();
        }
    }

    for partition in partitions {
        // A group keeps its offsets in a topic that it no longer reads, and misses nothing there.
        let is_unread = is_running && !read_topics.contains(partition.sample.topic);
        if partition.sample.member.is_none() && (is_assignment_known || is_unread) {
            continue;
        }
        let Some(loss) = partition.find_loss() else {
            continue;
        };
        if matches!(loss, Reason::DeletedSoon { .. }) && partition.reason.status().needs_attention()
        {
            partition.cause = Some(partition.reason);
        }
        partition.reason = loss;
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

fn judge_membership(history: &History, partitions: &[Judged<'_>]) -> Option<Verdict> {
    let verdict = |status, message| Verdict {
        status,
        message,
        ..Verdict::default()
    };

    if let Some(rebalancing_ms) = history.rebalancing_ms()
        && rebalancing_ms >= REBALANCE_LIMIT_MS
    {
        let is_stuck = rebalancing_ms >= STUCK_REBALANCE_MS
            && total_lag(partitions) > 0
            && !partitions.iter().any(Judged::is_advancing);
        let status = if is_stuck {
            Status::Stalled
        } else {
            Status::Rebalancing
        };
        let time = format_duration(rebalancing_ms);
        return Some(verdict(
            status,
            format!("it has not been stable for {time}"),
        ));
    }
    if let Some(churn_ms) = history.churn_ms() {
        let time = format_duration(churn_ms);
        let message = format!("its members have changed {CHURN_CHANGES} times in the last {time}");
        return Some(verdict(Status::Rebalancing, message));
    }
    if history.rebalancing_ms().is_some() {
        return Some(verdict(
            Status::Watching,
            "a rebalance is in progress".to_owned(),
        ));
    }

    let change_ms = history.member_change_ms()?;
    if change_ms >= SETTLING_MS {
        return None;
    }
    let message = format!("its members changed {} ago", format_duration(change_ms));
    Some(verdict(Status::Watching, message))
}

/// Gives the group the status of its worst partition.
fn judge_partitions(
    sample: &Sample<'_>,
    partitions: &[Judged<'_>],
    rates: Option<Rates>,
) -> Verdict {
    let mut ranked: Vec<&Judged<'_>> = partitions
        .iter()
        .filter(|partition| partition.reason.status() != Status::Ok)
        .collect();
    ranked.sort_by_key(|partition| (partition.reason.status(), Reverse(partition.lag)));
    let Some((worst, others)) = ranked.split_first() else {
        return judge_healthy(sample, partitions, rates);
    };

    let mut verdict = Verdict {
        status: worst.reason.status(),
        message: describe_partition(worst, worst.reason),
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

    if let Some(cause) = worst.cause {
        verdict.evidence.push(describe_partition(worst, cause));
    }
    let mut affected = others
        .iter()
        .filter(|partition| partition.reason.status().needs_attention());
    for partition in affected.by_ref().take(MAX_EVIDENCE) {
        verdict
            .evidence
            .push(describe_partition(partition, partition.reason));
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
        verdict.status = Status::Idle;
        "it has no active members and no committed offsets, so its lag is unknown".to_owned()
    } else if partitions.is_empty() && sample.uses_membership {
        verdict.status = Status::Idle;
        "its members are assigned no partitions, so their topics may not exist".to_owned()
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

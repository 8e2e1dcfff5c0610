//! Puts the reason for a partition's status into words.

use super::partition_rules::{Judged, Reason};

pub(super) fn describe_partition(partition: &Judged<'_>, reason: Reason) -> String {
    let name = partition.sample.name();
    let lag = format_count(partition.lag, "record");
    let waited = format_duration(partition.history.waited_ms());
    let committed = partition.sample.committed.unwrap_or(0);

    match reason {
        Reason::Deleted { records } => {
            let records = format_count(records, "record");
            format!("{name} has lost {records} that the group had not consumed")
        }
        Reason::DeletedSoon { within_ms } => {
            let time = format_duration(within_ms);
            format!(
                "{name} lags by {lag}, and retention reaches the committed offset in about {time}"
            )
        }
        Reason::BeyondEnd => format!(
            "committed offset {committed} is beyond the end of {name}, so new records may be skipped"
        ),
        Reason::NoConsumer => format!("{name} lags by {lag}, and is assigned to no member"),
        Reason::NoCommitYet => format!("{name} has no commit yet, and lags by at most {lag}"),
        Reason::NoNewRecords => format!(
            "{name} has no commit and no new records, so its consumer may have begun at the end of the log"
        ),
        Reason::Silent if partition.sample.committed.is_some() => format!(
            "{name} has been at offset {committed} for {waited}, and lags by {lag}; its consumer either hangs or commits rarely"
        ),
        Reason::NeverCommits | Reason::Silent => {
            format!("{name} has no commit, although new records have waited for {waited}")
        }
        Reason::FamiliarPause => format!(
            "{name} has been at offset {committed} for {waited}, and lags by {lag}; the group has gone on after such a pause before"
        ),
        Reason::PartialBatch { records } => format!(
            "{name} has been at offset {committed} for {waited}, and lags by {lag}; its consumer either hangs or commits only every {records} records"
        ),
        Reason::Overtaken => format!(
            "the start of {name} has recently passed the committed offset, so its consumer may have skipped records"
        ),
        Reason::Stalled | Reason::UnusualWait => {
            format!("{name} has been at offset {committed} for {waited}, and lags by {lag}")
        }
        Reason::CrashLoop { members } => format!(
            "{name} lags by {lag}, and {members} members in a row have failed to get past offset {committed}"
        ),
        Reason::NewOwner => {
            format!("{name} lags by {lag}, and its new member has not committed yet")
        }
        Reason::Behind { by_ms } => format!(
            "{name} lags by {lag}, and its consumer stays about {} behind",
            format_duration(by_ms)
        ),
        Reason::MaybeAborted => format!(
            "{name} ends in an aborted transaction, so it may have no record left to consume"
        ),
        Reason::OpenTransaction { first_offset, .. } => format!(
            "{name} has waited for {waited} for the open transaction at offset {first_offset}"
        ),
        Reason::Growing => {
            let rates = partition.rates.unwrap_or_default();
            let produced = format_rate(rates.produced);
            let consumed = format_rate(rates.consumed);
            format!(
                "{name} receives {produced} records/s, is consumed at {consumed}/s, and lags by {lag}"
            )
        }
        Reason::Starved => format!(
            "{name} lags by {lag}, and has waited for {waited} for a member that is behind in its other partitions"
        ),
        Reason::NoLeader => format!("the end offset of {name} is unknown"),
        Reason::MaybeMarker => {
            format!("{name} lags by one offset, which may be a transaction marker")
        }
        Reason::MaybeOffByOne => format!(
            "the commit in {name} is one offset short of the end, so its consumer may commit its last record instead of the next"
        ),
        Reason::Rewound { times } => {
            format!("{name} lags by {lag}, and its commit has moved backwards {times} times")
        }
        Reason::TooFewCommits => {
            format!("{name} lags by {lag}, and has had too few commits to show a trend")
        }
        Reason::BeganAtEnd | Reason::CatchingUp | Reason::KeepingUp | Reason::CaughtUp => {
            format!("{name} lags by {lag}")
        }
    }
}

pub(super) fn format_count(count: u64, noun: &str) -> String {
    if count == 1 {
        format!("1 {noun}")
    } else {
        format!("{count} {noun}s")
    }
}

pub(super) fn format_duration(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        _ => format!("{}h", seconds / 3600),
    }
}

fn format_rate(per_second: f64) -> String {
    if per_second < 10.0 {
        format!("{per_second:.1}")
    } else {
        format!("{per_second:.0}")
    }
}

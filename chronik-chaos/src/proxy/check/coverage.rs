//! Says what a run has checked and what it has not. Every finding is in one of the two lists.

use chronik_proxy::{Event, Fault};
use clap::ValueEnum;

use super::cases::Cases;
use crate::proxy::finding::Kind;
use crate::proxy::scenario::Scenario;

pub(super) const NO_REPORTS: &str =
    "the application does not report the records of every topic in $KAFKA_PROCESSED_FILE";

/// What the application was seen to do with records.
#[derive(Clone, Copy, Default)]
pub(super) struct Roles {
    writes: bool,
    reads: bool,
    uses_transactions: bool,
}

impl Roles {
    pub(super) fn observe(&mut self, event: &Event) {
        match event {
            Event::Produce(batch) => {
                self.writes = true;
                self.uses_transactions |= batch.transactional_id.is_some();
            }
            Event::Fetch { partitions } => {
                self.reads |= partitions
                    .iter()
                    .any(|fetched| fetched.next_offset.is_some());
            }
            Event::ShareFetch { .. } => self.reads = true,
            _ => {}
        }
    }
}

fn find_gap(cases: &Cases, kind: Kind) -> Option<&'static str> {
    let doubt = cases.doubts.iter().find(|(doubted, _)| *doubted == kind);
    doubt
        .map(|(_, reason)| reason)
        .or(cases.gaps.get(&kind))
        .copied()
}

fn is_checked(cases: &Cases, kind: Kind) -> bool {
    cases.totals.contains_key(&kind)
        || (cases.exercised.contains(&kind) && find_gap(cases, kind).is_none())
}

pub(super) fn list_checked(cases: &Cases) -> Vec<Kind> {
    let kinds = Kind::value_variants().iter().copied();
    kinds.filter(|kind| is_checked(cases, *kind)).collect()
}

pub(super) fn list_not_checked(cases: &Cases, roles: Roles) -> Vec<String> {
    let mut names_by_reason: Vec<(&str, Vec<String>)> = Vec::new();
    for &kind in Kind::value_variants() {
        if is_checked(cases, kind) {
            continue;
        }
        let reason = find_gap(cases, kind).unwrap_or_else(|| explain_unexercised(kind, roles));
        match names_by_reason
            .iter_mut()
            .find(|(known, _)| *known == reason)
        {
            Some((_, names)) => names.push(kind.name()),
            None => names_by_reason.push((reason, vec![kind.name()])),
        }
    }

    let mut lines: Vec<String> = names_by_reason
        .iter()
        .map(|(reason, names)| format!("{}: {reason}", names.join(", ")))
        .collect();
    lines.extend(list_blind_spots(roles).into_iter().map(str::to_owned));
    lines
}

fn explain_unexercised(kind: Kind, roles: Roles) -> &'static str {
    match kind {
        Kind::Stalled | Kind::Crashed => "no fault hit the application",
        Kind::Abandoned | Kind::Reordered if roles.writes => {
            "no write of that kind was refused; try --scenario leader-change"
        }
        Kind::WrittenTwice | Kind::Resent if roles.writes => {
            "no stored write lost its acknowledgement; try --scenario lost-acks"
        }
        Kind::NoIdempotence if roles.writes => "it needs --fault duplicate",
        Kind::Abandoned
        | Kind::Reordered
        | Kind::WrittenTwice
        | Kind::Resent
        | Kind::NoIdempotence
        | Kind::WeakAcks => "no record was written",
        _ if !roles.reads => "no record was read",
        Kind::CommitPastFetch => "no offset was committed",
        Kind::Skipped => "no partition was fetched twice",
        Kind::Unprocessed | Kind::EarlyCommit => "no reported record was committed",
        Kind::DirtyRead => "the consumer met no aborted transaction",
        Kind::OffsetsOutsideTransaction => "no transaction with offsets was committed",
    }
}

/// The mistakes that no run can show.
fn list_blind_spots(roles: Roles) -> Vec<&'static str> {
    let mut spots = Vec::new();
    if roles.writes {
        spots.push(
            "records that are lost or reordered in the client, or reordered between producers",
        );
        spots.push("duplicates that differ in their key or value");
    }
    if roles.reads {
        spots.push("a commit that precedes its work by less than a round trip to the broker");
        spots.push(
            "records that are processed twice or out of order, or lie before the first fetch",
        );
    }
    if roles.reads && roles.writes {
        spots.push("whether the output of each consumed record was written before its commit");
    }
    if roles.uses_transactions {
        spots.push("records that are lost because an aborted transaction is not repeated");
    }
    spots.push("a hang while another client or a background thread keeps working");
    spots
}

/// Returns the reason if the run could not have shown any harm.
pub(super) fn explain_empty_run(
    cases: &Cases,
    roles: Roles,
    scenario: &Scenario,
) -> Option<&'static str> {
    if cases
        .totals
        .keys()
        .any(|kind| kind.severity().outcome().is_failure())
    {
        return None;
    }
    if !roles.reads && !roles.writes {
        return Some("the application neither wrote nor received a record");
    }
    if list_checked(cases)
        .iter()
        .all(|kind| *kind == Kind::WeakAcks)
    {
        return Some("no fault hit the application; choose a --scenario");
    }

    let only_kills = scenario.kills_application()
        && scenario
            .steps
            .iter()
            .all(|step| step.rule.fault == Fault::Kill);
    if only_kills && !roles.uses_transactions && !cases.exercised.contains(&Kind::Unprocessed) {
        return Some(
            "a restart shows lost records only if a consumer appends `TOPIC PARTITION OFFSET` to $KAFKA_PROCESSED_FILE",
        );
    }
    None
}

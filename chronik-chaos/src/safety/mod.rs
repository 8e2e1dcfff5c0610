//! The rules that keep a run from harming a deployed cluster.
//!
//! Before a run, `review` shows its plan and asks for consent. During the run, the `guard` keeps surveying the cluster. It
//! lets a fault through only if the cluster is healthy and tolerates it, and it aborts the run when something unplanned
//! happens. The decisions are pure: `survey` has the health gate and the tolerance, `steps` says which nodes the faults can
//! hit, and `watchdog` follows a run over time.

mod abort_if;
mod consent;
mod guard;
mod leftovers;
mod review;
mod steps;
mod summary;
mod survey;
mod surveyor;
mod watchdog;

pub(crate) use consent::{Consent, SafetyOptions};
pub(crate) use guard::Guard;
pub(crate) use leftovers::{Mark, remove_leftovers, remove_marked};
pub(crate) use review::{Admission, Rules, describe_cluster, review};
pub(crate) use steps::choose_victims;
pub(crate) use watchdog::Impact;

use crate::cluster::AttachError;

/// Why a command leaves a deployed cluster alone.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("refused: the cluster is not healthy: {0}; `chronikctl doctor` says how to repair it")]
    Unhealthy(String),
    #[error(
        "refused: {0} already exists, so another run may be in progress; if none is, `chronik-chaos heal --target ...` removes what a run has left"
    )]
    Occupied(String),
    #[error(
        "refused: {0}; `chronik-chaos doctor --target ...` shows the nodes and what each allows"
    )]
    Impossible(String),
    #[error(
        "refused: the faults can stop {0}; choose milder faults, or accept that with --allow-outage"
    )]
    Outage(String),
    #[error(
        "refused: an application uses the consumer group `{0}`; choose a scenario without a group"
    )]
    GroupTaken(&'static str),
    #[error(
        "refused: the load would take {needed_mib} MiB, more than half of the {free_mib} MiB that a broker has free; lower its rate or --duration"
    )]
    NoSpace { needed_mib: u64, free_mib: u64 },
    #[error("refused: {0}")]
    AbortIf(String),
    #[error("nothing was changed: this needs your consent; answer `y` at a terminal, or add --yes")]
    NoConsent,
    #[error("a run is still writing to them, and removes them when it ends")]
    StillWriting,
    #[error("cannot remove the topics and the consumer group of chronik-chaos: {0}")]
    Cleanup(String),
    #[error(transparent)]
    Attach(#[from] AttachError),
}

/// Joins the first few items, and counts the rest.
fn list_some<T: ToString>(items: impl IntoIterator<Item = T>, separator: &str) -> String {
    const SHOWN_MAX: usize = 5;

    let mut items = items.into_iter();
    let shown: Vec<String> = items
        .by_ref()
        .take(SHOWN_MAX)
        .map(|item| item.to_string())
        .collect();
    match items.count() {
        0 => shown.join(separator),
        rest => format!("{} and {rest} more", shown.join(separator)),
    }
}

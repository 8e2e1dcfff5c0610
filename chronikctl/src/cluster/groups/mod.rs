//! Consumer groups with their lag and the verdict on it.
//!
//! Both sources fill the same values. Chronik's coordinators watch their groups all the time, so the admin API is
//! preferred. From the Kafka protocol, each poll is one more sample for the lag engine.

mod describe;
mod loader;
pub(crate) mod memberless;
mod probes;
mod protocols;
pub(crate) mod readers;
pub(crate) mod requests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_admin::v1::{Group, GroupLag, GroupLags};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{Cluster, Part, Poller, Want, Why};
use crate::exit::Failure;
use crate::output::Progress;

pub(crate) use loader::Loader;

const OFFSETS_TOPIC: &str = "__consumer_offsets";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Groups {
    /// By name.
    pub(crate) rows: Vec<GroupLag>,
    /// The members and partitions of the groups that are wanted by name or are on screen.
    pub(crate) details: BTreeMap<String, Group>,
    /// The nodes whose groups are missing.
    pub(crate) unreachable_nodes: Vec<u64>,
    /// The topics that the user may not read. The lag in time is an estimate there.
    pub(crate) unreadable_topics: Vec<String>,
}

impl Groups {
    /// Returns the sum of all lags, unless a part of it is unknown.
    pub(crate) fn total_lag(&self) -> Option<u64> {
        if !self.unreachable_nodes.is_empty() || self.rows.iter().any(|row| row.unknown > 0) {
            return None;
        }
        Some(
            self.rows
                .iter()
                .map(|row| row.lag)
                .fold(0, u64::saturating_add),
        )
    }

    /// Returns the sum of the rates that are known, unless there are groups and none is.
    pub(crate) fn consumed_per_second(&self) -> Option<f64> {
        if !self.unreachable_nodes.is_empty() {
            return None;
        }
        if self.rows.is_empty() {
            return Some(0.0);
        }
        self.rows
            .iter()
            .filter_map(|row| row.verdict.as_ref()?.consumed_per_second)
            .reduce(|sum, rate| sum + rate)
    }

    /// Replaces the named groups with what is known of them now, and keeps the others.
    fn replace(&mut self, names: &[String], fresh: Groups) {
        self.rows.retain(|row| !names.contains(&row.group));
        self.rows.extend(fresh.rows);
        self.details.retain(|name, _| !names.contains(name));
        self.details.extend(fresh.details);
        self.unreadable_topics = fresh.unreadable_topics;
    }
}

impl From<GroupLags> for Groups {
    fn from(lags: GroupLags) -> Groups {
        Groups {
            rows: lags.groups,
            unreachable_nodes: lags.unreachable_nodes,
            ..Groups::default()
        }
    }
}

/// Asks for the details of one group, or for the rows of all.
pub(crate) fn want(group: Option<&str>) -> Want {
    let mut want = Want::of(&[Part::Groups]);
    want.groups = group.map(|name| vec![name.to_owned()]);
    want
}

/// Feeds the lag engine with further samples of the loaded groups, for as long as `find_open_question` names one.
pub(crate) async fn watch(
    poller: &mut Poller<'_>,
    want: &Want,
    limit: Duration,
    find_open_question: impl Fn(&Cluster) -> Option<String>,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut progress = Progress::new();

    while let Some(question) = find_open_question(poller.cluster()) {
        let left = limit.saturating_sub(started.elapsed());
        if left.is_zero() {
            break;
        }
        progress.show(&format!(
            "watching for up to {}s more (--for 0s answers at once): {question}",
            left.as_secs()
        ));

        let pause = poller.pause();
        sleep(pause.min(left)).await;
        if pause < left {
            poller.poll(want).await?;
        } else {
            // The last sample is not due yet.
            poller.refresh(want).await?;
        }
    }
    Ok(())
}

/// Returns the rows of the groups, or why there are none.
pub(crate) fn require_rows(cluster: &Cluster) -> Result<&[GroupLag], Failure> {
    match explain_gap(cluster) {
        Some(failure) if !cluster.has(Part::Groups) => Err(failure),
        _ => Ok(&cluster.groups.rows),
    }
}

/// Returns a group that was wanted by name, or why it is missing.
pub(crate) fn require_group<'a>(cluster: &'a Cluster, name: &str) -> Result<&'a Group, Failure> {
    match cluster.groups.details.get(name) {
        Some(group) => Ok(group),
        None => Err(explain_gap(cluster).unwrap_or_else(|| requests::unknown_group(name))),
    }
}

fn explain_gap(cluster: &Cluster) -> Option<Failure> {
    let missing = cluster.why_unavailable(Part::Groups)?;
    let message = missing.message.clone();
    Some(match missing.why {
        Why::Denied => Failure::new(Code::PermissionDenied, message)
            .hint("ask for the right Describe on the group"),
        _ => Failure::new(Code::Unreachable, message).hint("chronikctl health"),
    })
}

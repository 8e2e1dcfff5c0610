//! `chronikctl rebalance diff`: compares a saved plan with the current cluster and with a fresh plan.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use chronik_admin::v1::{PlacementPlan, Reassignment, ReassignmentCheck, Verification};
use schemars::JsonSchema;
use serde::Serialize;

use super::file;
use crate::cluster::placement;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, listed, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A plan written by `rebalance plan --save` or `-o json`
    file: PathBuf,
}

/// Differences between a plan and the current cluster.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PlanDiff {
    /// The catalog version that the plan was made for, and the one it was compared with.
    planned_catalog_version: u64,
    catalog_version: u64,
    /// Whether the plan can be applied: every partition is still where the plan found it.
    applicable: bool,
    differences: Vec<Difference>,
}

/// One partition on which the plan and the cluster differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Difference {
    group: String,
    kind: Kind,
    /// Source and target replicas in the plan; empty if the plan does not include the partition.
    from: Vec<u64>,
    to: Vec<u64>,
    /// Current replicas, or the target of a reassignment in progress.
    current: Vec<u64>,
    /// Human-readable description.
    message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Kind {
    /// The partition is no longer where the plan found it.
    Moved,
    /// A fresh plan would not move the partition.
    Unnecessary,
    /// A fresh plan would move the partition elsewhere.
    Different,
    /// A fresh plan would also move this partition.
    Missing,
}

const COLUMNS: [Column; 6] = [
    Column::text("partition"),
    Column::text("kind"),
    Column::text("from"),
    Column::text("to"),
    Column::text("current"),
    Column::text("detail"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let plan = file::read(session, &args.file)?;
    let found = placement::verify(session, &plan).await?;
    let request = chronik_admin::v1::PlanRequest {
        goal: plan.goal.clone(),
        node_id: plan.node_id,
        replication_factor: plan.replication_factor,
        topic: plan.topic.clone(),
    };
    let again = match plan.traffic_over_ms {
        Some(over_ms) => placement::plan_traffic(session, Duration::from_millis(over_ms)).await,
        None => placement::request_plan(session, request).await,
    };
    let (fresh, warning) = match again {
        Ok(fresh) => (Some(fresh), None),
        // A fresh plan can no longer be made, which is worth reporting too.
        Err(failure) if !failure.error.retryable => (None, Some(failure.error.message)),
        Err(failure) => return Err(failure),
    };
    let mut report = render(&plan, &found, fresh.as_ref());
    report.warnings.extend(warning.map(|why| Warning {
        code: "NO_FRESH_PLAN".to_owned(),
        message: format!("cannot compute a fresh plan for comparison: {why}"),
    }));
    Ok(report)
}

pub(crate) fn render(
    plan: &PlacementPlan,
    found: &Verification,
    fresh: Option<&PlacementPlan>,
) -> Report {
    let mut differences: Vec<Difference> = found.reassignments.iter().filter_map(moved).collect();
    let applicable = differences.is_empty();
    // If partitions have moved, the layout differs, and a fresh plan would say nothing about this one.
    if applicable && let Some(fresh) = fresh {
        differences.extend(compare_plans(plan, fresh));
    }

    let diff = PlanDiff {
        planned_catalog_version: plan.catalog_version,
        catalog_version: found.catalog_version,
        applicable,
        differences,
    };
    let mut report = Report::of("PlanDiff", &plan.cluster_id, &diff);
    report.rows = Rows::Field("differences");

    let count = plural(diff.differences.len() as u64, "difference");
    let (tone, line) = match (applicable, diff.differences.is_empty()) {
        (true, true) => (
            Tone::Good,
            "the plan is applicable and up to date".to_owned(),
        ),
        (true, false) => (
            Tone::Warn,
            format!("the plan is applicable, but a fresh plan would differ: {count}"),
        ),
        (false, _) => (Tone::Bad, format!("the plan is stale: {count}")),
    };
    report.headlines.push((tone, line));

    if !diff.differences.is_empty() {
        let mut table = Table::new(&COLUMNS);
        diff.differences
            .iter()
            .for_each(|difference| table.row(row(difference)));
        report.tables.push(table);
        report.verdict = Verdict::No;
    }
    report
}

/// Returns a difference if the partition is not where the plan found it.
fn moved(check: &ReassignmentCheck) -> Option<Difference> {
    let is_unchanged = check.current == check.from && check.operation_id.is_none();
    if is_unchanged {
        return None;
    }

    Some(Difference {
        group: check.group.clone(),
        kind: Kind::Moved,
        from: check.from.clone(),
        to: check.to.clone(),
        current: check.current.clone(),
        message: check.message.clone(),
    })
}

/// Returns the differences between two plans for the same layout.
fn compare_plans(plan: &PlacementPlan, fresh: &PlacementPlan) -> Vec<Difference> {
    let by_name = |plan: &'_ PlacementPlan| -> BTreeMap<String, Reassignment> {
        let reassignments = plan.reassignments.iter();
        reassignments
            .map(|reassignment| (reassignment.group.clone(), reassignment.clone()))
            .collect()
    };
    let old = by_name(plan);
    let new = by_name(fresh);
    let differs = |kind: Kind, reassignment: &Reassignment, message: String| Difference {
        group: reassignment.group.clone(),
        kind,
        from: reassignment.from.clone(),
        to: reassignment.to.clone(),
        current: reassignment.from.clone(),
        message,
    };

    let kept = old
        .values()
        .filter_map(|reassignment| match new.get(&reassignment.group) {
            None => {
                let message = "a fresh plan would not reassign it".to_owned();
                Some(differs(Kind::Unnecessary, reassignment, message))
            }
            Some(other) if other.to != reassignment.to => {
                let message = format!("a fresh plan would reassign it to {}", listed(&other.to));
                Some(differs(Kind::Different, reassignment, message))
            }
            Some(_) => None,
        });

    let more = new
        .values()
        .filter(|reassignment| !old.contains_key(&reassignment.group));
    let more = more.map(|reassignment| Difference {
        from: Vec::new(),
        to: Vec::new(),
        ..differs(
            Kind::Missing,
            reassignment,
            format!(
                "a fresh plan would reassign it to {}",
                listed(&reassignment.to)
            ),
        )
    });
    kept.chain(more).collect()
}

fn row(difference: &Difference) -> Vec<Cell> {
    let kind = match difference.kind {
        Kind::Moved => Cell::toned(Tone::Bad, "moved"),
        Kind::Unnecessary => Cell::toned(Tone::Warn, "unnecessary"),
        Kind::Different => Cell::toned(Tone::Warn, "different"),
        Kind::Missing => Cell::toned(Tone::Warn, "missing"),
    };
    vec![
        difference.group.as_str().into(),
        kind,
        listed(&difference.from).into(),
        listed(&difference.to).into(),
        listed(&difference.current).into(),
        difference.message.as_str().into(),
    ]
}

//! `compare`: runs the same scenarios on several targets and prints one table of the outcomes.

use super::campaign::Campaign;
use super::launch::{plan, show, worst};
use super::run::suite;
use super::{CommandError, CommandResult};
use crate::cli::{RunOptions, TargetName};
use crate::output;
use crate::run::Plan;
use crate::scenario::Scenario;
use crate::seed;
use crate::verdict::{Outcome, Verdict};

pub(crate) fn compare(
    targets: &[TargetName],
    scenarios: &[String],
    tag: &str,
    options: &RunOptions,
) -> CommandResult {
    if options.target != TargetName::Chronik && options.context.is_none() {
        let usage =
            "`compare` takes its clusters from --targets, as in `--targets chronik,staging.toml`";
        return Err(CommandError::Usage(usage.into()));
    }

    let names = if scenarios.is_empty() {
        suite(tag)?
    } else {
        scenarios.to_vec()
    };
    let campaign = Campaign::open("compare", options)?;
    let mut rows = Vec::new();
    let mut outcomes = Vec::new();
    'scenarios: for (name, position) in names.iter().zip(1..) {
        let scenario = Scenario::find(name)?;
        // Two targets, and two files, may have the same name.
        let key = format!("{position}-{}", scenario.name);
        // All targets get the same seed, so that chance favors none of them.
        let seed = campaign.cached(&format!("{key}-seed"), || match scenario.seed {
            0 => Ok(seed::fresh()),
            seed => Ok(seed),
        })?;
        for (target, number) in targets.iter().zip(1..) {
            let options = RunOptions {
                target: target.clone(),
                ..options.clone()
            };
            let ended = campaign.attempt(&format!("{key}-on-{number}-{target}"), || {
                Ok(Plan {
                    // A target that violates a guarantee early is still measured for as long as the others.
                    keep_going: true,
                    ..plan(&scenario, Some(seed), None, &options)?
                })
            })?;

            let Some(ended) = ended else {
                outcomes.push(Outcome::Inconclusive);
                rows.push(format!("| {name} | {target} | no result | | | | | |"));
                continue;
            };

            show(&ended.verdict, &ended.run_dir);
            outcomes.push(ended.verdict.outcome);
            rows.push(row(&ended.verdict, &scenario));
            if ended.verdict.aborted.is_some() {
                break 'scenarios;
            }
        }
    }

    output::line(
        "| scenario | target | outcome | anomalies | acked batches | longest gap ms | recovery ms | p99 ms |",
    );
    output::line("|---|---|---|---|---|---|---|---|");
    for row in rows {
        output::line(row);
    }

    Ok(worst(outcomes))
}

fn row(verdict: &Verdict, scenario: &Scenario) -> String {
    let mut gaps = verdict.gap_ms.to_string();
    for (number, library) in (0..).zip(&scenario.workload.black_box) {
        let gap = verdict.black_box_gaps_ms.get(&number);
        let gap = gap.map_or("started too late".to_owned(), u64::to_string);
        gaps.push_str(&format!(", {} {gap}", library.name()));
    }

    let anomalies = verdict
        .totals
        .iter()
        .map(|(anomaly, count)| format!("{anomaly} {count}"));
    format!(
        "| {} | {} | {} | {} | {} | {} | {} | {:.1} |",
        verdict.scenario,
        verdict.target,
        verdict.outcome.name(),
        anomalies.collect::<Vec<_>>().join(", "),
        verdict.acked_batches,
        gaps,
        verdict
            .recovery_ms
            .map_or("-".to_owned(), |ms| ms.to_string()),
        verdict.latency_p99_ms
    )
}

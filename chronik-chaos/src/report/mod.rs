//! The output files of a run: `result.json`, `junit.xml`, `repro.sh`, `report.html`.

mod chart;
mod html;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use chronik_report::{CaseOutcome, TestCase, render_junit};
use serde::Serialize;

use crate::commands::CommandError;
use crate::run::Plan;
use crate::verdict::{Outcome, Timeline, Verdict};

/// Writes all report files, replacing existing ones.
pub(crate) fn write_all(
    run_dir: &Path,
    plan: &Plan,
    verdict: &Verdict,
    timeline: &Timeline,
) -> Result<(), CommandError> {
    let json = serde_json::to_string_pretty(verdict).expect("a verdict always serializes");
    write(run_dir, "result.json", &json)?;
    write(run_dir, "junit.xml", &junit(verdict))?;
    write(run_dir, "repro.sh", &repro(run_dir))?;

    let evidence = html::evidence(run_dir, verdict).map_err(|source| CommandError::File {
        action: "read",
        path: run_dir.join("history.jsonl"),
        source,
    })?;

    write(
        run_dir,
        "report.html",
        &html::page(plan, verdict, timeline, &evidence),
    )
}

/// Replaces a file atomically and durably, so that a killed run leaves the old or the new version.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let draft = path.with_extension("draft");
    let mut file = File::create(&draft)?;
    file.write_all(&serde_json::to_vec_pretty(value)?)?;
    file.sync_data()?;
    fs::rename(draft, path)
}

pub(crate) fn write(run_dir: &Path, name: &str, text: &str) -> Result<(), CommandError> {
    let path = run_dir.join(name);
    fs::write(&path, text).map_err(|source| CommandError::File {
        action: "write",
        path,
        source,
    })
}

fn junit(verdict: &Verdict) -> String {
    let outcome = if verdict.outcome == Outcome::Pass {
        CaseOutcome::Passed
    } else {
        let mut reasons = Vec::new();
        for (anomaly, count) in &verdict.totals {
            reasons.push(format!("{anomaly}: {count}"));
        }
        reasons.extend_from_slice(&verdict.liveness_failures);
        reasons.extend_from_slice(&verdict.inconclusive_reasons);
        CaseOutcome::Failed {
            kind: verdict.outcome.name().to_owned(),
            details: reasons.join("\n"),
        }
    };

    let case = TestCase {
        class_name: verdict.target.clone(),
        name: verdict.scenario.clone(),
        seconds: None,
        outcome,
    };
    render_junit("chronik-chaos", &[case])
}

/// One command that repeats the run's faults.
fn repro(run_dir: &Path) -> String {
    format!(
        "#!/bin/sh\n# Repeats the faults of this run, with the same times and targets.\nexec chronik-chaos replay '{}' \"$@\"\n",
        run_dir.display(),
    )
}

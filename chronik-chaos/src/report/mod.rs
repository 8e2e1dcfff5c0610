//! The output files of a run: `result.json`, `junit.xml`, `repro.sh`, `report.html`.

mod chart;
mod html;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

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
    write(run_dir, "repro.sh", &repro(run_dir, plan))?;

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

fn write(run_dir: &Path, name: &str, text: &str) -> Result<(), CommandError> {
    let path = run_dir.join(name);
    fs::write(&path, text).map_err(|source| CommandError::File {
        action: "write",
        path,
        source,
    })
}

fn junit(verdict: &Verdict) -> String {
    let failure = if verdict.outcome == Outcome::Pass {
        String::new()
    } else {
        let totals = verdict
            .totals
            .iter()
            .map(|(anomaly, count)| format!("{anomaly}: {count}"));
        let all = totals
            .chain(verdict.liveness_failures.iter().cloned())
            .chain(verdict.inconclusive_reasons.iter().cloned());
        let text = all.collect::<Vec<_>>().join("\n");
        format!(
            "<failure message=\"{}\">{}</failure>",
            verdict.outcome.name(),
            escape(&text)
        )
    };

    let failures = u32::from(verdict.outcome != Outcome::Pass);
    format!(
        "<testsuite name=\"chronik-chaos\" tests=\"1\" failures=\"{failures}\">\
         <testcase classname=\"{}\" name=\"{}\">{failure}</testcase></testsuite>\n",
        escape(&verdict.target),
        escape(&verdict.scenario)
    )
}

/// One command that repeats the run's faults.
fn repro(run_dir: &Path, plan: &Plan) -> String {
    format!(
        "#!/bin/sh\n# Repeats the faults of this run, with the same times and targets.\nexec chronik-chaos replay '{}' --target {}\n",
        run_dir.display(),
        plan.target.name()
    )
}

/// Escapes text for use anywhere in XML or HTML.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            letter => escaped.push(letter),
        }
    }

    escaped
}

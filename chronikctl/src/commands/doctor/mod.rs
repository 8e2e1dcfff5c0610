//! `chronikctl doctor`: a numbered list of causes, each with its evidence, its consequences and the next command to run.
//!
//! It collects the contents of a support bundle and examines only those, so that analyzing a bundle gives the same
//! findings.

mod evidence;
mod examine;
mod outage;
mod security;

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::{FindingCode, Severity};
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::duration;
use crate::commands::bundle;
use crate::config::Settings;
use crate::diagnosis::{Consequence, Finding};
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Rows, Tone, plural};
use crate::session::Session;

pub(crate) use evidence::Evidence;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How far back to examine events and logged warnings; defaults to one day
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
}

/// The result of the diagnosis.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Diagnosis {
    /// `live`, or the file of the bundle.
    source: String,
    /// When the data was collected.
    taken_at: String,
    /// Most severe first.
    findings: Vec<NumberedFinding>,
    /// Data that could not be examined, and why.
    gaps: Vec<Gap>,
}

#[derive(Serialize, JsonSchema)]
struct NumberedFinding {
    number: usize,
    severity: Severity,
    #[serde(flatten)]
    problem: Finding,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Gap {
    file: String,
    reason: String,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let collected = bundle::collect(session, args.since).await?;
    let mut files = BTreeMap::new();
    let mut gaps = Vec::new();
    for (name, content) in collected.files {
        match content {
            Ok(content) => _ = files.insert(name, content),
            Err(reason) => gaps.push(Gap { file: name, reason }),
        }
    }

    let mut evidence = Evidence::read(&files);
    evidence.taken_at = collected.taken_at;
    evidence.gaps.extend(gaps);
    let mut report = render(&session.settings, "live", &evidence);
    report.warnings = collected.warnings;

    // The findings include the unreachable nodes.
    report
        .warnings
        .retain(|warning| warning.code != FindingCode::NodeUnreachable.name());
    Ok(report)
}

/// Builds the diagnosis from the collected evidence.
pub(crate) fn render(settings: &Settings, source: &str, evidence: &Evidence) -> Report {
    let mut problems = examine::examine(evidence);
    problems.sort_by_key(|problem| problem.severity());
    let numbered = problems.into_iter().zip(1..);
    let findings = numbered.map(|(mut problem, number)| {
        problem.next = settings.with_cluster_flags(&problem.next);
        NumberedFinding {
            number,
            severity: problem.severity(),
            problem,
        }
    });

    let diagnosis = Diagnosis {
        source: source.to_owned(),
        taken_at: evidence.taken_at.clone(),
        findings: findings.collect(),
        gaps: evidence.gaps.clone(),
    };
    let mut report = Report::of("Diagnosis", &evidence.cluster_id(), &diagnosis);
    report.rows = Rows::Field("findings");

    let counts = diagnosis.findings.iter();
    let serious = counts.filter(|finding| finding.severity < Severity::Note);
    let (tone, verdict) = match serious.count() {
        0 => (Tone::Good, Verdict::Yes),
        _ => (Tone::Bad, Verdict::No),
    };
    let found = match diagnosis.findings.len() as u64 {
        0 => "no problems found".to_owned(),
        count => plural(count, "finding"),
    };
    let headline = format!("{found} ({source}, {})", diagnosis.taken_at);
    report.headlines.push((tone, headline));
    for finding in &diagnosis.findings {
        report.footers.extend(lines(finding));
    }

    // The finding about an unreachable node implies that its files are missing.
    let unreachable = evidence
        .view
        .nodes
        .iter()
        .filter(|row| row.status.is_none());
    let folders: Vec<String> = unreachable
        .map(|row| format!("node-{}/", row.node_id))
        .collect();
    let is_implied = |gap: &Gap| folders.iter().any(|folder| gap.file.starts_with(folder));
    for gap in diagnosis.gaps.iter().filter(|gap| !is_implied(gap)) {
        let line = format!("not checked: {} ({})", gap.file, gap.reason);
        report.footers.push((Tone::Dim, line));
    }

    report.verdict = verdict;
    report
}

fn lines(finding: &NumberedFinding) -> Vec<(Tone, String)> {
    let NumberedFinding {
        number,
        severity,
        problem: cause,
    } = finding;

    let (tone, word) = match severity {
        Severity::Critical => (Tone::Bad, "CRITICAL"),
        Severity::Warning => (Tone::Warn, "WARNING"),
        Severity::Note => (Tone::Plain, "note"),
    };
    let first = format!("{number}. {word} {}: {}", cause.code, cause.message);
    let evidence = cause.evidence.iter();
    let evidence = evidence.map(|line| (Tone::Plain, format!("     {line}")));
    let consequences = cause
        .consequences
        .iter()
        .map(|Consequence { code, message }| {
            (Tone::Plain, format!("     causes {code}: {message}"))
        });
    let lines = std::iter::once((tone, first))
        .chain(evidence)
        .chain(consequences);
    lines.chain(cause.remedy_lines("     ")).collect()
}

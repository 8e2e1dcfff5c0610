//! The numbered list of findings that `doctor` prints.

use chronik_admin::Severity;
use schemars::JsonSchema;
use serde::Serialize;

use super::reading::report_unavailable;
use crate::clock;
use crate::cluster::admin::evidence::{Evidence, Gap};
use crate::cluster::{Cluster, History, Why};
use crate::diagnosis::{Consequence, Finding, diagnose, is_complete};
use crate::exit::Verdict;
use crate::output::{Report, Rows, Tone, plural};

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

/// Diagnoses a cluster as it was at one moment.
pub(crate) fn render(source: &str, cluster: &Cluster) -> Report {
    let evidence = cluster
        .admin
        .as_ref()
        .and_then(|admin| admin.evidence.as_deref());
    let problems = diagnose(cluster, &History::default());
    let numbered = problems.into_iter().zip(1..);
    let findings = numbered.map(|(problem, number)| NumberedFinding {
        number,
        severity: problem.severity(),
        problem,
    });

    let diagnosis = Diagnosis {
        source: source.to_owned(),
        taken_at: evidence.map_or_else(clock::now, |evidence| evidence.taken_at.clone()),
        findings: findings.collect(),
        gaps: evidence
            .map(|evidence| evidence.gaps.clone())
            .unwrap_or_default(),
    };
    let mut report = Report::of("Diagnosis", &cluster.id, &diagnosis);
    report.rows = Rows::Field("findings");

    let counts = diagnosis.findings.iter();
    let serious = counts.filter(|finding| finding.severity < Severity::Note);
    let (tone, verdict) = match serious.count() {
        0 if is_complete(cluster) => (Tone::Good, Verdict::Yes),
        0 => (Tone::Plain, Verdict::Yes),
        _ => (Tone::Bad, Verdict::No),
    };
    let found = match diagnosis.findings.len() as u64 {
        0 if is_complete(cluster) => "no problems found".to_owned(),
        0 => "no problems found in what could be checked".to_owned(),
        count => plural(count, "finding"),
    };
    let headline = format!("{found} ({source}, {})", diagnosis.taken_at);
    report.headlines.push((tone, headline));
    for finding in &diagnosis.findings {
        report.footers.extend(lines(finding));
    }

    if let Some(evidence) = evidence {
        report_gaps(&mut report, evidence);
    }
    report_unavailable(&mut report, cluster);
    for gap in cluster
        .unavailable
        .iter()
        .filter(|gap| gap.why == Why::NotOffered)
    {
        report
            .footers
            .push((Tone::Dim, format!("not checked: {}", gap.message)));
    }

    report.verdict = verdict;
    report
}

fn report_gaps(report: &mut Report, evidence: &Evidence) {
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
    for gap in evidence.gaps.iter().filter(|gap| !is_implied(gap)) {
        let line = format!("not checked: {} ({})", gap.file, gap.reason);
        report.footers.push((Tone::Dim, line));
    }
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

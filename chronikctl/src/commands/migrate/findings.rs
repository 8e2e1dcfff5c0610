//! What `migrate check` and `migrate verify` found, and its report. Equal findings about several subjects become one.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use super::Cluster;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, plural};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// It cannot move as it is, or the copy differs.
    Error,
    /// It needs a decision.
    Warning,
    Info,
}

/// A kind of finding: its severity, its code and the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule(
    pub(super) Severity,
    pub(super) &'static str,
    pub(super) &'static str,
);

#[derive(Default)]
pub(super) struct Findings {
    subjects: BTreeMap<(Rule, String), Vec<String>>,
    /// By noun.
    examined: BTreeMap<&'static str, u64>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct MigrationReport {
    source_cluster_id: String,
    /// Everything was examined, and no finding is an error.
    passed: bool,
    /// How many were examined, by kind.
    examined: BTreeMap<String, u64>,
    /// The most severe first.
    findings: Vec<Finding>,
}

#[derive(Serialize, JsonSchema)]
struct Finding {
    severity: Severity,
    code: &'static str,
    message: String,
    /// The topics, partitions, groups, configs or ACLs that it applies to.
    subjects: Vec<String>,
    next: &'static str,
}

const NOT_CHECKED: Rule = Rule(
    Severity::Error,
    "NOT_CHECKED",
    "check the rights of both contexts and the health of both clusters, or raise --timeout",
);
/// Subjects in a row of the table.
const SHOWN_SUBJECTS: usize = 2;
const COLUMNS: [Column; 5] = [
    Column::text("severity"),
    Column::text("code"),
    Column::text("applies to"),
    Column::text("finding"),
    Column::text("all subjects").wide(),
];

impl Findings {
    pub(super) fn add(&mut self, rule: Rule, subject: impl ToString, message: impl Into<String>) {
        let subjects = self.subjects.entry((rule, message.into())).or_default();
        subjects.push(subject.to_string());
    }

    pub(super) fn count(&mut self, noun: &'static str, count: u64) {
        *self.examined.entry(noun).or_default() += count;
    }

    /// A part that fails does not keep the others from being examined.
    pub(super) fn record_failure(&mut self, subject: &str, outcome: Result<(), Failure>) {
        if let Err(failure) = outcome {
            self.add(NOT_CHECKED, subject, failure.error.message);
        }
    }

    /// `headlines` are for a result without errors and for one with errors.
    pub(super) fn report(self, source: &Cluster, target: &Cluster, headlines: [&str; 2]) -> Report {
        let rules = || self.subjects.keys().map(|(rule, _)| *rule);
        let (verdict, tone, headline) = if rules().any(|rule| rule == NOT_CHECKED) {
            let headline = "INCOMPLETE: not everything could be examined";
            (Verdict::SomeFailed, Tone::Bad, headline)
        } else if rules().any(|rule| rule.0 == Severity::Error) {
            (Verdict::No, Tone::Bad, headlines[1])
        } else {
            (Verdict::Yes, Tone::Good, headlines[0])
        };

        let counts = self.examined.iter();
        let summary = Vec::from_iter(counts.clone().map(|(noun, count)| plural(*count, noun)));
        let key = |noun: &str| format!("{}s", noun.to_lowercase().replace(' ', "_"));
        let finding = |((Rule(severity, code, next), message), subjects)| Finding {
            severity,
            code,
            message,
            subjects,
            next,
        };

        let data = MigrationReport {
            source_cluster_id: source.kafka.cluster_id.clone(),
            passed: verdict == Verdict::Yes,
            examined: counts.map(|(noun, count)| (key(noun), *count)).collect(),
            findings: self.subjects.into_iter().map(finding).collect(),
        };
        let mut report = Report::of("MigrationReport", &target.kafka.cluster_id, &data);
        report.verdict = verdict;
        report.rows = Rows::Field("findings");
        report.headlines = vec![
            (tone, headline.to_owned()),
            (Tone::Dim, format!("examined: {}", summary.join(", "))),
        ];

        let mut table = Table::new(&COLUMNS);
        for finding in &data.findings {
            table.row(row(finding));
            let next = format!("{}: {}", finding.code, finding.next);
            report.footers.push((Tone::Plain, next));
        }

        report.footers.dedup();
        report.tables.push(table);
        if report.cluster_id == data.source_cluster_id {
            report.warnings.push(Warning {
                code: "SAME_CLUSTER".to_owned(),
                message: "the source and the target have the same cluster id".to_owned(),
            });
        }

        report
    }
}

fn row(finding: &Finding) -> Vec<Cell> {
    let subjects = match finding.subjects.split_at_checked(SHOWN_SUBJECTS) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => finding.subjects.join(", "),
    };
    vec![
        match finding.severity {
            Severity::Error => Cell::toned(Tone::Bad, "ERROR"),
            Severity::Warning => Cell::toned(Tone::Warn, "warning"),
            Severity::Info => "info".into(),
        },
        finding.code.into(),
        subjects.into(),
        finding.message.as_str().into(),
        finding.subjects.join(", ").into(),
    ]
}

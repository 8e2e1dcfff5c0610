//! Presents the verdict of a proxy run: in the terminal, and as `result.json`, `junit.xml` and `report.html`.

use std::path::Path;

use chronik_report::{CaseOutcome, Cell, Page, Table, TestCase, Tone, render_junit};
use clap::ValueEnum;

use super::check::Verdict;
use super::finding::{Finding, Kind};
use crate::commands::CommandError;
use crate::output::count_noun;
use crate::report::write;
use crate::verdict::Outcome;

pub(crate) fn write_all(run_dir: &Path, verdict: &Verdict) -> Result<(), CommandError> {
    write(run_dir, "result.json", &render_json(verdict))?;
    write(run_dir, "junit.xml", &render_test_suite(verdict))?;
    write(run_dir, "report.html", &render_page(verdict))
}

pub(crate) fn render_json(verdict: &Verdict) -> String {
    serde_json::to_string_pretty(verdict).expect("a verdict always serializes")
}

/// Renders the verdict with the first case of each finding.
pub(crate) fn render_text(verdict: &Verdict) -> String {
    let mut lines = vec![format!(
        "{:<13} {} on {}, seed {}: {}",
        verdict.outcome.name().to_uppercase(),
        verdict.scenario,
        verdict.target,
        verdict.seed,
        summarize(verdict)
    )];

    for cases in group_findings(verdict) {
        let first = &cases[0];
        lines.push(format!("  {}", describe_finding(verdict, first)));
        lines.push(format!("    client  {}", first.client));
        if let Some(record) = &first.record {
            lines.push(format!("    record  {record}"));
        }
        if let Some(fault) = &first.fault {
            lines.push(format!("    fault   {fault}"));
        }
        lines.push(format!("    seen    {}", first.detail));
        lines.push(format!("    fix     {}", first.fix));
    }

    for problem in &verdict.problems {
        lines.push(format!("  problem: {problem}"));
    }
    for reason in &verdict.inconclusive_reasons {
        lines.push(format!("  inconclusive: {reason}"));
    }
    let unused = verdict
        .faults
        .iter()
        .filter(|result| result.optional && result.matched == 0)
        .count();
    if unused > 0 {
        lines.push(format!(
            "  {unused} of {} steps matched nothing and are optional; the report lists them",
            verdict.faults.len()
        ));
    }

    let checked: Vec<String> = verdict.checked.iter().map(|kind| kind.name()).collect();
    if checked.is_empty() {
        lines.push("  checked: nothing".into());
    } else {
        lines.push(format!("  checked: {}", checked.join(", ")));
    }
    lines.push("  not checked:".into());
    for gap in &verdict.not_checked {
        lines.push(format!("    {gap}"));
    }
    lines.push(format!(
        "  {}",
        Path::new(&verdict.run_dir).join("report.html").display()
    ));
    lines.join("\n")
}

fn summarize(verdict: &Verdict) -> String {
    let injected: u64 = verdict.faults.iter().map(|result| result.matched).sum();
    format!("{}, {}", verdict.traffic, count_noun(injected, "fault"))
}

fn group_findings(verdict: &Verdict) -> impl Iterator<Item = &[Finding]> {
    verdict
        .findings
        .chunk_by(|left, right| left.name == right.name)
}

fn describe_finding(verdict: &Verdict, finding: &Finding) -> String {
    let kind = finding.name;
    let cases = count_noun(verdict.totals[&kind], "case");
    format!(
        "{} ({}, {cases}): {}",
        kind.name(),
        finding.severity.name(),
        kind.meaning()
    )
}

fn render_test_suite(verdict: &Verdict) -> String {
    let outcome = if verdict.outcome == Outcome::Pass {
        CaseOutcome::Passed
    } else {
        CaseOutcome::Failed {
            kind: verdict.outcome.name().to_owned(),
            details: render_text(verdict),
        }
    };
    let case = TestCase {
        class_name: "proxy".to_owned(),
        name: verdict.scenario.clone(),
        seconds: None,
        outcome,
    };
    render_junit("chronik-chaos", &[case])
}

fn render_page(verdict: &Verdict) -> String {
    let mut page = Page::new(&format!("{} on {}", verdict.scenario, verdict.target));
    let tone = match verdict.outcome {
        Outcome::Pass => Tone::Good,
        Outcome::Inconclusive => Tone::Doubt,
        Outcome::Liveness | Outcome::Safety => Tone::Bad,
    };
    page.add_verdict(
        tone,
        verdict.outcome.name(),
        &format!("Seed {}. {}.", verdict.seed, summarize(verdict)),
    );
    page.add_list(&verdict.inconclusive_reasons);

    for cases in group_findings(verdict) {
        page.add_heading(&describe_finding(verdict, &cases[0]));
        add_cases(&mut page, cases);
    }

    if !verdict.faults.is_empty() {
        page.add_heading("Faults");
        page.add_table(&tabulate_faults(verdict));
    }
    if !verdict.problems.is_empty() {
        page.add_heading("Problems of the proxy");
        page.add_list(&verdict.problems);
    }

    page.add_heading("Checks");
    page.add_table(&tabulate_checks(verdict));
    page.add_heading("Not checked");
    page.add_list(&verdict.not_checked);
    page.render()
}

fn add_cases(page: &mut Page, cases: &[Finding]) {
    let mut fixes = Vec::new();
    let mut table = Table::of_text(["client", "history line", "record", "fault", "seen"]);
    for case in cases {
        let fix = format!("Fix for {}: {}.", case.client, case.fix);
        if !fixes.contains(&fix) {
            fixes.push(fix);
        }
        table.row([
            case.client.as_str(),
            &case.line.to_string(),
            case.record.as_deref().unwrap_or("-"),
            case.fault.as_deref().unwrap_or("none"),
            &case.detail,
        ]);
    }

    page.add_list(&fixes);
    page.add_table(&table);
}

fn tabulate_faults(verdict: &Verdict) -> Table {
    let mut table = Table::new(["fault", "from", "until", "matched"]);
    for result in &verdict.faults {
        table.row([
            result.fault.to_string(),
            format_time(result.started_ms),
            format_time(result.ended_ms),
            result.matched.to_string(),
        ]);
    }
    table
}

fn format_time(ms: Option<u64>) -> String {
    match ms {
        Some(ms) => format!("{:.1} s", ms as f64 / 1000.0),
        None => "-".to_owned(),
    }
}

fn tabulate_checks(verdict: &Verdict) -> Table {
    let mut table = Table::of_text(["finding", "result", "meaning"]);
    for kind in Kind::value_variants() {
        let found = verdict
            .findings
            .iter()
            .find(|finding| finding.name == *kind);
        let result = match found.map(|finding| finding.severity) {
            Some(severity) if severity.outcome().is_failure() => {
                Cell::toned(Tone::Bad, severity.name())
            }
            Some(severity) => Cell::toned(Tone::Doubt, severity.name()),
            None if verdict.checked.contains(kind) => Cell::toned(Tone::Good, "checked"),
            None => Cell::toned(Tone::Soft, "not checked"),
        };
        table.row([Cell::from(kind.name()), result, Cell::from(kind.meaning())]);
    }
    table
}

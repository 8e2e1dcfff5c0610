//! The HTML report: one self-contained page with the verdict, the timeline, the findings and what was checked.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use chronik_report::{Cell, Page, Table, Tone, escape};

use super::chart;
use crate::run::Plan;
use crate::schedule::Injection;
use crate::verdict::{Check, Outcome, Status, Timeline, Verdict, name_contract};

/// Lines of evidence that a page shows in full.
const EVIDENCE_LINES_MAX: usize = 200;
const EVIDENCE_LINE_BYTES_MAX: usize = 600;
const VIOLATIONS_PER_ANOMALY: usize = 20;

/// The raw history lines that findings point to.
pub(super) fn evidence(run_dir: &Path, verdict: &Verdict) -> io::Result<BTreeMap<u64, String>> {
    let mut wanted: Vec<u64> = verdict
        .violations
        .iter()
        .flat_map(|violation| violation.lines.iter().copied())
        .collect();
    wanted.sort_unstable();
    wanted.dedup();
    wanted.truncate(EVIDENCE_LINES_MAX);

    let mut found = BTreeMap::new();
    if wanted.is_empty() {
        return Ok(found);
    }

    let lines = BufReader::new(File::open(run_dir.join("history.jsonl"))?).split(b'\n');
    for (number, line) in (1u64..).zip(lines) {
        if wanted.binary_search(&number).is_ok() {
            let mut text = String::from_utf8_lossy(&line?).into_owned();
            if text.len() > EVIDENCE_LINE_BYTES_MAX {
                let end = (0..=EVIDENCE_LINE_BYTES_MAX)
                    .rev()
                    .find(|end| text.is_char_boundary(*end));
                text.truncate(end.unwrap_or(0));
                text.push('…');
            }
            found.insert(number, text);
        } else {
            line?;
        }
    }

    Ok(found)
}

pub(super) fn page(
    plan: &Plan,
    verdict: &Verdict,
    timeline: &Timeline,
    evidence: &BTreeMap<u64, String>,
) -> String {
    let target = plan
        .target
        .attachment()
        .map_or(verdict.target.as_str(), |attachment| attachment.name());
    let mut page = Page::new(&format!("{} on {target}", verdict.scenario));
    page.add_style(chart::STYLE);
    add_summary(&mut page, plan, verdict);
    page.add_table(&tabulate_timings(verdict));
    add_titled_list(&mut page, "Too slow", &verdict.liveness_failures);
    add_titled_list(
        &mut page,
        "Why the run is inconclusive",
        &verdict.inconclusive_reasons,
    );

    let mut drawing = String::new();
    chart::draw(&mut drawing, &verdict.injections, timeline);
    page.add_html(&drawing);

    page.add_heading("Faults");
    page.add_table(&tabulate_faults(&verdict.injections));
    add_anomalies(&mut page, verdict, evidence);
    add_checks(&mut page, verdict);
    page.render()
}

fn add_summary(page: &mut Page, plan: &Plan, verdict: &Verdict) {
    let tone = if verdict.outcome == Outcome::Pass {
        Tone::Good
    } else {
        Tone::Bad
    };
    let summary = format!(
        "Seed {}. {} batches with {} records were acknowledged, {} records were read at the end, {} events in the \
         history.",
        verdict.seed,
        verdict.acked_batches,
        verdict.acked_records,
        verdict.final_records,
        verdict.events,
    );
    page.add_verdict(tone, verdict.outcome.name(), &summary);

    page.add_paragraph(&format!(
        "Checked against {}.",
        name_contract(plan.target.contract())
    ));
    if let Some(observed) = &verdict.all_topics {
        page.add_paragraph(&format!("All topics: {observed}."));
    }
    if verdict.secure {
        page.add_paragraph("Secured with TLS on all ports, SCRAM and ACLs.");
    }
    if let Some(mutant) = plan.mutant {
        page.add_paragraph(&format!("Planted bug {mutant}: {}.", mutant.description()));
    }
}

fn tabulate_timings(verdict: &Verdict) -> Table {
    let mut table = Table::of_text([
        "longest gap",
        "longest election",
        "leader changes",
        "recovery after the heal",
        "produce p50",
        "produce p99",
    ]);
    table.row([
        format!("{} ms", verdict.gap_ms),
        verdict
            .election_ms
            .map_or("-".to_owned(), |ms| format!("{ms} ms")),
        verdict.leader_changes.to_string(),
        verdict
            .recovery_ms
            .map_or("never".to_owned(), |ms| format!("{ms} ms")),
        format!("{:.1} ms", verdict.latency_p50_ms),
        format!("{:.1} ms", verdict.latency_p99_ms),
    ]);
    table
}

fn add_titled_list(page: &mut Page, title: &str, items: &[String]) {
    if !items.is_empty() {
        page.add_heading(title);
        page.add_list(items);
    }
}

/// Lists what was checked, the worst first, and then what was not.
fn add_checks(page: &mut Page, verdict: &Verdict) {
    let mut checks: Vec<&Check> = verdict.checks.iter().collect();
    checks.sort_by_key(|check| check.status);

    let mut checked = Table::of_text(["result", "check", "guarantee", "evidence"]);
    let mut unchecked = Table::of_text(["result", "check", "guarantee", "reason"]);
    for check in checks {
        let tone = match check.status {
            Status::Violated => Tone::Bad,
            Status::Warning => Tone::Doubt,
            Status::Held => Tone::Good,
            Status::NotChecked => Tone::Soft,
        };
        let cells = [
            Cell::toned(tone, check.status.name()),
            check.name.as_str().into(),
            check.guarantee.as_str().into(),
            check.note.as_str().into(),
        ];
        if check.status == Status::NotChecked {
            unchecked.row(cells);
        } else {
            checked.row(cells);
        }
    }

    page.add_heading("What was checked");
    page.add_table(&checked);
    page.add_heading("Not checked in this run");
    page.add_table(&unchecked);
}

fn tabulate_faults(injections: &[Injection]) -> Table {
    let mut table = Table::of_text([
        "id",
        "fault",
        "target",
        "affected",
        "at",
        "for",
        "proof of effect",
    ]);
    for injection in injections {
        let duration = match injection.healed_ns {
            Some(healed_ns) => format_seconds(healed_ns - injection.at_ns),
            None => "to the end".to_owned(),
        };
        let proof = match (&injection.proof, &injection.no_effect) {
            (Some(proof), _) => proof.as_str().into(),
            (None, Some(no_effect)) => Cell::toned(Tone::Bad, &format!("none: {no_effect}")),
            (None, None) => Cell::toned(Tone::Bad, "none"),
        };

        table.row([
            injection.id.as_str().into(),
            injection.fault.to_string().into(),
            injection.target.as_str().into(),
            injection.affected.as_str().into(),
            format_seconds(injection.at_ns).into(),
            duration.into(),
            proof,
        ]);
    }
    table
}

fn format_seconds(ns: u64) -> String {
    format!("{:.1} s", ns as f64 / 1e9)
}

fn add_anomalies(page: &mut Page, verdict: &Verdict, evidence: &BTreeMap<u64, String>) {
    page.add_heading("Anomalies");
    if verdict.violations.is_empty() {
        page.add_paragraph("None.");
        return;
    }

    for (anomaly, count) in &verdict.totals {
        page.add_html(&format!(
            "<h3>{} <small>{count}</small></h3>",
            escape(anomaly)
        ));
        if let Some(check) = verdict.checks.iter().find(|check| check.name == *anomaly) {
            page.add_paragraph(&check.describe());
        }

        let violations = verdict
            .violations
            .iter()
            .filter(|violation| violation.anomaly == *anomaly);
        for violation in violations.take(VIOLATIONS_PER_ANOMALY) {
            let partition = violation.partition.as_deref().unwrap_or("");
            let summary = format!("{} {partition}: {}", violation.severity, violation.detail);

            let mut lines = String::new();
            for number in &violation.lines {
                let text = evidence.get(number).map_or("", String::as_str);
                _ = writeln!(lines, "{number:>8}  {text}");
            }
            page.add_details(&summary, |page| page.add_preformatted(&lines));
        }
    }
}

//! The HTML report: one self-contained page with the verdict, the timeline, the findings and what was checked.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use super::{chart, escape};
use crate::run::Plan;
use crate::verdict::{Check, Outcome, Status, Timeline, Verdict};

/// Lines of evidence that a page shows in full.
const EVIDENCE_LINES_MAX: usize = 200;
const EVIDENCE_LINE_BYTES_MAX: usize = 600;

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
    let mut page = String::new();
    let class = if verdict.outcome == Outcome::Pass {
        "good"
    } else {
        "bad"
    };
    let _ = write!(
        page,
        "<!doctype html><html lang=en><meta charset=utf-8><title>{scenario} on {target}</title>{STYLE}\
         <h1>{scenario} on {target}: <span class={class}>{outcome}</span></h1>\
         <p>Seed {seed}. {acked} batches with {records} records were acknowledged, {finals} records were read at the \
         end, {events} events in the history.</p>",
        scenario = escape(&verdict.scenario),
        target = escape(&verdict.target),
        outcome = verdict.outcome.name(),
        seed = verdict.seed,
        acked = verdict.acked_batches,
        records = verdict.acked_records,
        finals = verdict.final_records,
        events = verdict.events,
    );

    if verdict.secure {
        page.push_str("<p>Secured with TLS on all ports, SCRAM and ACLs.</p>");
    }
    if let Some(mutant) = plan.mutant {
        let description = escape(mutant.description());
        let _ = write!(page, "<p>Planted bug {mutant}: {description}.</p>");
    }

    clocks(&mut page, verdict);
    list(&mut page, "Too slow", &verdict.liveness_failures);
    list(
        &mut page,
        "Why the run is inconclusive",
        &verdict.inconclusive_reasons,
    );
    chart::draw(&mut page, &verdict.injections, timeline);
    faults(&mut page, verdict);
    anomalies(&mut page, verdict, evidence);
    checks(&mut page, verdict);
    page
}

fn clocks(page: &mut String, verdict: &Verdict) {
    let election = verdict
        .election_ms
        .map_or("-".to_owned(), |ms| format!("{ms} ms"));
    let recovery = verdict
        .recovery_ms
        .map_or("never".to_owned(), |ms| format!("{ms} ms"));
    let _ = write!(
        page,
        "<table><tr><th>longest gap<th>longest election<th>leader changes<th>recovery after the heal<th>produce p50<th>produce p99</tr>\
         <tr><td>{} ms<td>{election}<td>{}<td>{recovery}<td>{:.1} ms<td>{:.1} ms</tr></table>",
        verdict.gap_ms, verdict.leader_changes, verdict.latency_p50_ms, verdict.latency_p99_ms
    );
}

fn list(page: &mut String, title: &str, items: &[String]) {
    if items.is_empty() {
        return;
    }
    let _ = write!(page, "<h2>{title}</h2><ul>");
    for item in items {
        let _ = write!(page, "<li>{}", escape(item));
    }
    page.push_str("</ul>");
}

/// Lists what was checked, the worst first, and then what was not.
fn checks(page: &mut String, verdict: &Verdict) {
    let mut sorted: Vec<&Check> = verdict.checks.iter().collect();
    sorted.sort_by_key(|check| check.status);
    let (checked, unchecked) =
        sorted.split_at(sorted.partition_point(|check| check.status != Status::NotChecked));
    for (title, column, checks) in [
        ("What was checked", "evidence", checked),
        ("Not checked in this run", "reason", unchecked),
    ] {
        let _ = write!(
            page,
            "<h2>{title}</h2><table class=checks><tr><th>result<th>check<th>guarantee<th>{column}</tr>"
        );

        for check in checks {
            let class = match check.status {
                Status::Violated => "bad",
                Status::Warning => "doubt",
                Status::Held => "good",
                Status::NotChecked => "soft",
            };
            let _ = write!(
                page,
                "<tr><td class={class}>{}<td>{}<td>{}<td>{}</tr>",
                check.status.name(),
                escape(&check.name),
                escape(&check.guarantee),
                escape(&check.note)
            );
        }

        page.push_str("</table>");
    }
}

fn faults(page: &mut String, verdict: &Verdict) {
    page.push_str("<h2>Faults</h2><table><tr><th>id<th>fault<th>target<th>affected<th>at<th>for<th>proof of effect</tr>");
    for injection in &verdict.injections {
        let nodes = injection
            .nodes
            .iter()
            .map(|node| format!("n{node}"))
            .collect::<Vec<_>>()
            .join(" ");

        let links = injection
            .links
            .iter()
            .map(|(from, to)| format!("{from}→{to}"))
            .collect::<Vec<_>>()
            .join(" ");

        let lasted = injection
            .healed_ns
            .map_or("to the end".to_owned(), |healed| {
                format!("{:.1} s", (healed - injection.at_ns) as f64 / 1e9)
            });
        let proof = match (&injection.proof, &injection.no_effect) {
            (Some(proof), _) => escape(proof),
            (None, Some(no_effect)) => {
                format!("<span class=bad>none: {}</span>", escape(no_effect))
            }
            (None, None) => "<span class=bad>none</span>".to_owned(),
        };

        let _ = write!(
            page,
            "<tr><td>{}<td>{}<td>{}<td>{}<td>{:.1} s<td>{lasted}<td>{proof}</tr>",
            escape(&injection.id),
            injection.fault,
            escape(&injection.target),
            if links.is_empty() { nodes } else { links },
            injection.at_ns as f64 / 1e9,
        );
    }

    page.push_str("</table>");
}

fn anomalies(page: &mut String, verdict: &Verdict, evidence: &BTreeMap<u64, String>) {
    if verdict.violations.is_empty() {
        page.push_str("<h2>Anomalies</h2><p>None.</p>");
        return;
    }

    page.push_str("<h2>Anomalies</h2>");
    for (anomaly, count) in &verdict.totals {
        let _ = write!(page, "<h3>{} <small>{count}</small></h3>", escape(anomaly));
        if let Some(check) = verdict.checks.iter().find(|check| check.name == *anomaly) {
            let _ = write!(page, "<p>{}</p>", escape(&check.describe()));
        }

        for violation in verdict
            .violations
            .iter()
            .filter(|violation| violation.anomaly == *anomaly)
            .take(20)
        {
            let _ = write!(
                page,
                "<details><summary>{} {}: {}</summary><pre>",
                violation.severity,
                escape(violation.partition.as_deref().unwrap_or("")),
                escape(&violation.detail)
            );
            for line in &violation.lines {
                let text = evidence.get(line).map_or("", String::as_str);
                let _ = writeln!(page, "{line:>8}  {}", escape(text));
            }
            page.push_str("</pre></details>");
        }
    }
}

const STYLE: &str = "<style>\
body{font:14px/1.5 system-ui,sans-serif;max-width:1100px;margin:2em auto;padding:0 1em;color:#222}\
table{border-collapse:collapse}th,td{text-align:left;padding:2px 12px 2px 0;vertical-align:top;border-bottom:1px solid #ddd}\
.good{color:#127a3d}.bad{color:#b3261e}.doubt{color:#9a6700}.soft{color:#777}.checks td:nth-child(-n+2){white-space:nowrap}\
svg{width:100%;font:11px system-ui,sans-serif}text{fill:currentColor}.title,.leader{font-weight:bold}\
.grid{stroke:#8884}.axis{stroke:#888}.change{stroke:currentColor;stroke-width:1.5}\
.fault,.band{fill:#d9655b;background:#d9655b}.band{opacity:.18}.unproven{fill:#999;background:#999}\
.acks{fill:#6f9fd2;background:#6f9fd2}.latency{fill:#d99a2b;background:#d99a2b}\
.legend span{white-space:nowrap;margin-right:1.2em}.legend i{display:inline-block;width:1.4em;height:.8em;margin-right:.4em}\
pre{overflow-x:auto;background:#f6f6f6;padding:8px}summary{cursor:pointer}\
@media(prefers-color-scheme:dark){body{background:#181818;color:#ddd}pre{background:#222}.good{color:#5cc689}.bad{color:#f2867e}.doubt{color:#e0b04a}.soft{color:#999}th,td{border-color:#333}}\
</style>";

//! `report.html`: the tables and plots of one or more results.

use chronik_report::{BarChart, Cell, Chart, Page, Table, Tone};

use super::{RunData, charts, tables};
use crate::audit::Light;
use crate::exit::Exit;
use crate::model::BenchResult;

/// One workload of a comparison: its table, and the results behind it drawn over each other.
pub(crate) struct Section<'a> {
    pub(crate) name: &'a str,
    pub(crate) command: &'a str,
    pub(crate) table: Table,
    pub(crate) threads: Table,
    pub(crate) runs: Vec<RunData>,
}

/// Renders the page of a result, with any further results overlaid.
pub(crate) fn page(title: &str, runs: &[&RunData]) -> String {
    let results: Vec<&BenchResult> = runs.iter().map(|data| &data.result).collect();
    let mut page = Page::new(title);

    // The verdicts come first, so that the reader knows whether the numbers below are valid.
    add_verdicts(&mut page, runs);
    page.add_table(&tables::overview(&results));
    if let Some(first) = runs.first() {
        page.add_note(&describe_machine(&first.result));
    }
    page.add_charts(charts::all(runs).iter().map(Chart::render));

    page.add_heading("Latency breakdown: client, network and broker");
    page.add_table(&tables::decomposition(&results));

    page.add_heading("Cost within the window");
    page.add_table(&tables::costs(&results));
    let subjects = Vec::from_iter(results.iter().map(|result| vec![*result]));
    page.add_table(&tables::threads(&subjects));

    for data in runs.iter().filter(|data| !data.result.leaks.is_empty()) {
        page.add_heading("Growth");
        page.add_table(&tables::leaks(&data.result.leaks));
    }

    page.add_heading("Audit");
    for data in runs {
        add_audit(&mut page, data);
    }

    page.add_heading("Settings");
    for data in runs {
        add_settings(&mut page, data);
    }

    page.render()
}

/// The page of a comparison.
pub(crate) fn comparison(
    title: &str,
    lead: &[String],
    bar_charts: &[&BarChart],
    overview: &Table,
    sections: &[Section<'_>],
    remarks: &[String],
) -> String {
    let mut page = Page::new(title);
    for paragraph in lead {
        page.add_paragraph(paragraph);
    }
    page.add_charts(bar_charts.iter().map(|chart| chart.render()));
    page.add_table(overview);
    page.add_list(remarks);

    for section in sections {
        page.add_heading(section.name);
        page.add_preformatted(section.command);
        page.add_table(&section.table);
        page.add_table(&section.threads);

        let runs: Vec<&RunData> = section.runs.iter().collect();
        if !runs.is_empty() {
            page.add_charts(charts::core(&runs).iter().map(Chart::render));
        }
    }

    page.render()
}

/// A page of a few charts over a table.
pub(crate) fn sheet(title: &str, lead: &str, charts: Vec<Chart>, table: &Table) -> String {
    let mut page = Page::new(title);
    page.add_paragraph(lead);
    page.add_charts(charts.iter().map(Chart::render));
    page.add_table(table);
    page.render()
}

fn add_verdicts(page: &mut Page, runs: &[&RunData]) {
    for data in runs {
        let verdict = &data.result.verdict;
        let exit = verdict.exit.unwrap_or(Exit::Pass);
        let tone = match exit {
            Exit::Pass => Tone::Good,
            Exit::Inconclusive | Exit::Interrupted => Tone::Doubt,
            _ => Tone::Bad,
        };
        page.add_verdict(tone, exit.word(), data.label());
        page.add_list(&verdict.reasons);
    }
}

fn describe_machine(result: &BenchResult) -> String {
    let machine = &result.fingerprint;
    let shared = if machine.co_located {
        ", shared with brokers"
    } else {
        ""
    };
    format!(
        "{}; {} cores, Linux {}{shared}. Latency from {}. Shaded: the window that counts, {:.1} s.",
        machine.cpu, machine.cores, machine.kernel, result.latency_us.basis, result.time.window_s
    )
}

fn add_audit(page: &mut Page, data: &RunData) {
    let integrity = &data.result.integrity;
    page.add_paragraph(&format!("{}: {}", data.label(), integrity.sentence()));
    page.add_list(&integrity.violations);
    page.add_list(&integrity.gaps);
    page.add_list(&integrity.allowed);
    page.add_list(&integrity.examples);

    let mut table = Table::of_text(["light", "check", "detail"]);
    for entry in &data.result.audit.entries {
        let light = match entry.light {
            Light::Green => Cell::toned(Tone::Good, "green"),
            Light::Amber => Cell::toned(Tone::Doubt, "amber"),
            Light::Red => Cell::toned(Tone::Bad, "RED"),
            Light::Skipped => Cell::toned(Tone::Soft, "skipped"),
        };
        table.row([
            light,
            entry.name.as_str().into(),
            entry.detail_with_advice().into(),
        ]);
    }
    page.add_table(&table);
}

fn add_settings(page: &mut Page, data: &RunData) {
    let result = &data.result;
    let mut table = Table::new(["property", "value"]);
    for (key, value) in &result.workload.client_config {
        table.row([key.as_str(), value.as_str()]);
    }

    let summary = format!(
        "{}, chronik-bench {}, librdkafka {}",
        data.label(),
        result.tool.version,
        result.tool.librdkafka
    );
    page.add_details(&summary, |page| {
        page.add_preformatted(&result.argv.join(" "));
        page.add_table(&table);
    });
}

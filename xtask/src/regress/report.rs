//! The reports of a run: `result.json`, `summary.md`, `junit.xml` and `report.html`.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use chronik_report::{
    CaseOutcome, Cell, Page, Table, TestCase, Tone, format_duration, render_junit,
};
use serde::Serialize;
use xtask::XtaskError;

use super::history::{Entry, History, Sample};
use super::state::{Attempt, Exit, Plan, State, Verdict};
use super::steps::{Step, quote_path};
use crate::Outcome;

/// For the bars that show the recent runs of a step.
const BAR_STYLE: &str =
    "i { display: inline-block; width: 7px; margin-right: 2px; background: currentColor }";

#[derive(Serialize)]
pub(super) struct Report {
    run: Plan,
    /// The step that runs now, or that ran when the runner was interrupted.
    running: Option<&'static str>,
    steps: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    name: &'static str,
    outcome: Verdict,
    /// Of the last attempt.
    seconds: u64,
    repeat: String,
    attempts: Vec<Attempt>,
    earlier: Vec<Sample>,
}

impl Report {
    pub(super) fn new(
        state: &State,
        steps: &[Step],
        history: &History,
        running: Option<&'static str>,
    ) -> Self {
        let plan = state.plan();
        let server = plan
            .server
            .as_ref()
            .map(|path| format!(" --server {}", quote_path(path)))
            .unwrap_or_default();
        let row = |step: &Step| {
            let attempts = state.attempts_of(step.name);
            Row {
                name: step.name,
                outcome: Verdict::of(&attempts),
                seconds: attempts.last().map_or(0, |attempt| attempt.seconds),
                repeat: format!(
                    "cargo xtask regress --tier {} --only {} --scale {}{server}",
                    plan.tier, step.name, plan.scale
                ),
                attempts,
                earlier: history.list_samples(plan, step.name),
            }
        };

        Self {
            run: plan.clone(),
            running,
            steps: steps.iter().map(row).collect(),
        }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.count(Verdict::Passed) == self.steps.len()
    }

    pub(super) fn headline(&self) -> String {
        use Verdict::{Failed, Flaky, Inconclusive, NotRun, Passed};

        let counts: Vec<String> = [Passed, Failed, Flaky, Inconclusive, NotRun]
            .into_iter()
            .filter(|&verdict| self.count(verdict) > 0)
            .map(|verdict| format!("{} {}", self.count(verdict), verdict.name()))
            .collect();
        let unfinished = self
            .running
            .map(|step| format!(" (unfinished, at {step})"))
            .unwrap_or_default();
        format!("{}{unfinished}: {}", self.run.tier, counts.join(", "))
    }

    pub(super) fn history_entry(&self) -> Entry {
        let steps = self
            .steps
            .iter()
            .map(|row| (row.name.to_owned(), row.sample()));
        Entry {
            run: self.run.clone(),
            steps: steps.collect(),
        }
    }

    pub(super) fn write(&self, dir: &Path) -> Outcome {
        let json = serde_json::to_string_pretty(self).expect("a report is plain data");
        for (name, text) in [
            ("result.json", json),
            ("summary.md", self.render_markdown()),
            ("junit.xml", self.render_junit()),
            ("report.html", self.render_html()),
        ] {
            // A reader never sees half a file.
            let temporary = dir.join("report.tmp");
            let path = dir.join(name);
            fs::write(&temporary, text)
                .and_then(|()| fs::rename(&temporary, &path))
                .map_err(XtaskError::file("write", &path))?;
        }

        Ok(())
    }

    fn count(&self, verdict: Verdict) -> usize {
        self.steps
            .iter()
            .filter(|row| row.outcome == verdict)
            .count()
    }

    fn describe_run(&self) -> String {
        let Plan {
            id,
            checkout,
            scale,
            machine,
            ..
        } = &self.run;
        format!("Run {id} of {checkout} at scale {scale} on {machine}.")
    }

    fn problems(&self) -> impl Iterator<Item = &Row> {
        self.steps
            .iter()
            .filter(|row| !matches!(row.outcome, Verdict::Passed | Verdict::NotRun))
    }

    fn tabulate_figures(&self) -> Table {
        let mut table = Table::of_text([
            "step",
            "figure",
            "value",
            "previous run",
            "median of earlier runs",
        ]);
        for row in &self.steps {
            for (name, value) in row.sample().figures {
                let earlier = row
                    .earlier
                    .iter()
                    .filter_map(|sample| sample.figures.get(&name));
                let mut earlier: Vec<f64> = earlier.copied().collect();
                let previous = earlier.last().copied();
                earlier.sort_by(f64::total_cmp);
                let median = earlier.get(earlier.len() / 2).copied();
                let [value, previous, median] = [Some(value), previous, median].map(format_figure);
                table.row([row.name.to_owned(), name, value, previous, median]);
            }
        }

        table
    }

    fn render_markdown(&self) -> String {
        let mut text = format!("# {}\n\n{}\n\n", self.headline(), self.describe_run());

        let mut steps = Table::of_text(["step", "outcome", "time", "trend"]);
        for row in &self.steps {
            let time = format_seconds(row.seconds);
            steps.row([row.name, row.outcome.name(), &time, &row.describe_trend()]);
        }
        text.push_str(&steps.markdown());

        let figures = self.tabulate_figures();
        if !figures.is_empty() {
            _ = write!(text, "\n{}", figures.markdown());
        }

        for row in self.problems() {
            let details = row.describe_problem().replace('\n', "\n    ");
            _ = writeln!(
                text,
                "\n## {}: {}\n\n    {details}",
                row.name,
                row.outcome.name()
            );
        }

        text
    }

    /// Only a passed step is green, so flaky and inconclusive steps are failures with their own `type`.
    fn render_junit(&self) -> String {
        let tier = self.run.tier.to_string();
        let mut cases = Vec::new();
        for row in &self.steps {
            let outcome = match row.outcome {
                Verdict::Passed => CaseOutcome::Passed,
                Verdict::NotRun => CaseOutcome::Skipped,
                verdict => CaseOutcome::Failed {
                    kind: verdict.name().to_owned(),
                    details: row.describe_problem(),
                },
            };
            cases.push(TestCase {
                class_name: tier.clone(),
                name: row.name.to_owned(),
                seconds: Some(row.seconds),
                outcome,
            });
        }
        render_junit(&tier, &cases)
    }

    fn render_html(&self) -> String {
        let mut page = Page::new(&self.headline());
        page.add_style(BAR_STYLE);
        page.add_paragraph(&self.describe_run());

        let mut steps =
            Table::of_text(["step", "outcome", "time", "recent runs", "trend", "output"]);
        for row in &self.steps {
            steps.row([
                row.name.into(),
                Cell::toned(tone_of(row.outcome), row.outcome.name()),
                format_seconds(row.seconds).into(),
                Cell::html(row.render_bars()),
                row.describe_trend().into(),
                Cell::html(row.render_links()),
            ]);
        }
        page.add_table(&steps);

        for row in self.problems() {
            page.add_heading(&format!("{}: {}", row.name, row.outcome.name()));
            page.add_preformatted(&row.describe_problem());
        }

        let figures = self.tabulate_figures();
        if !figures.is_empty() {
            page.add_heading("Figures");
            page.add_table(&figures);
        }

        page.render()
    }
}

impl Row {
    fn sample(&self) -> Sample {
        Sample {
            outcome: self.outcome,
            seconds: self.seconds,
            figures: self
                .attempts
                .last()
                .map(|attempt| attempt.figures.clone())
                .unwrap_or_default(),
        }
    }

    fn describe_trend(&self) -> String {
        let with = |outcome| {
            self.earlier
                .iter()
                .filter(move |sample| sample.outcome == outcome)
        };
        let mut notes = Vec::new();
        match (self.earlier.last().map(|last| last.outcome), self.outcome) {
            (Some(Verdict::Passed), Verdict::Failed) => notes.push("new failure".to_owned()),
            (Some(Verdict::Failed), Verdict::Passed) => notes.push("fixed".to_owned()),
            _ => {}
        }

        for outcome in [Verdict::Failed, Verdict::Flaky] {
            if let count @ 1.. = with(outcome).count() {
                notes.push(format!(
                    "{} in {count} of {} earlier runs",
                    outcome.name(),
                    self.earlier.len()
                ));
            }
        }

        let mut times: Vec<u64> = with(Verdict::Passed).map(|sample| sample.seconds).collect();
        times.sort_unstable();
        if let Some(&median) = times.get(times.len() / 2) {
            notes.push(format!("median {}", format_seconds(median)));
        }
        notes.join("; ")
    }

    /// One bar per run, this one last: its height is the time and its colour the outcome.
    fn render_bars(&self) -> String {
        let samples = [&self.earlier[..], &[self.sample()]].concat();
        let longest = samples
            .iter()
            .fold(1, |longest, sample| sample.seconds.max(longest));
        let mut text = String::new();
        for Sample {
            outcome, seconds, ..
        } in samples
        {
            let class = tone_of(outcome).class();
            let outcome = outcome.name();
            let time = format_seconds(seconds);
            let height = 4 + 14 * seconds / longest;
            _ = write!(
                text,
                "<i class='{class}' title='{outcome}, {time}' style='height:{height}px'></i>"
            );
        }

        text
    }

    fn render_links(&self) -> String {
        let mut html = String::new();
        for (attempt, label) in self.attempts.iter().zip(["log", "rerun"]) {
            let dir = &attempt.dir;
            _ = write!(
                html,
                "<a href='{dir}/output.log'>{label}</a> <a href='{dir}/'>files</a> "
            );
            if attempt.exit == Exit::Timeout {
                _ = write!(html, "<a href='{dir}/hang.txt'>stacks</a> ");
            }
        }
        html
    }

    fn describe_problem(&self) -> String {
        let mut text = format!("Repeat with: {}", self.repeat);
        for Attempt {
            dir,
            exit,
            command,
            excerpt,
            ..
        } in &self.attempts
        {
            _ = write!(
                text,
                "\n\n{dir}: {}\n$ {command}\n{excerpt}",
                exit.describe()
            );
        }

        text.trim_end().to_owned()
    }
}

fn format_figure(value: Option<f64>) -> String {
    value.map_or_else(String::new, |value| {
        ((value * 1000.0).round() / 1000.0).to_string()
    })
}

fn format_seconds(seconds: u64) -> String {
    format_duration(Duration::from_secs(seconds))
}

fn tone_of(verdict: Verdict) -> Tone {
    match verdict {
        Verdict::Passed => Tone::Good,
        Verdict::Failed => Tone::Bad,
        Verdict::Flaky | Verdict::Inconclusive => Tone::Doubt,
        Verdict::NotRun => Tone::Soft,
    }
}

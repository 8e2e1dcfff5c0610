//! The reports of a run: `result.json`, `summary.md`, `junit.xml` and `report.html`.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use xtask::XtaskError;

use super::format_duration;
use super::history::{Entry, History, Sample};
use super::state::{Attempt, Exit, Plan, State, Verdict};
use super::steps::{Step, quote_path};
use crate::Outcome;

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:70em;margin:2em auto;padding:0 1em}\
    table{border-collapse:collapse;width:100%}td,th{text-align:left;padding:.3em .8em;border-bottom:1px solid #ddd}\
    pre{background:#f5f5f5;padding:1em;white-space:pre-wrap;overflow-wrap:anywhere}\
    i{display:inline-block;width:7px;margin-right:2px;background:currentColor}\
    .passed{color:#17753a}.failed{color:#c01c28}.flaky,.inconclusive{color:#9a6700}.not.run{color:#666}";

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

    /// Step, name, value, previous value and earlier median of every figure.
    fn list_figures(&self) -> Vec<[String; 5]> {
        let mut table = Vec::new();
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
                table.push([row.name.to_owned(), name, value, previous, median]);
            }
        }

        table
    }

    fn render_markdown(&self) -> String {
        let mut text = format!("# {}\n\n{}\n\n", self.headline(), self.describe_run());
        text.push_str("| step | outcome | time | trend |\n|---|---|---|---|\n");
        for row in &self.steps {
            let outcome = row.outcome.name();
            let time = format_seconds(row.seconds);
            _ = writeln!(
                text,
                "| {} | {outcome} | {time} | {} |",
                row.name,
                row.describe_trend()
            );
        }

        if !self.list_figures().is_empty() {
            text.push_str("\n| step | figure | value | previous run | median of earlier runs |\n|---|---|---|---|---|\n");
        }
        for cells in self.list_figures() {
            _ = writeln!(text, "| {} |", cells.join(" | "));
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
        let tier = self.run.tier;
        let tests = self.steps.len();
        let failures = self.problems().count();
        let skipped = self.count(Verdict::NotRun);
        let mut text = format!(
            "<?xml version='1.0' encoding='UTF-8'?>\n\
             <testsuite name='{tier}' tests='{tests}' failures='{failures}' errors='0' skipped='{skipped}'>\n"
        );
        for row @ Row { name, seconds, .. } in &self.steps {
            let body = match row.outcome {
                Verdict::Passed => String::new(),
                Verdict::NotRun => "<skipped/>".to_owned(),
                outcome => format!(
                    "<failure type='{0}' message='{0}'>{1}</failure>",
                    outcome.name(),
                    escape(&row.describe_problem())
                ),
            };
            _ = writeln!(
                text,
                "<testcase classname='{tier}' name='{name}' time='{seconds}'>{body}</testcase>"
            );
        }

        text + "</testsuite>\n"
    }

    fn render_html(&self) -> String {
        let headline = self.headline();
        let run = escape(&self.describe_run());
        let mut text = format!(
            "<!doctype html>\n<html lang='en'><meta charset='utf-8'><title>{headline}</title><style>{STYLE}</style>\n\
             <h1>{headline}</h1><p>{run}</p>\n\
             <table><tr><th>step<th>outcome<th>time<th>recent runs<th>trend<th>output</tr>\n"
        );
        for row in &self.steps {
            let name = row.name;
            let outcome = row.outcome.name();
            let time = format_seconds(row.seconds);
            let bars = row.render_bars();
            let trend = row.describe_trend();
            _ = write!(
                text,
                "<tr><td>{name}<td class='{outcome}'><b>{outcome}</b><td>{time}<td>{bars}<td>{trend}<td>"
            );

            for (Attempt { dir, exit, .. }, label) in row.attempts.iter().zip(["log", "rerun"]) {
                _ = write!(
                    text,
                    "<a href='{dir}/output.log'>{label}</a> <a href='{dir}/'>files</a> "
                );
                if *exit == Exit::Timeout {
                    _ = write!(text, "<a href='{dir}/hang.txt'>stacks</a> ");
                }
            }

            text.push_str("</tr>\n");
        }

        text.push_str("</table>\n");
        for row in self.problems() {
            let outcome = row.outcome.name();
            let details = escape(&row.describe_problem());
            _ = writeln!(
                text,
                "<h2 class='{outcome}'>{}: {outcome}</h2><pre>{details}</pre>",
                row.name
            );
        }

        if !self.list_figures().is_empty() {
            text.push_str("<h2>Figures</h2><table><tr><th>step<th>figure<th>value<th>previous run<th>median of earlier runs</tr>\n");
            for cells in self.list_figures() {
                _ = writeln!(
                    text,
                    "<tr><td>{}</tr>",
                    cells.map(|cell| escape(&cell)).join("<td>")
                );
            }
            text.push_str("</table>\n");
        }

        text + "</html>\n"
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
            let outcome = outcome.name();
            let time = format_seconds(seconds);
            let height = 4 + 14 * seconds / longest;
            _ = write!(
                text,
                "<i class='{outcome}' title='{outcome}, {time}' style='height:{height}px'></i>"
            );
        }

        text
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

/// For the text of an element. XML cannot represent control characters such as those of terminal colours.
fn escape(text: &str) -> String {
    text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

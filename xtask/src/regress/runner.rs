//! Executes the steps that a run has not finished yet, and keeps its reports current.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chronik_report::format_duration;
use xtask::{CACHE_VARIABLE, XtaskError, output};

use super::history::History;
use super::report::Report;
use super::state::{Attempt, Exit, Figures, State, Verdict, digest_file};
use super::steps::{self, Step};
use crate::Outcome;
use crate::process::ProcessTree;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(120);
const EXCERPT_LINES: usize = 25;

pub(super) struct Runner<'a> {
    pub(super) table: &'a [Step],
    pub(super) target_dir: PathBuf,
    pub(super) history: PathBuf,
    pub(super) notify: Option<String>,
    /// Prints the stacks of the process whose id is appended.
    pub(super) debugger: &'a str,
}

impl Runner<'_> {
    /// Fails unless every step passed.
    pub(super) fn run(&self, mut state: State) -> Outcome {
        let plan = state.plan().clone();
        let dir = state.dir().to_owned();
        let steps = steps::select(self.table, plan.tier, plan.only.as_deref())?;
        let history = History::read(&self.history)?;
        output::line(&format!(
            "After an interruption, continue with: cargo xtask regress --resume {}",
            dir.display()
        ));

        for (step, number) in steps.iter().zip(1..) {
            let label = format!("[{number}/{}] {}", steps.len(), step.name);
            while is_due(step, &state) {
                Report::new(&state, &steps, &history, Some(step.name)).write(&dir)?;
                let attempt = self.run_attempt(step, &state, &label)?;
                state.record(attempt)?;
            }
            let verdict = Verdict::of(&state.attempts_of(step.name));
            output::line(&format!("{label}: {}", verdict.name()));
        }

        let report = Report::new(&state, &steps, &history, None);
        report.write(&dir)?;
        history.append(report.history_entry())?;
        output::line(&format!("Report: {}", dir.join("report.html").display()));
        if report.has_passed() {
            return Ok(());
        }
        self.run_notify(&dir)?;
        Err(XtaskError::Refused(report.headline()))
    }

    /// An interrupted attempt keeps its number and so its directory, from which a tool can resume.
    fn run_attempt(&self, step: &Step, state: &State, label: &str) -> Result<Attempt, XtaskError> {
        let scale = state.plan().scale;
        let dir = format!(
            "steps/{}.{}",
            step.name,
            state.attempts_of(step.name).len() + 1
        );
        let out = state.dir().join(&dir);
        fs::create_dir_all(&out).map_err(XtaskError::file("create", &out))?;
        let log = out.join("output.log");
        let command = step.command_line(state.plan(), &self.target_dir, &out);
        output::line(&format!("{label}: {command}\n  log: {}", log.display()));

        let started = Instant::now();
        let limit = step.time_limit(scale);
        let variables = [
            ("CARGO_TARGET_DIR", self.target_dir.as_path()),
            (CACHE_VARIABLE, self.target_dir.as_path()),
        ];
        let mut processes = ProcessTree::spawn_script(&command, &variables, &log)?;
        let exit = loop {
            let remaining = limit.saturating_sub(started.elapsed());
            let exit = Exit::of(processes.wait(remaining.min(PROGRESS_INTERVAL))?);
            if exit != Exit::Timeout || remaining <= PROGRESS_INTERVAL {
                break exit;
            }
            let elapsed = format_duration(started.elapsed());
            let limit = format_duration(limit);
            let last_line = read_last_line(&log).unwrap_or_default();
            output::line(&format!(
                "{label}: {elapsed} of at most {limit}: {last_line}"
            ));
        };
        let seconds = started.elapsed().as_secs();
        if exit == Exit::Timeout {
            processes.write_bundles(&self.target_dir, &out)?;
            processes.write_stacks(self.debugger, &out.join("hang.txt"))?;
        }
        drop(processes);

        let mut attempt = Attempt {
            step: step.name.to_owned(),
            command,
            exit,
            seconds,
            dir,
            excerpt: String::new(),
            binaries: Default::default(),
            figures: read_figures(&out.join("figures.json")),
        };
        if exit == Exit::Code(0) {
            for path in step.builds.iter().map(|file| self.target_dir.join(file)) {
                attempt.binaries.insert(path.clone(), digest_file(&path));
            }
        } else {
            attempt.excerpt = read_excerpt(&log)?;
            output::line(&format!(
                "{}\n{label}: {}",
                attempt.excerpt,
                exit.describe()
            ));
        }
        Ok(attempt)
    }

    fn run_notify(&self, dir: &Path) -> Outcome {
        let Some(command) = &self.notify else {
            return Ok(());
        };

        let log = dir.join("notify.log");
        let mut processes = ProcessTree::spawn_script(command, &[("REGRESS_DIR", dir)], &log)?;
        if Exit::of(processes.wait(NOTIFY_TIMEOUT)?) != Exit::Code(0) {
            output::line(&format!(
                "The --notify command failed; see {}",
                log.display()
            ));
        }

        Ok(())
    }
}

fn is_due(step: &Step, state: &State) -> bool {
    let has_succeeded = |name: &&str| {
        matches!(
            Verdict::of(&state.attempts_of(name)),
            Verdict::Passed | Verdict::Flaky
        )
    };
    match state.attempts_of(step.name).as_slice() {
        [] => step.needs.iter().all(has_succeeded),
        [first] => step.is_rerun && first.exit.deserves_rerun(),
        _ => false,
    }
}

/// Figures are optional, and a step that failed may have left half a file.
fn read_figures(path: &Path) -> Figures {
    let json = fs::read(path).unwrap_or_default();
    let values: BTreeMap<String, serde_json::Value> =
        serde_json::from_slice(&json).unwrap_or_default();
    let numbers = values
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_f64()?)));
    numbers.collect()
}

fn read_last_line(log: &Path) -> Option<String> {
    let mut file = File::open(log).ok()?;
    let start = file.metadata().ok()?.len().saturating_sub(1024);
    file.seek(SeekFrom::Start(start)).ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;

    Some(
        String::from_utf8_lossy(&tail)
            .trim_end()
            .lines()
            .last()?
            .to_owned(),
    )
}

/// Returns the end of the log, after the earlier lines that name a failed test, or a failed scenario with its seed.
fn read_excerpt(log: &Path) -> Result<String, XtaskError> {
    let file = File::open(log).map_err(XtaskError::file("open", log))?;
    let mut lines = Vec::new();
    let mut tail = VecDeque::new();
    for line in BufReader::new(file).split(b'\n') {
        let line = line.map_err(XtaskError::file("read", log))?;
        tail.push_back(
            String::from_utf8_lossy(&line)
                .chars()
                .take(400)
                .collect::<String>(),
        );

        if tail.len() > EXCERPT_LINES
            && let Some(line) = tail.pop_front()
            && lines.len() < EXCERPT_LINES
            && ["FAILED", "SAFETY", "LIVENESS", "INCONCLUSIVE"]
                .iter()
                .any(|word| line.contains(word))
        {
            lines.push(line);
        }
    }

    lines.extend(tail);
    Ok(lines.join("\n"))
}

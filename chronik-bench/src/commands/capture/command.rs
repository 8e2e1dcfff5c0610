//! The arguments and the main loop of `capture`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use super::brokers::Brokers;
use super::groups::GroupOffsets;
use super::sample::Sample;
use super::suite_file::{SIZES_FILE, SUITE_FILE, Shape};
use super::traffic::Traffic;
use crate::cli::ClusterArguments;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::output;
use crate::signals::Signals;
use crate::units::{self, grouped};

const HELP: &str = "\
Example: run ten minutes of production traffic on another cluster, three times as fast
  chronik-bench capture -c prod --topics 'shop.*' --for 10m --out shop
  chronik-bench suite shop/suite.toml -c staging --speed 3

The capture only reads, joins no consumer group, and stores no key, value or header.
Ctrl-C ends it early, and keeps what it has measured.";

const STEP_MIN: Duration = Duration::from_millis(100);
const STEPS_MAX: u32 = 100_000;
const DURATION_MAX: Duration = Duration::from_secs(31 * 24 * 60 * 60);
const FETCH_INTERVAL_MIN: Duration = Duration::from_millis(10);
const PATTERN_BYTES_MAX: usize = 1 << 20;
const WARNINGS_MAX: usize = 20;

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct CaptureArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The topics to watch; * stands for any text
    #[arg(
        long,
        required = true,
        value_delimiter = ',',
        value_name = "PATTERN,.."
    )]
    topics: Vec<String>,
    /// How long to watch
    #[arg(long = "for", value_parser = units::duration, default_value = "1m")]
    duration: Duration,
    /// How often the rate is measured
    #[arg(long, value_parser = units::duration, default_value = "5s")]
    step: Duration,
    /// Maximum bytes per second that are fetched as a sample of the new records
    #[arg(long, value_parser = units::count, default_value = "1MB", value_name = "BYTES")]
    read_rate: u64,
    /// Directory for suite.toml and sizes.txt
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// A capture in progress.
struct Capture<'a> {
    arguments: &'a CaptureArguments,
    signals: &'a Signals,
    brokers: Brokers,
    topics: Vec<String>,
    traffic: Traffic,
    sample: Sample,
    started: Instant,
    next_fetch: Instant,
    fetched_bytes: usize,
    warnings: BTreeSet<String>,
}

pub(crate) fn run(arguments: &CaptureArguments, signals: &Signals) -> Result<Exit, BenchError> {
    check_arguments(arguments)?;
    let mut brokers = Brokers::new(arguments.cluster.connect()?)?;
    let topics = select_topics(&mut brokers, &arguments.topics)?;
    fs::create_dir_all(&arguments.out)
        .map_err(BenchError::file("create the directory", &arguments.out))?;

    let groups_before = GroupOffsets::read(&mut brokers, &topics, signals);
    let mut capture = Capture {
        arguments,
        signals,
        brokers,
        topics,
        traffic: Traffic::default(),
        sample: Sample::default(),
        started: Instant::now(),
        next_fetch: Instant::now(),
        fetched_bytes: 0,
        warnings: BTreeSet::new(),
    };
    capture.watch()?;

    let groups = GroupOffsets::read(&mut capture.brokers, &capture.topics, signals);
    for problem in [groups_before.problem(), groups.problem()]
        .into_iter()
        .flatten()
    {
        capture.warn(format!("some consumer groups may be missing: {problem}"));
    }
    let readers = groups.count_readers_since(&groups_before);
    let shape = Shape::new(&capture.traffic, capture.sample, &readers, capture.warnings)?;

    let suite = arguments.out.join(SUITE_FILE);
    write_file(&arguments.out.join(SIZES_FILE), &shape.format_sizes())?;
    write_file(&suite, &shape.format_suite(&arguments.topics.join(", ")))?;
    for line in shape.describe() {
        output::line(&line);
    }
    output::line(&format!(
        "to replay it: chronik-bench suite {} -c CONTEXT",
        suite.display()
    ));
    Ok(Exit::Pass)
}

impl Capture<'_> {
    fn watch(&mut self) -> Result<(), BenchError> {
        self.measure_offsets();
        output::note(&format!(
            "watching {} partitions for {}; Ctrl-C ends the capture early",
            self.traffic.partition_count(),
            humantime::format_duration(self.arguments.duration),
        ));

        let end = self.started + self.arguments.duration;
        let mut is_over = false;
        while !is_over {
            // A very short last step would have a random rate, so the remainder joins the step before it.
            let mut step_end = Instant::now() + self.arguments.step;
            if step_end + self.arguments.step / 2 > end {
                step_end = end;
            }
            while Instant::now() < step_end && !self.signals.is_interrupted() {
                self.sample_once()?;
            }

            is_over = step_end == end || self.signals.is_interrupted();
            self.measure_offsets();
            output::note(&format!(
                "{:>5} s  {} new offsets, {} records sampled, {} bytes fetched",
                self.started.elapsed().as_secs(),
                grouped(self.traffic.total_growth() as f64),
                grouped(self.sample.records() as f64),
                grouped(self.fetched_bytes as f64),
            ));
        }

        // The first signal has only ended the watch; a second one cuts the remaining work short.
        self.signals.take_interrupt();
        let deadline = Instant::now() + Duration::from_secs(1);
        while self.traffic.choose_sample().is_some() && Instant::now() < deadline {
            self.sample_once()?;
        }
        Ok(())
    }

    fn measure_offsets(&mut self) {
        if let Err(failed) = self.brokers.refresh(Some(self.topics.as_slice())) {
            self.warn(output::chain(&failed));
        }

        let elapsed = self.started.elapsed();
        let (ends, problem) = self.brokers.list_end_offsets();
        if let Some(problem) = problem {
            self.warn(format!(
                "some end offsets are missing, so the rate may be smoothed or too low: {problem}"
            ));
        }
        self.traffic.add_end_offsets(elapsed, ends);
    }

    /// Waits briefly, and then sends one fetch if the read rate allows it.
    fn sample_once(&mut self) -> Result<(), BenchError> {
        thread::sleep(FETCH_INTERVAL_MIN);
        if Instant::now() < self.next_fetch {
            return Ok(());
        }
        let Some((partition, offsets)) = self.traffic.choose_sample() else {
            return Ok(());
        };

        let outcome = match self.brokers.fetch(&partition, offsets.start) {
            Ok(batches) => {
                // A broker returns the first batch whatever its size, so the wait follows the bytes that arrived.
                let wait_s = batches.len() as f64 / self.arguments.read_rate as f64;
                self.next_fetch = Instant::now() + Duration::from_secs_f64(wait_s);
                self.fetched_bytes += batches.len();
                self.sample
                    .add_batches(&partition.0, &batches, &offsets)
                    .map_err(|invalid| invalid.to_string())
            }
            Err(denied @ BenchError::Usage(_)) => return Err(denied),
            Err(failed) => Err(output::chain(&failed)),
        };

        match outcome {
            Ok(next) if next > offsets.start => self.traffic.mark_sampled(&partition, next),
            Ok(_) => self.traffic.skip_unread(&partition),
            Err(problem) => {
                self.traffic.skip_unread(&partition);
                self.warn(format!("some records could not be sampled: {problem}"));
            }
        }
        Ok(())
    }

    fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            output::note(&format!("warning: {warning}"));
            self.warnings.insert(warning);
        }
    }
}

fn check_arguments(arguments: &CaptureArguments) -> Result<(), BenchError> {
    if !(STEP_MIN..=DURATION_MAX).contains(&arguments.duration)
        || !(STEP_MIN..=DURATION_MAX).contains(&arguments.step)
    {
        return Err(BenchError::Usage(
            "--for and --step must be between 100ms and 31d".to_owned(),
        ));
    }
    if arguments.step < arguments.duration / STEPS_MAX {
        return Err(BenchError::Usage(format!(
            "a capture has at most {STEPS_MAX} steps; raise --step"
        )));
    }
    if arguments.read_rate == 0 {
        return Err(BenchError::Usage("--read-rate must be above 0".to_owned()));
    }

    for name in [SUITE_FILE, SIZES_FILE] {
        let path = arguments.out.join(name);
        if path.exists() {
            return Err(BenchError::Usage(format!(
                "{} exists; name another directory with --out",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Returns the sorted names of the topics that match. As in chronikctl, a dot in a pattern is only a dot.
fn select_topics(brokers: &mut Brokers, patterns: &[String]) -> Result<Vec<String>, BenchError> {
    let metadata = brokers.refresh(None)?;
    let mut selected = BTreeSet::new();
    for pattern in patterns {
        let unmatched = || {
            BenchError::Usage(format!(
                "no topic that this user may describe matches {pattern:?}; write a name in which * stands for any text"
            ))
        };
        if !pattern
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "._-*".contains(letter))
        {
            return Err(unmatched());
        }

        let expression = pattern.replace('.', r"\.").replace('*', ".*");
        let regex = chronik_regex::compile_anchored(&expression, PATTERN_BYTES_MAX)
            .map_err(|_| unmatched())?;
        let names: Vec<String> = metadata
            .topics
            .iter()
            .filter(|topic| regex.is_match(&topic.name) && !topic.name.starts_with("__"))
            .map(|topic| topic.name.clone())
            .collect();
        if names.is_empty() {
            return Err(unmatched());
        }
        selected.extend(names);
    }
    Ok(selected.into_iter().collect())
}

fn write_file(path: &Path, text: &str) -> Result<(), BenchError> {
    fs::write(path, text).map_err(BenchError::file("write", path))
}

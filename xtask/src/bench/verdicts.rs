//! Checks chronik-bench's verdicts: pairs of identical builds must not look different, and an injected slowdown must be
//! detected.
//!
//! Both sides of a pair are the same program. To inject a slowdown, one side is paused for a share of the time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use chronik_local::contender::{Contender, Kind};
use chronik_local::{Cluster, Node, Store};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cell::median;
use super::loader::Loader;
use super::store;
use crate::error::XtaskError;
use crate::{Outcome, output, step};

const ONE_NODE: Contender = Contender {
    kind: Kind::Chronik,
    nodes: 1,
};
/// Period of the broker's pause and resume cycle. Each pause outlasts the client's in-flight requests, so the client
/// blocks and none of the lost time is made up for.
const STOP_CYCLE: Duration = Duration::from_millis(100);
/// Share of the injected slowdowns that must be detected: 18 of 20.
const FOUND_MIN: f64 = 0.9;
/// The regression threshold: half of the slowdown that must be detected.
const GATE: &str = "throughput=-5";
/// Two sets of runs cannot show a difference of a tenth while the confidence interval of their ratio is wider than this
/// on either side.
const MARGIN_MAX: f64 = 0.04;
/// A load that keeps both cores busy, which varies least.
const LOAD: &str = "--topic verdicts --concurrency 2000 --message-size 100 --linger-ms 5 --warmup 500ms --name run";

#[derive(Args)]
pub(crate) struct Options {
    /// The kinds of pairs to run
    #[arg(long, value_enum, default_values_t = [Plant::Nothing, Plant::Slowdown])]
    plant: Vec<Plant>,
    /// Number of pairs of each kind
    #[arg(long, default_value_t = 20)]
    pairs: u32,
    #[command(flatten)]
    depth: Depth,
    /// Directory for the brokers' data; in memory, because a shared disk varies by more than the injected slowdown
    #[arg(long, default_value = "/dev/shm")]
    dir: PathBuf,
    /// Share of the time for which a slowed broker is paused; slightly more than the resulting loss
    #[arg(long, default_value_t = 0.12)]
    stopped: f64,
    /// Keep the pairs that were judged at this commit and judge what is missing
    #[arg(long)]
    resume: bool,
    /// A server to load instead of this checkout's
    #[arg(long)]
    server: Option<PathBuf>,
}

/// How thoroughly a pair is measured.
#[derive(Args, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Depth {
    /// Runs per side of a pair; as many are added again while they vary too much to detect a difference of a tenth
    #[arg(long, default_value_t = 5)]
    runs: u32,
    /// Maximum number of such sets of runs
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..))]
    groups: u32,
    /// Length of a run's window
    #[arg(long, default_value_t = 1)]
    seconds: u64,
}

/// What is different about the second side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Plant {
    Nothing,
    Slowdown,
}

/// One judged pair, as it is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pair {
    commit: String,
    plant: Plant,
    number: u32,
    depth: Depth,
    /// Runs per side, before any rerun.
    runs: u32,
    verdict: Verdict,
    was_measured_again: bool,
}

/// What `chronik-bench compare` says about a pair.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Verdict {
    /// Throughput of the second side over that of the first, and its interval.
    ratio: [f64; 3],
    exit: String,
    reason: String,
}

/// Two brokers of one program, side by side; the one that is not loaded idles.
struct Sides {
    base: Cluster,
    candidate: Cluster,
    dir: tempfile::TempDir,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let store = store::open("verdicts", options.resume)?;
    let server = step::server(options.server.as_deref())?;
    let loader = Loader::new(None)?;
    let mut pairs = Vec::new();
    for plant in &options.plant {
        for number in 0..options.pairs {
            pairs.push(pair(options, *plant, number, &server, &loader, &store)?);
        }
    }
    conclude(options, &pairs)
}

fn pair(
    options: &Options,
    plant: Plant,
    number: u32,
    server: &Path,
    loader: &Loader,
    store: &Store,
) -> Result<Pair, XtaskError> {
    let name = format!("{}-{number}", plant.word());
    let stored: Option<Pair> = store.read(&name)?;
    let depth = options.depth;
    if let Some(pair) = stored.filter(|pair| pair.depth == depth) {
        return Ok(pair);
    }
    let sides = Sides::start(server, &options.dir)?;
    let results = sides.dir.path().join("results");
    let load = |side: &str, cluster: &Cluster| -> Result<(), XtaskError> {
        let arguments = format!(
            "{LOAD} --bootstrap-servers {} --duration {}s",
            cluster.bootstrap(),
            depth.seconds
        );
        loader.load(&arguments, &results.join(side)).map(drop)
    };
    let slowed = |side: &str| match plant {
        Plant::Nothing => load(side, &sides.candidate),
        Plant::Slowdown => stopping(sides.candidate.node(1), options.stopped, || {
            load(side, &sides.candidate)
        }),
    };
    // The first run of a broker is slower than all others.
    load("first", &sides.base)?;
    load("first", &sides.candidate)?;
    // Machine speed drifts, so the two sides alternate, also in which goes first.
    let in_turn = |side: &str| -> Outcome {
        for run in 0..depth.runs {
            match run % 2 {
                0 => load("base", &sides.base).and_then(|()| slowed(side))?,
                _ => slowed(side).and_then(|()| load("base", &sides.base))?,
            }
        }
        Ok(())
    };
    let compare = |rerun: &str| {
        let path = |side: &str| results.join(side).display().to_string();
        let comparison = loader.ask(&format!(
            "compare {} {} --fail-on {GATE} --json {rerun}",
            path("base"),
            path("candidate")
        ))?;
        Verdict::read(&comparison)
    };
    // The number of runs depends on their variance, never on the verdict.
    let mut groups = 0;
    let mut verdict = loop {
        in_turn("candidate")?;
        groups += 1;
        let verdict = compare("")?;
        if groups == depth.groups || verdict.is_narrow() {
            break verdict;
        }
    };
    let was_measured_again = verdict.exit == "inconclusive";
    if was_measured_again {
        for _ in 0..groups {
            in_turn("rerun")?;
        }
        let rerun = results.join("rerun");
        verdict = compare(&format!("--rerun {}", rerun.display()))?;
    }
    let pair = Pair {
        commit: store.commit().to_owned(),
        plant,
        number,
        depth,
        runs: depth.runs * groups,
        verdict,
        was_measured_again,
    };
    output::line(&pair.row());
    store.write(&name, &pair)?;
    sides.end()?;
    Ok(pair)
}

/// Pauses the node for this share of the time while the load runs.
fn stopping<T>(
    node: &Node,
    share: f64,
    load: impl FnOnce() -> Result<T, XtaskError>,
) -> Result<T, XtaskError> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let stopper = scope.spawn(|| -> Result<(), XtaskError> {
            while !is_over.load(Ordering::Relaxed) {
                node.pause()?;
                thread::sleep(STOP_CYCLE.mul_f64(share));
                node.resume()?;
                thread::sleep(STOP_CYCLE.mul_f64(1.0 - share));
            }
            Ok(())
        });
        let loaded = load();
        is_over.store(true, Ordering::Relaxed);
        stopper.join().expect("the stopper does not panic")?;
        loaded
    })
}

impl Sides {
    fn start(server: &Path, dir: &Path) -> Result<Self, XtaskError> {
        let dir = tempfile::tempdir_in(dir).map_err(XtaskError::file("make a folder in", dir))?;
        let start = |side: &str| -> Result<Cluster, XtaskError> {
            let dir = dir.path().join(side);
            std::fs::create_dir_all(&dir).map_err(XtaskError::file("create", &dir))?;
            Ok(ONE_NODE.start(server, &dir, &BTreeMap::new())?.0)
        };
        Ok(Self {
            base: start("base")?,
            candidate: start("candidate")?,
            dir,
        })
    }

    fn end(mut self) -> Outcome {
        self.base.stop()?;
        Ok(self.candidate.stop()?)
    }
}

impl Plant {
    fn word(self) -> &'static str {
        match self {
            Self::Nothing => "identical",
            Self::Slowdown => "slowed",
        }
    }
}

impl Verdict {
    fn read(comparison: &Value) -> Result<Self, XtaskError> {
        let read = || -> Option<Self> {
            let finding = comparison.pointer("/findings/0")?;
            let bound = |name: &str| finding["ratio"][name].as_f64();
            Some(Self {
                ratio: [bound("low")?, bound("value")?, bound("high")?],
                exit: comparison["exit"].as_str()?.to_owned(),
                reason: finding["reason"].as_str()?.to_owned(),
            })
        };
        read().ok_or_else(|| XtaskError::Unreadable {
            tool: "chronik-bench compare",
            text: comparison.to_string(),
        })
    }

    fn is_narrow(&self) -> bool {
        let [low, _, high] = self.ratio;
        high - low <= 2.0 * MARGIN_MAX
    }
}

impl Pair {
    fn row(&self) -> String {
        let [low, value, high] = self.verdict.ratio;
        format!(
            "{:<10} {:>2}  x{value:.3} [{low:.3}, {high:.3}]  {:>2} runs  {:<12} {}",
            self.plant.word(),
            self.number + 1,
            self.runs,
            self.verdict.exit,
            self.verdict.reason
        )
    }
}

fn conclude(options: &Options, pairs: &[Pair]) -> Outcome {
    let mut missed = Vec::new();
    for plant in &options.plant {
        let of: Vec<&Pair> = pairs.iter().filter(|pair| pair.plant == *plant).collect();
        let count = |exit: &str| of.iter().filter(|pair| pair.verdict.exit == exit).count();
        let regressions = count("fail");
        output::line(&format!(
            "{}: {} pairs of {} runs a side (median), each of {} s, median ratio {:.3}: {regressions} regressions, {} passed, {} inconclusive, {} invalid",
            plant.word(),
            of.len(),
            median(of.iter().map(|pair| f64::from(pair.runs))),
            options.depth.seconds,
            median(of.iter().map(|pair| pair.verdict.ratio[1])),
            count("pass"),
            count("inconclusive"),
            count("invalid"),
        ));
        let is_met = match plant {
            Plant::Nothing => regressions == 0,
            Plant::Slowdown => regressions as f64 >= of.len() as f64 * FOUND_MIN,
        };
        if !is_met {
            missed.push(plant.word());
        }
    }
    match missed.is_empty() {
        true => Ok(()),
        false => Err(XtaskError::Refused(format!(
            "not judged as required: {}",
            missed.join(", ")
        ))),
    }
}

//! `run` of a soak: runs the time that is left as a new part with a fresh cluster, and judges all parts together.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_check::header::body_hash;
use chronik_local::wait;
use serde::de::DeserializeOwned;

use super::campaign::hash_target;
use super::launch::{admit, create_run_dir, execute, plan};
use super::{CommandError, CommandResult};
use crate::cli::{RunArguments, RunOptions, TargetName};
use crate::contain::UndoLog;
use crate::contain::enter::{lock_run_dir, remove_temporary_dirs};
use crate::history::VIOLATIONS;
use crate::output;
use crate::report::write_json;
use crate::run::{NetChoice, Plan};
use crate::scenario::{Scenario, Soak};
use crate::soak::{MINUTES, Part, SoakResult, TALLY};
use crate::span::Span;

/// Maximum time for the janitor of an interrupted part to finish.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
const FINGERPRINT: &str = "fingerprint.json";

pub(super) fn soak(scenario: &Scenario, spec: &Soak, arguments: &RunArguments) -> CommandResult {
    let options = &arguments.options;
    let is_supported = match options.target {
        TargetName::Chronik => scenario.cluster.rf == scenario.cluster.nodes,
        TargetName::Kafka => false,
        TargetName::Attach(_) => true,
    };
    if !is_supported {
        let usage = "a soak needs a deployed cluster, or `--target chronik` with a replica of each topic on every node";
        return Err(CommandError::Usage(usage.into()));
    }

    let dir = match numbered_dirs(&options.out, &scenario.name).pop() {
        Some(latest) if options.resume => latest,
        _ => create_run_dir(&options.out, &scenario.name)?,
    };
    check_fingerprint(&dir, scenario, options)?;

    let mut parts = Vec::new();
    for part_dir in numbered_dirs(&dir, "part") {
        clean_up(&part_dir)?;
        parts.push(read_part(&part_dir)?);
    }

    let done: Duration = parts.iter().map(|part| part.tally.elapsed).sum();
    let left = Duration::from_secs(
        scenario
            .duration
            .0
            .saturating_sub(done)
            .as_secs_f64()
            .ceil() as u64,
    );

    let mut ran = Ok(());
    if !left.is_zero() && !parts.iter().any(Part::ends_the_soak) {
        let scenario = Scenario {
            duration: Span(left),
            ..scenario.clone()
        };
        let plan = Plan {
            // No fault is between hosts, and the switch would only take CPU time from the nodes.
            net: if options.net == NetChoice::Outside {
                NetChoice::Outside
            } else {
                NetChoice::None
            },
            ..plan(&scenario, arguments.seed, None, options)?
        };

        if !options.quiet {
            let name = &scenario.name;
            let number = parts.len() + 1;
            output::stderr_line(format!("{name}, part {number}, seed {}", plan.seed));
        }

        let admission = admit(&plan).inspect_err(|_| {
            // Otherwise `--resume` would take this directory for the latest soak.
            if parts.is_empty() {
                _ = fs::remove_file(dir.join(FINGERPRINT));
                _ = fs::remove_dir(&dir);
            }
        })?;
        let part_dir = create_run_dir(&dir, "part")?;
        ran = execute(&plan, &part_dir, admission);
        let mut part = read_part(&part_dir)?;
        // A part that never applied load may simply be tried again.
        if let Err(failed) = &ran
            && !part.tally.elapsed.is_zero()
        {
            part.tally.error = Some(output::chain(failed));
            let path = part_dir.join(TALLY);
            write_json(&path, &part.tally).map_err(CommandError::file("write", &path))?;
        }

        parts.push(part);
    }

    let result = SoakResult::judge(spec, &parts);
    // A part without a result cannot pass, but must not hide a failure either.
    match ran {
        Err(failed) if !result.outcome.is_failure() => return Err(failed),
        Err(failed) => output::stderr_line(output::chain(&failed)),
        Ok(()) => {}
    }

    let path = dir.join("result.json");
    let figures = options.out.join("figures.json");
    write_json(&path, &result).map_err(CommandError::file("write", &path))?;
    write_json(&figures, &result.figures).map_err(CommandError::file("write", &figures))?;
    output::line(if arguments.json {
        serde_json::to_string(&result).expect("a result always serializes")
    } else {
        format!("{}\n  {}", result.summary(&scenario.name), path.display())
    });
    Ok(result.outcome.exit_code())
}

/// Parts add up only if they ran the same server and scenario; the duration may change.
fn check_fingerprint(
    dir: &Path,
    scenario: &Scenario,
    options: &RunOptions,
) -> Result<(), CommandError> {
    let Some(target_hash) = hash_target(options)? else {
        return Ok(());
    };

    let scenario = Scenario {
        duration: Span(Duration::ZERO),
        ..scenario.clone()
    };
    let fingerprint = [target_hash, body_hash(scenario.to_toml().as_bytes())];
    let path = dir.join(FINGERPRINT);

    match read_or_default::<Option<[u64; 2]>>(&path)? {
        None => write_json(&path, &fingerprint).map_err(CommandError::file("write", &path)),
        Some(stored) if stored == fingerprint => Ok(()),
        Some(_) => Err(CommandError::Usage(format!(
            "{} ran another server or scenario, or on another cluster; omit --resume or use another --out",
            dir.display()
        ))),
    }
}

/// The directories that [`create_run_dir`] has made for this name, oldest first.
fn numbered_dirs(parent: &Path, name: &str) -> Vec<PathBuf> {
    let later = (2..).map(|number| format!("{name}-{number}"));
    let names = std::iter::once(name.to_owned()).chain(later);
    names
        .map(|name| parent.join(name))
        .take_while(|dir| dir.is_dir())
        .collect()
}

/// Waits for the janitor of an earlier part, and does its work if it was killed too.
fn clean_up(dir: &Path) -> Result<(), CommandError> {
    let locked = wait::until("the end of a part", CLEANUP_TIMEOUT, || {
        lock_run_dir(dir).transpose()
    });
    let locked =
        locked.map_err(|_| CommandError::Usage(format!("{} is still running", dir.display())))?;
    let _lock = locked.map_err(CommandError::file("open", dir))?;
    let undone = UndoLog::of(dir)
        .finish()
        .and_then(|_| remove_temporary_dirs(dir));
    undone
        .map(drop)
        .map_err(CommandError::file("clean up", dir))
}

fn read_part(dir: &Path) -> Result<Part, CommandError> {
    let minutes = fs::read_to_string(dir.join(MINUTES)).unwrap_or_default();
    Ok(Part {
        tally: read_or_default(&dir.join(TALLY))?,
        // The last line may be cut off.
        minutes: minutes.lines().flat_map(serde_json::from_str).collect(),
        violations: read_or_default(&dir.join(VIOLATIONS))?,
    })
}

/// A part may have been interrupted before it wrote a file.
fn read_or_default<T: DeserializeOwned + Default>(path: &Path) -> Result<T, CommandError> {
    let read = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(T::default()),
        bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    read.map_err(CommandError::file("read", path))
}

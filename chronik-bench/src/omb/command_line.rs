//! Expands `--omb` and `--omb-driver` into a command line, which is then parsed and checked like any other.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Args, CommandFactory, Parser};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::de::DeserializeOwned;

use super::driver::Driver;
use super::translation::Translation;
use super::workload::Workload;
use crate::cli::{Action, Cli, argv};
use crate::error::BenchError;
use crate::output;

const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Debug, Args)]
pub(crate) struct OmbArguments {
    /// Run this workload file of the OpenMessaging Benchmark; other options override it, for example --duration 30s
    #[arg(id = "omb", long = "omb", value_name = "FILE")]
    pub(crate) workload: Option<PathBuf>,
    /// Take the topic and client settings from this Kafka driver file of the OpenMessaging Benchmark
    #[arg(long = "omb-driver", value_name = "FILE", requires = "omb")]
    driver: Option<PathBuf>,
}

/// Returns the command that OMB's files stand for, or `cli` itself if it names none.
pub(crate) fn expand(cli: Cli) -> Result<Cli, BenchError> {
    let files = match &cli.action {
        None => &cli.run.omb,
        Some(Action::Run(arguments)) => &arguments.omb,
        Some(Action::FindMax(arguments)) => &arguments.omb,
        Some(_) => return Ok(cli),
    };
    let Some(path) = &files.workload else {
        return Ok(cli);
    };

    let mut translation = Translation::new(given_options());
    let workload: Workload = read_yaml(path).map_err(in_file(path))?;
    let is_search =
        matches!(cli.action, Some(Action::FindMax(_))) || workload.needs_search(&translation);
    workload
        .translate(&mut translation, is_search)
        .map_err(in_file(path))?;
    if let Some(path) = &files.driver {
        let driver: Driver = read_yaml(path).map_err(in_file(path))?;
        driver.translate(&mut translation).map_err(in_file(path))?;
    }

    let verb = if is_search { "find-max" } else { "run" };
    output::note(&format!(
        "{} stands for: {verb} {}",
        path.display(),
        translation.words().join(" ")
    ));
    for difference in translation.differences() {
        output::note(&format!("note: {difference}"));
    }
    if translation.is_any_given(&["agents"]) {
        return Err(BenchError::Usage(
            "agents read no files; replace --omb with the options that are printed above"
                .to_owned(),
        ));
    }

    let first_option = if cli.action.is_some() { 2 } else { 1 };
    let mut words = vec!["chronik-bench".to_owned(), verb.to_owned()];
    words.extend_from_slice(translation.words());
    words.extend(argv().into_iter().skip(first_option));
    let mut expanded = Cli::try_parse_from(words)
        .map_err(|error| error.to_string().replacen("error: ", "", 1))
        .map_err(in_file(path))?;

    let load = match &mut expanded.action {
        Some(Action::Run(arguments)) => &mut arguments.load,
        Some(Action::FindMax(arguments)) => &mut arguments.load,
        _ => unreachable!("the verb is run or find-max"),
    };
    load.omb_differences = translation.differences().to_vec();
    raise_open_file_limit();
    Ok(expanded)
}

/// Returns the long names of the options on this process's command line.
fn given_options() -> BTreeSet<String> {
    let root = Cli::command();
    let root_matches = root.clone().get_matches();
    let (verb, matches) = root_matches.subcommand().unwrap_or(("run", &root_matches));
    let command = root.find_subcommand(verb).expect("the verb was parsed");

    command
        .get_arguments()
        .filter(|option| {
            matches.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine)
        })
        .filter_map(|option| option.get_long().map(str::to_owned))
        .collect()
}

fn read_yaml<T: DeserializeOwned>(path: &Path) -> Result<T, String> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text))
        .map_err(|error| error.to_string())?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(
            "the file is larger than 64 KiB; name a YAML file with one workload or driver"
                .to_owned(),
        );
    }
    yaml_serde::from_str(&text).map_err(|error| error.to_string())
}

fn in_file(path: &Path) -> impl FnOnce(String) -> BenchError {
    move |problem| BenchError::Usage(format!("{}: {problem}", path.display()))
}

/// Each client needs about ten file descriptors, so a workload with 100 topics exceeds the usual soft limit of 1,024.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // Small workloads also run without it.
    let _ = setrlimit(Resource::Nofile, limit);
}

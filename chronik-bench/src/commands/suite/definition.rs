//! The definition of a suite: its targets and workloads.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::path::{self, PathBuf};

use chronik_local::contender::Kind;
use clap::Parser;
use serde::{Deserialize, Serialize};

use super::charts::ChartDefinition;
use crate::cli::{Cli, ClusterArguments, LoadArguments, Mode, SuiteArguments};
use crate::commands::run::{Part, parts};
use crate::error::BenchError;
use crate::plan::Plan;
use crate::secrets;
use crate::slo::Slo;
use crate::text_file;
use crate::workload::SizeSpec;

const BUILTIN: &str = "builtin:";

macro_rules! builtins {
    ($($name:literal),+ $(,)?) => {
        const BUILTINS: &[(&str, &str)] = &[$(($name, include_str!(concat!("../../../suites/", $name, ".toml")))),+];
    };
}

builtins! {
    "scoreboard", "sustained", "smoke", "modes", "baseline", "single", "cluster", "builds", "topics", "clients",
    "fanout", "10k-partitions",
}

/// Targets take turns; each of them runs its workloads in order.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Suite {
    pub(super) name: String,
    /// A sentence or two for the report.
    pub(super) about: String,
    /// Number of rounds, unless the command line gives one.
    pub(super) rounds: Option<u32>,
    /// May be empty if the command line names a cluster.
    #[serde(default)]
    pub(super) targets: Vec<Target>,
    pub(super) workloads: Vec<Workload>,
    /// The targets that the report divides, each with its divisor. By default each target is divided by the first one with
    /// as many nodes.
    #[serde(default)]
    ratios: Vec<[String; 2]>,
    #[serde(default)]
    pub(super) charts: Vec<ChartDefinition>,
}

/// A cluster to start, or an existing one.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Target {
    pub(super) name: String,
    /// What to start; none for an existing cluster.
    pub(super) kind: Option<Kind>,
    #[serde(default = "one")]
    pub(super) nodes: usize,
    /// A Chronik binary to use instead of the default one.
    pub(super) server: Option<PathBuf>,
    /// Broker settings that override the defaults.
    #[serde(default)]
    pub(super) settings: BTreeMap<String, String>,
    /// Starts the cluster with TLS on all its ports.
    #[serde(default)]
    pub(super) tls: bool,
    /// Bootstrap address of an existing cluster.
    pub(super) bootstrap: Option<String>,
    /// The workloads and warm-ups that it runs; by default all.
    workloads: Option<Vec<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Workload {
    pub(super) name: String,
    /// As on the command line.
    pub(super) arguments: String,
    /// A warm-up: run before the measured workloads and not reported.
    #[serde(default)]
    pub(super) warms_up: bool,
    #[serde(default)]
    pub(super) source: Source,
    /// Evicts the files of a cluster that the suite started from the page cache before the load.
    #[serde(default)]
    pub(super) cold: bool,
    /// Before the load, deletes the topics of all earlier workloads from a cluster that the suite started.
    #[serde(default)]
    pub(super) afresh: bool,
    /// Fails the load unless retention has already deleted records from each of its topics. A run with `--scale` below 1
    /// does not check that.
    #[serde(default)]
    pub(super) steady: bool,
    /// A goal as for `find-max`: the load runs near the highest rate that meets it, which is searched from `--rate`.
    pub(super) sustain: Option<String>,
    /// The directory of the suite's file, to which the paths in `arguments` are relative.
    #[serde(default)]
    dir: PathBuf,
}

/// The program that generates a workload's load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Source {
    #[default]
    ChronikBench,
    /// Kafka's ProducerPerformance writes `--messages` records as fast as it can, with acks=all and otherwise default
    /// settings; then ConsumerPerformance reads the topic.
    KafkaTools,
}

/// The only options that apply to Kafka's tools.
const KAFKA_TOOLS_OPTIONS: [&str; 4] = [
    "--messages",
    "--message-size",
    "--partitions",
    "--replication-factor",
];

impl Suite {
    /// Reads a suite from a file, or a built-in one.
    pub(super) fn read(name: &str) -> Result<Self, BenchError> {
        let plain = name.strip_prefix(BUILTIN).unwrap_or(name);
        let builtin = BUILTINS.iter().find(|(known, _)| *known == plain);
        let text = match builtin {
            Some((_, text)) => (*text).to_owned(),
            None if name.starts_with(BUILTIN) => {
                let names = BUILTINS
                    .iter()
                    .map(|(known, _)| format!("{BUILTIN}{known}"));
                return Err(unknown("suite", name, &names.collect::<Vec<_>>()));
            }
            None => text_file::read(name).map_err(BenchError::file("read", name))?,
        };
        let mut suite: Self =
            toml::from_str(&text).map_err(|wrong| BenchError::Usage(format!("{name}: {wrong}")))?;

        let mut dir = path::absolute(name).map_err(BenchError::file("find", name))?;
        dir.pop();
        for workload in &mut suite.workloads {
            workload.dir.clone_from(&dir);
        }
        suite.checked()
    }

    /// Applies `-b`, `-c`, `--server`, `--set` and `--only`. The result is stored with the results, so `--resume` keeps them.
    pub(super) fn with_overrides(mut self, arguments: &SuiteArguments) -> Result<Self, BenchError> {
        if let Some(name) = name_of_cluster(&arguments.cluster) {
            self.replace_targets(name);
        }
        if self.targets.is_empty() {
            return Err(BenchError::Usage(format!(
                "suite {} has no targets; name a cluster with -b or -c",
                self.name
            )));
        }

        for text in &arguments.server {
            let (name, server) = text
                .split_once('=')
                .map_or((None, text.as_str()), |(name, server)| (Some(name), server));
            // Brokers run in another working directory.
            let server = path::absolute(server).map_err(BenchError::file("find", server))?;
            match name {
                Some(name) => self.target_mut(name)?.server = Some(server),
                None => {
                    for target in &mut self.targets {
                        target.server.get_or_insert_with(|| server.clone());
                    }
                }
            }
        }

        for text in &arguments.settings {
            let fields = text
                .split_once(':')
                .and_then(|(name, rest)| Some((name, rest.split_once('=')?)));
            let (name, (key, value)) = fields.ok_or_else(|| {
                BenchError::Usage(format!("--set {text} is not TARGET:KEY=VALUE"))
            })?;
            self.target_mut(name)?
                .settings
                .insert(key.to_owned(), value.to_owned());
        }

        let names: Vec<&str> = self
            .workloads
            .iter()
            .map(|workload| workload.name.as_str())
            .collect();
        if let Some(name) = arguments
            .only
            .iter()
            .find(|name| !names.contains(&name.as_str()))
        {
            return Err(unknown("workload", name, &names));
        }

        if !arguments.only.is_empty() {
            self.workloads
                .retain(|workload| workload.warms_up || arguments.only.contains(&workload.name));
        }
        Ok(self)
    }

    /// Makes the cluster of the command line the only target. The ratios and charts compared the former ones.
    fn replace_targets(&mut self, name: &str) {
        self.targets = vec![Target {
            name: crate::store::plain(name),
            kind: None,
            nodes: 1,
            server: None,
            settings: BTreeMap::new(),
            tls: false,
            bootstrap: None,
            workloads: None,
        }];
        self.ratios.clear();
        self.charts.clear();
    }

    fn target_mut(&mut self, name: &str) -> Result<&mut Target, BenchError> {
        let names: Vec<&str> = self
            .targets
            .iter()
            .map(|target| target.name.as_str())
            .collect();
        match names.iter().position(|known| *known == name) {
            Some(index) => Ok(&mut self.targets[index]),
            None => Err(unknown("target", name, &names)),
        }
    }

    fn checked(self) -> Result<Self, BenchError> {
        let usage = |text: String| Err(BenchError::Usage(text));
        if self.workloads.is_empty() {
            return usage(format!("suite {} has no workloads", self.name));
        }

        for target in &self.targets {
            if target.kind.is_some() == target.bootstrap.is_some() {
                return usage(format!(
                    "target {} needs either `kind`, to start a cluster, or `bootstrap`, to use an existing one",
                    target.name
                ));
            }
        }

        for workload in &self.workloads {
            // The definition is stored next to the results, for --resume.
            let words = workload.arguments.split_whitespace().map(str::to_owned);
            secrets::refuse_in_arguments(&words.collect::<Vec<_>>())?;
            let parts = workload.parts(&workload.load("localhost:1")?)?;
            if let Some(goal) = &workload.sustain {
                goal.parse::<Slo>()?;
                if !parts
                    .iter()
                    .all(|part| part.plan.is_open_loop() && part.plan.messages.is_none())
                {
                    return usage(format!(
                        "workload {}: `sustain` needs --rate and --duration",
                        workload.name
                    ));
                }
            }
        }

        self.check_references()?;
        Ok(self)
    }

    fn check_references(&self) -> Result<(), BenchError> {
        let groups = || self.charts.iter().flat_map(|chart| &chart.groups);
        let compared = self
            .ratios
            .iter()
            .flatten()
            .chain(groups().flat_map(|group| &group.targets));
        check_known(
            "target",
            compared,
            self.targets.iter().map(|target| &target.name),
        )?;

        let selected = self
            .targets
            .iter()
            .flat_map(|target| target.workloads.iter().flatten());
        check_known(
            "workload",
            selected,
            self.workloads.iter().map(|workload| &workload.name),
        )?;

        let reported = self.reported()?;
        let drawn = groups().map(|group| &group.workload);
        check_known("workload", drawn, reported.iter().map(|(name, _)| name))
    }

    /// Returns the names of each target and of the one that it is divided by.
    pub(super) fn ratios(&self) -> Vec<[String; 2]> {
        if !self.ratios.is_empty() {
            return self.ratios.clone();
        }

        let pairs = self.targets.iter().filter_map(|target| {
            let base = self
                .targets
                .iter()
                .find(|base| base.nodes == target.nodes)?;
            if base.name == target.name {
                return None;
            }
            Some([target.name.clone(), base.name.clone()])
        });
        pairs.collect()
    }

    /// Returns the reported workloads in order; a load with several parts has a name for each.
    pub(super) fn reported(&self) -> Result<Vec<(String, &Workload)>, BenchError> {
        let mut names = Vec::new();
        for workload in self.workloads.iter().filter(|workload| !workload.warms_up) {
            for part in workload.parts(&workload.load("localhost:1")?)? {
                names.push((part.name(&workload.name), workload));
            }
        }
        Ok(names)
    }
}

impl Target {
    pub(super) fn runs(&self, workload: &Workload) -> bool {
        let names = self.workloads.as_ref();
        names.is_none_or(|names| names.contains(&workload.name))
    }
}

impl Workload {
    /// The loads of this workload, from the arguments that [`Self::load`] has parsed.
    pub(super) fn parts(&self, load: &LoadArguments) -> Result<Vec<Part>, BenchError> {
        if self.source == Source::ChronikBench {
            return parts(load);
        }

        let mut options = self
            .arguments
            .split_whitespace()
            .filter(|word| word.starts_with('-'));
        let is_fixed_size = matches!(load.message_size, SizeSpec::Fixed(_));
        if load.messages.is_none()
            || !is_fixed_size
            || options.any(|option| !KAFKA_TOOLS_OPTIONS.contains(&option))
        {
            return Err(BenchError::Usage(format!(
                "workload {}: kafka-tools needs --messages and a fixed size, and takes only {}",
                self.name,
                KAFKA_TOOLS_OPTIONS.join(", ")
            )));
        }

        let part = |(name, mode)| {
            let mut plan = Plan::of(&LoadArguments {
                mode,
                ..load.clone()
            })?;
            plan.creates_groups = mode == Mode::Consume;
            Ok(Part {
                name: Some(name),
                plan,
            })
        };

        [("produce", Mode::Produce), ("consume", Mode::Consume)]
            .into_iter()
            .map(part)
            .collect()
    }

    pub(super) fn load(&self, bootstrap: &str) -> Result<LoadArguments, BenchError> {
        let text = format!(
            "chronik-bench --bootstrap-servers {bootstrap} {}",
            self.arguments
        );
        let cli = Cli::try_parse_from(self.resolve_paths(&text))
            .map_err(|wrong| BenchError::Usage(format!("workload {}: {wrong}", self.name)))?;
        if cli.run.omb.workload.is_some() {
            return Err(BenchError::Usage(format!(
                "workload {}: a suite cannot use --omb; write the options that `chronik-bench --omb FILE` prints",
                self.name
            )));
        }
        Ok(cli.run.load)
    }

    /// Splits a command line into words, and makes the paths of record, size and key files absolute.
    fn resolve_paths(&self, line: &str) -> Vec<String> {
        const PREFIXES: [&str; 5] = [
            "dist:",
            "file:",
            "--message-size=dist:",
            "--key=file:",
            "--payloads=",
        ];

        let mut words: Vec<String> = Vec::new();
        for word in line.split_whitespace() {
            let prefix = if words.last().is_some_and(|option| option == "--payloads") {
                Some("")
            } else {
                PREFIXES.into_iter().find(|prefix| word.starts_with(prefix))
            };
            words.push(match prefix {
                Some(prefix) => {
                    format!("{prefix}{}", self.dir.join(&word[prefix.len()..]).display())
                }
                None => word.to_owned(),
            });
        }
        words
    }
}

/// Returns the value of `-c` or `-b`.
pub(super) fn name_of_cluster(cluster: &ClusterArguments) -> Option<&str> {
    cluster
        .context
        .name
        .as_deref()
        .or(cluster.bootstrap_servers.as_deref())
}

fn check_known<'a>(
    what: &str,
    mut names: impl Iterator<Item = &'a String>,
    known: impl Iterator<Item = &'a String>,
) -> Result<(), BenchError> {
    let known: Vec<&str> = known.map(String::as_str).collect();
    match names.find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(unknown(what, name, &known)),
        None => Ok(()),
    }
}

fn unknown(what: &str, name: &str, known: &[impl Borrow<str>]) -> BenchError {
    BenchError::Usage(format!(
        "unknown {what} {name}; choose one of {}",
        known.join(", ")
    ))
}

fn one() -> usize {
    1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_builtin_suites_are_valid_down_to_their_arguments() {
        for &(name, _) in BUILTINS {
            let suite = Suite::read(&format!("{BUILTIN}{name}")).unwrap();
            assert_eq!(suite.name, name);
            assert!(!suite.reported().unwrap().is_empty());
        }
    }

    #[test]
    fn a_load_of_several_parts_is_reported_in_parts() {
        let suite = Suite::read("builtin:modes").unwrap();
        let names = suite.reported().unwrap();
        assert!(names.iter().any(|(name, _)| name.ends_with("-drain")));
    }

    #[test]
    fn the_command_line_overrides_servers_settings_and_workloads() {
        let suite = |options: &str| {
            let line = format!("chronik-bench suite builtin:builds {options}");
            let Some(crate::cli::Action::Suite(arguments)) =
                Cli::parse_from(line.split_whitespace()).action
            else {
                panic!("not a suite command");
            };
            Suite::read("builtin:builds")
                .unwrap()
                .with_overrides(&arguments)
        };

        let found =
            suite("--server base=/old --server /new --set candidate:a.b=c=d --only produce-100B")
                .unwrap();
        let [base, candidate] = &found.targets[..] else {
            panic!("{found:?}");
        };

        assert_eq!(
            [&base.server, &candidate.server],
            [&Some("/old".into()), &Some("/new".into())]
        );
        assert_eq!(
            (base.settings.len(), candidate.settings["a.b"].as_str()),
            (0, "c=d")
        );
        assert_eq!(
            (found.workloads.len(), found.reported().unwrap().len()),
            (2, 1)
        );

        for wrong in ["--server other=/old", "--set base:key", "--only other"] {
            assert!(suite(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn kafka_tools_reject_options_that_they_would_ignore() {
        let parts = |arguments: &str| {
            let workload = Workload {
                name: "w".to_owned(),
                arguments: arguments.to_owned(),
                warms_up: false,
                source: Source::KafkaTools,
                cold: false,
                afresh: false,
                steady: false,
                sustain: None,
                dir: PathBuf::new(),
            };
            workload.parts(&workload.load("localhost:1")?)
        };
        assert_eq!(parts("--messages 1k --partitions 2").unwrap().len(), 2);

        for wrong in [
            "",
            "--messages 1k --rate 5",
            "--messages 1k --message-size 1..9",
        ] {
            assert!(parts(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_misspelled_name_is_refused_before_anything_runs() {
        let text = BUILTINS[0].1;
        for (right, wrong) in [
            (r#"["Chronik x3", "Chronik x1"]"#, r#"["Chronik x3", "x1"]"#),
            (
                r#"workloads = ["warm-up-requests""#,
                r#"workloads = ["warm-up""#,
            ),
            (r#"workload = "rate-10k""#, r#"workload = "warm-up-bulk""#),
        ] {
            let suite: Suite = toml::from_str(&text.replace(right, wrong)).unwrap();
            assert!(suite.checked().is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_unknown_suite_lists_the_known_ones() {
        let rejected = Suite::read("builtin:fast").unwrap_err().to_string();
        assert!(rejected.contains("builtin:scoreboard"), "{rejected}");
    }
}

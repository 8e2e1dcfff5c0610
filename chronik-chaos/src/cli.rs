//! The command line: types only.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::ArgPredicate;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::cluster::Mutant;
use crate::proxy::arguments::ProxyArguments;
use crate::run::NetChoice;
use crate::safety::SafetyOptions;
use crate::span::Span;

const EXAMPLES: &str = "\
Examples:
  chronik-chaos run kill-random power-loss-all
  chronik-chaos run my-scenario.toml --seed 7
  chronik-chaos run --suite pr --times 3
  chronik-chaos run --suite pr --secure
  chronik-chaos run game-day --target staging.toml --dry-run
  chronik-chaos run healthy --target broker:9093 --client-config client.properties
  chronik-chaos run healthy -c staging
  chronik-chaos run soak --duration 1h --resume
  chronik-chaos proxy -b localhost:9092 --scenario lost-acks -- ./my-app --brokers {bootstrap}
  chronik-chaos fuzz --duration 60m
  chronik-chaos fuzz --profile operator --duration 60m
  chronik-chaos replay .chronik/chaos/kill-random-7 --times 10
  chronik-chaos compare power-loss-spaced --targets chronik,kafka";

const RUN_EXAMPLES: &str = "\
Examples:
  chronik-chaos run kill-random                                 # on three nodes that it starts
  chronik-chaos run game-day --target staging.toml --dry-run    # only print the plan
  chronik-chaos run game-day --target staging.toml --abort-if 'test -e /tmp/stop'
  chronik-chaos run majority-lost --target staging.toml --allow-outage
  chronik-chaos run soak --target staging.toml --duration 1h --yes
  chronik-chaos run no-faults -c staging --duration 30m         # check your own upgrade

An inventory such as staging.toml:
  context = \"staging\"                        # or bootstrap = \"HOST:PORT\"
  ssh = { unit = \"chronik\", sudo = true }    # each broker is reached at its advertised host
  node.7 = { protect = true }                # no fault hits broker 7";

const FUZZ_EXAMPLES: &str = "\
Examples:
  chronik-chaos fuzz --profile swarm --duration 8h
  chronik-chaos fuzz --profile operator --duration 1h --server target/chaos/chronik-server
  chronik-chaos fuzz --profile operator --nodes 5 --keep-going
  chronik-chaos fuzz --profile operator --seed 7 --duration 0s    # only the schedule with seed 7";

const DOCTOR_EXAMPLES: &str = "\
Examples:
  chronik-chaos doctor
  chronik-chaos doctor --target staging.toml
  chronik-chaos doctor --target kafka.toml --upload";

const HEAL_EXAMPLES: &str = "\
Examples:
  chronik-chaos heal
  chronik-chaos heal --target staging.toml
  chronik-chaos heal --target kafka.toml --upload --yes";

/// Injects faults into a running cluster and checks its guarantees.
///
/// Starts real processes in their own namespaces, applies load, injects faults, heals them, reads everything back and
/// checks: was an acknowledged record lost, duplicated, reordered, corrupted or exposed too early, and did service
/// recover in time?
///
/// Exit codes: 0 pass, 1 too slow, 2 usage, 3 refused or could not run, 4 inconclusive, 5 a guarantee was violated, 130
/// interrupted.
#[derive(Debug, Parser)]
#[command(version = chronik_cli::VERSION, max_term_width = 110, after_help = EXAMPLES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Checks which faults can be injected on this machine, or on each node of a deployed cluster.
    ///
    /// With --target it starts an agent on each host and changes nothing. It exits with 3 if the cluster is not healthy or
    /// an agent does not find its broker.
    #[command(after_help = DOCTOR_EXAMPLES)]
    Doctor(DeployedTarget),
    /// Lists the built-in scenarios and the faults.
    List {
        /// Only scenarios with this tag: pr, rootless, nightly, security, mutants.
        #[arg(long)]
        tags: Option<String>,
        /// Lists the bugs that can be planted instead.
        #[arg(long, conflicts_with = "tags")]
        mutants: bool,
    },
    /// Runs one scenario, or all of a suite.
    #[command(after_help = RUN_EXAMPLES)]
    Run(RunArguments),
    /// Tests your application: injects faults between it and any Kafka cluster, and checks what it loses or duplicates.
    ///
    /// With a command after `--`, it starts the application, waits for its first request, runs the faults, waits for
    /// recovery, sends SIGTERM and prints the verdict. Without one, it serves until Ctrl-C, or to the end of --scenario or
    /// --duration. It does only what a real cluster could do, and needs no root.
    #[command(after_help = crate::proxy::arguments::EXAMPLES)]
    Proxy(ProxyArguments),
    /// Checks the history of a run again, with the current rules.
    Check {
        /// The run's directory, which contains its `report.html`.
        run: PathBuf,
    },
    /// Replays the faults of a run, with the same times and targets.
    Replay {
        /// The run's directory, which contains its `report.html`.
        run: PathBuf,
        /// Number of replays; the reproduction rate is printed.
        #[arg(long, default_value_t = 1)]
        times: u32,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Searches for fewer and shorter faults that still violate the same guarantee.
    Shrink {
        /// The run's directory, which contains its `report.html`.
        run: PathBuf,
        /// Maximum time to search.
        #[arg(long, default_value = "30m")]
        within: Span,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Runs random fault schedules until the time is up or a guarantee is violated.
    #[command(after_help = FUZZ_EXAMPLES)]
    Fuzz(FuzzArguments),
    /// Regenerates the report of a run as one self-contained HTML file.
    Report {
        /// The run's directory, which contains its `report.html`.
        run: PathBuf,
    },
    /// Prints all events for one offset from a run's recorded history.
    Trace {
        /// The run's directory, which contains its `report.html`.
        run: PathBuf,
        /// `TOPIC/PARTITION:OFFSET`.
        #[arg(long)]
        offset: String,
    },
    /// Shows two runs side by side.
    Diff { left: PathBuf, right: PathBuf },
    /// Runs the same scenarios on several targets and prints one table.
    Compare {
        #[arg(long, value_delimiter = ',', default_value = "chronik,kafka")]
        targets: Vec<TargetName>,
        /// Scenario names or files; by default the whole suite.
        scenarios: Vec<String>,
        #[arg(long, default_value = "pr")]
        suite: String,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Injects anomalies into a clean history, and optionally bugs into a real server; each must be detected.
    ///
    /// Builds a server with bug injection enabled, unless one is given.
    Selftest {
        #[command(flatten)]
        arguments: SelftestArguments,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Reproduces the failure that a runbook covers and keeps it active, for operator practice and for tests of
    /// runbooks.
    ///
    /// Prints the address of each node, then `ready` once the situation is established. A line `heal` on standard input
    /// ends the situation and prints `healed`; closing standard input stops the cluster, and the data it retained is
    /// checked. Before `heal`, the lines `kill N`, `stop N`, `start N`, `wipe N`, `upgrade N` and `downgrade N` act on a node.
    Drill {
        /// Name of the drill; without one the drills are listed.
        name: Option<String>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Cleans up after a killed run, or ends all faults on a deployed cluster.
    ///
    /// With --target it works from any machine, without the run's directory. It ends the faults at once, also those of a
    /// run that is still going, and asks before it deletes topics that a run has left. It exits with 3 and names each host that
    /// it could not heal.
    #[command(after_help = HEAL_EXAMPLES)]
    Heal {
        /// The run to clean up; by default all runs under `.chronik/chaos`.
        #[arg(conflicts_with_all = ["target", "context"])]
        run: Option<PathBuf>,
        #[command(flatten)]
        target: DeployedTarget,
        #[command(flatten)]
        consent: crate::safety::Consent,
    },
    /// Injects faults on a broker's host. A run starts it through ssh or kubectl, so you need not.
    ///
    /// It reads requests from standard input and opens no port. It heals its faults and exits when its input ends, or stays
    /// silent for ten seconds.
    Agent {
        /// Runs as the timer process of the undo file in this directory.
        #[arg(long, hide = true)]
        timer: Option<PathBuf>,
        /// Runs as the main process of an agent's pod.
        #[arg(long, hide = true)]
        idle: bool,
    },
    #[command(flatten)]
    Describe(chronik_cli::HelpCommand),
    #[command(name = crate::contain::enter::JANITOR, hide = true)]
    Janitor { run: PathBuf },
    #[command(name = crate::contain::enter::STAGE, hide = true)]
    Stage {
        run: PathBuf,
        parent_process: String,
    },
    #[command(name = crate::contain::enter::WORKER, hide = true)]
    Worker { run: PathBuf },
    #[command(name = crate::proxy::application::SUPERVISOR, hide = true)]
    Supervisor {
        stop_max: Span,
        #[arg(last = true)]
        command: Vec<String>,
    },
    #[command(name = crate::contain::enter::MUTANT, hide = true)]
    Mutant {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<std::ffi::OsString>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DeployedTarget {
    /// The inventory file of a deployed cluster, or its `HOST:PORT`.
    #[arg(long, value_name = "FILE")]
    pub(crate) target: Option<String>,
    /// The cluster of this context of chronikctl. The current context is never used by default.
    #[arg(short, long, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// A `client.properties` of Kafka's tools, or a file with librdkafka's properties.
    #[arg(
        long,
        value_name = "FILE",
        requires = "target",
        conflicts_with = "context"
    )]
    pub(crate) client_config: Option<PathBuf>,
    /// Copies this program to each host for the time of the command.
    #[arg(long, requires = "target")]
    pub(crate) upload: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// Built-in scenarios or files.
    #[arg(required_unless_present = "suite")]
    pub(crate) scenarios: Vec<String>,
    /// All built-in scenarios with this tag.
    #[arg(long, conflicts_with = "scenarios")]
    pub(crate) suite: Option<String>,
    /// Runs only this share of the scenarios, for example 0.1; the commit of this program decides which.
    #[arg(long, value_name = "SHARE", default_value_t = 1.0, value_parser = parse_share)]
    pub(crate) sample: f64,
    /// Overrides the scenario's number of nodes; the replication factor is capped to it.
    #[arg(long)]
    pub(crate) nodes: Option<u32>,
    /// Random seed, to repeat the decisions of an earlier run.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Overrides the time during which faults are injected.
    #[arg(long)]
    pub(crate) duration: Option<Span>,
    /// Number of runs, each with a new seed unless one is given.
    #[arg(long, default_value_t = 1)]
    pub(crate) times: u32,
    /// Injects all faults even after a guarantee has been violated.
    #[arg(long)]
    pub(crate) keep_going: bool,
    /// Prints the result as JSON on standard output.
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) options: RunOptions,
}

#[derive(Debug, Args)]
pub(crate) struct FuzzArguments {
    /// Time after which no further schedule is started.
    #[arg(long, default_value = "10m")]
    pub(crate) duration: Span,
    /// What the schedules consist of.
    #[arg(long, value_enum, default_value_t = Profile::Safety)]
    pub(crate) profile: Profile,
    /// Number of nodes; by default 3, and in the profile `operator` 1 to 5, as the seed of each schedule decides.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(crate) nodes: Option<u32>,
    /// Seed of the first schedule, from which those of the others follow; 0 picks a new one.
    #[arg(long, default_value_t = 0)]
    pub(crate) seed: u64,
    /// Goes on to the next schedule after a guarantee has been violated.
    #[arg(long)]
    pub(crate) keep_going: bool,
    #[command(flatten)]
    pub(crate) options: RunOptions,
}

#[derive(Debug, Args)]
pub(crate) struct SelftestArguments {
    /// A run with a clean history; without one a history is generated.
    #[arg(long)]
    pub(crate) run: Option<PathBuf>,
    /// Also plants these bugs, by number or name, into the `--server`, which must be built with `--features chaos`;
    /// `all` selects every one.
    #[arg(long, value_delimiter = ',')]
    pub(crate) mutants: Option<Vec<String>>,
    /// Runs only this share of the mutants, for example 0.1; the commit of this program decides which.
    #[arg(long, value_name = "SHARE", default_value_t = 1.0, value_parser = parse_share)]
    pub(crate) sample: f64,
    /// Kills this program during these faults and checks that nothing is left behind; `all` selects every one.
    #[arg(long, value_delimiter = ',')]
    pub(crate) killed: Option<Vec<String>>,
    /// Number of control runs without a planted bug for each scenario that detected one.
    #[arg(long, default_value_t = 1)]
    pub(crate) clean: u32,
    /// Writes the detection matrix as a page to this file.
    #[arg(long)]
    pub(crate) write: Option<PathBuf>,
}

fn parse_share(text: &str) -> Result<f64, &'static str> {
    let share = text
        .parse()
        .ok()
        .filter(|share| *share > 0.0 && *share <= 1.0);
    share.ok_or("expected a number above 0 and at most 1")
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RunOptions {
    /// `chronik` or `kafka` for nodes that the run starts. For a deployed cluster, an inventory file; `HOST:PORT` is
    /// enough for a run without faults.
    #[arg(
        long,
        default_value = "chronik",
        default_value_if("context", ArgPredicate::IsPresent, "")
    )]
    pub(crate) target: TargetName,
    /// Attaches to the cluster of this context of chronikctl. The current context is never used by default.
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["secure", "client_config"])]
    pub(crate) context: Option<String>,
    /// Path of `chronik-server`; by default the one next to this program, or on the PATH.
    #[arg(long)]
    pub(crate) server: Option<PathBuf>,
    /// Path of `chronikctl`, for runs with an operator; by default the one next to the server, or next to this program.
    #[arg(long)]
    pub(crate) chronikctl: Option<PathBuf>,
    /// Secures the cluster: TLS on all ports, SCRAM, and a workload that has only the ACLs it needs. A replay of a secured
    /// run is secured too.
    #[arg(long)]
    pub(crate) secure: bool,
    /// Shards of each Chronik node: 1 to 16, or `vary` for another number at each start. A replay keeps it.
    #[arg(long, value_name = "COUNT", value_parser = parse_shards)]
    pub(crate) shards: Option<String>,
    /// Credentials for a deployed cluster: a `client.properties` of Kafka's tools, or a file with librdkafka's properties.
    #[arg(long, value_name = "FILE", conflicts_with = "secure")]
    pub(crate) client_config: Option<PathBuf>,
    /// Directory in which runs are stored.
    #[arg(long, default_value = ".chronik/chaos")]
    pub(crate) out: PathBuf,
    #[arg(long, value_enum, default_value_t = NetChoice::Auto)]
    pub(crate) net: NetChoice,
    /// Injects a bug into the server, to see whether a scenario finds it: `flush-lies` into any server, one of
    /// `chronik-chaos list --mutants` into one that was built with `--features chaos`.
    #[arg(long)]
    pub(crate) mutant: Option<Mutant>,
    /// Resumes an interrupted invocation of the same command at the same commit.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Prints no progress while running.
    #[arg(long, short)]
    pub(crate) quiet: bool,
    /// Copies this program to the brokers' hosts for the time of the run.
    #[arg(long, help_heading = "Deployed clusters")]
    pub(crate) upload: bool,
    #[command(flatten)]
    pub(crate) safety: SafetyOptions,
}

/// The system under test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TargetName {
    Chronik,
    Kafka,
    /// An existing cluster, given by an address or a file.
    Attach(String),
}

impl FromStr for TargetName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "chronik" => Ok(TargetName::Chronik),
            "kafka" => Ok(TargetName::Kafka),
            _ if text.starts_with("attach:") => {
                Err("leave out `attach:`; give an inventory file or HOST:PORT")
            }
            _ => Ok(TargetName::Attach(text.to_owned())),
        }
    }
}

impl fmt::Display for TargetName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TargetName::Chronik => "chronik",
            TargetName::Kafka => "kafka",
            TargetName::Attach(_) => "attached",
        })
    }
}

/// Which faults the fuzzer may inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Profile {
    /// All faults at once; only safety guarantees are checked.
    Safety,
    /// A majority stays healthy, and writes must continue.
    Liveness,
    /// A random subset of all faults for each schedule.
    Swarm,
    /// A careless operator runs `chronikctl` commands, never with a forcing flag, during faults that a cluster should
    /// tolerate.
    Operator,
}

fn parse_shards(text: &str) -> Result<String, &'static str> {
    if text == chronik_local::VARYING_SHARDS || matches!(text.parse::<u8>(), Ok(1..=16)) {
        Ok(text.to_owned())
    } else {
        Err("expected 1 to 16, or `vary`")
    }
}

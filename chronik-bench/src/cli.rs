//! The command line: names, defaults and help; what a combination means is decided in `plan`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::commands::canary::CanaryArguments;
use crate::commands::capture::CaptureArguments;
use crate::commands::clean::{self, CleanArguments};
use crate::context::ResolvedContext;
use crate::omb::OmbArguments;
use crate::pacer::{Arrival, ProfileText};
use crate::safety::Owner;
use crate::units::{self, Rate};
use crate::workload::{KeySpec, SizeSpec};

/// Benchmarks a Kafka-compatible cluster.
///
/// The default subcommand is `run`. A result is valid only if it passes the built-in measurement checks (the
/// audit). Exit codes: 0 pass, 1 regression or missed goal, 2 usage, 3 could not run, 4 inconclusive, 5 data integrity
/// failure, 6 invalid measurement, 130 interrupted.
#[derive(Debug, Parser)]
#[command(version = chronik_cli::VERSION, args_conflicts_with_subcommands = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) action: Option<Action>,
    #[command(flatten)]
    pub(crate) run: RunArguments,
}

const COMPARE_HELP: &str = "\
Example: five runs before and after a change
  chronik-bench -b localhost:9092 --rate 5k --repeat 5 --out before
  chronik-bench -b localhost:9092 --rate 5k --repeat 5 --out after
  chronik-bench compare before after";

const AGENT_HELP: &str = "\
Example: one load from two hosts, with one result
  load1$ chronik-bench agent --listen 10.0.0.1:9500 --token-file token --cert load1.crt --key load1.key
  load2$ chronik-bench agent --listen 10.0.0.2:9500 --token-file token --cert load2.crt --key load2.key
  here$  chronik-bench -b broker:9092 --rate 200k --agents 10.0.0.1:9500,10.0.0.2:9500 \\
           --agent-token-file token --agent-ca ca.crt

A client that has the token can make this host load any cluster as hard as it can.
Credentials are never sent to an agent: for a secured cluster, give each agent its own -c or --client-config.
An agent reads no local files for its clients and writes only below --out.";

/// This process's command line, which holds no secret: see [`crate::secrets::refuse_in_arguments`].
pub(crate) fn argv() -> Vec<String> {
    let words = std::env::args_os();
    words
        .map(|word| word.to_string_lossy().into_owned())
        .collect()
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Run one benchmark and report the result (the default subcommand)
    Run(Box<RunArguments>),
    /// Find the highest rate that meets a goal
    FindMax(Box<FindMaxArguments>),
    /// Run a suite of workloads against its targets in turn, or against the cluster of -b or -c; can be resumed
    Suite(Box<SuiteArguments>),
    /// List and remove the topics and consumer groups that killed runs have left
    #[command(after_help = clean::HELP)]
    Clean(CleanArguments),
    /// Measure the shape of a live workload without storing its content, and write a suite that replays it
    Capture(Box<CaptureArguments>),
    /// Measure availability and end-to-end latency through every node, for Prometheus or as a gate
    Canary(Box<CanaryArguments>),
    /// Manage the baselines that later results are compared with
    Baseline(BaselineArguments),
    /// Compare one set of results with another of the same workload
    #[command(after_help = COMPARE_HELP)]
    Compare(CompareArguments),
    /// Regenerate report.md and report.html of a result, optionally overlaying other results
    Report(ReportArguments),
    /// Read a topic from the beginning and verify every record that this tool wrote to it
    Verify(VerifyArguments),
    /// Measure the limits of the load generator on this machine
    Calibrate(CalibrateArguments),
    /// Check this machine, and with -b or -c a cluster, for conditions that would distort a measurement
    Doctor(DoctorArguments),
    /// Generate load on this host for runs started on other hosts (run --agents)
    #[command(after_help = AGENT_HELP)]
    Agent(AgentArguments),
    /// Print the JSON schema of result.json
    Schema,
    #[command(flatten)]
    Describe(chronik_cli::HelpCommand),
}

/// Arguments of one load: target, workload, rate and duration.
#[derive(Clone, Debug, Args)]
pub(crate) struct RunArguments {
    #[command(flatten)]
    pub(crate) load: LoadArguments,
    #[command(flatten)]
    pub(crate) agents: AgentsArguments,
    #[command(flatten)]
    pub(crate) omb: OmbArguments,
    /// Number of times to run, each with its own result; default 1, or 5 against a baseline or another cluster
    #[arg(long, value_name = "K")]
    pub(crate) repeat: Option<u32>,
    /// A goal for the result, for example 'p99<20ms,errors=0'
    #[arg(long)]
    pub(crate) slo: Option<String>,
    /// Compare the runs (--repeat 5) with this baseline, recorded on this machine
    #[arg(long, value_name = "NAME")]
    pub(crate) baseline: Option<String>,
    /// Directory of all baselines
    #[arg(long, default_value = "bench-baselines", value_name = "DIR")]
    pub(crate) baselines: PathBuf,
    /// Brokers of another cluster to compare this one with, for example the previous build; runs alternate between the
    /// two (--repeat 5 each), because machine performance drifts
    #[arg(long, value_name = "HOST:PORT,..", conflicts_with = "baseline")]
    pub(crate) interleave: Option<String>,
    /// Regression thresholds against a baseline or another cluster: percent decrease in throughput, percent increase in
    /// a latency percentile
    #[arg(long, default_value = "throughput=-10,p99=+20")]
    pub(crate) fail_on: String,
    /// Number of reruns that must each confirm a suspected regression before it counts; 0 leaves it inconclusive
    #[arg(long, default_value_t = 1)]
    pub(crate) reruns: u32,
    #[command(flatten)]
    pub(crate) output: OutputArguments,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ContextArguments {
    /// A context of chronikctl, for its addresses, credentials and protection; the current one is never used by default
    #[arg(
        id = "context",
        short = 'c',
        long = "context",
        value_name = "NAME",
        conflicts_with = "client_config"
    )]
    pub(crate) name: Option<String>,
    /// Log in with OAUTHBEARER, over TLS by default: file:PATH, env:NAME or command:LINE, which is read again before the
    /// token expires
    #[arg(long, value_name = "SOURCE", conflicts_with = "context")]
    pub(crate) token_from: Option<String>,
    /// Filled in by [`crate::context::resolve`].
    #[arg(skip)]
    pub(crate) resolved: ResolvedContext,
}

/// A cluster, and how to log in to it.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterArguments {
    /// Bootstrap brokers, as HOST:PORT,..
    #[arg(short, long, conflicts_with = "context")]
    pub(crate) bootstrap_servers: Option<String>,
    #[command(flatten)]
    pub(crate) context: ContextArguments,
    /// A librdkafka property. Secrets belong in --client-config
    #[arg(short = 'X', value_name = "KEY=VALUE")]
    pub(crate) properties: Vec<String>,
    /// A file with lines of `key=value` for librdkafka, such as its TLS and SASL settings
    #[arg(long, value_name = "FILE")]
    pub(crate) client_config: Option<PathBuf>,
}

/// What the user allows a load to do to its cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct SafetyArguments {
    /// The context's name, to load a protected context in scripts; implies --yes
    #[arg(long, value_name = "CONTEXT", requires = "context")]
    pub(crate) confirm: Option<String>,
    /// Do not ask before a large load (over 1 GiB or 100 partitions, or without a rate limit) on a cluster that is not on loopback
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Keep the temporary topics at the end; `clean --kept` deletes them
    #[arg(long)]
    pub(crate) keep: bool,
    /// Stop when a broker has less than this share of its disk free; 0 turns the check off
    #[arg(long, value_name = "PERCENT", default_value_t = 15, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) min_free_disk: u8,
}

/// The target cluster and the load to apply.
#[derive(Clone, Debug, Args)]
pub(crate) struct LoadArguments {
    /// Bootstrap brokers, as HOST:PORT,..; one must respond within 5 seconds (-X socket.connection.setup.timeout.ms)
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        conflicts_with = "context"
    )]
    pub(crate) bootstrap_servers: String,
    #[command(flatten)]
    pub(crate) context: ContextArguments,
    #[command(flatten)]
    pub(crate) safety: SafetyArguments,
    /// A topic that is created if it is missing, and kept; by default a temporary one that is deleted at the end. With
    /// --topics N a number is appended
    #[arg(short, long)]
    pub(crate) topic: Option<String>,
    /// Names the temporary topics and the consumer groups.
    #[arg(skip = Owner::random())]
    pub(crate) owner: Owner,
    /// Distinguishes the temporary topics of a suite's workloads.
    #[arg(skip)]
    pub(crate) topic_number: Option<usize>,
    #[arg(long, value_enum, default_value_t = Mode::Produce)]
    pub(crate) mode: Mode,
    /// Open loop at this rate (100k or 50MB per second); without it a closed loop of --concurrency
    #[arg(long, conflicts_with = "rate_profile")]
    pub(crate) rate: Option<Rate>,
    /// Open loop with a changing rate: step:10k@30s,20k@30s, ramp:10k..100k@60s or burst:10k@9s,100k@1s
    #[arg(long)]
    pub(crate) rate_profile: Option<ProfileText>,
    /// Distribution of send times at the given rate
    #[arg(long, value_enum, default_value_t = Arrival::Uniform)]
    pub(crate) arrival: Arrival,
    /// Total outstanding messages in the closed loop; number of workers in modes round-trip, connect and metadata
    #[arg(long, default_value_t = 64)]
    pub(crate) concurrency: u32,
    /// Maximum total outstanding messages in an open loop; beyond it sends are delayed
    #[arg(long, value_parser = units::count, default_value = "500k")]
    pub(crate) max_outstanding: u64,
    /// Number of producer instances; auto is one per two cores, at most four
    #[arg(long, default_value = "auto")]
    pub(crate) producers: String,
    /// Each producer writes to one topic instead of all; --producers must be a multiple of --topics
    #[arg(long)]
    pub(crate) topic_per_producer: bool,
    /// Number of consumers per consumer group
    #[arg(long, default_value_t = 1)]
    pub(crate) consumers: u32,
    /// Number of consumer groups that each read all records (fanout), or that are continuously joined and left (connect)
    #[arg(long)]
    pub(crate) groups: Option<u32>,
    /// Maximum messages per second that consumers read in mode mixed
    #[arg(long)]
    pub(crate) consume_rate: Option<Rate>,
    /// Bytes that mode backlog writes before it reads
    #[arg(long, value_parser = units::count, default_value = "1G")]
    pub(crate) backlog: u64,
    /// Number of topics
    #[arg(long, default_value_t = 1)]
    pub(crate) topics: u32,
    /// Number of partitions if the topic has to be created
    #[arg(long, default_value_t = 6)]
    pub(crate) partitions: u32,
    /// Replication factor if the topic has to be created; default min(3, brokers)
    #[arg(long)]
    pub(crate) replication_factor: Option<u32>,
    /// A config of the topic if it has to be created, for example retention.bytes=1000000000; with --topics,
    /// N:KEY=VALUE is only for the topic with the number N
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) topic_config: Vec<String>,
    /// Fail if the topic does not exist
    #[arg(long, requires = "topic")]
    pub(crate) no_create: bool,
    /// Write to the topic although it exists and its records are not from chronik-bench; NAME repeats --topic
    #[arg(long, value_name = "NAME")]
    pub(crate) write_to_existing: Option<String>,
    /// Payload size: 1024, 100..2k or dist:FILE with lines of `size weight`
    #[arg(long, default_value = "1024")]
    pub(crate) message_size: SizeSpec,
    /// Share of random bytes in a payload: 0 compresses to nothing, 1 not at all
    #[arg(long, default_value_t = 0.5)]
    pub(crate) entropy: f64,
    /// Keys: none, round-robin (none, and the partitions in turn), seq, random:N, zipf:S,N, hot:P, or file:PATH, whose lines each producer uses in order
    #[arg(long, default_value = "none")]
    pub(crate) key: KeySpec,
    /// Send the records of this file in a loop, with their keys and headers; `chronikctl consume -o jsonl` writes one
    #[arg(long, value_name = "FILE", conflicts_with_all = ["message_size", "entropy", "key"])]
    pub(crate) payloads: Option<PathBuf>,
    /// Filled in by [`crate::omb::expand`].
    #[arg(skip)]
    pub(crate) omb_differences: Vec<String>,
    #[arg(long, default_value = "all")]
    pub(crate) acks: String,
    #[arg(long, default_value = "none")]
    pub(crate) compression: String,
    /// Maximum time a batch waits before it is sent; default 0 in the closed loop and 5 in the open loop
    #[arg(long)]
    pub(crate) linger_ms: Option<f64>,
    #[arg(long, value_parser = units::count, default_value = "1000000")]
    pub(crate) batch_size: u64,
    /// Use idempotent producers, so that retries cannot duplicate or reorder records
    #[arg(long)]
    pub(crate) idempotent: bool,
    /// Use transactions, each of this many messages
    #[arg(long, value_name = "MESSAGES", num_args = 0..=1, default_missing_value = "1000")]
    pub(crate) transactional: Option<u64>,
    /// A librdkafka property; overrides all other settings. Secrets belong in --client-config
    #[arg(short = 'X', value_name = "KEY=VALUE")]
    pub(crate) properties: Vec<String>,
    /// A file with lines of `key=value` for librdkafka, such as its TLS and SASL settings
    #[arg(long, value_name = "FILE")]
    pub(crate) client_config: Option<PathBuf>,
    /// Warm-up before measuring: a duration, or auto to wait for a steady rate (at most 2 minutes); default 5s, none in
    /// mode consume
    #[arg(long)]
    pub(crate) warmup: Option<String>,
    /// Length of the measurement window
    #[arg(long, value_parser = units::duration, default_value = "60s",
        default_value_if("messages", ArgPredicate::IsPresent, "365d"))]
    pub(crate) duration: Duration,
    /// End the window after this many messages instead; in mode consume also after --duration, if that is given
    #[arg(long, value_parser = units::count)]
    pub(crate) messages: Option<u64>,
    /// End the window as soon as its mean rate is known to within 2 percent, after --duration at the latest
    #[arg(long)]
    pub(crate) until_steady: bool,
    /// How long to wait for outstanding messages after the window
    #[arg(long, value_parser = units::duration, default_value = "10s")]
    pub(crate) drain: Duration,
    /// Record verification: `counts` compares with broker offsets, `full` reads every record back
    #[arg(long, value_enum, default_value_t = Verify::Counts)]
    pub(crate) verify: Verify,
    /// Broker metrics endpoints to scrape, as http://HOST:PORT/PATH,..; https uses the credentials of --client-config
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    pub(crate) brokers_metrics: Vec<String>,
    /// Local broker processes to sample, as pid:N,..; auto finds the processes listening on the bootstrap ports
    #[arg(long, value_delimiter = ',', default_value = "auto")]
    pub(crate) host_sample: Vec<String>,
    /// Never busy-wait before a send; the default on machines with up to four cores
    #[arg(long)]
    pub(crate) no_spin: bool,
    /// Random seed for sizes, keys, payloads and arrivals
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
}

/// Where results are written and how progress is shown.
#[derive(Clone, Debug, Args)]
pub(crate) struct OutputArguments {
    /// Name of the run
    #[arg(long, default_value = "run")]
    pub(crate) name: String,
    /// Directory for results
    #[arg(long, default_value = "bench-results", value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Print result.json to standard output (-) or write it to this file as well
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Also write the per-second statistics to intervals.csv
    #[arg(long)]
    pub(crate) csv: bool,
    /// Progress display while the load runs; auto is a bar on a terminal and lines elsewhere
    #[arg(long, value_enum, default_value_t = ProgressStyle::Auto)]
    pub(crate) progress: ProgressStyle,
    /// Show a full-screen live view; same as --progress tui
    #[arg(long, conflicts_with = "progress")]
    pub(crate) tui: bool,
}

impl OutputArguments {
    pub(crate) fn progress(&self) -> ProgressStyle {
        if self.tui {
            ProgressStyle::Tui
        } else {
            self.progress
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ProgressStyle {
    Auto,
    Bar,
    Lines,
    Json,
    Tui,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// Producers only
    Produce,
    /// Consumers only, from the beginning of the topic
    Consume,
    /// Producers and consumers; latency from the intended send time to receipt
    E2e,
    /// One record in flight per worker, timed from its send until the worker consumes it
    RoundTrip,
    /// Producers, and consumers that read from the beginning of the topic at their own rate
    Mixed,
    /// Producers and several consumer groups that each read all records
    Fanout,
    /// Write a backlog, then drain it with producers off and on
    Backlog,
    /// Connections: open, request API versions, close; and consumer groups: join, leave
    Connect,
    /// Topics: create, look up, delete
    Metadata,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Verify {
    Off,
    Counts,
    Full,
}

#[derive(Debug, Args)]
pub(crate) struct CompareArguments {
    /// Baseline results: folders or result.json files, comma separated; a folder of folders is a set of results
    pub(crate) base: String,
    /// Results of the candidate
    pub(crate) candidate: String,
    /// Regression thresholds: percent decrease in throughput, percent increase in a latency percentile
    #[arg(long, default_value = "throughput=-10,p99=+20")]
    pub(crate) fail_on: String,
    /// Independent reruns of a candidate that looked slow; without them nothing is reported as a regression
    #[arg(long, value_name = "DIR")]
    pub(crate) rerun: Option<String>,
    /// Maximum rate that the base can sustain; latencies are gated only up to 70 % of it
    #[arg(long, value_name = "MSG/S", value_parser = units::count)]
    pub(crate) maximum: Option<u64>,
    /// Compare results of different machines or workloads; the comparison lists what differs
    #[arg(long)]
    pub(crate) force: bool,
    /// Print the comparison as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ReportArguments {
    /// Folder of the result
    pub(crate) dir: PathBuf,
    /// Other results to draw in the same plots
    #[arg(long, value_name = "DIR")]
    pub(crate) overlay: Vec<PathBuf>,
    /// Also write the HTML report to this file; by default it is only written to the result folder
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    pub(crate) html: Option<Option<PathBuf>>,
}

/// The agents of a run, and how to reach them.
#[derive(Clone, Debug, Args)]
pub(crate) struct AgentsArguments {
    /// Hosts running `chronik-bench agent` that generate the load instead of this one, in equal shares; their results
    /// are merged
    #[arg(long = "agents", value_delimiter = ',', value_name = "HOST:PORT")]
    pub(crate) addresses: Vec<String>,
    /// Connect to the agents with TLS, and trust this CA
    #[arg(long, value_name = "FILE", requires = "addresses")]
    pub(crate) agent_ca: Option<PathBuf>,
    /// A file with the token that the agents require
    #[arg(long, value_name = "FILE", requires = "agent_ca")]
    pub(crate) agent_token_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct AgentArguments {
    #[command(flatten)]
    pub(crate) context: ContextArguments,
    /// The context's name, to serve loads on a protected context
    #[arg(long, value_name = "CONTEXT", requires = "context")]
    pub(crate) confirm: Option<String>,
    /// A file with a token that every run must present; needs TLS
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) token_file: Option<PathBuf>,
    /// Serve TLS with this PEM certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(crate) cert: Option<PathBuf>,
    /// The certificate's key
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// Listen beyond loopback without a token and TLS
    #[arg(long)]
    pub(crate) insecure: bool,
    /// A file with lines of `key=value` for librdkafka: this host's TLS and SASL settings for the cluster
    #[arg(long, value_name = "FILE")]
    pub(crate) client_config: Option<PathBuf>,
    /// Address to listen on; the default accepts only local connections, and port 0 picks a free port
    #[arg(long, default_value = "127.0.0.1:9500", value_name = "HOST:PORT")]
    pub(crate) listen: String,
    /// Directory for this host's part of the results
    #[arg(long, default_value = "bench-results", value_name = "DIR")]
    pub(crate) out: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArguments {
    /// Topic to read
    pub(crate) topic: String,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
    /// Maximum time without a record before giving up
    #[arg(long, value_parser = units::duration, default_value = "30s")]
    pub(crate) max_wait: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct FindMaxArguments {
    #[command(flatten)]
    pub(crate) load: LoadArguments,
    #[command(flatten)]
    pub(crate) omb: OmbArguments,
    /// The goal, for example 'p99<25ms,errors=0'
    #[arg(long)]
    pub(crate) slo: String,
    /// Measurement window of each step; a warm-up of a quarter of this length precedes it
    #[arg(long, value_parser = units::duration, default_value = "20s")]
    pub(crate) step: Duration,
    /// First rate to try
    #[arg(long, default_value = "5k")]
    pub(crate) start: Rate,
    #[command(flatten)]
    pub(crate) output: OutputArguments,
}

#[derive(Debug, Args)]
pub(crate) struct SuiteArguments {
    /// A TOML file or one of builtin:scoreboard, sustained, smoke, modes, baseline, single, cluster, builds, topics,
    /// clients, fanout and 10k-partitions
    #[arg(required_unless_present = "resume")]
    pub(crate) suite: Option<String>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
    #[command(flatten)]
    pub(crate) safety: SafetyArguments,
    /// Resume an interrupted or killed suite; completed runs are kept
    #[arg(long, value_name = "DIR", conflicts_with_all = ["suite", "rounds", "scale", "server", "settings", "only"])]
    pub(crate) resume: Option<PathBuf>,
    /// Number of rounds, each of which runs the targets in turn; default: as the suite says, or 3
    #[arg(long)]
    pub(crate) rounds: Option<u32>,
    /// The chronik-server binary for one target, or for all that name none; default: the one next to this program, or on the PATH
    #[arg(long, value_name = "[TARGET=]PATH")]
    pub(crate) server: Vec<String>,
    /// A broker setting for one target, for example candidate:raft.tick=50ms
    #[arg(long = "set", value_name = "TARGET:KEY=VALUE")]
    pub(crate) settings: Vec<String>,
    /// Run only these workloads, and the warm-ups
    #[arg(long, value_delimiter = ',', value_name = "WORKLOAD,..")]
    pub(crate) only: Vec<String>,
    /// Data folder for the brokers; default: a temporary folder under --out
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Scale all measurement windows and message counts by this factor, for a shorter or longer run
    #[arg(long, default_value_t = 1.0)]
    pub(crate) scale: f64,
    /// Replay the workloads that have a rate this many times as fast: the same records at a higher rate in a shorter time
    #[arg(
        long,
        value_name = "FACTOR",
        default_value_t = 1.0,
        conflicts_with = "resume"
    )]
    pub(crate) speed: f64,
    /// Allow the workloads that have this option to write to this existing topic
    #[arg(long, value_name = "NAME")]
    pub(crate) write_to_existing: Vec<String>,
    #[command(flatten)]
    pub(crate) output: OutputArguments,
}

#[derive(Debug, Args)]
pub(crate) struct BaselineArguments {
    /// Directory of all baselines
    #[arg(
        long,
        default_value = "bench-baselines",
        value_name = "DIR",
        global = true
    )]
    pub(crate) baselines: PathBuf,
    #[command(subcommand)]
    pub(crate) action: BaselineAction,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BaselineAction {
    /// Save results as a new baseline
    Save(NewBaseline),
    /// List the baselines of this machine
    List,
    /// Print the results of the current baseline
    Show { name: String },
    /// Replace a baseline; the old one stays in its history
    Promote(NewBaseline),
    /// List all promotions of a baseline
    History { name: String },
    /// Remove a baseline with its history
    Rm { name: String },
}

#[derive(Debug, Args)]
pub(crate) struct NewBaseline {
    pub(crate) name: String,
    /// At least five results: folders, or a folder of them
    #[arg(required = true)]
    pub(crate) results: Vec<PathBuf>,
    /// Maximum rate that the cluster can sustain; latencies are gated only up to 70 % of it
    #[arg(long, value_name = "RATE")]
    pub(crate) maximum: Option<Rate>,
}

#[derive(Debug, Args)]
pub(crate) struct CalibrateArguments {
    /// Number of brokers in the mock cluster
    #[arg(long, default_value_t = 3)]
    pub(crate) mock_brokers: u32,
    #[arg(long, default_value = "1024")]
    pub(crate) message_size: String,
    /// Window of each of the two measurements
    #[arg(long, value_parser = units::duration, default_value = "10s")]
    pub(crate) duration: Duration,
    #[command(flatten)]
    pub(crate) output: OutputArguments,
}

#[derive(Debug, Args)]
pub(crate) struct DoctorArguments {
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn run_is_the_default_subcommand() {
        let line = "chronik-bench --bootstrap-servers localhost:9092 --topic perf-baseline --mode produce \
                    --concurrency 64 --message-size 1024 --duration 60s --acks all";
        let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
        assert!(cli.action.is_none());
        assert_eq!(cli.run.load.concurrency, 64);
        assert_eq!(cli.run.load.duration, Duration::from_secs(60));
    }
}

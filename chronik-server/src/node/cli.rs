//! The command line: a flag for every key, and the commands that only read and print.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use chronik_cli::HelpCommand;
use clap::builder::Styles;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Subcommand, value_parser};

use crate::backup::restore::RestoreRequest;
use crate::config::definition::{Definition, definitions, find, flag_of, listener_path, sections};
use crate::config::layers::Sources;
use crate::config::value::{Kind, Literal};
use crate::config::{Environment, docs, nearest};
use crate::node::recover::{self, RecoverRequest};
use crate::node::wal::{self, WalRequest};

/// What the command line asks for.
#[derive(Clone, Debug)]
pub enum Invocation {
    /// Run the server until it is stopped.
    Serve(Sources),
    /// Validate the configuration.
    Check(Sources),
    /// Ask the running node whether it is alive, or ready.
    Probe { sources: Sources, ready: bool },
    /// Restore a data directory from snapshots.
    Restore(Sources, RestoreRequest),
    /// Plan or apply the recovery from a lost majority.
    Recover(Sources, RecoverRequest),
    /// Inspect or verify a snapshot.
    Snapshot(Sources, PathBuf, SnapshotAction),
    /// Verify or dump the data directory of a stopped node.
    Wal(Sources, WalRequest),
    /// Print a document and exit.
    Print(Document),
    /// Describe this command line.
    Describe(HelpCommand),
    /// Run as the watchdog of a node, with this timeout for its heartbeats.
    Watchdog(Duration),
    /// Keep the node of a pod stopped if this file exists.
    Hold(PathBuf),
}

/// The operation to run on a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotAction {
    Inspect,
    Verify,
}

/// A document generated from the tables of this program.
#[derive(Clone, Debug)]
pub enum Document {
    /// A configuration file with every default.
    DefaultFile,
    /// What one key or section means.
    Explanation(String),
    /// The configuration reference.
    ConfigReference,
    /// The metrics reference.
    MetricsReference,
    /// The comparison with Apache Kafka.
    Compatibility,
}

/// Parses the command line. The error can print itself and carries its exit code.
pub fn parse(
    arguments: impl IntoIterator<Item = OsString>,
    environment: Environment,
) -> Result<Invocation, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let paths = paths_of_flags(&arguments);
    let matches = command(&paths)
        .try_get_matches_from(arguments)
        .map_err(add_hint)?;
    let mut flags = flags_of(&matches, &paths);
    if let Some(("start" | "probe", verb)) = matches.subcommand() {
        flags.extend(flags_of(verb, &paths));
    }
    if matches.get_flag("insecure") {
        flags.push(("security.insecure".to_owned(), "true".to_owned()));
    }

    let sources = Sources {
        file: matches.get_one::<PathBuf>("config").cloned(),
        environment,
        flags,
    };
    match matches.subcommand() {
        None | Some(("start", _)) => Ok(Invocation::Serve(sources)),
        Some(("probe", probe)) => {
            let ready = probe.get_flag("ready");
            Ok(Invocation::Probe { sources, ready })
        }
        Some(("watchdog", watchdog)) => {
            let timeout_ms = watchdog.get_one("timeout-ms").expect("clap requires it");
            Ok(Invocation::Watchdog(Duration::from_millis(*timeout_ms)))
        }
        Some(("hold", hold)) => {
            let marker = hold.get_one::<PathBuf>("marker").expect("clap requires it");
            Ok(Invocation::Hold(marker.clone()))
        }
        Some(("compatibility", _)) => Ok(Invocation::Print(Document::Compatibility)),
        Some(("metrics", _)) => Ok(Invocation::Print(Document::MetricsReference)),
        Some(("restore", restore)) => Ok(Invocation::Restore(sources, restore_request(restore))),
        Some(("recover", verb)) => Ok(Invocation::Recover(sources, recover::request(verb))),
        Some(("snapshot", snapshot)) => {
            let (verb, chosen) = snapshot.subcommand().expect("clap requires a verb");
            let action = match verb {
                "verify" => SnapshotAction::Verify,
                _ => SnapshotAction::Inspect,
            };
            let file = chosen.get_one::<PathBuf>("file");
            let file = file.expect("clap requires the file").clone();
            Ok(Invocation::Snapshot(sources, file, action))
        }
        Some(("wal", verb)) => Ok(Invocation::Wal(sources, wal::request(verb))),
        Some(("config", config)) => match config.subcommand() {
            Some(("check", _)) => Ok(Invocation::Check(sources)),
            Some(("explain", explain)) => explanation(explain).map(Invocation::Print),
            Some(("docs", _)) => Ok(Invocation::Print(Document::ConfigReference)),
            _ => Ok(Invocation::Print(Document::DefaultFile)),
        },
        Some(_) => HelpCommand::from_arg_matches(&matches).map(Invocation::Describe),
    }
}

/// Runs a command that describes this command line. Returns the text to print, or the error.
pub fn describe(help: &HelpCommand) -> Result<String, String> {
    help.run(match help {
        HelpCommand::Reference => command(&[]).long_about(format!("{ABOUT}\n\n{SETTING_FLAGS}")),
        _ => command(&paths_of_flags(&[])),
    })
}

/// Replaces the error for a command or flag that other brokers have with one that names the equivalent.
fn add_hint(error: clap::Error) -> clap::Error {
    let written = error
        .get(ContextKind::InvalidSubcommand)
        .or(error.get(ContextKind::InvalidArg));
    let Some(ContextValue::String(written)) = written else {
        return error;
    };

    let hint = match written.as_str() {
        "raft" => {
            "every node runs Raft: use `chronik-server start` with --node-id and --cluster-peers, or `chronikctl raft` to inspect a running cluster"
        }
        "standalone" => "`chronik-server start` without --cluster-peers runs a single node",
        "--advertised-addr" => {
            "the address that clients connect to is --kafka-advertised HOST:PORT"
        }
        _ => return error,
    };

    clap::Error::raw(
        error.kind(),
        format!("unknown argument `{written}`; {hint}\n"),
    )
}

/// The keys that have a flag: those of the table, and those of the listeners that the arguments name.
fn paths_of_flags(arguments: &[OsString]) -> Vec<String> {
    let mut paths: Vec<String> = definitions().map(|known| known.path.to_owned()).collect();
    let listener_key = |argument: &OsString| {
        let flag = argument.to_str()?.strip_prefix("--")?;
        listener_path(flag.split('=').next()?)
    };
    paths.extend(
        arguments
            .iter()
            .filter_map(listener_key)
            .collect::<BTreeSet<_>>(),
    );
    paths
}

/// The whole command line.
fn command(paths: &[String]) -> Command {
    let flags = || {
        paths
            .iter()
            .filter_map(|path| Some(flag(path, find(path)?)))
    };
    let root = Command::new("chronik-server")
        .version(chronik_cli::VERSION)
        .about(ABOUT)
        .after_help(EXAMPLES)
        .styles(Styles::styled())
        .disable_help_subcommand(true)
        .arg(config_file_argument())
        .arg(insecure_argument())
        .args(flags())
        .subcommand(
            Command::new("start")
                .about("Run the node; the default without a command")
                .args(flags()),
        )
        .subcommand(probe_command().args(flags().map(|flag| flag.hide(true))))
        .subcommand(config_command())
        .subcommand(restore_command())
        .subcommand(recover::command())
        .subcommand(snapshot_command())
        .subcommand(wal::command())
        .subcommand(docs_command("metrics", "Describe the metrics"))
        .subcommand(docs_command("compatibility", "Compare with Apache Kafka"))
        .subcommand(hold_command())
        .subcommand(watchdog_command());
    HelpCommand::augment_subcommands(root)
}

const ABOUT: &str = "A Kafka-compatible log. Without arguments it serves 127.0.0.1:9092 and keeps its data in ./chronik-data.";

/// Stands in the Markdown reference for the flags of the settings.
const SETTING_FLAGS: &str = "Every key of the [configuration](../config.md) is also a flag: `kafka.listen` is \
`--kafka-listen`. These flags go before any command, or after `start` and `probe`.";

const EXAMPLES: &str = "\
Examples:
  chronik-server
      a single node on this machine, with all defaults
  chronik-server --insecure --kafka-listen 0.0.0.0:9092 --kafka-advertised broker-1:9092
      one node that the machines of a trusted network reach as broker-1
  chronik-server --tls-cert node.crt --tls-key node.key --tls-ca ca.crt --security-bootstrap-user-file admin.txt \\
      --kafka-protocol sasl_ssl --kafka-listen 0.0.0.0:9092 --kafka-advertised broker-1:9092
      the same with TLS and passwords
  chronik-server --insecure --listener-containers-listen 0.0.0.0:19092 --listener-containers-advertised chronik:19092
      a second Kafka listener, named containers
  chronik-server config default > chronik.toml && chronik-server --config chronik.toml
      the same from a file
  chronik-server config explain raft.election_ticks
      describe a key, with its flag and environment variable

Precedence, highest first: flag, environment variable, file, default.
Exit codes: 0 clean shutdown, 1 failed while running, 2 wrong usage or configuration, 70 storage failed.";

fn config_file_argument() -> Arg {
    Arg::new("config")
        .long("config")
        .value_name("FILE")
        .help("Configuration file in TOML; no file is read otherwise [env: CHRONIK_CONFIG]")
        .value_parser(clap::value_parser!(PathBuf))
        .global(true)
}

fn insecure_argument() -> Arg {
    Arg::new("insecure")
        .long("insecure")
        .help("Start although other hosts can reach a port without TLS and authentication [env: CHRONIK_SECURITY_INSECURE=true]")
        .action(ArgAction::SetTrue)
        .global(true)
}

fn flag(path: &str, definition: &'static Definition) -> Arg {
    let default = definition.default_shown();
    let flag = Arg::new(path.to_owned())
        .long(flag_of(path))
        .value_name(definition.kind.placeholder)
        .help(format!("{} [default: {default}]", definition.description))
        .help_heading(definition.section)
        // A value is parsed once, by the code that also reads files and variables.
        .allow_hyphen_values(true);

    match definition.kind {
        Kind {
            literal: Literal::List,
            ..
        } => flag.action(ArgAction::Append),
        _ => flag.action(ArgAction::Set),
    }
}

fn probe_command() -> Command {
    let ready = Arg::new("ready")
        .long("ready")
        .help("Ask whether the node is ready (/readyz), not whether it is alive (/healthz)")
        .action(ArgAction::SetTrue);
    let timeout_s = crate::limits::PROBE_TIMEOUT.as_secs();

    Command::new("probe")
        .about("Ask the node on this machine whether it is alive; exits 0 if so, and otherwise 1")
        .after_help(format!(
            "Give it the file, environment and flags of the node: it connects to `admin.listen`, with TLS if that port has it.\n\
             It does not verify the certificate, and waits at most {timeout_s} seconds for a response."
        ))
        .arg(ready)
}

fn config_command() -> Command {
    let key = Arg::new("key")
        .value_name("KEY")
        .required(true)
        .help("A key like raft.election_ticks, or a section like raft");
    Command::new("config")
        .about("Show, explain and check the configuration")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .disable_help_subcommand(true)
        .subcommand(Command::new("default").about("Print a file with every key and its default"))
        .subcommand(
            Command::new("explain")
                .about("Explain a key or a section")
                .arg(key),
        )
        .subcommand(
            Command::new("check")
                .about("Validate the configuration from file, environment and flags, and the certificates that it names"),
        )
        .subcommand(Command::new("docs").about("Print the reference as Markdown"))
}

fn restore_command() -> Command {
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .help(help)
            .action(ArgAction::SetTrue)
    };
    Command::new("restore")
        .about("Restore a data directory from snapshots, to rejoin a cluster or to bootstrap a new one; prints JSON")
        .arg(file_argument().num_args(1..).action(ArgAction::Append))
        .arg(flag(
            "new-cluster",
            "After losing all nodes: bootstrap a new cluster, without records",
        ))
        .arg(flag("dry-run", "Show what would be done without doing it"))
}

fn snapshot_command() -> Command {
    Command::new("snapshot")
        .about("Inspect or verify a snapshot file; prints JSON")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .disable_help_subcommand(true)
        .subcommand(
            Command::new("inspect")
                .about("Show the contents of a snapshot")
                .arg(file_argument()),
        )
        .subcommand(
            Command::new("verify")
                .about("Check the checksums and contents of a snapshot; exits 1 if it is invalid")
                .arg(file_argument()),
        )
}

fn file_argument() -> Arg {
    Arg::new("file")
        .value_name("FILE")
        .help("A snapshot file, or a bucket address: URL/CLUSTERID/HISTORYID/snapshots/NODE/ID.snap, or without the last one or two parts for the newest")
        .required(true)
        .value_parser(clap::value_parser!(PathBuf))
}

fn restore_request(matches: &ArgMatches) -> RestoreRequest {
    let files = matches.get_many::<PathBuf>("file");
    RestoreRequest {
        files: files.expect("clap requires a file").cloned().collect(),
        new_cluster: matches.get_flag("new-cluster"),
        dry_run: matches.get_flag("dry-run"),
    }
}

/// A hidden command that prints a generated page.
fn docs_command(name: &'static str, about: &'static str) -> Command {
    Command::new(name)
        .hide(true)
        .about(about)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .disable_help_subcommand(true)
        .subcommand(Command::new("docs").about("Print the reference as Markdown"))
}

/// A hidden command: the Helm chart runs it before the node.
fn hold_command() -> Command {
    let marker = Arg::new("marker").value_name("FILE").required(true);
    Command::new("hold")
        .hide(true)
        .about("Succeed at once if a file does not exist, and otherwise wait for SIGTERM")
        .arg(marker.value_parser(value_parser!(PathBuf)))
}

/// A hidden command: a node starts its own watchdog.
fn watchdog_command() -> Command {
    let timeout = Arg::new("timeout-ms").long("timeout-ms").required(true);
    Command::new("watchdog")
        .hide(true)
        .about("Monitor a node and close its client connections while it is frozen")
        .arg(timeout.value_parser(value_parser!(u64)))
}

fn flags_of(matches: &ArgMatches, paths: &[String]) -> Vec<(String, String)> {
    paths
        .iter()
        .filter_map(|path| {
            let texts = matches.get_many::<String>(path)?;
            let texts: Vec<&str> = texts.map(String::as_str).collect();
            Some((path.clone(), texts.join(",")))
        })
        .collect()
}

fn explanation(matches: &ArgMatches) -> Result<Document, clap::Error> {
    let written = matches
        .get_one::<String>("key")
        .expect("clap requires the key");
    docs::explain(written)
        .map(Document::Explanation)
        .ok_or_else(|| {
            let sections = sections().map(|section| section.name);
            let known = definitions()
                .map(|definition| definition.path)
                .chain(sections);
            let hint = nearest::did_you_mean(written, known);
            let message = format!("unknown key `{written}`; {hint}\n");
            clap::Error::raw(ErrorKind::InvalidValue, message)
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::IoMode;

    #[test]
    fn the_command_line_has_a_flag_for_every_key() {
        command(&paths_of_flags(&[])).debug_assert();
        let arguments = ["chronik-server", "--wal-io", "direct", "--node-id=7"];
        let invocation = parse(arguments.map(OsString::from), Environment::default());
        let Ok(Invocation::Serve(sources)) = invocation else {
            panic!("the arguments ask to serve");
        };
        let config = sources.load().expect("valid").config;
        assert_eq!((config.wal.io, config.node.id), (IoMode::Direct, 7));
    }

    #[test]
    fn start_is_the_default_command_and_takes_flags_on_both_sides() {
        let parse_line =
            |line: &str| parse(line.split(' ').map(OsString::from), Environment::default());
        let Ok(Invocation::Serve(sources)) =
            parse_line("chronik-server --wal-io direct start --node-id=7")
        else {
            panic!("the arguments ask to serve");
        };

        let config = sources.load().expect("valid").config;
        assert_eq!((config.wal.io, config.node.id), (IoMode::Direct, 7));
        let Ok(Invocation::Serve(sources)) = parse_line("chronik-server start --config a.toml")
        else {
            panic!("the arguments ask to serve");
        };
        assert_eq!(sources.file, Some(PathBuf::from("a.toml")));
    }

    #[test]
    fn a_listener_has_flags_under_its_name_and_insecure_is_a_switch() {
        let line = "chronik-server --listener-in-side-listen=0.0.0.0:1 start --listener-in-side-advertised a:1 --insecure";
        let parsed = parse(line.split(' ').map(OsString::from), Environment::default());
        let Ok(Invocation::Serve(sources)) = parsed else {
            panic!("the arguments ask to serve");
        };

        let loaded = sources.load().expect("valid");
        assert!(loaded.config.security.insecure);
        let listener = &loaded.config.kafka_listeners()[1];
        assert_eq!(&*listener.name, "in_side");
        assert_eq!(listener.advertised_address(1).to_string(), "a:1");
        let mut paths = loaded.settings.iter().map(|setting| setting.path.as_str());
        assert!(paths.any(|path| path == "listener.in_side.protocol"));
    }

    #[test]
    fn an_unknown_flag_or_key_gets_a_suggestion() {
        let reject = |arguments: &[&str]| {
            let arguments = arguments.iter().map(OsString::from);
            let error =
                parse(arguments, Environment::default()).expect_err("the arguments are invalid");
            assert_eq!(error.exit_code(), 2);
            error.to_string()
        };
        assert!(reject(&["chronik-server", "--kafka-lisen", "a:1"]).contains("--kafka-listen"));
        assert!(reject(&["chronik-server", "raft"]).contains("`chronikctl raft`"));
        assert!(reject(&["chronik-server", "standalone"]).contains("runs a single node"));

        let advertised = reject(&["chronik-server", "start", "--advertised-addr=a:1"]);
        assert!(
            advertised.contains("--kafka-advertised HOST:PORT"),
            "{advertised}"
        );

        let unknown_key = reject(&["chronik-server", "config", "explain", "raft.election_tick"]);
        assert!(
            unknown_key.contains("`raft.election_ticks`"),
            "{unknown_key}"
        );
    }
}

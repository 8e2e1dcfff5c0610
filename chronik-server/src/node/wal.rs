//! `chronik-server wal verify | dump | set-aside`, on the data directory of a stopped node. Only the last one changes it.

mod dump;
mod verify;

use std::fmt::{self, Display};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use chronik_core::ids::GroupUid;
use chronik_wal::OpenError;
use clap::{Arg, ArgMatches, Command, value_parser};

use super::resources;
use crate::shard::offline::OfflineLog;
use crate::storage::data_dir::{DataDir, DataDirError, ReadOnlyDir};
use crate::storage::discarded;
use crate::telemetry::logging;

/// What the command line asks for.
#[derive(Clone, Debug)]
pub struct WalRequest {
    /// Overrides `node.data_dir`.
    pub directory: Option<PathBuf>,
    pub verb: Verb,
}

#[derive(Clone, Debug)]
pub enum Verb {
    Verify,
    List,
    /// Print the records of this partition.
    Export(Selection),
    SetAside,
}

#[derive(Clone, Debug)]
pub enum Selection {
    Named(String, usize),
    /// For a partition that the node's catalog does not name.
    Group(GroupUid),
}

impl Display for Selection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Selection::Named(topic, number) => write!(out, "{topic}/{number}"),
            Selection::Group(uid) => write!(out, "unknown:{}", uid.0),
        }
    }
}

/// Why a directory could not be read, or not completely.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct WalError(#[from] Cause);

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{} is not the data directory of a Chronik node: it has no meta.toml", .0.display())]
    NoNode(PathBuf),
    #[error("a node is running on {}; stop it first, or use `chronikctl doctor`", .0.display())]
    Running(PathBuf),
    #[error(
        "this node has no replica of {0}; `chronik-server wal dump` without --partition lists those that it has"
    )]
    NoReplica(Selection),
    #[error(transparent)]
    DataDir(DataDirError),
    #[error("the log cannot be opened")]
    Log(#[from] OpenError),
    #[error("cannot read {}: {reason}", path.display())]
    DiscardedFile { path: PathBuf, reason: String },
    #[error("cannot write the output")]
    Output(#[from] io::Error),
    #[error("the data directory is damaged; see docs/runbooks/damaged-log.md")]
    Damaged,
    #[error(
        "the output may be incomplete, because the data directory is damaged; see docs/damaged-data.md"
    )]
    Incomplete,
}

impl WalError {
    /// Whether the command line named the wrong directory or partition.
    pub fn is_usage(&self) -> bool {
        matches!(
            self.0,
            Cause::NoNode(_) | Cause::Running(_) | Cause::NoReplica(..)
        )
    }
}

const EXAMPLES: &str = "\
Examples:
  chronik-server wal verify /var/lib/chronik
      check every file, and name the partitions and offsets that are damaged
  chronik-server wal dump /var/lib/chronik
      list the partitions and their offsets
  chronik-server wal dump /var/lib/chronik --partition orders/0 > orders-0.jsonl
      export the records; load them with: chronikctl produce orders --from-dump all --file orders-0.jsonl
  chronik-server wal dump /var/lib/chronik/discarded/orders/0-1767225600000.log > orders-0.jsonl
      export the records of a replica that a recovery has discarded; the node may be running
  chronik-server wal set-aside /var/lib/chronik
      give up the data of a node that cannot start; it then joins its cluster empty

Exit codes: 0 no damage found, 1 damaged or failed, 2 a running node, or no such data directory or partition.
See docs/damaged-data.md.";

pub(super) fn command() -> Command {
    let directory = Arg::new("directory")
        .value_name("DIR")
        .help("The data directory [default: `node.data_dir`]")
        .value_parser(value_parser!(PathBuf));
    let partition = Arg::new("partition")
        .long("partition")
        .value_name("TOPIC/NUMBER")
        .help("Print the records of this partition, one JSON object per line")
        .value_parser(parse_partition);
    let verify = Command::new("verify")
        .about("Check the log, its indexes, the checkpoint and the snapshots")
        .arg(directory.clone());
    let set_aside = Command::new("set-aside")
        .about("Move all data to DIR/damaged-<time>, so that the node starts empty")
        .arg(directory.clone());
    let dump = Command::new("dump")
        .about("List the partitions, or export the records of one")
        .args([directory, partition]);

    Command::new("wal")
        .about("Check, export or set aside the data of a stopped node")
        .after_help(EXAMPLES)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .disable_help_subcommand(true)
        .subcommands([verify, dump, set_aside].map(|verb| verb.after_help(EXAMPLES)))
}

fn parse_partition(text: &str) -> Result<Verb, &'static str> {
    let selection = match text.strip_prefix("unknown:") {
        Some(uid) => uid.parse().ok().map(GroupUid).map(Selection::Group),
        None => text.rsplit_once('/').and_then(|(topic, number)| {
            Some(Selection::Named(topic.to_owned(), number.parse().ok()?))
        }),
    };
    let verb = selection.map(Verb::Export);
    verb.ok_or("expected a partition like orders/0, or unknown:1024 for one that has no name")
}

pub(super) fn request(matches: &ArgMatches) -> WalRequest {
    let (verb, chosen) = matches.subcommand().expect("clap requires a verb");
    WalRequest {
        directory: chosen.get_one("directory").cloned(),
        verb: match verb {
            "verify" => Verb::Verify,
            "set-aside" => Verb::SetAside,
            _ => chosen.get_one("partition").cloned().unwrap_or(Verb::List),
        },
    }
}

/// Prints the result to standard output, and progress and warnings to standard error.
pub fn run(path: &Path, verb: &Verb) -> Result<(), WalError> {
    if matches!(verb, Verb::SetAside) {
        return Ok(set_aside(path)?);
    }

    if matches!(verb, Verb::List) && discarded::is_discarded_file(path) {
        return ignore_closed_pipe(dump::export_discarded(path));
    }

    let directory = match ReadOnlyDir::open(path) {
        Ok(directory) => directory.ok_or_else(|| Cause::NoNode(path.to_owned()))?,
        Err(DataDirError::InUse { path, .. }) => return Err(Cause::Running(path).into()),
        Err(error) => return Err(Cause::DataDir(error).into()),
    };
    let identity = &directory.identity;
    note(format_args!(
        "reading {}: node {} of cluster {}",
        path.display(),
        identity.node_id,
        match identity.cluster_id.as_str() {
            "" => "(none yet)",
            id => id,
        }
    ));

    let mut options = chronik_wal::Options::new(path, identity.node_uuid);
    options.open_files = resources::open_log_files();
    let log = OfflineLog::open(&options).map_err(Cause::from)?;
    if log.wal.torn_bytes > 0 {
        note(format_args!(
            "warning: the last frame ({} bytes) is invalid, as after a crash during a write; its entries are left out",
            log.wal.torn_bytes
        ));
    }

    let outcome = match verb {
        Verb::Verify => verify::verify(path, &directory, &log),
        Verb::SetAside => unreachable!("it reads no log"),
        Verb::List => dump::list_replicas(&log),
        Verb::Export(selection) => dump::export_records(&log, selection),
    };
    ignore_closed_pipe(outcome)
}

fn ignore_closed_pipe(outcome: Result<(), Cause>) -> Result<(), WalError> {
    match outcome {
        // The reader has read enough.
        Err(Cause::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        outcome => Ok(outcome?),
    }
}

fn set_aside(path: &Path) -> Result<(), Cause> {
    let kept = DataDir::set_aside(path).map_err(|error| match error {
        DataDirError::InUse { path, .. } => Cause::Running(path),
        DataDirError::NoNode { path } => Cause::NoNode(path),
        error => Cause::DataDir(error),
    })?;
    let line = format!(
        "moved the data to {}; the node will start empty",
        kept.display()
    );
    Ok(writeln!(io::stdout(), "{line}")?)
}

/// Describes the damage that was met while the log was opened.
fn describe_problems(log: &OfflineLog) -> impl Iterator<Item = String> {
    let groups = log.undecodable.iter().map(|group| logging::chain(group));
    log.wal.problems.iter().map(describe_problem).chain(groups)
}

/// Describes damage to a file, for a line that already says that it is damaged.
fn describe_problem(problem: &OpenError) -> String {
    match problem {
        OpenError::Corrupt {
            path,
            position,
            reason,
        } => format!("{} at byte {position}: {reason}", path.display()),
        other => logging::chain(other),
    }
}

fn note(line: impl Display) {
    // Losing a note must not end the command.
    _ = writeln!(io::stderr(), "{line}");
}

//! Completes commands, flags and names from the cluster for a shell.
//!
//! If the cluster does not respond quickly, no names are offered, so that the user is not kept waiting.

use std::time::Duration;

use chronik_admin::client::Timeouts;
use chronik_context::{Access, ContextFile, Interaction, flag_name};
use clap::{Arg, CommandFactory, Parser};
use clap_complete::env::CompleteEnv;
use clap_complete::{ArgValueCandidates, CompletionCandidate};
use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::cli::Cli;
use crate::cluster::{access, admin, groups, placement};
use crate::config::{Environment, Settings};
use crate::exit::Failure;
use crate::session::Session;

/// The kind of object that an argument names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArgKind {
    Topic,
    Partition,
    Group,
    Node,
    Operation,
    Context,
    User,
    Token,
}

/// The environment variable that the script from [`write_script`] sets to request completions.
const VARIABLE: &str = "CHRONIKCTL_COMPLETE";
/// Timeout for fetching completion candidates.
const MAX_WAIT: Duration = Duration::from_millis(800);
/// Flags that select the cluster.
const CLUSTER_FLAGS: [&str; 10] = [
    "-c",
    "--context",
    "--admin",
    "-b",
    "-F",
    "-X",
    "--bootstrap-server",
    "-s",
    "--server",
    "--tls",
];

/// Prints completions and exits if invoked by a shell for completion; returns otherwise.
pub(crate) fn complete_if_requested() {
    CompleteEnv::with_factory(command)
        .var(VARIABLE)
        .completer("chronikctl")
        .complete();
}

/// Writes the registration script that a shell has to run once.
pub(crate) fn write_script(shell: &str, script: &mut Vec<u8>) -> std::io::Result<()> {
    let shells = clap_complete::env::Shells::builtins();
    match shells.completer(shell) {
        Some(known) => {
            known.write_registration(VARIABLE, "chronikctl", "chronikctl", "chronikctl", script)
        }
        None => Ok(()),
    }
}

/// Returns the command tree with completion candidates attached to its arguments.
fn command() -> clap::Command {
    let groups = |sub: clap::Command| {
        let noun = sub.get_name().to_owned();
        let verbs = |verb: clap::Command| {
            let is_new = matches!(noun.as_str(), "topic" | "user") && verb.get_name() == "create";
            if is_new {
                verb
            } else {
                verb.mut_args(|arg| named(&noun, arg))
            }
        };
        sub.mut_args(|arg| named(&noun, arg)).mut_subcommands(verbs)
    };
    let root = Cli::command().mut_args(|arg| named("", arg));
    root.mut_subcommands(groups)
}

fn named(command: &str, arg: Arg) -> Arg {
    match noun(command, arg.get_id().as_str()) {
        Some(noun) => arg.add(ArgValueCandidates::new(move || candidates(noun))),
        None => arg,
    }
}

fn noun(command: &str, arg: &str) -> Option<ArgKind> {
    match (command, arg) {
        (_, "context" | "confirm" | "source_context") | ("context", "name") => {
            Some(ArgKind::Context)
        }
        (_, "topic" | "topics") => Some(ArgKind::Topic),
        ("group" | "explain" | "consume" | "acl", "group" | "groups" | "to_group") => {
            Some(ArgKind::Group)
        }
        ("raft" | "wait" | "events", "group") | ("partition" | "explain", "partition") => {
            Some(ArgKind::Partition)
        }
        ("node" | "explain" | "top" | "rebalance" | "partition", "node") | ("raft", "to_node") => {
            Some(ArgKind::Node)
        }
        ("rebalance" | "wait", "operation") => Some(ArgKind::Operation),
        (_, "principal" | "principals")
        | ("user" | "quota" | "top", "user")
        | ("acl", "allow" | "deny") => Some(ArgKind::User),
        ("token", "token") => Some(ArgKind::Token),
        _ => None,
    }
}

fn candidates(noun: ArgKind) -> Vec<CompletionCandidate> {
    let names = names(noun).unwrap_or_default().into_iter();
    names.map(CompletionCandidate::new).collect()
}

fn names(noun: ArgKind) -> Result<Vec<String>, Failure> {
    let environment = Environment::from_process();
    if noun == ArgKind::Context {
        let known = ContextFile::read(&environment.paths().contexts)?;
        return Ok(known.contexts.into_keys().collect());
    }

    let typed = cluster_flags(std::env::args().skip_while(|word| word != "--"));
    let line = ["chronikctl".to_owned(), "status".to_owned()];
    let cli = Cli::try_parse_from(line.into_iter().chain(typed));
    let cli = cli.map_err(|error| Failure::usage(error.to_string()))?;
    let mut settings = Settings::new(&cli.global, &environment)?;
    settings.timeouts = Timeouts {
        connect: MAX_WAIT,
        call: MAX_WAIT,
    };
    settings.login.load(Interaction::Forbidden(MAX_WAIT))?;

    let session = Session::new(settings);
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::usage(error.to_string()))?;
    let names = runtime.block_on(async { timeout(MAX_WAIT, fetch_names(&session, noun)).await });
    runtime.shutdown_background();
    names.unwrap_or_else(|_| Ok(Vec::new()))
}

/// Extracts the flags that select the cluster from a command line.
fn cluster_flags(words: impl Iterator<Item = String>) -> Vec<String> {
    let mut flags = Vec::new();
    let access_flags = Access::default().fields().map(|(key, _)| flag_name(key));
    let mut words = words.peekable();
    while let Some(word) = words.next() {
        let flag = word.split_once('=').map_or(word.as_str(), |(flag, _)| flag);
        // A command on a line that is still being typed must not run.
        let is_known =
            CLUSTER_FLAGS.contains(&flag) || access_flags.iter().any(|known| known == flag);
        let value = word.split_once('=').map(|(_, value)| value);
        let value = value.or(words.peek().map(String::as_str));
        if !is_known || value.is_some_and(|value| value.starts_with("command:")) {
            continue;
        }
        let has_value = word.contains('=') || word == "--tls";
        flags.push(word);
        if !has_value {
            flags.extend(words.next_if(|value| !value.starts_with('-')));
        }
    }

    flags
}

async fn fetch_names(session: &Session, noun: ArgKind) -> Result<Vec<String>, Failure> {
    match noun {
        ArgKind::Topic => topics(session).await,
        ArgKind::Partition => {
            let mut kafka = session.kafka().await?;
            let metadata = kafka.metadata(None).await?;
            let names = metadata.topics.iter().flat_map(|topic| {
                let name = topic.name.as_ref().map(|name| name.to_string());
                let name = name.unwrap_or_default();
                (0..topic.partitions.len()).map(move |number| format!("{name}/{number}"))
            });
            Ok(["meta".to_owned()].into_iter().chain(names).collect())
        }
        ArgKind::Group => {
            let groups = groups::requests::list(&mut session.kafka().await?)
                .await
                .groups;
            Ok(groups.into_iter().map(|known| known.group).collect())
        }
        ArgKind::Node => {
            let (_, view) = admin::view(session).await?;
            Ok(view
                .nodes
                .iter()
                .map(|row| row.node_id.to_string())
                .collect())
        }
        ArgKind::Operation => {
            let list = placement::operations(session, None).await?;
            let numbers = list.operations.iter().map(|known| known.operation_id);
            Ok(numbers.map(|id| id.to_string()).collect())
        }
        ArgKind::User => {
            let (_, list) = access::users(session).await?;
            Ok(list.users.into_iter().map(|known| known.name).collect())
        }
        ArgKind::Token => {
            let (_, list) = access::tokens(session).await?;
            Ok(list.tokens.into_iter().map(|known| known.name).collect())
        }
        ArgKind::Context => Ok(Vec::new()),
    }
}

async fn topics(session: &Session) -> Result<Vec<String>, Failure> {
    let mut kafka = session.kafka().await?;
    let metadata = kafka.metadata(None).await?;
    let names = metadata
        .topics
        .iter()
        .filter_map(|topic| topic.name.as_ref());
    Ok(names.map(|name| name.to_string()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completion_uses_the_cluster_flags_of_the_partial_line() {
        let typed = |line: &str| cluster_flags(line.split(' ').map(str::to_owned));
        assert_eq!(
            typed("-- chronikctl -c production topic describe or"),
            ["-c", "production"]
        );
        assert_eq!(
            typed("-- chronikctl node drain --admin=a:1 -y"),
            ["--admin=a:1"]
        );
        assert_eq!(
            typed("-- chronikctl --tls topic --sasl-user a --password-from command:rm"),
            ["--tls", "--sasl-user", "a"]
        );
        assert_eq!(typed("-- chronikctl topic list"), Vec::<String>::new());
    }

    #[test]
    fn every_shell_has_a_script() {
        use clap::ValueEnum;
        for shell in clap_complete::Shell::value_variants() {
            let mut script = Vec::new();
            write_script(&shell.to_string(), &mut script).unwrap();
            assert!(
                String::from_utf8(script).unwrap().contains(VARIABLE),
                "{shell}"
            );
        }
    }

    #[test]
    fn arguments_map_to_the_kind_of_name_they_take() {
        assert_eq!(noun("topic", "topics"), Some(ArgKind::Topic));
        assert_eq!(noun("consume", "topic"), Some(ArgKind::Topic));
        assert_eq!(noun("explain", "group"), Some(ArgKind::Group));
        assert_eq!(noun("raft", "group"), Some(ArgKind::Partition));
        assert_eq!(noun("rebalance", "operation"), Some(ArgKind::Operation));
        assert_eq!(noun("acl", "allow"), Some(ArgKind::User));
        assert_eq!(noun("consume", "partition"), None);
        command().debug_assert();
    }
}

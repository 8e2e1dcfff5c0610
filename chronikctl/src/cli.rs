//! The top-level subcommands with their help, and the dispatch to their implementations.

use std::any::TypeId;
use std::ffi::OsString;

use chronik_admin::Code;
use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::args::Global;
use crate::commands::security::{self, acl, can_i, quota, role, token, user, whoami};
use crate::commands::{
    CommandOutput, api, backup, bundle, cert, check, cluster, completions, config, consume,
    context, doctor, events, explain, files, group, health, help_json, journal, leaders, man,
    migrate, node, output_schema, partition, produce, raft, rebalance, snapshot, storage, top,
    topic, txn, upgrade, version, wait,
};
use crate::exit::{Failure, Verdict};
use crate::help;
use crate::output::print;
use crate::session::Session;
use crate::views::status;
use crate::{commands, tui};

/// Inspects and manages Chronik, Apache Kafka and other Kafka-compatible clusters.
///
/// Results go to standard output, everything else to standard error.
#[derive(Debug, Parser)]
#[command(name = "chronikctl", version = chronik_cli::VERSION, after_long_help = EXITS, propagate_version = false)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// The names of the command and its subcommands, such as `topic list`. Only `parse_words` sets it.
    #[arg(skip)]
    pub(crate) path: String,
}

impl Cli {
    /// Parses a command line, whose first word is the program.
    pub(crate) fn parse_words(
        words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<Cli, clap::Error> {
        let mut command = Cli::command();
        let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
        let matches = command
            .try_get_matches_from_mut(&words)
            .map_err(|error| arrange_help(error, &words))?;
        if let Some(message) = find_plus_sign(&command, &matches) {
            return Err(clap::Error::raw(ErrorKind::ValueValidation, message + "\n"));
        }
        let mut cli =
            Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
        cli.path = name_command(&matches);

        // Of a repeated global flag, clap keeps only the values on one side of a subcommand. A lost property might be the
        // one that turns TLS on.
        let options = words.iter().take_while(|word| *word != "--");
        let typed = options
            .filter(|word| word.as_encoded_bytes().starts_with(b"-X"))
            .count();
        let kept = cli.global.access.property_flags.len();
        if kept > 0 && typed > kept {
            let message = "give all -X flags together, either before or after the command\n";
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
        Ok(cli)
    }
}

/// Clap returns help as an error. Arranging the help visits every command, so it is only done once help is wanted.
fn arrange_help(error: clap::Error, words: &[OsString]) -> clap::Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let arranged = help::arrange(Cli::command()).try_get_matches_from(words);
            arranged.err().unwrap_or(error)
        }
        _ => error,
    }
}

fn name_command(mut matches: &ArgMatches) -> String {
    let mut names = Vec::new();
    while let Some((name, below)) = matches.subcommand() {
        names.push(name);
        matches = below;
    }
    names.join(" ")
}

/// Describes the first integer argument that was typed with a plus sign. Clap reads `--replicas +1` as 1, although the
/// user means "one more". Checking the parsed command line covers every such argument, also those added later.
fn find_plus_sign(command: &clap::Command, matches: &ArgMatches) -> Option<String> {
    let integers = [
        TypeId::of::<i16>(),
        TypeId::of::<i32>(),
        TypeId::of::<i64>(),
        TypeId::of::<u8>(),
        TypeId::of::<u16>(),
        TypeId::of::<u32>(),
        TypeId::of::<u64>(),
        TypeId::of::<usize>(),
    ];
    for arg in command.get_arguments() {
        let parsed_type = arg.get_value_parser().type_id();
        if !integers.iter().any(|integer| parsed_type == *integer) {
            continue;
        }

        for value in matches.get_raw(arg.get_id().as_str()).into_iter().flatten() {
            let value = value.to_string_lossy();
            if value.starts_with('+') {
                return Some(format!(
                    "invalid value '{value}' for '{arg}': it cannot be relative; give the number itself"
                ));
            }
        }
    }

    let (name, matches) = matches.subcommand()?;
    find_plus_sign(command.find_subcommand(name)?, matches)
}

const EXITS: &str = "Exit codes:
  0    success; changes are verified
  1    failed, for all items or for some
  2    invalid flag, value or configuration, or not available in this context
  3    cluster unavailable: no connection, timeout, no leader
  4    not confirmed: declined, or no terminal for the prompt
  10   negative result: unhealthy, not verified, wait timed out
  11   blocked by a safety check or by the context's protection
  12   stale: the cluster no longer has the expected state
  13   partial: the backup lacks unavailable partitions
  130  interrupted

Start here:
  chronikctl tui -b HOST:9092              open the dashboard of any Kafka cluster
  chronikctl doctor -F client.properties   find its problems, with the settings of Kafka's tools
  chronikctl cluster up                    start three Chronik nodes on this machine";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Shows nodes, leaders and overall health
    #[command(
        after_help = "Examples:\n  chronikctl status\n  chronikctl status --all\n  chronikctl status -w\n  chronikctl status -o json | jq .data.health.healthy"
    )]
    Status(status::Args),
    /// Finds noisy clients, and hot partitions and keys; -w keeps the table live
    #[command(
        after_help = "Examples:\n  chronikctl top -w\n  chronikctl top --topic orders --sort in    # who produces to this topic\n  chronikctl top partitions\n  chronikctl top keys orders"
    )]
    Top(top::Top),
    /// Checks whether the cluster is healthy; exits 10 if not, and `wait healthy` waits until it is
    #[command(after_help = "Examples:\n  chronikctl health\n  chronikctl health --expect-nodes 3")]
    Health(health::Args),
    /// Checks one metric for a monitoring system: exits 0 ok, 1 warning, 2 critical, 3 unknown
    #[command(
        after_help = "Examples:\n  chronikctl check raft\n  chronikctl check disk --warn 70 --crit 85\n  chronikctl check lag --crit 10s --prometheus\n  chronikctl check clock -o json"
    )]
    Check(check::Args),
    /// Waits for a condition; exits 10 on timeout
    #[command(subcommand)]
    Wait(wait::Wait),
    /// Explains the state of a partition, node or group, or high latency, with evidence
    #[command(subcommand)]
    Explain(explain::Explain),
    /// Inspects and manages Raft groups: one per partition, plus `meta` for the metadata log
    #[command(subcommand)]
    Raft(raft::Raft),
    /// Balances partition leadership
    #[command(subcommand)]
    Leaders(leaders::Leaders),
    /// Lists, describes and reassigns partitions
    #[command(subcommand, alias = "partitions")]
    Partition(partition::Partition),
    /// Plans and runs replica reassignments; a running plan is called an operation
    #[command(subcommand)]
    Rebalance(rebalance::Rebalance),
    /// Streams cluster events as they happen
    #[command(
        after_help = "Examples:\n  chronikctl events\n  chronikctl events --since 10m --only LEADER_CHANGED,LEADER_LOST\n  chronikctl events -o jsonl --for 1m"
    )]
    Events(events::Args),
    /// Lists nodes, takes them out for maintenance, drains and decommissions them
    #[command(subcommand, alias = "nodes")]
    Node(node::Node),
    /// Manages snapshots of node state, and restores nodes from them
    #[command(subcommand, alias = "snapshots")]
    Snapshot(snapshot::Snapshot),
    /// Shows the nodes' logs on disk, and finds and handles damage in them
    #[command(subcommand)]
    Storage(storage::Storage),
    /// Backs up the cluster to its bucket, and shows what is not there yet
    #[command(subcommand)]
    Backup(backup::Backup),
    /// Manages topics, and shows their size and traffic
    #[command(subcommand, alias = "topics")]
    Topic(topic::Topic),
    /// Shows and changes the configuration of topics and nodes
    #[command(subcommand, alias = "configs")]
    Config(config::Config),
    /// Prints topics with their settings, ACLs and quotas as a TOML file
    #[command(
        after_help = "Examples:\n  chronikctl export > kafka.toml\n  chronikctl export 'shop.*' --only topics,acls > shop.toml"
    )]
    Export(files::export::Args),
    /// Shows how the cluster has drifted from an exported file; exits 10 if it has
    #[command(
        after_help = "Examples:\n  chronikctl diff kafka.toml\n  chronikctl diff shop.toml --prune -o json"
    )]
    Diff(files::diff::Args),
    /// Creates and changes topics, ACLs and quotas as a file says
    #[command(long_about = files::apply::LONG_ABOUT, after_help = "Examples:\n  chronikctl apply kafka.toml\n  chronikctl apply shop.toml --prune --dry-run")]
    Apply(files::apply::Args),
    /// Manages consumer groups, and shows their lag
    #[command(subcommand, alias = "groups")]
    Group(group::GroupCommand),
    /// Lists, describes and aborts the transactions of producers
    #[command(subcommand, alias = "transactions")]
    Txn(txn::Txn),
    /// Produces one record per input line
    #[command(
        after_help = "Examples:\n  echo hello | chronikctl produce greetings\n  chronikctl produce orders -k customer-7 -H source=cli --file order.json -v\n  chronikctl produce orders -K : -z zstd --file keys-and-values.txt\n  echo | chronikctl produce customers -k customer-7 --tombstones\n  chronikctl produce orders --value-as registry --registry http://registry:8081 --file orders.jsonl\n  chronikctl produce orders-copy --json --file orders.jsonl"
    )]
    Produce(produce::Args),
    /// Prints or searches the records of a topic, or replays them to another; decodes Avro, Protobuf and JSON Schema, and stops at the end unless -f is given
    #[command(
        after_help = "Examples:\n  chronikctl consume greetings\n  chronikctl consume orders --key customer-7 -o wide\n  chronikctl consume orders --last 10 -f\n  chronikctl consume orders --registry http://registry:8081 --where '.value.total > 100'\n  chronikctl consume orders --value-as 'proto:shop.proto#shop.Order' --key-as long\n  chronikctl consume __consumer_offsets --where '.key.group == \"billing\"' -o wide\n  chronikctl consume orders --from 1h --until 10m --grep 'refund|cancel'\n  chronikctl consume orders --group billing -f\n  chronikctl consume orders --isolation read-committed\n  chronikctl consume orders --format '%p/%o %k=%v\\n'\n  chronikctl consume orders -o jsonl > orders.jsonl    # for produce --json\n  chronikctl consume orders.dlq --grep error=timeout --resend-to orders --dry-run    # a replay\n  chronikctl consume orders.dlq --records 0:17,2:100-199 --resend-to orders\n  chronikctl consume orders --node 3 --stale    # one replica, also without a quorum"
    )]
    Consume(Box<consume::Args>),
    /// Opens a live dashboard: health, throughput, topics, messages and consumer lag
    #[command(
        after_help = "Examples:\n  chronikctl tui\n  chronikctl tui -b prod:9092\n  chronikctl tui --view partitions --read-only\n  chronikctl tui --snapshot --size 120x40\n  chronikctl tui --snapshot --svg --for 1m > incident.svg\n  chronikctl tui --replay night.jsonl --speed 10"
    )]
    Tui(tui::Args),
    /// Restarts all nodes in turn, and starts and stops local clusters
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Shows and finalizes a rolling upgrade
    #[command(subcommand)]
    Upgrade(upgrade::Upgrade),
    /// Checks a Kafka cluster before a migration, and verifies the copy after it
    #[command(subcommand)]
    Migrate(migrate::Migrate),
    /// Creates, lists and reloads TLS certificates
    #[command(subcommand, alias = "certs")]
    Cert(cert::Cert),
    /// Shows how the cluster is secured, and sets the authorization mode
    #[command(subcommand)]
    Security(security::Security),
    /// Manages SCRAM users and their passwords
    #[command(subcommand, alias = "users")]
    User(user::User),
    /// Manages the ACLs that authorize Kafka requests
    #[command(subcommand, alias = "acls")]
    Acl(acl::Acl),
    /// Manages the roles in the admin API: viewer, operator and admin
    #[command(subcommand, alias = "roles")]
    Role(role::Role),
    /// Manages bearer tokens for the admin API
    #[command(subcommand, alias = "tokens")]
    Token(token::Token),
    /// Throttles Kafka clients with quotas; `top` finds the noisy ones
    #[command(subcommand)]
    Quota(quota::Quota),
    /// Shows your principal and your role in the admin API
    #[command(after_help = "Examples:\n  chronikctl whoami\n  chronikctl whoami --sasl-user alice")]
    Whoami,
    /// Checks whether the ACLs allow an operation, and names the deciding one; exits 10 if they do not
    #[command(
        after_help = "Examples:\n  chronikctl can-i write topic:orders\n  chronikctl can-i read group:billing --principal alice --host 10.0.0.7\n  chronikctl can-i alter cluster"
    )]
    CanI(can_i::Args),
    /// Manages contexts: named clusters to connect to
    #[command(subcommand, alias = "contexts")]
    Context(context::Context),
    /// Calls a method of the admin API and prints the raw JSON response
    #[command(
        after_help = "Examples:\n  chronikctl api get raft/status all=true\n  chronikctl api post raft/step-down group=orders/0 --dry-run\n  chronikctl api get /openapi.json"
    )]
    Api(api::Args),
    /// Prints the JSON Schema for one `kind` of JSON output
    #[command(
        after_help = "Examples:\n  chronikctl output-schema\n  chronikctl output-schema RaftStatus"
    )]
    OutputSchema(output_schema::Args),
    /// Lists all commands in machine-readable form
    #[command(after_help = "Examples:\n  chronikctl help-json | jq '.commands[].path'")]
    HelpJson(help_json::Args),
    /// Prints a shell completion script
    #[command(
        after_help = "Examples:\n  source <(chronikctl completions bash)\n  chronikctl completions fish > ~/.config/fish/completions/chronikctl.fish"
    )]
    Completions(completions::Args),
    /// Collects support bundles
    #[command(subcommand)]
    Bundle(bundle::Bundle),
    /// Lists the causes of problems, with their consequences and remedies; exits 10 if it finds any
    #[command(
        after_help = "Examples:\n  chronikctl doctor\n  chronikctl doctor for-support.tar.gz    # from `bundle create`\n  chronikctl doctor --since 1h -o json | jq '.data.findings[].code'\n  chronikctl doctor -o json | jq -r '.data.findings[].next'"
    )]
    Doctor(doctor::Args),
    /// Lists the changes made from this machine, and can undo them
    #[command(
        after_help = "Examples:\n  chronikctl journal --since 1d\n  chronikctl journal -n 100 -o jsonl\n  chronikctl journal undo"
    )]
    Journal(journal::Args),
    /// Writes the man pages
    #[command(after_help = "Examples:\n  chronikctl man ~/.local/share/man/man1")]
    Man(man::Args),
    /// Prints the reference of this command line as Markdown
    #[command(hide = true)]
    Reference,
    /// Shows the version of this program; `upgrade status` shows those of the nodes
    #[command(after_help = "Examples:\n  chronikctl version")]
    Version,
}

/// Runs the parsed command. If it fails because the cluster has lost its quorum, the error says so.
pub(crate) async fn run(session: &Session, command: &Command) -> Result<CommandOutput, Failure> {
    let outcome = Box::pin(dispatch(session, command)).await;
    let outcome = outcome.map_err(|failure| match (failure.error.code, failure.error.hint.as_str()) {
        (Code::PermissionDenied, "") => failure.hint("chronikctl whoami shows your role; an administrator changes it: chronikctl role set --help"),
        _ => failure,
    });

    // The other commands report a lost quorum themselves, or are not about the context's cluster.
    let needs_quorum = match command {
        Command::Cluster(cluster) => matches!(cluster, cluster::Cluster::RollingRestart(_)),
        Command::Cert(_) | Command::CanI(_) => false,
        Command::Doctor(_) | Command::Health(_) | Command::Tui(_) | Command::Context(_) => false,
        _ => true,
    };

    let outcome = if needs_quorum {
        commands::explain_outcome(session, outcome).await
    } else {
        outcome
    };

    let mut output = outcome.map_err(|failure| session.settings.add_cluster_flags(failure))?;
    if let CommandOutput::Report(report) = &mut output {
        report.set_invocation(&session.settings.invocation());
    }
    Ok(output)
}

async fn dispatch(session: &Session, command: &Command) -> Result<CommandOutput, Failure> {
    match command {
        Command::Status(args) => status::run(session, args).await.map(CommandOutput::from),
        Command::Top(args) => top::run(session, args).await.map(CommandOutput::from),
        Command::Health(args) => health::run(session, args).await.map(CommandOutput::from),
        Command::Check(args) => check::run(session, args).await,
        Command::Wait(wait) => wait::run(session, wait).await.map(CommandOutput::from),
        Command::Explain(explain) => explain::run(session, explain)
            .await
            .map(CommandOutput::from),
        Command::Config(config) => config::run(session, config).await.map(CommandOutput::from),
        Command::Raft(raft) => raft::run(session, raft).await.map(CommandOutput::from),
        Command::Node(node) => node::run(session, node).await.map(CommandOutput::from),
        Command::Leaders(leaders) => leaders::run(session, leaders)
            .await
            .map(CommandOutput::from),
        Command::Partition(partition) => {
            let listed = partition::run(session, partition).await;
            listed.map(CommandOutput::from)
        }
        Command::Rebalance(rebalance) => {
            let moved = rebalance::run(session, rebalance).await;
            moved.map(CommandOutput::from)
        }
        Command::Events(args) => events::run(session, args).await.map(CommandOutput::Printed),
        Command::Tui(args) => Box::pin(tui::run(session, args))
            .await
            .map(CommandOutput::Printed),
        Command::Snapshot(snapshot) => snapshot::run(session, snapshot)
            .await
            .map(CommandOutput::from),
        Command::Backup(backup) => backup::run(session, backup).await.map(CommandOutput::from),
        Command::Storage(storage) => storage::run(session, storage)
            .await
            .map(CommandOutput::from),
        Command::Topic(topic) => topic::run(session, topic).await.map(CommandOutput::from),
        Command::Group(group) => group::run(session, group).await.map(CommandOutput::from),
        Command::Txn(txn) => txn::run(session, txn).await.map(CommandOutput::from),
        Command::Produce(args) => produce::run(session, args).await,
        Command::Consume(args) => consume::run(session, args).await,
        Command::Cluster(cluster) => cluster::run(session, cluster).await,
        Command::Upgrade(upgrade) => upgrade::run(session, upgrade)
            .await
            .map(CommandOutput::from),
        Command::Migrate(migrate) => migrate::run(session, migrate)
            .await
            .map(CommandOutput::from),
        Command::Context(context) => context::run(session, context)
            .await
            .map(CommandOutput::from),
        Command::Cert(cert) => cert::run(session, cert).await.map(CommandOutput::from),
        Command::Security(security) => security::run(session, security)
            .await
            .map(CommandOutput::from),
        Command::User(user) => user::run(session, user).await.map(CommandOutput::from),
        Command::Acl(acl) => acl::run(session, acl).await.map(CommandOutput::from),
        Command::Role(role) => role::run(session, role).await.map(CommandOutput::from),
        Command::Token(token) => token::run(session, token).await.map(CommandOutput::from),
        Command::Quota(quota) => quota::run(session, quota).await.map(CommandOutput::from),
        Command::Whoami => whoami::run(session).await.map(CommandOutput::from),
        Command::CanI(args) => can_i::run(session, args).await.map(CommandOutput::from),
        Command::Api(args) => api::run(session, args).await.map(CommandOutput::Printed),
        Command::OutputSchema(args) => output_schema::run(args).map(CommandOutput::Printed),
        Command::HelpJson(_) => Ok(help_json::run(&Cli::command())),
        Command::Completions(args) => Ok(completions::run(args)),
        Command::Doctor(args) => Box::pin(doctor::run(session, args))
            .await
            .map(CommandOutput::from),
        Command::Bundle(bundle) => bundle::run(session, bundle).await.map(CommandOutput::from),
        Command::Journal(args) => journal::run(session, args).await.map(CommandOutput::from),
        Command::Export(args) => files::export::run(session, args)
            .await
            .map(CommandOutput::from),
        Command::Diff(args) => files::diff::run(session, args)
            .await
            .map(CommandOutput::from),
        Command::Apply(args) => Box::pin(files::apply::run(session, args))
            .await
            .map(CommandOutput::from),
        Command::Man(args) => man::run(args, Cli::command()).map(CommandOutput::Printed),
        Command::Reference => {
            // A reader that closes the pipe early is not an error.
            _ = print(&(chronik_cli::render_reference(Cli::command()) + "\n"));
            Ok(CommandOutput::Printed(Verdict::Yes))
        }
        Command::Version => Ok(version::run().into()),
    }
}

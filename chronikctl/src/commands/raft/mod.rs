//! `chronikctl raft`: inspects Raft groups and changes their leaders.

mod change_leader;
mod history;
mod member;
mod snapshot;
mod status;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use change_leader::LeaderChange;
pub(crate) use member::MemberChange;
pub(crate) use status::RaftOutput;

#[derive(Debug, Subcommand)]
pub(crate) enum Raft {
    /// Shows each node's view of the Raft groups; by default only those with a problem
    #[command(
        after_help = "Examples:\n  chronikctl raft status\n  chronikctl raft status meta    # also on Kafka\n  chronikctl raft status orders/3 -w\n  chronikctl raft status --all -o jsonl"
    )]
    Status(status::Args),
    /// Lists leader changes with their reason and the time without a leader
    #[command(
        after_help = "Examples:\n  chronikctl raft history\n  chronikctl raft history orders/3 --since 1h"
    )]
    History(history::Args),
    /// Makes the leader of a Raft group step down in favour of the most up-to-date voter, or transfers its leadership to a given node
    #[command(
        after_help = "Examples:\n  chronikctl raft step-down orders/3 --dry-run\n  chronikctl raft step-down meta --yes\n  chronikctl raft step-down orders/3 --to-node 2"
    )]
    StepDown(change_leader::Args),
    /// Changes the membership of a Raft group
    #[command(subcommand)]
    Member(member::Member),
    /// Snapshots the state of a Raft group on its leader, or on another node
    #[command(
        after_help = "Examples:\n  chronikctl raft snapshot meta --yes\n  chronikctl raft snapshot orders/3 --node 2 --dry-run"
    )]
    Snapshot(snapshot::Args),
}

pub(crate) async fn run(session: &Session, raft: &Raft) -> Result<Report, Failure> {
    match raft {
        Raft::Status(args) => status::run(session, args).await,
        Raft::History(args) => history::run(session, args).await,
        Raft::StepDown(args) => change_leader::run(session, args).await,
        Raft::Member(member) => member::run(session, member).await,
        Raft::Snapshot(args) => snapshot::run(session, args).await,
    }
}

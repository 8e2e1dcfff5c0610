//! `chronikctl partition`: partitions of all topics, and where their replicas are.

mod describe;
mod list;
mod reassign;
mod recover;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use describe::PartitionDescription;
pub(crate) use list::PartitionList;
pub(crate) use recover::PartitionRecovery;

#[derive(Debug, Subcommand)]
pub(crate) enum Partition {
    /// Lists partitions with their leader, replicas and ISR; --only finds those that are unhealthy or being reassigned
    #[command(
        after_help = "Examples:\n  chronikctl partition list --only leaderless\n  chronikctl partition list --only under-replicated --node 3\n  chronikctl partition list --only reassigning -w\n  chronikctl partition list --topic orders -o jsonl"
    )]
    List(list::Args),
    /// Shows one partition's offsets and the state of each replica
    #[command(after_help = "Examples:\n  chronikctl partition describe orders/3")]
    Describe(describe::Args),
    /// Reassigns a partition to these nodes; the first is the preferred leader
    #[command(
        after_help = "Examples:\n  chronikctl partition reassign orders/3 --to-node 2,3,4 --dry-run\n  chronikctl partition reassign orders/3 --to-node 2,3,4 --yes"
    )]
    Reassign(reassign::Args),
    /// Continues partitions that have lost their majority from the best remaining replica; records may be lost
    #[command(
        after_help = "Examples:\n  chronikctl partition recover --all --dry-run\n  chronikctl partition recover orders/3 --accept-data-loss"
    )]
    Recover(recover::Args),
}

pub(crate) async fn run(session: &Session, partition: &Partition) -> Result<Report, Failure> {
    match partition {
        Partition::List(args) => list::run(session, args).await,
        Partition::Describe(args) => describe::run(session, args).await,
        Partition::Reassign(args) => reassign::run(session, args).await,
        Partition::Recover(args) => recover::run(session, args).await,
    }
}

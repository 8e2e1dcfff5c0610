//! `chronikctl bundle`: support bundles for diagnosing a cluster remotely, limited to allowlisted data.

mod create;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use create::BundleSummary;

#[derive(Debug, Subcommand)]
pub(crate) enum Bundle {
    /// Collects the state of the cluster and its nodes into one file, which `chronikctl doctor FILE` examines offline
    #[command(
        after_help = "Examples:\n  chronikctl bundle create\n  chronikctl bundle create --since 1h --save /tmp/for-support.tar.gz"
    )]
    Create(create::Args),
}

pub(crate) async fn run(session: &Session, bundle: &Bundle) -> Result<Report, Failure> {
    match bundle {
        Bundle::Create(args) => create::run(session, args).await,
    }
}

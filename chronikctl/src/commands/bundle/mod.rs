//! `chronikctl bundle`: support bundles for diagnosing a cluster remotely, limited to allowlisted data.

mod analyze;
mod archive;
mod create;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use create::BundleSummary;

#[derive(Debug, Subcommand)]
pub(crate) enum Bundle {
    /// Collects the state of the cluster and its nodes into one file
    #[command(
        after_help = "Examples:\n  chronikctl bundle create\n  chronikctl bundle create --since 1h --to /tmp/for-support.tar.gz"
    )]
    Create(create::Args),
    /// Runs the doctor offline on a bundle; exits 10 if it finds a problem
    #[command(
        after_help = "Examples:\n  chronikctl bundle analyze for-support.tar.gz\n  chronikctl bundle analyze for-support.tar.gz -o json"
    )]
    Analyze(analyze::Args),
}

pub(crate) async fn run(session: &Session, bundle: &Bundle) -> Result<Report, Failure> {
    match bundle {
        Bundle::Create(args) => create::run(session, args).await,
        Bundle::Analyze(args) => analyze::run(args),
    }
}

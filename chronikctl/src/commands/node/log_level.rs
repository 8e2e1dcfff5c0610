//! `chronikctl node log-level`: temporarily changes a node's log level without a restart.

use crate::args::Consent;
use crate::change::log_level::change;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node ID
    node: u64,
    /// A severity, or directives such as info,chronik_server::shard=debug
    level: String,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    change(session, args.node, &args.level, &args.consent).await
}

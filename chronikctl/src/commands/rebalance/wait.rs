//! `chronikctl rebalance wait`: waits for an operation that is already running.

use std::time::Duration;

use super::{WaitOptions, execute};
use crate::args::duration;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operation ID
    operation: u64,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration)]
    within: Duration,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let operation = execute::fetch_operation(session, args.operation).await?;
    let max_wait = WaitOptions {
        within: args.within,
        no_wait: false,
    };
    execute::wait_for_operation(session, operation, &max_wait).await
}

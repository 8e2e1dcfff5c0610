//! `chronikctl rebalance wait`: waits for an operation that is already running.

use std::time::Duration;

use super::{WaitOptions, carry};
use crate::args::duration;
use crate::exit::Failure;
use crate::output::Answer;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operation ID
    operation: u64,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration)]
    within: Duration,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let operation = carry::look(session, args.operation).await?;
    let max_wait = WaitOptions {
        within: args.within,
        no_wait: false,
    };
    carry::finish(session, operation, &max_wait).await
}

//! `chronikctl rebalance apply`: applies exactly the plan in a file, or nothing if the cluster is not the one it was
//! made for.

use std::path::PathBuf;

use super::carry::{self, Order};
use super::{Speed, WaitOptions, file};
use crate::args::Consent;
use crate::exit::Failure;
use crate::output::Answer;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A plan written by `rebalance plan --save` or `-o json`
    file: PathBuf,
    #[command(flatten)]
    speed: Speed,
    #[command(flatten)]
    max_wait: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let action = format!("apply {}", args.file.display());
    let ordered = Order {
        wanted: file::read(session, &args.file)?,
        mark: None,
        throttle: args.speed.limit(),
    };
    carry::out(session, ordered, &action, &args.max_wait, &args.consent).await
}

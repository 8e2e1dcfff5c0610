//! `chronikctl rebalance apply`: applies exactly the plan in a file, or nothing if the cluster is not the one it was
//! made for.

use std::path::PathBuf;

use chronik_admin::Override;

use super::file;
use crate::args::{Consent, override_flags};
use crate::change::mover::Request;
use crate::change::operation::{self, ThrottleArgs, WaitOptions};
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct Args {
    /// A plan written by `rebalance plan --save` or `-o json`
    file: PathBuf,
    #[command(flatten)]
    speed: ThrottleArgs,
    #[command(flatten)]
    max_wait: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let action = format!("apply {}", args.file.display());
    let request = Request {
        wanted: file::read(session, &args.file)?,
        mark: None,
        throttle: args.speed.limit(),
    };
    operation::run(session, request, &action, &args.max_wait, &args.consent).await
}

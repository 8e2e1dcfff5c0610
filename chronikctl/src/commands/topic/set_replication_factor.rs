//! `chronikctl topic set-replication-factor`: adds or removes replicas, as one throttled operation.

use chronik_admin::Override;
use chronik_admin::v1::Limit;

use crate::args::{Consent, override_flags};
use crate::change::mover::Request;
use crate::change::operation::{self, ThrottleArgs, WaitOptions};
use crate::cluster::placement;
use crate::exit::Failure;
use crate::output::{Report, note};
use crate::session::Session;

/// Set if neither the command nor the cluster has a throttle: whole topics are copied, often all from one node.
const DEFAULT_BYTES_PER_SECOND: u64 = 50 << 20;

#[derive(Debug, clap::Args)]
#[command(mut_arg("throttle", |arg| arg.help(
    "Maximum bytes per second that each node sends, or none; by default the cluster's throttle, or else 50MiB/s"
)))]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct Args {
    /// Topic name
    #[arg(required_unless_present = "all")]
    topic: Option<String>,
    /// All topics that have fewer replicas, except internal ones, which grow by themselves on Chronik
    #[arg(long, conflicts_with = "topic")]
    all: bool,
    /// Number of replicas of each partition
    #[arg(short, long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=15))]
    replicas: u32,
    #[command(flatten)]
    speed: ThrottleArgs,
    #[command(flatten)]
    max_wait: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let replicas = args.replicas;
    let wanted = placement::request_plan(
        session,
        placement::replication_request(replicas, args.topic.clone()),
    )
    .await?;
    if replicas < 3 && !placement::is_client_side(session).await? {
        note("warning: under Raft, fewer than 3 replicas tolerate no node failure");
    }

    let mut throttle = args.speed.limit();
    if throttle.is_none() && wanted.copies > 0 {
        let current = placement::operations(session, None)
            .await?
            .throttle_bytes_per_second;
        throttle = if current.is_none() {
            Some(Limit {
                bytes_per_second: Some(DEFAULT_BYTES_PER_SECOND),
            })
        } else {
            None
        };
    }

    if throttle.is_some_and(|limit| limit.bytes_per_second.is_some()) {
        note(
            "the throttle also applies to later operations, until: chronikctl rebalance throttle none",
        );
    }

    let action = match &args.topic {
        Some(topic) => format!("set the replication factor of {topic} to {replicas}"),
        None => format!("raise the replication factor of all topics to {replicas}"),
    };
    let request = Request {
        wanted,
        mark: None,
        throttle,
    };
    operation::run(session, request, &action, &args.max_wait, &args.consent).await
}

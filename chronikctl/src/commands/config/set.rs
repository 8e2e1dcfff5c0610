//! `chronikctl config set`: changes a topic's settings, the cluster's defaults for them, or those of a running node.

use chronik_admin::{Code, Override};

use super::ResourceArgs;
use crate::args::{Consent, override_flags};
use crate::change::configs::{self, Changes, setting};
use crate::change::log_level;
use crate::cluster::configs::Resource;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::AcceptDataLoss]))]
pub(crate) struct Args {
    #[command(flatten)]
    resource: ResourceArgs,
    /// Settings to apply; times and sizes of a topic take units, as in retention.ms=1d
    #[arg(value_name = "NAME=VALUE", value_parser = setting, required_unless_present = "reset")]
    set: Vec<(String, String)>,
    /// Resets a setting to its default; may be repeated
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

/// The only setting of a Chronik node that takes effect immediately; all others are read at startup.
const LOG_LEVEL: &str = "log.level";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let node = match args.resource.of() {
        Resource::Node(node) if session.has_admin().await => node,
        resource => {
            let changes = Changes {
                resource,
                set: &args.set,
                reset: &args.reset,
            };
            return configs::change(session, &changes, &args.consent).await;
        }
    };
    if !args.reset.is_empty() {
        let hint = format!("chronikctl config set --node {node} {LOG_LEVEL}=info");
        return Err(Failure::usage(
            "a Chronik node has no setting that can be reset while it runs",
        )
        .hint(hint));
    }

    match args.set.as_slice() {
        [(name, level)] if name == LOG_LEVEL => {
            log_level::change(session, node, level, &args.consent).await
        }
        several => {
            let others = several.iter().find(|(name, _)| name != LOG_LEVEL);
            let name = others.map_or(LOG_LEVEL, |(name, _)| name);
            let message =
                format!("NEEDS_RESTART: {name} cannot be changed while the node is running");
            let hint = "set it in the node's config file, environment or flags; before the restart, run chronikctl node restart-check";
            Err(Failure::new(Code::Blocked, message).hint(format!("{hint} {node}")))
        }
    }
}

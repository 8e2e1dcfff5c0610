//! `chronikctl topic alter`: changes a topic's settings.

use chronik_admin::Override;

use crate::args::{Consent, override_flags};
use crate::change::configs::{Changes, change, setting};
use crate::cluster::configs::Resource;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::AcceptDataLoss]))]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Sets a setting, such as retention.ms=1d or retention.bytes=10GiB; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting, required_unless_present = "reset")]
    set: Vec<(String, String)>,
    /// Resets a setting to its default; may be repeated
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let changes = Changes {
        resource: Resource::Topic(args.topic.clone()),
        set: &args.set,
        reset: &args.reset,
    };
    change(session, &changes, &args.consent).await
}

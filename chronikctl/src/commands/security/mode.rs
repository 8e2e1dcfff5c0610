//! `chronikctl security mode`: sets the authorization mode of the Kafka listeners.

use chronik_admin::v1::SetModeRequest;

use super::name_of;
use crate::args::Consent;
use crate::change::Target;
use crate::change::access::AccessChange;
use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The new authorization mode
    mode: Mode,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// Allow every request
    Off,
    /// Allow every request, and write to the audit log what the ACLs would deny
    Audit,
    /// Deny what no ACL allows
    Enforce,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let request = SetModeRequest {
        mode: name_of(args.mode),
        ..Default::default()
    };
    let action = format!("set the authorization mode to {}", request.mode);
    let mut change =
        AccessChange::begin_on_admin(session, &action, "chronikctl security status").await?;
    let planned = change.preview(&request).await?;
    change.plan.write(
        Target::AuthorizationMode,
        planned.previous_mode.as_str(),
        planned.mode.as_str(),
    );
    change.plan.change(match args.mode {
        Mode::Off => "every Kafka request is allowed".to_owned(),
        Mode::Audit => "every Kafka request is allowed; the audit log shows those that the ACLs would deny".to_owned(),
        Mode::Enforce => format!(
            "a Kafka request is denied unless it is a super user's or an ACL allows it; the cluster has {}",
            plural(change.status.acls, "ACL")
        ),
    });

    let ports = change.status.nodes.iter().flat_map(|node| &node.ports);
    let anonymous = ports.filter(|port| port.kind == "kafka" && port.mode == "plaintext");
    let anonymous: u64 = anonymous.map(|port| port.plaintext_connections).sum();
    if args.mode == Mode::Enforce && anonymous > 0 {
        change.plan.change(format!(
            "this includes {} of User:ANONYMOUS",
            plural(anonymous, "open connection")
        ));
    }

    change
        .execute(&args.consent, &request, |set, report| {
            report.headlines.push((
                Tone::Strong,
                format!("authorization mode {} -> {}", set.previous_mode, set.mode),
            ));
        })
        .await
}

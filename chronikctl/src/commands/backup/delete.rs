//! `chronikctl backup delete`: permanently deletes a backup of this cluster.

use chronik_admin::client::Client;
use chronik_admin::v1::{BackupDeleteRequest, Expect};

use crate::args::Consent;
use crate::change::{self, Plan, Target};
use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A backup from `backup list`
    #[arg(value_name = "ID")]
    backup: u64,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let backup_id = args.backup;
    let dry_run = move |client: Client| async move {
        let request = BackupDeleteRequest {
            backup_id,
            dry_run: true,
            ..BackupDeleteRequest::default()
        };
        let backup = client.backup();
        client.with_timeout(backup.delete(request)).await
    };
    let (client, planned) = session.query(dry_run).await?;
    session.check_cluster(&planned.cluster_id)?;

    let action = format!("delete backup {backup_id}");
    let mut plan = Plan::new(session, &planned.cluster_id, action);
    plan.status_command = "chronikctl backup list".to_owned();
    plan.record(
        Target::Backup {
            name: backup_id.to_string(),
        },
        true,
        false,
    );
    plan.change("the records that only this backup has are lost for good");
    plan.change(format!(
        "the cluster keeps {}",
        plural(planned.remaining, "other backup")
    ));

    let request = BackupDeleteRequest {
        backup_id,
        expect: Some(Expect {
            cluster_id: Some(planned.cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        request_id: plan.request_id.clone(),
    };
    let act = async {
        // Nodes close old connections, and the operator may have spent a long time reading the plan.
        let client = session.connect(client.address()).await?;
        let backup = client.backup();
        let deleted = client.with_timeout(backup.delete(request)).await?;

        let mut report = Report::of("BackupDeleted", &deleted.cluster_id, &deleted);
        report
            .headlines
            .push((Tone::Good, format!("deleted backup {backup_id}")));
        Ok(report)
    };
    change::execute(session, &args.consent, plan, act).await
}

//! `chronikctl snapshot delete`: permanently deletes a node's snapshot file and its copy in the bucket.

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, SnapshotDeleteRequest, SnapshotDeleted};

use super::name::{self, Name, Stored};
use crate::args::Consent;
use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::change::{self, Plan, Target};
use crate::cluster::snapshots;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone, Warning, bytes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NODE/ID as in `snapshot list`
    #[arg(value_parser = name::parse_stored)]
    snapshot: Name,
    /// Delete only the node's file
    #[arg(long)]
    keep_in_bucket: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let Name::Stored { node, id } = args.snapshot else {
        unreachable!("the argument parser rejects files")
    };

    let stored = if args.keep_in_bucket {
        Stored {
            copy: None,
            unchecked: None,
            ..name::find_on_node(session, node, id).await?
        }
    } else {
        name::find(session, node, id).await?
    };
    let name = stored.name();
    let action = format!("delete snapshot {name}");
    let mut plan = Plan::new(session, &stored.cluster_id, action);
    plan.status_command = "chronikctl snapshot list".to_owned();

    let on_node = SnapshotDeleteRequest {
        node_id: stored.node,
        snapshot_id: id,
        expect: Some(Expect {
            cluster_id: Some(stored.cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        bucket: false,
        request_id: plan.request_id.clone(),
    };

    // The file goes first, so that its node cannot upload it again.
    let mut requests = Vec::new();
    if let Some(file) = &stored.file {
        plan.change(format!("node {} frees {}", stored.node, bytes(file.bytes)));
        requests.push(on_node.clone());
    }
    if let Some(copy) = &stored.copy {
        plan.change(format!("{} is deleted", copy.address));
        requests.push(SnapshotDeleteRequest {
            bucket: true,
            ..on_node
        });
    }
    plan.record(
        Target::Snapshot {
            name: stored.name(),
        },
        true,
        false,
    );
    plan.change("a snapshot that was not downloaded cannot be recovered");

    // A snapshot that is still being created, or a hold on deletions, is reported before the confirmation prompt.
    for request in &requests {
        let dry_run = SnapshotDeleteRequest {
            dry_run: true,
            ..request.clone()
        };
        submit(&stored.client, &dry_run).await?;
    }

    let act = async {
        let mut deleted = SnapshotDeleted {
            node_id: stored.node,
            snapshot_id: id,
            ..SnapshotDeleted::default()
        };
        for request in &requests {
            deleted.freed_bytes += submit(&stored.client, request).await?.freed_bytes;
        }

        let mut report = Report::of("SnapshotDeleted", &stored.cluster_id, &deleted);
        if let Some(cause) = &stored.unchecked {
            report.warnings.push(Warning {
                code: "COPY_MAY_REMAIN".to_owned(),
                message: format!("another copy may remain, so repeat this later: {cause}"),
            });
        }

        let free = bytes(deleted.freed_bytes);
        let headline = if is_gone(session, &stored).await? {
            (Tone::Good, format!("deleted {name}, freed {free}"))
        } else {
            (Tone::Bad, format!("NOT VERIFIED: {name} is still listed"))
        };
        if headline.0 == Tone::Bad {
            report.verdict = Verdict::No;
        }
        report.headlines.push(headline);
        Ok(report)
    };
    change::execute(session, &args.consent, plan, act).await
}

/// Whether the file and the copy that were to be deleted are no longer listed.
async fn is_gone(session: &Session, stored: &Stored) -> Result<bool, Failure> {
    let exists = async || {
        let (client, list) = snapshots::fetch_with_bucket(session, None).await?;
        let now = Stored::select(client, &list, stored.node, stored.id);
        Ok(now.file.is_some() || (stored.copy.is_some() && now.copy.is_some()))
    };
    let exists = poll_until(VERIFY_TIMEOUT, |exists| !exists, exists).await?;
    Ok(!exists)
}

async fn submit(
    client: &Client,
    request: &SnapshotDeleteRequest,
) -> Result<SnapshotDeleted, Failure> {
    let delete = async |to: &Client| {
        to.with_timeout(to.snapshots().delete(request.clone()))
            .await
    };
    Ok(client.send_to_leader(delete).await?)
}

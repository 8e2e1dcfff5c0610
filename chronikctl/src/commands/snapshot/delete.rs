//! `chronikctl snapshot delete`: permanently deletes a snapshot file.

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, SnapshotDeleteRequest, SnapshotDeleted};

use super::list;
use super::name::{self, Name, Stored};
use crate::args::Consent;
use crate::exit::{Failure, Verdict};
use crate::mutate::{self, Plan};
use crate::output::{Report, Tone, bytes};
use crate::session::Session;
use crate::verify::{VERIFY_TIMEOUT, poll_until};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NODE/ID as in `snapshot list`
    #[arg(value_parser = name::parse_stored)]
    snapshot: Name,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let Name::Stored { node, id } = args.snapshot else {
        unreachable!("the argument parser rejects files")
    };

    let stored = name::find(session, node, id).await?;
    let name = stored.name();
    let action = format!("delete snapshot {name}");
    let mut plan = Plan::new(session, &stored.cluster_id, action);
    plan.status_command = "chronikctl snapshot list".to_owned();
    plan.change(format!(
        "node {} frees {}",
        stored.node,
        bytes(stored.file.bytes)
    ));
    plan.change("a snapshot that was not downloaded cannot be recovered");

    let mut request = SnapshotDeleteRequest {
        node_id: stored.node,
        snapshot_id: id,
        expect: Some(Expect {
            cluster_id: Some(stored.cluster_id.clone()),
            term: None,
        }),
        dry_run: true,
        request_id: plan.request_id.clone(),
    };

    // A snapshot that is still being created is rejected before the confirmation prompt.
    submit(&stored.client, &request).await?;
    request.dry_run = false;
    let act = async {
        let deleted = submit(&stored.client, &request).await?;
        let mut report = Report::of("SnapshotDeleted", &stored.cluster_id, &deleted);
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
    mutate::execute(session, &args.consent, plan, act).await
}

/// Whether the snapshot's node, the only one that knows of it, no longer lists it.
async fn is_gone(session: &Session, stored: &Stored) -> Result<bool, Failure> {
    let exists = async || {
        let (_, list) = list::fetch(session, Some(stored.node)).await?;
        let mut files = list.nodes.iter().flat_map(|node| &node.snapshots);
        Ok(files.any(|file| file.snapshot_id == stored.file.snapshot_id))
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

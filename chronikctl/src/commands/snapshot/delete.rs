//! `chronikctl snapshot delete`: permanently deletes a snapshot file.

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, SnapshotDeleteRequest, SnapshotDeleted};

use super::list;
use super::name::{self, Kept, Name};
use crate::args::Consent;
use crate::exit::{Failure, Verdict};
use crate::mutate::{self, Plan};
use crate::output::{Answer, Tone, bytes};
use crate::session::Session;
use crate::verify::{WITHIN, look_until};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NODE/ID as in `snapshot list`
    #[arg(value_parser = name::parse_kept)]
    snapshot: Name,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let Name::Kept { node, id } = args.snapshot else {
        unreachable!("the argument parser rejects files")
    };
    let kept = name::find(session, node, id).await?;
    let name = kept.name();
    let action = format!("delete snapshot {name}");
    let mut plan = Plan::new(session, &kept.cluster_id, action);
    plan.look_with = "chronikctl snapshot list".to_owned();
    plan.change(format!(
        "node {} frees {}",
        kept.node,
        bytes(kept.file.bytes)
    ));
    plan.change("a snapshot that was not downloaded cannot be recovered");
    let mut request = SnapshotDeleteRequest {
        node_id: kept.node,
        snapshot_id: id,
        expect: Some(Expect {
            cluster_id: Some(kept.cluster_id.clone()),
            term: None,
        }),
        dry_run: true,
        request_id: plan.request_id.clone(),
    };
    // A snapshot that is still being created is rejected before the confirmation prompt.
    order(&kept.client, &request).await?;
    request.dry_run = false;
    let act = async {
        let deleted = order(&kept.client, &request).await?;
        let mut answer = Answer::of("SnapshotDeleted", &kept.cluster_id, &deleted);
        let free = bytes(deleted.freed_bytes);
        let told = match is_gone(session, &kept).await? {
            true => (Tone::Good, format!("deleted {name}, freed {free}")),
            false => (Tone::Bad, format!("NOT VERIFIED: {name} is still listed")),
        };
        if told.0 == Tone::Bad {
            answer.verdict = Verdict::No;
        }
        answer.headlines.push(told);
        Ok(answer)
    };
    mutate::carry_out(session, &args.consent, plan, act).await
}

/// Whether the snapshot's node, the only one that knows of it, no longer lists it.
async fn is_gone(session: &Session, kept: &Kept) -> Result<bool, Failure> {
    let is_there = async || {
        let (_, list) = list::ask(session, Some(kept.node)).await?;
        let mut files = list.nodes.iter().flat_map(|node| &node.snapshots);
        Ok(files.any(|file| file.snapshot_id == kept.file.snapshot_id))
    };
    let is_there = look_until(WITHIN, |is_there| !is_there, is_there).await?;
    Ok(!is_there)
}

async fn order(
    client: &Client,
    request: &SnapshotDeleteRequest,
) -> Result<SnapshotDeleted, Failure> {
    let delete = async |to: &Client| to.bounded(to.snapshots().delete(request.clone())).await;
    Ok(client.order(delete).await?)
}

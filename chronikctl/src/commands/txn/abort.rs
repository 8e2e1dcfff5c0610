//! `chronikctl txn abort`: has the coordinator abort an open transaction, and waits for its markers.

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, Transaction, TransactionAbortRequest};

use super::describe;
use crate::args::Consent;
use crate::change::items::{Item, items};
use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::change::{self, Plan};
use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::{Report, duration_ms, escape, operand, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The transactional id
    id: String,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (client, status) = admin::raft_status(session, "meta", true).await?;
    let cluster_id = &status.cluster_id;
    session.check_cluster(cluster_id)?;
    let mut request = TransactionAbortRequest {
        transactional_id: args.id.clone(),
        expect: Some(Expect {
            cluster_id: Some(cluster_id.clone()),
            term: None,
        }),
        dry_run: true,
        ..TransactionAbortRequest::default()
    };
    let planned = send(&client, request.clone()).await?;
    let id = escape(&args.id, &[]);
    let mut plan = Plan::new(
        session,
        cluster_id,
        format!("abort the transaction of {id}"),
    );
    plan.status_command = format!("chronikctl txn describe {}", operand(&id));
    plan.change(format!(
        "discard what it has written to {} in the last {}",
        plural(planned.partitions.len() as u64, "partition"),
        duration_ms(planned.age_ms.unwrap_or_default())
    ));
    plan.change(format!(
        "fence producer {}: its commit fails, and it must start again",
        planned.producer_id
    ));
    request.dry_run = false;
    request.started_at_ms = planned.started_at_ms;
    request.request_id.clone_from(&plan.request_id);

    let act = async {
        send(&client, request).await?;
        let has_finished = |now: &Transaction| now.started_at_ms != planned.started_at_ms;
        let fetch = async || describe::fetch(&client, &args.id).await;
        let last = poll_until(VERIFY_TIMEOUT, has_finished, fetch).await?;
        let mismatch = if has_finished(&last) {
            None
        } else {
            Some("it is aborted, but a partition lacks its marker".to_owned())
        };
        Ok(items(
            cluster_id,
            "id",
            "aborted",
            vec![Item::accepted(&args.id, mismatch)],
        ))
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn send(client: &Client, request: TransactionAbortRequest) -> Result<Transaction, Failure> {
    let aborted = client
        .with_timeout(client.transactions().abort(request))
        .await?;
    Ok(aborted.transaction.unwrap_or_default())
}

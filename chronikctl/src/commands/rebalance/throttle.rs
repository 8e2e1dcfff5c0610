//! `chronikctl rebalance throttle`: sets the replication rate limit for reassignments.

use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, Limit, Throttle, ThrottleRequest};

use super::{known, status};
use crate::args::{Consent, Rate, rate};
use crate::exit::Failure;
use crate::mutate::{self, Plan};
use crate::output::{Answer, Tone, bytes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum bytes per second that each node sends, such as 50MiB/s; or none
    #[arg(value_parser = rate)]
    rate: Rate,
    #[command(flatten)]
    consent: Consent,
}

impl Args {
    /// Arguments for the dashboard.
    pub(super) fn new(rate: Rate, consent: Consent) -> Args {
        Args { rate, consent }
    }
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let (client, list) = status::fetch(session, None).await?;
    let (present, wanted) = (list.throttle_bytes_per_second, args.rate.0);
    let action = format!("set the reassignment throttle to {}", in_words(wanted));
    let mut plan = Plan::new(session, &list.cluster_id, action);
    plan.look_with = "chronikctl rebalance status".to_owned();
    plan.change(format!("{} -> {}", in_words(present), in_words(wanted)));
    plan.change("it applies to all reassignments until it is changed again");
    let request = |dry_run: bool| ThrottleRequest {
        bytes_per_second: wanted,
        expect: Some(Expect {
            cluster_id: Some(list.cluster_id.clone()),
            term: None,
        }),
        dry_run,
        request_id: plan.request_id.clone(),
        expected: Some(Limit {
            bytes_per_second: present,
        }),
    };
    // An invalid request is rejected before the confirmation prompt.
    set(&client, request(true)).await?;
    let act = async {
        let set = set(&client, request(false)).await?;
        let mut answer = Answer::of("Throttle", &list.cluster_id, &set);
        let line = format!("reassignment throttle: {}", in_words(set.bytes_per_second));
        answer.headlines.push((Tone::Strong, line));
        known::everywhere(session, set.catalog_version, answer).await
    };
    let consent = &args.consent;
    mutate::carry_out(session, consent, plan.clone(), act).await
}

async fn set(client: &Client, request: ThrottleRequest) -> Result<Throttle, Failure> {
    let throttle = async |to: &Client| to.bounded(to.placement().throttle(request.clone())).await;
    Ok(client.order(throttle).await?)
}

/// Formats a limit for display.
pub(crate) fn in_words(limit: Option<u64>) -> String {
    match limit {
        Some(rate) => format!("{}/s from each node", bytes(rate)),
        None => "no limit".to_owned(),
    }
}

//! `chronikctl rebalance cancel`: cancels unfinished reassignments, leaving those partitions where they were.

use chronik_admin::client::Client;

use super::plan::listed;
use super::{GoBack, carry, order_about};
use crate::commands::node;
use crate::exit::Failure;
use crate::mutate::{self, Plan};
use crate::output::Answer;
use crate::session::Session;

pub(super) async fn run(session: &Session, args: &GoBack) -> Result<Answer, Failure> {
    let (client, view) = node::view(session).await?;
    let present = carry::look(session, args.operation).await?;
    let action = format!("cancel operation {}", args.operation);
    let mut plan = Plan::new(session, &view.cluster_id, action);
    plan.look_with = "chronikctl rebalance status".to_owned();
    carry::check_under_way(&mut plan, &present);
    plan.change(format!(
        "{} partitions that are already reassigned keep their new replicas",
        present.done
    ));
    for one in &present.reassignments {
        plan.change(format!("{}: back to {}", one.group, listed(&one.from)));
    }
    let request = order_about(args.operation, &plan);
    let act = async {
        let cancel = async |to: &Client| to.bounded(to.placement().cancel(request.clone())).await;
        let back = client.order(cancel).await?;
        carry::finish(session, back, &args.max_wait).await
    };
    mutate::carry_out(session, &args.consent, plan, act).await
}

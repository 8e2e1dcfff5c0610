//! Keeps each partition's observers and election order in line with its topic's zone configs.
//!
//! The task runs on every node and acts only on the metadata leader, and only after a change of the catalog or of the
//! reachable nodes, or when an unreachable observer has to be removed.

use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::plan::zones::{self, Absences};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info};

use crate::admin::errors::PROPOSE_TIMEOUT;
use crate::broker::{Broker, ProposeError, View};

/// Minimum time between two passes, each of which reads all partitions if the cluster uses zone configs.
const PASS_DELAY: Duration = Duration::from_millis(250);

/// What a pass depends on: the catalog version and the unreachable nodes.
type Inputs = (u64, Vec<NodeId>);

/// Returns when the shard has stopped.
pub(super) async fn follow_zone_configs(broker: Broker) {
    let mut views = broker.view_changes();
    let mut leaders = broker.leader_changes();
    let mut planned: Option<Inputs> = None;
    let mut due: Option<Instant> = None;
    loop {
        leaders.mark_unchanged();
        let view = views.borrow_and_update().clone();
        let inputs = (
            view.catalog.version,
            Vec::from_iter(view.unreachable.keys().copied()),
        );
        let is_leader = view.leader(GroupUid::META).node == Some(broker.settings().node);
        if !is_leader || !view.is_caught_up {
            (planned, due) = (None, None);
        } else if planned.as_ref() != Some(&inputs) || due.is_some_and(|at| at <= Instant::now()) {
            planned = Some(inputs);
            due = run_pass(&broker, &view).await.unwrap_or_else(|error| {
                debug!(%error, "observers or preferred leaders were not changed; they will be planned again");
                Some(Instant::now())
            });
        }

        drop(view);
        sleep(PASS_DELAY).await;
        let changed = tokio::select! {
            changed = views.changed() => changed,
            changed = leaders.changed() => changed,
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Returns when the next pass is due if nothing changes.
async fn run_pass(broker: &Broker, view: &View) -> Result<Option<Instant>, ProposeError> {
    let unreachable = view.unreachable.iter();
    let absences: Absences = unreachable
        .map(|(node, since)| (*node, since.elapsed().as_millis() as u64))
        .collect();
    let plan = zones::plan(&view.catalog, &absences);
    let due = plan
        .expires_in_ms
        .and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms)));

    for (topic, changes) in plan.changes {
        let partitions = changes.len();
        let reassignments = broker.reassignments();
        reassignments
            .set_zoning(topic, changes, PROPOSE_TIMEOUT)
            .await?;
        let topic = view.catalog.topic_by_id(topic).map(|topic| &*topic.name);
        info!(
            topic,
            partitions, "changed observers or preferred leaders to follow the zone configs"
        );
    }

    Ok(due)
}

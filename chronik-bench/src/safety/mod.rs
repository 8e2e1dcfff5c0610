//! Keeps a load from damaging its cluster.
//!
//! Every load passes [`prepare_load`] before it writes, which asks for consent, starts to watch the disks and creates
//! the topics. However the command ends, `main` then calls [`clean_up`].

mod broker;
mod consent;
mod demand;
mod footprint;
mod guard;
mod owner;
mod periodic;
pub(crate) mod removal;
mod topic_guard;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) use broker::{Broker, User};
pub(crate) use consent::ask_user;
pub(crate) use demand::Demand;
use footprint::Footprint;
pub(crate) use owner::Owner;

use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::output;
use crate::plan::Plan;
use crate::signals::Signals;
use crate::topic::{Cluster, TopicLayout};

/// What this process has created, by bootstrap address. It is global so that no command can forget to clean up.
static FOOTPRINTS: Mutex<BTreeMap<String, Footprint>> = Mutex::new(BTreeMap::new());

/// Checks that a load may run, and returns its topics, created where they are missing.
pub(crate) fn prepare_load(
    plan: &Plan,
    cluster: &Cluster,
    signals: &Signals,
) -> Result<Vec<TopicLayout>, BenchError> {
    if plan.is_prepared {
        broker::require_cluster(
            &plan.bootstrap,
            plan.client.pinned_cluster_id(),
            cluster.id().as_deref(),
        )?;
        return plan
            .topics
            .iter()
            .map(|name| cluster.await_topic(name, None))
            .collect();
    }

    let known = lock_footprints().remove(&plan.bootstrap);
    let mut footprint = known.unwrap_or_else(|| Footprint::new(plan));
    let layouts = footprint.prepare_load(plan, cluster, signals);
    lock_footprints().insert(plan.bootstrap.clone(), footprint);
    layouts
}

/// Returns the log directories that a broker has reported to [`prepare_load`].
pub(crate) fn log_dirs(plan: &Plan, broker_id: i32) -> Vec<PathBuf> {
    match lock_footprints().get(&plan.bootstrap) {
        Some(footprint) => footprint.log_dirs(broker_id),
        None => Vec::new(),
    }
}

/// Removes the temporary topics and the groups of all loads so far. Only a signal that arrives meanwhile stops it.
pub(crate) fn clean_up() -> Exit {
    let footprints = std::mem::take(&mut *lock_footprints());
    let mut exit = Exit::Pass;
    for (bootstrap, footprint) in footprints {
        let signals = Signals::install().unwrap_or_default();
        if let Err(failed) = signals.run_interruptible(move || footprint.remove()) {
            output::note(&format!(
                "error: topics or groups of this run may be left at {bootstrap}: {}. `chronik-bench clean` removes them",
                output::chain(&failed)
            ));
            exit = exit.worst(failed.exit());
        }
    }
    exit
}

pub(crate) fn list_brokers(
    cluster: &Cluster,
    client: &ClientSettings,
) -> Result<Vec<Broker>, BenchError> {
    let addresses = cluster.brokers()?;
    let cluster_id = client
        .pinned_cluster_id()
        .map(str::to_owned)
        .or_else(|| cluster.id());
    let brokers = addresses.iter().map(|address| Broker {
        id: address.id,
        address: address.endpoint(),
        cluster_id: cluster_id.clone(),
        client: client.clone(),
    });
    Ok(brokers.collect())
}

fn lock_footprints() -> MutexGuard<'static, BTreeMap<String, Footprint>> {
    FOOTPRINTS.lock().unwrap_or_else(PoisonError::into_inner)
}

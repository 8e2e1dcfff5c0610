//! Builds the rows of each list from the cluster model. This module does not draw.

pub(super) mod access;
pub(super) mod clients;
pub(super) mod events;
pub(super) mod groups;
pub(super) mod metrics;
pub(super) mod nodes;
pub(super) mod partitions;
mod raft;
pub(super) mod topics;
pub(super) mod traffic;

use super::grid::Grid;
use super::screens::Screen;
use super::state::{Scope, State};

/// The rows of the current page, before any filter.
pub(super) fn list_rows(state: &State) -> Grid {
    let observed = state.observed();
    let cluster = &observed.cluster;
    let page = state.page();

    match (page.screen, &page.scope) {
        (Screen::Overview, _) => nodes::summarize_nodes(state),
        (Screen::Topics, _) => topics::list_all_topics(observed),
        (Screen::Groups, _) => groups::list_groups(observed, &groups::rank_groups(cluster)),
        (Screen::Clients, _) => clients::list_clients(state),
        (Screen::Nodes, _) => nodes::list_nodes(state),
        (Screen::Partitions, _) => partitions::list_partitions(cluster),
        (Screen::Events, _) => events::list_events(observed),
        (Screen::Access, _) => access::list_principals(state),
        (Screen::Metrics, _) => metrics::list_metrics(&observed.charts),
        (Screen::Raft, _) => raft::list_raft_groups(state),
        (Screen::Reassign, _) => events::list_reassignments(cluster),
        (Screen::Transactions, _) => clients::list_transactions(state),
        (Screen::Config, _) => topics::list_settings(state),
        (Screen::Properties, Some(Scope::Node(id))) => nodes::list_properties(cluster, *id),
        (_, Some(Scope::Node(id))) => partitions::list_node_partitions(cluster, *id),
        (_, Some(Scope::Topic(name))) => partitions::list_topic_partitions(cluster, name),
        (_, Some(Scope::ConsumerGroup(name))) => groups::list_positions(cluster, name),
        (_, Some(Scope::Partition(name))) => match state.raft_group(name) {
            Some(group) => raft::list_views(group),
            None => partitions::list_replicas(cluster, name),
        },
        (_, Some(Scope::Records { .. }) | None) => state
            .browser
            .as_ref()
            .map(|browser| browser.grid(state.shown_ms()))
            .unwrap_or_default(),
    }
}

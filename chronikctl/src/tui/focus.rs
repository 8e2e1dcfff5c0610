//! What the page on screen needs from the cluster. Nothing else is polled.

use std::time::Duration;

use super::data::Subject;
use super::rows::groups::rank_groups;
use super::rows::topics::rank_topics;
use super::rows::traffic;
use super::screens::Screen;
use super::state::{Scope, State};
use crate::cluster::clients::find_written;
use crate::cluster::{Part, PartitionSet, Want};
use crate::diagnosis::{HEALTH_PARTS, restart};

#[derive(Clone, Debug, Default)]
pub(super) struct Focus {
    pub(super) want: Want,
    pub(super) subject: Option<Subject>,
    /// The partitions that are asked for their producers.
    pub(super) written: PartitionSet,
    /// The least time between two polls.
    pub(super) interval: Duration,
    /// When this grows, everything is loaded again, so that the result of the action shows at once.
    pub(super) finished_actions: u64,
    scope: Option<Scope>,
}

/// The findings and the charts need these on every page, besides the parts that health depends on.
const ALWAYS: [Part; 5] = [
    Part::NodeConfigs,
    Part::Groups,
    Part::Rates,
    Part::ReplicaLag,
    Part::Transactions,
];
/// The overview lists no more topics and groups than this.
pub(super) const OVERVIEW_ROWS: usize = 10;
/// Without Chronik's admin API, the lists of clients have the members of this many groups.
pub(super) const MAX_CLIENT_GROUPS: usize = 50;
/// The recording of a cluster up to this size has every Raft group, whichever page was open.
const MAX_RECORDED_RAFT_GROUPS: usize = 1_000;

impl Focus {
    pub(super) fn of(state: &State) -> Focus {
        let subject = state.subject();
        let written = match &subject {
            Some(Subject::Producers(topic)) => {
                find_written(state.cluster(), topic.as_deref(), None)
            }
            _ => PartitionSet::new(),
        };

        Focus {
            want: create_want(state),
            subject,
            written,
            interval: state.interval,
            finished_actions: state.finished_actions,
            scope: state.page().scope.clone(),
        }
    }

    /// Whether the user is waiting for something new. Rows that merely scroll into view wait for the next poll.
    pub(super) fn is_urgent_after(&self, before: &Focus) -> bool {
        self.want.parts != before.want.parts
            || self.want.clients != before.want.clients
            || self.subject != before.subject
            || self.finished_actions != before.finished_actions
            || self.scope != before.scope
            || self.interval < before.interval
    }
}

fn create_want(state: &State) -> Want {
    let cluster = state.cluster();
    let screen = state.page().screen;
    let mut want = Want::of(&ALWAYS);
    want.parts.extend(HEALTH_PARTS);

    if matches!(
        screen,
        Screen::Topic | Screen::Node | Screen::Partitions | Screen::Partition
    ) {
        want.parts.insert(Part::Offsets);
    }
    let records_raft =
        state.options.is_recording && cluster.partitions().count() <= MAX_RECORDED_RAFT_GROUPS;
    let has_admin = cluster.admin.is_some();
    if screen == Screen::Raft || (has_admin && (records_raft || screen == Screen::Partition)) {
        want.parts.insert(Part::Raft);
    }
    if screen == Screen::Node {
        want.parts.extend(restart::parts(has_admin));
    }
    if let Some(request) = traffic::create_request(state) {
        want.parts.insert(Part::Clients);
        want.clients = request;
    }

    match (screen, &state.page().scope) {
        (Screen::Overview, _) => {
            let topics = rank_topics(cluster).into_iter().take(OVERVIEW_ROWS);
            want.visible_topics = topics.map(|topic| topic.name.clone()).collect();
            let groups = rank_groups(cluster).into_iter().take(OVERVIEW_ROWS);
            want.visible_groups = groups.map(|row| row.group.clone()).collect();
        }
        (Screen::Topics, _) => want.visible_topics = state.visible_ids(),
        (Screen::Groups, _) => want.visible_groups = state.visible_ids(),
        (Screen::Partitions, _) => {
            want.visible_topics = state
                .visible_ids()
                .iter()
                .filter_map(|name| topic_of(name))
                .collect();
            want.visible_topics.sort_unstable();
            want.visible_topics.dedup();
        }
        (Screen::Clients | Screen::Node, _) if !has_admin => {
            let active = cluster.groups.rows.iter().filter(|row| row.members > 0);
            want.visible_groups = active
                .take(MAX_CLIENT_GROUPS)
                .map(|row| row.group.clone())
                .collect();
        }
        (_, Some(Scope::Topic(topic))) => want.visible_topics = vec![topic.clone()],
        (_, Some(Scope::Partition(name))) => want.visible_topics.extend(topic_of(name)),
        (_, Some(Scope::ConsumerGroup(group))) => want.visible_groups = vec![group.clone()],
        _ => {}
    }

    want
}

fn topic_of(partition: &str) -> Option<String> {
    let (topic, _) = partition.rsplit_once('/')?;
    Some(topic.to_owned())
}

//! Fills the model's consumer groups from the admin API, or else from the Kafka protocol.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::client::Client;
use chronik_admin::lag::STREAMS;
use chronik_admin::v1::{Group, GroupDescribeRequest, GroupLag, GroupLagRequest, GroupSummary};
use chronik_admin::{AdminError, Code};

use super::describe::describe_groups;
use super::probes::Probes;
use super::{Groups, OFFSETS_TOPIC, requests};
use crate::cluster::kafka::configs;
use crate::cluster::{Cluster, Part, PartitionSet, Sources, Want, Why};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{listed, plural};
use crate::session::Session;

/// A denied request is not repeated for this long, so that it does not fill the broker's audit log.
pub(super) const DENIED_PAUSE_MS: u64 = 300_000;

/// What the Kafka source remembers between polls.
#[derive(Default)]
pub(crate) struct Loader {
    probes: Probes,
    /// When the user was last refused each of these groups.
    denied_at_ms: BTreeMap<String, u64>,
}

/// The result of one poll.
#[derive(Default)]
struct Loaded {
    groups: Groups,
    /// Why the first group that could not be read is missing.
    failure: Option<Failure>,
}

impl Loader {
    /// Loads all groups, or replaces only those in `want.groups`. The topics must be loaded.
    pub(crate) async fn refresh(
        &mut self,
        sources: &mut Sources<'_>,
        cluster: &mut Cluster,
        want: &Want,
    ) -> Result<(), Failure> {
        let detailed = want.groups.as_ref().unwrap_or(&want.visible_groups);
        let loaded = if cluster.admin.is_some() {
            let groups = sources
                .query(|client| load_from_admin(client, want, detailed))
                .await?;
            Loaded {
                groups,
                failure: None,
            }
        } else {
            Box::pin(self.load_from_kafka(sources, cluster, want, detailed)).await?
        };

        match &want.groups {
            Some(names) => cluster.groups.replace(names, loaded.groups),
            None => cluster.groups = loaded.groups,
        }
        cluster.groups.rows.sort_by(|a, b| a.group.cmp(&b.group));

        let mut failure = loaded.failure;
        if want.groups.is_none() {
            failure = find_missing_coordinators(cluster).or(failure);
        }
        if let Some(failure) = failure {
            cluster.set_unavailable(Part::Groups, Why::of(&failure), failure.error.message);
        }
        Ok(())
    }

    async fn load_from_kafka(
        &mut self,
        sources: &mut Sources<'_>,
        cluster: &mut Cluster,
        want: &Want,
        detailed: &[String],
    ) -> Result<Loaded, Failure> {
        let mut loaded = Loaded::default();
        let session = sources.session;
        let started_ms = sources.now_ms();
        let kafka = sources.kafka().await?;
        let listings = match &want.groups {
            Some(names) => {
                self.locate_groups(kafka, names, &cluster.groups, &mut loaded)
                    .await
            }
            None => self.list_groups(session, kafka, &mut loaded).await?,
        };
        let mut groups = self
            .read_commits(kafka, listings, started_ms, &mut loaded)
            .await;

        // The end offsets are read after the commits, so that no commit is beyond them.
        sources
            .refresh_offsets(cluster, &partitions_of(&groups))
            .await;
        Box::pin(load_cleanup_policies(sources, cluster, &groups)).await;
        for group in &mut groups {
            add_log_bounds(group, cluster);
        }

        let now_ms = sources.now_ms();
        let kafka = sources.kafka().await?;
        self.probes
            .compute_lag(kafka, cluster, &mut groups, detailed, now_ms)
            .await;
        loaded.groups.unreadable_topics = self.probes.denied_topics();

        let mut histories = session.lag_histories.borrow_mut();
        for mut group in groups {
            let history = histories.entry(group.group.clone()).or_default();
            group.assess(history, now_ms);
            loaded.groups.rows.push(group.summarize());
            if detailed.contains(&group.group) {
                loaded.groups.details.insert(group.group.clone(), group);
            }
        }
        Ok(loaded)
    }

    /// Lists all groups, and forgets those that are gone. Fails if no broker lists its groups.
    async fn list_groups(
        &mut self,
        session: &Session,
        kafka: &mut Kafka,
        loaded: &mut Loaded,
    ) -> Result<Vec<GroupSummary>, Failure> {
        let mut list = requests::list(kafka).await;
        if list.failures.len() == kafka.nodes().len()
            && let Some((_, failure)) = list.failures.pop_first()
        {
            return Err(failure);
        }
        loaded.groups.unreachable_nodes = list.failures.keys().map(|node| *node as u64).collect();

        if list.failures.is_empty() {
            let names: BTreeSet<&str> = list
                .groups
                .iter()
                .map(|listing| listing.group.as_str())
                .collect();
            session
                .lag_histories
                .borrow_mut()
                .retain(|name, _| names.contains(name.as_str()));
            self.probes.keep_only(&names);
        }
        Ok(list.groups)
    }

    /// Finds the coordinators of the named groups. One that responded in the last poll is not looked up again.
    async fn locate_groups(
        &self,
        kafka: &mut Kafka,
        names: &[String],
        known: &Groups,
        loaded: &mut Loaded,
    ) -> Vec<GroupSummary> {
        let mut listings = Vec::new();
        for name in names.iter().collect::<BTreeSet<_>>() {
            let mut listing = GroupSummary {
                group: name.clone(),
                ..GroupSummary::default()
            };
            let row = known.rows.iter().find(|row| row.group == *name);
            if let Some(row) = row {
                listing.state.clone_from(&row.state);
                listing.protocol_type.clone_from(&row.protocol_type);
                listing.coordinator = row.coordinator;
            }

            if row.is_none_or(|row| row.unknown > 0) && !self.denied_at_ms.contains_key(name) {
                match requests::coordinator(kafka, name).await {
                    Ok(node) => listing.coordinator = node as u64,
                    Err(failure) => {
                        loaded.add_unreadable(listing, failure);
                        continue;
                    }
                }
            }
            listings.push(listing);
        }
        listings
    }

    /// Returns the members and commits of the groups that exist and can be read.
    async fn read_commits(
        &mut self,
        kafka: &mut Kafka,
        listings: Vec<GroupSummary>,
        now_ms: u64,
        loaded: &mut Loaded,
    ) -> Vec<Group> {
        self.denied_at_ms
            .retain(|_, at_ms| now_ms < *at_ms + DENIED_PAUSE_MS);
        let (mut denied, allowed): (Vec<GroupSummary>, Vec<GroupSummary>) = listings
            .into_iter()
            .partition(|listing| self.denied_at_ms.contains_key(&listing.group));

        let results = Box::pin(describe_groups(kafka, &allowed)).await;
        let mut groups = Vec::new();
        for (listing, result) in allowed.into_iter().zip(results) {
            match result {
                Ok(group) if requests::exists(&group) => groups.push(group),
                Ok(_) => {}
                Err(failure) if failure.error.code == Code::PermissionDenied => {
                    self.denied_at_ms.insert(listing.group.clone(), now_ms);
                    denied.push(listing);
                }
                Err(failure) => loaded.add_unreadable(listing, failure),
            }
        }

        let message = format!(
            "the right Describe is missing on {}",
            plural(denied.len() as u64, "consumer group")
        );
        for listing in denied {
            loaded.add_unreadable(
                listing,
                Failure::new(Code::PermissionDenied, message.clone()),
            );
        }
        groups
    }
}

impl Loaded {
    fn add_unreadable(&mut self, listing: GroupSummary, failure: Failure) {
        self.groups
            .rows
            .push(GroupLag::unreadable(listing, &failure.error.message));
        self.failure.get_or_insert(failure);
    }
}

async fn load_from_admin(
    client: Client,
    want: &Want,
    detailed: &[String],
) -> Result<Groups, AdminError> {
    let service = client.groups();
    let mut groups = Groups::default();
    if want.groups.is_none() {
        groups = client
            .with_timeout(service.lag(GroupLagRequest::default()))
            .await?
            .into();
    }

    for name in detailed {
        let request = GroupDescribeRequest {
            group: name.clone(),
        };
        let group = match client.with_timeout(service.describe(request)).await {
            Ok(group) => group,
            // In a list, the group's row says what is known.
            Err(error) if error.code == Code::NotFound || want.groups.is_none() => continue,
            Err(error) => return Err(error),
        };
        groups.rows.retain(|row| row.group != *name);
        groups.rows.push(group.summarize());
        groups.details.insert(name.clone(), group);
    }
    Ok(groups)
}

/// No broker lists the groups of a partition of the offsets topic that has no leader.
fn find_missing_coordinators(cluster: &Cluster) -> Option<Failure> {
    let nodes = &cluster.groups.unreachable_nodes;
    let message = if !nodes.is_empty() {
        format!(
            "cannot list the consumer groups of broker {}",
            listed(nodes)
        )
    } else if cluster.topic(OFFSETS_TOPIC)?.leaderless() > 0 {
        format!(
            "consumer groups may be missing, because a partition of {OFFSETS_TOPIC} has no leader"
        )
    } else {
        return None;
    };
    Some(Failure::new(Code::Unreachable, message))
}

fn partitions_of(groups: &[Group]) -> PartitionSet {
    let mut partitions = PartitionSet::new();
    for offset in groups.iter().flat_map(|group| &group.offsets) {
        partitions
            .entry(offset.topic.clone())
            .or_default()
            .insert(offset.partition.cast_signed());
    }
    partitions
}

/// A topic's cleanup policy matters only if it has deleted records and a group is behind. The settings of all topics
/// would cost far more than the groups themselves.
async fn load_cleanup_policies(sources: &mut Sources<'_>, cluster: &mut Cluster, groups: &[Group]) {
    let mut names = BTreeSet::new();
    for offset in groups.iter().flat_map(|group| &group.offsets) {
        if let Some(topic) = cluster.topic(&offset.topic)
            && topic.config.why_unknown() == Some(Why::NotLoaded)
            && let Some(partition) = topic.partition(offset.partition.cast_signed())
            && partition.start_offset.get() > Some(0)
            && partition.end_offset.get() > Some(offset.committed)
        {
            names.insert(topic.name.clone());
        }
    }

    let names: Vec<String> = names.into_iter().collect();
    if let Err(failure) = configs::load_topics(sources, cluster, &names).await {
        cluster.record_failure(Part::Configs, &failure);
    }
}

fn add_log_bounds(group: &mut Group, cluster: &Cluster) {
    // The topics of a Streams task may differ in their number of partitions, so its assignment can name too many.
    group.offsets.retain(|offset| {
        let topic = cluster.topic(&offset.topic);
        group.protocol_type != STREAMS
            || topic.is_none_or(|topic| topic.partition(offset.partition.cast_signed()).is_some())
    });

    for offset in &mut group.offsets {
        let Some(topic) = cluster.topic(&offset.topic) else {
            continue;
        };
        offset.topic_id.clone_from(&topic.id);
        offset.topic_partitions = topic.partitions.len() as u32;
        offset.only_compacted = topic
            .config
            .known()
            .is_some_and(|config| config.compacts && !config.deletes);

        if let Some(partition) = topic.partition(offset.partition.cast_signed()) {
            offset.start = partition.start_offset.get();
            offset.end = partition.end_offset.get();
        }
    }
}

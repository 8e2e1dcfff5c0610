//! Builds the initial state of a new cluster after all nodes of the old one are lost: its topics, their offset bounds,
//! and the offsets of consumer groups. It has no records.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core::catalog::Catalog;
use chronik_core::consumer_group::{Image, RestoreError};
use chronik_core::ids::{ClusterHistory, GroupUid, NodeId, ReplicaId, TopicId};
use chronik_core::partition::Log;
use chronik_core::raft::{Install, Members, Trim};

use crate::storage::snapshot::Part;

/// The new cluster's ids, its first node, and all its nodes.
#[derive(Clone, Debug)]
pub(super) struct NewCluster {
    pub(super) history: ClusterHistory,
    pub(super) first: NodeId,
    pub(super) nodes: Vec<NodeId>,
}

/// Why a new cluster cannot be bootstrapped from these parts.
#[derive(Debug, thiserror::Error)]
pub(super) enum NewClusterError {
    #[error("cannot read the consumer groups in Raft group {group}")]
    ConsumerGroups {
        group: GroupUid,
        #[source]
        source: RestoreError,
    },
    #[error("{}", missing(.partitions, .nodes))]
    Missing {
        partitions: Vec<String>,
        /// The nodes that held them.
        nodes: Vec<NodeId>,
    },
}

/// Terms skipped to cover elections after the snapshot: clients that saw one of those leaders would reject a leader
/// with a lower epoch.
const SKIPPED_TERMS: u64 = 1000;
const LARGEST_TERM: u64 = i32::MAX as u64 / 2;
/// A generous upper bound on the records written between the captures of two groups on one node.
const CONSUMED_AHEAD: i64 = 1 << 32;
/// Maximum number of partitions named in an error.
const NAMED: usize = 5;

/// Returns the newest part of each group. After a forced recovery, that may have a lower index, but has a higher term.
pub(super) fn newest(parts: impl IntoIterator<Item = Part>) -> BTreeMap<GroupUid, Part> {
    let mut newest: BTreeMap<GroupUid, Part> = BTreeMap::new();
    let position = |part: &Part| (part.committed_term, part.committed);
    for part in parts {
        let known = newest.get(&part.group);
        if known.is_none_or(|known| position(known) < position(&part)) {
            newest.insert(part.group, part);
        }
    }
    newest
}

/// Turns the same state into the start of a new cluster's history.
pub(super) fn new_cluster_parts(
    parts: &BTreeMap<GroupUid, Part>,
    catalog: &Catalog,
    cluster: &NewCluster,
) -> Result<Vec<Part>, NewClusterError> {
    let meta = parts.get(&GroupUid::META);
    let meta = meta.expect("the catalog came from its part");
    let consumed = consumed(parts)?;
    let catalog_after = catalog.restore_cluster(&cluster.history, cluster.first, &cluster.nodes);
    let mut restored = Vec::with_capacity(parts.len());
    let mut absent = Vec::new();
    let mut holders = Vec::new();
    for topic in catalog.topics.values() {
        for (number, partition) in topic.partitions.iter().enumerate() {
            let Some(part) = parts.get(&partition.group) else {
                absent.push(format!("{}/{number}", topic.name));
                holders.extend(partition.all_replicas());
                continue;
            };
            let topic_partition = (topic.id, number as i32);
            let end_offset = end_offset(part, consumed.get(&topic_partition).copied());
            restored.push(without_records(part, end_offset, cluster));
        }
    }

    if !absent.is_empty() {
        holders.sort_unstable();
        holders.dedup();
        return Err(NewClusterError::Missing {
            partitions: absent,
            nodes: holders,
        });
    }

    let state = catalog_after.encode();
    restored.push(single_voter_part(meta, state, cluster));
    Ok(restored)
}

/// Returns the offset at which a log continues: after every known record, and after every record known to have been
/// consumed. The snapshot of the partition may be older than its consumers' offsets, and an offset that they saw must
/// not be reused for another record.
fn end_offset(part: &Part, consumed: Option<i64>) -> i64 {
    let known = part.high_watermark;
    match consumed {
        Some(consumed) if consumed <= known + CONSUMED_AHEAD => known.max(consumed),
        // A client may commit an arbitrary offset.
        _ => known,
    }
}

/// The largest offset that any consumer group committed, by topic and partition.
fn consumed(
    parts: &BTreeMap<GroupUid, Part>,
) -> Result<BTreeMap<(TopicId, i32), i64>, NewClusterError> {
    let mut consumed = BTreeMap::new();
    for part in parts.values() {
        let Some(image) = &part.consumer_groups else {
            continue;
        };
        let group = part.group;
        let image = Image::restore(image);
        let image = image.map_err(|source| NewClusterError::ConsumerGroups { group, source })?;
        for partitions in image.groups().flat_map(|(_, image)| image.offsets.values()) {
            for (partition, committed) in partitions {
                let known = consumed
                    .entry((committed.topic_id, *partition))
                    .or_insert(0);
                *known = committed.offset.max(*known);
            }
        }
    }

    Ok(consumed)
}

fn without_records(part: &Part, end_offset: i64, cluster: &NewCluster) -> Part {
    let last_epoch = part.epochs.last().map(|start| start.epoch);
    let log = Log::without_records(end_offset, last_epoch, part.consumer_groups.clone());
    let restored = single_voter_part(part, log.snapshot(part.committed), cluster);
    Part {
        start_offset: end_offset,
        high_watermark: end_offset,
        ..restored
    }
}

/// Builds a single-voter group that continues after the last entry known to be committed.
fn single_voter_part(part: &Part, state: Bytes, cluster: &NewCluster) -> Part {
    let first = ReplicaId::new(cluster.first, 1);
    Part {
        term: (part.term + SKIPPED_TERMS).min(LARGEST_TERM).max(part.term),
        install: Install {
            trim: Trim {
                index: part.committed,
                term: part.committed_term,
            },
            members: Members::of_voters(vec![first.0]),
            members_as_of: part.committed,
            state,
        },
        ..part.clone()
    }
}

fn missing(partitions: &[String], nodes: &[NodeId]) -> String {
    let named = &partitions[..partitions.len().min(NAMED)];
    let more = match partitions.len() - named.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();

    format!(
        "{} partitions are in none of these snapshots ({}{more}): add one of a node that held them ({})",
        partitions.len(),
        named.join(", "),
        nodes.join(", ")
    )
}

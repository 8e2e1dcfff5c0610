//! Plans the recovery of Raft groups that have lost their majority, from what their remaining replicas hold.
//!
//! A group whose remaining replicas are a majority is left to Raft. In any other, the replica that would win an
//! election keeps its whole log: its uncommitted end may have been committed by the lost replicas.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::catalog::{Catalog, CatalogError, PartitionRecovery, Topic};
use crate::feature::Feature;
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::raft::{Install, MAX_POSITION, MAX_TERM, Members, RaftGroup, Trim};
use crate::wire::{Reader, WireError, Writer};

#[cfg(test)]
mod tests;

/// Where a replica's log ends, and the members that it knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaLog {
    pub replica: ReplicaId,
    pub term: u64,
    pub last_term: u64,
    /// 0 for a replica that has received nothing yet.
    pub last_index: u64,
    pub end_offset: i64,
    pub members: Members,
    /// The voters after each membership change in the log that is not in effect yet.
    pub pending_voters: Vec<Vec<u64>>,
    /// Some of its entries are known to be unreadable.
    pub is_damaged: bool,
    /// Its data directory is an older copy. A recovery may keep its log, but it does not vote without one.
    pub is_outdated: bool,
    /// It depends on the bucket for older records, which another replica may have on its disk.
    pub is_incomplete: bool,
}

/// The recovery of a partition, as an operator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionPlan {
    /// `TOPIC/PARTITION`.
    pub name: String,
    pub recovery: PartitionRecovery,
    /// Records from this offset on are lost, if there were any.
    pub end_offset: i64,
    /// The nodes whose replicas are discarded.
    pub discarded: Vec<NodeId>,
    /// The kept replica is damaged, and no intact one is as long.
    pub is_damaged: bool,
}

/// What the data directory of a stopped node holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    pub directory: [u8; 16],
    /// With the whole metadata log applied, committed or not.
    pub catalog: Catalog,
    pub metadata: ReplicaLog,
    pub partitions: BTreeMap<GroupUid, ReplicaLog>,
}

/// The input of a cluster's recovery. Every survivor derives the same [`ClusterPlan`] from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// Not 0, and different whenever the survivors change.
    pub plan_id: u64,
    pub at_ms: i64,
    pub survivors: Vec<Survivor>,
    /// The observer zone that takes over the voters of the lost nodes.
    pub promoted_zone: Option<String>,
}

/// The recovery of a cluster whose metadata group has lost its majority.
#[derive(Clone, Debug)]
pub struct ClusterPlan {
    /// The node whose metadata log is kept.
    pub metadata_source: NodeId,
    pub catalog: Catalog,
    /// Replaces the metadata log of every survivor.
    pub snapshot: Install,
    /// Only those that have lost their majority.
    pub partitions: Vec<PartitionPlan>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("the plan names no node")]
    NoSurvivor,
    #[error("node {0} is in the plan twice")]
    Duplicate(NodeId),
    #[error("node {node} belongs to cluster {found}, but the plan is for cluster {expected}")]
    OtherCluster {
        node: NodeId,
        found: String,
        expected: String,
    },
    #[error(
        "the data directory of node {0} is not that of its current incarnation; make a new plan without it"
    )]
    FormerIncarnation(NodeId),
    #[error(
        "these nodes are a majority of the metadata log's voters, so the cluster needs no offline recovery; start them, and use `chronikctl partition recover` for partitions that stay without a leader"
    )]
    HasMajority,
    #[error("{0} is not an observer zone of this cluster, so it cannot be promoted")]
    NoObserverZone(String),
    #[error("no node in the plan is in zone {0} and not drained; begin the plan on such a node")]
    NoSurvivorInZone(String),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// The lost majority may have held elections and appended entries that no survivor saw. Clients ignore a leader whose
/// epoch is below one that they know.
const SKIPPED_TERMS: u64 = 1000;
/// Each plan skips another number of entries below this. If survivors are given different plans by mistake, Raft then
/// replaces one catalog by the other, instead of taking them for equal because their index and term are.
const MAX_SKIPPED_METADATA_ENTRIES: u64 = 1_000_000;
const SURVEY_VERSION: u8 = 1;
/// The promoted zone follows the survivors.
const SURVEY_WITH_PROMOTION: u8 = 2;
/// The flags of an encoded [`ReplicaLog`].
const DAMAGED: u8 = 1;
const OUTDATED: u8 = 2;
const INCOMPLETE: u8 = 4;

/// Whether these replicas of one Raft group can elect a leader, and keep one through the membership changes in its log.
pub fn has_majority(logs: &[ReplicaLog]) -> bool {
    let is_present = |voter: u64| {
        logs.iter()
            .any(|log| log.replica.0 == voter && !log.is_outdated)
    };
    let is_majority =
        |voters: &Vec<u64>| Members::of_voters(voters.clone()).is_majority(is_present);
    most_up_to_date(logs).is_some_and(|best| {
        best.members.is_majority(is_present) && best.pending_voters.iter().all(is_majority)
    })
}

/// Returns the recovery of a partition, or none if it needs none. `logs` are its replicas on the `available` nodes, and
/// `seen_term` is the highest term known from other sources.
pub fn plan_partition(
    catalog: &Catalog,
    (topic, number): (&Topic, usize),
    mut logs: Vec<ReplicaLog>,
    available: &[NodeId],
    seen_term: u64,
) -> Option<PartitionPlan> {
    let partition = &topic.partitions[number];
    let earlier = catalog.recoveries.forced_leader(partition.group);
    let terms = logs.iter().map(|log| log.term);
    let terms = terms.chain(earlier.map(|earlier| earlier.term));
    let term = next_term(terms.fold(seen_term, u64::max));

    // The others are about to be destroyed.
    logs.retain(|log| log.replica == catalog.replica_in(partition, log.replica.node()));
    if has_majority(&logs) {
        return None;
    }

    // Version 0.1.0 ignores this flag, and every survivor must derive the same plan.
    if catalog.require(Feature::IncompleteReplicas).is_err() {
        for log in &mut logs {
            log.is_incomplete = false;
        }
    }

    let kept = most_up_to_date(&logs);
    let assigned = || {
        partition
            .replicas
            .iter()
            .find(|node| available.contains(node))
    };

    let node = match kept {
        Some(log) => log.replica.node(),
        None => *assigned().or_else(|| pick_node(catalog, partition.group, available))?,
    };
    let mut discarded = partition.all_replicas();
    discarded.extend(&partition.observers);
    discarded.retain(|other| *other != node);

    Some(PartitionPlan {
        name: format!("{}/{number}", topic.name),
        recovery: PartitionRecovery {
            topic: topic.id,
            partition: number as u32,
            replica: catalog.replica_in(partition, node),
            term,
            keeps_log: kept.is_some(),
        },
        end_offset: kept.map_or(0, |log| log.end_offset),
        discarded,
        is_damaged: kept.is_some_and(|log| log.is_damaged),
    })
}

fn most_up_to_date<'a>(logs: impl IntoIterator<Item = &'a ReplicaLog>) -> Option<&'a ReplicaLog> {
    let logs = logs.into_iter().filter(|log| log.last_index > 0);
    logs.max_by_key(|log| {
        // Of logs with the same records, an observer's is kept last: its zone is not meant to have voters.
        let is_voter = log.members.is_voter(log.replica.0);
        let quality = (!log.is_damaged, !log.is_incomplete, is_voter);
        (log.last_term, log.last_index, quality, log.replica)
    })
}

/// Spreads partitions over the available nodes, drained ones only if there are no others.
fn pick_node<'a>(
    catalog: &Catalog,
    group: GroupUid,
    available: &'a [NodeId],
) -> Option<&'a NodeId> {
    let start = group.0 as usize % available.len().max(1);
    let rotated = available.iter().cycle().skip(start).take(available.len());
    rotated.min_by_key(|node| catalog.drained.contains(*node))
}

fn check_promotion(catalog: &Catalog, zone: &str, survivors: &[NodeId]) -> Result<(), PlanError> {
    if !catalog.observer_zones().contains_key(zone) {
        return Err(PlanError::NoObserverZone(zone.to_owned()));
    }
    if !survivors
        .iter()
        .any(|node| catalog.zone_of(*node) == Some(zone) && !catalog.drained.contains(node))
    {
        return Err(PlanError::NoSurvivorInZone(zone.to_owned()));
    }
    Ok(())
}

fn next_term(highest: u64) -> u64 {
    highest.saturating_add(SKIPPED_TERMS).min(MAX_TERM)
}

impl ReplicaLog {
    pub fn of(group: &RaftGroup, end_offset: i64) -> ReplicaLog {
        ReplicaLog {
            replica: ReplicaId(group.replica()),
            term: group.term(),
            last_term: group.term_of(group.last_index()).unwrap_or(0),
            last_index: group.last_index(),
            end_offset,
            members: group.members(),
            pending_voters: group.pending_voters(),
            is_damaged: false,
            is_outdated: false,
            is_incomplete: false,
        }
    }

    /// Equal for two states of a replica if its log has not changed in between.
    fn end(&self) -> (ReplicaId, u64, u64) {
        (self.replica, self.last_term, self.last_index)
    }

    fn encode(&self, out: &mut Writer) {
        out.u64(self.replica.0).u64(self.term).u64(self.last_term);
        out.u64(self.last_index).i64(self.end_offset);
        self.members.encode(out);
        out.count(self.pending_voters.len());
        for voters in &self.pending_voters {
            out.count(voters.len());
            voters.iter().for_each(|voter| _ = out.u64(*voter));
        }

        let mut flags = u8::from(self.is_damaged) * DAMAGED;
        flags |= u8::from(self.is_outdated) * OUTDATED;
        flags |= u8::from(self.is_incomplete) * INCOMPLETE;
        out.u8(flags);
    }

    fn decode(input: &mut Reader<'_>) -> Result<ReplicaLog, WireError> {
        let voters = |input: &mut Reader<'_>| -> Result<Vec<u64>, WireError> {
            (0..input.count(8)?).map(|_| input.u64()).collect()
        };
        let mut log = ReplicaLog {
            replica: ReplicaId(input.u64()?),
            term: input.u64()?,
            last_term: input.u64()?,
            last_index: input.u64()?,
            end_offset: input.i64()?,
            members: Members::decode(input)?,
            pending_voters: (0..input.count(4)?)
                .map(|_| voters(input))
                .collect::<Result<_, _>>()?,
            is_damaged: false,
            is_outdated: false,
            is_incomplete: false,
        };
        let flags = input.u8()?;
        log.is_damaged = flags & DAMAGED != 0;
        log.is_outdated = flags & OUTDATED != 0;
        log.is_incomplete = flags & INCOMPLETE != 0;

        if log.last_index < MAX_POSITION {
            Ok(log)
        } else {
            Err(input.unknown("log index", log.last_index))
        }
    }
}

impl Survivor {
    pub fn node(&self) -> NodeId {
        self.metadata.replica.node()
    }

    /// Notes that the data directory is known to be an older copy.
    pub fn mark_outdated(&mut self) {
        for log in self.partitions.values_mut().chain([&mut self.metadata]) {
            log.is_outdated = true;
        }
    }

    /// Whether both are the same data directory with the same logs. A start changes the logs of sole voters.
    pub fn has_same_logs(&self, other: &Survivor) -> bool {
        let ends = |survivor: &Survivor| -> Vec<_> {
            let logs = survivor.partitions.iter();
            logs.map(|(group, log)| (*group, log.end())).collect()
        };
        self.directory == other.directory
            && self.metadata.end() == other.metadata.end()
            && ends(self) == ends(other)
    }

    fn logs(&self) -> impl Iterator<Item = &ReplicaLog> {
        self.partitions.values().chain([&self.metadata])
    }
}

impl ClusterPlan {
    /// The nodes that are barred.
    pub fn lost_nodes(&self) -> &[NodeId] {
        let event = self.catalog.recoveries.events().last();
        event.map_or(&[], |event| &event.lost_nodes)
    }
}

impl Survey {
    pub fn plan(&self) -> Result<ClusterPlan, PlanError> {
        let logs = self
            .survivors
            .iter()
            .map(|survivor| survivor.metadata.clone());
        let logs: Vec<ReplicaLog> = logs.collect();
        let best = most_up_to_date(&logs).ok_or(PlanError::NoSurvivor)?;
        let source = self
            .survivors
            .iter()
            .find(|survivor| survivor.metadata == *best);
        let source = source.ok_or(PlanError::NoSurvivor)?;
        let nodes = self.check_survivors(&source.catalog)?;
        if has_majority(&logs) {
            return Err(PlanError::HasMajority);
        }

        let partitions = self.plan_partitions(&source.catalog, &nodes);
        let recoveries: Vec<_> = partitions.iter().map(|plan| plan.recovery).collect();
        let mut catalog =
            source
                .catalog
                .recover_cluster(self.plan_id, self.at_ms, &nodes, &recoveries)?;
        if let Some(zone) = &self.promoted_zone {
            check_promotion(&catalog, zone, &nodes)?;
            catalog.promote_zone(zone, &nodes, &recoveries);
        }

        let last_index = logs.iter().map(|log| log.last_index).fold(0, u64::max);
        let trim = Trim {
            index: last_index + 1 + self.plan_id % MAX_SKIPPED_METADATA_ENTRIES,
            term: next_term(logs.iter().map(|log| log.term).fold(0, u64::max)),
        };
        let mut replicas: Vec<u64> = logs.iter().map(|log| log.replica.0).collect();
        replicas.sort_unstable();

        let (voters, learners) = replicas
            .into_iter()
            .partition(|replica| catalog.meta_voters.contains(&ReplicaId(*replica).node()));
        let snapshot = Install {
            trim,
            members: Members {
                voters,
                learners,
                ..Members::default()
            },
            members_as_of: trim.index,
            state: catalog.encode(),
        };

        Ok(ClusterPlan {
            metadata_source: source.node(),
            catalog,
            snapshot,
            partitions,
        })
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        let version = match self.promoted_zone {
            Some(_) => SURVEY_WITH_PROMOTION,
            None => SURVEY_VERSION,
        };
        out.u8(version).u64(self.plan_id).i64(self.at_ms);
        out.count(self.survivors.len());

        for survivor in &self.survivors {
            out.raw(&survivor.directory)
                .blob(&survivor.catalog.encode());
            survivor.metadata.encode(&mut out);
            out.count(survivor.partitions.len());
            for (group, log) in &survivor.partitions {
                log.encode(out.u64(group.0));
            }
        }

        if let Some(zone) = &self.promoted_zone {
            out.text(zone);
        }
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Survey, WireError> {
        let mut input = Reader::new(bytes);
        let has_promotion = match input.u8()? {
            SURVEY_VERSION => false,
            SURVEY_WITH_PROMOTION => true,
            other => return Err(input.unknown("plan version", other.into())),
        };
        let mut survey = Survey {
            plan_id: input.u64()?,
            at_ms: input.i64()?,
            survivors: Vec::new(),
            promoted_zone: None,
        };

        for _ in 0..input.count(64)? {
            let mut survivor = Survivor {
                directory: input.array()?,
                catalog: Catalog::decode(input.blob()?)?,
                metadata: ReplicaLog::decode(&mut input)?,
                partitions: BTreeMap::new(),
            };
            for _ in 0..input.count(64)? {
                let group = GroupUid(input.u64()?);
                let log = ReplicaLog::decode(&mut input)?;
                survivor.partitions.insert(group, log);
            }
            survey.survivors.push(survivor);
        }

        if has_promotion {
            survey.promoted_zone = Some(input.text()?);
        }
        input.end()?;
        Ok(survey)
    }

    /// Returns the survivors' nodes, if each is a current member of the cluster of `catalog`.
    fn check_survivors(&self, catalog: &Catalog) -> Result<Vec<NodeId>, PlanError> {
        let mut nodes = Vec::new();
        for survivor in &self.survivors {
            let expected = self.survivors[0].catalog.cluster_history();
            let found = survivor.catalog.cluster_history();
            if found != expected {
                return Err(PlanError::OtherCluster {
                    node: survivor.node(),
                    found: found.to_string(),
                    expected: expected.to_string(),
                });
            }
        }

        for survivor in &self.survivors {
            let node = survivor.node();
            let incarnation = survivor.metadata.replica.incarnation();
            if nodes.contains(&node) {
                return Err(PlanError::Duplicate(node));
            }
            if catalog.incarnation(node) != incarnation
                || catalog.ending(node, incarnation).is_some()
            {
                return Err(PlanError::FormerIncarnation(node));
            }
            nodes.push(node);
        }

        nodes.sort_unstable();
        Ok(nodes)
    }

    fn plan_partitions(&self, catalog: &Catalog, nodes: &[NodeId]) -> Vec<PartitionPlan> {
        // Terms rise together, when nodes restart: the best guess for a partition without a survivor.
        let logs = self.survivors.iter().flat_map(Survivor::logs);
        let seen_term = logs.map(|log| log.term).fold(0, u64::max);
        let mut plans = Vec::new();
        for topic in catalog.topics.values() {
            for (number, partition) in topic.partitions.iter().enumerate() {
                let logs = self.survivors.iter();
                let logs = logs.filter_map(|survivor| survivor.partitions.get(&partition.group));
                let logs = logs.cloned().collect();
                plans.extend(plan_partition(
                    catalog,
                    (topic, number),
                    logs,
                    nodes,
                    seen_term,
                ));
            }
        }

        plans
    }
}

//! The ways in which a catalog changes: a committed command, or an offline recovery or restore.
//!
//! This file only dispatches. The rules of each command are in the module of its subject.

use super::{
    Catalog, CatalogError, Command, Outcome, PartitionRecovery, TopicOutcome, configs, lifecycle,
    membership, reassignment, recovery, restore, restore_cluster, upgrade, zones,
};
use crate::ids::{ClusterHistory, NodeId};

impl Catalog {
    /// Applies one committed command. The version increases even if the command is rejected.
    pub fn apply(&mut self, command: Command) -> Outcome {
        self.version += 1;
        let version = self.version;
        let next_uid = self.next_uid;
        let next_producer_id = self.next_producer_id;

        let outcome = self.execute(command).unwrap_or_else(Outcome::Rejected);

        // Some commands work on a copy of the catalog, or go back to one. That must not undo a counter.
        assert_eq!(self.version, version, "a command is one version");
        debug_assert!(self.next_uid >= next_uid, "a Raft group id is never reused");
        debug_assert!(
            self.next_producer_id >= next_producer_id,
            "a producer id is never reused"
        );
        outcome
    }

    fn execute(&mut self, command: Command) -> Result<Outcome, CatalogError> {
        self.check_feature(&command)?;

        match command {
            Command::Bootstrap {
                cluster_id,
                history_id,
                voters,
                seen,
                feature_level,
                security,
            } => {
                membership::bootstrap(self, cluster_id, voters, &seen)?;
                self.history_id = history_id;
                self.feature_level = feature_level;
                self.security.found(security);
            }
            Command::Admit { node, directory } => {
                let incarnation = self.incarnations.admit(node, directory, &self.recoveries);
                return Ok(Outcome::Admitted { incarnation });
            }
            Command::Reinstate {
                node,
                incarnation,
                replaces,
            } => membership::reinstate(self, node, incarnation, replaces)?,
            Command::RegisterNode(node) => membership::register_node(self, node)?,
            Command::RemoveNode(node) => membership::remove_node(self, node)?,
            Command::SetMetaVoters { present, wanted } => {
                membership::set_meta_voters(self, &present, wanted)?
            }
            Command::SetMaintenance { node, since_ms } => {
                membership::set_maintenance(self, node, since_ms)?
            }
            Command::RegisterVersion(version) => upgrade::register_version(self, version)?,
            Command::TestUpgrade => {}
            Command::FinalizeUpgrade { level, nodes } => {
                upgrade::finalize_upgrade(self, level, nodes)?
            }

            Command::CreateTopics {
                owner,
                topics,
                max_partitions,
            } => {
                let results = topics
                    .into_iter()
                    .map(|topic| lifecycle::create_topic(self, &owner, topic, max_partitions));
                return Ok(topic_outcomes(results));
            }
            Command::DeleteTopics(ids) => {
                let results = ids.into_iter().map(|id| lifecycle::delete_topic(self, id));
                return Ok(topic_outcomes(results));
            }
            Command::AddPartitions {
                owner,
                topic,
                total,
                replicas,
                max_partitions,
            } => {
                let result = lifecycle::add_partitions(
                    self,
                    &owner,
                    topic,
                    total as usize,
                    replicas,
                    max_partitions,
                );
                return Ok(topic_outcomes([result]));
            }
            Command::SetConfigs {
                owner,
                topic,
                changes,
            } => configs::set_topic_configs(self, &owner, topic, &changes)?,
            Command::SetTopicDefaults(changes) => {
                let defaults = self.changed_topic_defaults(&changes)?;
                configs::replace_topic_defaults(self, defaults);
            }
            Command::SetGroupConfigs {
                owner,
                group,
                changes,
            } => configs::set_group_configs(self, &owner, &group, changes)?,

            Command::Reassign(plan) => {
                return reassignment::start_plan(self, plan).map(Outcome::Topics);
            }
            Command::FinishReassignment {
                topic,
                partition,
                reassigned_at,
            } => {
                let result =
                    reassignment::finish_reassignment(self, topic, partition, reassigned_at);
                return Ok(topic_outcomes([result]));
            }
            Command::RebuildReplica {
                topic,
                partition,
                replica,
            } => {
                let result = reassignment::start_rebuild(self, topic, partition, replica);
                return Ok(topic_outcomes([result]));
            }
            Command::SetThrottle { limit, expected } => {
                reassignment::set_throttle(self, limit, expected)?
            }
            Command::PauseReassignments {
                operation,
                is_paused,
            } => reassignment::set_paused(self, operation, is_paused)?,
            Command::SetZoning { topic, changes } => {
                let result = zones::set_zoning(self, topic, changes);
                return Ok(topic_outcomes([result]));
            }
            Command::RecoverPartitions { at_ms, partitions } => {
                return recovery::recover_partitions(self, at_ms, &partitions).map(Outcome::Topics);
            }

            Command::ChangeSecurity { id, change } => {
                return Ok(Outcome::Security(self.security.apply(id, change)?));
            }
            Command::ChangeBucket(change) => self.bucket.apply(change),
            Command::ChangeRestore(change) => return restore::change_restore(self, change),
            Command::TakeProducerIds { count } => {
                let first = self.next_producer_id;
                self.next_producer_id += i64::from(count);
                return Ok(Outcome::ProducerIds { first });
            }
        }

        Ok(Outcome::Done)
    }

    /// Returns the catalog with which the `survivors` continue after the metadata group has lost its majority. Every
    /// other node keeps its place in the assignments, but can return only with an empty data directory.
    pub(crate) fn recover_cluster(
        &self,
        plan_id: u64,
        at_ms: i64,
        survivors: &[NodeId],
        partitions: &[PartitionRecovery],
    ) -> Result<Catalog, CatalogError> {
        let mut catalog = self.clone();
        recovery::recover_cluster(&mut catalog, plan_id, at_ms, survivors, partitions)?;
        Ok(catalog)
    }

    /// After the recovery of the cluster, makes an observer zone a zone of voters: the `survivors` that take voters replace
    /// the lost nodes in the metadata group and in the `recovered` partitions. The lost nodes are drained, so that
    /// they get nothing if they return empty.
    pub(crate) fn promote_zone(
        &mut self,
        zone: &str,
        survivors: &[NodeId],
        recovered: &[PartitionRecovery],
    ) {
        zones::promote_zone(self, zone, survivors, recovered);
    }

    /// Returns the catalog of a new cluster of these `nodes`, in which `first` holds all data until the others join.
    /// Replicas of nodes that are not among them are reassigned to those that are.
    #[must_use]
    pub fn restore_cluster(
        &self,
        cluster: &ClusterHistory,
        first: NodeId,
        nodes: &[NodeId],
    ) -> Catalog {
        restore_cluster::restore_catalog(self, cluster, first, nodes)
    }
}

/// Each topic of a command has its own outcome, so a rejected one does not reject the command.
fn topic_outcomes(
    results: impl IntoIterator<Item = Result<TopicOutcome, CatalogError>>,
) -> Outcome {
    let outcomes = results
        .into_iter()
        .map(|result| result.unwrap_or_else(TopicOutcome::Rejected));
    Outcome::Topics(outcomes.collect())
}

//! The topic of a run and the user of its workload, created before the load. An external cluster's topic is deleted
//! afterwards.

use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_client::ClientError;

use super::{Plan, RunError, Stage, TICK};
use crate::cluster::TargetKind;
use crate::contain::UndoAction;
use crate::kafka::{
    Connection, Grant, all_metadata, call_any, create_topic, create_user, error_code,
};
use crate::output::Progress as Screen;
use crate::workload::{OUTPUT_TOPIC, STATE_TOPIC, TOPIC, remove_topic};

const CREATED_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Compacts all the time, and soon erases markers. Records have a fixed timestamp, by which Kafka would never roll.
const COMPACTED: [(&str, &str); 6] = [
    ("cleanup.policy", "compact"),
    ("max.compaction.lag.ms", "1000"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "1000"),
    ("message.timestamp.type", "LogAppendTime"),
    ("segment.ms", "1000"),
];

fn count_brokers(connection: &mut Connection) -> Result<usize, ClientError> {
    Ok(all_metadata(connection, CALL_TIMEOUT)?.brokers.len())
}

impl Stage {
    /// Does nothing unless this tool has secured the cluster.
    pub(super) fn create_workload_user(&self, grants: &[Grant]) -> Result<(), RunError> {
        let target = &self.world.target;
        if target.secrets.is_none() {
            return Ok(());
        }
        let created =
            self.on_client_host(|stage| create_user(&stage.bootstrap, &target.workload, grants));
        created.map_err(RunError::User)
    }

    /// Creates the topic and waits until every partition has a leader.
    pub(super) fn create_topic(&mut self, plan: &Plan) -> Result<(), RunError> {
        let deadline = Instant::now() + CREATED_TIMEOUT;
        let is_managed = !matches!(plan.target, TargetKind::Attached(_));
        let cluster = &plan.scenario.cluster;
        let awaits_all_nodes = is_managed && cluster.nodes > cluster.rf;
        self.on_client_host(|stage| {
            let mut is_created = is_managed;
            let mut last_error = String::new();
            while Instant::now() < deadline {
                for node in stage.bootstrap.iter() {
                    match node.connect(CALL_TIMEOUT).and_then(|mut connection| {
                        // Otherwise a node that registers late would get no replica.
                        if awaits_all_nodes
                            && count_brokers(&mut connection)? < cluster.nodes as usize
                        {
                            return Ok(error_code::BROKER_NOT_AVAILABLE);
                        }
                        stage.create_on(&mut connection, plan, TOPIC, &[])
                    }) {
                        Ok(error_code::TOPIC_ALREADY_EXISTS) if !is_created => {
                            return Err(RunError::TopicExists);
                        }
                        Ok(error_code::NONE | error_code::TOPIC_ALREADY_EXISTS) => {
                            if !is_created {
                                stage.register_topic_removal()?;
                            }
                            is_created = true;
                            if stage.view().leaders.iter().all(Option::is_some) {
                                return Ok(());
                            }
                            last_error = "not every partition has a leader".into();
                        }
                        Ok(code) => last_error = format!("error {code}"),
                        Err(failed) => last_error = failed.to_string(),
                    }
                }
                sleep(TICK * 10);
            }

            Err(RunError::Topic(CREATED_TIMEOUT, last_error))
        })
    }

    /// Creates the topics that the transactions write.
    pub(super) fn create_output_topics(&self, plan: &Plan) -> Result<(), RunError> {
        for (topic, configs) in [(OUTPUT_TOPIC, &[][..]), (STATE_TOPIC, &COMPACTED[..])] {
            self.on_client_host(|stage| {
                call_any(
                    &stage.bootstrap,
                    error_code::TOPIC_ALREADY_EXISTS,
                    |connection| stage.create_on(connection, plan, topic, configs),
                )
            })
            .map_err(|failed| RunError::Topic(CREATED_TIMEOUT, failed))?;
        }
        Ok(())
    }

    /// Leaves the cluster as it was found. A failed deletion is reported, but does not count against the cluster.
    pub(super) fn remove_topic(&self, screen: &Screen) {
        let is_removed = remove_topic(&self.bootstrap);
        // If the deletion is not permitted now, it will not be permitted later either.
        if self.world.undo.mark_done(self.topic_removal()).is_err() || !is_removed {
            screen.log(&format!(
                "the topic `{TOPIC}` could not be removed and is left behind"
            ));
        }
    }

    /// Records the undo action, since the run may be killed before it deletes the topic.
    fn register_topic_removal(&self) -> Result<(), RunError> {
        self.world
            .undo
            .register(self.topic_removal())
            .map_err(RunError::Undo)
    }

    fn topic_removal(&self) -> UndoAction {
        let attachment = match &self.world.target.kind {
            TargetKind::Attached(attachment) => Some(attachment),
            _ => None,
        };
        UndoAction::RemoveTopic {
            addresses: self
                .bootstrap
                .iter()
                .map(|node| node.address.clone())
                .collect(),
            client_config: attachment.and_then(|attachment| attachment.client_config.clone()),
            context: attachment.and_then(|attachment| attachment.context.clone()),
        }
    }

    fn create_on(
        &self,
        connection: &mut Connection,
        plan: &Plan,
        topic: &str,
        own_configs: &[(&str, &str)],
    ) -> Result<i16, ClientError> {
        let cluster = &plan.scenario.cluster;
        let partitions = i32::try_from(cluster.partitions).expect("a topic has few partitions");

        // An external cluster may be smaller than the scenario assumes.
        let replicas = cluster.rf.min(self.nodes());
        let least_replicas = cluster.min_isr.min(replicas);

        // No acknowledged record may expire: anything missing at the end counts as lost.
        let mut configs = vec![("retention.ms", "-1".to_owned())];
        if replicas > 1 && least_replicas > 0 {
            configs.push(("min.insync.replicas", least_replicas.to_string()));
        }
        configs.extend(
            own_configs
                .iter()
                .map(|(key, value)| (*key, (*value).to_owned())),
        );

        create_topic(
            connection,
            topic,
            partitions,
            i16::try_from(replicas).expect("a cluster has few nodes"),
            &configs,
            CALL_TIMEOUT,
        )
    }
}

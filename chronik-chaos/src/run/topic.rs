//! The topic of a run: created before the load, and deleted afterwards if the cluster is external.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_client::{ClientError, create_topic};

use super::{Plan, RunError, Stage, TICK};
use crate::contain::UndoAction;
use crate::kafka::{connect, error_code};
use crate::output::Progress as Screen;
use crate::target::TargetKind;
use crate::workload::{TOPIC, remove_topic};

const CREATED_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl Stage {
    /// Creates the topic and waits until every partition has a leader.
    pub(super) fn create_topic(&mut self, plan: &Plan) -> Result<(), RunError> {
        let deadline = Instant::now() + CREATED_TIMEOUT;
        let is_managed = !matches!(plan.target, TargetKind::Attached(_));
        self.on_client_host(|stage| {
            let (mut is_created, mut last_error) = (is_managed, String::new());
            while Instant::now() < deadline {
                for address in stage.bootstrap.iter() {
                    match stage.create_at(*address, plan) {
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

    /// Leaves the cluster as it was found. A failed deletion is reported, but does not count against the cluster.
    pub(super) fn remove_topic(&self, screen: &Screen) {
        let is_removed = remove_topic(&self.bootstrap);
        // If the deletion is not permitted now, it will not be permitted later either.
        let action = UndoAction::RemoveTopic(self.bootstrap.to_vec());
        if self.world.undo.mark_done(action).is_err() || !is_removed {
            screen.log(&format!(
                "the topic `{TOPIC}` could not be removed and is left behind"
            ));
        }
    }

    /// Records the undo action, since the run may be killed before it deletes the topic.
    fn register_topic_removal(&self) -> Result<(), RunError> {
        let action = UndoAction::RemoveTopic(self.bootstrap.to_vec());
        self.world.undo.register(action).map_err(RunError::Undo)
    }

    fn create_at(&self, address: SocketAddr, plan: &Plan) -> Result<i16, ClientError> {
        let cluster = &plan.scenario.cluster;
        let partitions = i32::try_from(cluster.partitions).expect("a topic has few partitions");
        // An external cluster may be smaller than the scenario assumes.
        let replicas = cluster.rf.min(self.nodes());
        let least_replicas = cluster.min_isr.min(replicas);
        // No acknowledged record may expire: anything missing at the end counts as lost.
        let configs = [
            ("retention.ms", "-1".to_owned()),
            ("min.insync.replicas", least_replicas.to_string()),
        ];
        let configs = if replicas > 1 {
            &configs[..]
        } else {
            &configs[..1]
        };
        let mut connection = connect(address, CALL_TIMEOUT)?;
        create_topic(
            &mut connection,
            TOPIC,
            partitions,
            i16::try_from(replicas).expect("a cluster has few nodes"),
            configs,
            CALL_TIMEOUT,
        )
    }
}

//! The topic of a run: created before the load, and deleted afterwards if the cluster is external.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chronik_client::{ClientError, create_topic};

use super::{Plan, RunFault, Stage, TICK};
use crate::contain::Promise;
use crate::kafka::{connect, error_code};
use crate::output::Progress as Screen;
use crate::target::TargetKind;
use crate::workload::{TOPIC, remove_topic, rest};

const CREATED_BOUND: Duration = Duration::from_secs(60);
const CALL_BOUND: Duration = Duration::from_secs(10);

impl Stage {
    /// Creates the topic and waits until every partition has a leader.
    pub(super) fn create_topic(&mut self, plan: &Plan) -> Result<(), RunFault> {
        let deadline = Instant::now() + CREATED_BOUND;
        let is_ours = !matches!(plan.target, TargetKind::Attached(_));
        self.at_clients(|stage| {
            let (mut is_made, mut said) = (is_ours, String::new());
            while Instant::now() < deadline {
                for address in stage.bootstrap.iter() {
                    match stage.create_at(*address, plan) {
                        Ok(error_code::TOPIC_ALREADY_EXISTS) if !is_made => {
                            return Err(RunFault::Occupied);
                        }
                        Ok(error_code::NONE | error_code::TOPIC_ALREADY_EXISTS) => {
                            if !is_made {
                                stage.promise_to_remove_topic()?;
                            }
                            is_made = true;
                            if stage.view().leaders.iter().all(Option::is_some) {
                                return Ok(());
                            }
                            said = "not every partition has a leader".into();
                        }
                        Ok(code) => said = format!("error {code}"),
                        Err(failed) => said = failed.to_string(),
                    }
                }
                rest(TICK * 10);
            }
            Err(RunFault::Topic(CREATED_BOUND, said))
        })
    }

    /// Leaves the cluster as it was found. A failed deletion is reported, but does not count against the cluster.
    pub(super) fn remove_topic(&self, screen: &Screen) {
        let is_removed = remove_topic(&self.bootstrap);
        // If the deletion is not permitted now, it will not be permitted later either.
        let promise = Promise::RemoveTopic(self.bootstrap.to_vec());
        if self.world.undo.keep(promise).is_err() || !is_removed {
            screen.say(&format!(
                "the topic `{TOPIC}` could not be removed and is left behind"
            ));
        }
    }

    /// Records the undo action, since the run may be killed before it deletes the topic.
    fn promise_to_remove_topic(&self) -> Result<(), RunFault> {
        let promise = Promise::RemoveTopic(self.bootstrap.to_vec());
        self.world.undo.promise(promise).map_err(RunFault::Undo)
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
        let mut connection = connect(address, CALL_BOUND)?;
        create_topic(
            &mut connection,
            TOPIC,
            partitions,
            i16::try_from(replicas).expect("a cluster has few nodes"),
            configs,
            CALL_BOUND,
        )
    }
}

//! The topic of a run and the user of its workload, created before the load. In a deployed cluster, topics
//! get the run's mark, by which its janitor deletes them.

use std::net::{SocketAddr, ToSocketAddrs};
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_client::ClientError;
use chronik_local::wait;

use super::{Plan, RunError, Stage, TICK};
use crate::contain::UndoAction;
use crate::kafka::{
    Connection, Grant, all_metadata, call_any, create_topic, create_user, error_code,
};
use crate::net::list_undelivered;
use crate::output::Progress as Screen;
use crate::workload::{OUTPUT_TOPIC, STATE_TOPIC, TOPIC};

const CREATED_TIMEOUT: Duration = Duration::from_secs(60);
/// TCP waits up to two minutes between two retransmissions.
const UNDELIVERED_TIMEOUT: Duration = Duration::from_secs(180);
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

    /// After a partition, the kernel retransmits the requests of an earlier run even though that run has exited. They name
    /// their topic, so the broker would append them to ours, and the checker would blame it for records that we never sent.
    pub(super) fn await_earlier_requests(&self, screen: &Screen) -> Result<(), RunError> {
        let mut brokers: Vec<SocketAddr> = Vec::new();
        for endpoint in self.bootstrap.iter() {
            brokers.extend(endpoint.address.to_socket_addrs().into_iter().flatten());
        }
        let earlier = list_undelivered(&brokers);
        if earlier.is_empty() {
            return Ok(());
        }

        screen.log("waiting for this machine to deliver the last requests of an earlier run");
        wait::until(
            "closed connections to the brokers to end",
            UNDELIVERED_TIMEOUT,
            || {
                list_undelivered(&brokers)
                    .is_disjoint(&earlier)
                    .then_some(())
            },
        )
        .map_err(|late| RunError::Topic(UNDELIVERED_TIMEOUT, late.to_string()))
    }

    /// Creates the topic and waits until every partition has a leader.
    pub(super) fn create_topic(&mut self, plan: &Plan) -> Result<(), RunError> {
        let deadline = Instant::now() + CREATED_TIMEOUT;
        let cluster = &plan.scenario.cluster;
        let awaits_all_nodes = self.rules.is_none() && cluster.nodes > cluster.rf;
        self.register_topic_removal()?;

        self.on_client_host(|stage| {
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
                        Ok(error_code::NONE | error_code::TOPIC_ALREADY_EXISTS) => {
                            stage.check_ownership(&[TOPIC.to_owned()])?;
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
        self.check_ownership(&[OUTPUT_TOPIC.to_owned(), STATE_TOPIC.to_owned()])
    }

    /// A topic that already exists may stem from our own attempt that timed out, or from another program. Its mark tells.
    pub(super) fn check_ownership(&self, topics: &[String]) -> Result<(), RunError> {
        let Some(rules) = &self.rules else {
            return Ok(());
        };
        match rules.mark.find_foreign(&self.bootstrap, topics) {
            Ok(None) => Ok(()),
            Ok(Some(name)) => Err(RunError::TopicExists(name)),
            Err(error) => Err(RunError::Topic(CREATED_TIMEOUT, error)),
        }
    }

    /// Comes before the first creation, because the run may be killed at any time.
    fn register_topic_removal(&self) -> Result<(), RunError> {
        if let Some(rules) = &self.rules
            && let Some(attachment) = self.world.target.kind.attachment()
        {
            let removal = UndoAction::RemoveTopics {
                cluster: Box::new(attachment.clone()),
                mark: rules.mark,
            };
            self.world.undo.register(removal).map_err(RunError::Undo)?;
        }
        Ok(())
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

        let replicas = cluster.rf;
        let least_replicas = cluster.min_isr.min(replicas);

        // No acknowledged record may expire: anything missing at the end counts as lost.
        let mut configs = vec![("retention.ms", "-1".to_owned())];
        if replicas > 1 && least_replicas > 0 {
            configs.push(("min.insync.replicas", least_replicas.to_string()));
        }
        configs.extend(self.rules.as_ref().map(|rules| rules.mark.config()));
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

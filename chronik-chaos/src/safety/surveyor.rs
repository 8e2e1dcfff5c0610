//! Takes a survey of a deployed cluster over the Kafka protocol. What it cannot read becomes an obstacle at the gate.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;

use chronik_admin::OBSERVERS_TAG;
use chronik_client::{ClientError, Partition};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{DescribeLogDirsRequest, ListPartitionReassignmentsRequest};

use super::availability::Symptom;
use super::leaders::probe_leader;
use super::list_some;
use super::survey::{Answer, Nodes, Survey};
use crate::cluster::{Attachment, HealthSource};
use crate::kafka::{
    AdminClient, CALL_TIMEOUT, Endpoint, NEEDS_ACLS, User, check_code, error_code, name_of,
};
use crate::remote::in_parallel;

/// A victim is expected to be silent, and should not hold up the survey.
const VICTIM_TIMEOUT: Duration = Duration::from_secs(1);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(15);
/// A healthy member of Kafka's quorum fetches twice a second.
const QUORUM_LAG_MAX_MS: i64 = 5_000;
/// The limit for Chronik, which gives no times.
const QUORUM_LAG_MAX_OFFSETS: i64 = 100;

#[derive(Clone, Debug)]
pub(super) struct Surveyor {
    is_chronik: bool,
    members: Nodes,
    endpoints: BTreeMap<i32, Endpoint>,
    health: HealthSource,
}

/// What a survey is to cover.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    /// It reads all that the gate needs, and not only nodes and partitions.
    pub(super) is_thorough: bool,
    /// The nodes that need not answer.
    pub(super) excused: Nodes,
    /// The excused nodes whose responses a fault delays. A ping would hold up the survey, so only their partitions are probed.
    pub(super) slowed: Nodes,
    /// Further nodes whose view of the cluster may be outdated.
    pub(super) recovering: Nodes,
}

impl Surveyor {
    pub(super) fn new(attachment: &Attachment, user: &User, health: HealthSource) -> Surveyor {
        Surveyor {
            is_chronik: attachment.is_chronik,
            members: attachment.brokers.iter().map(|member| member.id).collect(),
            endpoints: attachment.endpoints(user),
            health,
        }
    }

    pub(super) fn health(&self) -> &HealthSource {
        &self.health
    }

    pub(super) fn survey(&self, scope: &Scope) -> Survey {
        let mut survey = Survey {
            needs_majority: self.is_chronik,
            answers: self.ping_all(scope),
            ..Survey::default()
        };
        if let Err(obstacle) = self.read_cluster(scope, &mut survey) {
            survey.obstacles.push(obstacle);
        }
        survey
    }

    /// The free space of the fullest log directory, if the brokers tell it to this user.
    pub(super) fn read_least_free_bytes(&self) -> Option<u64> {
        let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
        self.endpoints
            .values()
            .filter_map(|endpoint| AdminClient::connect(endpoint).ok()?.send(&request).ok())
            .flat_map(|response| response.results)
            .filter_map(|dir| u64::try_from(dir.usable_bytes).ok())
            .min()
    }

    fn ping_all(&self, scope: &Scope) -> BTreeMap<i32, Answer> {
        BTreeMap::from_iter(in_parallel(&self.members, |id| {
            (*id, self.ping(*id, scope))
        }))
    }

    /// On Chronik only victims are asked, because the request wakes hibernating partitions, and because a leader that
    /// cannot reach a majority steps down, which Metadata shows.
    fn probe_leaders(&self, scope: &Scope, survey: &mut Survey) {
        let leaders = self.endpoints.iter().filter(|(id, _)| {
            survey.answers[*id] == Answer::Up && (!self.is_chronik || scope.excused.contains(*id))
        });
        let symptoms = in_parallel(leaders, |(id, endpoint)| {
            let is_touched = scope.excused.contains(id) || scope.recovering.contains(id);
            probe_leader(*id, endpoint, survey, is_touched && !self.is_chronik)
        });
        for (name, symptom) in symptoms.into_iter().flatten() {
            // The progress of a new leader must not hide a stale one.
            if symptom == Symptom::Unavailable || !survey.symptoms.contains_key(&name) {
                survey.symptoms.insert(name, symptom);
            }
        }
    }

    /// Connecting includes a request for the cluster id.
    fn ping(&self, id: i32, scope: &Scope) -> Answer {
        let Some(endpoint) = self.endpoints.get(&id) else {
            return Answer::Down;
        };
        if scope.slowed.contains(&id) {
            return Answer::Up;
        }
        let is_excused = scope.excused.contains(&id);
        let timeout = if is_excused {
            VICTIM_TIMEOUT
        } else {
            CALL_TIMEOUT
        };

        match endpoint.connect(timeout) {
            Ok(_) if self.is_chronik && !is_excused && lacks_quorum(id, endpoint) => Answer::CutOff,
            Ok(_) => Answer::Up,
            Err(ClientError::NotSent(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                Answer::Down
            }
            Err(ClientError::NotSent(error)) => {
                Answer::Silent(format!("{}: {error}", endpoint.address))
            }
            Err(error) => Answer::Silent(format!("{}: {error}", endpoint.address)),
        }
    }

    fn read_cluster(&self, scope: &Scope, survey: &mut Survey) -> Result<(), String> {
        let is_up = |id: &i32| survey.answers[id] == Answer::Up;
        let expected: Nodes = self.members.difference(&scope.excused).copied().collect();
        let is_complete = expected.iter().all(is_up);
        let source = self
            .members
            .iter()
            .filter(|id| is_up(id))
            .min_by_key(|id| (scope.excused.contains(id), scope.recovering.contains(id)))
            .ok_or("no node can tell the state of the cluster")?;

        let mut client = AdminClient::connect(&self.endpoints[source])?;
        let metadata = client.metadata(None).map_err(cannot_read("the metadata"))?;
        let controller = metadata.controller_id.0;
        survey.listed = metadata
            .brokers
            .iter()
            .map(|broker| broker.node_id.0)
            .collect();
        for topic in metadata.topics {
            let name = name_of(&topic);
            survey.topics.insert(
                name,
                topic
                    .partitions
                    .into_iter()
                    .map(without_observers)
                    .collect(),
            );
        }
        self.probe_leaders(scope, survey);

        // While a node is missing, the gate is closed anyway.
        if !scope.is_thorough || !is_complete {
            return Ok(());
        }

        read_quorum(&mut client, survey).map_err(cannot_read("the metadata quorum"))?;
        let names: Vec<String> = survey.topics.keys().cloned().collect();
        survey.min_insync = client
            .read_topic_config(&names, "min.insync.replicas")
            .map_err(cannot_read("min.insync.replicas"))?;

        // Only brokers with a quorum forward this request to their controller.
        if survey.voters.is_empty()
            && let Some(endpoint) = self.endpoints.get(&controller)
        {
            client = AdminClient::connect(endpoint)?;
        }
        let moving =
            list_reassigned_topics(&mut client).map_err(cannot_read("the reassignments"))?;
        if !moving.is_empty() {
            return Err(format!(
                "a reassignment is running for {}",
                list_some(moving, ", ")
            ));
        }

        for id in &expected {
            let hidden = list_hidden_topics(&self.endpoints[id], survey)
                .map_err(cannot_read("the log directories"))?;
            if !hidden.is_empty() {
                return Err(format!(
                    "ACLs hide {} from this user, who needs Describe and DescribeConfigs on all topics",
                    list_some(hidden, ", ")
                ));
            }
        }

        self.check_admin_api(scope)
    }

    fn check_admin_api(&self, scope: &Scope) -> Result<(), String> {
        // A refusal aborts the run, which then only has to see its victims recover.
        if !self.health.has_ports() || self.health.refusal().is_some() {
            return Ok(());
        }
        // During a fault the ports may be those of its victims, and the health would only reflect that fault.
        if !scope.excused.is_empty() {
            return Ok(());
        }

        let in_maintenance = self
            .health
            .find_node_in_maintenance(HEALTH_TIMEOUT)
            .map_err(cannot_read("the state of the nodes"))?;
        if let Some(id) = in_maintenance {
            return Err(format!(
                "node {id} is in maintenance, and may be stopped at any time"
            ));
        }

        // Chronik also knows of damaged files and full disks.
        let reasons = self
            .health
            .read_reasons(HEALTH_TIMEOUT)
            .map_err(cannot_read("the cluster's health"))?;
        if !reasons.is_empty() {
            return Err(format!(
                "`chronikctl health` reports {}",
                list_some(reasons, ", ")
            ));
        }
        Ok(())
    }
}

/// Whether a Chronik node serves clients but has lost its peers. Metadata does not show that once the quorum is gone.
/// Kafka cannot be asked this way, because a healthy broker forwards the request to a lost controller for half a minute.
fn lacks_quorum(id: i32, endpoint: &Endpoint) -> bool {
    let Ok(mut client) = AdminClient::connect(endpoint) else {
        return false;
    };

    // A node names itself as the controller if it leads the quorum, or if it reaches no leader.
    let names_itself = client
        .metadata(Some(&[]))
        .is_ok_and(|metadata| metadata.controller_id.0 == id);
    names_itself
        && client
            .describe_quorum()
            .is_err_and(|error| !error.contains(NEEDS_ACLS))
}

fn cannot_read(what: &'static str) -> impl FnOnce(String) -> String {
    move |error| format!("cannot read {what}: {error}")
}

/// Chronik lists observers as replicas, but they are never in the ISR and do not count towards a majority.
fn without_observers(mut partition: MetadataResponsePartition) -> Partition {
    if let Some(field) = partition.unknown_tagged_fields.remove(&OBSERVERS_TAG) {
        let (observers, _) = field.as_chunks::<4>();
        partition
            .replica_nodes
            .retain(|id| !observers.contains(&id.0.to_be_bytes()));
    }
    partition.into()
}

fn read_quorum(client: &mut AdminClient, survey: &mut Survey) -> Result<(), String> {
    let Some(log) = client.describe_quorum()? else {
        return Ok(());
    };
    survey.quorum_leader = Some(log.leader_id.0);
    survey.voters = log
        .current_voters
        .iter()
        .map(|voter| voter.replica_id.0)
        .collect();

    // The leader gives its present time as its own timestamp, so this machine's clock does not matter.
    let timestamps = log
        .current_voters
        .iter()
        .map(|voter| voter.last_caught_up_timestamp);
    let now_ms = timestamps.max().unwrap_or(-1);
    for member in log.current_voters.iter().chain(&log.observers) {
        let is_lagging = if now_ms >= 0 {
            now_ms.saturating_sub(member.last_caught_up_timestamp) > QUORUM_LAG_MAX_MS
        } else {
            log.high_watermark.saturating_sub(member.log_end_offset) > QUORUM_LAG_MAX_OFFSETS
        };
        if is_lagging {
            survey.lagging.insert(member.replica_id.0);
        }
    }
    Ok(())
}

fn list_reassigned_topics(client: &mut AdminClient) -> Result<Vec<String>, String> {
    let response = client.send(&ListPartitionReassignmentsRequest::default().with_topics(None))?;
    check_code(response.error_code)?;
    Ok(response
        .topics
        .iter()
        .map(|topic| topic.name.to_string())
        .collect())
}

/// Metadata silently leaves out the topics that the user may not describe, but a broker's log directories list them.
fn list_hidden_topics(endpoint: &Endpoint, survey: &Survey) -> Result<Vec<String>, String> {
    let mut client = AdminClient::connect(endpoint)?;
    let response = client.send(&DescribeLogDirsRequest::default().with_topics(None))?;
    check_code(response.error_code)?;
    if response.results.is_empty() {
        return Err(
            "the broker lists none, so the user probably lacks Describe on the cluster".into(),
        );
    }

    let mut unknown = BTreeSet::new();
    for dir in &response.results {
        check_code(dir.error_code)?;
        let names = dir.topics.iter().map(|topic| topic.name.to_string());
        unknown.extend(names.filter(|name| !survey.topics.contains_key(name)));
    }
    if unknown.is_empty() {
        return Ok(Vec::new());
    }

    // A topic may also have just been created or deleted. Only a hidden one is refused when it is requested by name.
    let unknown: Vec<String> = unknown.into_iter().collect();
    let topics = client.metadata(Some(&unknown))?.topics;
    let hidden = topics
        .iter()
        .filter(|topic| error_code::AUTHORIZATION_FAILED.contains(&topic.error_code));
    Ok(hidden.map(name_of).collect())
}

//! Names a lost quorum as the cause of a command's failure, whichever protocol the command used.
//!
//! A node without a quorum closes connections, times out, or reports that there is no leader. So after such a failure,
//! and only then, the cluster is asked for its state.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_admin::Code;
use chronik_admin::FindingCode;
use chronik_admin::client::Timeouts;
use chronik_admin::v1::{ClusterView, Reason};
use chronik_context::Interaction;
use futures_util::future::join_all;
use kafka_protocol::messages::MetadataResponse;
use tokio::time::timeout;

use crate::cluster::admin;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::nodes_are;
use crate::session::Session;

/// The beginning of the message, here and in the health that a node reports.
pub(crate) const NO_QUORUM: &str = "no quorum: ";
/// Maximum delay of a failure while its cause is looked up.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const BROKER_TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(1),
    call: Duration::from_secs(1),
};

/// Returns the failure unchanged unless the cluster is unavailable for lack of a quorum.
pub(crate) async fn explain_failure(session: &Session, failure: Failure) -> Failure {
    if failure.code() != Code::NoLeader.exit() {
        return failure;
    }
    let Some(mut lost) = probe(session).await else {
        return failure;
    };

    // A request that timed out may still take effect, so the operator must learn of the timeout.
    if failure.error.code == Code::Deadline {
        lost.error.message = format!("{} ({})", lost.error.message, failure.error.message);
    }
    lost
}

/// Returns `no quorum: nodes 1 and 2 are unreachable` if the queried node says so.
pub(crate) fn reported_loss(view: &ClusterView) -> Option<&str> {
    if !view.health.as_ref()?.quorum_lost {
        return None;
    }
    let reason = find_reason(view, FindingCode::NodeUnreachable)?;
    Some(&reason.message)
}

/// Returns the reason with this code for which the cluster is unhealthy.
pub(crate) fn find_reason(view: &ClusterView, code: FindingCode) -> Option<&Reason> {
    let mut reasons = view.health.iter().flat_map(|health| &health.reasons);
    reasons.find(|reason| reason.code == code.name())
}

/// Returns the failure to report if a Chronik cluster has lost its quorum.
pub(crate) async fn probe(session: &Session) -> Option<Failure> {
    let settings = &session.settings;
    // A command that has needed no password so far must not prompt for one now.
    settings
        .login
        .load(Interaction::Forbidden(PROBE_TIMEOUT))
        .ok()?;

    let lookup = async {
        let (message, hint) = match admin::view(session).await {
            Ok((_, view)) => (
                reported_loss(&view)?.to_owned(),
                "chronikctl doctor".to_owned(),
            ),
            Err(_) => (
                probe_brokers(session).await?,
                "chronikctl doctor, with the admin address of a running node as --admin".to_owned(),
            ),
        };
        Some(Failure::new(Code::NoLeader, message).hint(hint))
    };
    let limit = settings.timeouts.call.min(PROBE_TIMEOUT);
    timeout(limit, Box::pin(lookup)).await.ok()?
}

/// Without the admin API: a node that has no quorum lists all brokers, so each of them can be tried.
async fn probe_brokers(session: &Session) -> Option<String> {
    let bootstrap = &session.settings.context.bootstrap;
    let login = &session.settings.login;
    let mut kafka = Kafka::connect(bootstrap, BROKER_TIMEOUTS, login)
        .await
        .ok()?;
    session.check_cluster(&kafka.cluster_id).ok()?;
    // Kafka's controllers need not be brokers, so silent brokers say nothing about their quorum.
    if !kafka.is_chronik() {
        return None;
    }

    let metadata = kafka.metadata(None).await.ok()?;
    let probes = metadata.brokers.iter().map(|broker| async move {
        let address = [format!("{}:{}", broker.host, broker.port)];
        let connected = Kafka::connect(&address, BROKER_TIMEOUTS, login).await;
        // A broker that refuses the credentials is not silent.
        if connected.is_err_and(|failure| failure.error.code != Code::Unauthenticated) {
            Some(broker.node_id.0)
        } else {
            None
        }
    });
    let silent = join_all(probes).await.into_iter().flatten().collect();
    infer_loss(&metadata, &silent)
}

/// A silent broker that the metadata names as a leader may be unreachable from this machine only.
fn infer_loss(metadata: &MetadataResponse, silent: &BTreeSet<i32>) -> Option<String> {
    let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    let leaders = partitions.map(|partition| partition.leader_id);
    let mut leaders = leaders.chain([metadata.controller_id]);
    let is_lost = !silent.is_empty()
        && 2 * silent.len() >= metadata.brokers.len()
        && !leaders.any(|leader| silent.contains(&leader.0));
    if is_lost {
        Some(format!("{NO_QUORUM}{} unreachable", nodes_are(silent)))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;
    use kafka_protocol::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };

    use super::*;

    #[test]
    fn silent_brokers_are_a_lost_quorum_only_if_they_are_a_majority_and_lead_nothing() {
        let infer = |leader, silent: &[i32]| {
            let partition = MetadataResponsePartition::default().with_leader_id(BrokerId(leader));
            let topic = MetadataResponseTopic::default().with_partitions(vec![partition]);
            let metadata = MetadataResponse::default()
                .with_brokers(
                    [1, 2, 3]
                        .map(|id| MetadataResponseBroker::default().with_node_id(BrokerId(id)))
                        .to_vec(),
                )
                .with_controller_id(BrokerId(3))
                .with_topics(vec![topic]);
            infer_loss(&metadata, &silent.iter().copied().collect())
        };

        let lost = "no quorum: nodes 1 and 2 are unreachable";
        assert_eq!(infer(-1, &[1, 2]).as_deref(), Some(lost));
        assert_eq!(infer(-1, &[1]), None);
        assert_eq!(infer(2, &[1, 2]), None);
        assert_eq!(infer(-1, &[1, 2, 3]), None);
    }
}

//! Raft groups, the metadata quorum and reassignments from the admin API.

use chronik_admin::client::Client;
use chronik_admin::v1::{
    OperationsRequest, Progress, RaftGroup, RaftStatus, RaftStatusRequest, RaftView,
};

use crate::cluster::{
    Cluster, NodeId, Part, Quorum, QuorumMember, Reading, Reassignment, ReplicaLag, Sources, Why,
};
use crate::exit::Failure;

/// Loads all Raft groups, or those with a problem.
pub(crate) async fn load_raft(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    all: bool,
) -> Result<(), Failure> {
    let status = fetch(sources, "", all).await?;
    if !all {
        cluster.loaded_at_ms.remove(&Part::Raft);
    }

    for partition in cluster.partitions_mut() {
        partition.lagging.clear();
    }
    for group in &status.groups {
        if let Some((topic, index)) = split_name(&group.name)
            && let Some(partition) = cluster
                .topic_mut(topic)
                .and_then(|topic| topic.partition_mut(index))
        {
            let behind = progress(group).filter(|peer| peer.lag_entries > 0 || !peer.in_sync);
            partition.lagging.extend(behind.map(|peer| ReplicaLag {
                node: peer.node_id,
                entries: Reading::Measured(peer.lag_entries),
                ms: Reading::Measured(peer.lag_ms),
            }));
        }
    }

    cluster.admin.get_or_insert_default().raft = status;
    Ok(())
}

pub(crate) async fn load_quorum(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let status = fetch(sources, "meta", true).await?;
    cluster.quorum = Reading::measured_or(
        status.groups.first().and_then(read_quorum),
        Why::Unreachable,
    );
    Ok(())
}

pub(crate) async fn load_operations(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let call = |client: Client| async move {
        let service = client.placement();
        client
            .with_timeout(service.operations(OperationsRequest::default()))
            .await
    };
    let list = sources.query(call).await?;

    let running = list
        .operations
        .iter()
        .flat_map(|operation| &operation.reassignments);
    let running = running.filter_map(|moving| {
        let (topic, partition) = split_name(&moving.group)?;
        Some(Reassignment {
            topic: topic.to_owned(),
            partition,
            adding: moving.adding.clone(),
            removing: moving.removing.clone(),
        })
    });
    cluster.reassignments = Reading::Measured(running.collect());
    cluster.admin.get_or_insert_default().operations = list;
    Ok(())
}

async fn fetch(sources: &mut Sources<'_>, group: &str, all: bool) -> Result<RaftStatus, Failure> {
    let call = |client: Client| async move {
        let service = client.raft();
        let request = RaftStatusRequest {
            group: group.to_owned(),
            all,
        };
        client.with_timeout(service.status(request)).await
    };
    sources.query(call).await
}

fn read_quorum(group: &RaftGroup) -> Option<Quorum> {
    let view = leader_view(group).or_else(|| group.views.iter().max_by_key(|view| view.commit))?;
    let read_member = |id: &NodeId| {
        let peer = progress(group).find(|peer| peer.node_id == *id);
        let is_reachable = group
            .views
            .iter()
            .any(|view| view.node_id == *id && view.reachable);
        QuorumMember {
            id: *id,
            end_offset: peer.map(|peer| peer.matched),
            lag_ms: peer.map(|peer| peer.lag_ms),
            is_in_sync: is_reachable && peer.is_some_and(|peer| peer.in_sync),
        }
    };

    Some(Quorum {
        leader: group.leader,
        epoch: group.term?,
        high_watermark: view.commit,
        voters: view.voters.iter().map(read_member).collect(),
        observers: view.learners.iter().map(read_member).collect(),
    })
}

fn leader_view(group: &RaftGroup) -> Option<&RaftView> {
    group
        .views
        .iter()
        .find(|view| Some(view.node_id) == group.leader)
}

fn progress(group: &RaftGroup) -> impl Iterator<Item = &Progress> {
    leader_view(group)
        .into_iter()
        .flat_map(|view| &view.progress)
}

/// Splits `TOPIC/PARTITION`.
fn split_name(group: &str) -> Option<(&str, i32)> {
    let (topic, index) = group.rsplit_once('/')?;
    Some((topic, index.parse().ok()?))
}

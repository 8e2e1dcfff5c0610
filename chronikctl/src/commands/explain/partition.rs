//! `chronikctl explain partition`: the problems of a partition, and the nodes and reassignments that cause them.

use chronik_admin::Code;

use super::{Explanation, render, render_with_gaps};
use crate::cluster::{Part, Poller, Want, admin, placement};
use crate::diagnosis::chronik::partition::causes;
use crate::diagnosis::raft::in_term;
use crate::diagnosis::{HEALTH_PARTS, META, general};
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// As TOPIC/PARTITION, or meta
    #[arg(value_name = "TOPIC/PARTITION")]
    partition: String,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Poller::new(session);
    if poller.uses_admin().await? {
        return explain_with_admin(session, args).await;
    }
    if args.partition == META {
        return explain_controllers(&mut poller).await;
    }

    let mut want = Want::of(&HEALTH_PARTS).topic(general::topic_of(&args.partition)?);
    want.parts.remove(&Part::HiddenTopics);
    want.parts.insert(Part::ReplicaLag);
    let cluster = poller.refresh(&want).await?;
    let state = general::find_partition(cluster, &args.partition)?;

    let explanation = Explanation {
        subject: state.to_string(),
        state: describe_leader(state.partition.leader),
        causes: general::explain_partition(cluster, state),
    };
    Ok(render_with_gaps(cluster, explanation))
}

async fn explain_controllers(poller: &mut Poller<'_>) -> Result<Report, Failure> {
    let cluster = poller
        .refresh(&Want::of(&[Part::Nodes, Part::Quorum]))
        .await?;
    let explanation = Explanation {
        subject: META.to_owned(),
        state: describe_leader(general::find_controller(cluster)?),
        causes: Vec::from_iter(general::check_quorum(cluster)),
    };
    Ok(render_with_gaps(cluster, explanation))
}

fn describe_leader(leader: Option<u64>) -> String {
    match leader {
        Some(node) => format!("led by node {node}"),
        None => "no leader".to_owned(),
    }
}

async fn explain_with_admin(session: &Session, args: &Args) -> Result<Report, Failure> {
    let name = &args.partition;
    let (_, status) = admin::raft_status(session, name, true).await?;
    session.check_cluster(&status.cluster_id)?;
    let group = status.groups.first().ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no partition {name}"))
            .hint("chronikctl partition list")
    })?;
    let (_, view) = admin::view(session).await?;
    let list = placement::operations(session, None).await?;
    let leader = describe_leader(group.leader);
    let explanation = Explanation {
        subject: group.name.clone(),
        state: format!("{leader}{}", in_term(group.term)),
        causes: causes(group, &view, &list.operations),
    };
    Ok(render(&status.cluster_id, explanation))
}

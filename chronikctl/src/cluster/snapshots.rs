//! Lists the snapshots of the nodes, and their copies in the bucket.

use chronik_admin::client::Client;
use chronik_admin::v1::{SnapshotList, SnapshotListRequest};

use crate::exit::Failure;
use crate::session::Session;

/// Lists only the files on the nodes.
pub(crate) async fn fetch(
    session: &Session,
    node_id: Option<u64>,
) -> Result<(Client, SnapshotList), Failure> {
    query(
        session,
        SnapshotListRequest {
            node_id,
            bucket: false,
        },
    )
    .await
}

pub(crate) async fn fetch_with_bucket(
    session: &Session,
    node_id: Option<u64>,
) -> Result<(Client, SnapshotList), Failure> {
    query(
        session,
        SnapshotListRequest {
            node_id,
            bucket: true,
        },
    )
    .await
}

async fn query(
    session: &Session,
    request: SnapshotListRequest,
) -> Result<(Client, SnapshotList), Failure> {
    let call = |client: Client| async move {
        let snapshots = client.snapshots();
        client.with_timeout(snapshots.list(request)).await
    };
    let (client, list) = session.query(call).await?;
    session.check_cluster(&list.cluster_id)?;
    Ok((client, list))
}

//! Reads who may do what: ACLs, users, quotas and the security of the ports.

use chronik_admin::AdminError;
use chronik_admin::client::Client;
use chronik_admin::v1::{
    NodeStatusRequest, SecurityStatus, SecurityStatusRequest, UserList, UserListRequest,
};

use crate::exit::Failure;
use crate::session::Session;

pub(crate) async fn status(session: &Session) -> Result<(Client, SecurityStatus), Failure> {
    let query = |client: Client| async move {
        client
            .with_timeout(client.security().status(SecurityStatusRequest {}))
            .await
    };
    let (client, status) = session.query(query).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok((client, status))
}

pub(crate) async fn users(session: &Session) -> Result<(String, UserList), Failure> {
    query(session, async |to: &Client| {
        to.with_timeout(to.security().list_users(UserListRequest {}))
            .await
    })
    .await
}

/// Returns the response of the first node that has one, and the cluster's id, which the service's lists lack.
pub(crate) async fn query<T>(
    session: &Session,
    call: impl AsyncFn(&Client) -> Result<T, AdminError>,
) -> Result<(String, T), Failure> {
    let call = &call;
    let both = |client: Client| async move {
        let status = client
            .with_timeout(client.node().status(NodeStatusRequest {}))
            .await?;
        Ok((status.cluster_id, Box::pin(call(&client)).await?))
    };
    let (_, (cluster_id, response)) = session.query(both).await?;
    session.check_cluster(&cluster_id)?;
    Ok((cluster_id, response))
}

//! Reads who may do what: ACLs, users, quotas and the security of the ports.

pub(crate) mod kafka;

use chronik_admin::client::Client;
use chronik_admin::v1::{
    self, AclFilter, AclList, NodeStatusRequest, QuotaList, QuotaListRequest, SecurityStatus,
    SecurityStatusRequest, TokenList, TokenListRequest, UserList, UserListRequest,
};
use chronik_admin::{AdminError, Code};

use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::session::Session;

/// In the order of the flags of `quota set`.
pub(crate) const QUOTA_KEYS: [&str; 7] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
    "max_connections",
    "max_partitions",
];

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

/// Returns the cluster's id, and the ACLs that match any of the filters.
pub(crate) async fn acls(
    session: &Session,
    filters: &[AclFilter],
) -> Result<(String, AclList), Failure> {
    let from_admin = async |to: &Client| {
        let mut all = AclList::default();
        for filter in filters {
            let list = to
                .with_timeout(to.security().list_acls(filter.clone()))
                .await?;
            all.authorization_mode = list.authorization_mode;
            all.acls.extend(list.acls);
        }
        sort_acls(&mut all.acls);
        Ok(all)
    };
    let from_kafka = async |client: &mut Kafka| {
        Ok(AclList {
            acls: kafka::acls(client, None, filters).await?,
            authorization_mode: kafka::authorization_mode(client).to_owned(),
        })
    };
    read(session, from_admin, from_kafka).await
}

pub(crate) async fn users(session: &Session) -> Result<(String, UserList), Failure> {
    let from_admin = async |to: &Client| {
        to.with_timeout(to.security().list_users(UserListRequest {}))
            .await
    };
    let from_kafka = async |client: &mut Kafka| {
        let users = kafka::users(client, None).await?;
        Ok(UserList { users })
    };
    read(session, from_admin, from_kafka).await
}

pub(crate) async fn quotas(session: &Session) -> Result<(String, QuotaList), Failure> {
    let from_admin = async |to: &Client| {
        to.with_timeout(to.security().list_quotas(QuotaListRequest {}))
            .await
    };
    let from_kafka = async |client: &mut Kafka| {
        let quotas = kafka::quotas(client, None).await?;
        Ok(QuotaList { quotas })
    };
    read(session, from_admin, from_kafka).await
}

/// Prefers the admin API, which also knows roles and the authorization mode. Roles and ACLs are independent, so a
/// caller without the role may still have the right on the Kafka port.
async fn read<T>(
    session: &Session,
    from_admin: impl AsyncFn(&Client) -> Result<T, AdminError>,
    from_kafka: impl AsyncFn(&mut Kafka) -> Result<T, Failure>,
) -> Result<(String, T), Failure> {
    let through_kafka = Box::pin(async {
        let mut client = session.verified_kafka().await?;
        let list = from_kafka(&mut client).await?;
        Ok::<_, Failure>((client.cluster_id, list))
    });
    if !session.has_admin().await {
        return through_kafka.await;
    }

    let has_bootstrap = !session.settings.context.bootstrap.is_empty();
    match query(session, from_admin).await {
        Err(denied) if denied.error.code == Code::PermissionDenied && has_bootstrap => {
            through_kafka.await.or(Err(denied))
        }
        answer => answer,
    }
}

/// Also removes duplicates, since several filters can match the same ACL.
pub(crate) fn sort_acls(acls: &mut Vec<v1::Acl>) {
    acls.sort_by_cached_key(acl_fields);
    acls.dedup();
}

/// In the order in which ACLs are sorted and shown.
pub(crate) fn acl_fields(acl: &v1::Acl) -> [String; 7] {
    [
        &acl.principal,
        &acl.host,
        &acl.resource_type,
        &acl.resource_name,
        &acl.pattern_type,
        &acl.operation,
        &acl.permission,
    ]
    .map(String::clone)
}

/// The type and the name of each part of a quota's entity, by which quotas are sorted.
pub(crate) fn entity_key(quota: &v1::Quota) -> Vec<(String, Option<String>)> {
    quota
        .entity
        .iter()
        .map(|part| (part.entity_type.clone(), part.name.clone()))
        .collect()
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

pub(crate) async fn tokens(session: &Session) -> Result<(String, TokenList), Failure> {
    query(session, async |to: &Client| {
        to.with_timeout(to.security().list_tokens(TokenListRequest {}))
            .await
    })
    .await
}

//! Reads ACLs, SCRAM users and quotas through the Kafka protocol, as the values that the admin API has for them.
//!
//! Each function asks the given broker, or any broker.

use std::net::IpAddr;

use chronik_admin::v1::{Acl, AclFilter, Quota, QuotaEntityPart, User, UserCredential};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeClientQuotasRequest, DescribeUserScramCredentialsRequest,
};

use super::{entity_key, sort_acls};
use crate::exit::Failure;
use crate::kafka::{Kafka, Versioned, check, outcome, text};

/// The names of the values of one of the protocol's enumerations.
pub(crate) struct Names {
    first_code: i8,
    names: &'static [&'static str],
}

pub(crate) const RESOURCE_TYPES: Names = Names {
    first_code: 2,
    names: &[
        "topic",
        "group",
        "cluster",
        "transactional-id",
        "delegation-token",
        "user",
    ],
};
pub(crate) const PATTERN_TYPES: Names = Names {
    first_code: 2,
    names: &["match", "literal", "prefixed"],
};
pub(crate) const OPERATIONS: Names = Names {
    first_code: 2,
    names: &[
        "all",
        "read",
        "write",
        "create",
        "delete",
        "alter",
        "describe",
        "cluster-action",
        "describe-configs",
        "alter-configs",
        "idempotent-write",
        "create-tokens",
        "describe-tokens",
        "two-phase-commit",
    ],
};
pub(crate) const PERMISSIONS: Names = Names {
    first_code: 2,
    names: &["deny", "allow"],
};
pub(crate) const MECHANISMS: Names = Names {
    first_code: 1,
    names: &["SCRAM-SHA-256", "SCRAM-SHA-512"],
};

/// Brokers refuse this code, so a value that we cannot name never matches more than itself.
const UNKNOWN: i8 = 0;
/// In a filter, this code matches every value.
const ANY: i8 = 1;

impl Names {
    pub(crate) fn code(&self, name: &str) -> i8 {
        let mut numbered = (self.first_code..).zip(self.names);
        numbered
            .find(|(_, known)| **known == name)
            .map_or(UNKNOWN, |(code, _)| code)
    }

    /// Fails unless a name is one of these. `field` says what it names.
    pub(crate) fn require(&self, field: &str, name: &str) -> Result<(), String> {
        if self.code(name) == UNKNOWN {
            return Err(format!(
                "unknown {field} {name:?}; try {}",
                self.names.join(", ")
            ));
        }
        Ok(())
    }

    fn name(&self, code: i8) -> String {
        let mut numbered = (self.first_code..).zip(self.names);
        numbered
            .find(|(known, _)| *known == code)
            .map_or("unknown", |(_, name)| *name)
            .to_owned()
    }

    fn filter_code(&self, name: Option<&str>) -> i8 {
        name.map_or(ANY, |name| self.code(name))
    }
}

/// Kafka enforces its ACLs whenever it can list them. Chronik has a mode, which only its admin API shows.
pub(crate) fn authorization_mode(kafka: &Kafka) -> &'static str {
    if kafka.is_chronik() {
        "unknown"
    } else {
        "enforce"
    }
}

/// Spells a host as the broker does. Kafka compares hosts as text, and never abbreviates an IPv6 address.
pub(crate) fn spell_host(kafka: &Kafka, host: &str) -> String {
    match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V6(address)) if !kafka.is_chronik() => address
            .segments()
            .map(|segment| format!("{segment:x}"))
            .join(":"),
        Ok(address) => address.to_string(),
        Err(_) => host.to_owned(),
    }
}

pub(crate) async fn all_acls(kafka: &mut Kafka, broker: Option<i32>) -> Result<Vec<Acl>, Failure> {
    acls(kafka, broker, &[AclFilter::default()]).await
}

/// Returns the ACLs that match any of the filters. On a cluster without an authorizer they are not offered.
pub(crate) async fn acls(
    kafka: &mut Kafka,
    broker: Option<i32>,
    filters: &[AclFilter],
) -> Result<Vec<Acl>, Failure> {
    let mut acls = Vec::new();
    for filter in filters {
        let host = filter.host.as_ref().map(|host| spell_host(kafka, host));
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(RESOURCE_TYPES.filter_code(filter.resource_type.as_deref()))
            .with_resource_name_filter(filter.resource_name.as_deref().map(text))
            .with_pattern_type_filter(PATTERN_TYPES.filter_code(filter.pattern_type.as_deref()))
            .with_principal_filter(filter.principal.as_deref().map(text))
            .with_host_filter(host.as_deref().map(text))
            .with_operation(OPERATIONS.filter_code(filter.operation.as_deref()))
            .with_permission_type(PERMISSIONS.filter_code(filter.permission.as_deref()));

        let response = send(kafka, broker, &request).await?;
        if response.error_code == ResponseError::SecurityDisabled.code() {
            let message =
                "this cluster has no authorizer, so it has no ACLs and allows every request";
            return Err(Failure::not_offered(message)
                .hint("set authorizer.class.name on its brokers and controllers"));
        }
        check(
            response.error_code,
            "listing ACLs (needs Describe on the cluster)",
            None,
        )?;

        for resource in &response.resources {
            acls.extend(resource.acls.iter().map(|acl| Acl {
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                resource_type: RESOURCE_TYPES.name(resource.resource_type),
                pattern_type: PATTERN_TYPES.name(resource.pattern_type),
                resource_name: resource.resource_name.to_string(),
                operation: OPERATIONS.name(acl.operation),
                permission: PERMISSIONS.name(acl.permission_type),
            }));
        }
    }

    sort_acls(&mut acls);
    Ok(acls)
}

pub(crate) async fn users(kafka: &mut Kafka, broker: Option<i32>) -> Result<Vec<User>, Failure> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let response = send(kafka, broker, &request).await?;
    check(
        response.error_code,
        "listing users (needs Describe on the cluster)",
        None,
    )?;

    let mut users = Vec::new();
    for mut result in response.results {
        // With ZooKeeper, a user that has only quotas or was deleted is listed with this error.
        if result.error_code == ResponseError::ResourceNotFound.code() {
            continue;
        }
        outcome(
            result.error_code,
            "user",
            &result.user,
            result.error_message.as_ref(),
        )?;

        result.credential_infos.sort_by_key(|info| info.mechanism);
        let credentials = result.credential_infos.iter().map(|info| UserCredential {
            mechanism: MECHANISMS.name(info.mechanism),
            iterations: info.iterations.unsigned_abs(),
        });
        users.push(User {
            name: result.user.to_string(),
            credentials: credentials.collect(),
            role: None,
        });
    }

    users.retain(|user| !user.credentials.is_empty());
    users.sort_by(|first, second| first.name.cmp(&second.name));
    Ok(users)
}

pub(crate) async fn quotas(kafka: &mut Kafka, broker: Option<i32>) -> Result<Vec<Quota>, Failure> {
    let response = send(kafka, broker, &DescribeClientQuotasRequest::default()).await?;
    check(
        response.error_code,
        "listing quotas (needs DescribeConfigs on the cluster)",
        None,
    )?;

    let mut quotas = Vec::new();
    for mut entry in response.entries.into_iter().flatten() {
        // The parts come in any order, and we put the user before the client id.
        entry
            .entity
            .sort_by_key(|part| part.entity_type.as_str() != "user");
        let entity = entry.entity.iter().map(|part| QuotaEntityPart {
            entity_type: part.entity_type.to_string(),
            name: part.entity_name.as_deref().map(str::to_owned),
        });
        let values = entry
            .values
            .iter()
            .map(|limit| (limit.key.to_string(), limit.value));
        quotas.push(Quota {
            entity: entity.collect(),
            values: values.collect(),
        });
    }

    quotas.sort_by_cached_key(entity_key);
    Ok(quotas)
}

async fn send<R: Versioned>(
    kafka: &mut Kafka,
    broker: Option<i32>,
    request: &R,
) -> Result<R::Response, Failure> {
    match broker {
        Some(broker) => kafka.send(broker, request).await,
        None => kafka.send_any(request).await,
    }
}

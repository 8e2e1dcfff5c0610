//! The ACLs of a cluster, read through the Kafka protocol.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::DescribeAclsRequest;

use super::{Cluster, Selection};
use crate::exit::Failure;
use crate::kafka::check;

/// The numbers are those of the protocol.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Acl {
    resource_type: i8,
    name: String,
    is_prefixed: bool,
    principal: String,
    pub(super) host: String,
    operation: i8,
    is_allowed: bool,
}

const DESCRIBE_ACLS: i16 = 2;
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const PREFIXED: i8 = 4;
const ALLOW: i8 = 3;
/// The names of the numbers from 2 on.
const RESOURCE_TYPES: &str = "topic group cluster transactional-id delegation-token user";
const OPERATIONS: &str = "all read write create delete alter describe cluster-action describe-configs \
    alter-configs idempotent-write create-tokens describe-tokens two-phase-commit";

/// Returns none if the cluster has no authorizer.
pub(super) async fn read(cluster: &mut Cluster) -> Result<Option<BTreeSet<Acl>>, Failure> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = cluster.kafka.call_any(DESCRIBE_ACLS, &request).await?;
    if response.error_code == ResponseError::SecurityDisabled.code() {
        return Ok(None);
    }

    let what = format!("context {}", cluster.context);
    check(response.error_code, &what, None)?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| Acl {
            resource_type: resource.resource_type,
            name: resource.resource_name.to_string(),
            is_prefixed: resource.pattern_type == PREFIXED,
            principal: acl.principal.to_string(),
            // Kafka keeps the spelling of an address, and Chronik does not.
            host: match acl.host.parse::<IpAddr>() {
                Ok(address) => address.to_canonical().to_string(),
                Err(_) => acl.host.to_string(),
            },
            operation: acl.operation,
            is_allowed: acl.permission_type == ALLOW,
        })
    });
    Ok(Some(acls.collect()))
}

/// Returns the ACLs that the target needs: without those that name an unselected topic, and with the names of the copies.
pub(super) fn translate(acls: BTreeSet<Acl>, selection: &Selection) -> BTreeSet<Acl> {
    let translate = |acl: Acl| {
        if acl.resource_type == TOPIC && acl.name != "*" {
            if acl.is_prefixed || selection.includes(&acl.name) {
                Some(Acl {
                    name: selection.copy_name(&acl.name),
                    ..acl
                })
            } else {
                None
            }
        } else {
            Some(acl)
        }
    };
    acls.into_iter().filter_map(translate).collect()
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name_of = |names: &'static str, number: i8| {
            let mut numbered = names.split(' ').zip(2..);
            let found = numbered.find(|(_, known)| *known == number);
            found.map_or("unknown", |(name, _)| name)
        };
        write!(
            f,
            "{} {} from {} to {} {}:{}{}",
            if self.is_allowed { "allow" } else { "deny" },
            self.principal,
            self.host,
            name_of(OPERATIONS, self.operation),
            name_of(RESOURCE_TYPES, self.resource_type),
            self.name,
            if self.is_prefixed { "*" } else { "" },
        )
    }
}

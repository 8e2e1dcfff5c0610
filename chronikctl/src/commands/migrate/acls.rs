//! The ACLs of a cluster, read through the Kafka protocol.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use super::{Cluster, Selection};
use crate::cluster::access;
use crate::exit::Failure;

/// An ACL in a form that two clusters can be compared by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Acl {
    resource_type: String,
    name: String,
    is_prefixed: bool,
    principal: String,
    pub(super) host: String,
    operation: String,
    permission: String,
}

/// Returns none if the cluster has no authorizer.
pub(super) async fn read(cluster: &mut Cluster) -> Result<Option<BTreeSet<Acl>>, Failure> {
    let acls = match access::kafka::all_acls(&mut cluster.kafka, None).await {
        Ok(acls) => acls,
        Err(failure) if failure.is_not_offered() => return Ok(None),
        Err(failure) => return Err(cluster.name_context(failure)),
    };

    let acls = acls.into_iter().map(|acl| Acl {
        resource_type: acl.resource_type,
        name: acl.resource_name,
        is_prefixed: acl.pattern_type == "prefixed",
        principal: acl.principal,
        // Kafka keeps the spelling of an address, and Chronik does not.
        host: match acl.host.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) => acl.host,
        },
        operation: acl.operation,
        permission: acl.permission,
    });
    Ok(Some(acls.collect()))
}

/// Returns the ACLs that the target needs: without those that name an unselected topic, and with the names of the copies.
pub(super) fn translate(acls: BTreeSet<Acl>, selection: &Selection) -> BTreeSet<Acl> {
    let translate = |acl: Acl| {
        if acl.resource_type == "topic" && acl.name != "*" {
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
        write!(
            f,
            "{} {} from {} to {} {}:{}{}",
            self.permission,
            self.principal,
            self.host,
            self.operation,
            self.resource_type,
            self.name,
            if self.is_prefixed { "*" } else { "" },
        )
    }
}

//! Sets up the ACLs of a secured cluster of Chronik or Apache Kafka as its administrator.

use std::error::Error;
use std::time::Duration;

use chronik_local::{Node, wait};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use kafka_protocol::protocol::StrBytes;

// Kafka's codes of resource types and operations.
pub const TOPIC: i8 = 2;
pub const GROUP: i8 = 3;
pub const CLUSTER: i8 = 4;
pub const ALL: i8 = 2;
pub const READ: i8 = 3;
pub const WRITE: i8 = 4;
pub const DESCRIBE: i8 = 8;

const ANY: i8 = 1;
const LITERAL: i8 = 3;
const ALLOW: i8 = 3;
const VERSION: i16 = 2;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Principal, operation, resource type and resource name.
pub type Grant<'a> = (&'a str, i8, i8, &'a str);

/// Replaces all ACLs, and returns once every node has the new ones.
pub fn replace(nodes: &[&Node], grants: &[Grant<'_>]) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut connection = nodes[0].kafka_endpoint().connect(TIMEOUT)?;
    let all = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let delete = DeleteAclsRequest::default().with_filters(vec![all]);
    let deleted = connection.call(VERSION, &delete, TIMEOUT)?;
    let mut codes = vec![deleted.filter_results[0].error_code];
    for grant in grants {
        let create = CreateAclsRequest::default().with_creations(vec![to_creation(grant)]);
        codes.push(connection.call(VERSION, &create, TIMEOUT)?.results[0].error_code);
    }

    if codes.iter().any(|&code| code != 0) {
        return Err(format!("the ACLs were not replaced; error codes {codes:?}").into());
    }

    let describe = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);

    for node in nodes {
        let mut connection = node.kafka_endpoint().connect(TIMEOUT)?;
        wait::until("the new ACLs", TIMEOUT, || {
            let found = connection.call(VERSION, &describe, TIMEOUT).ok()?;
            let count: usize = found
                .resources
                .iter()
                .map(|resource| resource.acls.len())
                .sum();
            (count == grants.len()).then_some(())
        })?;
    }

    Ok(())
}

fn to_creation(&(principal, operation, resource_type, name): &Grant<'_>) -> AclCreation {
    AclCreation::default()
        .with_resource_type(resource_type)
        .with_resource_name(StrBytes::from_string(name.to_owned()))
        .with_resource_pattern_type(LITERAL)
        .with_principal(StrBytes::from_string(principal.to_owned()))
        .with_host(StrBytes::from_static_str("*"))
        .with_operation(operation)
        .with_permission_type(ALLOW)
}

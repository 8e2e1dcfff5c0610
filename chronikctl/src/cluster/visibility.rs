//! Finds out whether ACLs hide topics, groups or transactional ids from this user.
//!
//! Brokers leave them out of their lists without a word, but refuse a request for one by name, even if it does not exist.

use std::collections::BTreeSet;

use chronik_admin::v1::AclFilter;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    DescribeGroupsRequest, DescribeTransactionsRequest, GroupId, TransactionalId,
};

use super::access::kafka::acls;
use crate::exit::Failure;
use crate::kafka::{Kafka, check, text};

/// Only a super user, or an ACL for all names, allows describing a name that is made up.
const MADE_UP_NAME: &str = "chronikctl-visibility-probe";

pub(super) async fn require_all_topics(kafka: &mut Kafka) -> Result<(), Failure> {
    require_topics_with_prefix(kafka, "").await
}

pub(crate) async fn require_topics_with_prefix(
    kafka: &mut Kafka,
    prefix: &str,
) -> Result<(), Failure> {
    let names = list_probes(kafka, "topic", prefix).await?;
    for topic in kafka.metadata(Some(&names)).await?.topics {
        if topic.error_code == ResponseError::TopicAuthorizationFailed.code() {
            return check(topic.error_code, "topics", None);
        }
    }
    Ok(())
}

pub(super) async fn require_all_groups(kafka: &mut Kafka) -> Result<(), Failure> {
    let names = list_probes(kafka, "group", "").await?;
    let ids = names.iter().map(|name| GroupId(text(name)));
    let request = DescribeGroupsRequest::default().with_groups(ids.collect());
    for group in kafka.send_any(&request).await?.groups {
        if group.error_code == ResponseError::GroupAuthorizationFailed.code() {
            return check(group.error_code, "groups", None);
        }
    }
    Ok(())
}

pub(super) async fn require_all_transactional_ids(kafka: &mut Kafka) -> Result<(), Failure> {
    let names = list_probes(kafka, "transactional-id", "").await?;
    let ids = names.iter().map(|name| TransactionalId(text(name)));
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids.collect());
    for state in kafka.send_any(&request).await?.transaction_states {
        if state.error_code == ResponseError::TransactionalIdAuthorizationFailed.code() {
            let subject = "finding hanging transactions (needs Describe on all transactional ids)";
            return check(state.error_code, subject, None);
        }
    }
    Ok(())
}

/// Returns the names with this prefix to ask for: a made-up one, and each that an ACL denies to any principal. The
/// protocol does not tell callers their own principal.
async fn list_probes(
    kafka: &mut Kafka,
    resource_type: &str,
    prefix: &str,
) -> Result<Vec<String>, Failure> {
    let filter = AclFilter {
        resource_type: Some(resource_type.to_owned()),
        permission: Some("deny".to_owned()),
        ..AclFilter::default()
    };
    let denials = match acls(kafka, None, &[filter]).await {
        Ok(denials) => denials,
        Err(failure) if failure.error.retryable => return Err(failure),
        // The cluster has no ACLs, or does not show them to this user.
        Err(_) => Vec::new(),
    };

    let mut names = BTreeSet::from([format!("{prefix}{MADE_UP_NAME}")]);
    for acl in denials {
        if matches!(acl.operation.as_str(), "describe" | "all")
            && acl.resource_name != "*"
            && acl.resource_name.starts_with(prefix)
        {
            names.insert(acl.resource_name);
        }
    }
    Ok(names.into_iter().collect())
}

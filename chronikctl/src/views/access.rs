//! Describes ACLs, users and quotas in words.

use chronik_admin::v1::{self, QuotaEntityPart, UserCredential};

use crate::cluster::access::acl_fields;
use crate::output::{Warning, bytes, listed};

/// `allow User:alice read on topic shop. (prefixed) from any host`.
pub(crate) fn describe_acl(acl: &v1::Acl) -> String {
    let [
        principal,
        host,
        resource_type,
        name,
        pattern,
        operation,
        permission,
    ] = acl_fields(acl);
    let host = if host == "*" { "any host" } else { &host };
    format!(
        "{permission} {principal} {operation} on {resource_type} {name} ({pattern}) from {host}"
    )
}

/// `SCRAM-SHA-256,SCRAM-SHA-512`.
pub(crate) fn describe_credentials(credentials: &[UserCredential]) -> String {
    let mechanisms = credentials.iter().map(|credential| &credential.mechanism);
    listed(&Vec::from_iter(mechanisms))
}

/// `user=alice,client-id=<default>`, as in Kafka's tools.
pub(crate) fn describe_entity(parts: &[QuotaEntityPart]) -> String {
    let parts = parts.iter().map(|part| {
        format!(
            "{}={}",
            part.entity_type,
            part.name.as_deref().unwrap_or("<default>")
        )
    });
    parts.collect::<Vec<_>>().join(",")
}

pub(crate) fn format_quota(key: &str, limit: Option<f64>) -> String {
    match limit {
        None => "none".to_owned(),
        Some(limit) if key.ends_with("_byte_rate") => format!("{}/s", bytes(limit as u64)),
        Some(limit) if key.ends_with("_percentage") => format!("{limit}%"),
        Some(limit) if key == "max_connections" => limit.to_string(),
        Some(limit) if key == "max_partitions" => format!("{limit} in the cluster"),
        Some(limit) => format!("{limit}/s"),
    }
}

pub(crate) fn describe_quota_change(key: &str, before: Option<f64>, after: Option<f64>) -> String {
    if before == after {
        format!("{key} stays {}", format_quota(key, after))
    } else {
        format!(
            "{key} {} -> {}",
            format_quota(key, before),
            format_quota(key, after)
        )
    }
}

pub(crate) fn warn_unless_enforced(mode: &str) -> Option<Warning> {
    if mode == "enforce" {
        return None;
    }

    if mode == "unknown" {
        return Some(Warning {
            code: "ACL_MODE_UNKNOWN".to_owned(),
            message: "only Chronik's admin API shows whether the ACLs are enforced".to_owned(),
        });
    }

    Some(Warning {
        code: "ACLS_NOT_ENFORCED".to_owned(),
        message: format!(
            "the authorization mode is {mode}, so every Kafka request is allowed; see chronikctl security mode enforce --dry-run"
        ),
    })
}

//! The ACLs, SCRAM users and quotas of the source that the target lacks or would refuse.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, DescribeClientQuotasRequest, DescribeUserScramCredentialsRequest,
};

use crate::cluster::access;
use crate::commands::migrate::findings::Severity::{Error, Warning};
use crate::commands::migrate::findings::{Findings, Rule};
use crate::commands::migrate::{Cluster, Selection, acls};
use crate::exit::Failure;
use crate::kafka::{check, rejection};
use crate::session::Session;

/// Of the requests about quotas and SCRAM credentials.
const VERSION: i16 = 0;

const ACL_REFUSED: Rule = Rule(Error, "ACL_REFUSED", "create an ACL for each address");
const ACL_MISSING: Rule = Rule(
    Warning,
    "ACL_MISSING",
    "chronikctl acl create; MirrorMaker copies only some ACLs",
);
const NOT_ENFORCED: Rule = Rule(
    Warning,
    "ACLS_NOT_ENFORCED",
    "chronikctl security mode enforce",
);
const USER_MISSING: Rule = Rule(
    Warning,
    "USER_MISSING",
    "chronikctl user create, with the password, which Kafka does not reveal",
);
const QUOTA_REFUSED: Rule = Rule(
    Error,
    "QUOTA_REFUSED",
    "chronikctl quota set --help lists what can replace it",
);
const QUOTA_MISSING: Rule = Rule(Warning, "QUOTA_MISSING", "chronikctl quota set");

pub(super) async fn check_acls(
    session: &Session,
    source: &mut Cluster,
    target: &mut Cluster,
    selection: &Selection,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let Some(wanted) = acls::read(source).await? else {
        return Ok(());
    };

    let wanted = acls::translate(wanted, selection);
    findings.count("ACL", wanted.len() as u64);
    let present = acls::read(target).await?.unwrap_or_default();
    // CreateAcls cannot only validate.
    for acl in wanted.difference(&present) {
        if acl.host.contains('/') {
            findings.add(ACL_REFUSED, acl, "Chronik has no address ranges")
        } else {
            findings.add(ACL_MISSING, acl, "the target lacks this ACL")
        }
    }

    if !wanted.is_empty() && session.has_admin().await {
        let mode = Box::pin(access::status(session))
            .await?
            .1
            .authorization_mode;
        if mode != "enforce" {
            let message = format!("the source has ACLs, and the target's mode is {mode}");
            findings.add(NOT_ENFORCED, "cluster", message);
        }
    }

    Ok(())
}

pub(super) async fn check_users(
    source: &mut Cluster,
    target: &mut Cluster,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let wanted = read_users(source).await?;
    if !wanted.is_empty() {
        findings.count("user", wanted.len() as u64);
        for user in wanted.difference(&read_users(target).await?) {
            findings.add(USER_MISSING, user, "the target lacks this SCRAM user");
        }
    }
    Ok(())
}

async fn read_users(cluster: &mut Cluster) -> Result<BTreeSet<String>, Failure> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let response = cluster.kafka.call_any(VERSION, &request).await?;
    let what = format!("context {}", cluster.context);
    check(response.error_code, &what, None)?;
    let users = response.results.iter();
    Ok(users.map(|result| result.user.to_string()).collect())
}

pub(super) async fn check_quotas(
    source: &mut Cluster,
    target: &mut Cluster,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let mut wanted = read_quotas(source).await?;
    if wanted.is_empty() {
        return Ok(());
    }

    findings.count("quota", wanted.len() as u64);
    let present = read_quotas(target).await?;
    wanted.retain(|quota, _| !present.contains_key(quota));
    for (quota, entry) in wanted {
        let request = AlterClientQuotasRequest::default()
            .with_entries(vec![entry])
            .with_validate_only(true);
        for result in target.kafka.call_any(VERSION, &request).await?.entries {
            if result.error_code == 0 {
                findings.add(QUOTA_MISSING, &quota, "the target lacks this quota");
                continue;
            }
            let message = result.error_message.as_deref();
            let failure = rejection(result.error_code, "the target", message);
            if failure.error.code != chronik_admin::Code::InvalidArgument {
                return Err(failure);
            }
            findings.add(QUOTA_REFUSED, &quota, failure.error.message);
        }
    }

    Ok(())
}

/// Returns each quota as text, with the entry that would set it.
async fn read_quotas(cluster: &mut Cluster) -> Result<BTreeMap<String, EntryData>, Failure> {
    let request = DescribeClientQuotasRequest::default();
    let response = cluster.kafka.call_any(VERSION, &request).await?;
    let what = format!("context {}", cluster.context);
    check(response.error_code, &what, None)?;

    let mut quotas = BTreeMap::new();
    for described in response.entries.into_iter().flatten() {
        let mut entity = Vec::new();
        let mut names = Vec::new();
        for part in described.entity {
            let name = part.entity_name.as_deref().unwrap_or("(default)");
            names.push(format!("{}={name}", part.entity_type));
            entity.push(
                EntityData::default()
                    .with_entity_type(part.entity_type)
                    .with_entity_name(part.entity_name),
            );
        }

        names.sort();
        for limit in described.values {
            let quota = format!("{} {}={}", names.join(" "), limit.key, limit.value);
            let set = OpData::default()
                .with_key(limit.key)
                .with_value(limit.value);
            let entry = EntryData::default().with_entity(entity.clone());
            quotas.insert(quota, entry.with_ops(vec![set]));
        }
    }

    Ok(quotas)
}

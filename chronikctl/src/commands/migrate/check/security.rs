//! The ACLs, SCRAM users and quotas of the source that the target lacks or would refuse.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::Code;
use chronik_admin::v1::AlterQuotaRequest;

use crate::change::access::kafka::send_quota;
use crate::cluster::access;
use crate::commands::migrate::findings::Severity::{Error, Warning};
use crate::commands::migrate::findings::{Findings, Rule};
use crate::commands::migrate::{Cluster, Selection, acls};
use crate::exit::Failure;
use crate::session::Session;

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
    let users = access::kafka::users(&mut cluster.kafka, None).await;
    let users = users.map_err(|failure| cluster.name_context(failure))?;
    Ok(users.into_iter().map(|user| user.name).collect())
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
    for (quota, request) in wanted {
        match send_quota(&mut target.kafka, &request, "the target", true).await {
            Ok(()) => findings.add(QUOTA_MISSING, &quota, "the target lacks this quota"),
            Err(refused) if refused.error.code == Code::InvalidArgument => {
                findings.add(QUOTA_REFUSED, &quota, refused.error.message)
            }
            Err(failure) => return Err(failure),
        }
    }

    Ok(())
}

/// Returns each quota as text, with the request that would set it.
async fn read_quotas(
    cluster: &mut Cluster,
) -> Result<BTreeMap<String, AlterQuotaRequest>, Failure> {
    let listed = access::kafka::quotas(&mut cluster.kafka, None).await;

    let mut quotas = BTreeMap::new();
    for quota in listed.map_err(|failure| cluster.name_context(failure))? {
        let mut names = Vec::from_iter(quota.entity.iter().map(|part| {
            format!(
                "{}={}",
                part.entity_type,
                part.name.as_deref().unwrap_or("(default)")
            )
        }));
        names.sort();

        for (key, value) in quota.values {
            let description = format!("{} {key}={value}", names.join(" "));
            let request = AlterQuotaRequest {
                entity: quota.entity.clone(),
                set: BTreeMap::from([(key, value)]),
                ..AlterQuotaRequest::default()
            };
            quotas.insert(description, request);
        }
    }

    Ok(quotas)
}

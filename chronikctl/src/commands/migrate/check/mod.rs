//! `chronikctl migrate check`: what in the source would behave differently on the target. It changes neither.

mod brokers;
mod security;
mod topics;

use super::findings::{Findings, Rule, Severity};
use super::{Cluster, Selection};
use crate::exit::Failure;
use crate::output::{Progress, Report};
use crate::session::Session;

const OFFSET_FORMAT: Rule = Rule(
    Severity::Info,
    "OFFSET_FORMAT",
    "if a lag monitor reads __consumer_offsets, make sure that it supports that version",
);
const SHARE_GROUP: Rule = Rule(
    Severity::Error,
    "SHARE_GROUP",
    "move the application to a consumer group, or leave its topics on Kafka",
);
const STREAMS_GROUP: Rule = Rule(
    Severity::Error,
    "STREAMS_GROUP",
    "restart the application with group.protocol=classic",
);

pub(super) async fn run(session: &Session, selection: &Selection) -> Result<Report, Failure> {
    let (mut source, mut target) = selection.connect(session).await?;
    let source = &mut source;
    let target = &mut target;
    let mut findings = Findings::default();
    let selected = selection.topics(source, &mut findings)?;
    let mut progress = Progress::new();
    let mut effects = topics::Effects::new();
    for (done, topic) in (0..).zip(&selected) {
        progress.show_count(done, selected.len() as u64, "topic", None);
        let outcome = topics::check(source, target, topic, &mut effects, &mut findings).await;
        findings.record_failure(&topic.name, outcome);
    }

    progress.end();
    brokers::check_racks(source, target, &mut findings);
    let outcome = brokers::check_configs(source, target, &mut findings).await;
    findings.record_failure("broker configs", outcome);

    let outcome = check_groups(source, &mut findings).await;
    findings.record_failure("groups", outcome);
    let outcome = security::check_acls(session, source, target, selection, &mut findings).await;
    findings.record_failure("ACLs", outcome);

    let outcome = security::check_users(source, target, &mut findings).await;
    findings.record_failure("users", outcome);
    let outcome = security::check_quotas(source, target, &mut findings).await;
    findings.record_failure("quotas", outcome);

    let headlines = [
        "nothing was found that prevents the migration",
        "NOT READY: resolve the errors before the migration",
    ];
    Ok(findings.report(source, target, headlines))
}

async fn check_groups(source: &mut Cluster, findings: &mut Findings) -> Result<(), Failure> {
    for group in source.groups().await? {
        findings.count("group", 1);
        let (rule, message) = match group.protocol_type.as_str() {
            "share" => (SHARE_GROUP, "Chronik has no share groups"),
            "streams" => (STREAMS_GROUP, "Chronik has no streams group protocol"),
            "consumer" => (
                OFFSET_FORMAT,
                "offsets are stored in value version 4, as from Kafka 4.1 on",
            ),
            _ => continue,
        };
        findings.add(rule, group.group, message);
    }
    Ok(())
}

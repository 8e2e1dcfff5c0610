//! The plan of a run as the user reads it before giving consent.

use std::collections::BTreeSet;

use super::Rules;
use super::steps::start_of;
use super::watchdog::unavailable_max;
use crate::cluster::Attachment;
use crate::remote::DEADLINE_MARGIN;
use crate::run::Plan;
use crate::scenario::{NodeIds, Scenario};
use crate::schedule::Planned;
use crate::soak::TOPIC_PREFIX;
use crate::span::Span;
use crate::verdict::name_contract;
use crate::workload::{GROUP, OUTPUT_TOPIC, STATE_TOPIC, TOPIC, TRANSACTIONAL_ID_PREFIX};

pub(super) fn name_cluster(attachment: &Attachment) -> String {
    let name = attachment.name();
    let software = if attachment.is_chronik {
        "Chronik"
    } else {
        "Kafka"
    };
    let ids: Vec<String> = attachment
        .brokers
        .iter()
        .map(|member| member.id.to_string())
        .collect();
    format!(
        "{name}: {software} with nodes {} and the id {}",
        ids.join(", "),
        attachment.cluster_id
    )
}

pub(super) fn describe_plan(
    plan: &Plan,
    attachment: &Attachment,
    rules: &Rules,
    caveats: &BTreeSet<String>,
) -> String {
    let scenario = &plan.scenario;
    let ids = NodeIds::new(attachment.brokers.iter().map(|member| member.id).collect());
    let mut text = format!("Plan for {}, seed {}", scenario.name, plan.seed);
    let mut add = |mut label: &str, lines: Vec<String>| {
        for line in lines {
            text += &format!("\n  {label:<11}{line}");
            label = "";
        }
    };

    add("Cluster", vec![name_cluster(attachment)]);
    add(
        "Checks",
        vec![name_contract(plan.target.contract()).to_owned()],
    );
    add("Creates", describe_creations(scenario));
    add("Load", vec![describe_load(scenario)]);

    if rules.steps.is_empty() {
        add("Faults", vec!["none".to_owned()]);
    } else {
        add("Tolerates", vec![rules.baseline.describe_tolerance()]);
        add("Faults", describe_faults(&rules.steps, &ids));
        if !rules.spared.is_empty() {
            add("Spares", vec![ids.describe(&rules.spared, &[])]);
        }
        add("Aborts if", describe_aborts(scenario, rules));
    }

    add("Note", caveats.iter().cloned().collect());
    if attachment.is_chronik && !rules.surveyor.health().has_ports() {
        add(
            "Note",
            vec![
                "`chronikctl health` and maintenance are not checked: that needs the admin port and the role viewer"
                    .to_owned(),
            ],
        );
    }
    if !scenario.cluster.settings.is_empty() {
        add(
            "Note",
            vec!["the scenario's server settings are not applied".to_owned()],
        );
    }
    add(
        "WILL STOP",
        rules
            .permitted
            .names()
            .chunks(5)
            .map(|names| names.join(", "))
            .collect(),
    );
    text
}

fn describe_creations(scenario: &Scenario) -> Vec<String> {
    let has_transactions = scenario.workload.transactions.is_some();
    let mut created = match &scenario.soak {
        Some(soak) => format!(
            "the topics {TOPIC} and {TOPIC_PREFIX}0 to {TOPIC_PREFIX}{}",
            soak.topics - 1
        ),
        None if has_transactions => format!("the topics {TOPIC}, {OUTPUT_TOPIC} and {STATE_TOPIC}"),
        None => format!("the topic {TOPIC}"),
    };
    if scenario.uses_group() {
        created += &format!(" and the consumer group {GROUP}");
    }

    let mut lines = vec![format!("{created}, deleted at the end")];
    if has_transactions {
        lines.push(format!(
            "the transactional ids {TRANSACTIONAL_ID_PREFIX}*, left to expire"
        ));
    }
    lines
}

fn describe_load(scenario: &Scenario) -> String {
    let workload = &scenario.workload;
    let rate = match &scenario.soak {
        Some(soak) => format!(
            "{} records/s of {} bytes",
            soak.records_per_second, soak.record_bytes
        ),
        None => format!(
            "{} batches/s of up to {} records of {} bytes",
            workload.rate, workload.batch, workload.body_bytes
        ),
    };
    format!(
        "{rate} for {}; about {} MiB per broker",
        scenario.duration,
        scenario.estimate_stored_mib()
    )
}

/// Steps that differ only in their times share a line.
fn describe_faults(steps: &[Planned], ids: &NodeIds) -> Vec<String> {
    let mut groups: Vec<Vec<&Planned>> = Vec::new();
    for step in steps {
        let alike = groups.iter_mut().find(|group| {
            group[0].fault == step.fault
                && group[0].target == step.target
                && group[0].with == step.with
        });
        match alike {
            Some(group) => group.push(step),
            None => groups.push(vec![step]),
        }
    }

    let mut lines = Vec::new();
    for group in groups {
        let first = group[0];
        let mut line = format!(
            "at {}: {} {}",
            Span(start_of(first)),
            first.fault,
            first.target.describe(ids)
        );
        if !first.with.is_default() {
            let parameters = toml::to_string(&first.with).expect("parameters always serialize");
            line += &format!(" with {}", parameters.trim().replace('\n', ", "));
        }
        if group.len() > 1 {
            line += &format!(", {} times", group.len());
        }
        match group.iter().filter_map(|step| step.lasts).max() {
            Some(longest) => line += &format!(", for up to {longest}"),
            None => line += ", one node at a time",
        }
        lines.push(line);
    }

    lines.push(format!(
        "Each waits for a healthy cluster. If this tool dies, each ends by itself, at most {} late.",
        Span(DEADLINE_MARGIN)
    ));
    lines
}

fn describe_aborts(scenario: &Scenario, rules: &Rules) -> Vec<String> {
    let expect = &scenario.expect;
    let mut lines = vec![
        "another node fails, an agent goes silent, or a guarantee is violated".to_owned(),
        format!(
            "a partition of any topic is unavailable for {}, or a recovery takes {}",
            unavailable_max(expect),
            expect.recover_max
        ),
    ];
    if rules.abort_if.is_some() {
        lines.push("your --abort-if command succeeds".to_owned());
    }
    lines
}

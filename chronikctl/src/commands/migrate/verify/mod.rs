//! `chronikctl migrate verify`: whether the target has the source's topics, configs, ACLs, records and group offsets.

mod compare;
mod log;
mod partitions;

use std::collections::{BTreeMap, BTreeSet};

use self::log::Meter;
use self::partitions::{GroupOffsets, Rules, Side, compare_offsets, compare_records};
use super::findings::Severity::{Error, Warning};
use super::findings::{Findings, Rule};
use super::{Cluster, Configs, Selection, Topic, acls, is_unused_segment_config, loses_records};
use crate::cluster::configs::{is_same_value, keys_without_effect};
use crate::cluster::groups::requests::committed;
use crate::exit::Failure;
use crate::output::{Report, readable_value};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Do not compare the records, which reads all of them from both clusters
    #[arg(long)]
    skip_records: bool,
}

struct Verifier {
    source: Cluster,
    target: Cluster,
    skips_records: bool,
    /// Of the source and of the target, by topic.
    group_offsets: [BTreeMap<String, GroupOffsets>; 2],
    /// The configs that have no effect in one of the clusters; read with the first topic.
    ignored_keys: Option<BTreeSet<String>>,
    meter: Meter,
    findings: Findings,
}

const TOPIC_MISSING: Rule = Rule(
    Error,
    "TOPIC_MISSING",
    "check MirrorMaker's topics setting; if it renames topics, add --prefix",
);
const PARTITION_COUNT: Rule = Rule(
    Error,
    "PARTITION_COUNT",
    "keys map to other partitions: add partitions to the smaller topic, or copy again",
);
const ACL_MISSING: Rule = Rule(Error, "ACL_MISSING", "chronikctl acl create");
const ACL_EXTRA: Rule = Rule(
    Warning,
    "ACL_EXTRA",
    "unless it is intended, chronikctl acl delete",
);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (source, target) = args.selection.connect(session).await?;
    let mut findings = Findings::default();
    let topics = args.selection.topics(&source, &mut findings)?;
    let mut verifier = Verifier {
        source,
        target,
        skips_records: args.skip_records,
        group_offsets: Default::default(),
        ignored_keys: None,
        meter: Meter::new(),
        findings,
    };
    let outcome = verifier.compare_acls(&args.selection).await;
    verifier.findings.record_failure("ACLs", outcome);

    let outcome = verifier.read_group_offsets().await;
    verifier.findings.record_failure("group offsets", outcome);
    for (number, topic) in (1..).zip(&topics) {
        verifier.meter.stage = format!("topic {number} of {}", topics.len());
        verifier.meter.show(&topic.name);
        let outcome = Box::pin(verifier.compare_topic(topic)).await;
        verifier.findings.record_failure(&topic.name, outcome);
    }

    let matches = if args.skip_records {
        "the target matches the source; the records were not compared"
    } else {
        "the target matches the source"
    };
    let headlines = [matches, "NOT VERIFIED: the target differs from the source"];
    let source = &verifier.source;
    let target = &verifier.target;
    Ok(verifier.findings.report(source, target, headlines))
}

impl Verifier {
    async fn compare_acls(&mut self, selection: &Selection) -> Result<(), Failure> {
        let wanted = acls::read(&mut self.source).await?.unwrap_or_default();
        let wanted = acls::translate(wanted, selection);
        let present = acls::read(&mut self.target).await?.unwrap_or_default();
        let findings = &mut self.findings;
        findings.count("ACL", wanted.len() as u64);
        for acl in wanted.difference(&present) {
            findings.add(ACL_MISSING, acl, "the target lacks this ACL");
        }

        // Those of unselected topics would all be extra.
        if selection.regex.is_none() {
            for acl in present.difference(&wanted) {
                findings.add(ACL_EXTRA, acl, "only the target has this ACL");
            }
        }
        Ok(())
    }

    async fn read_group_offsets(&mut self) -> Result<(), Failure> {
        self.group_offsets = [
            group_offsets(&mut self.source).await?,
            group_offsets(&mut self.target).await?,
        ];
        Ok(())
    }

    async fn compare_topic(&mut self, topic: &Topic) -> Result<(), Failure> {
        self.findings.count("topic", 1);
        let Some(count) = self.target.partition_count(&topic.copy) else {
            let message = "the target lacks this topic";
            self.findings.add(TOPIC_MISSING, &topic.copy, message);
            return Ok(());
        };
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        if count != topic.partitions {
            let message = format!("{} in the source, {count} in the target", topic.partitions);
            self.findings.add(PARTITION_COUNT, &topic.copy, message);
        }
        let old = self.source.topic_configs(&topic.name).await?;
        let new = self.target.topic_configs(&topic.copy).await?;
        self.compare_configs(topic, &old, &new).await?;

        let partitions = Vec::from_iter(0..count.min(topic.partitions));
        let source = &mut Side::read(&mut self.source, &topic.name, &old, &partitions).await?;
        let target = &mut Side::read(&mut self.target, &topic.copy, &new, &partitions).await?;
        let rules = Rules::new(source, target, &self.meter);
        let findings = &mut self.findings;
        let ([old, new], none) = (&self.group_offsets, GroupOffsets::new());
        let groups =
            [old.get(&topic.name), new.get(&topic.copy)].map(|settings| settings.unwrap_or(&none));
        for partition in partitions {
            compare_offsets(source, target, partition, groups, rules, findings).await?;
            if !self.skips_records {
                compare_records(source, target, partition, rules, findings).await?;
            }
        }
        Ok(())
    }

    /// Compares the values in effect, whether they are set on the topic or are defaults.
    async fn compare_configs(
        &mut self,
        topic: &Topic,
        old: &Configs,
        new: &Configs,
    ) -> Result<(), Failure> {
        if self.ignored_keys.is_none() {
            let mut keys = keys_without_effect(&mut self.source.kafka, &topic.name).await?;
            keys.extend(keys_without_effect(&mut self.target.kafka, &topic.copy).await?);
            self.ignored_keys = Some(keys);
        }

        let ignored = self.ignored_keys.get_or_insert_default();
        for (key, old) in old.iter().filter(|(key, _)| !ignored.contains(*key)) {
            if is_unused_segment_config(new, key) {
                continue;
            }

            let (severity, new) = match new.get(key) {
                Some(new) if is_same_value(&old.value, &new.value) => continue,
                None if old.source != "topic" => continue,
                None => (Warning, "unknown"),
                // It follows the replication factor, which is each cluster's own.
                Some(new) if key == "min.insync.replicas" => (Warning, &*new.value),
                // Kafka reports a retention.ms that comes from log.retention.hours as a built-in default.
                Some(new) if loses_records(key, &old.value, &new.value) => (Error, &*new.value),
                // The versions have different defaults.
                Some(new) if old.source == "default" && new.source == "default" => {
                    (Warning, &*new.value)
                }
                Some(new) => (Error, &*new.value),
            };
            let [old, new] = [&old.value, new].map(|value| readable_value(key, value));
            let message = format!("{key} is {old} in the source and {new} in the target");
            let rule = Rule(severity, "CONFIG_DIFFERS", "chronikctl topic alter --set");
            self.findings.add(rule, &topic.copy, message);
        }

        Ok(())
    }
}

async fn group_offsets(cluster: &mut Cluster) -> Result<BTreeMap<String, GroupOffsets>, Failure> {
    let mut topics = BTreeMap::<_, GroupOffsets>::new();
    for group in cluster.groups().await? {
        if group.protocol_type == "share" {
            continue;
        }
        for (topic, offsets) in
            committed(&mut cluster.kafka, group.coordinator as i32, &group.group).await?
        {
            let groups = topics.entry(topic).or_default();
            groups.insert(group.group.clone(), offsets);
        }
    }

    Ok(topics)
}

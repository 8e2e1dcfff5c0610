//! Compares the records of a topic with those of its copy, and the records that its consumer groups would read next.

use std::collections::BTreeMap;
use std::ops::Range;

use super::compare::{self, Difference, Records, Retention};
use super::log::{Log, Meter};
use crate::clock;
use crate::cluster::kafka::lookup::{EARLIEST, LATEST, Offsets, require_offsets};
use crate::commands::migrate::findings::Severity::{Error, Warning};
use crate::commands::migrate::findings::{Findings, Rule};
use crate::commands::migrate::{Cluster, Configs, value};
use crate::exit::Failure;

/// The committed offsets in one topic, by group.
pub(super) type GroupOffsets = BTreeMap<String, Offsets>;

/// A topic in one of the clusters, with the offsets that it had when its comparison began.
pub(super) struct Side<'a> {
    cluster: &'a mut Cluster,
    topic: &'a str,
    configs: &'a Configs,
    starts: Offsets,
    ends: Offsets,
}

/// The keys of a compacted partition that are in memory at a time.
const MAX_KEYS: usize = 1_000_000;

const RECORDS_BEHIND: Rule = Rule(
    Error,
    "RECORDS_BEHIND",
    "stop the producers, let MirrorMaker catch up, and verify again",
);
const RECORDS_DIFFER: Rule = Rule(
    Error,
    "RECORDS_DIFFER",
    "see chronikctl consume --from OFFSET; if the producers are stopped and MirrorMaker has caught up, copy the topic again",
);
const RECORDS_EXTRA: Rule = Rule(
    Error,
    "RECORDS_EXTRA",
    "MirrorMaker repeats records after a failure, and copies aborted ones without read_committed: accept that or copy again",
);
const RECORDS_APPENDED: Rule = Rule(
    Warning,
    "RECORDS_APPENDED",
    "unless producers are running, MirrorMaker has repeated records or copied aborted ones: accept that or copy again",
);
const RECORDS_EXPIRED: Rule = Rule(
    Warning,
    "RECORDS_EXPIRED",
    "if they are needed, raise the retention and copy the topic again",
);
const TRANSACTION_OPEN: Rule = Rule(
    Error,
    "TRANSACTION_OPEN",
    "wait until it ends, and verify again",
);
const SEEK: &str =
    "stop the group and let MirrorMaker translate its offsets, or use chronikctl group seek";

impl<'a> Side<'a> {
    pub(super) async fn read(
        cluster: &'a mut Cluster,
        topic: &'a str,
        configs: &'a Configs,
        partitions: &[i32],
    ) -> Result<Self, Failure> {
        Ok(Side {
            starts: require_offsets(&mut cluster.kafka, topic, partitions, EARLIEST).await?,
            ends: require_offsets(&mut cluster.kafka, topic, partitions, LATEST).await?,
            cluster,
            topic,
            configs,
        })
    }

    fn offsets(&self, partition: i32) -> Range<i64> {
        self.starts[&partition]..self.ends[&partition]
    }

    fn log<'b>(&'b mut self, partition: i32, from: i64, rules: Rules<'b>) -> Log<'b> {
        let Range { start, end } = self.offsets(partition);
        let kafka = &mut self.cluster.kafka;
        let name = (self.topic, partition);
        let offsets = from.max(start)..end;
        Log::new(kafka, rules.meter, name, offsets, rules.has_timestamps)
    }

    fn has_policy(&self, policy: &str) -> bool {
        value(self.configs, "cleanup.policy").contains(policy)
    }

    fn retention(&self, partition: i32) -> Retention {
        let limit = |key| {
            let limit = value(self.configs, key).parse::<i64>().ok();
            limit.filter(|limit| *limit >= 0 && self.has_policy("delete"))
        };
        Retention {
            has_deleted: self.offsets(partition).start > 0,
            keeps_from_ms: match (limit("retention.bytes"), limit("retention.ms")) {
                // A limit of the size does not explain an empty log.
                (Some(_), _) if !self.offsets(partition).is_empty() => i64::MAX,
                (_, Some(ms)) => clock::wall_ms().cast_signed() - ms,
                (_, None) => i64::MIN,
            },
        }
    }
}

/// How both sides of a topic are read.
#[derive(Clone, Copy)]
pub(super) struct Rules<'a> {
    meter: &'a Meter,
    /// The target keeps the timestamps that MirrorMaker sends.
    has_timestamps: bool,
    is_compacted: bool,
}

impl<'a> Rules<'a> {
    pub(super) fn new(source: &Side<'_>, target: &Side<'_>, meter: &'a Meter) -> Self {
        Rules {
            meter,
            has_timestamps: value(target.configs, "message.timestamp.type") != "LogAppendTime",
            is_compacted: source.has_policy("compact") || target.has_policy("compact"),
        }
    }
}

pub(super) async fn compare_records(
    source: &mut Side<'_>,
    target: &mut Side<'_>,
    partition: i32,
    rules: Rules<'_>,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let retentions = [source.retention(partition), target.retention(partition)];
    let topic = source.topic;
    let copy = target.topic;
    let end = source.offsets(partition).end;
    let mut originals = source.log(partition, 0, rules);
    let mut copies = target.log(partition, 0, rules);
    let comparison = if rules.is_compacted {
        compare::by_key(&mut originals, &mut copies, retentions, MAX_KEYS).await?
    } else {
        compare::in_order(&mut originals, &mut copies, retentions).await?
    };
    findings.count("partition", 1);
    findings.count("equal record", comparison.equal);

    let place = |topic: &str, offset: i64| format!("{topic}/{partition} offset {offset}");
    if originals.end() < end {
        let message = "an open transaction hides the source's records from here on";
        findings.add(TRANSACTION_OPEN, place(topic, originals.end()), message);
    }

    for (difference, offset) in comparison.differences {
        #[rustfmt::skip]
        let (rule, topic, message) = match difference {
            Difference::Behind => (RECORDS_BEHIND, topic, "the copy ends before this record of the source"),
            Difference::Missing => (RECORDS_DIFFER, topic, "this record of the source is missing or changed in the copy"),
            Difference::KeyDiffers => (RECORDS_DIFFER, topic, "the copy has another value, or none, for the key of this record of the source"),
            Difference::KeyExtra => (RECORDS_DIFFER, copy, "the source has no value for the key of this record of the copy"),
            Difference::Extra => (RECORDS_EXTRA, copy, "the copy has additional records, the first one here"),
            Difference::Appended => (RECORDS_APPENDED, copy, "the copy continues after the source's last record"),
            Difference::Expired => (RECORDS_EXPIRED, topic, "the target's retention has deleted records that the source still has"),
        };
        findings.add(rule, place(topic, offset), message);
    }

    Ok(())
}

pub(super) async fn compare_offsets(
    source: &mut Side<'_>,
    target: &mut Side<'_>,
    partition: i32,
    [old, new]: [&GroupOffsets; 2],
    rules: Rules<'_>,
    findings: &mut Findings,
) -> Result<(), Failure> {
    for (group, offsets) in old {
        let Some(&old) = offsets.get(&partition) else {
            continue;
        };

        findings.count("group offset", 1);
        let subject = format!("{group} on {}/{partition}", target.topic);
        let Some(&new) = new.get(group).and_then(|offsets| offsets.get(&partition)) else {
            let message = "the group has no offset in the target";
            findings.add(Rule(Error, "OFFSET_MISSING", SEEK), subject, message);
            continue;
        };

        let original = source.log(partition, old, rules).next().await?;
        let copy = target.log(partition, new, rules).next().await?;
        let (severity, message) = match (original, copy) {
            _ if new > target.offsets(partition).end => (Error, "is past the end of the copy"),
            (None, None) => continue,
            (Some(original), Some(copy)) if original.digest == copy.digest => continue,
            (Some(_), None) => (Error, "skips records that are unread in the source"),
            (None, Some(_)) => (Error, "lags, although the group has read all of the source"),
            _ if rules.is_compacted => (Warning, "leads to another record, perhaps by compaction"),
            _ => (Error, "leads to another record"),
        };
        let message = format!("the target's offset {message}");
        let subject = format!("{subject} offset {new}");
        findings.add(Rule(severity, "OFFSET_DIFFERS", SEEK), subject, message);
    }
    Ok(())
}

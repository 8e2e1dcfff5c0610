//! Estimates how many records a lower retention or a trim deletes, and which consumer groups have not read them.

use std::collections::BTreeMap;

use chronik_admin::v1::Setting;

use super::configs::Changes;
use crate::clock;
use crate::cluster::configs::Resource;
use crate::cluster::groups::readers::Readers;
use crate::cluster::kafka::lookup::{Offsets, find, leaders, offset_bounds, offsets, sizes};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{bytes, plural};
use crate::records::ResolvedOffset;

/// The limits in effect for each partition; `u64::MAX` where there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Retention {
    ms: u64,
    bytes: u64,
    is_compacted: bool,
}

impl Retention {
    fn from_settings<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Retention {
        let policy = value("cleanup.policy").unwrap_or("delete");
        let limit = |name: &str| {
            if !policy.contains("delete") {
                return u64::MAX;
            }
            value(name)
                .and_then(|limit| limit.parse().ok())
                .unwrap_or(u64::MAX)
        };
        Retention {
            ms: limit("retention.ms"),
            bytes: limit("retention.bytes"),
            is_compacted: policy.contains("compact"),
        }
    }
}

/// Returns the lines of the plan that say what the changes delete; none if they keep every record.
///
/// `readers` is loaded when it is first needed, and serves all topics of one plan.
pub(super) async fn describe_loss(
    kafka: &mut Kafka,
    settings: &[Setting],
    changes: &Changes<'_>,
    readers: &mut Option<Readers>,
) -> Result<Vec<String>, Failure> {
    let (before, after) = before_and_after(settings, changes);
    let mut lines = Vec::new();
    if after.ms < before.ms || after.bytes < before.bytes {
        if let Resource::Topic(topic) = &changes.resource {
            lines = describe_expired(kafka, topic, after, readers).await?;
        } else {
            let line = "every topic that does not set its own retention will permanently delete the records beyond the new one";
            lines.push(line.to_owned());
        }
    }

    let resets_to_unknown = settings.iter().any(|setting| {
        let is_unknown =
            setting.default.is_empty() || (!kafka.is_chronik() && setting.name.starts_with("log."));
        matches!(setting.name.as_str(), "retention.ms" | "log.retention.ms")
            && changes.reset.contains(&setting.name)
            && is_unknown
    });
    if resets_to_unknown {
        let line = "the retention in the brokers' configuration (7 days by default) will permanently delete the records beyond it";
        lines.push(line.to_owned());
    }

    if after.is_compacted && !before.is_compacted {
        let line = "compaction will permanently delete all but the newest record of each key";
        lines.push(line.to_owned());
    }
    if !lines.is_empty() {
        lines.push(
            "the deletion of records cannot be undone; journal undo restores only the setting"
                .to_owned(),
        );
    }
    Ok(lines)
}

fn before_and_after(settings: &[Setting], changes: &Changes<'_>) -> (Retention, Retention) {
    let setting = |name: &str| settings.iter().find(|setting| setting.name == name);
    // The broker configs that hold the defaults of the retention settings have this prefix.
    let prefix = match changes.resource {
        Resource::Topic(_) => "",
        _ => "log.",
    };
    let before =
        Retention::from_settings(|name| Some(setting(&format!("{prefix}{name}"))?.value.as_str()));
    let after = Retention::from_settings(|name| {
        let name = format!("{prefix}{name}");
        let name = name.as_str();
        let is_reset = changes.reset.iter().any(|reset| reset == name);
        match changes.set.iter().rfind(|(set, _)| set == name) {
            Some((_, value)) => Some(value.as_str()),
            None if is_reset => Some(setting(name)?.default.as_str()),
            None => Some(setting(name)?.value.as_str()),
        }
    });
    (before, after)
}

/// Does not wait for missing leaders: lowering the retention is a way out of a full disk.
async fn describe_expired(
    kafka: &mut Kafka,
    name: &str,
    retention: Retention,
    readers: &mut Option<Readers>,
) -> Result<Vec<String>, Failure> {
    let topic = find(kafka, name).await?;
    let (starts, ends) = offset_bounds(kafka, name).await;
    let first_kept: Offsets = match clock::wall_ms().checked_sub(retention.ms) {
        Some(cutoff) => offsets(kafka, name, &leaders(&topic), cutoff.cast_signed()).await,
        None => starts.clone(),
    };
    let sizes = sizes(kafka, name).await;
    let mut deleted = BTreeMap::new();
    let mut all: i64 = 0;
    let mut records: i64 = 0;
    let mut bytes = Some(0_u64);

    for (partition, at) in first_kept {
        let (Some(&start), Some(&end)) = (starts.get(&partition), ends.get(&partition)) else {
            continue;
        };
        let size = sizes.get(&partition);
        let by_time = ResolvedOffset { start, end, at };
        let found = apply_size_limit(by_time, size.copied(), retention.bytes);
        deleted.insert(partition, found);
        all = all.saturating_add(end - start);
        records = records.saturating_add(found.at - start);
        bytes = match (bytes, estimate_bytes(&found, size)) {
            (Some(sum), Some(more)) => Some(sum.saturating_add(more)),
            _ => None,
        };
    }

    let unknown = unreachable_suffix(topic.partitions.len().saturating_sub(deleted.len()));
    if records == 0 {
        return Ok(vec![format!(
            "the new retention deletes none of the {all} records now{unknown}"
        )]);
    }

    let readers = match readers {
        Some(readers) => readers,
        None => readers.insert(Box::pin(Readers::load(kafka)).await),
    };
    let mut lines = vec![format!(
        "the new retention will permanently delete up to {}, of {all} in the topic{unknown}",
        describe_deleted(records, bytes)
    )];
    lines.extend(describe_unread(readers, name, &deleted));
    Ok(lines)
}

/// Names the groups that lose unread records if each partition is deleted up to its offset `at`.
pub(crate) fn describe_unread(
    readers: &Readers,
    topic: &str,
    deleted: &BTreeMap<i32, ResolvedOffset>,
) -> Vec<String> {
    let mut lines = Vec::new();
    if deleted.values().all(|range| range.at <= range.start) {
        return lines;
    }

    for group in &readers.groups {
        let mut unread: u64 = 0;
        for offset in group.offsets.iter().filter(|offset| offset.topic == topic) {
            if let Some(range) = deleted.get(&offset.partition.cast_signed()) {
                let next = offset.committed.max(range.start);
                unread = unread.saturating_add(range.at.max(next).abs_diff(next));
            }
        }
        if unread > 0 {
            lines.push(format!(
                "group {} loses {} that it has not read",
                group.group,
                plural(unread, "record")
            ));
        }
    }

    if let Some(outage) = &readers.outage {
        lines.push(format!(
            "groups that could not be asked may lose unread records: {outage}"
        ));
    } else if readers.are_some_hidden {
        lines.push("groups that ACLs hide from you may lose unread records".to_owned());
    }
    lines
}

/// Returns the first offset that both limits keep, assuming that all records have the same size. A negative offset in
/// `by_time` means that every record is too old.
fn apply_size_limit(by_time: ResolvedOffset, size: Option<u64>, limit: u64) -> ResolvedOffset {
    let ResolvedOffset { start, end, at } = by_time;
    let by_size = match size {
        Some(size) if size > limit => {
            let kept = i128::from(end - start) * i128::from(limit) / i128::from(size);
            end - i64::try_from(kept).unwrap_or(0)
        }
        _ => start,
    };

    let at = if at < 0 { end } else { at };
    ResolvedOffset {
        at: at.max(by_size).min(end).max(start),
        ..by_time
    }
}

/// `20 records, about 19.5 KiB`.
pub(crate) fn describe_deleted(records: i64, size: Option<u64>) -> String {
    let records = plural(records.unsigned_abs(), "record");
    match size {
        Some(size) => format!("{records}, about {}", bytes(size)),
        None => records,
    }
}

/// Estimates the deleted bytes, assuming that all records have the same size.
pub(crate) fn estimate_bytes(found: &ResolvedOffset, size: Option<&u64>) -> Option<u64> {
    let all = found.end - found.start;
    let gone = found.at - found.start;
    let all = all.unsigned_abs();
    let gone = gone.unsigned_abs();
    let share = u128::from(*size?) * u128::from(gone);
    u64::try_from(share.checked_div(all.into()).unwrap_or(0)).ok()
}

/// Completes a count of records that lacks this many partitions.
pub(crate) fn unreachable_suffix(partitions: usize) -> String {
    match partitions as u64 {
        0 => String::new(),
        count => format!(
            ", plus the records of {} whose leader is unreachable",
            plural(count, "partition")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_bytes_are_proportional_to_deleted_records() {
        let found = |at| ResolvedOffset {
            start: 100,
            end: 200,
            at,
        };
        assert_eq!(estimate_bytes(&found(125), Some(&1000)), Some(250));
        assert_eq!(estimate_bytes(&found(200), Some(&1000)), Some(1000));
        assert_eq!(estimate_bytes(&found(100), None), None);

        let empty = ResolvedOffset {
            start: 7,
            end: 7,
            at: 7,
        };
        assert_eq!(estimate_bytes(&empty, Some(&0)), Some(0));
    }

    #[test]
    fn the_stricter_limit_decides() {
        let first_kept = |at, size, limit| {
            apply_size_limit(
                ResolvedOffset {
                    start: 100,
                    end: 200,
                    at,
                },
                size,
                limit,
            )
            .at
        };
        assert_eq!(first_kept(100, Some(1000), u64::MAX), 100);
        assert_eq!(first_kept(120, Some(1000), 250), 175);
        assert_eq!(first_kept(190, Some(1000), 250), 190);
        assert_eq!(first_kept(-1, None, 250), 200);
        assert_eq!(first_kept(230, Some(0), 0), 200);
    }

    #[test]
    fn a_reset_or_a_new_policy_can_lower_the_retention() {
        let limits = |policy: &str, set: &[(String, String)], reset: &[String]| {
            let settings = [
                ("cleanup.policy", policy, "delete"),
                ("retention.ms", "9", "7"),
            ];
            let settings = settings.map(|(name, value, default)| Setting {
                name: name.to_owned(),
                value: value.to_owned(),
                default: default.to_owned(),
                ..Setting::default()
            });
            let resource = Resource::Topic("orders".to_owned());
            let (before, after) = before_and_after(
                &settings,
                &Changes {
                    resource,
                    set,
                    reset,
                },
            );
            (before.ms, after.ms)
        };

        let set = |value: &str| [("retention.ms".to_owned(), value.to_owned())];
        assert_eq!(limits("delete", &set("1"), &[]), (9, 1));
        assert_eq!(limits("delete", &set("-1"), &[]), (9, u64::MAX));
        assert_eq!(limits("compact", &set("1"), &[]), (u64::MAX, u64::MAX));
        assert_eq!(limits("delete", &[], &["retention.ms".to_owned()]), (9, 7));
        let reset = ["cleanup.policy".to_owned()];
        assert_eq!(limits("compact", &[], &reset), (u64::MAX, 9));
    }
}

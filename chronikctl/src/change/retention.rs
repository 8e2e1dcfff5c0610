//! Describes a deletion of the oldest records: how many bytes they are, and which consumer groups have not read them.

use std::collections::BTreeMap;

use crate::cluster::groups::readers::Readers;
use crate::output::{bytes, plural};
use crate::records::ResolvedOffset;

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
}

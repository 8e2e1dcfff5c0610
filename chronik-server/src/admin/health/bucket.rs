//! Reports the age of the newest snapshot in the bucket, failed uploads, nodes that do not share their bucket, and a
//! hold on deletions.

use chronik_admin::FindingCode;
use chronik_admin::v1::{Health, NodeBucket, Reason};
use chronik_core::catalog::{Catalog, Hold};

use super::{EXAMPLES, Reports};
use crate::admin::names::{node_list, plural};

type Buckets<'a> = [(u64, &'a NodeBucket)];

pub(in crate::admin) fn check_bucket(
    reports: &Reports<'_>,
    catalog: &Catalog,
    health: &mut Health,
) {
    let has_records = catalog.bucket.is_used();
    let buckets = reports.iter().filter_map(|(node, report)| {
        let bucket = report.ok()?.bucket.as_ref()?;
        Some((node.0, bucket))
    });
    let buckets: Vec<(u64, &NodeBucket)> = buckets.collect();
    let ages = buckets
        .iter()
        .filter_map(|(_, bucket)| bucket.snapshot_age_ms);
    health.bucket_snapshot_age_ms = ages.min();
    health.warnings.extend(find_failed_uploads(&buckets));
    health.warnings.extend(find_backup_problems(&buckets));
    health.warnings.extend(find_unshared(&buckets, has_records));
    if let Some(hold) = catalog.bucket.hold() {
        health.warnings.push(describe_hold(hold));
    }
}

/// Names the reason for a hold.
pub(in crate::admin) fn deletion_hold(catalog: &Catalog) -> Option<&'static str> {
    catalog.bucket.hold().map(name_hold)
}

fn name_hold(hold: Hold) -> &'static str {
    match hold {
        Hold::Relocated => "relocated",
        Hold::Recovered => "recovered",
        Hold::Outdated => "rolled back or copied",
    }
}

fn describe_hold(hold: Hold) -> Reason {
    let message = match hold {
        Hold::Relocated => {
            "nothing is deleted in the bucket until you confirm that this cluster no longer runs at its old addresses"
        }
        Hold::Recovered => {
            "nothing is deleted in the bucket until you confirm that the lost nodes will not return"
        }
        Hold::Outdated => {
            "the bucket shows a newer state than this cluster has: older data directories were put back, or a copy of the cluster has run; nothing is deleted in the bucket, and tiered records stay on the disks, until you give up that state"
        }
    };

    Reason {
        code: FindingCode::DeletionsOnHold.name().to_owned(),
        count: 1,
        message: format!("{message} (docs/object-storage.md)"),
        hint: "chronikctl backup allow-deletions".to_owned(),
        items: vec![name_hold(hold).to_owned()],
    }
}

fn find_backup_problems(buckets: &Buckets<'_>) -> Vec<Reason> {
    let mut problems = Vec::new();
    if buckets.iter().any(|(_, bucket)| bucket.backup_overdue) {
        problems.push(Reason {
            code: FindingCode::BackupOverdue.name().to_owned(),
            count: 1,
            message: "the bucket has no backup from the last two intervals of `backup.every`"
                .to_owned(),
            hint: "chronikctl backup status".to_owned(),
            items: Vec::new(),
        });
    }

    let missed = buckets
        .iter()
        .map(|(_, bucket)| bucket.missed_backup_partitions);
    let missed = missed.max().unwrap_or(0);
    if missed > 0 {
        let partitions = plural(missed as usize, "unavailable partition");
        problems.push(Reason {
            code: FindingCode::BackupPartial.name().to_owned(),
            count: missed,
            message: format!("the latest backup is partial: it lacks {partitions}"),
            hint: "chronikctl backup status".to_owned(),
            items: Vec::new(),
        });
    }

    let counts = buckets.iter().map(|(_, bucket)| bucket.unreadable_backups);
    let count = counts.max().unwrap_or(0);
    if count > 0 {
        problems.push(Reason {
            code: FindingCode::BackupUnreadable.name().to_owned(),
            count,
            message: "a backup is damaged; create a new one, and repair or delete the damaged one (docs/backup.md)".to_owned(),
            hint: "chronikctl backup list".to_owned(),
            items: Vec::new(),
        });
    }
    problems
}

fn find_failed_uploads(buckets: &Buckets<'_>) -> Option<Reason> {
    let failed = buckets
        .iter()
        .filter_map(|(node, bucket)| Some((*node, bucket.upload_error.as_ref()?)));
    let (_, error) = failed.clone().next()?;
    let nodes: Vec<u64> = failed.map(|(node, _)| node).collect();
    let subject = node_list(nodes.iter().copied());
    let message = format!("{subject} cannot store snapshots in the bucket: {error}");
    Some(warning(FindingCode::SnapshotUploadFailed, message, &nodes))
}

fn find_unshared(buckets: &Buckets<'_>, has_records: bool) -> Option<Reason> {
    // A node lists after its own upload, so of two that share a bucket the later one sees the other.
    let lacks = |bucket: &NodeBucket, node: &u64| {
        !bucket.visible_nodes.is_empty() && !bucket.visible_nodes.contains(node)
    };
    for (index, (one, first)) in buckets.iter().enumerate() {
        for (other, second) in &buckets[index + 1..] {
            let cause = match (&first.url, &second.url) {
                (None, None) if has_records => {
                    "`object_store.url` is empty, so each has a directory of its own"
                }
                (first, second) if first != second => "their `object_store.url` differs",
                _ if lacks(first, other) && lacks(second, one) => {
                    "neither finds the other's snapshots at `object_store.url`"
                }
                _ => continue,
            };
            let message = format!("nodes {one} and {other} do not share a bucket: {cause}");
            return Some(warning(
                FindingCode::BucketNotShared,
                message,
                &[*one, *other],
            ));
        }
    }

    None
}

fn warning(code: FindingCode, message: String, nodes: &[u64]) -> Reason {
    Reason {
        code: code.name().to_owned(),
        count: nodes.len() as u64,
        message,
        hint: "chronikctl storage check".to_owned(),
        items: nodes.iter().take(EXAMPLES).map(u64::to_string).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_evidence_makes_a_bucket_unshared() {
        let bucket = |url: Option<&str>, visible: &[u64]| NodeBucket {
            url: url.map(str::to_owned),
            visible_nodes: visible.to_vec(),
            ..NodeBucket::default()
        };
        let is_unshared = |first: NodeBucket, second: NodeBucket, has_records| {
            find_unshared(&[(1, &first), (2, &second)], has_records).is_some()
        };
        let url = Some("file:///mnt");
        assert!(!is_unshared(bucket(None, &[]), bucket(None, &[]), false));
        assert!(is_unshared(bucket(None, &[]), bucket(None, &[]), true));
        assert!(is_unshared(bucket(url, &[]), bucket(None, &[]), false));
        assert!(!is_unshared(bucket(url, &[1]), bucket(url, &[]), true));
        assert!(!is_unshared(bucket(url, &[1]), bucket(url, &[1, 2]), true));
        assert!(is_unshared(bucket(url, &[1]), bucket(url, &[2]), false));
    }
}

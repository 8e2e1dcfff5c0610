//! Reports the age of the newest snapshot in the bucket, failed uploads, nodes that do not share their bucket, and a
//! hold on deletions.

use chronik_admin::FindingCode;
use chronik_admin::v1::{Health, NodeBucket, Reason};
use chronik_core::catalog::{Catalog, Hold};

use super::{EXAMPLES, Reports};
use crate::admin::names::node_list;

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
    health.warnings.extend(find_unshared(&buckets, has_records));
    if has_records && let Some(hold) = deletion_hold(catalog) {
        health.warnings.push(describe_hold(hold));
    }
}

/// Names the reason for a hold. That of a restore comes first, because its objects may be a living cluster's.
pub(in crate::admin) fn deletion_hold(catalog: &Catalog) -> Option<&'static str> {
    if catalog
        .bucket
        .inherited()
        .iter()
        .any(|inherited| !inherited.is_adopted)
    {
        return Some("restored");
    }
    catalog.bucket.hold().map(|hold| match hold {
        Hold::Relocated => "relocated",
        Hold::Recovered => "recovered",
    })
}

/// The hint is not the command that ends the hold, which on a drill would delete the living cluster's objects.
fn describe_hold(reason: &str) -> Reason {
    Reason {
        code: FindingCode::DeletionsOnHold.name().to_owned(),
        count: 1,
        message: "obsolete objects stay in the bucket until an operator confirms that no other cluster needs them; see docs/backup.md".to_owned(),
        hint: "chronikctl backup status".to_owned(),
        items: vec![reason.to_owned()],
    }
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

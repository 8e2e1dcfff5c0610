//! Reports failing uploads, which leave the cluster healthy until a disk fills, a bucket that cannot be read, and objects
//! that are lost.

use std::time::Duration;

use bytesize::ByteSize;
use chronik_admin::FindingCode;
use chronik_admin::v1::{Health, NodeRow, NodeStatus, Reason, Tiering};

use super::EXAMPLES;
use crate::admin::names::{node_list, plural};

pub(in crate::admin) fn check_tiering(nodes: &[NodeRow], health: &mut Health) {
    let statuses = nodes.iter().filter_map(|node| node.status.as_ref());
    let tiered = statuses.filter_map(|status| Some((status, status.tiering.as_ref()?)));
    let lost = tiered
        .clone()
        .flat_map(|(_, tiering)| &tiering.lost_objects);
    let count = lost.clone().count();
    if count > 0 {
        health.healthy = false;
        health.reasons.push(Reason {
            code: FindingCode::ObjectsLost.name().to_owned(),
            count: count as u64,
            message: format!(
                "consumers cannot read {}: missing or damaged in the bucket, and on the disk of no reachable replica",
                plural(count, "object")
            ),
            hint: "chronikctl storage status".to_owned(),
            items: lost.take(EXAMPLES).cloned().collect(),
        });
    }

    let all: Vec<_> = tiered.clone().collect();
    if let Some(reason) = describe_unreadable_bucket(&all) {
        health.healthy = false;
        health.reasons.push(reason);
    }
    health.warnings.extend(describe_held_partitions(&all));

    let incomplete: Vec<_> = tiered
        .clone()
        .filter(|(_, tiering)| tiering.backfill_bytes > 0 || tiering.backfill_error.is_some())
        .collect();
    health.warnings.extend(describe_backfills(&incomplete));

    let failing: Vec<_> = tiered
        .filter(|(_, tiering)| tiering.error.is_some())
        .collect();
    health.warnings.extend(describe_failures(&failing));
}

fn describe_unreadable_bucket(nodes: &[(&NodeStatus, &Tiering)]) -> Option<Reason> {
    let error = nodes
        .iter()
        .find_map(|(_, tiering)| tiering.read_error.as_ref())?;
    let affected: Vec<u64> = nodes
        .iter()
        .filter(|(_, tiering)| tiering.read_error.is_some())
        .map(|(status, _)| status.node_id)
        .collect();
    let subject = node_list(affected.iter().copied());

    Some(Reason {
        code: FindingCode::BucketUnreadable.name().to_owned(),
        count: affected.len() as u64,
        message: format!(
            "{subject} cannot read the bucket ({error}); consumers wait for the records that are only there"
        ),
        hint: "chronikctl storage check".to_owned(),
        items: affected.iter().take(EXAMPLES).map(u64::to_string).collect(),
    })
}

fn describe_held_partitions(nodes: &[(&NodeStatus, &Tiering)]) -> Option<Reason> {
    let held: Vec<_> = nodes
        .iter()
        .flat_map(|(_, tiering)| &tiering.held_partitions)
        .collect();
    let first = held.first()?;
    let (topic, number) = first.group.rsplit_once('/')?;
    let offset = first.missing_below;

    Some(Reason {
        code: FindingCode::ObjectsKept.name().to_owned(),
        count: held.len() as u64,
        message: format!(
            "the bucket lacks objects of {}, so obsolete ones that may have the same records are kept; put the missing objects back, or give up the records (docs/object-storage.md)",
            plural(held.len(), "partition")
        ),
        hint: format!("chronikctl topic trim {topic} --partition {number} --before {offset}"),
        items: held
            .iter()
            .take(EXAMPLES)
            .map(|partition| partition.group.clone())
            .collect(),
    })
}

fn describe_backfills(incomplete: &[(&NodeStatus, &Tiering)]) -> Option<Reason> {
    if incomplete.is_empty() {
        return None;
    }

    let nodes = node_list(incomplete.iter().map(|(status, _)| status.node_id));
    let sizes = incomplete.iter().map(|(_, tiering)| tiering.backfill_bytes);
    let missing = ByteSize(sizes.fold(0, u64::saturating_add));
    let error = incomplete
        .iter()
        .find_map(|(_, tiering)| tiering.backfill_error.as_ref());
    let message = match error {
        Some(error) => {
            format!("replicas on {nodes} cannot get the records that they lack: {error}")
        }
        None => format!("replicas on {nodes} are downloading {missing} of older records"),
    };
    let examples = incomplete.iter().take(EXAMPLES);

    Some(Reason {
        code: FindingCode::ReplicasIncomplete.name().to_owned(),
        count: incomplete.len() as u64,
        message,
        hint: "chronikctl storage status".to_owned(),
        items: examples
            .map(|(status, _)| status.node_id.to_string())
            .collect(),
    })
}

fn describe_failures(failing: &[(&NodeStatus, &Tiering)]) -> Option<Reason> {
    let error = failing.first()?.1.error.as_ref()?;
    let nodes = node_list(failing.iter().map(|(status, _)| status.node_id));
    let backlog = ByteSize(
        failing
            .iter()
            .map(|(_, tiering)| tiering.backlog_bytes)
            .sum(),
    );
    let seconds_left = failing.iter().filter_map(|(status, tiering)| {
        let available = status.disk.as_ref()?.available_bytes;
        available.checked_div(tiering.growth_bytes_per_second)
    });
    let outlook = seconds_left.min().map(|seconds| {
        let left = humantime::format_duration(Duration::from_secs(seconds - seconds % 60));
        format!(", and at this rate a disk is full in {left}")
    });
    let outlook = outlook.unwrap_or_default();
    let examples = failing.iter().take(EXAMPLES);

    Some(Reason {
        code: FindingCode::UploadsFailing.name().to_owned(),
        count: failing.len() as u64,
        message: format!(
            "{nodes} cannot write to the bucket ({error}); {backlog} wait for their upload{outlook}"
        ),
        hint: "chronikctl storage check".to_owned(),
        items: examples
            .map(|(report, _)| report.node_id.to_string())
            .collect(),
    })
}

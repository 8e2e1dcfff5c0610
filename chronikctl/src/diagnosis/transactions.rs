//! Findings about transactions that will not end by themselves.

use chronik_admin::FindingCode;
use chronik_admin::v1::Transaction;

use super::{Finding, MAX_EXAMPLES, Subject};
use crate::cluster::Cluster;
use crate::output::{duration_ms, operand, plural};

/// The time that a coordinator gets to notice a timeout and to write the markers.
const GRACE_MS: u64 = 60_000;

pub(super) fn findings(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    find_overdue(cluster)
        .into_iter()
        .chain(find_forgotten(cluster))
}

/// Finds transactions that their coordinator knows, but has failed to end.
fn find_overdue(cluster: &Cluster) -> Option<Finding> {
    let open = cluster.transactions.known()?.transactions.iter();
    let overdue: Vec<&Transaction> = open
        .filter(|transaction| {
            transaction.age_ms > Some(transaction.timeout_ms.saturating_add(GRACE_MS))
        })
        .collect();
    let first = &overdue.first()?.transactional_id;

    let count = plural(overdue.len() as u64, "transaction");
    let evidence = overdue.iter().take(MAX_EXAMPLES).map(|transaction| {
        format!(
            "{}: {} after {}, with a timeout of {}",
            transaction.transactional_id,
            transaction.state,
            duration_ms(transaction.age_ms.unwrap_or_default()),
            duration_ms(transaction.timeout_ms)
        )
    });
    let finding = Finding::new(
        FindingCode::HangingTransaction,
        format!("{count} unfinished long after the timeout"),
    )
    .about(Subject::Transaction(first.clone()))
    .with(evidence)
    .advise("a transaction ends only when its coordinator and all its partitions accept writes")
    .next(format!("chronikctl txn describe {}", operand(first)));
    Some(finding)
}

/// Finds transactions that are open in a partition, although no coordinator knows them.
fn find_forgotten(cluster: &Cluster) -> Option<Finding> {
    let producers = cluster.hanging_transactions.known()?;
    let first = producers.first()?;

    let count = plural(producers.len() as u64, "open transaction");
    let evidence = producers.iter().take(MAX_EXAMPLES).map(|producer| {
        format!(
            "{}/{}: producer {} began it at offset {}",
            producer.topic,
            producer.partition,
            producer.producer_id,
            producer.transaction_start_offset.unwrap_or_default()
        )
    });
    let finding = Finding::new(
        FindingCode::HangingTransaction,
        format!("{count} that no coordinator knows"),
    )
    .about(Subject::Topic(first.topic.clone()))
    .with(evidence)
    .next(format!(
        "chronikctl txn abort --hanging={}/{} --dry-run",
        first.topic, first.partition
    ));
    Some(finding)
}

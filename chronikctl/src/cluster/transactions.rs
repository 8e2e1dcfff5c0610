//! Reads transactions and producers through the Kafka protocol.

use chronik_admin::v1::Transaction;

/// The state of a transaction that has no outcome yet.
pub(crate) const ONGOING: &str = "Ongoing";
/// From this age on, an unfinished transaction is highlighted. It is the default timeout of clients.
const OLD_MS: u64 = 60_000;

pub(crate) fn is_old(transaction: &Transaction) -> bool {
    transaction.age_ms.is_some_and(|age_ms| age_ms >= OLD_MS)
}

/// The time until the coordinator aborts a transaction that has no outcome yet.
pub(crate) fn time_left_ms(transaction: &Transaction) -> Option<u64> {
    if transaction.state != ONGOING {
        return None;
    }

    let age_ms = transaction.age_ms?;
    Some(transaction.timeout_ms.saturating_sub(age_ms))
}

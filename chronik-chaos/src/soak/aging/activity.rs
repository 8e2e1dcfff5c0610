//! What must be seen to happen before a soak may claim that it has aged a cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) const CACHES: [&str; 3] = ["tail_cache", "read_cache", "remote_cache"];

/// Counted from the cluster's responses and metrics, never from what the tool has merely attempted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Activity {
    TopicsDeleted,
    ClassicGroupsDeleted,
    ConsumerGroupsDeleted,
    GroupMembersExpired,
    ProducersChecked,
    ProducerExpiriesSampled,
    FetchSessionsOpened,
    TransactionsCommitted,
    TransactionsAborted,
    TransactionsTimedOut,
    TransactionalIdExpiriesSampled,
    CompactedKeysChecked,
    RecordsCompactedAway,
    TieredBatchesChecked,
    BackupsVerified,
    BackupsExpired,
    ConnectionsClosed,
    Logins,
    Reauthentications,
    WalBytesMoved,
    ObjectsUploaded,
    ObjectsDeleted,
    RemoteBytesServed,
    SnapshotsTaken,
    BytesScrubbed,
}

/// Every activity, with the name of its figure.
pub(crate) const ACTIVITIES: &[(Activity, &str)] = &[
    (Activity::TopicsDeleted, "topics_deleted"),
    (Activity::ClassicGroupsDeleted, "classic_groups_deleted"),
    (Activity::ConsumerGroupsDeleted, "consumer_groups_deleted"),
    (Activity::GroupMembersExpired, "group_members_expired"),
    (Activity::ProducersChecked, "producers_checked"),
    (
        Activity::ProducerExpiriesSampled,
        "producer_expiries_sampled",
    ),
    (Activity::FetchSessionsOpened, "fetch_sessions_opened"),
    (Activity::TransactionsCommitted, "transactions_committed"),
    (Activity::TransactionsAborted, "transactions_aborted"),
    (Activity::TransactionsTimedOut, "transactions_timed_out"),
    (
        Activity::TransactionalIdExpiriesSampled,
        "transactional_id_expiries_sampled",
    ),
    (Activity::CompactedKeysChecked, "compacted_keys_checked"),
    (Activity::RecordsCompactedAway, "records_compacted_away"),
    (Activity::TieredBatchesChecked, "tiered_batches_checked"),
    (Activity::BackupsVerified, "backups_verified"),
    (Activity::BackupsExpired, "backups_expired"),
    (Activity::ConnectionsClosed, "connections_closed"),
    (Activity::Logins, "logins"),
    (Activity::Reauthentications, "reauthentications"),
    (Activity::WalBytesMoved, "wal_bytes_moved"),
    (Activity::ObjectsUploaded, "objects_uploaded"),
    (Activity::ObjectsDeleted, "objects_deleted"),
    (Activity::RemoteBytesServed, "remote_bytes_served"),
    (Activity::SnapshotsTaken, "snapshots_taken"),
    (Activity::BytesScrubbed, "bytes_scrubbed"),
];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Observations {
    counts: BTreeMap<Activity, u64>,
    /// For each of the steady node's [`CACHES`], the second at which it was first seen full.
    pub(crate) caches_full_at_s: BTreeMap<String, u64>,
}

impl Observations {
    pub(crate) fn add(&mut self, activity: Activity, amount: u64) {
        *self.counts.entry(activity).or_default() += amount;
    }

    pub(crate) fn count_of(&self, activity: Activity) -> u64 {
        self.counts.get(&activity).copied().unwrap_or(0)
    }
}

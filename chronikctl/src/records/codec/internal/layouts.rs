//! The keys and values of Kafka's two internal topics, by key version. Tagged fields are left out.

use Wire::{Array, Bytes, Int16, Int32, Int64, State, Struct, Text, TopicId};

/// One kind of record.
pub(super) struct Layout {
    pub(super) name: &'static str,
    pub(super) key: &'static [Member],
    pub(super) value: &'static [Member],
    pub(super) newest_version: i16,
    /// From this value version on, lengths are varints and each struct ends with tagged fields.
    pub(super) first_flexible_version: i16,
}

pub(super) struct Member {
    pub(super) name: &'static str,
    pub(super) wire: Wire,
    pub(super) first_version: i16,
    pub(super) last_version: i16,
}

#[derive(Clone, Copy)]
pub(super) enum Wire {
    Int16,
    Int32,
    Int64,
    Text,
    Bytes,
    TopicId,
    /// One byte that selects a name.
    State(&'static [&'static str]),
    Array(&'static Wire),
    Struct(&'static [Member]),
}

const fn field(name: &'static str, wire: Wire) -> Member {
    since(0, name, wire)
}

const fn since(first_version: i16, name: &'static str, wire: Wire) -> Member {
    Member {
        name,
        wire,
        first_version,
        last_version: i16::MAX,
    }
}

/// The records that were added with the consumer protocol have one version, which is flexible.
const fn flexible(name: &'static str, key: &'static [Member], value: &'static [Member]) -> Layout {
    Layout {
        name,
        key,
        value,
        newest_version: 0,
        first_flexible_version: 0,
    }
}

pub(super) fn of_consumer_offsets(key_version: i16) -> Option<Layout> {
    Some(match key_version {
        0 | 1 => OFFSET_COMMIT,
        2 => GROUP_METADATA,
        3 => flexible("group_epoch", GROUP_KEY, EPOCH),
        5 => flexible("member", MEMBER_KEY, MEMBER),
        6 => flexible("target_epoch", GROUP_KEY, EPOCH),
        7 => flexible("target_assignment", MEMBER_KEY, TARGET),
        8 => flexible("current_assignment", MEMBER_KEY, CURRENT),
        16 => flexible("pattern", PATTERN_KEY, PATTERN),
        _ => return None,
    })
}

pub(super) fn of_transaction_state(key_version: i16) -> Option<Layout> {
    match key_version {
        0 => Some(TRANSACTION),
        _ => None,
    }
}

const GROUP_KEY: &[Member] = &[field("group", Text)];
const MEMBER_KEY: &[Member] = &[field("group", Text), field("member_id", Text)];
const PATTERN_KEY: &[Member] = &[field("group", Text), field("pattern", Text)];

const OFFSET_COMMIT: Layout = Layout {
    name: "offset_commit",
    key: &[
        field("group", Text),
        field("topic", Text),
        field("partition", Int32),
    ],
    value: &[
        field("offset", Int64),
        since(3, "leader_epoch", Int32),
        field("metadata", Text),
        field("commit_timestamp_ms", Int64),
        Member {
            name: "expire_timestamp_ms",
            wire: Int64,
            first_version: 1,
            last_version: 1,
        },
    ],
    newest_version: 4,
    first_flexible_version: 4,
};

const GROUP_METADATA: Layout = Layout {
    name: "group_metadata",
    key: GROUP_KEY,
    value: &[
        field("protocol_type", Text),
        field("generation", Int32),
        field("protocol", Text),
        field("leader", Text),
        since(2, "state_timestamp_ms", Int64),
        field("members", Array(&Struct(CLASSIC_MEMBER))),
    ],
    newest_version: 4,
    first_flexible_version: 4,
};

const CLASSIC_MEMBER: &[Member] = &[
    field("member_id", Text),
    since(3, "instance_id", Text),
    field("client_id", Text),
    field("client_host", Text),
    since(1, "rebalance_timeout_ms", Int32),
    field("session_timeout_ms", Int32),
    field("subscription", Bytes),
    field("assignment", Bytes),
];

const EPOCH: &[Member] = &[field("epoch", Int32)];

const MEMBER: &[Member] = &[
    field("instance_id", Text),
    field("rack_id", Text),
    field("client_id", Text),
    field("client_host", Text),
    field("topics", Array(&Text)),
    field("pattern", Text),
    field("rebalance_timeout_ms", Int32),
    field("assignor", Text),
];

const BY_TOPIC_ID: &[Member] = &[
    field("topic_id", TopicId),
    field("partitions", Array(&Int32)),
];
const BY_TOPIC: &[Member] = &[field("topic", Text), field("partitions", Array(&Int32))];

const TARGET: &[Member] = &[field("assigned", Array(&Struct(BY_TOPIC_ID)))];

const CURRENT: &[Member] = &[
    field("epoch", Int32),
    field("previous_epoch", Int32),
    field(
        "state",
        State(&["Stable", "UnrevokedPartitions", "UnreleasedPartitions"]),
    ),
    field("assigned", Array(&Struct(BY_TOPIC_ID))),
    field("revoking", Array(&Struct(BY_TOPIC_ID))),
];

const PATTERN: &[Member] = &[
    field("topics", Array(&Text)),
    field("metadata_version", Int64),
    field("timestamp_ms", Int64),
];

const TRANSACTION_STATES: &[&str] = &[
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

const TRANSACTION: Layout = Layout {
    name: "transaction",
    key: &[field("transactional_id", Text)],
    value: &[
        field("producer_id", Int64),
        field("producer_epoch", Int16),
        field("timeout_ms", Int32),
        field("state", State(TRANSACTION_STATES)),
        field("topics", Array(&Struct(BY_TOPIC))),
        field("update_timestamp_ms", Int64),
        field("start_timestamp_ms", Int64),
    ],
    newest_version: 1,
    first_flexible_version: 1,
};

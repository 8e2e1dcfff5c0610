//! The error codes that the proxy may return for each API, and what they say about the request.
//!
//! Codes that claim a change of state in the broker are left out, because the broker would contradict them: after a
//! faked UNKNOWN_MEMBER_ID the group would still wait for that member, and after a faked PRODUCER_FENCED the
//! transaction would still be open.

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::ApiKey;

use crate::{Api, ErrorCode};

const GROUP: &[ResponseError] = &[
    NotCoordinator,
    CoordinatorNotAvailable,
    CoordinatorLoadInProgress,
    GroupAuthorizationFailed,
];
/// A coordinator that is still loading answers Heartbeat and SyncGroup with other codes, and clients do not expect it.
const CLASSIC_MEMBER: &[ResponseError] = &[
    NotCoordinator,
    CoordinatorNotAvailable,
    GroupAuthorizationFailed,
];
const COMMIT: &[ResponseError] = &[
    NotCoordinator,
    CoordinatorNotAvailable,
    CoordinatorLoadInProgress,
    RequestTimedOut,
    GroupAuthorizationFailed,
];
const TRANSACTION: &[ResponseError] = &[
    NotCoordinator,
    CoordinatorNotAvailable,
    CoordinatorLoadInProgress,
    ConcurrentTransactions,
    TransactionalIdAuthorizationFailed,
];

const LEGAL: &[(ApiKey, &[ResponseError])] = &[
    (
        ApiKey::Produce,
        &[
            NotLeaderOrFollower,
            NotEnoughReplicas,
            NotEnoughReplicasAfterAppend,
            RequestTimedOut,
            KafkaStorageError,
            UnknownTopicOrPartition,
            CorruptMessage,
            MessageTooLarge,
            InvalidRecord,
            TopicAuthorizationFailed,
            UnknownServerError,
        ],
    ),
    (
        ApiKey::Fetch,
        &[
            NotLeaderOrFollower,
            FencedLeaderEpoch,
            UnknownLeaderEpoch,
            KafkaStorageError,
            UnknownTopicOrPartition,
            OffsetOutOfRange,
            TopicAuthorizationFailed,
            UnknownServerError,
        ],
    ),
    (
        ApiKey::ListOffsets,
        &[
            NotLeaderOrFollower,
            LeaderNotAvailable,
            KafkaStorageError,
            UnknownTopicOrPartition,
            TopicAuthorizationFailed,
        ],
    ),
    (ApiKey::Metadata, &[LeaderNotAvailable]),
    (ApiKey::FindCoordinator, &[CoordinatorNotAvailable]),
    (ApiKey::OffsetCommit, COMMIT),
    (ApiKey::OffsetFetch, GROUP),
    (ApiKey::JoinGroup, GROUP),
    (ApiKey::SyncGroup, CLASSIC_MEMBER),
    (ApiKey::Heartbeat, CLASSIC_MEMBER),
    (ApiKey::LeaveGroup, GROUP),
    (ApiKey::ConsumerGroupHeartbeat, GROUP),
    (ApiKey::InitProducerId, TRANSACTION),
    (ApiKey::AddPartitionsToTxn, TRANSACTION),
    (ApiKey::AddOffsetsToTxn, TRANSACTION),
    (ApiKey::TxnOffsetCommit, COMMIT),
    (ApiKey::EndTxn, TRANSACTION),
];

/// The codes that the `error` fault accepts, by API.
pub fn legal_errors() -> Vec<(Api, Vec<ErrorCode>)> {
    LEGAL
        .iter()
        .map(|(key, errors)| {
            (
                Api::from(*key),
                errors.iter().copied().map(ErrorCode::from).collect(),
            )
        })
        .collect()
}

pub(crate) fn is_legal(api: Api, code: ErrorCode) -> bool {
    LEGAL
        .iter()
        .any(|(key, errors)| api == Api::from(*key) && code.is_any(errors))
}

/// Whether a broker returns this code after it has appended the write. The proxy then forwards the request.
pub(crate) fn follows_append(code: ErrorCode) -> bool {
    code.is_any(&[RequestTimedOut, NotEnoughReplicasAfterAppend])
}

/// Whether only a producer that waits for the replicas can get this code.
pub(crate) fn needs_acks_all(code: ErrorCode) -> bool {
    follows_append(code) || code.is_any(&[NotEnoughReplicas])
}

/// Whether a batch may be in the log although the broker itself answered with this code. For example, a leader that is
/// deposed while it waits for its followers returns NOT_LEADER_OR_FOLLOWER.
pub(crate) fn leaves_outcome_unknown(code: ErrorCode) -> bool {
    follows_append(code)
        || code.is_any(&[
            NotLeaderOrFollower,
            KafkaStorageError,
            DuplicateSequenceNumber,
            UnknownServerError,
        ])
}

pub(crate) fn claims_rebalance(code: ErrorCode) -> bool {
    code.is_any(&[
        RebalanceInProgress,
        UnknownMemberId,
        IllegalGeneration,
        FencedMemberEpoch,
        StaleMemberEpoch,
    ])
}

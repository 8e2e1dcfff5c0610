//! Kafka's error codes. No other file contains their numbers.

use chronik_core::catalog::CatalogError;
use chronik_core::consumer_group;
use chronik_core::fetch_session::SessionError;
use chronik_core::partition::{self, producers::SequenceError};
use chronik_core::security::SecurityError;
use chronik_core::transaction::EnlistError;
use chronik_core::transaction_coordinator;
use chronik_records::BatchError;
use chronik_records::{InvalidBatch, RecordsError};

use crate::broker::{
    AddPartitionsError, AppendError, CreateTopicError, GroupError, ProposeError, ReadError,
    SecurityChangeError, TrimError,
};

/// The Kafka error codes that this node returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(i16)]
pub(crate) enum ErrorCode {
    UnknownServerError = -1,
    None = 0,
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    NotLeaderOrFollower = 6,
    RequestTimedOut = 7,
    ReplicaNotAvailable = 9,
    MessageTooLarge = 10,
    OffsetMetadataTooLarge = 12,
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    NotCoordinator = 16,
    InvalidTopic = 17,
    NotEnoughReplicas = 19,
    InvalidRequiredAcks = 21,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    InvalidCommitOffsetSize = 28,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    InvalidTimestamp = 32,
    UnsupportedSaslMechanism = 33,
    IllegalSaslState = 34,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidReplicaAssignment = 39,
    InvalidConfig = 40,
    NotController = 41,
    InvalidRequest = 42,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    InvalidProducerEpoch = 47,
    InvalidTxnState = 48,
    InvalidProducerIdMapping = 49,
    InvalidTransactionTimeout = 50,
    ConcurrentTransactions = 51,
    TransactionalIdAuthorizationFailed = 53,
    OperationNotAttempted = 55,
    KafkaStorageError = 56,
    LogDirNotFound = 57,
    SaslAuthenticationFailed = 58,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    FetchSessionIdNotFound = 70,
    InvalidFetchSessionEpoch = 71,
    ListenerNotFound = 72,
    FencedLeaderEpoch = 74,
    UnknownLeaderEpoch = 75,
    UnsupportedCompressionType = 76,
    OffsetNotAvailable = 78,
    MemberIdRequired = 79,
    PreferredLeaderNotAvailable = 80,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    EligibleLeadersNotAvailable = 83,
    ElectionNotNeeded = 84,
    NoReassignmentInProgress = 85,
    GroupSubscribedToTopic = 86,
    InvalidRecord = 87,
    UnstableOffsetCommit = 88,
    ThrottlingQuotaExceeded = 89,
    ProducerFenced = 90,
    ResourceNotFound = 91,
    DuplicateResource = 92,
    UnacceptableCredential = 93,
    InvalidUpdateVersion = 95,
    UnknownTopicId = 100,
    BrokerIdNotRegistered = 102,
    FetchSessionTopicIdError = 106,
    TransactionalIdNotFound = 105,
    FencedMemberEpoch = 110,
    UnreleasedInstanceId = 111,
    UnsupportedAssignor = 112,
    StaleMemberEpoch = 113,
    MismatchedEndpointType = 114,
    UnsupportedEndpointType = 115,
    TransactionAbortable = 120,
    InvalidRegularExpression = 128,
}

impl ErrorCode {
    pub(crate) const fn number(self) -> i16 {
        self as i16
    }

    /// Maps an error of the transaction coordinator. Old versions of each API lack PRODUCER_FENCED.
    pub(super) fn of_transaction(
        error: transaction_coordinator::TransactionError,
        knows_fenced: bool,
    ) -> Self {
        use transaction_coordinator::TransactionError as Error;
        match error {
            Error::NotCoordinator | Error::StaleConnection => ErrorCode::NotCoordinator,
            Error::Loading | Error::NeedsProducerId => ErrorCode::CoordinatorLoadInProgress,
            Error::Unavailable => ErrorCode::CoordinatorNotAvailable,
            Error::Concurrent => ErrorCode::ConcurrentTransactions,
            Error::InvalidId => ErrorCode::InvalidRequest,
            Error::InvalidTimeout => ErrorCode::InvalidTransactionTimeout,
            Error::UnknownProducer => ErrorCode::InvalidProducerIdMapping,
            Error::Fenced if knows_fenced => ErrorCode::ProducerFenced,
            Error::Fenced => ErrorCode::InvalidProducerEpoch,
            Error::InvalidState | Error::NotEnlisted => ErrorCode::InvalidTxnState,
            Error::NotFound => ErrorCode::TransactionalIdNotFound,
        }
    }
}

/// An error code with its message.
pub(super) type Rejection = (ErrorCode, String);

pub(super) fn rejection<E: std::fmt::Display>(error: E) -> Rejection
where
    ErrorCode: for<'a> From<&'a E>,
{
    (ErrorCode::from(&error), error.to_string())
}

impl From<&SessionError> for ErrorCode {
    fn from(error: &SessionError) -> Self {
        match error {
            SessionError::NotFound => ErrorCode::FetchSessionIdNotFound,
            SessionError::InvalidEpoch => ErrorCode::InvalidFetchSessionEpoch,
            SessionError::TopicIdMismatch => ErrorCode::FetchSessionTopicIdError,
        }
    }
}

impl From<&BatchError> for ErrorCode {
    fn from(error: &BatchError) -> Self {
        match error {
            BatchError::Short(_) | BatchError::Checksum { .. } => ErrorCode::CorruptMessage,
            BatchError::Magic(_) | BatchError::Length { .. } | BatchError::Count { .. } => {
                ErrorCode::InvalidRecord
            }
            BatchError::Compression(_) => ErrorCode::UnsupportedCompressionType,
        }
    }
}

impl From<&InvalidBatch> for ErrorCode {
    fn from(error: &InvalidBatch) -> Self {
        match error {
            InvalidBatch::Records(RecordsError::TooLarge(_)) => ErrorCode::MessageTooLarge,
            InvalidBatch::Records(_) | InvalidBatch::MissingKey(_) => ErrorCode::InvalidRecord,
            InvalidBatch::Timestamp(_) | InvalidBatch::TimestampType => ErrorCode::InvalidTimestamp,
        }
    }
}

impl From<&AppendError> for ErrorCode {
    fn from(error: &AppendError) -> Self {
        match error {
            // A node that is shutting down is treated like one that lost leadership: the client looks for another
            // leader.
            AppendError::NotLeader(_) | AppendError::Stopping => ErrorCode::NotLeaderOrFollower,
            AppendError::UnknownGroup => ErrorCode::UnknownTopicOrPartition,
            AppendError::Sequence(error) => error.into(),
            AppendError::Transaction(error) => error.into(),
            AppendError::NotEnoughReplicas => ErrorCode::NotEnoughReplicas,
            AppendError::DiskFull => ErrorCode::KafkaStorageError,
            // All are retriable: the first two were never appended, and the outcome of the last is unknown.
            AppendError::Overloaded | AppendError::TooManyProducers | AppendError::Unknown => {
                ErrorCode::RequestTimedOut
            }
            AppendError::TooLarge { .. } => ErrorCode::MessageTooLarge,
        }
    }
}

impl From<&SequenceError> for ErrorCode {
    fn from(error: &SequenceError) -> Self {
        match error {
            SequenceError::OutOfOrder { .. } | SequenceError::EpochNotAtZero { .. } => {
                ErrorCode::OutOfOrderSequenceNumber
            }
            SequenceError::OldEpoch { .. } => ErrorCode::InvalidProducerEpoch,
            SequenceError::Incomplete => ErrorCode::InvalidRecord,
        }
    }
}

impl From<&partition::TransactionError> for ErrorCode {
    fn from(error: &partition::TransactionError) -> Self {
        use partition::TransactionError as Error;
        match error {
            Error::Enlist(error) => error.into(),
            Error::PlainBatch => ErrorCode::InvalidTxnState,
            Error::Busy => ErrorCode::NotEnoughReplicas,
            Error::Malformed => ErrorCode::InvalidRecord,
        }
    }
}

impl From<&EnlistError> for ErrorCode {
    fn from(error: &EnlistError) -> Self {
        match error {
            EnlistError::Fenced => ErrorCode::InvalidProducerEpoch,
            EnlistError::WrongProducerId => ErrorCode::InvalidProducerIdMapping,
            EnlistError::NotEnlisted => ErrorCode::TransactionAbortable,
            // Producers retry this one; not all of them expect a coordinator's error from a partition.
            EnlistError::Unavailable => ErrorCode::NotEnoughReplicas,
        }
    }
}

impl From<&ReadError> for ErrorCode {
    fn from(error: &ReadError) -> Self {
        match error {
            ReadError::NotLeader(_) | ReadError::Stopping => ErrorCode::NotLeaderOrFollower,
            ReadError::NotReady => ErrorCode::OffsetNotAvailable,
            ReadError::UnknownGroup => ErrorCode::UnknownTopicOrPartition,
            ReadError::FencedEpoch(_) => ErrorCode::FencedLeaderEpoch,
            ReadError::UnknownEpoch(_) => ErrorCode::UnknownLeaderEpoch,
            ReadError::OutOfRange(_) => ErrorCode::OffsetOutOfRange,
            ReadError::Storage(_) => ErrorCode::KafkaStorageError,
        }
    }
}

impl From<&GroupError> for ErrorCode {
    fn from(error: &GroupError) -> Self {
        match error {
            GroupError::NotLeader(_) | GroupError::Stopping => ErrorCode::NotLeaderOrFollower,
            GroupError::Unknown => ErrorCode::UnknownTopicOrPartition,
        }
    }
}

impl From<&TrimError> for ErrorCode {
    fn from(error: &TrimError) -> Self {
        match error {
            TrimError::AboveHighWatermark(_) => ErrorCode::OffsetOutOfRange,
            TrimError::Group(error) => error.into(),
        }
    }
}

impl From<&ProposeError> for ErrorCode {
    fn from(error: &ProposeError) -> Self {
        match error {
            ProposeError::NotLeader(_) | ProposeError::Stopping => ErrorCode::NotController,
            ProposeError::TimedOut => ErrorCode::RequestTimedOut,
            ProposeError::DiskFull => ErrorCode::KafkaStorageError,
            ProposeError::FeatureDisabled(_) | ProposeError::UpgradeBlocked(_) => {
                ErrorCode::UnsupportedVersion
            }
        }
    }
}

impl From<&CatalogError> for ErrorCode {
    fn from(error: &CatalogError) -> Self {
        match error {
            CatalogError::FeatureDisabled(_) | CatalogError::Upgrade(_) => {
                ErrorCode::UnsupportedVersion
            }
            CatalogError::Security(error) => error.into(),
            CatalogError::Tiering(_)
            | CatalogError::DefaultConflicts(..)
            | CatalogError::NoObserverZone(_) => ErrorCode::InvalidConfig,
            CatalogError::TopicExists(_) => ErrorCode::TopicAlreadyExists,
            CatalogError::NameCollides(_) => ErrorCode::InvalidTopic,
            CatalogError::UnknownTopic => ErrorCode::UnknownTopicOrPartition,
            CatalogError::NotMorePartitions { .. } => ErrorCode::InvalidPartitions,
            CatalogError::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
            CatalogError::Placement | CatalogError::Drained(_) | CatalogError::VolumeMissing(_) => {
                ErrorCode::InvalidReplicaAssignment
            }
            CatalogError::NotReassigning => ErrorCode::NoReassignmentInProgress,
            CatalogError::UnknownNode(_) => ErrorCode::BrokerIdNotRegistered,
            CatalogError::NodeHasReplicas { .. }
            | CatalogError::NodeIsVoter(_)
            | CatalogError::NoMajorityWithout { .. }
            | CatalogError::TooManyPartitions { .. }
            | CatalogError::TooManyUserPartitions { .. }
            | CatalogError::Full { .. }
            | CatalogError::ShareExceeded { .. } => ErrorCode::PolicyViolation,
            // Errors about reassignment plans and operations, which the Kafka protocol does not have.
            CatalogError::AssignmentChanged { .. }
            | CatalogError::AlreadyReassigning { .. }
            | CatalogError::NoPreviousAssignment { .. }
            | CatalogError::NoOperation(_)
            | CatalogError::ThrottleChanged => ErrorCode::UnknownServerError,
            CatalogError::AlreadyBootstrapped(_)
            | CatalogError::StaleIncarnation { .. }
            | CatalogError::VotersChanged => ErrorCode::UnknownServerError,
        }
    }
}

impl From<&SecurityError> for ErrorCode {
    fn from(error: &SecurityError) -> Self {
        match error {
            SecurityError::Invalid(_) => ErrorCode::InvalidRequest,
            SecurityError::UnacceptableCredential(_) => ErrorCode::UnacceptableCredential,
            SecurityError::UnknownMechanism => ErrorCode::UnsupportedSaslMechanism,
            SecurityError::UnsupportedEntityType => ErrorCode::UnsupportedVersion,
            SecurityError::DuplicateUser | SecurityError::TokenExists(_) => {
                ErrorCode::DuplicateResource
            }
            SecurityError::NoCredential { .. }
            | SecurityError::UnknownToken(_)
            | SecurityError::NoRole(_) => ErrorCode::ResourceNotFound,
            SecurityError::TooMany { .. } | SecurityError::NoAdministrator => {
                ErrorCode::PolicyViolation
            }
            SecurityError::AlreadyApplied => ErrorCode::RequestTimedOut,
        }
    }
}

impl From<&SecurityChangeError> for ErrorCode {
    fn from(error: &SecurityChangeError) -> Self {
        match error {
            SecurityChangeError::Catalog(error) => error.into(),
            SecurityChangeError::Propose(error) => error.into(),
        }
    }
}

impl From<&CreateTopicError> for ErrorCode {
    fn from(error: &CreateTopicError) -> Self {
        match error {
            CreateTopicError::Name(_) => ErrorCode::InvalidTopic,
            CreateTopicError::Partitions(_) => ErrorCode::InvalidPartitions,
            CreateTopicError::ReplicationFactor { .. } => ErrorCode::InvalidReplicationFactor,
            CreateTopicError::Assignment => ErrorCode::InvalidReplicaAssignment,
            CreateTopicError::Config(_) => ErrorCode::InvalidConfig,
            CreateTopicError::Repeated(_) => ErrorCode::InvalidRequest,
            CreateTopicError::Catalog(error) => error.into(),
            CreateTopicError::Propose(error) => error.into(),
        }
    }
}

impl From<&AddPartitionsError> for ErrorCode {
    fn from(error: &AddPartitionsError) -> Self {
        match error {
            AddPartitionsError::Partitions(_) => ErrorCode::InvalidPartitions,
            AddPartitionsError::Assignment => ErrorCode::InvalidReplicaAssignment,
            AddPartitionsError::Catalog(error) => error.into(),
            AddPartitionsError::Propose(error) => error.into(),
        }
    }
}

impl From<consumer_group::GroupError> for ErrorCode {
    fn from(error: consumer_group::GroupError) -> Self {
        use consumer_group::GroupError as Error;
        match error {
            Error::CoordinatorLoadInProgress => ErrorCode::CoordinatorLoadInProgress,
            Error::CoordinatorNotAvailable
            | Error::NoRoomForMembers
            | Error::NoRoomForOffsets
            | Error::NoRoomForTransaction => ErrorCode::CoordinatorNotAvailable,
            Error::NotCoordinator => ErrorCode::NotCoordinator,
            Error::IllegalGeneration => ErrorCode::IllegalGeneration,
            Error::InconsistentGroupProtocol => ErrorCode::InconsistentGroupProtocol,
            Error::InvalidGroupId => ErrorCode::InvalidGroupId,
            Error::UnknownMemberId => ErrorCode::UnknownMemberId,
            Error::InvalidSessionTimeout => ErrorCode::InvalidSessionTimeout,
            Error::RebalanceInProgress => ErrorCode::RebalanceInProgress,
            Error::OffsetMetadataTooLarge => ErrorCode::OffsetMetadataTooLarge,
            Error::InvalidCommitOffsetSize => ErrorCode::InvalidCommitOffsetSize,
            Error::NonEmptyGroup => ErrorCode::NonEmptyGroup,
            Error::FencedMemberEpoch => ErrorCode::FencedMemberEpoch,
            Error::StaleMemberEpoch => ErrorCode::StaleMemberEpoch,
            Error::UnreleasedInstanceId => ErrorCode::UnreleasedInstanceId,
            Error::UnsupportedAssignor => ErrorCode::UnsupportedAssignor,
            Error::InvalidRegularExpression => ErrorCode::InvalidRegularExpression,
            Error::GroupIdNotFound | Error::NotConvertible => ErrorCode::GroupIdNotFound,
            Error::MemberIdRequired => ErrorCode::MemberIdRequired,
            Error::GroupMaxSizeReached => ErrorCode::GroupMaxSizeReached,
            Error::FencedInstanceId => ErrorCode::FencedInstanceId,
            Error::GroupSubscribedToTopic => ErrorCode::GroupSubscribedToTopic,
            Error::UnstableOffsetCommit => ErrorCode::UnstableOffsetCommit,
            Error::UnknownTopicOrPartition => ErrorCode::UnknownTopicOrPartition,
            Error::InvalidRequest => ErrorCode::InvalidRequest,
        }
    }
}

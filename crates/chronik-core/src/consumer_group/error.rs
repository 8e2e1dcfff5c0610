//! The coordinator's errors, named as in the Kafka protocol; only the wire layer knows their codes.

/// The errors of the group APIs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum GroupError {
    #[error("the coordinator is loading its state; retry")]
    CoordinatorLoadInProgress,
    #[error("the coordinator is not available; retry")]
    CoordinatorNotAvailable,
    #[error("the group's owner has used up its share of `group.max_members_bytes`")]
    NoRoomForMembers,
    #[error("the group's owner has used up its share of `group.max_offsets_bytes`")]
    NoRoomForOffsets,
    #[error("the tenant has used up its share of the open transactions that commit offsets")]
    NoRoomForTransaction,
    #[error("another node coordinates this group")]
    NotCoordinator,
    #[error("the generation is not the group's current one")]
    IllegalGeneration,
    #[error("the member shares no protocol with its group")]
    InconsistentGroupProtocol,
    #[error("the group id is not valid")]
    InvalidGroupId,
    #[error("the member is not part of the group")]
    UnknownMemberId,
    #[error("the session timeout is outside the permitted range")]
    InvalidSessionTimeout,
    #[error("the group is rebalancing; rejoin it")]
    RebalanceInProgress,
    #[error("the committed metadata is too long")]
    OffsetMetadataTooLarge,
    #[error("the commit is too large for one batch")]
    InvalidCommitOffsetSize,
    #[error("the group still has members")]
    NonEmptyGroup,
    #[error("the group does not exist")]
    GroupIdNotFound,
    #[error("rejoin with the member id in this response")]
    MemberIdRequired,
    #[error("the group has reached its maximum size")]
    GroupMaxSizeReached,
    #[error("another consumer has joined with the same group.instance.id")]
    FencedInstanceId,
    #[error("the group is subscribed to this topic")]
    GroupSubscribedToTopic,
    #[error("a transaction that has written this offset is still open")]
    UnstableOffsetCommit,
    #[error("there is no such topic or partition")]
    UnknownTopicOrPartition,
    #[error("a field of the request is missing, out of range or too long")]
    InvalidRequest,
    #[error("the member epoch is not the current one; give up all partitions and rejoin")]
    FencedMemberEpoch,
    #[error("the member epoch is stale; retry after the next heartbeat")]
    StaleMemberEpoch,
    #[error("a running consumer has the same group.instance.id")]
    UnreleasedInstanceId,
    #[error("the assignor is unknown; use uniform or range")]
    UnsupportedAssignor,
    #[error("the subscription's regular expression is malformed or too large")]
    InvalidRegularExpression,
    #[error(
        "the group has classic members that are not consumers, or whose assignor needs its own data; stop them first"
    )]
    NotConvertible,
}

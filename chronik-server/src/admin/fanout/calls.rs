//! The requests that nodes send each other on an operator's behalf, each paired with its response type.

use chronik_admin::v1::peer_request::Request;
use chronik_admin::v1::peer_response::Response;
use chronik_admin::v1::*;

/// A request that can be sent to another node.
pub(in crate::admin) trait PeerCall: Clone {
    type Response;

    fn into_request(self) -> Request;

    /// Returns `None` if the response is of another type.
    fn from_response(response: Response) -> Option<Self::Response>;
}

macro_rules! peer_calls {
    ($($request_variant:ident($request:ty) -> $response_variant:ident($response:ty);)+) => {
        $(impl PeerCall for $request {
            type Response = $response;

            fn into_request(self) -> Request {
                Request::$request_variant(self)
            }

            fn from_response(response: Response) -> Option<$response> {
                match response {
                    Response::$response_variant(response) => Some(response),
                    _ => None,
                }
            }
        })+
    };
}

peer_calls! {
    Report(NodeReportRequest) -> Report(NodeReport);
    AdminEndpoint(AdminEndpointRequest) -> AdminEndpoint(AdminEndpoint);
    Security(NodeSecurityRequest) -> Security(NodeSecurity);
    Config(NodeConfigRequest) -> Config(NodeConfig);
    System(SystemRequest) -> System(System);
    Samples(NodeSamplesRequest) -> Samples(NodeSamples);
    Clock(ClockRequest) -> Clock(NodeClock);
    LogDigest(LogDigestRequest) -> LogDigest(LogDigest);
    SetLogLevel(SetLogLevelRequest) -> LogLevel(LogLevel);
    History(RaftHistoryRequest) -> History(RaftHistory);
    StepDown(StepDownRequest) -> Transfer(Transfer);
    Transfer(TransferRequest) -> Transfer(Transfer);
    LeaderHold(LeaderHoldRequest) -> LeaderHold(LeaderHold);
    Producers(ProducersRequest) -> Producers(ProducerList);
    Usage(NodeUsageRequest) -> Usage(NodeUsage);
    Skip(SkipRequest) -> Skipped(Skipped);
    Backup(NodeBackupRequest) -> Backup(NodeBackupReport);
    CreateBackup(BackupCreateRequest) -> BackupRun(BackupRun);
    BackupProgress(BackupProgressRequest) -> BackupRun(BackupRun);
    BackupCapture(BackupCaptureRequest) -> BackupCaptures(BackupCaptures);
    BackupPosition(BackupPositionRequest) -> BackupPosition(BackupCoordinatorPosition);
    BackupOffsets(BackupOffsetsRequest) -> BackupOffsets(BackupOffsets);
    BackupProbe(BackupProbeRequest) -> BackupProbe(BackupProbe);
    Trim(TrimRequest) -> Trimmed(Trimmed);
    OffsetBounds(OffsetBoundsRequest) -> OffsetBounds(OffsetBounds);
    Groups(GroupListRequest) -> Groups(GroupList);
    Group(GroupDescribeRequest) -> Group(Group);
    Seek(GroupSeekRequest) -> Group(Group);
    DeleteGroup(GroupDeleteRequest) -> GroupDeleted(GroupDeleted);
    Clients(ClientListRequest) -> Clients(ClientList);
    Transactions(TransactionListRequest) -> Transactions(TransactionList);
    Transaction(TransactionDescribeRequest) -> Transaction(Transaction);
    AbortTransaction(TransactionAbortRequest) -> TransactionAborted(TransactionAborted);
    Storage(StorageStatusRequest) -> Storage(NodeStorage);
    Scrub(ScrubRequest) -> Storage(NodeStorage);
    Restores(RestoreStatusRequest) -> Restores(NodeRestores);
    RestoreOffsets(RestoreOffsetsRequest) -> OffsetsRestored(OffsetsRestored);
    BucketProbe(BucketProbeRequest) -> BucketCheck(NodeBucketCheck);
    ListSnapshots(SnapshotListRequest) -> Snapshots(SnapshotNode);
    InspectSnapshot(SnapshotInspectRequest) -> SnapshotContent(SnapshotContent);
    VerifySnapshot(SnapshotVerifyRequest) -> SnapshotVerification(SnapshotVerification);
    SnapshotChunk(ChunkRequest) -> SnapshotChunk(SnapshotChunk);
    CreateSnapshot(SnapshotCreateRequest) -> Snapshots(SnapshotNode);
    DeleteSnapshot(SnapshotDeleteRequest) -> SnapshotDeleted(SnapshotDeleted);
}

//! The table of unary admin methods, from which both the gRPC and the HTTP/JSON endpoints are generated.

/// Passes the table to a macro. A section names the gRPC service and the accessor of its struct in `AdminServices`; a
/// row names the RPC, the struct's method, and the request and response types.
macro_rules! for_each_method {
    ($generate:ident) => {
        $generate! {
            Node in node {
                Status: status(NodeStatusRequest) -> NodeStatus;
                Config: config(NodeConfigRequest) -> NodeConfig;
                System: system(SystemRequest) -> System;
                Clock: clock(ClockRequest) -> Clocks;
                LogDigest: log_digest(LogDigestRequest) -> LogDigest;
                SetLogLevel: set_log_level(SetLogLevelRequest) -> LogLevel;
            }
            Cluster in cluster {
                View: view(ClusterViewRequest) -> ClusterView;
                Health: health(HealthRequest) -> Health;
            }
            Upgrade in upgrade {
                Status: status(UpgradeStatusRequest) -> UpgradeStatus;
                Finalize: finalize(FinalizeUpgradeRequest) -> UpgradeFinalized;
            }
            Raft in raft {
                Status: status(RaftStatusRequest) -> RaftStatus;
                History: history(RaftHistoryRequest) -> RaftHistory;
                StepDown: step_down(StepDownRequest) -> Transfer;
                Transfer: transfer(TransferRequest) -> Transfer;
                ChangeMember: change_member(ChangeMemberRequest) -> MemberChange;
                Recover: recover(RecoverRequest) -> Recovery;
            }
            Placement in placement {
                Plan: plan(PlanRequest) -> PlacementPlan;
                Apply: apply(ApplyRequest) -> Operation;
                Operations: operations(OperationsRequest) -> OperationList;
                Throttle: throttle(ThrottleRequest) -> Throttle;
                Pause: pause(OperationRequest) -> Operation;
                Resume: resume(OperationRequest) -> Operation;
                Cancel: cancel(OperationRequest) -> Operation;
                Rollback: rollback(OperationRequest) -> Operation;
                Verify: verify(VerifyRequest) -> Verification;
                RemoveNode: remove_node(RemoveNodeRequest) -> NodeRemoved;
                BalanceLeaders: balance_leaders(BalanceLeadersRequest) -> LeadersBalanced;
            }
            Topics in topics {
                List: list(TopicListRequest) -> TopicList;
                Describe: describe(TopicDescribeRequest) -> Topic;
                Producers: producers(ProducersRequest) -> ProducerList;
                Create: create(CreateTopicRequest) -> Topic;
                Delete: delete(DeleteTopicRequest) -> TopicDeleted;
                AddPartitions: add_partitions(AddPartitionsRequest) -> Topic;
                Trim: trim(TrimRequest) -> Trimmed;
            }
            Configs in configs {
                Describe: describe(ConfigDescribeRequest) -> TopicConfig;
                Diff: diff(ConfigDiffRequest) -> ConfigDiff;
                Alter: alter(ConfigAlterRequest) -> TopicConfig;
            }
            Groups in groups {
                List: list(GroupListRequest) -> GroupList;
                Describe: describe(GroupDescribeRequest) -> Group;
                Lag: lag(GroupLagRequest) -> GroupLags;
                Seek: seek(GroupSeekRequest) -> Group;
                Delete: delete(GroupDeleteRequest) -> GroupDeleted;
            }
            Transactions in transactions {
                List: list(TransactionListRequest) -> TransactionList;
                Describe: describe(TransactionDescribeRequest) -> Transaction;
                Abort: abort(TransactionAbortRequest) -> TransactionAborted;
            }
            Snapshots in snapshots {
                List: list(SnapshotListRequest) -> SnapshotList;
                Inspect: inspect(SnapshotInspectRequest) -> SnapshotContent;
                Verify: verify(SnapshotVerifyRequest) -> SnapshotVerification;
                Create: create(SnapshotCreateRequest) -> SnapshotList;
                Delete: delete(SnapshotDeleteRequest) -> SnapshotDeleted;
            }
            Storage in storage {
                Status: status(StorageStatusRequest) -> StorageStatus;
                Scrub: scrub(ScrubRequest) -> StorageStatus;
                Skip: skip(SkipRequest) -> Skipped;
                Check: check(StorageCheckRequest) -> StorageCheck;
            }
            Backup in backup {
                Status: status(BackupStatusRequest) -> BackupStatus;
                Upload: upload(BackupUploadRequest) -> BackupStatus;
                AllowDeletions: allow_deletions(AllowDeletionsRequest) -> DeletionsAllowed;
            }
            Security in security {
                WhoAmI: who_am_i(WhoAmIRequest) -> Identity;
                CanI: can_i(CanIRequest) -> AccessDecision;
                Status: status(SecurityStatusRequest) -> SecurityStatus;
                ListUsers: list_users(UserListRequest) -> UserList;
                SetUser: set_user(SetUserRequest) -> UserChanged;
                DeleteUser: delete_user(DeleteUserRequest) -> UserChanged;
                ListTokens: list_tokens(TokenListRequest) -> TokenList;
                CreateToken: create_token(CreateTokenRequest) -> TokenCreated;
                DeleteToken: delete_token(DeleteTokenRequest) -> TokenDeleted;
                ListAcls: list_acls(AclFilter) -> AclList;
                CreateAcls: create_acls(CreateAclsRequest) -> AclsChanged;
                DeleteAcls: delete_acls(DeleteAclsRequest) -> AclsChanged;
                ListRoles: list_roles(RoleListRequest) -> RoleList;
                SetRole: set_role(SetRoleRequest) -> RoleChanged;
                DeleteRole: delete_role(DeleteRoleRequest) -> RoleChanged;
                ListQuotas: list_quotas(QuotaListRequest) -> QuotaList;
                AlterQuota: alter_quota(AlterQuotaRequest) -> QuotaChanged;
                SetMode: set_mode(SetModeRequest) -> ModeChanged;
                ReloadCertificates: reload_certificates(ReloadCertificatesRequest) -> CertificatesReloaded;
            }
        }
    };
}

/// Calls a method on an `Api` for an authorized `Call`, and audits it if it is a change.
macro_rules! dispatch {
    ($api:expr, $call:expr, $service:ident.$method:ident($request:expr)) => {{
        let request = $request;
        let change = $call.begin(&request)?;
        let result = dispatch!(@invoke $api, $call, $service.$method(request));
        $crate::admin::call::finish(change, result)
    }};
    // Until recovery has finished, only the `Node` service is available.
    (@invoke $api:expr, $call:expr, node.$method:ident($request:expr)) => {
        match $api {
            Api::Starting(startup) => startup.$method($request).await,
            Api::Running(services) => services.node().$method($request).await,
        }
    };
    (@invoke $api:expr, $call:expr, security.$method:ident($request:expr)) => {
        match $api.services() {
            Ok(services) => services.security($call).$method($request).await,
            Err(error) => Err(error),
        }
    };
    (@invoke $api:expr, $call:expr, $service:ident.$method:ident($request:expr)) => {
        match $api.services() {
            Ok(services) => services.$service().$method($request).await,
            Err(error) => Err(error),
        }
    };
}

pub(super) use {dispatch, for_each_method};

//! The table of all methods, with each one's path, impact and required role.

use std::fmt;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::Serialize;

use crate::v1;

/// The HTTP verb of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    Get,
    Post,
}

/// What a method may do to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Impact {
    Read,
    Write,
    /// Removes something irreversibly.
    Destructive,
}

/// The role required to call a method; each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Viewer,
    Operator,
    Admin,
}

/// The form of an HTTP response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One object.
    Object,
    /// A stream of objects, one per line.
    Lines,
    /// Raw file contents.
    Bytes,
}

/// One method of the contract.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    pub service: &'static str,
    pub rpc: &'static str,
    pub verb: Verb,
    pub path: &'static str,
    pub impact: Impact,
    pub form: Form,
    /// `None` admits every authenticated caller.
    pub role: Option<Role>,
    /// The request contains a password, so no part of it may be repeated in an error, a log or a journal.
    pub takes_secret: bool,
    pub summary: &'static str,
    pub request: fn() -> Schema,
    pub response: fn() -> Schema,
}

/// The contract as a table; a test checks it against the protobuf file.
pub const METHODS: &[Method] = &[
    read::<v1::NodeStatusRequest, v1::NodeStatus>(
        "Node",
        "Status",
        "/v1/node/status",
        "The status of this node, without contacting other nodes.",
    ),
    read::<v1::NodeConfigRequest, v1::NodeConfig>(
        "Node",
        "Config",
        "/v1/node/config",
        "A node's configuration, with the source of each value.",
    ),
    read::<v1::SystemRequest, v1::System>(
        "Node",
        "System",
        "/v1/node/system",
        "A node's machine and the resource usage of its process.",
    ),
    read::<v1::ClockRequest, v1::Clocks>(
        "Node",
        "Clock",
        "/v1/node/clock",
        "The clock skew of every node, relative to the queried node.",
    ),
    read::<v1::LogDigestRequest, v1::LogDigest>(
        "Node",
        "LogDigest",
        "/v1/node/log-digest",
        "A node's recent warnings and errors, grouped by log statement.",
    ),
    write::<v1::SetLogLevelRequest, v1::LogLevel>(
        "Node",
        "SetLogLevel",
        "/v1/node/log-level",
        "Changes a node's log level until it restarts.",
    ),
    read::<v1::ClusterViewRequest, v1::ClusterView>(
        "Cluster",
        "View",
        "/v1/cluster/view",
        "All nodes, including unreachable ones, and the cluster's health.",
    ),
    read::<v1::HealthRequest, v1::Health>(
        "Cluster",
        "Health",
        "/v1/cluster/health",
        "Whether the cluster is healthy, and the reasons if it is not.",
    ),
    Method {
        form: Form::Lines,
        ..read::<v1::EventsRequest, v1::ClusterEvent>(
            "Cluster",
            "Events",
            "/v1/cluster/events",
            "Streams cluster events as the queried node observes them, optionally starting in the past.",
        )
    },
    read::<v1::UpgradeStatusRequest, v1::UpgradeStatus>(
        "Upgrade",
        "Status",
        "/v1/upgrade/status",
        "The feature level, the levels that each node supports, and what prevents finalizing.",
    ),
    destructive::<v1::FinalizeUpgradeRequest, v1::UpgradeFinalized>(
        "Upgrade",
        "Finalize",
        "/v1/upgrade/finalize",
        "Raises the feature level if every member supports it; older programs are refused afterwards.",
    ),
    read::<v1::RaftStatusRequest, v1::RaftStatus>(
        "Raft",
        "Status",
        "/v1/raft/status",
        "Every node's view of the Raft groups; by default only of those with a problem.",
    ),
    read::<v1::RaftHistoryRequest, v1::RaftHistory>(
        "Raft",
        "History",
        "/v1/raft/history",
        "Recent leader changes and their causes.",
    ),
    write::<v1::StepDownRequest, v1::Transfer>(
        "Raft",
        "StepDown",
        "/v1/raft/step-down",
        "Transfers leadership of a Raft group to its most up-to-date follower.",
    ),
    write::<v1::TransferRequest, v1::Transfer>(
        "Raft",
        "Transfer",
        "/v1/raft/transfer",
        "Transfers leadership of a Raft group to the specified node.",
    ),
    write::<v1::ChangeMemberRequest, v1::MemberChange>(
        "Raft",
        "ChangeMember",
        "/v1/raft/change-member",
        "Adds, promotes or removes a member of a Raft group, and reports the effect on the quorum.",
    )
    .for_admins(),
    destructive::<v1::RecoverRequest, v1::Recovery>(
        "Raft",
        "Recover",
        "/v1/raft/recover",
        "Continues partitions that have lost their majority from their best reachable replica; records may be lost.",
    ),
    read::<v1::PlanRequest, v1::PlacementPlan>(
        "Placement",
        "Plan",
        "/v1/placement/plan",
        "Computes the reassignments needed to reach a goal, without changing anything.",
    ),
    write::<v1::ApplyRequest, v1::Operation>(
        "Placement",
        "Apply",
        "/v1/placement/apply",
        "Starts a plan's reassignments unless the assignment has changed since; can also set a node's drain mark.",
    ),
    read::<v1::OperationsRequest, v1::OperationList>(
        "Placement",
        "Operations",
        "/v1/placement/operations",
        "Lists operations (reassignments submitted together) with their progress.",
    ),
    write::<v1::ThrottleRequest, v1::Throttle>(
        "Placement",
        "Throttle",
        "/v1/placement/throttle",
        "Sets the maximum bytes per second that each node sends for reassignments.",
    ),
    write::<v1::OperationRequest, v1::Operation>(
        "Placement",
        "Pause",
        "/v1/placement/pause",
        "Pauses the reassignments of an operation.",
    ),
    write::<v1::OperationRequest, v1::Operation>(
        "Placement",
        "Resume",
        "/v1/placement/resume",
        "Resumes the reassignments of a paused operation.",
    ),
    write::<v1::OperationRequest, v1::Operation>(
        "Placement",
        "Cancel",
        "/v1/placement/cancel",
        "Reverts the unfinished reassignments of an operation.",
    ),
    write::<v1::OperationRequest, v1::Operation>(
        "Placement",
        "Rollback",
        "/v1/placement/rollback",
        "Starts a new operation that reverts all reassignments of an operation, finished or not.",
    ),
    Method {
        // POST, because a plan is too long for a URL.
        verb: Verb::Post,
        ..read::<v1::VerifyRequest, v1::Verification>(
            "Placement",
            "Verify",
            "/v1/placement/verify",
            "Compares a plan with the current assignment.",
        )
    },
    destructive::<v1::RemoveNodeRequest, v1::NodeRemoved>(
        "Placement",
        "RemoveNode",
        "/v1/placement/remove-node",
        "Permanently removes a node that has no replicas.",
    ),
    write::<v1::BalanceLeadersRequest, v1::LeadersBalanced>(
        "Placement",
        "BalanceLeaders",
        "/v1/placement/balance-leaders",
        "Transfers leadership of each partition to its preferred leader, if that replica is in sync.",
    ),
    read::<v1::TopicListRequest, v1::TopicList>(
        "Topics",
        "List",
        "/v1/topics",
        "All topics, with counts of leaderless and under-replicated partitions, and optionally size and traffic.",
    ),
    read::<v1::TopicDescribeRequest, v1::Topic>(
        "Topics",
        "Describe",
        "/v1/topics/describe",
        "One topic with all its partitions.",
    ),
    read::<v1::ProducersRequest, v1::ProducerList>(
        "Topics",
        "Producers",
        "/v1/topics/producers",
        "The idempotent producers that a partition has state for.",
    ),
    write::<v1::CreateTopicRequest, v1::Topic>(
        "Topics",
        "Create",
        "/v1/topics/create",
        "Creates a topic, and returns when all its partitions have leaders.",
    ),
    destructive::<v1::DeleteTopicRequest, v1::TopicDeleted>(
        "Topics",
        "Delete",
        "/v1/topics/delete",
        "Deletes a topic with all its records.",
    ),
    write::<v1::AddPartitionsRequest, v1::Topic>(
        "Topics",
        "AddPartitions",
        "/v1/topics/add-partitions",
        "Increases a topic's partition count.",
    ),
    destructive::<v1::TrimRequest, v1::Trimmed>(
        "Topics",
        "Trim",
        "/v1/topics/trim",
        "Deletes the oldest records of a partition.",
    ),
    read::<v1::ConfigDescribeRequest, v1::TopicConfig>(
        "Configs",
        "Describe",
        "/v1/configs",
        "A topic's configuration, with the source of each value.",
    ),
    read::<v1::ConfigDiffRequest, v1::ConfigDiff>(
        "Configs",
        "Diff",
        "/v1/configs/diff",
        "Node settings that should be the same on all nodes but differ.",
    ),
    write::<v1::ConfigAlterRequest, v1::TopicConfig>(
        "Configs",
        "Alter",
        "/v1/configs/alter",
        "Changes a topic's configuration; keys that can drop records, such as retention.ms, need the admin role.",
    ),
    read::<v1::GroupListRequest, v1::GroupList>(
        "Groups",
        "List",
        "/v1/groups",
        "All consumer groups.",
    ),
    read::<v1::GroupDescribeRequest, v1::Group>(
        "Groups",
        "Describe",
        "/v1/groups/describe",
        "The members and committed offsets of a consumer group.",
    ),
    read::<v1::GroupLagRequest, v1::GroupLags>(
        "Groups",
        "Lag",
        "/v1/groups/lag",
        "The lag of each consumer group.",
    ),
    write::<v1::GroupSeekRequest, v1::Group>(
        "Groups",
        "Seek",
        "/v1/groups/seek",
        "Resets the committed offsets of an empty consumer group.",
    ),
    destructive::<v1::GroupDeleteRequest, v1::GroupDeleted>(
        "Groups",
        "Delete",
        "/v1/groups/delete",
        "Deletes an empty consumer group with its committed offsets.",
    ),
    read::<v1::TransactionListRequest, v1::TransactionList>(
        "Transactions",
        "List",
        "/v1/transactions",
        "The transactions that have not finished, oldest first.",
    ),
    read::<v1::TransactionDescribeRequest, v1::Transaction>(
        "Transactions",
        "Describe",
        "/v1/transactions/describe",
        "The state of a transactional id, and the partitions of its transaction.",
    ),
    destructive::<v1::TransactionAbortRequest, v1::TransactionAborted>(
        "Transactions",
        "Abort",
        "/v1/transactions/abort",
        "Aborts an open transaction and fences its producer; the markers are written after the response.",
    ),
    read::<v1::SnapshotListRequest, v1::SnapshotList>(
        "Snapshots",
        "List",
        "/v1/snapshots",
        "The snapshots of every node, including those being created.",
    ),
    read::<v1::SnapshotInspectRequest, v1::SnapshotContent>(
        "Snapshots",
        "Inspect",
        "/v1/snapshots/inspect",
        "The contents of a snapshot, by Raft group.",
    ),
    read::<v1::SnapshotVerifyRequest, v1::SnapshotVerification>(
        "Snapshots",
        "Verify",
        "/v1/snapshots/verify",
        "Reads a whole snapshot and checks its integrity.",
    ),
    // A snapshot contains the users' credentials.
    Method {
        form: Form::Bytes,
        role: Some(Role::Admin),
        ..read::<v1::SnapshotDownloadRequest, v1::SnapshotChunk>(
            "Snapshots",
            "Download",
            "/v1/snapshots/download",
            "Streams a snapshot file.",
        )
    },
    write::<v1::SnapshotCreateRequest, v1::SnapshotList>(
        "Snapshots",
        "Create",
        "/v1/snapshots/create",
        "Starts a snapshot on all nodes, on one node, or of one Raft group; List shows its progress.",
    ),
    destructive::<v1::SnapshotDeleteRequest, v1::SnapshotDeleted>(
        "Snapshots",
        "Delete",
        "/v1/snapshots/delete",
        "Permanently deletes a snapshot.",
    ),
    read::<v1::StorageStatusRequest, v1::StorageStatus>(
        "Storage",
        "Status",
        "/v1/storage/status",
        "Each node's WAL, cold files, backlogs and scrub, and the damage that is not repaired yet.",
    ),
    write::<v1::ScrubRequest, v1::StorageStatus>(
        "Storage",
        "Scrub",
        "/v1/storage/scrub",
        "Starts or cancels a scrub, which verifies the files on disk; Status shows its progress.",
    ),
    // It changes nothing that lasts, but it causes requests that a provider bills.
    Method {
        verb: Verb::Post,
        role: Some(Role::Operator),
        ..read::<v1::StorageCheckRequest, v1::StorageCheck>(
            "Storage",
            "Check",
            "/v1/storage/check",
            "Every node stores, reads, lists and deletes a small object in the bucket, and reads those of the others.",
        )
    },
    destructive::<v1::SkipRequest, v1::Skipped>(
        "Storage",
        "Skip",
        "/v1/storage/skip",
        "Gives up the records of a partition that no replica can supply, so that consumers and followers go on.",
    ),
    read::<v1::BackupStatusRequest, v1::BackupStatus>(
        "Backup",
        "Status",
        "/v1/backup/status",
        "The records of each partition that are not in the bucket, and each node's newest snapshot there.",
    ),
    write::<v1::BackupUploadRequest, v1::BackupStatus>(
        "Backup",
        "Upload",
        "/v1/backup/upload",
        "Has the current leaders upload all records that are committed now; Status shows the progress.",
    ),
    destructive::<v1::AllowDeletionsRequest, v1::DeletionsAllowed>(
        "Backup",
        "AllowDeletions",
        "/v1/backup/allow-deletions",
        "Lets a restored, relocated or recovered cluster delete objects in the bucket again.",
    ),
    Method {
        role: None,
        ..read::<v1::WhoAmIRequest, v1::Identity>(
            "Security",
            "WhoAmI",
            "/v1/security/whoami",
            "The caller's principal and role.",
        )
    },
    Method {
        role: None,
        ..read::<v1::CanIRequest, v1::AccessDecision>(
            "Security",
            "CanI",
            "/v1/security/can-i",
            "Whether the ACLs allow an operation, and which one decides; asking about another principal needs the admin role.",
        )
    },
    read::<v1::SecurityStatusRequest, v1::SecurityStatus>(
        "Security",
        "Status",
        "/v1/security/status",
        "The authorization mode, and each node's ports with their certificates and plaintext clients.",
    ),
    read::<v1::UserListRequest, v1::UserList>(
        "Security",
        "ListUsers",
        "/v1/security/users",
        "All SCRAM users, without their credentials.",
    )
    .for_admins(),
    Method {
        takes_secret: true,
        ..write::<v1::SetUserRequest, v1::UserChanged>(
            "Security",
            "SetUser",
            "/v1/security/users/set",
            "Creates a SCRAM user, or replaces all its credentials.",
        )
        .for_admins()
    },
    destructive::<v1::DeleteUserRequest, v1::UserChanged>(
        "Security",
        "DeleteUser",
        "/v1/security/users/delete",
        "Deletes a user with its API tokens and closes its connections; its ACLs, role and quotas stay.",
    ),
    read::<v1::TokenListRequest, v1::TokenList>(
        "Security",
        "ListTokens",
        "/v1/security/tokens",
        "All API tokens, expired ones included, without the tokens themselves.",
    )
    .for_admins(),
    write::<v1::CreateTokenRequest, v1::TokenCreated>(
        "Security",
        "CreateToken",
        "/v1/security/tokens/create",
        "Creates a bearer token for the admin API; only this response contains it.",
    )
    .for_admins(),
    destructive::<v1::DeleteTokenRequest, v1::TokenDeleted>(
        "Security",
        "DeleteToken",
        "/v1/security/tokens/delete",
        "Revokes an API token.",
    ),
    read::<v1::AclFilter, v1::AclList>(
        "Security",
        "ListAcls",
        "/v1/security/acls",
        "The ACLs that match a filter.",
    )
    .for_admins(),
    write::<v1::CreateAclsRequest, v1::AclsChanged>(
        "Security",
        "CreateAcls",
        "/v1/security/acls/create",
        "Creates the ACLs that do not exist yet.",
    )
    .for_admins(),
    destructive::<v1::DeleteAclsRequest, v1::AclsChanged>(
        "Security",
        "DeleteAcls",
        "/v1/security/acls/delete",
        "Deletes the ACLs that match any of the filters.",
    ),
    read::<v1::RoleListRequest, v1::RoleList>(
        "Security",
        "ListRoles",
        "/v1/security/roles",
        "The principals that have a role in the admin API.",
    )
    .for_admins(),
    write::<v1::SetRoleRequest, v1::RoleChanged>(
        "Security",
        "SetRole",
        "/v1/security/roles/set",
        "Gives a principal a role in the admin API, replacing its previous one.",
    )
    .for_admins(),
    destructive::<v1::DeleteRoleRequest, v1::RoleChanged>(
        "Security",
        "DeleteRole",
        "/v1/security/roles/delete",
        "Removes a principal's role, and with it its access to the admin API.",
    ),
    read::<v1::QuotaListRequest, v1::QuotaList>(
        "Security",
        "ListQuotas",
        "/v1/security/quotas",
        "All client quotas.",
    ),
    write::<v1::AlterQuotaRequest, v1::QuotaChanged>(
        "Security",
        "AlterQuota",
        "/v1/security/quotas/alter",
        "Sets and removes the quotas of a user, a client id or an IP address.",
    ),
    write::<v1::SetModeRequest, v1::ModeChanged>(
        "Security",
        "SetMode",
        "/v1/security/mode",
        "Sets the authorization mode of the Kafka listeners.",
    )
    .for_admins(),
    write::<v1::ReloadCertificatesRequest, v1::CertificatesReloaded>(
        "Security",
        "ReloadCertificates",
        "/v1/security/reload-certificates",
        "Reads the TLS files again, on one node or on all; a port whose files are refused keeps the old ones.",
    ),
];

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        })
    }
}

/// Common prefix of all gRPC method paths.
const PACKAGE: &str = "/chronik.admin.v1.";

impl Method {
    /// Returns the method with this HTTP path.
    pub fn at(path: &str) -> Option<&'static Method> {
        METHODS.iter().find(|method| method.path == path)
    }

    /// Returns the method with this gRPC path, as in `/chronik.admin.v1.Raft/StepDown`.
    pub fn at_grpc(path: &str) -> Option<&'static Method> {
        let (service, rpc) = path.strip_prefix(PACKAGE)?.split_once('/')?;
        let mut methods = METHODS.iter();
        methods.find(|method| method.service == service && method.rpc == rpc)
    }

    const fn for_admins(self) -> Method {
        Method {
            role: Some(Role::Admin),
            ..self
        }
    }
}

const fn read<Request: JsonSchema, Response: JsonSchema>(
    service: &'static str,
    rpc: &'static str,
    path: &'static str,
    summary: &'static str,
) -> Method {
    Method {
        service,
        rpc,
        verb: Verb::Get,
        path,
        impact: Impact::Read,
        form: Form::Object,
        role: Some(Role::Viewer),
        takes_secret: false,
        summary,
        request: schema::<Request>,
        response: schema::<Response>,
    }
}

const fn write<Request: JsonSchema, Response: JsonSchema>(
    service: &'static str,
    rpc: &'static str,
    path: &'static str,
    summary: &'static str,
) -> Method {
    Method {
        verb: Verb::Post,
        impact: Impact::Write,
        role: Some(Role::Operator),
        ..read::<Request, Response>(service, rpc, path, summary)
    }
}

const fn destructive<Request: JsonSchema, Response: JsonSchema>(
    service: &'static str,
    rpc: &'static str,
    path: &'static str,
    summary: &'static str,
) -> Method {
    Method {
        impact: Impact::Destructive,
        role: Some(Role::Admin),
        ..write::<Request, Response>(service, rpc, path, summary)
    }
}

/// Returns a self-contained schema, with all subschemas inlined.
fn schema<T: JsonSchema>() -> Schema {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    settings.into_generator().into_root_schema_for::<T>()
}

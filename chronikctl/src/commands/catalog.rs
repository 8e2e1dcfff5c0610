//! The single table of all commands and output kinds, which drives machine-readable help, schemas and tests.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};

use super::{
    bundle, cert, check, cluster, consume, context, explain, files, group, journal, migrate, node,
    partition, raft, snapshot, storage, top, topic, version,
};
use crate::change::{self, Plan};
use crate::exit::ErrorBody;
use crate::views::{self, status};

/// What a command may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Impact {
    Read,
    Write,
    /// It removes something irreversibly.
    Destructive,
}

/// What a command connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Needs {
    /// The admin API.
    Admin,
    /// The Kafka protocol: works with any Kafka cluster.
    Kafka,
    /// Only the local machine.
    Nothing,
}

/// What a command prints, and so which of the global output flags it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Printing {
    /// A text that has only one format.
    Text,
    /// Lines as they come, which `-o` formats.
    Stream,
    /// One report in any format, with a choice of columns.
    Once,
    /// A report that `--watch` may repeat.
    Repeatable,
}

/// One command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) path: &'static str,
    /// The kind of its output; `None` if it prints something other than a structured result.
    pub(crate) kind: Option<&'static str>,
    pub(crate) impact: Impact,
    pub(crate) needs: Needs,
    pub(crate) printing: Printing,
}

/// All commands, in the order of the help.
pub(crate) const COMMANDS: &[Entry] = &[
    read("status", "ClusterStatus", Needs::Kafka),
    read("top clients", "TopClients", Needs::Kafka),
    read("top partitions", "TopPartitions", Needs::Kafka),
    read("top keys", "TopKeys", Needs::Kafka),
    read("health", "Health", Needs::Kafka),
    read("check", "Check", Needs::Kafka),
    read_once("wait leader", "RaftStatus", Needs::Kafka),
    read_once("wait caught-up", "RaftStatus", Needs::Kafka),
    read_once("wait healthy", "Health", Needs::Kafka),
    read_once("wait operation", "OperationList", Needs::Kafka),
    read("explain partition", "Explanation", Needs::Kafka),
    read("explain node", "Explanation", Needs::Kafka),
    read("explain group", "Explanation", Needs::Kafka),
    read("explain latency", "Latency", Needs::Admin),
    read("raft status", "RaftStatus", Needs::Kafka),
    read("raft history", "RaftHistory", Needs::Admin),
    write("raft step-down", "LeaderChange", Needs::Admin),
    write("raft member add", "MemberChange", Needs::Admin),
    write("raft member remove", "MemberChange", Needs::Admin),
    write("raft snapshot", "SnapshotList", Needs::Admin),
    write("leaders balance", "ItemList", Needs::Kafka),
    read("partition list", "PartitionList", Needs::Kafka),
    read("partition describe", "Partition", Needs::Kafka),
    write("partition reassign", "ItemList", Needs::Kafka),
    destructive("partition recover", "PartitionRecovery", Needs::Admin),
    read("rebalance plan", "PlacementPlan", Needs::Kafka),
    write("rebalance apply", "OperationList", Needs::Kafka),
    read("rebalance status", "OperationList", Needs::Kafka),
    write("rebalance throttle", "Throttle", Needs::Kafka),
    write("rebalance pause", "OperationList", Needs::Kafka),
    write("rebalance resume", "OperationList", Needs::Kafka),
    write("rebalance cancel", "OperationList", Needs::Kafka),
    write("rebalance rollback", "OperationList", Needs::Kafka),
    read("rebalance verify", "Verification", Needs::Kafka),
    stream("events", Needs::Kafka),
    read("node list", "NodeList", Needs::Kafka),
    read("node describe", "Node", Needs::Kafka),
    write("node maintenance start", "MaintenanceList", Needs::Kafka),
    write("node maintenance stop", "MaintenanceList", Needs::Kafka),
    write("node drain", "OperationList", Needs::Kafka),
    write("node undrain", "OperationList", Needs::Kafka),
    read("node restart-check", "RestartCheck", Needs::Kafka),
    destructive("node decommission", "NodeRemoved", Needs::Admin),
    write("snapshot create", "SnapshotList", Needs::Admin),
    read("snapshot list", "SnapshotList", Needs::Admin),
    read("snapshot inspect", "SnapshotContent", Needs::Admin),
    read_once("snapshot verify", "SnapshotVerification", Needs::Admin),
    read_once("snapshot download", "SnapshotDownloaded", Needs::Admin),
    destructive("snapshot delete", "SnapshotDeleted", Needs::Admin),
    write("snapshot restore", "Restoration", Needs::Nothing),
    read("storage status", "StorageStatus", Needs::Admin),
    write("storage scrub", "StorageStatus", Needs::Admin),
    destructive("storage skip", "SkippedRecords", Needs::Admin),
    read_once("storage check", "StorageCheck", Needs::Admin),
    write("backup create", "BackupRun", Needs::Admin),
    read("backup list", "BackupList", Needs::Admin),
    read("backup show", "BackupContent", Needs::Admin),
    read_once("backup verify", "BackupVerification", Needs::Admin),
    destructive("backup delete", "BackupDeleted", Needs::Admin),
    read("backup status", "BackupStatus", Needs::Admin),
    destructive("backup allow-deletions", "DeletionsAllowed", Needs::Admin),
    write("backup restore", "RestoreStatus", Needs::Admin),
    read("backup restore-status", "RestoreStatus", Needs::Admin),
    destructive("backup resume-retention", "RetentionResumed", Needs::Admin),
    read("topic list", "TopicList", Needs::Kafka),
    read("topic describe", "Topic", Needs::Kafka),
    write("topic create", "ItemList", Needs::Kafka),
    destructive("topic delete", "ItemList", Needs::Kafka),
    write("topic add-partitions", "ItemList", Needs::Kafka),
    write(
        "topic set-replication-factor",
        "OperationList",
        Needs::Kafka,
    ),
    write("topic alter", "Settings", Needs::Kafka),
    destructive("topic trim", "Trimmed", Needs::Kafka),
    read("config get", "Settings", Needs::Kafka),
    write("config set", "Settings", Needs::Kafka),
    read("config diff", "ConfigDiff", Needs::Kafka),
    read_once("export", "ClusterFile", Needs::Kafka),
    read("diff", "Drift", Needs::Kafka),
    destructive("apply", "ItemList", Needs::Kafka),
    read("group list", "GroupList", Needs::Kafka),
    read("group describe", "Group", Needs::Kafka),
    write("group seek", "OffsetReset", Needs::Kafka),
    read("group export", "GroupOffsets", Needs::Kafka),
    destructive("group delete", "ItemList", Needs::Kafka),
    read("txn list", "TransactionList", Needs::Kafka),
    read("txn describe", "Transaction", Needs::Kafka),
    destructive("txn abort", "ItemList", Needs::Kafka),
    write("produce", "Produced", Needs::Kafka),
    stream("consume", Needs::Kafka),
    bare("tui", Needs::Kafka),
    write("cluster rolling-restart", "RollingRestart", Needs::Admin),
    write("cluster up", "LocalCluster", Needs::Nothing),
    write("cluster down", "LocalCluster", Needs::Nothing),
    destructive("cluster reset", "LocalCluster", Needs::Nothing),
    stream("cluster logs", Needs::Nothing),
    read("upgrade status", "UpgradeStatus", Needs::Admin),
    destructive("upgrade finalize", "UpgradeFinalized", Needs::Admin),
    read("migrate check", "MigrationReport", Needs::Kafka),
    read("migrate verify", "MigrationReport", Needs::Kafka),
    write("cert create-ca", "CertificateCreated", Needs::Nothing),
    write("cert create-node", "CertificateCreated", Needs::Nothing),
    write("cert create-client", "CertificateCreated", Needs::Nothing),
    read("cert list", "CertificateList", Needs::Nothing),
    write("cert reload", "CertificatesReloaded", Needs::Admin),
    read("security status", "SecurityStatus", Needs::Admin),
    write("security mode", "ModeChanged", Needs::Admin),
    write("user create", "UserChanged", Needs::Kafka),
    write("user set-password", "UserChanged", Needs::Kafka),
    read("user list", "UserList", Needs::Kafka),
    destructive("user delete", "UserChanged", Needs::Kafka),
    write("acl create", "AclsChanged", Needs::Kafka),
    read("acl list", "AclList", Needs::Kafka),
    destructive("acl delete", "AclsChanged", Needs::Kafka),
    write("role set", "RoleChanged", Needs::Admin),
    read("role list", "RoleList", Needs::Admin),
    write("role delete", "RoleChanged", Needs::Admin),
    write("token create", "TokenCreated", Needs::Admin),
    read("token list", "TokenList", Needs::Admin),
    destructive("token delete", "TokenDeleted", Needs::Admin),
    write("quota set", "QuotaChanged", Needs::Kafka),
    read("quota list", "QuotaList", Needs::Kafka),
    write("quota delete", "QuotaChanged", Needs::Kafka),
    read("whoami", "Identity", Needs::Admin),
    read("can-i", "AccessDecision", Needs::Admin),
    read("context list", "ContextList", Needs::Nothing),
    read("context show", "Context", Needs::Nothing),
    write("context add", "Context", Needs::Nothing),
    write("context use", "Context", Needs::Nothing),
    write("context delete", "Context", Needs::Nothing),
    read("context validate", "ContextCheck", Needs::Nothing),
    Entry {
        impact: Impact::Destructive,
        ..bare("api", Needs::Admin)
    },
    bare("output-schema", Needs::Nothing),
    bare("help-json", Needs::Nothing),
    bare("completions", Needs::Nothing),
    read_once("bundle create", "Bundle", Needs::Admin),
    read("doctor", "Diagnosis", Needs::Kafka),
    read("journal", "Journal", Needs::Nothing),
    write("journal undo", "ItemList", Needs::Kafka),
    bare("man", Needs::Nothing),
    read_once("version", "Version", Needs::Nothing),
];

/// Generates the schema of an output kind.
pub(crate) type MakeSchema = fn() -> Schema;

/// All output kinds, with the schema of their data.
pub(crate) const KINDS: &[(&str, MakeSchema)] = &[
    (
        "AccessDecision",
        schema::<chronik_admin::v1::AccessDecision>,
    ),
    ("AclList", schema::<chronik_admin::v1::AclList>),
    ("AclsChanged", schema::<chronik_admin::v1::AclsChanged>),
    ("BackupContent", schema::<chronik_admin::v1::BackupContent>),
    ("BackupDeleted", schema::<chronik_admin::v1::BackupDeleted>),
    ("BackupList", schema::<chronik_admin::v1::BackupList>),
    ("BackupRun", schema::<chronik_admin::v1::BackupRun>),
    ("BackupStatus", schema::<chronik_admin::v1::BackupStatus>),
    (
        "BackupVerification",
        schema::<chronik_admin::v1::BackupVerification>,
    ),
    ("Bundle", schema::<bundle::BundleSummary>),
    ("CertificateCreated", schema::<cert::CertificateCreated>),
    ("CertificateList", schema::<cert::CertificateList>),
    (
        "CertificatesReloaded",
        schema::<chronik_admin::v1::CertificatesReloaded>,
    ),
    ("Check", schema::<check::Check>),
    ("ClusterFile", schema::<files::ClusterFile>),
    ("ClusterStatus", schema::<status::ClusterStatus<'static>>),
    ("ConfigDiff", schema::<chronik_admin::v1::ConfigDiff>),
    ("Context", schema::<context::NamedContext>),
    ("ContextCheck", schema::<context::ContextCheck>),
    ("ContextList", schema::<context::ContextList>),
    (
        "DeletionsAllowed",
        schema::<chronik_admin::v1::DeletionsAllowed>,
    ),
    ("Diagnosis", schema::<crate::views::diagnosis::Diagnosis>),
    ("Drift", schema::<files::diff::Drift>),
    ("Error", schema::<ErrorBody<'static>>),
    ("Explanation", schema::<explain::Explanation>),
    ("Group", schema::<group::GroupDescription>),
    ("GroupList", schema::<group::GroupList>),
    ("GroupOffsets", schema::<group::GroupOffsets>),
    ("Health", schema::<chronik_admin::v1::Health>),
    ("Identity", schema::<chronik_admin::v1::Identity>),
    ("ItemList", schema::<change::items::ItemList>),
    ("Journal", schema::<journal::Journal>),
    ("Latency", schema::<explain::Latency>),
    ("LeaderChange", schema::<raft::LeaderChange>),
    ("LocalCluster", schema::<cluster::LocalCluster>),
    ("LogLevel", schema::<chronik_admin::v1::LogLevel>),
    ("MaintenanceList", schema::<node::MaintenanceList>),
    ("MemberChange", schema::<raft::MemberChange>),
    ("MigrationReport", schema::<migrate::MigrationReport>),
    ("ModeChanged", schema::<chronik_admin::v1::ModeChanged>),
    ("Node", schema::<node::NodeDescription<'static>>),
    ("NodeRemoved", schema::<chronik_admin::v1::NodeRemoved>),
    ("NodeList", schema::<node::NodeList<'static>>),
    ("OffsetReset", schema::<group::OffsetReset>),
    ("OperationList", schema::<chronik_admin::v1::OperationList>),
    ("PlacementPlan", schema::<chronik_admin::v1::PlacementPlan>),
    ("Partition", schema::<partition::PartitionDescription>),
    ("PartitionList", schema::<partition::PartitionList>),
    ("PartitionRecovery", schema::<partition::PartitionRecovery>),
    ("Plan", schema::<Plan>),
    ("Produced", schema::<crate::records::Produced>),
    ("QuotaChanged", schema::<chronik_admin::v1::QuotaChanged>),
    ("QuotaList", schema::<chronik_admin::v1::QuotaList>),
    ("RaftHistory", schema::<chronik_admin::v1::RaftHistory>),
    ("RaftStatus", schema::<raft::RaftOutput<'static>>),
    ("Record", schema::<consume::Record<'static>>),
    ("Resent", schema::<consume::Resent>),
    (
        "RestartCheck",
        schema::<crate::diagnosis::restart::RestartCheck>,
    ),
    ("Restoration", schema::<chronik_admin::v1::Restoration>),
    ("RestoreStatus", schema::<chronik_admin::v1::RestoreStatus>),
    (
        "RetentionResumed",
        schema::<chronik_admin::v1::RetentionResumed>,
    ),
    ("RoleChanged", schema::<chronik_admin::v1::RoleChanged>),
    ("RoleList", schema::<chronik_admin::v1::RoleList>),
    ("RollingRestart", schema::<cluster::RollingRestart>),
    (
        "SecurityStatus",
        schema::<chronik_admin::v1::SecurityStatus>,
    ),
    ("Settings", schema::<views::settings::Settings>),
    ("SkippedRecords", schema::<storage::SkippedRecords>),
    (
        "SnapshotContent",
        schema::<chronik_admin::v1::SnapshotContent>,
    ),
    (
        "SnapshotDeleted",
        schema::<chronik_admin::v1::SnapshotDeleted>,
    ),
    ("SnapshotDownloaded", schema::<snapshot::Downloaded>),
    ("SnapshotList", schema::<chronik_admin::v1::SnapshotList>),
    (
        "SnapshotVerification",
        schema::<chronik_admin::v1::SnapshotVerification>,
    ),
    ("StorageCheck", schema::<chronik_admin::v1::StorageCheck>),
    ("StorageStatus", schema::<chronik_admin::v1::StorageStatus>),
    ("Throttle", schema::<chronik_admin::v1::Throttle>),
    ("TokenCreated", schema::<chronik_admin::v1::TokenCreated>),
    ("TokenDeleted", schema::<chronik_admin::v1::TokenDeleted>),
    ("TokenList", schema::<chronik_admin::v1::TokenList>),
    ("TopClients", schema::<top::TopClients>),
    ("TopKeys", schema::<top::TopKeys>),
    ("TopPartitions", schema::<top::TopPartitions>),
    ("Topic", schema::<topic::TopicDescription>),
    ("TopicList", schema::<topic::TopicList>),
    ("Transaction", schema::<chronik_admin::v1::Transaction>),
    (
        "TransactionList",
        schema::<chronik_admin::v1::TransactionList>,
    ),
    ("Trimmed", schema::<topic::Trimmed>),
    (
        "UpgradeFinalized",
        schema::<chronik_admin::v1::UpgradeFinalized>,
    ),
    ("UpgradeStatus", schema::<chronik_admin::v1::UpgradeStatus>),
    ("UserChanged", schema::<chronik_admin::v1::UserChanged>),
    ("UserList", schema::<chronik_admin::v1::UserList>),
    ("Verification", schema::<chronik_admin::v1::Verification>),
    ("Version", schema::<version::Version>),
];

/// Looks up a command by its words, such as `topic list`.
pub(crate) fn entry(path: &str) -> Option<&'static Entry> {
    // `top` without a subject ranks the clients.
    let path = if path == "top" { "top clients" } else { path };
    COMMANDS.iter().find(|entry| entry.path == path)
}

/// Looks up an output kind by name, ignoring case.
pub(crate) fn kind(name: &str) -> Option<(&'static str, MakeSchema)> {
    KINDS
        .iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(name))
        .copied()
}

const fn read(path: &'static str, kind: &'static str, needs: Needs) -> Entry {
    Entry {
        kind: Some(kind),
        printing: Printing::Repeatable,
        ..bare(path, needs)
    }
}

/// A command that waits, writes a file or reads much data is not repeated.
const fn read_once(path: &'static str, kind: &'static str, needs: Needs) -> Entry {
    Entry {
        printing: Printing::Once,
        ..read(path, kind, needs)
    }
}

const fn stream(path: &'static str, needs: Needs) -> Entry {
    Entry {
        printing: Printing::Stream,
        ..bare(path, needs)
    }
}

const fn write(path: &'static str, kind: &'static str, needs: Needs) -> Entry {
    Entry {
        impact: Impact::Write,
        ..read_once(path, kind, needs)
    }
}

const fn destructive(path: &'static str, kind: &'static str, needs: Needs) -> Entry {
    Entry {
        impact: Impact::Destructive,
        ..read_once(path, kind, needs)
    }
}

const fn bare(path: &'static str, needs: Needs) -> Entry {
    Entry {
        path,
        kind: None,
        impact: Impact::Read,
        needs,
        printing: Printing::Text,
    }
}

/// Returns a self-contained schema of the serialized form: every field is present unless it is deliberately skipped.
fn schema<T: JsonSchema>() -> Schema {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let settings = settings.with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    settings.into_generator().into_root_schema_for::<T>()
}

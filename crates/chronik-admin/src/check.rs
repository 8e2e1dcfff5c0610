//! The codes of the safety checks in a plan, each with the flag that overrides it and the advice when it fails.

use std::fmt;

use serde::Serialize;

/// A flag of `chronikctl` that lets a change proceed although a check has failed. No flag implies another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Override {
    /// For checks that protect clients from a disturbance, or the operator from a mistake.
    ChecksWarn,
    /// For checks that protect a quorum or a last replica.
    ForceUnsafe,
    /// For the check that protects records from a command whose purpose is not to delete them.
    AcceptDataLoss,
}

impl Override {
    /// The flag as an operator types it.
    pub const fn flag(self) -> &'static str {
        match self {
            Override::ChecksWarn => "--checks warn",
            Override::ForceUnsafe => "--force-unsafe",
            Override::AcceptDataLoss => "--accept-data-loss",
        }
    }
}

macro_rules! check_codes {
    ($($variant:ident = $name:literal, $flag:expr, $hint:literal;)+) => {
        /// A precondition of a change. Codes sort by name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        pub enum CheckCode {
            $(#[serde(rename = $name)] $variant,)+
        }

        impl CheckCode {
            pub const ALL: &'static [CheckCode] = &[$(CheckCode::$variant,)+];

            pub const fn name(self) -> &'static str {
                match self {
                    $(CheckCode::$variant => $name,)+
                }
            }

            /// `None` if the cluster itself refuses the change. A plan then lists the check only when it has passed.
            pub const fn overridden_by(self) -> Option<Override> {
                use Override::{AcceptDataLoss, ChecksWarn, ForceUnsafe};
                match self {
                    $(CheckCode::$variant => $flag,)+
                }
            }

            /// What an operator can do when the check has failed.
            pub const fn hint(self) -> &'static str {
                match self {
                    $(CheckCode::$variant => $hint,)+
                }
            }
        }
    };
}

check_codes! {
    Damaged = "DAMAGED", Some(ChecksWarn), "start a node with an intact replica; --checks warn continues from the damaged one";
    DataLoss = "DATA_LOSS", Some(AcceptDataLoss), "if these records may be lost for good, add --accept-data-loss";
    DirectoryNotEmpty = "DIRECTORY_NOT_EMPTY", None, "choose an empty directory";
    DiskSpace = "DISK_SPACE", Some(ChecksWarn), "add disk space, or restore fewer topics; --checks warn starts the restore anyway";
    DiskTooFull = "DISK_TOO_FULL", Some(ChecksWarn), "add disk space, or choose other nodes; --checks warn copies the replicas anyway";
    Downtime = "DOWNTIME", Some(ForceUnsafe), "add replicas with `chronikctl topic set-replication-factor`, or lower min.insync.replicas; --force-unsafe accepts the unavailability";
    FewerPartitions = "FEWER_PARTITIONS", Some(ChecksWarn), "correct the file; --checks warn applies the rest of it";
    GroupNotEmpty = "GROUP_NOT_EMPTY", Some(ChecksWarn), "stop the group's consumers first; --checks warn sends the request anyway, and the cluster may reject it";
    Incomplete = "INCOMPLETE", Some(ChecksWarn), "narrow the selection, or correct its format; --checks warn sends the records that were found";
    InternalTopic = "INTERNAL_TOPIC", Some(ChecksWarn), "leave this topic out; --checks warn sends the request anyway, and the cluster may reject it";
    InUse = "IN_USE", Some(ChecksWarn), "stop the clients and wait; --checks warn deletes a topic that is in use, with all its records";
    KeyMissing = "KEY_MISSING", Some(ChecksWarn), "select only records that have a key; --checks warn sends the selection anyway";
    LastReplica = "LAST_REPLICA", Some(ForceUnsafe), "wait until it is safe; --force-unsafe overrides this check";
    Leaderless = "LEADERLESS", Some(ChecksWarn), "wait for a leader; --checks warn overrides this check";
    Maintenance = "MAINTENANCE", Some(ChecksWarn), "end that maintenance first; --checks warn overrides this check";
    NodeHasReplicas = "NODE_HAS_REPLICAS", Some(ChecksWarn), "drain the node first; --checks warn sends the request anyway, and the cluster may reject it";
    NodeUnreachable = "NODE_UNREACHABLE", Some(ChecksWarn), "start that node first; --checks warn overrides this check";
    NoCommittedOffset = "NO_COMMITTED_OFFSET", Some(ChecksWarn), "name a position instead of a distance; --checks warn moves the other partitions";
    NoEffect = "NO_EFFECT", Some(ChecksWarn), "correct the file; --checks warn applies it as it is";
    NoQuorum = "NO_QUORUM", None, "start the voters that are down";
    OffsetOutOfRange = "OFFSET_OUT_OF_RANGE", Some(ChecksWarn), "choose an offset with `chronikctl group seek`; --checks warn commits this one anyway";
    OperationComplete = "OPERATION_COMPLETE", Some(ChecksWarn), "see `chronikctl rebalance status`; --checks warn sends the request anyway, and the cluster may reject it";
    OperationRunning = "OPERATION_RUNNING", Some(ChecksWarn), "wait until that reassignment is complete; --checks warn starts this one beside it";
    OtherMaintenance = "OTHER_MAINTENANCE", Some(ChecksWarn), "end that maintenance first; --checks warn overrides this check";
    OwnAccess = "OWN_ACCESS", Some(ChecksWarn), "have another administrator make this change; --checks warn sends the request anyway, and the cluster may reject it";
    ProducerActive = "PRODUCER_ACTIVE", Some(ChecksWarn), "let the producer end its transaction; --checks warn overrides this check";
    RecordTooLarge = "RECORD_TOO_LARGE", Some(ChecksWarn), "raise max.message.bytes of the target; --checks warn sends the selection anyway";
    ReloadFailed = "RELOAD_FAILED", Some(ChecksWarn), "correct the files, and run `chronikctl cert reload`; --checks warn restarts the node anyway";
    ReplicationFactor = "REPLICATION_FACTOR", Some(ChecksWarn), "change the replication factor first, or correct the file; --checks warn applies the rest of it";
    SnapshotDamaged = "SNAPSHOT_DAMAGED", None, "choose another snapshot";
    StaleTerm = "STALE_TERM", None, "repeat the command";
    TargetLagging = "TARGET_LAGGING", None, "wait until that replica has caught up";
    TargetUnavailable = "TARGET_UNAVAILABLE", Some(ChecksWarn), "start those nodes, or choose others; --checks warn sends the request anyway, and the cluster may reject it";
    TargetUnreachable = "TARGET_UNREACHABLE", Some(ChecksWarn), "start those nodes, or choose others; --checks warn sends the request anyway, and the cluster may reject it";
    UnderMinIsr = "UNDER_MIN_ISR", Some(ChecksWarn), "wait until more replicas are in sync, or lower min.insync.replicas; --checks warn overrides this check";
    Unknown = "UNKNOWN", Some(ChecksWarn), "see `chronikctl doctor`; --checks warn continues without this knowledge";
    UnmanagedSetting = "UNMANAGED_SETTING", Some(ChecksWarn), "correct the file; --checks warn applies the rest of it";
    UpgradeBlocked = "UPGRADE_BLOCKED", None, "see `chronikctl upgrade status`";
    WouldLoseQuorum = "WOULD_LOSE_QUORUM", Some(ForceUnsafe), "wait until it is safe; --force-unsafe overrides this check";
}

impl CheckCode {
    /// Returns the rest of a node's message, if it begins with this code and a colon.
    pub fn strip_from(self, message: &str) -> Option<&str> {
        message.strip_prefix(self.name())?.strip_prefix(": ")
    }
}

impl fmt::Display for CheckCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::Override::{AcceptDataLoss, ChecksWarn, ForceUnsafe};
    use super::*;

    #[test]
    fn codes_sort_by_name() {
        assert!(CheckCode::ALL.is_sorted_by(|first, second| first.name() < second.name()));
    }

    #[test]
    fn a_hint_names_the_flag_of_its_check_and_no_other() {
        for code in CheckCode::ALL {
            for flag in [ChecksWarn, ForceUnsafe, AcceptDataLoss] {
                assert_eq!(
                    code.hint().contains(flag.flag()),
                    code.overridden_by() == Some(flag),
                    "{code}: {flag:?}"
                );
            }
        }
    }
}

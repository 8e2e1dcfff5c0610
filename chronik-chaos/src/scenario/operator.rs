//! What a scenario says about its operator: how the cluster is formed, and the commands that steps can run.

use serde::{Deserialize, Serialize};

/// How the first nodes find each other. In each case they know each other by host names, not by addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Formation {
    /// Every node lists all of them in `cluster.peers`.
    Peers,
    /// Node 1 starts alone, and the others name it in `cluster.join`.
    Join,
    /// The nodes look each other up in SRV records.
    Dns,
}

/// What the operator does in a step with the fault `command`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OperatorCommand {
    /// Starts a spare node and runs `node add` for it, or for a drained node.
    Add,
    Drain,
    /// Runs `node decommission` without any preparation.
    Decommission,
    /// Lowers replication factors as far as needed, then drains and decommissions the node.
    Shrink,
    Reassign,
    SetReplicationFactor,
    /// Rolls back one of the last operations.
    RollBack,
    /// Cancels an operation that is running.
    Cancel,
    /// Moves a partition away from its leader and cancels that halfway. It prefers a leader that the active fault has hit.
    ReassignAndCancel,
    /// Starts the maintenance of the node. If a node is in maintenance already, restarts that one and ends its maintenance.
    Maintenance,
    /// Restarts the node if `node restart-check` allows it.
    Restart,
    ReplaceDisk,
    SetRetention,
    SetCleanupPolicy,
    SetTiering,
    RecreateTopic,
    CreateBackup,
    VerifyBackup,
    DeleteBackup,
    /// Starts to restore a topic of a kept backup under a new name.
    RestoreTopic,
    /// Deletes a topic, and starts to restore it under its own name.
    RestoreDeletedTopic,
    /// Runs `doctor` and the commands that it prints.
    Doctor,
}

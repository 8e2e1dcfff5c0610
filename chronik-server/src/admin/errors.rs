//! Errors that several admin services return, and the mapping of catalog errors to admin API errors.

use std::fmt::Display;
use std::time::Duration;

use chronik_admin::v1::Expect;
use chronik_admin::{AdminError, CheckCode, Code};
use chronik_core::catalog::{Catalog, CatalogError, Command, Outcome};
use chronik_core::feature::FeatureDisabled;
use chronik_core::ids::NodeId;
use chronik_core::security::SecurityError;

use crate::audit::AuditFull;
use crate::broker::ProposeError;
use crate::bucket::BucketError;
use crate::remote::backups::BackupError;

/// Timeout for committing a command to the metadata log.
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(4);

/// Rejects a command that was meant for another cluster.
pub(super) fn check_cluster(catalog: &Catalog, expect: Option<&Expect>) -> Result<(), AdminError> {
    let actual = &*catalog.cluster_id;
    match expect.and_then(|expect| expect.cluster_id.as_deref()) {
        Some(expected) if expected != actual => {
            let message = format!("this is cluster {actual}, not {expected}");
            Err(AdminError::new(Code::WrongCluster, message).hint("chronikctl context list"))
        }
        _ => Ok(()),
    }
}

/// Applies a command to a copy of the catalog, to find out whether it would be rejected.
pub(super) fn validate(catalog: &Catalog, command: Command) -> Result<(), AdminError> {
    match catalog.clone().apply(command) {
        Outcome::Rejected(error) => Err(catalog_error(error)),
        _ => Ok(()),
    }
}

/// A safety check has failed. Clients match on `check`, with which the message begins.
pub(super) fn blocked(check: &str, message: impl Display) -> AdminError {
    AdminError::new(Code::Blocked, format!("{check}: {message}"))
}

pub(super) fn overloaded() -> AdminError {
    AdminError::new(Code::Overloaded, "the node is overloaded or shutting down")
}

pub(super) fn audit_full(error: AuditFull) -> AdminError {
    AdminError::new(Code::Overloaded, error.to_string()).hint("try again, or try another node")
}

pub(super) fn catching_up() -> AdminError {
    let message = "the node is starting: its catalog has not caught up with the metadata leader";
    AdminError::new(Code::NotReady, message).hint("chronikctl wait healthy")
}

pub(super) fn unknown_node(node: NodeId) -> AdminError {
    AdminError::new(Code::NotFound, format!("there is no node {node}")).hint("chronikctl node list")
}

pub(super) fn stale_plan(difference: impl Display) -> AdminError {
    let message = format!("the assignment has changed: {difference}");
    AdminError::new(Code::Stale, message).hint("chronikctl rebalance plan")
}

/// A backup cannot be read.
pub(super) fn backup_error(error: BackupError) -> AdminError {
    match error {
        BackupError::NotFound(message) => {
            AdminError::new(Code::NotFound, message).hint("chronikctl backup list [ADDRESS]")
        }
        BackupError::Damaged { .. } => {
            blocked("BACKUP_DAMAGED", error).hint("chronikctl backup list [ADDRESS]")
        }
        BackupError::Bucket(error) => bucket_error(error),
    }
}

pub(super) fn bucket_error(error: BucketError) -> AdminError {
    match error {
        BucketError::OnHold(message) => {
            blocked("DELETIONS_ON_HOLD", message).hint("chronikctl health")
        }
        BucketError::Unavailable(message) => {
            AdminError::new(Code::NotReady, message).hint("chronikctl storage check")
        }
        error => blocked("BUCKET_UNAVAILABLE", error).hint("chronikctl storage check"),
    }
}

/// A feature was used before the cluster reached its level.
pub(super) fn feature_disabled(error: FeatureDisabled) -> AdminError {
    blocked("FEATURE_DISABLED", error).hint("chronikctl upgrade status")
}

/// The catalog has rejected a command.
pub(super) fn catalog_error(error: CatalogError) -> AdminError {
    let with_code = |code| AdminError::new(code, error.to_string());
    match &error {
        CatalogError::FeatureDisabled(disabled) => feature_disabled(*disabled),
        CatalogError::Upgrade(_) => {
            blocked("UPGRADE_BLOCKED", &error).hint("chronikctl upgrade status")
        }
        CatalogError::Security(cause) => match cause {
            SecurityError::NoCredential { .. }
            | SecurityError::UnknownToken(_)
            | SecurityError::NoRole(_) => with_code(Code::NotFound),
            SecurityError::TokenExists(_) => with_code(Code::AlreadyExists),
            SecurityError::TooMany { .. } => blocked("TOO_MANY_ENTRIES", cause),
            SecurityError::NoAdministrator => blocked("NO_ADMINISTRATOR", cause),
            SecurityError::AlreadyApplied => with_code(Code::Deadline),
            _ => with_code(Code::InvalidArgument),
        },
        CatalogError::Tiering(_)
        | CatalogError::DefaultConflicts(..)
        | CatalogError::NoObserverZone(_) => with_code(Code::InvalidArgument),
        CatalogError::UnknownNode(_) => with_code(Code::NotFound).hint("chronikctl node list"),
        CatalogError::UnknownTopic => with_code(Code::NotFound).hint("chronikctl topic list"),
        CatalogError::UnknownPartition
        | CatalogError::AssignmentChanged { .. }
        | CatalogError::AlreadyReassigning { .. } => stale_plan(&error),
        CatalogError::Drained(node) => {
            blocked("DRAINED", &error).hint(format!("chronikctl node undrain {node}"))
        }
        CatalogError::VolumeMissing(_) => {
            blocked("VOLUME_MISSING", &error).hint("chronikctl doctor")
        }
        CatalogError::TooManyPartitions { .. } => {
            blocked("TOO_MANY_PARTITIONS", &error).hint("chronikctl topic list")
        }
        CatalogError::Full { .. } => blocked("METADATA_FULL", &error).hint("chronikctl health"),
        CatalogError::NodeHasReplicas { node, .. } => {
            blocked("NODE_HAS_REPLICAS", &error).hint(format!("chronikctl node drain {node}"))
        }
        CatalogError::NoMajorityWithout { .. } => {
            blocked(CheckCode::WouldLoseQuorum.name(), &error).hint("chronikctl node list")
        }
        CatalogError::VotersChanged | CatalogError::NodeIsVoter(_) => {
            with_code(Code::Stale).hint("chronikctl raft status meta")
        }
        CatalogError::NotReassigning
        | CatalogError::NoOperation(_)
        | CatalogError::ThrottleChanged => {
            with_code(Code::Stale).hint("chronikctl rebalance status")
        }
        _ => with_code(Code::Blocked),
    }
}

/// A command could not be committed to the metadata log.
pub(super) fn propose_error(error: ProposeError) -> AdminError {
    let code = match &error {
        ProposeError::NotLeader(_) => Code::NoLeader,
        ProposeError::TimedOut => Code::Deadline,
        ProposeError::Stopping => Code::NotReady,
        ProposeError::DiskFull => Code::Overloaded,
        ProposeError::FeatureDisabled(disabled) => return feature_disabled(*disabled),
        ProposeError::UpgradeBlocked(reason) => {
            return blocked("UPGRADE_BLOCKED", reason.clone()).hint("chronikctl upgrade status");
        }
    };
    AdminError::new(code, error.to_string()).hint("chronikctl raft status meta")
}

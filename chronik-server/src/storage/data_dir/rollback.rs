//! Moves the contents of a rolled-back data directory aside, so that the node rejoins empty and nothing is deleted.
//!
//! The move takes several renames. The pending directory records the decision, and the next start completes it: a node
//! must never run with its old identity and only part of its old data.

use std::fs;
use std::io;
use std::path::Path;

use tracing::warn;

use super::{DataDirError, Identity, create_directory, lock, sync_directory};
use crate::clock;
use crate::config::Config;

const PREFIX: &str = "rolled-back-";
const PENDING: &str = "rolled-back-pending";

pub(super) fn begin(data_dir: &Path) -> Result<(), DataDirError> {
    create_directory(&data_dir.join(PENDING))
}

pub(super) fn complete(data_dir: &Path, config: &Config) -> Result<(), DataDirError> {
    let pending = data_dir.join(PENDING);
    if !pending.is_dir() {
        return Ok(());
    }
    let failed = |source| DataDirError::Io {
        action: "move the rolled-back data to",
        path: pending.clone(),
        source,
    };
    move_contents(data_dir, &pending).map_err(failed)?;
    sync_directory(&pending)?;
    sync_directory(data_dir)?;
    // With the cluster id the node can only rejoin; it never forms a new cluster.
    let old = Identity::read(&pending)?;
    let identity = Identity {
        cluster_id: old.map(|old| old.cluster_id).unwrap_or_default(),
        ..Identity::unjoined(config)
    };
    identity.write(data_dir)?;
    let kept = data_dir.join(format!("{PREFIX}{}", clock::wall_ms()));
    fs::rename(&pending, &kept).map_err(failed)?;
    sync_directory(data_dir)?;
    warn!(path = %kept.display(), "the rolled-back data was moved aside; delete it once the cluster is healthy");
    Ok(())
}

fn move_contents(data_dir: &Path, pending: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        let stays = text == lock::FILE || text == "lost+found" || text.starts_with(PREFIX);
        // After an interrupted attempt the new identity file must not replace the old one.
        if !stays && !pending.join(&name).exists() {
            fs::rename(data_dir.join(&name), pending.join(&name))?;
        }
    }
    Ok(())
}

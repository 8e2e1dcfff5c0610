//! Moves the contents of a rolled-back or damaged data directory aside, so that the node rejoins empty and nothing is
//! deleted.
//!
//! The move takes several renames. The pending directory records the decision, and the next start completes it: a node
//! must never run with its old identity and only part of its old data.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::{DataDirError, DirectoryIdentity, create_directory, lock, sync_directory};
use crate::clock;
use crate::config::Config;

const PREFIX: &str = "rolled-back-";
const PENDING: &str = "rolled-back-pending";
const DAMAGED_PREFIX: &str = "damaged-";
/// An empty directory inside the pending one: the data is damaged, and not an older copy.
const DAMAGED_MARK: &str = "damaged";

pub(super) fn begin(data_dir: &Path) -> Result<(), DataDirError> {
    create_directory(&data_dir.join(PENDING))
}

pub(super) fn begin_damaged(data_dir: &Path) -> Result<(), DataDirError> {
    begin(data_dir)?;
    create_directory(&data_dir.join(PENDING).join(DAMAGED_MARK))
}

pub(super) fn has_damaged_data(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.any(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with(DAMAGED_PREFIX)
    })
}

pub(super) fn list_set_aside(data_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| is_set_aside(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect()
}

fn is_set_aside(name: &str) -> bool {
    name.starts_with(PREFIX) || name.starts_with(DAMAGED_PREFIX)
}

/// Leaves the directory empty, without an identity. Returns where the data is now.
pub(super) fn set_aside(data_dir: &Path) -> Result<PathBuf, DataDirError> {
    begin_damaged(data_dir)?;
    move_aside(data_dir, || Ok(()))
}

pub(super) fn complete(data_dir: &Path, config: &Config) -> Result<(), DataDirError> {
    let pending = data_dir.join(PENDING);
    if !pending.is_dir() {
        return Ok(());
    }

    let kept = move_aside(data_dir, || {
        // With the cluster id the node can only rejoin; it never forms a new cluster.
        let mut identity = DirectoryIdentity::unjoined(config);
        if let Some(old) = DirectoryIdentity::read(&pending)? {
            identity.cluster_id = old.cluster_id;
            identity.history_id = old.history_id;
        }
        identity.write(data_dir)
    })?;
    warn!(path = %kept.display(), "the old data was moved aside; delete it once the cluster is healthy");
    Ok(())
}

/// Calls `on_moved` before the pending directory gets its final name, which is returned.
fn move_aside(
    data_dir: &Path,
    on_moved: impl FnOnce() -> Result<(), DataDirError>,
) -> Result<PathBuf, DataDirError> {
    let pending = data_dir.join(PENDING);
    let failed = |source| DataDirError::Io {
        action: "move the old data to",
        path: pending.clone(),
        source,
    };
    move_contents(data_dir, &pending).map_err(failed)?;
    sync_directory(&pending)?;
    sync_directory(data_dir)?;
    on_moved()?;

    let prefix = if pending.join(DAMAGED_MARK).exists() {
        DAMAGED_PREFIX
    } else {
        PREFIX
    };
    let kept = data_dir.join(format!("{prefix}{}", clock::wall_ms()));
    fs::rename(&pending, &kept).map_err(failed)?;
    sync_directory(data_dir)?;
    Ok(kept)
}

fn move_contents(data_dir: &Path, pending: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        let stays = text == lock::FILE || text == "lost+found" || is_set_aside(&text);
        // After an interrupted attempt the new identity file must not replace the old one.
        if !stays && !pending.join(&name).exists() {
            fs::rename(data_dir.join(&name), pending.join(&name))?;
        }
    }
    Ok(())
}

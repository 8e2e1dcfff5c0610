//! The data directory: one process at a time, and only the node it belongs to.

mod identity;
mod lock;
mod peer_positions;
mod permissions;
mod read_only;
mod retired;
mod rollback;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use chronik_core::discovery::RetiredAddresses;
use chronik_core::feature::UnsupportedLevel;
use chronik_core::membership::fencing;
use chronik_core::membership::witness::Memory;

use crate::config::Config;

pub use identity::DirectoryIdentity;
pub(crate) use identity::new_history_id;
use lock::Lock;
pub use permissions::check_writable;
pub(crate) use read_only::ReadOnlyDir;

/// A data directory that this process alone uses, as long as this value lives.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: Lock,
}

/// How a data directory has lost what its node once promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Amnesia {
    #[error("the log in `wal/` is gone")]
    LogMissing,
    #[error(
        "the data directory is an older copy, or does not fit the others after volume snapshots of different moments"
    )]
    OlderCopy,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process holds it.
    #[error(
        "the data directory {} is in use by another process{}; stop it, or choose another directory with `node.data_dir`",
        path.display(), pid_in_brackets(*pid)
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process id, if it is recorded in the lock file.
        pid: Option<u32>,
    },
    /// A later version wrote it.
    #[error(
        "the data directory {} has format {found}, and this version knows formats up to {known}; \
         start the version that wrote it, or a later one", path.display()
    )]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// The format written there.
        found: u64,
        /// The newest format this version knows.
        known: u64,
    },
    /// Its cluster has finalized an upgrade to a later version.
    #[error("cannot use the data directory {}", path.display())]
    UnsupportedLevel {
        /// The directory.
        path: PathBuf,
        /// The level written there.
        source: UnsupportedLevel,
    },
    /// An earlier version wrote it, in a format that this one does not read.
    #[error(
        "the data directory {} has format {found}, and this version reads only format {known}; \
         start the version that wrote it, and copy the topics to a new cluster as docs/migrating.md describes", path.display()
    )]
    OlderFormat {
        /// The directory.
        path: PathBuf,
        /// The format written there.
        found: u64,
        /// The format this version reads.
        known: u64,
    },
    /// It belongs to another node.
    #[error(
        "the data directory {} belongs to node {found}, but `node.id` is {configured}; \
         set `node.id` to {found}, or choose another directory with `node.data_dir`", path.display()
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node written there.
        found: u32,
        /// The node of the configuration.
        configured: u32,
    },
    /// It belongs to another cluster.
    #[error(
        "the data directory {} belongs to cluster {found}, but `cluster.id` is {configured}; \
         set `cluster.id` to {found} or remove it, or choose another directory with `node.data_dir`", path.display()
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster written there.
        found: String,
        /// The cluster of the configuration.
        configured: String,
    },
    /// Neither the identity file nor its copy can be parsed.
    #[error(
        "{} is damaged ({reason}) and has no intact copy; restore it, or run `chronik-server wal set-aside {}` and start the node empty",
        path.display(), path.parent().unwrap_or(path).display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// There is a log, but the identity file is missing.
    #[error("{} is missing, but there is a log beside it; restore the file, or choose another directory with `node.data_dir`", path.display())]
    IdentityMissing {
        /// The file.
        path: PathBuf,
    },
    /// The directory is not empty.
    #[error("the data directory {} is not empty", path.display())]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// A restore from a snapshot did not complete.
    #[error("the data directory {} was only half restored; empty it, and restore it again", path.display())]
    HalfRestored {
        /// The directory.
        path: PathBuf,
    },
    /// There is no node in the directory.
    #[error("{} is not the data directory of a node; check `node.data_dir`", path.display())]
    NoNode {
        /// The directory.
        path: PathBuf,
    },
    /// The cluster was recovered without this node.
    #[error(
        "the data directory {} is refused: its cluster was recovered without it, and its logs may contradict the cluster's; \
         move it aside and start the node with an empty one (docs/recovery.md)", path.display()
    )]
    Barred {
        /// The directory.
        path: PathBuf,
    },
    /// The permissions keep this process out.
    #[error(
        "the data directory {dir} is not writable: {entry} belongs to uid {owner} with mode {mode:o}, and this process runs as uid {user}; \
         run it as the node's user, or give it the directory: `sudo mkdir -p {dir} && sudo chown -R {user} {dir}`",
        dir = path.display(), entry = denied.display()
    )]
    NotWritable {
        /// The directory.
        path: PathBuf,
        /// The directory itself, an entry of it, or the parent in which it would be created.
        denied: PathBuf,
        /// The owner of `denied`.
        owner: u32,
        /// Its permission bits.
        mode: u32,
        /// The user of this process.
        user: u32,
    },
    /// An I/O operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// On which file or directory.
        path: PathBuf,
        /// The underlying OS error.
        #[source]
        source: io::Error,
    },
}

impl DataDir {
    /// Creates the directory if it is missing, locks it, and reads or writes its identity.
    pub fn open(config: &Config) -> Result<(Self, DirectoryIdentity), DataDirError> {
        let path = config.node.data_dir.clone();
        let lock = create_directory(&path).and_then(|()| Lock::take(&path));
        let lock = lock.map_err(|error| check_writable(&path).err().unwrap_or(error))?;
        check_not_barred(&path)?;
        // Completing a rollback moves files, so a directory of another format must be refused before.
        identity::check_format(&path)?;
        rollback::complete(&path, config)?;

        let identity = match DirectoryIdentity::read(&path)? {
            Some(identity) => identity,
            None => create_identity(&path, config)?,
        };
        check_owner(&path, &identity, config)?;
        identity.heal(&path);
        permissions::restrict(&path);
        Ok((Self { path, _lock: lock }, identity))
    }

    /// Locks the directory of a stopped node, whichever node that is, and reads its identity. Creates no directory.
    pub fn open_existing(config: &Config) -> Result<(Self, DirectoryIdentity), DataDirError> {
        let path = config.node.data_dir.clone();
        let no_node = || DataDirError::NoNode { path: path.clone() };
        if !has_identity(&path) {
            return Err(no_node());
        }
        let lock = Lock::take(&path)?;
        check_not_barred(&path)?;
        let identity = DirectoryIdentity::read(&path)?.ok_or_else(no_node)?;
        check_cluster(&path, &identity, config)?;
        Ok((Self { path, _lock: lock }, identity))
    }

    /// Records that the cluster was recovered without this directory, so that no later start serves from it, even out
    /// of the cluster's reach. Returns the error with which the node stops.
    pub fn mark_barred(&self) -> DataDirError {
        let marked = create_directory(&self.path.join(BARRED_MARK));
        marked.err().unwrap_or(DataDirError::Barred {
            path: self.path.clone(),
        })
    }

    /// Rejects a directory that is in use or not empty, without modifying it.
    pub fn check_vacant(path: &Path) -> Result<(), DataDirError> {
        let entries = match fs::read_dir(path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => {
                return Err(DataDirError::Io {
                    action: "list",
                    path: path.to_owned(),
                    source,
                });
            }
        };

        let is_lock = |entry: &fs::DirEntry| entry.file_name() == lock::FILE;
        let has_more = entries.flatten().any(|entry| !is_lock(&entry));
        if has_more && path.join(lock::FILE).exists() {
            drop(Lock::take(path)?);
        }

        if has_more {
            return Err(DataDirError::NotEmpty {
                path: path.to_owned(),
            });
        }
        Ok(())
    }

    /// Locks an unused, empty directory for a node that is to start with restored data.
    pub fn take_vacant(path: &Path) -> Result<Self, DataDirError> {
        create_directory(path)?;
        let lock = Lock::take(path)?;
        let others = fs::read_dir(path).map_or(0, |entries| entries.count());
        if others > 1 {
            return Err(DataDirError::NotEmpty {
                path: path.to_owned(),
            });
        }

        permissions::restrict(path);
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    /// Persists the cluster identity of this node.
    pub fn write_identity(&self, identity: &DirectoryIdentity) -> Result<(), DataDirError> {
        identity.write(&self.path)
    }

    /// Where the nodes were before their cluster was moved.
    pub(crate) fn read_retired_addresses(&self) -> Result<RetiredAddresses, DataDirError> {
        retired::read(&self.path)
    }

    pub(crate) fn write_retired_addresses(
        &self,
        addresses: &RetiredAddresses,
    ) -> Result<(), DataDirError> {
        retired::write(&self.path, addresses)
    }

    /// The log positions that this node has heard from its peers.
    pub(crate) fn read_peer_positions(&self) -> Memory {
        peer_positions::read(&self.path)
    }

    pub(crate) fn write_peer_positions(&self, memory: &Memory) -> Result<(), DataDirError> {
        peer_positions::write(&self.path, memory)
    }

    /// Returns why the node must not vote or lead with this directory, as far as the directory itself shows that.
    pub(crate) fn check_amnesia(&self, identity: &DirectoryIdentity) -> Option<Amnesia> {
        if fencing::has_lost_its_log(identity.incarnation, self.has_segment(), self.is_new()) {
            Some(Amnesia::LogMissing)
        } else if self.is_outdated() {
            Some(Amnesia::OlderCopy)
        } else {
            None
        }
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.path.join(OUTDATED_MARK).exists()
    }

    /// A log always has a segment. One that cannot be listed is left to the replay, which reports the error.
    pub(crate) fn has_segment(&self) -> bool {
        match fs::read_dir(self.path.join(LOG_DIR)) {
            Ok(entries) => entries
                .flatten()
                .any(|entry| entry.path().extension().is_some_and(|name| name == "seg")),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    /// Whether the directory has got its identity without a log, as a single node or by a restore, and has had none since.
    fn is_new(&self) -> bool {
        self.path.join(NEW_MARK).exists() || self.path.join(RESTORED_FILE).exists()
    }

    /// Records that the directory has a log, which from now on must not be missing.
    pub(crate) fn mark_log_created(&self) -> Result<(), DataDirError> {
        remove_mark(&self.path, NEW_MARK)
    }

    /// Records that the contents are an older copy, so that no later start votes with them, even out of the peers' reach.
    pub(crate) fn mark_outdated(&self) -> Result<(), DataDirError> {
        create_directory(&self.path.join(OUTDATED_MARK))
    }

    /// An operator has chosen to recover the cluster from the directories as they are. None of the survivors counts as an
    /// older copy any more.
    pub(crate) fn accept_as_survivor(&self) -> Result<(), DataDirError> {
        replace_copy(&self.path, peer_positions::FILE, None)?;
        remove_mark(&self.path, OUTDATED_MARK)
    }

    /// Records that the cluster can do without the contents. The next start moves them aside and rejoins the cluster empty.
    pub fn mark_rolled_back(&self) -> Result<(), DataDirError> {
        rollback::begin(&self.path)
    }

    /// The same for contents that are damaged.
    pub(crate) fn mark_damaged(&self) -> Result<(), DataDirError> {
        rollback::begin_damaged(&self.path)
    }

    /// Whether it still holds damaged data that was moved aside.
    pub(crate) fn has_damaged_data(&self) -> bool {
        rollback::has_damaged_data(&self.path)
    }

    /// The subdirectories into which earlier contents of a directory were moved.
    pub(crate) fn list_set_aside(path: &Path) -> Vec<PathBuf> {
        rollback::list_set_aside(path)
    }

    /// Moves the contents of a stopped node's directory into a subdirectory, which is returned.
    pub(crate) fn set_aside(path: &Path) -> Result<PathBuf, DataDirError> {
        if !has_identity(path) && !path.join(LOG_DIR).join("pool").is_dir() {
            return Err(DataDirError::NoNode {
                path: path.to_owned(),
            });
        }
        let _lock = Lock::take(path)?;
        rollback::set_aside(path)
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// An empty directory inside a data directory that a recovery has barred.
const BARRED_MARK: &str = "barred";
/// An empty directory inside a data directory that is known to be an older copy.
const OUTDATED_MARK: &str = "outdated";
/// An empty directory that exists from before a single node has its identity until it has its log.
const NEW_MARK: &str = "new";
/// The directory of the log inside the data directory.
const LOG_DIR: &str = "wal";
/// The directory of cold files inside the data directory.
const COLD_DIR: &str = "cold";
/// The directory of snapshots inside the data directory.
pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
/// The initial state of a restored node, kept until its log contains it.
pub(crate) const RESTORED_FILE: &str = "restored.snap";
/// The scrubber's progress.
pub(crate) const SCRUB_FILE: &str = "scrub.json";

fn create_directory(path: &Path) -> Result<(), DataDirError> {
    fs::create_dir_all(path).map_err(|source| DataDirError::Io {
        action: "create the data directory",
        path: path.to_owned(),
        source,
    })?;
    // The directory itself must survive a power cut, or the log in it would not.
    match path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        Some(parent) => sync_directory(parent),
        None => sync_directory(Path::new(".")),
    }
}

fn remove_mark(directory: &Path, name: &str) -> Result<(), DataDirError> {
    let path = directory.join(name);
    match fs::remove_dir(&path) {
        Ok(()) => sync_directory(directory),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(DataDirError::Io {
            action: "remove",
            path,
            source,
        }),
    }
}

fn has_log(path: &Path) -> bool {
    let has_files =
        |name| fs::read_dir(path.join(name)).is_ok_and(|mut entries| entries.next().is_some());
    has_files(LOG_DIR) || has_files(COLD_DIR)
}

fn has_identity(path: &Path) -> bool {
    [identity::FILE, identity::COPY]
        .iter()
        .any(|name| path.join(name).exists())
}

fn create_identity(path: &Path, config: &Config) -> Result<DirectoryIdentity, DataDirError> {
    // A restore writes the identity last.
    if path.join(RESTORED_FILE).exists() {
        return Err(DataDirError::HalfRestored {
            path: path.to_owned(),
        });
    }
    if has_log(path) {
        return Err(DataDirError::IdentityMissing {
            path: path.join(identity::FILE),
        });
    }

    let identity = DirectoryIdentity::new(config);
    if identity.incarnation > 0 {
        create_directory(&path.join(NEW_MARK))?;
    }
    identity.write(path)?;
    Ok(identity)
}

fn check_not_barred(path: &Path) -> Result<(), DataDirError> {
    if path.join(BARRED_MARK).exists() {
        return Err(DataDirError::Barred {
            path: path.to_owned(),
        });
    }
    Ok(())
}

fn check_owner(
    path: &Path,
    identity: &DirectoryIdentity,
    config: &Config,
) -> Result<(), DataDirError> {
    if identity.node_id != config.node.id {
        return Err(DataDirError::OtherNode {
            path: path.to_owned(),
            found: identity.node_id,
            configured: config.node.id,
        });
    }
    check_cluster(path, identity, config)
}

fn check_cluster(
    path: &Path,
    identity: &DirectoryIdentity,
    config: &Config,
) -> Result<(), DataDirError> {
    match &config.cluster.id {
        Some(configured)
            if *configured != identity.cluster_id && !identity.cluster_id.is_empty() =>
        {
            Err(DataDirError::OtherCluster {
                path: path.to_owned(),
                found: identity.cluster_id.clone(),
                configured: configured.clone(),
            })
        }
        _ => Ok(()),
    }
}

/// Replaces a file of the directory atomically, even across a power failure.
pub(crate) fn replace_file(directory: &Path, name: &str, text: &str) -> Result<(), DataDirError> {
    let path = directory.join(name);
    let unfinished_path = directory.join(format!("{name}.tmp"));
    let write = || -> io::Result<()> {
        let mut unfinished = fs::File::create(&unfinished_path)?;
        unfinished.write_all(text.as_bytes())?;
        unfinished.sync_all()?;
        fs::rename(&unfinished_path, &path)
    };

    write().map_err(|source| DataDirError::Io {
        action: "write",
        path: path.clone(),
        source,
    })?;
    sync_directory(directory)
}

/// Replaces the second copy of a file. Without a text, or without space for it, removes it: it must not be outdated.
fn replace_copy(directory: &Path, name: &str, text: Option<&str>) -> Result<(), DataDirError> {
    if text.is_some_and(|text| replace_file(directory, name, text).is_ok()) {
        return Ok(());
    }

    let path = directory.join(name);
    match fs::remove_file(&path) {
        Ok(()) => sync_directory(directory),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(DataDirError::Io {
            action: "remove",
            path,
            source,
        }),
    }
}

fn sync_directory(path: &Path) -> Result<(), DataDirError> {
    fs::File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|source| DataDirError::Io {
            action: "sync the directory",
            path: path.to_owned(),
            source,
        })
}

fn pid_in_brackets(pid: Option<u32>) -> String {
    pid.map_or(String::new(), |pid| format!(" (pid {pid})"))
}

#[cfg(test)]
mod tests;

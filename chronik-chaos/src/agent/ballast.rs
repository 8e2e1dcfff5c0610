//! Fills a broker's disk with a file that has no name, which the kernel frees when the agent exits.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::fs::{FsWord, Mode, OFlags, fstatvfs, open, statfs};

use super::broker::Broker;
use super::host::cannot;
use crate::disk::allocate_free_space;

const EXT4_MAGIC: FsWord = 0xef53;
const XFS_MAGIC: FsWord = 0x5846_5342;
const TOP_UP_INTERVAL: Duration = Duration::from_millis(50);
/// XFS reports a few blocks as available that it gives to no file.
const FULL_BELOW_BYTES: u64 = 256 << 10;
/// The host needs these to keep working, and to let the operator log in.
const SYSTEM_DIRS: [&str; 4] = ["/", "/var/lib", "/var/log", "/var/lib/kubelet"];

pub(super) fn check(broker: &Broker) -> Result<(), String> {
    let [dir] = broker.data_dirs.as_slice() else {
        return Err("the broker has several data directories, and would keep a full one offline until its next restart".into());
    };
    let path = broker.resolve_path(dir);
    let dir = dir.display();
    let device = read_device(&path).ok_or_else(|| format!("cannot read {dir}"))?;

    // In a pod, the host's files are those of process 1.
    for root in ["", "/proc/1/root"] {
        for system_dir in SYSTEM_DIRS {
            if read_device(Path::new(&format!("{root}{system_dir}"))) == Some(device) {
                return Err(format!("{dir} shares its file system with {system_dir}"));
            }
        }
    }

    for neighbor in broker.list_neighbors() {
        let mut dirs = neighbor.data_dirs.iter();
        if dirs.any(|other| read_device(&neighbor.resolve_path(other)) == Some(device)) {
            return Err(format!("{dir} shares its file system with another broker"));
        }
    }

    // Btrfs, ZFS, NFS and tmpfs take their space from a pool, and a device number does not show what else uses it.
    let kind = statfs(&path).map_err(cannot(format!("read {dir}")))?.f_type;
    if !matches!(kind, EXT4_MAGIC | XFS_MAGIC) {
        return Err(format!(
            "{dir} is neither on ext4 nor on XFS, so its space may be shared"
        ));
    }
    Ok(())
}

fn read_device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|found| found.dev())
}

/// A thread that owns the file, and takes the space that the broker frees.
pub(super) struct Ballast {
    release: SyncSender<()>,
    thread: JoinHandle<io::Result<Filled>>,
}

struct Filled {
    bytes: u64,
    /// The least space that an ordinary user had.
    available_bytes: u64,
}

impl Ballast {
    pub(super) fn start(broker: &Broker) -> Result<Ballast, String> {
        let dir = broker.resolve_path(&broker.data_dirs[0]);
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let file =
            File::from(open(&dir, flags, Mode::RUSR).map_err(cannot("create the ballast file"))?);
        let mut filled = Filled {
            bytes: 0,
            available_bytes: u64::MAX,
        };
        top_up(&file, &mut filled).map_err(cannot("fill the disk"))?;

        let (release, released) = sync_channel::<()>(0);
        let thread = thread::spawn(move || {
            while released.recv_timeout(TOP_UP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                top_up(&file, &mut filled)?;
            }
            Ok(filled)
        });
        Ok(Ballast { release, thread })
    }

    /// Frees the space, and returns the proof.
    pub(super) fn finish(self) -> Result<String, String> {
        drop(self.release);
        let filled = self
            .thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            .map_err(cannot("keep the disk full"))?;

        let text = format!(
            "{} MiB of ballast left {} bytes available",
            filled.bytes >> 20,
            filled.available_bytes
        );
        if filled.available_bytes < FULL_BELOW_BYTES {
            Ok(text)
        } else {
            Err(text)
        }
    }
}

fn top_up(file: &File, filled: &mut Filled) -> io::Result<()> {
    // An allocation that fails commits the journal, so none is tried while the disk is still full.
    if filled.bytes > 0 && read_available_bytes(file)? <= filled.available_bytes {
        return Ok(());
    }

    filled.bytes = allocate_free_space(file, filled.bytes)?;
    filled.available_bytes = filled.available_bytes.min(read_available_bytes(file)?);
    Ok(())
}

fn read_available_bytes(file: &File) -> io::Result<u64> {
    let space = fstatvfs(file)?;
    Ok(space.f_bavail * space.f_frsize)
}

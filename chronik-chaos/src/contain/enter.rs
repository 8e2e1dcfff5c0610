//! The three processes of a run. The parent (the command) starts a janitor and a stage; the stage makes namespaces
//! and starts the worker as their first process. When the parent dies, the kernel kills stage and worker, and with
//! the worker everything in its namespaces: nodes, mounts, devices. The janitor does the rest.
//!
//! A run on a deployed cluster has nothing to contain. It runs in the parent, and has only the janitor.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, PipeWriter, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{Signal, getgid, getppid, getuid, set_parent_process_death_signal};
use rustix::thread::UnshareFlags;

use super::undo::UndoLog;
use crate::sys;

/// Internal subcommands with which this program re-executes itself; not for users.
pub(crate) const JANITOR: &str = "inside-janitor";
pub(crate) const STAGE: &str = "inside-stage";
pub(crate) const WORKER: &str = "inside-worker";
pub(crate) const MUTANT: &str = "inside-mutant";

/// The directory of a run's disk images.
pub(crate) const DISKS: &str = "disks";
/// The directory of a secured run's keys and passwords.
pub(crate) const SECRETS: &str = "secrets";

/// The janitor process of a run; cleanup starts when this handle is dropped or the owning process dies.
#[derive(Debug)]
pub(crate) struct Janitor {
    child: Child,
    alive: Option<PipeWriter>,
}

impl Janitor {
    pub(crate) fn start(run_dir: &Path) -> io::Result<Janitor> {
        use std::os::unix::process::CommandExt;

        let (watched, alive) = io::pipe()?;
        let child = reexec(JANITOR, run_dir)?
            .stdin(watched)
            // Ctrl-C must stop the run, not the janitor that cleans up after it.
            .process_group(0)
            .spawn()?;
        Ok(Janitor {
            child,
            alive: Some(alive),
        })
    }

    /// Waits until everything is undone.
    pub(crate) fn finish(mut self) -> io::Result<ExitStatus> {
        drop(self.alive.take());
        self.child.wait()
    }
}

/// Locks the run directory for the duration of the cleanup; `None` if another process holds the lock.
pub(crate) fn lock_run_dir(run_dir: &Path) -> io::Result<Option<File>> {
    let dir = File::open(run_dir)?;
    match flock(&dir, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(dir)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Main function of the janitor: waits for the parent process to exit, for any reason, then cleans up.
pub(crate) fn run_janitor(run_dir: &Path) -> io::Result<()> {
    let _lock = lock_run_dir(run_dir)?;
    let mut nothing = Vec::new();
    io::stdin().lock().read_to_end(&mut nothing)?;
    let undone = UndoLog::of(run_dir).finish();
    let removed = remove_temporary_dirs(run_dir);
    undone.and(removed).map(drop)
}

/// Removes the secrets, and the disk images: they are large, and everything the verdict depends on is stored outside them.
/// Returns the directories that existed.
pub(crate) fn remove_temporary_dirs(run_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut removed = Vec::new();
    for dir in [SECRETS, DISKS].map(|name| run_dir.join(name)) {
        match fs::remove_dir_all(&dir) {
            Ok(()) => removed.push(dir),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(removed)
}

/// Starts the stage, which ends with the worker's exit code.
pub(crate) fn start_stage(run_dir: &Path, stdin: Stdio) -> io::Result<Child> {
    reexec(STAGE, run_dir)?
        .arg(std::process::id().to_string())
        .stdin(stdin)
        .spawn()
}

/// How much of this machine a run shares with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharing {
    Nothing,
    /// The network is shared, so external clients can reach the nodes.
    Network,
}

/// Main function of the stage: creates the namespaces, runs the worker in them and returns its exit code.
pub(crate) fn run_stage(
    run_dir: &Path,
    parent_process: &str,
    sharing: Sharing,
) -> io::Result<ExitStatus> {
    die_with(parent_process.parse().ok())?;
    let user = getuid();
    let group = getgid();
    let mut flags = UnshareFlags::NEWNS | UnshareFlags::NEWPID;
    if sharing == Sharing::Nothing {
        flags |= UnshareFlags::NEWNET;
    }
    if !user.is_root() || !may_mount() {
        flags |= UnshareFlags::NEWUSER;
    }

    sys::unshare(flags)?;
    if flags.contains(UnshareFlags::NEWUSER) {
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {} 1", user.as_raw()))?;
        fs::write("/proc/self/gid_map", format!("0 {} 1", group.as_raw()))?;
    }

    // Keep mounts made here from propagating to other namespaces.
    mount_change(
        "/",
        MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
    )?;
    let mut worker = reexec(WORKER, run_dir)?.spawn()?;
    worker.wait()
}

/// Initializes the worker, which is PID 1 of its namespaces.
pub(crate) fn init_worker(sharing: Sharing) -> io::Result<()> {
    // The stage is outside this PID namespace, so its PID is not visible here.
    die_with(None)?;
    mount("proc", "/proc", "proc", MountFlags::empty(), None)?;
    match sharing {
        Sharing::Nothing => sys::configure_interface("lo", None),
        Sharing::Network => Ok(()),
    }
}

/// Asks the kernel for SIGKILL when the parent dies; a parent that died before is noticed too.
fn die_with(parent: Option<u32>) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let Some(parent) = parent else {
        return Ok(());
    };

    let is_there =
        getppid().is_some_and(|found| found.as_raw_nonzero().get().cast_unsigned() == parent);
    if is_there {
        Ok(())
    } else {
        Err(io::Error::other(
            "the command that started this run has exited",
        ))
    }
}

/// Checks for CAP_SYS_ADMIN: root inside a foreign user namespace has fewer privileges than real root.
fn may_mount() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    const CAP_SYS_ADMIN: u32 = 21;
    effective.is_some_and(|set| set & (1 << CAP_SYS_ADMIN) != 0)
}

fn reexec(role: &str, run_dir: &Path) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(OsString::from(role)).arg(run_dir);
    Ok(command)
}

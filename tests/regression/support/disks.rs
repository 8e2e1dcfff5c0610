//! Small file systems for nodes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::support::server;

pub(crate) const DISK_MIB: u64 = 60;

/// Returns a script that runs the server with `data` on its own file system, in a namespace that ends with the server.
pub(crate) fn small_disk(data: &Path) -> PathBuf {
    fs::create_dir_all(data).expect("a mount point");
    let program = data.with_file_name("server-on-a-small-disk");
    let script = format!(
        "#!/bin/sh\nexec unshare --user --map-root-user --mount sh -c \
         'mount -t tmpfs -o size=64m none \"$0\" && exec \"$@\"' '{}' '{}' \"$@\"\n",
        data.display(),
        server().display(),
    );
    fs::write(&program, script).expect("a script");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("an executable script");
    program
}

/// A small file system that outlives restarts of a node. A child process keeps it mounted in a namespace of its own
/// until its standard input is closed.
pub(crate) struct SmallDisk {
    holder: Child,
    root: PathBuf,
}

impl SmallDisk {
    /// Makes `data_dir` a link to a directory on the new file system.
    pub(crate) fn mount(data_dir: &Path, mib: u64) -> SmallDisk {
        let mount_point = data_dir.with_file_name("disk");
        fs::create_dir_all(&mount_point).unwrap();
        let script =
            format!("mount -t tmpfs -o size={mib}m none \"$0\" && echo mounted && exec cat");
        let mut holder = Command::new("unshare")
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", &script])
            .arg(&mount_point)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut printed = BufReader::new(holder.stdout.take().unwrap()).lines();
        assert_eq!(printed.next().unwrap().unwrap(), "mounted");

        let root = format!("/proc/{}/root{}", holder.id(), mount_point.display());
        let root = PathBuf::from(root);
        fs::create_dir(root.join("data")).unwrap();
        symlink(root.join("data"), data_dir).unwrap();
        SmallDisk { holder, root }
    }

    /// Fills the remaining space, which is too small for a segment.
    pub(crate) fn use_up(&self) {
        let refused =
            fs::write(self.root.join("other"), vec![0; (DISK_MIB << 20) as usize]).unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Waiting closes its standard input.
        let _ = self.holder.wait();
    }
}

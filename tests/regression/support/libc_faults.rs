//! Faults of one thread, the disk or the resolver of a server, which need no privileges: see `clients/c/faults.c`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use chronik_local::foreign::run;
use chronik_local::{Cluster, Node};

use super::{TestDir, clients_dir, server};

/// A fault that lasts until it is dropped.
pub(crate) struct LibcFault(PathBuf);

/// Prepares all nodes for these faults, from their next start on.
pub(crate) fn preload(cluster: &mut Cluster, dir: &TestDir) {
    let library = dir.path().join("faults.so");
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o"]).arg(&library);
    compile.arg(clients_dir().join("c/faults.c")).arg("-ldl");
    run("cc", &mut compile).unwrap_or_else(|failed| panic!("{failed}"));

    for id in cluster.ids() {
        let variables = [("LD_PRELOAD", library.to_str().unwrap())];
        cluster.node_mut(id).set_program(server(), &variables);
    }
}

impl LibcFault {
    pub(crate) fn inject(node: &Node, name: &str) -> LibcFault {
        LibcFault::inject_with(node, name, "")
    }

    /// Makes every fsync of the WAL take this much longer.
    pub(crate) fn slow_disk(node: &Node, delay: Duration) -> LibcFault {
        LibcFault::inject_with(node, "slow-disk", &delay.as_millis().to_string())
    }

    fn inject_with(node: &Node, name: &str, argument: &str) -> LibcFault {
        let file = node.data_dir().with_file_name(name);
        fs::write(&file, argument).unwrap();
        LibcFault(file)
    }
}

impl Drop for LibcFault {
    fn drop(&mut self) {
        _ = fs::remove_file(&self.0);
    }
}

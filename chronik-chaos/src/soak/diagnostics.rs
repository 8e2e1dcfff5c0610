//! Saves what the nodes say about themselves, and their stacks, when a soak fails.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use chronik_local::probe;

use crate::cluster::Node;

const PAGES: [(&str, &str); 4] = [
    ("metrics.txt", "/metrics"),
    ("health.json", "/v1/cluster/health"),
    ("status.json", "/v1/node/status"),
    ("raft.json", "/v1/raft/status"),
];
const GDB_TIMEOUT_S: &str = "30";

/// Writes as much as can be had. A debugger pauses the node, so `with_stacks` is only for a run that is over.
pub(crate) fn collect_diagnostics(nodes: &[Node], dir: &Path, with_stacks: bool) {
    // The failure is already stored, and must not be replaced by an error about its diagnostics.
    let _ = fs::create_dir_all(dir);
    let save = |node: &Node, name: &str, text: &[u8]| {
        let _ = fs::write(dir.join(format!("n{}-{name}", node.number)), text);
    };
    for node in nodes {
        for (name, path) in PAGES {
            let page = probe::http(&node.admin, path);
            let text = page.map_or_else(|failed| failed.to_string(), |(_, body)| body);
            save(node, name, text.as_bytes());
        }
    }

    for node in nodes {
        let Some(pid) = node.pid() else { continue };
        save(node, "threads.txt", kernel_stacks(pid).as_bytes());
        let mut gdb = Command::new("timeout");
        gdb.args(["--signal=KILL", GDB_TIMEOUT_S, "gdb", "-nx", "-batch"]);
        gdb.args(["-ex", "thread apply all backtrace", "-p", &pid.to_string()]);
        if with_stacks && let Ok(output) = gdb.stdin(Stdio::null()).output() {
            save(node, "stacks.txt", &[output.stdout, output.stderr].concat());
        }
    }
}

/// The name and state of each thread, and where it waits in the kernel.
fn kernel_stacks(pid: u32) -> String {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let files = threads.flat_map(|thread| ["stat", "stack"].map(|name| thread.path().join(name)));
    files
        .filter_map(|file| fs::read_to_string(file).ok())
        .collect()
}

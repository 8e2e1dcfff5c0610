//! `chronik-server hold FILE`: the Helm chart's init container, which keeps one node of a StatefulSet stopped.
//!
//! Kubernetes cannot stop a single pod of a StatefulSet. A pod whose init container waits has its volume, is not ready and
//! has no liveness probe, so an operator can run `wal verify` or `recover` in it for as long as that takes.

use std::io::{self, Write};
use std::path::Path;

use tokio::runtime::Builder;

use super::server::Signals;

const NOTICE: &str = "this node is kept stopped; to start it, remove the pod's name from the ConfigMap NAME-stopped, \
                      and delete the pod (docs/kubernetes-runbooks.md)";

/// Returns `Ok` if `marker` does not exist, which lets the node start. Otherwise it waits for SIGTERM and fails.
///
/// The marker is read only once, so that a change of the ConfigMap never starts the node in the middle of a recovery.
pub fn run(marker: &Path) -> io::Result<()> {
    if !marker.try_exists()? {
        return Ok(());
    }

    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        // The first process of a container ignores a signal for which it has no handler.
        let mut signals = Signals::new()?;
        writeln!(io::stdout(), "{NOTICE}")?;
        signals.next().await;
        Err(io::Error::other("the node was kept stopped"))
    })
}

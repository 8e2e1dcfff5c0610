//! The canary: probes that write, read and commit through every node on a schedule, and what they have counted.
//!
//! Every probe has its own thread and connection, so a node that hangs delays only the probes that are aimed at it. The
//! probes use `chronik-client`, because librdkafka does not tell which node a request is waiting for.

mod commit_probe;
mod exporter;
mod ledger;
mod link;
mod metrics;
mod node_probe;
mod partition_probe;
mod probe;
mod setup_probe;
mod shared;
mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

pub(crate) use exporter::start_exporter;
pub(crate) use metrics::{Metrics, Operation};
pub(crate) use shared::{Settings, Shared};

use crate::error::BenchError;
use commit_probe::CommitProbe;
use node_probe::NodeProbe;
use partition_probe::PartitionProbe;
use probe::run_on_schedule;
use setup_probe::SetupProbe;
use topology::ProbeId;

/// The threads of the probes.
pub(crate) struct Probes {
    shared: Arc<Shared>,
    threads: BTreeMap<ProbeId, JoinHandle<()>>,
}

impl Probes {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            threads: BTreeMap::new(),
        }
    }

    /// Starts the probes of new nodes and partitions. A probe ends by itself when its node or partition is gone.
    pub(crate) fn start_missing(&mut self) -> Result<(), BenchError> {
        self.threads.retain(|_, thread| !thread.is_finished());
        let nodes = self.shared.topology().node_ids();
        self.shared.metrics().set_nodes(&nodes);

        let mut missing = self.shared.topology().probes();
        missing.retain(|id| !self.threads.contains_key(id) && !self.shared.is_probe_done(*id));
        for id in missing {
            let shared = Arc::clone(&self.shared);
            let thread = thread::Builder::new()
                .name("canary-probe".to_owned())
                .spawn(move || run_probe(&shared, id))
                .map_err(|error| {
                    BenchError::CouldNotRun(format!("cannot start a probe: {error}"))
                })?;
            self.threads.insert(id, thread);
        }
        Ok(())
    }
}

fn run_probe(shared: &Shared, id: ProbeId) {
    match id {
        ProbeId::Setup => run_on_schedule(shared, id, SetupProbe::new(shared)),
        ProbeId::Node(node) => run_on_schedule(shared, id, NodeProbe::new(shared, node)),
        ProbeId::Partition(index) => {
            run_on_schedule(shared, id, PartitionProbe::new(shared, index))
        }
        ProbeId::Group(number) => run_on_schedule(shared, id, CommitProbe::new(shared, number)),
    }
}

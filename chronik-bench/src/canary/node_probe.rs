//! Asks one node for Metadata, which also works for a node that leads none of the canary's partitions.

use std::time::Instant;

use super::link::{Link, ProbeError};
use super::metrics::{Labels, Operation};
use super::probe::{Attempt, Outcome, Probe};
use super::shared::Shared;

pub(super) struct NodeProbe<'a> {
    shared: &'a Shared,
    link: Link<'a>,
    node: i32,
}

impl<'a> NodeProbe<'a> {
    pub(super) fn new(shared: &'a Shared, node: i32) -> Self {
        Self {
            shared,
            link: Link::new(shared),
            node,
        }
    }

    fn check_node(&mut self, attempt: Attempt) -> Result<(), ProbeError> {
        let address = self
            .shared
            .topology()
            .address(self.node)
            .ok_or(ProbeError::NotListed)?;
        let response = self.link.fetch_view(&address, attempt);

        let mut topology = self.shared.topology();
        match response {
            Ok(view) => {
                topology.set_view(self.node, view, Instant::now());
                topology.check_membership(self.node)
            }
            Err(error) => {
                topology.remove_view(self.node);
                Err(error)
            }
        }
    }
}

impl Probe for NodeProbe<'_> {
    fn run_attempt(&mut self, attempt: Attempt) -> Vec<Outcome> {
        vec![Outcome {
            labels: Labels::new(Some(self.node), Operation::Metadata),
            latency: attempt.retry(|| self.check_node(attempt)),
        }]
    }
}

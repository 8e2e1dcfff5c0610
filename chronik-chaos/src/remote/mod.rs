//! The tool's side of the agents: how one is started on a broker's host, and the link to it.

mod controllers;
mod kubernetes;
mod link;
mod node;
mod transport;

pub(crate) use controllers::Controllers;
pub(crate) use kubernetes::list_ids_with_agents;
pub(crate) use node::{DEADLINE_MARGIN, RemoteFault, RemoteNode, in_parallel};

//! What a node tells another that knows only its address.

use bytes::Bytes;
use chronik_core::discovery::{Addresses, Report, Stage, Voter};
use chronik_core::ids::NodeId;
use chronik_core::wire::{Reader, WireError, Writer};

use super::BootstrapState;
use crate::storage::DirectoryId;

/// A node's identity, and the nodes that it knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeDescription {
    pub(crate) node: NodeId,
    /// Differs on every start of the process.
    pub(crate) boot: u64,
    pub(crate) directory: DirectoryId,
    pub(crate) peer_address: String,
    pub(crate) state: BootstrapState,
    /// The nodes with which it proposes to form a cluster, or has formed one.
    pub(crate) voters: Vec<Voter>,
    pub(crate) catalog_version: u64,
    /// Where it dials the nodes of its catalog.
    pub(crate) members: Addresses,
}

/// Each member costs the receiver two connections.
const MAX_MEMBERS: usize = 1024;
/// The longest host name, a colon and a port.
const MAX_ADDRESS_BYTES: usize = 260;

impl NodeDescription {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u64(self.node.0)
            .u64(self.boot)
            .raw(&self.directory)
            .text(&self.peer_address);
        match &self.state {
            BootstrapState::Empty { .. } => _ = out.u8(0),
            BootstrapState::Bootstrapping { seen } => write_voters(out.u8(1), seen),
            BootstrapState::Member { cluster_id } => _ = out.u8(2).text(cluster_id),
        }

        write_voters(&mut out, &self.voters);
        out.u64(self.catalog_version).count(self.members.len());
        for (node, address) in &self.members {
            out.u64(node.0).text(address);
        }
        out.finish()
    }

    /// Ignores trailing bytes: the feature level is not known yet, so later versions can only append.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let input = &mut Reader::new(bytes);
        let node = read_node(input)?;
        let boot = input.u64()?;
        let directory = input.array()?;
        Ok(Self {
            node,
            boot,
            directory,
            peer_address: read_address(input)?,
            state: match input.u8()? {
                0 => BootstrapState::Empty { directory },
                1 => BootstrapState::Bootstrapping {
                    seen: read_voters(input)?,
                },
                2 => BootstrapState::Member {
                    cluster_id: input.text()?.into(),
                },
                other => return Err(input.unknown("bootstrap state", other.into())),
            },
            voters: read_voters(input)?,
            catalog_version: input.u64()?,
            members: match input.count(8)? {
                count @ 0..=MAX_MEMBERS => (0..count)
                    .map(|_| Ok((read_node(input)?, read_address(input)?)))
                    .collect::<Result<_, WireError>>()?,
                count => return Err(input.unknown("number of members", count as u64)),
            },
        })
    }

    /// The part that decides whether a cluster is formed.
    pub(crate) fn report(&self) -> Report {
        Report {
            sender: (self.node, self.directory),
            stage: match self.state {
                BootstrapState::Empty { .. } => Stage::Empty,
                BootstrapState::Bootstrapping { .. } => Stage::Bootstrapping,
                BootstrapState::Member { .. } => Stage::Member,
            },
            voters: self.voters.clone(),
        }
    }
}

fn write_voters(out: &mut Writer, voters: &[Voter]) {
    out.count(voters.len());
    for (node, directory) in voters {
        out.u64(node.0).raw(directory);
    }
}

fn read_voters(input: &mut Reader<'_>) -> Result<Vec<Voter>, WireError> {
    (0..input.count(24)?)
        .map(|_| Ok((read_node(input)?, input.array()?)))
        .collect()
}

fn read_address(input: &mut Reader<'_>) -> Result<String, WireError> {
    let address: String = input.text()?;
    match address.len() {
        0..=MAX_ADDRESS_BYTES => Ok(address),
        length => Err(input.unknown("address length", length as u64)),
    }
}

fn read_node(input: &mut Reader<'_>) -> Result<NodeId, WireError> {
    match input.u64()? {
        id if i32::try_from(id).is_ok() => Ok(NodeId(id)),
        id => Err(input.unknown("node id", id)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_description_round_trips_and_no_damage_harms_the_decoder(
            stage in 0..3_usize,
            position in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let voters = vec![(NodeId(0), [1; 16]), (NodeId(2), [2; 16])];
            let states = [
                BootstrapState::Empty { directory: [2; 16] },
                BootstrapState::Bootstrapping { seen: voters.clone() },
                BootstrapState::Member { cluster_id: "green".into() },
            ];
            let description = NodeDescription {
                node: NodeId(2),
                boot: 7,
                directory: [2; 16],
                peer_address: "b:9192".to_owned(),
                state: states[stage].clone(),
                voters,
                catalog_version: 9,
                members: [(NodeId(0), "a:9192".to_owned())].into(),
            };
            let mut bytes = description.encode().to_vec();
            prop_assert_eq!(NodeDescription::decode(&bytes), Ok(description));
            let position = position.index(bytes.len());
            prop_assert!(NodeDescription::decode(&bytes[..position]).is_err());
            bytes[position] = byte;
            let _ = NodeDescription::decode(&bytes);
        }
    }
}

//! What a node tells another that knows only its address.

use bytes::Bytes;
use chronik_core::discovery::{Addresses, Report, Stage, Voter};
use chronik_core::feature::FeatureLevel;
use chronik_core::ids::NodeId;
use chronik_core::wire::{Reader, WireError, Writer};
use serde::{Deserialize, Serialize};

use super::BootstrapState;
use crate::peer::ADDRESS_BYTES;
use crate::storage::DirectoryId;

/// A node's identity, and the nodes that it knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The highest feature level that its program supports. It follows the derived encoding, where version 0.1.0 writes
    /// nothing and reads nothing.
    #[serde(skip, default = "first_level")]
    pub(crate) max_level: FeatureLevel,
}

fn first_level() -> FeatureLevel {
    FeatureLevel::V1
}

/// Each member costs the receiver two connections.
const MAX_MEMBERS: usize = 1024;
/// Enough for the most members with the longest addresses.
const MAX_ENCODED_BYTES: usize = 1 << 20;

impl NodeDescription {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.value(self);
        if self.max_level > FeatureLevel::V1 {
            out.u16(self.max_level.0);
        }
        out.finish()
    }

    /// Ignores what follows the last field: the feature level is not known yet, so later versions can only append.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut input = Reader::new(bytes);
        let mut description: NodeDescription = input.value(MAX_ENCODED_BYTES)?;
        description.check_limits(&input)?;
        if input.remaining() > 0 {
            description.max_level = FeatureLevel(input.u16()?).max(FeatureLevel::V1);
        }

        // A node has one directory, even if the two fields disagree.
        if let BootstrapState::Empty { directory } = &mut description.state {
            *directory = description.directory;
        }
        Ok(description)
    }

    fn check_limits(&self, input: &Reader<'_>) -> Result<(), WireError> {
        if self.members.len() > MAX_MEMBERS {
            return Err(input.unknown("number of members", self.members.len() as u64));
        }

        for address in self.members.values().chain([&self.peer_address]) {
            if address.len() > ADDRESS_BYTES {
                return Err(input.unknown("address length", address.len() as u64));
            }
        }

        let mut nodes = vec![self.node];
        nodes.extend(self.members.keys());
        nodes.extend(self.voters.iter().map(|(node, _)| node));
        if let BootstrapState::Bootstrapping { seen } = &self.state {
            nodes.extend(seen.iter().map(|(node, _)| node));
        }

        // Kafka's broker ids are 32-bit numbers.
        match nodes.iter().find(|node| i32::try_from(node.0).is_err()) {
            Some(node) => Err(input.unknown("node id", node.0)),
            None => Ok(()),
        }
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

#[cfg(test)]
mod tests {
    use chronik_core::ids::{ClusterHistory, HistoryId};
    use proptest::prelude::*;

    use super::*;

    fn description(stage: usize) -> NodeDescription {
        let voters = vec![(NodeId(0), [1; 16]), (NodeId(2), [2; 16])];
        let states = [
            BootstrapState::Empty { directory: [2; 16] },
            BootstrapState::Bootstrapping {
                seen: voters.clone(),
            },
            BootstrapState::Member {
                cluster: ClusterHistory {
                    cluster_id: "green".into(),
                    history_id: HistoryId([7; 16]),
                },
            },
        ];
        NodeDescription {
            node: NodeId(2),
            boot: 7,
            directory: [2; 16],
            peer_address: "b:9192".to_owned(),
            state: states[stage].clone(),
            voters,
            catalog_version: 9,
            members: [(NodeId(0), "a:9192".to_owned())].into(),
            max_level: FeatureLevel::V1,
        }
    }

    fn description_with_level_2() -> NodeDescription {
        NodeDescription {
            max_level: FeatureLevel::V2,
            ..description(2)
        }
    }

    #[test]
    fn a_description_has_its_golden_bytes() {
        let mut golden =
            chronik_golden::Golden::new(env!("CARGO_MANIFEST_DIR"), "node_description");
        golden.add("member", description(2).encode());
        golden.add("member_with_level_2", description_with_level_2().encode());
        golden.check();
    }

    #[test]
    fn the_highest_level_is_appended_to_the_description_of_the_first_version() {
        let bytes = description_with_level_2().encode();
        assert!(bytes.starts_with(&description(2).encode()));
        assert_eq!(
            NodeDescription::decode(&bytes),
            Ok(description_with_level_2())
        );
    }

    #[test]
    fn a_description_beyond_the_limits_is_rejected() {
        let excesses: [fn(&mut NodeDescription); 4] = [
            |description| description.node = NodeId(1 << 31),
            |description| description.voters.push((NodeId(1 << 31), [0; 16])),
            |description| description.peer_address = "a".repeat(ADDRESS_BYTES + 1),
            |description| {
                for id in 0..=MAX_MEMBERS as u64 {
                    description.members.insert(NodeId(id), String::new());
                }
            },
        ];
        for exceed in excesses {
            let mut description = description(2);
            exceed(&mut description);
            assert!(NodeDescription::decode(&description.encode()).is_err());
        }
    }

    proptest! {
        #[test]
        fn a_description_round_trips_and_no_damage_harms_the_decoder(
            stage in 0..3_usize,
            position in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let description = description(stage);
            let mut bytes = description.encode().to_vec();
            prop_assert_eq!(NodeDescription::decode(&bytes), Ok(description));
            let position = position.index(bytes.len());
            prop_assert!(NodeDescription::decode(&bytes[..position]).is_err());
            bytes[position] = byte;
            let _ = NodeDescription::decode(&bytes);
        }
    }
}

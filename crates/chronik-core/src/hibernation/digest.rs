//! Digests of what a node believes about the leader, term and ISR of all partitions.
//!
//! Leaders broadcast only changes. To find one that was lost, every node sends each other node the digest of the
//! partitions that it believes that node to lead. The receiver announces the slots that differ from its own again.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use chronik_fault::injected;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use siphasher::sip::SipHasher13;

use crate::ids::{GroupUid, NodeId};
use crate::shard::{SLOTS, slot_of};
use crate::wire::at_most;

/// The belief that a node leads a partition.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub group: GroupUid,
    pub leader: NodeId,
    pub epoch: i32,
    /// The nodes that are out of the ISR.
    pub lagging: &'a [NodeId],
}

/// For each slot, the XOR of the hashes of its claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest(Box<[u32; SLOTS]>);

/// One node's digests, by leader.
#[derive(Debug, Default)]
pub struct Digests {
    by_leader: BTreeMap<NodeId, Digest>,
}

/// The slots in which each other node's previous digest differed.
#[derive(Debug, Default)]
pub struct Comparison {
    differed: BTreeMap<NodeId, BTreeSet<usize>>,
}

impl Default for Digest {
    fn default() -> Self {
        Digest(Box::new([0; SLOTS]))
    }
}

// `serde` derives nothing for an array of this length, so it is encoded as a sequence.
impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_slice().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Digest, D::Error> {
        let hashes: Vec<u32> = at_most::<SLOTS, _, _>(deserializer)?;
        match hashes.try_into() {
            Ok(hashes) => Ok(Digest(hashes)),
            Err(_) => Err(D::Error::custom("a digest has one hash for each slot")),
        }
    }
}

impl Digests {
    /// Adds a claim, or removes one that was added. Nodes compare the hash, so it must never change.
    pub fn toggle(&mut self, claim: Claim<'_>) {
        let mut hasher = SipHasher13::new();
        hasher.write(&claim.group.0.to_le_bytes());
        if !injected!(DigestIgnoresTerm) {
            hasher.write(&claim.epoch.to_le_bytes());
        }
        for node in claim.lagging {
            hasher.write(&node.0.to_le_bytes());
        }
        let digest = self.by_leader.entry(claim.leader).or_default();
        digest.0[slot_of(claim.group)] ^= hasher.finish() as u32;
    }

    pub fn led_by(&self, leader: NodeId) -> Digest {
        self.by_leader.get(&leader).cloned().unwrap_or_default()
    }
}

impl Comparison {
    /// Returns the slots to announce again: those that differ for the second time in a row. A single difference is
    /// usually an update that is still on its way.
    pub fn compare(&mut self, from: NodeId, received: &Digest, own: &Digest) -> Vec<usize> {
        let before = self.differed.remove(&from).unwrap_or_default();
        let differing = (0..SLOTS).filter(|slot| received.0[*slot] != own.0[*slot]);
        let (again, first): (Vec<_>, Vec<_>) = differing.partition(|slot| before.contains(slot));
        self.differed.insert(from, first.into_iter().collect());
        again
    }
}

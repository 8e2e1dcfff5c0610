//! Charges the memory of each group to its owner, the tenant that created it.
//!
//! There are two pools. Members end with their sessions. The groups themselves and their offsets stay for days, so a
//! tenant that has too many of those can still restart the consumers of its existing groups. Nothing is evicted.

use super::coordinator::Config;
use super::group::ConsumerGroup;
use super::image::Image;
use super::records::GroupMetadata;
use crate::pool::{Ledger, PoolUsage, Tenant};

/// Estimates of the memory of a group, of a topic in it and of an offset, with their indexes but without their strings.
const GROUP_BYTES: usize = 2_048;
pub(super) const TOPIC_BYTES: usize = 768;
const OFFSET_BYTES: usize = 112;
/// How many maps have a group's id as their key.
const GROUP_ID_COPIES: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Accounts {
    members: Pool,
    offsets: Pool,
}

/// What one group has been charged, and to whom.
#[derive(Clone, Debug, Default)]
pub(super) struct Charge {
    owner: Tenant,
    members: PoolCharge,
    offsets: PoolCharge,
}

#[derive(Clone, Debug, Default)]
struct PoolCharge {
    bytes: usize,
    /// What did not fit into the owner's share.
    excess_bytes: usize,
}

#[derive(Debug, Default)]
struct Pool {
    ledger: Ledger,
    /// What each tenant holds beyond its share. It counts only against that tenant.
    excess: Ledger,
    capacity: usize,
}

impl Accounts {
    pub(super) fn new(config: &Config) -> Accounts {
        let mut accounts = Accounts::default();
        accounts.members.capacity = config.members_bytes_max;
        accounts.offsets.capacity = config.offsets_bytes_max;
        accounts
    }

    pub(super) fn room_for_members(&self, tenant: &Tenant) -> usize {
        self.members.room_for(tenant)
    }

    pub(super) fn room_for_offsets(&self, tenant: &Tenant) -> usize {
        self.offsets.room_for(tenant)
    }

    pub(super) fn members_usage(&self) -> PoolUsage {
        self.members.ledger.usage(self.members.capacity)
    }

    pub(super) fn offsets_usage(&self) -> PoolUsage {
        self.offsets.ledger.usage(self.offsets.capacity)
    }

    /// Brings the charge of a group up to date.
    pub(super) fn update(&mut self, group: &mut ConsumerGroup, image: &Image) {
        if group.charge.owner != group.owner {
            self.release(&group.charge);
            group.charge = Charge {
                owner: group.owner.clone(),
                ..Charge::default()
            };
        }

        // The image keeps the members of the last generation until the next one is stored.
        let members_bytes = group.memory_bytes().max(image.metadata_bytes(&group.id));
        let offsets_bytes =
            group_bytes(&group.id) + image.offsets_bytes(&group.id) + group.reserved_bytes;

        let charge = &mut group.charge;
        self.members
            .adjust(&charge.owner, &mut charge.members, members_bytes);
        self.offsets
            .adjust(&charge.owner, &mut charge.offsets, offsets_bytes);
    }

    pub(super) fn release(&mut self, charge: &Charge) {
        self.members.release(&charge.owner, &charge.members);
        self.offsets.release(&charge.owner, &charge.offsets);
    }
}

impl Pool {
    fn room_for(&self, tenant: &Tenant) -> usize {
        let room = self.ledger.room_for(tenant, self.capacity);
        room.saturating_sub(self.excess.held_by(tenant))
    }

    fn release(&mut self, owner: &Tenant, charge: &PoolCharge) {
        self.ledger.release(owner, charge.bytes);
        self.excess.release(owner, charge.excess_bytes);
    }

    /// A group can be larger than what was admitted, for example after the limit was lowered, or by the assignment that
    /// the coordinator computes. The charge then stops at the owner's share: the owner is refused, and others are not.
    fn adjust(&mut self, owner: &Tenant, charge: &mut PoolCharge, actual: usize) {
        if actual == charge.bytes && charge.excess_bytes == 0 {
            return;
        }

        let room = self.ledger.room_for(owner, self.capacity);
        self.release(owner, charge);

        charge.bytes = actual.min(charge.bytes + room);
        charge.excess_bytes = actual - charge.bytes;
        self.ledger.charge(owner, charge.bytes);
        self.excess.charge(owner, charge.excess_bytes);
    }
}

/// Returns the charge for a group without members and offsets.
pub(super) fn group_bytes(group: &str) -> usize {
    GROUP_BYTES + GROUP_ID_COPIES * group.len()
}

/// Returns the charge for one offset. It includes the names, because each offset's record repeats them.
pub(super) fn offset_bytes(group: &str, topic: &str, metadata: &str) -> usize {
    OFFSET_BYTES + group.len() + topic.len() + metadata.len()
}

/// An offset of an open transaction is indexed twice, by its key and by its producer.
pub(super) fn pending_offset_bytes(group: &str, topic: &str, metadata: &str) -> usize {
    2 * offset_bytes(group, topic, metadata)
}

/// Returns the size of the strings and byte arrays in a stored generation.
pub(super) fn metadata_bytes(metadata: &GroupMetadata) -> usize {
    let mut bytes = metadata.protocol_type.len();
    bytes += metadata.protocol_name.as_ref().map_or(0, String::len);
    for member in &metadata.members {
        bytes += member.member_id.len() + member.client_id.len();
        bytes += member.instance_id.as_ref().map_or(0, String::len);
        bytes += member.subscription.len() + member.assignment.len();
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_exceeds_a_share_is_paid_back_before_its_owner_gets_room_again() {
        let mut pool = Pool {
            capacity: 800,
            ..Pool::default()
        };
        let greedy = Tenant::named("greedy");
        let mut small = PoolCharge::default();
        let mut large = PoolCharge::default();
        pool.adjust(&greedy, &mut small, 100);
        pool.adjust(&greedy, &mut large, 5_000);

        pool.release(&greedy, &small);
        assert_eq!(pool.room_for(&greedy), 0);
        assert!(pool.room_for(&Tenant::named("modest")) > 0);

        pool.release(&greedy, &large);
        assert_eq!(pool.room_for(&greedy), 700);
    }
}

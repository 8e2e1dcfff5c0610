//! All groups in memory, and the order of their deadlines.

use std::collections::{BTreeMap, BTreeSet};

use super::accounts::{Accounts, group_bytes};
use super::append::Purpose;
use super::coordinator::{Action, Config, Context};
use super::error::GroupError;
use super::group::{ConsumerGroup, Phase};
use super::image::Image;
use super::message::Reply;
use super::modern::migrate;
use super::records::Record;
use crate::pool::Tenant;

#[derive(Debug, Default)]
pub(super) struct Groups {
    by_id: BTreeMap<String, ConsumerGroup>,
    /// Each group's next deadline, soonest first.
    due: BTreeSet<(u64, String)>,
    accounts: Accounts,
    /// The groups whose next assignment waits for memory.
    stalled: BTreeSet<String>,
}

impl Groups {
    pub(super) fn load(config: &Config, image: &Image, now_ms: u64) -> Groups {
        let mut groups = Groups {
            accounts: Accounts::new(config),
            ..Groups::default()
        };
        for (id, logged) in image.groups() {
            let mut group = ConsumerGroup::from_log(id.to_owned(), logged, now_ms);
            if let Some(owner) = image.owners.get(id) {
                group.owner = owner.clone();
                group.is_owner_stored = true;
            }

            groups.accounts.update(&mut group, image);
            groups.by_id.insert(id.to_owned(), group);
            groups.schedule(id);
        }
        groups
    }

    pub(super) fn get(&self, id: &str) -> Option<&ConsumerGroup> {
        self.by_id.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut ConsumerGroup> {
        self.by_id.get_mut(id)
    }

    /// Returns a group, after creating it for this tenant if necessary. The caller must then call [`Self::advance`].
    pub(super) fn get_or_new(
        &mut self,
        id: &str,
        tenant: &Tenant,
        now_ms: u64,
    ) -> Result<&mut ConsumerGroup, GroupError> {
        if !self.by_id.contains_key(id) && group_bytes(id) > self.accounts.room_for_offsets(tenant)
        {
            return Err(GroupError::NoRoomForOffsets);
        }
        Ok(self.get_or_new_unlimited(id, tenant, now_ms))
    }

    /// Like [`Self::get_or_new`], but also for a tenant that has used up its share.
    pub(super) fn get_or_new_unlimited(
        &mut self,
        id: &str,
        tenant: &Tenant,
        now_ms: u64,
    ) -> &mut ConsumerGroup {
        let group = self
            .by_id
            .entry(id.to_owned())
            .or_insert_with(|| ConsumerGroup::new(id.to_owned(), now_ms));
        if !group.owner.is_known() {
            group.owner = tenant.clone();
        }
        group
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ConsumerGroup> {
        self.by_id.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ConsumerGroup> {
        self.by_id.values_mut()
    }

    pub(super) fn stalled_ids(&self) -> impl Iterator<Item = &str> {
        self.stalled.iter().map(String::as_str)
    }

    pub(super) fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns by how many bytes a request of this tenant may enlarge the members of a group.
    pub(super) fn room_for_members(&self, id: &str, tenant: &Tenant) -> usize {
        self.accounts
            .room_for_members(self.owner_of(id).unwrap_or(tenant))
    }

    /// Like [`Self::room_for_members`], for a request that cannot create the group.
    pub(super) fn room_of_owner(&self, id: &str) -> usize {
        self.get(id)
            .map_or(0, |group| self.accounts.room_for_members(&group.owner))
    }

    /// Returns by how many bytes a request of this tenant may enlarge the offsets of a group.
    pub(super) fn room_for_offsets(&self, id: &str, tenant: &Tenant) -> usize {
        match self.owner_of(id) {
            Some(owner) => self.accounts.room_for_offsets(owner),
            None => self
                .accounts
                .room_for_offsets(tenant)
                .saturating_sub(group_bytes(id)),
        }
    }

    /// Removes the owners of groups that no longer exist. A failover or a failed append can leave them behind.
    pub(super) fn remove_stale_owners(&self, context: &mut Context<'_>) {
        let image = context.image;
        for id in image.owners.keys() {
            if !self.by_id.contains_key(id) {
                store_owner(context, id, None);
            }
        }
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.due.first().map(|(due_ms, _)| *due_ms)
    }

    pub(super) fn due(&self, now_ms: u64) -> Vec<String> {
        self.due
            .iter()
            .take_while(|(due_ms, _)| *due_ms <= now_ms)
            .map(|(_, id)| id.clone())
            .collect()
    }

    /// Runs after every event that touched a group: applies expired timeouts, completes finished rebalance rounds, and
    /// drops a group that has no state left.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, id: &str) {
        let Some(group) = self.by_id.get_mut(id) else {
            return;
        };

        migrate::advance(group, context);
        group.advance(context);
        self.accounts.update(group, context.image);

        if matches!(&group.phase, Phase::Modern(modern) if modern.is_stalled()) {
            self.stalled.insert(id.to_owned());
        } else {
            self.stalled.remove(id);
        }

        if group.is_blank() && context.image.group(id).is_none() {
            if let Some(due_ms) = group.due_ms {
                self.due.remove(&(due_ms, id.to_owned()));
            }
            if group.is_owner_stored {
                store_owner(context, id, None);
            }
            self.accounts.release(&group.charge);
            self.by_id.remove(id);
            return;
        }

        // The owner follows the group's first record, usually in the same batch.
        let is_durable = group.appends_in_flight > 0 || context.image.group(id).is_some();
        if is_durable && group.owner.is_known() && !group.is_owner_stored {
            group.is_owner_stored = true;
            store_owner(context, id, Some(group.owner.clone()));
        }

        self.schedule(id);
    }

    pub(super) fn reject_all(mut self, error: GroupError, out: &mut Vec<Action>) {
        for group in self.by_id.values_mut() {
            if let Phase::Modern(modern) = &mut group.phase {
                let replies = modern.reject_all(error).into_iter();
                out.extend(replies.map(|(ticket, reply)| Action::Reply { ticket, reply }));
            }
        }
        for member in self.by_id.values().flat_map(|group| group.members.values()) {
            let join = member
                .parked_join
                .map(|ticket| (ticket, Reply::Join(Err(error.into()))));
            let sync = member
                .parked_sync
                .map(|ticket| (ticket, Reply::Sync(Err(error))));
            out.extend(
                join.into_iter()
                    .chain(sync)
                    .map(|(ticket, reply)| Action::Reply { ticket, reply }),
            );
        }
    }

    pub(super) fn owner_of(&self, id: &str) -> Option<&Tenant> {
        let owner = &self.by_id.get(id)?.owner;
        if owner.is_known() { Some(owner) } else { None }
    }

    fn schedule(&mut self, id: &str) {
        let Some(group) = self.by_id.get_mut(id) else {
            return;
        };
        let due_ms = group.next_deadline_ms();
        if due_ms == group.due_ms {
            return;
        }

        if let Some(before_ms) = std::mem::replace(&mut group.due_ms, due_ms) {
            self.due.remove(&(before_ms, id.to_owned()));
        }
        if let Some(due_ms) = due_ms {
            self.due.insert((due_ms, id.to_owned()));
        }
    }
}

fn store_owner(context: &mut Context<'_>, id: &str, owner: Option<Tenant>) {
    let record = Record::Owner {
        group: id.to_owned(),
        value: owner,
    };
    let purpose = Purpose::Owner {
        group: id.to_owned(),
    };
    context.append(vec![record], purpose);
}

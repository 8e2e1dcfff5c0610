//! The users that the producers of one partition belong to.
//!
//! A batch does not say which user sent it. So the log has a *current owner*, which the leader changes with a control
//! entry before the first batch of another user's producer. Each name is stored once, and producers refer to it by number.

use crate::partition::control::{read_tenant, read_tenants};
use crate::pool::Tenant;
use crate::wire::{Reader, WireError, Writer};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Owners {
    /// The first name has the number 1. A name without producers stays until another name takes its place.
    names: Vec<Tenant>,
    current: OwnerNumber,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OwnerNumber(pub(super) u16);

/// How to roll back a change of the current owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnerChange {
    previous: OwnerNumber,
    name: NameChange,
}

/// What happened to the name under the new owner's number.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NameChange {
    Kept,
    Added,
    Replaced(Tenant),
}

impl OwnerNumber {
    /// For the producers of anonymous clients, those from feature level 1, and those that are known from a marker alone.
    pub(super) const NONE: OwnerNumber = OwnerNumber(0);

    fn position(self) -> Option<usize> {
        usize::from(self.0).checked_sub(1)
    }
}

impl Owners {
    /// Whether the log has never named an owner.
    pub(super) fn is_unused(&self) -> bool {
        self.names.is_empty()
    }

    pub(super) fn current(&self) -> OwnerNumber {
        self.current
    }

    pub(super) fn name_of(&self, number: OwnerNumber) -> Option<&Tenant> {
        self.names.get(number.position()?)
    }

    /// Lists the named owners in the order of their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (OwnerNumber, &Tenant)> {
        (1..=u16::MAX).map(OwnerNumber).zip(&self.names)
    }

    /// Makes a tenant the current owner. The default tenant stands for no owner.
    pub(super) fn select(
        &mut self,
        owner: &Tenant,
        has_producers: impl Fn(OwnerNumber) -> bool,
    ) -> OwnerChange {
        let previous = self.current;
        let (number, name) = self.assign_number(owner, has_producers);
        self.current = number;
        OwnerChange { previous, name }
    }

    pub(super) fn undo(&mut self, change: OwnerChange) {
        match change.name {
            NameChange::Kept => {}
            NameChange::Added => _ = self.names.pop(),
            NameChange::Replaced(name) => {
                if let Some(position) = self.current.position()
                    && let Some(replaced) = self.names.get_mut(position)
                {
                    *replaced = name;
                }
            }
        }
        self.current = change.previous;
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.count(self.names.len());
        for name in &self.names {
            out.text(name.as_str());
        }
        out.u16(self.current.0);
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<Owners, WireError> {
        Ok(Owners {
            names: read_tenants(input)?,
            current: OwnerNumber(input.u16()?),
        })
    }

    fn assign_number(
        &mut self,
        owner: &Tenant,
        has_producers: impl Fn(OwnerNumber) -> bool,
    ) -> (OwnerNumber, NameChange) {
        if !owner.is_known() {
            return (OwnerNumber::NONE, NameChange::Kept);
        }

        let known = self.iter().find(|(_, name)| *name == owner);
        if let Some((number, _)) = known {
            return (number, NameChange::Kept);
        }

        let unused = self.iter().position(|(number, _)| !has_producers(number));
        let position = unused.unwrap_or(self.names.len());
        // A partition has far fewer producers than there are numbers, unless its state comes from a faulty peer.
        let Ok(number) = u16::try_from(position + 1) else {
            return (OwnerNumber::NONE, NameChange::Kept);
        };

        let change = if unused.is_some() {
            NameChange::Replaced(std::mem::replace(&mut self.names[position], owner.clone()))
        } else {
            self.names.push(owner.clone());
            NameChange::Added
        };
        (OwnerNumber(number), change)
    }
}

impl OwnerChange {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.u16(self.previous.0);
        match &self.name {
            NameChange::Kept => out.u8(0),
            NameChange::Added => out.u8(1),
            NameChange::Replaced(name) => out.u8(2).text(name.as_str()),
        };
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<OwnerChange, WireError> {
        let previous = OwnerNumber(input.u16()?);
        let name = match input.u8()? {
            0 => NameChange::Kept,
            1 => NameChange::Added,
            2 => NameChange::Replaced(read_tenant(input)?),
            other => return Err(input.unknown("change of a producer owner", other.into())),
        };
        Ok(OwnerChange { previous, name })
    }
}

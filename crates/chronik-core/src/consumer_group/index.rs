//! Collections with which a request finds what it needs to know about a group, without visiting the other members.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use super::message::Protocol;
use super::work::{self, Work};

/// A map by member id. Its iterators count the members that they visit, so that a test notices a new loop over them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ByMember<T>(BTreeMap<String, T>);

/// How many members have each value.
#[derive(Clone, Debug)]
pub(super) struct Counts<T>(BTreeMap<T, usize>);

/// Which assignment protocols the classic members of a group support.
#[derive(Clone, Debug, Default)]
pub(super) struct ProtocolSupport {
    members: usize,
    names: Counts<String>,
}

/// A deadline for each member id, also ordered by time.
#[derive(Clone, Debug, Default)]
pub(super) struct Deadlines {
    by_id: BTreeMap<String, u64>,
    by_time: BTreeSet<(u64, String)>,
    id_bytes: usize,
}

impl<T> ByMember<T> {
    pub fn iter(&self) -> impl Iterator<Item = (&String, &T)> {
        self.0.iter().inspect(|_| work::count(Work::MemberVisit))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&String, &mut T)> {
        self.0
            .iter_mut()
            .inspect(|_| work::count(Work::MemberVisit))
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.iter().map(|(member_id, _)| member_id)
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, value)| value)
    }
}

impl<T> Default for ByMember<T> {
    fn default() -> Self {
        ByMember(BTreeMap::new())
    }
}

impl<T> Deref for ByMember<T> {
    type Target = BTreeMap<String, T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for ByMember<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<T> Default for Counts<T> {
    fn default() -> Self {
        Counts(BTreeMap::new())
    }
}

impl<T: Ord> Counts<T> {
    pub(super) fn add(&mut self, value: T) {
        *self.0.entry(value).or_default() += 1;
    }

    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, value: &Q)
    where
        T: Borrow<Q>,
    {
        let count = self.0.get_mut(value).expect("the value was added before");
        *count -= 1;
        if *count == 0 {
            self.0.remove(value);
        }
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, value: &Q) -> usize
    where
        T: Borrow<Q>,
    {
        self.0.get(value).copied().unwrap_or(0)
    }

    pub(super) fn largest(&self) -> Option<&T> {
        self.0.keys().next_back()
    }
}

impl ProtocolSupport {
    pub(super) fn add_member(&mut self, protocols: &[Protocol]) {
        self.members += 1;
        for name in distinct_names(protocols) {
            self.names.add(name.to_owned());
        }
    }

    pub(super) fn remove_member(&mut self, protocols: &[Protocol]) {
        self.members -= 1;
        for name in distinct_names(protocols) {
            self.names.remove(name);
        }
    }

    pub(super) fn member_count(&self) -> usize {
        self.members
    }

    pub(super) fn all_support(&self, name: &str) -> bool {
        self.names.get(name) == self.members
    }
}

impl Deadlines {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn contains_key(&self, member_id: &str) -> bool {
        self.by_id.contains_key(member_id)
    }

    /// Sets a member's deadline, or replaces it.
    pub(super) fn insert(&mut self, member_id: String, at_ms: u64) {
        self.remove(&member_id);
        self.id_bytes += member_id.len();
        self.by_time.insert((at_ms, member_id.clone()));
        self.by_id.insert(member_id, at_ms);
    }

    pub(super) fn remove(&mut self, member_id: &str) -> Option<u64> {
        let (member_id, at_ms) = self.by_id.remove_entry(member_id)?;
        self.id_bytes -= member_id.len();
        self.by_time.remove(&(at_ms, member_id));
        Some(at_ms)
    }

    pub(super) fn earliest_ms(&self) -> Option<u64> {
        self.by_time.first().map(|(at_ms, _)| *at_ms)
    }

    /// Returns the member with the earliest deadline, if that has passed.
    pub(super) fn first_due(&self, now_ms: u64) -> Option<String> {
        let (at_ms, member_id) = self.by_time.first()?;
        if *at_ms > now_ms {
            return None;
        }

        work::count(Work::MemberVisit);
        Some(member_id.clone())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        2 * (self.id_bytes + self.len() * size_of::<(String, u64)>())
    }
}

fn distinct_names(protocols: &[Protocol]) -> BTreeSet<&str> {
    protocols
        .iter()
        .map(|protocol| protocol.name.as_str())
        .collect()
}

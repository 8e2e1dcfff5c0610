//! Decides which requests get memory from a budget that all users share, and which requests wait.
//!
//! - A user may hold its fair share: seven eighths of what the other users leave. A lone user therefore has most of the
//!   budget, and users that compete end up with equal parts.
//! - Large requests may hold seven eighths of their user's share. The rest stays free for its ordinary requests. The
//!   large requests of all users together leave a sixteenth of the budget.
//! - Writes and large requests leave a sixteenth of their user's share. Its other requests have a queue of their own, and
//!   may always use that sixteenth, so they do not wait behind the writes for a slow disk.
//! - A request may take its memory in steps, as its bytes arrive. It gets a step only if all that it still lacks would
//!   fit too. So one of the unfinished requests can always be completed, and they cannot deadlock. This is Dijkstra's
//!   banker's algorithm.
//! - Smaller requests do not starve a waiting one. A user starts no request while it holds more than a waiting user
//!   would hold after its wait. While a user's own large request waits, those of a smaller [`Class`] pass it, but keep
//!   to an eighth of the share.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::pool::fair_share;

/// A request up to this size is ordinary. No client's default settings make larger ones.
pub const ORDINARY_BYTES: usize = 2 << 20;
/// A longer request may have to wait until much of the budget is free, so shorter ones do not queue behind it.
const LARGE_BYTES: usize = 16 << 20;
/// One part in this many of a share is kept for [`Class::Ordinary`], and of the budget for both ordinary classes.
const HEADROOM_DIVISOR: usize = 16;
const CLASSES: usize = 4;

/// Identifies a user within one budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UserId(pub u64);

/// Asks to raise the memory of one request from `held_bytes` to `target_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// What the request holds once it is complete.
    pub request_bytes: usize,
    pub held_bytes: usize,
    pub target_bytes: usize,
    /// Whether the request keeps its memory until a disk has written its bytes.
    pub is_write: bool,
}

/// Each user has one queue for each class of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Up to [`ORDINARY_BYTES`], and not a write.
    Ordinary = 0,
    OrdinaryWrite = 1,
    Large = 2,
    /// A large request above 16 MiB.
    Huge = 3,
}

/// Identifies a waiting claim.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    user: UserId,
    class: Class,
    place: Place,
}

/// The state of one budget. `W` is what the caller needs to wake a waiting request.
///
/// After every change, the caller calls [`Scheduler::grant_next`] until that returns `None`.
#[derive(Debug)]
pub struct Scheduler<W> {
    capacity: usize,
    held_bytes: usize,
    /// The part of `held_bytes` that large and huge requests hold.
    large_bytes: usize,
    /// A user that neither holds nor awaits memory has no account.
    accounts: BTreeMap<UserId, Account<W>>,
    waiting_users: BTreeSet<UserId>,
    next_number: u64,
}

#[derive(Debug)]
struct Account<W> {
    /// By [`Class`].
    held_bytes: [usize; CLASSES],
    /// By [`Class`]. Only the first claim of a queue can be granted.
    queues: [BTreeMap<Place, Waiting<W>>; CLASSES],
}

#[derive(Debug)]
struct Waiting<W> {
    claim: Claim,
    waker: W,
}

/// The order of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// Requests that already hold memory come first. If the one that lacks the least does not fit, none does.
    Begun { missing_bytes: usize, number: u64 },
    /// New requests keep their order of arrival.
    New { number: u64 },
}

impl Claim {
    /// Asks for all memory of a request in one step.
    pub fn whole(bytes: usize) -> Claim {
        Claim {
            request_bytes: bytes,
            held_bytes: 0,
            target_bytes: bytes,
            is_write: false,
        }
    }

    pub fn class(&self) -> Class {
        if self.request_bytes > LARGE_BYTES {
            Class::Huge
        } else if self.request_bytes > ORDINARY_BYTES {
            Class::Large
        } else if self.is_write {
            Class::OrdinaryWrite
        } else {
            Class::Ordinary
        }
    }

    pub fn added_bytes(&self) -> usize {
        self.target_bytes - self.held_bytes
    }

    fn missing_bytes(&self) -> usize {
        self.request_bytes - self.held_bytes
    }

    fn is_new(&self) -> bool {
        self.held_bytes == 0
    }
}

impl Class {
    fn is_large(self) -> bool {
        matches!(self, Class::Large | Class::Huge)
    }
}

impl Place {
    fn number(self) -> u64 {
        match self {
            Place::Begun { number, .. } | Place::New { number } => number,
        }
    }
}

impl<W> Scheduler<W> {
    pub fn new(capacity: usize) -> Self {
        Scheduler {
            capacity,
            held_bytes: 0,
            large_bytes: 0,
            accounts: BTreeMap::new(),
            waiting_users: BTreeSet::new(),
            next_number: 0,
        }
    }

    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// What the large requests of a lone user may hold. A larger request would wait for ever.
    pub fn largest_bytes(&self) -> usize {
        part_for_large(fair_share(self.capacity, 0))
    }

    /// Grants a claim if it need not wait.
    pub fn try_grant(&mut self, user: UserId, claim: Claim) -> bool {
        let empty = Account::new();
        let account = self.accounts.get(&user).unwrap_or(&empty);
        let is_in_turn = !claim.is_new() || !account.is_waiting(claim.class());
        if !is_in_turn || !self.may_grant(account, claim, self.lowest_demand_bytes()) {
            return false;
        }

        self.charge(user, claim);
        true
    }

    pub fn enqueue(&mut self, user: UserId, claim: Claim, waker: W) -> Ticket {
        let number = self.next_number;
        self.next_number += 1;
        let place = if claim.is_new() {
            Place::New { number }
        } else {
            Place::Begun {
                missing_bytes: claim.missing_bytes(),
                number,
            }
        };

        let class = claim.class();
        let account = self.accounts.entry(user).or_insert_with(Account::new);
        account.queues[class as usize].insert(place, Waiting { claim, waker });
        self.waiting_users.insert(user);
        Ticket { user, class, place }
    }

    /// Takes a claim out of its queue. Returns false if it has been granted meanwhile.
    pub fn cancel(&mut self, ticket: Ticket) -> bool {
        self.dequeue(ticket).is_some()
    }

    /// Gives back some or all of what a request holds.
    pub fn release(&mut self, user: UserId, class: Class, bytes: usize) {
        let account = self.accounts.get_mut(&user);
        let account = account.expect("only what was granted is released");
        account.held_bytes[class as usize] -= bytes;
        self.held_bytes -= bytes;
        if class.is_large() {
            self.large_bytes -= bytes;
        }
        self.forget_if_idle(user);
    }

    /// Grants one waiting claim, if any fits. The user that holds the least goes first.
    pub fn grant_next(&mut self) -> Option<W> {
        let lowest_demand_bytes = self.lowest_demand_bytes();
        let ticket = self
            .first_claims()
            .filter(|(ticket, claim)| {
                self.may_grant(&self.accounts[&ticket.user], *claim, lowest_demand_bytes)
            })
            .map(|(ticket, _)| ticket)
            .min_by_key(|ticket| (self.held_by(ticket.user), ticket.place.number()))?;

        let waiting = self.dequeue(ticket)?;
        self.charge(ticket.user, waiting.claim);
        Some(waiting.waker)
    }

    /// Whether a request waits for the memory that this user holds. Another user that itself holds most of the memory
    /// in use does not count: it waits for its own requests.
    pub fn is_awaited(&self, user: UserId) -> bool {
        self.waiting_users
            .iter()
            .any(|waiting| *waiting == user || 2 * self.held_by(*waiting) <= self.held_bytes)
    }

    fn may_grant(&self, account: &Account<W>, claim: Claim, lowest_demand_bytes: usize) -> bool {
        let held_bytes = account.total_bytes();
        let share = fair_share(self.capacity, self.held_bytes - held_bytes);
        if self.fits_headroom(account, claim, share) {
            return true;
        }
        if !self.fits_share(account, claim, share) {
            return false;
        }

        // A request that has begun frees its memory only by completing, so nothing else may hold it back.
        if !claim.is_new() {
            return true;
        }
        !account.starves_larger_request(claim.class(), share) && held_bytes <= lowest_demand_bytes
    }

    /// Whether an ordinary request may go on whatever the writes of its user hold. They can exceed a share that has shrunk
    /// since they were granted, so the headroom is also limited to half of what is free.
    fn fits_headroom(&self, account: &Account<W>, claim: Claim, share: usize) -> bool {
        let ordinary_bytes = account.bytes_of(Class::Ordinary);
        let free_bytes = self.capacity - (self.held_bytes - ordinary_bytes);
        let headroom_bytes = (share / HEADROOM_DIVISOR).min(free_bytes / 2);
        claim.class() == Class::Ordinary && ordinary_bytes + claim.missing_bytes() <= headroom_bytes
    }

    fn fits_share(&self, account: &Account<W>, claim: Claim, share: usize) -> bool {
        let missing_bytes = claim.missing_bytes();
        let total_bytes = account.total_bytes() + missing_bytes;
        match claim.class() {
            Class::Ordinary => total_bytes <= share,
            Class::OrdinaryWrite => total_bytes <= without_headroom(share),
            Class::Large | Class::Huge => {
                total_bytes <= without_headroom(share)
                    && account.large_bytes() + missing_bytes <= part_for_large(share)
                    && self.large_bytes + missing_bytes <= without_headroom(self.capacity)
            }
        }
    }

    /// The least that a waiting user would hold once its request is complete.
    fn lowest_demand_bytes(&self) -> usize {
        self.first_claims()
            .map(|(ticket, claim)| self.held_by(ticket.user) + claim.missing_bytes())
            .min()
            .unwrap_or(usize::MAX)
    }

    /// The first claim of each queue.
    fn first_claims(&self) -> impl Iterator<Item = (Ticket, Claim)> {
        self.waiting_users.iter().flat_map(move |&user| {
            let queues = self.accounts[&user].queues.iter();
            queues.filter_map(move |queue| {
                let (&place, waiting) = queue.first_key_value()?;
                let class = waiting.claim.class();
                Some((Ticket { user, class, place }, waiting.claim))
            })
        })
    }

    fn held_by(&self, user: UserId) -> usize {
        self.accounts.get(&user).map_or(0, Account::total_bytes)
    }

    fn charge(&mut self, user: UserId, claim: Claim) {
        let account = self.accounts.entry(user).or_insert_with(Account::new);
        account.held_bytes[claim.class() as usize] += claim.added_bytes();
        self.held_bytes += claim.added_bytes();
        if claim.class().is_large() {
            self.large_bytes += claim.added_bytes();
        }
    }

    fn dequeue(&mut self, ticket: Ticket) -> Option<Waiting<W>> {
        let account = self.accounts.get_mut(&ticket.user)?;
        let waiting = account.queues[ticket.class as usize].remove(&ticket.place)?;
        if account.queues.iter().all(BTreeMap::is_empty) {
            self.waiting_users.remove(&ticket.user);
        }

        self.forget_if_idle(ticket.user);
        Some(waiting)
    }

    fn forget_if_idle(&mut self, user: UserId) {
        if self.held_by(user) == 0 && !self.waiting_users.contains(&user) {
            self.accounts.remove(&user);
        }
    }
}

impl<W> Account<W> {
    fn new() -> Self {
        Account {
            held_bytes: [0; CLASSES],
            queues: std::array::from_fn(|_| BTreeMap::new()),
        }
    }

    fn total_bytes(&self) -> usize {
        self.held_bytes.iter().sum()
    }

    fn bytes_of(&self, class: Class) -> usize {
        self.held_bytes[class as usize]
    }

    fn large_bytes(&self) -> usize {
        self.bytes_of(Class::Large) + self.bytes_of(Class::Huge)
    }

    fn is_waiting(&self, class: Class) -> bool {
        !self.queues[class as usize].is_empty()
    }

    /// Whether a new request would take memory that a larger request of this user waits for.
    fn starves_larger_request(&self, class: Class, share: usize) -> bool {
        let allowed_bytes = share - part_for_large(share);
        let ordinary_bytes = self.total_bytes() - self.large_bytes();
        match class {
            Class::Ordinary | Class::OrdinaryWrite => {
                (self.is_waiting(Class::Large) || self.is_waiting(Class::Huge))
                    && ordinary_bytes > allowed_bytes
            }
            Class::Large => {
                self.is_waiting(Class::Huge)
                    && ordinary_bytes + self.bytes_of(Class::Large) > allowed_bytes
            }
            Class::Huge => false,
        }
    }
}

/// How much of a user's share its large requests may hold.
fn part_for_large(share: usize) -> usize {
    fair_share(share, 0)
}

fn without_headroom(bytes: usize) -> usize {
    bytes - bytes / HEADROOM_DIVISOR
}

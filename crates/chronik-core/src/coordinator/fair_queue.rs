//! The order in which a coordinator serves requests: each tenant gets an equal share of its time.
//!
//! Some requests are slow by nature, such as the description of a large group. In one queue, a tenant with many
//! connections could put minutes of them in front of another tenant's commit. This is start-time fair queueing: the next
//! request is that of the tenant who has used the least time. The requests of one tenant keep their order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub struct FairQueue<Tenant, Request> {
    queues: BTreeMap<Tenant, VecDeque<Request>>,
    /// The tenants by the time that they have used. One without requests stays until the others have caught up with it,
    /// so that it cannot clear its account with a short pause.
    turns: BTreeSet<(Duration, Tenant)>,
    /// The time used by the tenant that was served last, before that request. A new tenant starts from here.
    level: Duration,
    len: usize,
    capacity: usize,
}

impl<Tenant: Clone + Ord, Request> FairQueue<Tenant, Request> {
    pub fn new(capacity: usize) -> Self {
        FairQueue {
            queues: BTreeMap::new(),
            turns: BTreeSet::new(),
            level: Duration::ZERO,
            len: 0,
            capacity,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a request. If that is one too many, returns the newest request of the tenant who has the most.
    pub fn push(&mut self, tenant: Tenant, request: Request) -> Option<Request> {
        if !self.queues.contains_key(&tenant) {
            self.turns.insert((self.level, tenant.clone()));
        }
        self.queues.entry(tenant).or_default().push_back(request);

        if self.len < self.capacity {
            self.len += 1;
            return None;
        }
        let longest = self.queues.values_mut().max_by_key(|queue| queue.len())?;
        longest.pop_back()
    }

    /// Returns the next request. The caller serves it, and then calls [`Self::charge`].
    pub fn pop(&mut self) -> Option<(Tenant, Request)> {
        loop {
            let (used, tenant) = self.turns.pop_first()?;
            self.level = used;

            if let Some(request) = self.queues.get_mut(&tenant).and_then(VecDeque::pop_front) {
                self.len -= 1;
                return Some((tenant, request));
            }
            self.queues.remove(&tenant);
        }
    }

    /// Records how long the last request took, which decides its tenant's next turn.
    pub fn charge(&mut self, tenant: Tenant, took: Duration) {
        self.turns.insert((self.level + took, tenant));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_request_is_followed_by_as_much_time_for_the_others() {
        let mut queue = FairQueue::new(100);
        queue.push('a', Duration::from_millis(4));
        for _ in 0..8 {
            queue.push('b', Duration::from_millis(1));
        }

        let mut served = String::new();
        for _ in 0..10 {
            let (tenant, took) = queue.pop().unwrap();
            queue.charge(tenant, took);
            served.push(tenant);
            if tenant == 'a' {
                queue.push(tenant, took);
            }
        }
        assert_eq!(served, "abbbbabbbb");
    }

    #[test]
    fn a_full_queue_rejects_the_tenant_with_the_most_requests() {
        let mut queue = FairQueue::new(3);
        let rejected = [('a', 1), ('a', 2), ('a', 3), ('b', 4), ('a', 5)]
            .map(|(tenant, request)| queue.push(tenant, request));
        assert_eq!(rejected, [None, None, None, Some(3), Some(5)]);

        let mut served = Vec::new();
        while let Some((tenant, request)) = queue.pop() {
            queue.charge(tenant, Duration::from_millis(1));
            served.push(request);
        }
        assert_eq!(served, [1, 4, 2]);
        assert!(queue.is_empty() && queue.queues.is_empty());
    }
}

//! Rate limiters: whether the caller may go on now, and if not, when. Time is passed in as milliseconds.

use std::collections::BTreeMap;

use crate::ids::GroupUid;

/// A token bucket. A sender may overdraw it while any credit is left, and the next sender then waits longer: messages
/// of any size pass, and the long-term throughput does not exceed the rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttle {
    bytes_per_second: Option<u64>,
    as_of_ms: u64,
    /// Thousandths of a byte, so that nothing is lost by rounding.
    credit: i64,
    /// Maximum burst after an idle period, in milliseconds' worth of the rate.
    burst_ms: i64,
}

/// A token bucket for each key, such as a client or an address, in bounded memory.
///
/// Only a full bucket is dropped, so no flood of new keys makes it forget usage. While there is no room, the new keys
/// with the same rate share one bucket.
#[derive(Debug)]
pub struct Buckets<K> {
    capacity: usize,
    burst_ms: u32,
    by_key: BTreeMap<K, Throttle>,
    /// By rate. Rates come from the configuration, so there are few.
    shared: BTreeMap<u64, Throttle>,
    next_sweep_ms: u64,
}

/// Limits how fast the followers of a node's Raft groups reduce their lag.
///
/// As many entries as a group appends during its catch-up pass for free. Otherwise a follower would never catch up with
/// producers that write faster than the limit.
#[derive(Debug)]
pub struct CatchUpLimit {
    bytes_per_second: u64,
    throttle: Throttle,
    groups: BTreeMap<GroupUid, Allowance>,
    next_sweep_ms: u64,
}

/// The state of a group as of its last read.
#[derive(Clone, Copy, Debug)]
struct Allowance {
    read_at_ms: u64,
    last_index: u64,
    free_entries: u64,
}

/// A catch-up is over after this long without a read.
const CATCH_UP_EXPIRY_MS: u64 = 30_000;

/// The lowest throttle of reassignments, in bytes per second; below it, a single message would take minutes.
pub const MIN_REASSIGNMENT_RATE: u64 = 1024;

/// [`Buckets`] counts in thousandths, because a rate may be a fraction.
const SCALE: f64 = 1000.0;
/// Limits the time that a flood of new keys makes [`Buckets`] spend on looking for room.
const SWEEP_INTERVAL_MS: u64 = 100;

impl Default for Throttle {
    fn default() -> Self {
        Throttle {
            bytes_per_second: None,
            as_of_ms: 0,
            credit: 0,
            burst_ms: 100,
        }
    }
}

impl Throttle {
    pub fn bytes_per_second(&self) -> Option<u64> {
        self.bytes_per_second
    }

    /// Changes the rate from now on; `None` means unlimited. Overdrawn credit is paid back at the new rate.
    pub fn limit(&mut self, now_ms: u64, bytes_per_second: Option<u64>) {
        if self.bytes_per_second == bytes_per_second {
            return;
        }
        self.fill(now_ms);
        if self.bytes_per_second.is_none() {
            self.credit = 0;
        }
        self.bytes_per_second = bytes_per_second;
    }

    /// Whether the next message may be sent.
    pub fn is_open(&mut self, now_ms: u64) -> bool {
        self.fill(now_ms);
        self.bytes_per_second.is_none() || self.credit > 0
    }

    /// Records that this many bytes were sent.
    pub fn spend(&mut self, bytes: u64) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.credit = self.credit.saturating_sub(bytes.saturating_mul(1000));
    }

    /// Returns the time until sending is allowed again; `None` if the throttle never opens by itself.
    pub fn opens_in_ms(&self) -> Option<u64> {
        let missing = self.credit.saturating_neg();
        match self.bytes_per_second {
            None => Some(0),
            Some(0) => None,
            Some(_) if missing < 0 => Some(0),
            Some(rate) => Some(missing.unsigned_abs() / rate + 1),
        }
    }

    /// Returns a bucket that starts with its whole burst.
    fn full(now_ms: u64, per_second: u64, burst_ms: u32) -> Throttle {
        Throttle {
            bytes_per_second: Some(per_second),
            as_of_ms: now_ms,
            // The next fill cuts it to the burst.
            credit: i64::MAX,
            burst_ms: burst_ms.into(),
        }
    }

    fn is_full(&mut self, now_ms: u64) -> bool {
        self.fill(now_ms);
        self.credit >= self.max_credit()
    }

    /// Spends at a positive rate, and returns the time until the overdrawn credit is paid back.
    fn charge(&mut self, now_ms: u64, per_second: u64, amount: u64) -> u64 {
        self.limit(now_ms, Some(per_second));
        self.fill(now_ms);
        self.spend(amount);
        self.credit.min(0).unsigned_abs().div_ceil(per_second)
    }

    fn max_credit(&self) -> i64 {
        let rate = i64::try_from(self.bytes_per_second.unwrap_or(0)).unwrap_or(i64::MAX);
        rate.saturating_mul(self.burst_ms)
    }

    fn fill(&mut self, now_ms: u64) {
        let elapsed = now_ms.saturating_sub(self.as_of_ms);
        self.as_of_ms = self.as_of_ms.max(now_ms);
        let Some(rate) = self.bytes_per_second else {
            return;
        };

        let rate = i64::try_from(rate).unwrap_or(i64::MAX);
        let elapsed = i64::try_from(elapsed).unwrap_or(i64::MAX);
        self.credit = self
            .credit
            .saturating_add(rate.saturating_mul(elapsed))
            .min(self.max_credit());
    }
}

impl<K: Ord + Clone> Buckets<K> {
    /// Keeps at most `capacity` keys. An idle key may use `burst_ms` worth of its rate at once.
    pub fn new(capacity: usize, burst_ms: u32) -> Self {
        Buckets {
            capacity,
            burst_ms,
            by_key: BTreeMap::new(),
            shared: BTreeMap::new(),
            next_sweep_ms: 0,
        }
    }

    /// Records usage, and returns the throttle time in milliseconds: 0 unless the key has overdrawn its bucket.
    pub fn charge(&mut self, key: &K, per_second: f64, amount: f64, now_ms: u64) -> u64 {
        let rate = scale(per_second).max(1);
        let amount = scale(amount);
        if let Some(bucket) = self.by_key.get_mut(key) {
            return bucket.charge(now_ms, rate, amount);
        }

        let full = Throttle::full(now_ms, rate, self.burst_ms);
        let bucket = if self.make_room(now_ms) {
            self.by_key.entry(key.clone()).or_insert(full)
        } else {
            self.shared.entry(rate).or_insert(full)
        };
        bucket.charge(now_ms, rate, amount)
    }

    /// Returns the throttle time that is left. It records no usage, and adds no key.
    pub fn throttle_ms(&mut self, key: &K, per_second: f64, now_ms: u64) -> u64 {
        let rate = scale(per_second).max(1);
        let is_shared = !self.by_key.contains_key(key) && !self.make_room(now_ms);
        let bucket = if is_shared {
            self.shared.get_mut(&rate)
        } else {
            self.by_key.get_mut(key)
        };
        bucket.map_or(0, |bucket| bucket.charge(now_ms, rate, 0))
    }

    /// Returns whether there is room for a new key.
    fn make_room(&mut self, now_ms: u64) -> bool {
        if self.by_key.len() >= self.capacity && now_ms >= self.next_sweep_ms {
            self.next_sweep_ms = now_ms.saturating_add(SWEEP_INTERVAL_MS);
            self.by_key.retain(|_, bucket| !bucket.is_full(now_ms));
            self.shared.retain(|_, bucket| !bucket.is_full(now_ms));
        }
        self.by_key.len() < self.capacity
    }
}

impl CatchUpLimit {
    pub fn new(bytes_per_second: u64) -> CatchUpLimit {
        CatchUpLimit {
            bytes_per_second: bytes_per_second.max(1),
            throttle: Throttle::default(),
            groups: BTreeMap::new(),
            next_sweep_ms: 0,
        }
    }

    /// Records a read of entries with these sizes from a log that ends at `last_index`. Returns the milliseconds that
    /// the reader must pause.
    pub fn charge(
        &mut self,
        group: GroupUid,
        last_index: u64,
        sizes: impl Iterator<Item = u64>,
        now_ms: u64,
    ) -> u64 {
        let is_current = |known: &Allowance| now_ms < known.read_at_ms + CATCH_UP_EXPIRY_MS;
        if now_ms >= self.next_sweep_ms {
            self.next_sweep_ms = now_ms + CATCH_UP_EXPIRY_MS;
            self.groups.retain(|_, known| is_current(known));
        }

        let known = self.groups.get(&group).copied().filter(is_current);
        let mut free_entries = known.map_or(0, |known| {
            known.free_entries + last_index.saturating_sub(known.last_index)
        });
        let mut bytes = 0;
        for size in sizes {
            match free_entries {
                0 => bytes += size,
                _ => free_entries -= 1,
            }
        }

        let allowance = Allowance {
            read_at_ms: now_ms,
            last_index,
            free_entries,
        };
        self.groups.insert(group, allowance);
        self.throttle.charge(now_ms, self.bytes_per_second, bytes)
    }
}

fn scale(value: f64) -> u64 {
    (value * SCALE).round() as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn without_a_limit_sending_is_always_allowed() {
        let mut throttle = Throttle::default();
        throttle.spend(u64::MAX);
        assert!(throttle.is_open(0));
        assert_eq!(throttle.opens_in_ms(), Some(0));
        // Bytes sent while unlimited do not count against a later limit.
        throttle.limit(5, Some(1000));
        assert!(throttle.is_open(6));
    }

    #[test]
    fn a_message_that_overdraws_makes_the_next_one_wait() {
        let mut throttle = Throttle::default();
        throttle.limit(0, Some(1000));
        assert!(!throttle.is_open(0));
        assert_eq!(throttle.opens_in_ms(), Some(1));
        assert!(throttle.is_open(1));

        throttle.spend(2001);
        assert!(!throttle.is_open(2000));
        assert_eq!(throttle.opens_in_ms(), Some(2));
        assert!(throttle.is_open(2002));

        // A long idle period does not allow a large burst.
        assert!(throttle.is_open(1_000_000));
        throttle.spend(101);
        assert!(!throttle.is_open(1_000_000));
        throttle.limit(1_000_000, Some(0));
        assert_eq!(throttle.opens_in_ms(), None);
    }

    #[test]
    fn a_key_gets_its_burst_and_then_a_throttle_time_at_its_current_rate() {
        let mut buckets = Buckets::new(10, 4000);
        assert_eq!(buckets.charge(&"a", 0.5, 2.0, 0), 0);
        assert_eq!(buckets.charge(&"a", 0.5, 3.0, 0), 6000);
        assert_eq!(buckets.charge(&"b", 0.5, 1.0, 0), 0);
        assert_eq!(buckets.throttle_ms(&"a", 0.5, 2000), 4000);
        assert_eq!(buckets.throttle_ms(&"a", 2.0, 2000), 1000);
        assert_eq!(buckets.throttle_ms(&"a", 2.0, 3000), 0);
    }

    #[test]
    fn a_flood_of_keys_shares_one_bucket_and_erases_no_debt() {
        let mut buckets = Buckets::new(10, 1000);
        assert_eq!(buckets.charge(&0, 1.0, 61.0, 0), 60_000);
        let passed = (1..10_000).filter(|key| buckets.charge(key, 1.0, 1.0, 0) == 0);
        // Nine have their own bucket, and one empties the shared bucket.
        assert_eq!(passed.count(), 10);
        assert_eq!((buckets.by_key.len(), buckets.shared.len()), (10, 1));
        assert!(buckets.throttle_ms(&10_000, 1.0, 0) > 0);
        // The buckets that have filled up make room.
        assert_eq!(buckets.charge(&10_000, 1.0, 1.0, 1000), 0);
        assert_eq!(buckets.throttle_ms(&0, 1.0, 1000), 59_000);
    }

    #[test]
    fn a_catch_up_pays_for_its_backlog_and_not_for_what_is_written_meanwhile() {
        // Entries of 1,000 bytes: 1,000 of backlog, and nine new ones for every ten that are read.
        let mut limit = CatchUpLimit::new(10_000);
        let mut now_ms = 0;
        let mut matched = 0;
        let mut last_index = 1000;
        while matched < last_index {
            let count = (last_index - matched).min(10);
            now_ms += limit.charge(GroupUid(7), last_index, (0..count).map(|_| 1000), now_ms);
            matched += count;
            last_index += if count == 10 { 9 } else { 0 };
        }
        assert_eq!(now_ms, 100_000);

        // What was written after a catch-up is the backlog of the next one.
        now_ms += CATCH_UP_EXPIRY_MS;
        let pause_ms = limit.charge(GroupUid(7), last_index + 500, [11_000].into_iter(), now_ms);
        assert_eq!(pause_ms, 1000);
        limit.charge(GroupUid(8), 1, [1].into_iter(), now_ms + CATCH_UP_EXPIRY_MS);
        assert_eq!(limit.groups.len(), 1);
    }

    proptest! {
        #[test]
        fn no_more_passes_than_the_rate_allows(
            rate in 1u64..1 << 30,
            steps in prop::collection::vec((0u64..3000, 1u64..1 << 20), 1..200),
        ) {
            let mut throttle = Throttle::default();
            throttle.limit(0, Some(rate));
            let (mut now_ms, mut passed, mut last) = (0, 0, 0);
            for (pause_ms, bytes) in steps {
                now_ms += pause_ms;
                if throttle.is_open(now_ms) {
                    throttle.spend(bytes);
                    passed += bytes;
                    last = bytes;
                } else {
                    // The predicted opening time is exact to the millisecond.
                    let opens = now_ms + throttle.opens_in_ms().unwrap();
                    prop_assert!(!throttle.clone().is_open(opens - 1));
                    prop_assert!(throttle.clone().is_open(opens));
                }
                let max = rate as u128 * u128::from(now_ms) / 1000 + u128::from(last);
                prop_assert!(u128::from(passed) <= max, "{passed} of {max}");
            }
        }
    }
}

//! A map for mostly increasing keys: entries are appended at the back, looked up in order, and removed from the front.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

/// Sorted by key. A lookup starts where the last one ended, because it is usually for an adjacent entry.
#[derive(Debug)]
pub(crate) struct Rising<V> {
    entries: VecDeque<(u64, V)>,
    last_look: Cell<usize>,
}

impl<V> Default for Rising<V> {
    fn default() -> Self {
        Rising {
            entries: VecDeque::new(),
            last_look: Cell::new(0),
        }
    }
}

impl<V> Rising<V> {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn get(&self, key: u64) -> Option<&V> {
        let (found, value) = self.entries.get(self.place(key))?;
        (*found == key).then_some(value)
    }

    pub(crate) fn get_mut(&mut self, key: u64) -> Option<&mut V> {
        let place = self.place(key);
        let (found, value) = self.entries.get_mut(place)?;
        (*found == key).then_some(value)
    }

    /// Returns the last entry whose key is at most the given key.
    pub(crate) fn until(&self, key: u64) -> Option<(u64, &V)> {
        let place = self.place(key.saturating_add(1)).checked_sub(1)?;
        let (found, value) = &self.entries[place];
        Some((*found, value))
    }

    pub(crate) fn until_mut(&mut self, key: u64) -> Option<(u64, &mut V)> {
        let place = self.place(key.saturating_add(1)).checked_sub(1)?;
        let (found, value) = &mut self.entries[place];
        Some((*found, value))
    }

    pub(crate) fn range(&self, keys: Range<u64>) -> impl DoubleEndedIterator<Item = (u64, &V)> {
        let places = self.places(keys);
        let entries = self.entries.range(places);
        entries.map(|(key, value)| (*key, value))
    }

    pub(crate) fn range_mut(&mut self, keys: Range<u64>) -> impl Iterator<Item = (u64, &mut V)> {
        let places = self.places(keys);
        let entries = self.entries.range_mut(places);
        entries.map(|(key, value)| (*key, value))
    }

    /// Adds an entry, replacing one with the same key.
    pub(crate) fn insert(&mut self, key: u64, value: V) {
        if self.entries.back().is_none_or(|(last, _)| *last < key) {
            return self.entries.push_back((key, value));
        }
        let place = self.place(key);
        match self.entries.get_mut(place) {
            Some(entry) if entry.0 == key => entry.1 = value,
            _ => self.entries.insert(place, (key, value)),
        }
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<V> {
        let place = self.place(key);
        let is_there = self.entries.get(place).is_some_and(|entry| entry.0 == key);
        let removed = is_there.then(|| self.entries.remove(place));
        removed.flatten().map(|(_, value)| value)
    }

    pub(crate) fn first(&self) -> Option<&V> {
        self.entries.front().map(|(_, value)| value)
    }

    /// Removes and returns the first entry if its key is below the bound.
    pub(crate) fn pop_below(&mut self, bound: u64) -> Option<(u64, V)> {
        self.entries.pop_front_if(|(key, _)| *key < bound)
    }

    fn places(&self, keys: Range<u64>) -> Range<usize> {
        let from = self.place(keys.start);
        from..self.place(keys.end).max(from)
    }

    /// How many entries have a lower key.
    fn place(&self, key: u64) -> usize {
        let len = self.entries.len();
        let is_lower = |place: usize| self.entries[place].0 < key;
        let start = self.last_look.get().min(len);
        let (mut low, mut high, mut step) = (0, len, 1);
        if start < len && is_lower(start) {
            low = start + 1;
            while low + step <= len {
                let place = low + step - 1;
                if !is_lower(place) {
                    high = place;
                    break;
                }
                low = place + 1;
                step *= 2;
            }
        } else {
            high = start;
            while high > 0 {
                let place = high.saturating_sub(step);
                if is_lower(place) {
                    low = place + 1;
                    break;
                }
                high = place;
                step *= 2;
            }
        }
        while low < high {
            let middle = low + (high - low) / 2;
            match is_lower(middle) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        self.last_look.set(low);
        low
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn agrees_with_a_plain_map(steps in proptest::collection::vec((0u8..6, 0u64..60), 0..200)) {
            let mut rising = Rising::default();
            let mut plain = BTreeMap::new();
            for (number, (step, key)) in steps.into_iter().enumerate() {
                match step {
                    0 | 1 => {
                        rising.insert(key, number);
                        plain.insert(key, number);
                    }
                    2 => prop_assert_eq!(rising.remove(key), plain.remove(&key)),
                    3 => {
                        let below = plain.first_key_value().is_some_and(|(first, _)| *first < key);
                        let popped = if below { plain.pop_first() } else { None };
                        prop_assert_eq!(rising.pop_below(key), popped);
                    }
                    4 => {
                        let until = plain.range(..=key).next_back().map(|(key, value)| (*key, value));
                        prop_assert_eq!(rising.until(key), until);
                    }
                    _ => prop_assert_eq!(rising.get(key), plain.get(&key)),
                }
                let keys = key..key + 9;
                let within: Vec<u64> = rising.range(keys.clone()).map(|(key, _)| key).collect();
                prop_assert_eq!(within, plain.range(keys).map(|(key, _)| *key).collect::<Vec<_>>());
                prop_assert_eq!(rising.len(), plain.len());
            }
        }
    }
}

//! A map for mostly increasing keys: entries are appended at the back, looked up in order, and removed from the front.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

/// Sorted by key. A lookup starts where the last one ended, because it is usually for an adjacent entry.
#[derive(Debug)]
pub(crate) struct SortedDeque<V> {
    entries: VecDeque<(u64, V)>,
    cursor: Cell<usize>,
}

impl<V> Default for SortedDeque<V> {
    fn default() -> Self {
        SortedDeque {
            entries: VecDeque::new(),
            cursor: Cell::new(0),
        }
    }
}

impl<V> SortedDeque<V> {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn get(&self, key: u64) -> Option<&V> {
        let (found, value) = self.entries.get(self.position(key))?;
        (*found == key).then_some(value)
    }

    pub(crate) fn get_mut(&mut self, key: u64) -> Option<&mut V> {
        let position = self.position(key);
        let (found, value) = self.entries.get_mut(position)?;
        (*found == key).then_some(value)
    }

    /// Returns the last entry whose key is at most the given key.
    pub(crate) fn until(&self, key: u64) -> Option<(u64, &V)> {
        let position = self.position(key.saturating_add(1)).checked_sub(1)?;
        let (found, value) = &self.entries[position];
        Some((*found, value))
    }

    pub(crate) fn until_mut(&mut self, key: u64) -> Option<(u64, &mut V)> {
        let position = self.position(key.saturating_add(1)).checked_sub(1)?;
        let (found, value) = &mut self.entries[position];
        Some((*found, value))
    }

    pub(crate) fn range(&self, keys: Range<u64>) -> impl DoubleEndedIterator<Item = (u64, &V)> {
        let positions = self.positions(keys);
        let entries = self.entries.range(positions);
        entries.map(|(key, value)| (*key, value))
    }

    pub(crate) fn range_mut(&mut self, keys: Range<u64>) -> impl Iterator<Item = (u64, &mut V)> {
        let positions = self.positions(keys);
        let entries = self.entries.range_mut(positions);
        entries.map(|(key, value)| (*key, value))
    }

    /// Adds an entry, replacing one with the same key.
    pub(crate) fn insert(&mut self, key: u64, value: V) {
        if self.entries.back().is_none_or(|(last, _)| *last < key) {
            return self.entries.push_back((key, value));
        }
        let position = self.position(key);
        match self.entries.get_mut(position) {
            Some(entry) if entry.0 == key => entry.1 = value,
            _ => self.entries.insert(position, (key, value)),
        }
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<V> {
        let position = self.position(key);
        let (found, _) = self.entries.get(position)?;
        if *found != key {
            return None;
        }
        self.entries.remove(position).map(|(_, value)| value)
    }

    pub(crate) fn first(&self) -> Option<&V> {
        self.entries.front().map(|(_, value)| value)
    }

    /// Removes and returns the first entry if its key is below the bound.
    pub(crate) fn pop_below(&mut self, bound: u64) -> Option<(u64, V)> {
        self.entries.pop_front_if(|(key, _)| *key < bound)
    }

    fn positions(&self, keys: Range<u64>) -> Range<usize> {
        let from = self.position(keys.start);
        from..self.position(keys.end).max(from)
    }

    /// How many entries have a lower key.
    fn position(&self, key: u64) -> usize {
        let len = self.entries.len();
        let is_lower = |position: usize| self.entries[position].0 < key;
        let start = self.cursor.get().min(len);
        let mut low = 0;
        let mut high = len;
        let mut step = 1;
        if start < len && is_lower(start) {
            low = start + 1;
            while low + step <= len {
                let position = low + step - 1;
                if !is_lower(position) {
                    high = position;
                    break;
                }
                low = position + 1;
                step *= 2;
            }
        } else {
            high = start;
            while high > 0 {
                let position = high.saturating_sub(step);
                if is_lower(position) {
                    low = position + 1;
                    break;
                }
                high = position;
                step *= 2;
            }
        }

        while low < high {
            let middle = low + (high - low) / 2;
            if is_lower(middle) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        self.cursor.set(low);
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
            let mut deque = SortedDeque::default();
            let mut plain = BTreeMap::new();
            for (number, (step, key)) in steps.into_iter().enumerate() {
                match step {
                    0 | 1 => {
                        deque.insert(key, number);
                        plain.insert(key, number);
                    }
                    2 => prop_assert_eq!(deque.remove(key), plain.remove(&key)),
                    3 => {
                        let below = plain.first_key_value().is_some_and(|(first, _)| *first < key);
                        let popped = if below { plain.pop_first() } else { None };
                        prop_assert_eq!(deque.pop_below(key), popped);
                    }
                    4 => {
                        let until = plain.range(..=key).next_back().map(|(key, value)| (*key, value));
                        prop_assert_eq!(deque.until(key), until);
                    }
                    _ => prop_assert_eq!(deque.get(key), plain.get(&key)),
                }
                let keys = key..key + 9;
                let within: Vec<u64> = deque.range(keys.clone()).map(|(key, _)| key).collect();
                prop_assert_eq!(within, plain.range(keys).map(|(key, _)| *key).collect::<Vec<_>>());
                prop_assert_eq!(deque.len(), plain.len());
            }
        }
    }
}

//! Fits a key distribution to the sample. Keys are counted by a salted hash, which never leaves memory.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use crate::workload::KEYS_MAX;

/// Counting stops at this many different keys, which take about 10 MB.
const DISTINCT_MAX: usize = 400_000;
/// A smaller exponent is within the noise of a uniform sample.
const SKEW_MIN: f64 = 0.25;
const EXPONENT_MAX: f64 = 10.0;

#[derive(Debug, Default)]
pub(super) struct KeyCounts {
    salt: RandomState,
    counts: HashMap<u64, u64>,
    keyed: u64,
    unkeyed: u64,
}

/// Neighbouring ranks of a Zipf distribution, which have nearly the same probability.
struct Band {
    keys: f64,
    probability: f64,
}

impl KeyCounts {
    pub(super) fn add(&mut self, key: Option<&[u8]>) {
        if self.counts.len() == DISTINCT_MAX {
            return;
        }

        if let Some(key) = key {
            *self.counts.entry(self.salt.hash_one(key)).or_default() += 1;
            self.keyed += 1;
        } else {
            self.unkeyed += 1;
        }
    }

    /// Returns the value of `--key` that resembles the sample.
    ///
    /// A sample misses the rare keys, so its number of keys is too low. We search for the distribution whose samples
    /// of this size have as many different keys, and the same chance that two records share a key.
    pub(super) fn fit(&self) -> String {
        if self.keyed <= self.unkeyed {
            return "none".to_owned();
        }
        if self.counts.len() as u64 == self.keyed {
            return "seq".to_owned();
        }
        if self.counts.len() == 1 {
            return "random:1".to_owned();
        }

        let pairs = |count: u64| count as f64 * (count as f64 - 1.0);
        let equal_pairs: f64 = self.counts.values().copied().map(pairs).sum();
        let exponent = bisect(0.0, EXPONENT_MAX, |exponent| {
            let bands = zipf_bands(exponent, self.estimate_keys(exponent));
            let chance: f64 = bands
                .iter()
                .map(|band| band.keys * band.probability.powi(2))
                .sum();
            chance >= equal_pairs / pairs(self.keyed)
        });

        if exponent < SKEW_MIN {
            format!("random:{}", self.estimate_keys(0.0))
        } else {
            format!("zipf:{exponent:.2},{}", self.estimate_keys(exponent))
        }
    }

    /// Returns the smallest number of keys with which this exponent explains the different keys of the sample.
    fn estimate_keys(&self, exponent: f64) -> f64 {
        let distinct = self.counts.len() as f64;
        let keys = bisect(distinct, KEYS_MAX as f64, |keys| {
            let expected: f64 = zipf_bands(exponent, keys.floor())
                .iter()
                .map(|band| band.keys * (1.0 - (1.0 - band.probability).powf(self.keyed as f64)))
                .sum();
            expected >= distinct - 0.5
        });
        keys.floor()
    }
}

/// Each band spans 2 % of its first rank, so millions of keys need only hundreds of bands.
fn zipf_bands(exponent: f64, keys: f64) -> Vec<Band> {
    let mut bands = Vec::new();
    let mut rank: f64 = 1.0;
    while rank <= keys {
        let width = (rank * 0.02).ceil().min(keys - rank + 1.0);
        let middle = rank + (width - 1.0) / 2.0;
        bands.push(Band {
            keys: width,
            probability: middle.powf(-exponent),
        });
        rank += width;
    }

    let total: f64 = bands.iter().map(|band| band.keys * band.probability).sum();
    for band in &mut bands {
        band.probability /= total;
    }
    bands
}

/// Returns about the smallest value that is high enough, or `high` if none is.
fn bisect(mut low: f64, mut high: f64, is_high_enough: impl Fn(f64) -> bool) -> f64 {
    for _ in 0..30 {
        let middle = f64::midpoint(low, high);
        if is_high_enough(middle) {
            high = middle;
        } else {
            low = middle;
        }
    }
    high
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{KeySpec, Keys};

    fn count(spec: &str, records: usize) -> KeyCounts {
        let mut keys = Keys::new(&spec.parse().unwrap(), 1);
        let mut counts = KeyCounts::default();
        for _ in 0..records {
            counts.add(keys.next_key());
        }
        counts
    }

    #[test]
    fn simple_distributions_come_back() {
        for spec in ["none", "seq", "random:1", "random:300"] {
            assert_eq!(count(spec, 20_000).fit(), spec);
        }
    }

    #[test]
    fn keys_that_the_sample_has_missed_are_estimated() {
        let fitted = count("zipf:0.9,100k", 30_000).fit();
        let Ok(KeySpec::Zipf { exponent, keys }) = fitted.parse() else {
            panic!("{fitted}");
        };
        assert!((0.87..0.93).contains(&exponent), "{fitted}");
        assert!((75_000..130_000).contains(&keys), "{fitted}");
    }

    #[test]
    fn memory_is_bounded() {
        let counts = count("seq", DISTINCT_MAX + 10);
        assert_eq!(counts.counts.len(), DISTINCT_MAX);
        assert_eq!(counts.fit(), "seq");
    }
}

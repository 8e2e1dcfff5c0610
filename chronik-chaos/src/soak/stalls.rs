//! Tells a partition that is stuck from partitions that take turns at being briefly behind.

use std::collections::BTreeMap;
use std::time::Duration;

/// The partitions that were stalled in the last sample, and since when they have been so in every sample.
#[derive(Debug, Default)]
pub(crate) struct Stalls(BTreeMap<String, Duration>);

impl Stalls {
    /// Takes a sample; returns a partition that has been stalled for longer than `limit`.
    pub(crate) fn observe(
        &mut self,
        now: Duration,
        stalled: Vec<String>,
        limit: Duration,
    ) -> Option<String> {
        let stalled = stalled.into_iter().map(|name| {
            let since = self.0.get(&name).copied().unwrap_or(now);
            (name, since)
        });
        self.0 = stalled.collect();
        let stuck = self.0.iter().find(|(_, since)| now > **since + limit);
        stuck.map(|(name, _)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_partition_in_every_sample_is_stuck() {
        let stuck = |samples: &[&str]| {
            let mut stalls = Stalls::default();
            (0..).zip(samples).find_map(|(second, names)| {
                let names = names.chars().map(String::from).collect();
                stalls.observe(Duration::from_secs(second), names, Duration::from_secs(2))
            })
        };
        assert_eq!(stuck(&["b", "ab", "bc", "ab"]), Some("b".into()));
        assert_eq!(stuck(&["a", "ab", "ab", "b", "a", "a", "a"]), None);
        assert_eq!(stuck(&["a", "a", "a", "", "a", "a", "a"]), None);
    }
}

//! Bootstrap resampling of runs, for a confidence interval on the ratio of two sets.

use super::median;

const RESAMPLES: usize = 10_000;
const SEED: u64 = 0x6368_726f_6e69_6b21;

/// A ratio with its 95 % interval.
#[derive(
    Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
)]
pub(crate) struct Interval {
    pub(crate) low: f64,
    pub(crate) value: f64,
    pub(crate) high: f64,
}

impl Interval {
    /// The interval when there is no data.
    pub(crate) fn unknown() -> Self {
        Self {
            low: f64::NAN,
            value: f64::NAN,
            high: f64::NAN,
        }
    }

    pub(crate) fn excludes(&self, value: f64) -> bool {
        self.low > value || self.high < value
    }
}

/// Returns the median candidate-to-base ratio over all pairs of runs. It converges with fewer runs than a ratio of two
/// medians, and is also robust to single outliers. The interval resamples whole runs, because messages of one run are
/// correlated.
pub(crate) fn typical_ratio(base: &[f64], candidate: &[f64]) -> Interval {
    let mut random = fastrand::Rng::with_seed(SEED);
    let mut draw = |values: &[f64]| -> Vec<f64> {
        let drawn = (0..values.len()).map(|_| values[random.usize(0..values.len())]);
        drawn.collect()
    };
    let mut ratios: Vec<f64> = (0..RESAMPLES)
        .map(|_| of_pairs(&draw(base), &draw(candidate)))
        .collect();
    ratios.sort_by(f64::total_cmp);

    Interval {
        low: ratios[RESAMPLES / 40],
        value: of_pairs(base, candidate),
        high: ratios[RESAMPLES - 1 - RESAMPLES / 40],
    }
}

fn of_pairs(base: &[f64], candidate: &[f64]) -> f64 {
    let pairs = candidate
        .iter()
        .flat_map(|of| base.iter().map(move |to| of / to));
    median(&pairs.collect::<Vec<f64>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_groups_include_one() {
        let base = [100.0, 102.0, 98.0, 101.0, 99.0];
        let interval = typical_ratio(&base, &base);
        assert_eq!(interval.value, 1.0);
        assert!(!interval.excludes(1.0), "{interval:?}");
    }

    #[test]
    fn a_clear_difference_excludes_one() {
        let base = [100.0, 102.0, 98.0, 101.0, 99.0];
        let slower = base.map(|value| value * 0.9);
        let interval = typical_ratio(&base, &slower);
        assert!(interval.excludes(1.0), "{interval:?}");
        assert!((interval.value - 0.9).abs() < 1e-9);
    }

    #[test]
    fn noise_widens_the_interval() {
        let base = [100.0, 140.0, 60.0, 120.0, 80.0];
        let candidate = base.map(|value| value * 0.95);
        assert!(!typical_ratio(&base, &candidate).excludes(1.0));
    }
}

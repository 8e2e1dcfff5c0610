//! The statistics behind verdicts: pure functions, tested against known answers.

mod bootstrap;

pub(crate) use bootstrap::{Interval, typical_ratio};
pub(crate) use chronik_check::trend::median;

pub(crate) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Sample standard deviation (divides by the length minus one).
pub(crate) fn standard_deviation(values: &[f64]) -> f64 {
    if values.len() < 2 {
        return 0.0;
    }
    let mean = mean(values);
    let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
    (squares / (values.len() - 1) as f64).sqrt()
}

/// Standard deviation over mean; infinite for a mean of zero.
pub(crate) fn variation(values: &[f64]) -> f64 {
    match mean(values) {
        0.0 => f64::INFINITY,
        mean => standard_deviation(values) / mean,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_and_deviation() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        assert!(median(&[]).is_nan());
        assert_eq!(
            standard_deviation(&[2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0]).round(),
            2.0
        );
        assert!(variation(&[0.0, 0.0]).is_infinite());
    }
}

//! One value over time, and the metrics and units of such values.

use std::collections::VecDeque;

pub(crate) use chronik_tui::Unit;

use crate::cluster::Reading;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    RecordsIn,
    BytesIn,
    BytesOut,
    RecordsConsumed,
    ConsumerLag,
    ProduceP99,
    ProduceP50,
    FetchP99,
    FetchP50,
    UnderReplicated,
    Offline,
    Cpu,
    Memory,
    Disk,
    Size,
    Leaders,
}

/// The samples of up to an hour, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    samples: VecDeque<Sample>,
    /// The newest value is an estimate.
    is_estimate: bool,
    /// The samples up to this time are inferred from the timestamps of records.
    inferred_until_ms: u64,
}

/// The value during the time since the previous sample. It is NaN if it is unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) at_ms: u64,
    pub(crate) value: f64,
}

/// The time that a chart shows, divided into equal slices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) end_ms: u64,
    pub(crate) length_ms: u64,
    pub(crate) slices: usize,
}

const HOUR_MS: u64 = 3_600_000;

impl Metric {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Metric::RecordsIn => "Records in",
            Metric::BytesIn => "Bytes in",
            Metric::BytesOut => "Bytes out",
            Metric::RecordsConsumed => "Records consumed",
            Metric::ConsumerLag => "Consumer lag",
            Metric::ProduceP99 => "Produce latency, p99",
            Metric::ProduceP50 => "Produce latency, p50",
            Metric::FetchP99 => "Fetch latency, p99",
            Metric::FetchP50 => "Fetch latency, p50",
            Metric::UnderReplicated => "Under-replicated partitions",
            Metric::Offline => "Offline partitions",
            Metric::Cpu => "CPU",
            Metric::Memory => "Memory",
            Metric::Disk => "Disk used",
            Metric::Size => "Size",
            Metric::Leaders => "Leaders",
        }
    }

    /// The title of a narrow chart.
    pub(crate) fn short_title(self) -> &'static str {
        match self {
            Metric::RecordsIn => "Rec in",
            Metric::BytesIn => "In",
            Metric::BytesOut => "Out",
            Metric::RecordsConsumed => "Read",
            Metric::ConsumerLag => "Lag",
            Metric::ProduceP99 => "Produce",
            Metric::FetchP99 => "Fetch",
            Metric::UnderReplicated => "Under-repl.",
            _ => self.title(),
        }
    }

    pub(crate) fn unit(self) -> Unit {
        match self {
            Metric::RecordsIn | Metric::RecordsConsumed => Unit::PerSecond,
            Metric::BytesIn | Metric::BytesOut => Unit::BytesPerSecond,
            Metric::ProduceP99 | Metric::ProduceP50 | Metric::FetchP99 | Metric::FetchP50 => {
                Unit::Milliseconds
            }
            Metric::ConsumerLag | Metric::UnderReplicated | Metric::Offline | Metric::Leaders => {
                Unit::Count
            }
            Metric::Cpu | Metric::Disk => Unit::Percent,
            Metric::Memory | Metric::Size => Unit::Bytes,
        }
    }

    /// Whether any value above zero is a problem.
    pub(crate) fn counts_problems(self) -> bool {
        matches!(self, Metric::UnderReplicated | Metric::Offline)
    }
}

/// Marks an estimate with `~`; an unknown value is `-`.
pub(crate) fn format_reading(unit: Unit, reading: Reading<f64>) -> String {
    match reading {
        Reading::Measured(value) => unit.format(value),
        Reading::Estimated(value) => format!("~{}", unit.format(value)),
        Reading::Unknown(_) => "-".to_owned(),
    }
}

impl Series {
    /// Appends a value. One that has not changed only extends the last sample, so an idle topic takes no memory.
    pub(crate) fn push(&mut self, at_ms: u64, reading: Reading<f64>, capacity: usize) {
        self.is_estimate = reading.is_estimated();
        let value = reading.get().unwrap_or(f64::NAN);
        let at_ms = at_ms.max(self.end_ms());

        // The first sample stays, because it says when the series begins.
        let is_unchanged = self
            .samples
            .back()
            .is_some_and(|last| last.value.total_cmp(&value).is_eq());
        if is_unchanged && self.samples.len() > 1 {
            self.samples.pop_back();
        }
        self.samples.push_back(Sample { at_ms, value });

        let oldest_ms = at_ms.saturating_sub(HOUR_MS);
        while self.samples.len() > capacity
            || self
                .samples
                .get(1)
                .is_some_and(|next| next.at_ms < oldest_ms)
        {
            self.samples.pop_front();
        }
    }

    /// Puts an earlier sample in front, unless the value at its time is known already.
    pub(crate) fn push_earlier(&mut self, sample: Sample) {
        while self
            .samples
            .front()
            .is_some_and(|first| first.value.is_nan() && first.at_ms <= sample.at_ms)
        {
            self.samples.pop_front();
        }
        if self
            .samples
            .front()
            .is_none_or(|first| sample.at_ms < first.at_ms)
        {
            self.samples.push_front(sample);
        }
    }

    /// Like [`Series::push_earlier`], for a value that is inferred from the timestamps of records.
    pub(crate) fn push_inferred(&mut self, sample: Sample) {
        self.push_earlier(sample);
        self.inferred_until_ms = self.inferred_until_ms.max(sample.at_ms);
    }

    pub(crate) fn inferred_until_ms(&self) -> u64 {
        self.inferred_until_ms
    }

    pub(crate) fn newest(&self) -> Reading<f64> {
        match self.samples.back() {
            Some(last) if last.value.is_nan() => Reading::default(),
            Some(last) if self.is_estimate || last.at_ms <= self.inferred_until_ms => {
                Reading::Estimated(last.value)
            }
            Some(last) => Reading::Measured(last.value),
            None => Reading::default(),
        }
    }

    /// The largest value, if any is known.
    pub(crate) fn max(&self) -> Option<f64> {
        let values = self.samples.iter().map(|sample| sample.value);
        values.filter(|value| !value.is_nan()).reduce(f64::max)
    }

    pub(crate) fn end_ms(&self) -> u64 {
        self.samples.back().map_or(0, |last| last.at_ms)
    }

    /// The time between the oldest and the newest sample.
    pub(crate) fn span_ms(&self) -> u64 {
        self.samples
            .front()
            .map_or(0, |first| self.end_ms() - first.at_ms)
    }

    /// Returns one value for each slice of a window, oldest first: the mean of its samples, or with `keeps_peaks` the
    /// largest. The newest sample holds until the end of the window.
    pub(crate) fn resample(&self, window: Window, keeps_peaks: bool) -> Vec<f64> {
        let mut values = vec![f64::NAN; window.slices];
        let mut counts = vec![0.0; window.slices];
        for (at, sample) in self.samples.iter().enumerate().rev() {
            let is_newest = at + 1 == self.samples.len();
            let until_ms = if is_newest {
                window.end_ms
            } else {
                sample.at_ms
            };
            let Some(last) = window.slice_of(until_ms) else {
                break;
            };
            if sample.value.is_nan() {
                continue;
            }

            let since_ms = self.samples[at.saturating_sub(1)].at_ms;
            let first = window.slice_of(since_ms).map_or(0, |slice| slice + 1);
            for slice in first.min(last)..=last {
                counts[slice] += 1.0;
                if keeps_peaks || values[slice].is_nan() {
                    values[slice] = sample.value.max(values[slice]);
                } else {
                    values[slice] += (sample.value - values[slice]) / counts[slice];
                }
            }
        }

        values
    }
}

impl Window {
    /// Returns `None` for a time before the window. A later time is in the last slice.
    pub(crate) fn slice_of(self, at_ms: u64) -> Option<usize> {
        let age_ms = self.end_ms.saturating_sub(at_ms);
        if age_ms >= self.length_ms {
            return None;
        }
        let from_end = age_ms * self.slices as u64 / self.length_ms;
        self.slices.checked_sub(from_end as usize + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_value_is_a_gap_and_the_past_ends_where_measurements_begin() {
        let mut series = Series::default();
        series.push(3_000, Reading::default(), 10);
        series.push(4_000, Reading::Measured(7.0), 10);
        series.push(5_000, Reading::default(), 10);
        series.push(7_000, Reading::Measured(9.0), 10);
        for at_ms in [4_000, 3_000, 2_000] {
            series.push_earlier(Sample { at_ms, value: 1.0 });
        }

        let window = Window {
            end_ms: 8_000,
            length_ms: 8_000,
            slices: 8,
        };
        let values = series.resample(window, false);
        let shown: Vec<String> = values
            .iter()
            .map(|value| Unit::Count.format(*value))
            .collect();
        assert_eq!(shown, ["-", "1", "1", "7", "-", "9", "9", "9"]);
    }

    #[test]
    fn a_series_is_bounded_and_a_constant_one_has_two_samples() {
        let mut constant = Series::default();
        let mut changing = Series::default();
        for second in 0..1_000 {
            constant.push(second * 1_000, Reading::Measured(0.0), 100);
            changing.push(second * 1_000, Reading::Measured(second as f64), 100);
        }

        assert_eq!(constant.samples.len(), 2);
        assert_eq!(changing.samples.len(), 100);
    }
}

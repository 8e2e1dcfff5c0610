//! State of the live view: plain data, changed only by updates from the load.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Update;
use crate::collect::Row;
use crate::sampling::HostRow;

/// Seconds that the curves show.
const SECONDS: usize = 240;

/// State of a running load, as reported so far.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) title: String,
    /// How long warm-up and window take together, if that is known.
    pub(super) expected_s: Option<u64>,
    pub(super) phase: String,
    pub(super) remark: String,
    pub(super) rows: VecDeque<Row>,
    pub(super) processes: BTreeMap<String, Process>,
    pub(super) errors: BTreeMap<String, u64>,
}

/// The latest sample of a process, and its rates since the previous one.
#[derive(Clone, Debug, Default)]
pub(super) struct Process {
    latest: HostRow,
    pub(super) cores: Option<f64>,
    pub(super) written_mb_per_second: Option<f64>,
}

impl State {
    pub(super) fn new(title: &str, expected: Option<Duration>) -> Self {
        Self {
            title: title.to_owned(),
            expected_s: expected.map(|expected| expected.as_secs()),
            ..Self::default()
        }
    }

    pub(super) fn apply(&mut self, update: Update) {
        match update {
            Update::Phase(phase) => self.phase = phase,
            Update::Remark(remark) => self.remark = remark,
            Update::Host(row) => {
                let process = self.processes.entry(row.subject.clone()).or_default();
                process.take(*row);
            }
            Update::Row(row) => {
                for (name, count) in &row.errors {
                    *self.errors.entry(name.clone()).or_default() += count;
                }
                if self.rows.len() == SECONDS {
                    self.rows.pop_front();
                }
                self.rows.push_back(*row);
            }
        }
    }

    pub(super) fn latest(&self) -> Option<&Row> {
        self.rows.back()
    }

    /// Divides the last `seconds` into slices, and returns the largest value of each, or NaN if it has none.
    pub(super) fn resample(
        &self,
        seconds: u64,
        slices: usize,
        read: impl Fn(&Row) -> Option<f64>,
    ) -> Vec<f64> {
        let mut values = vec![f64::NAN; slices];
        let end = self.latest().map_or(0, |row| row.second + 1);
        for row in &self.rows {
            let Some(position) = (row.second + seconds).checked_sub(end) else {
                continue;
            };
            let Some(value) = read(row) else { continue };

            let first = position as usize * slices / seconds as usize;
            let next = (position as usize + 1) * slices / seconds as usize;
            for slice in values.iter_mut().skip(first).take((next - first).max(1)) {
                *slice = slice.max(value);
            }
        }
        values
    }
}

impl Process {
    fn take(&mut self, row: HostRow) {
        let seconds = row.at_s - self.latest.at_s;
        let rate = |now: Option<f64>, before: Option<f64>| {
            (seconds > 0.0).then_some((now? - before?) / seconds)
        };
        self.cores = rate(row.cpu_seconds, self.latest.cpu_seconds);
        self.written_mb_per_second =
            rate(row.disk_written_bytes, self.latest.disk_written_bytes).map(|bytes| bytes / 1e6);
        self.latest = row;
    }

    pub(super) fn resident_mb(&self) -> Option<f64> {
        Some(self.latest.resident_bytes? / 1e6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_have_rates_from_their_second_sample_on() {
        let mut state = State::new("x", None);
        for (at_s, cpu_seconds) in [(1.0, 4.0), (3.0, 5.0)] {
            state.apply(Update::Host(Box::new(HostRow {
                at_s,
                subject: "broker 1".into(),
                cpu_seconds: Some(cpu_seconds),
                ..HostRow::default()
            })));
        }
        assert_eq!(state.processes["broker 1"].cores, Some(0.5));
    }

    #[test]
    fn curves_drop_old_rows_and_error_counts_persist() {
        let mut state = State::new("x", None);
        for second in 0..400 {
            state.apply(Update::Row(Box::new(Row {
                second,
                acked: second,
                errors: BTreeMap::from([("Timeout".to_owned(), 1)]),
                ..Row::default()
            })));
        }

        assert_eq!(state.rows.len(), SECONDS);
        let acked = |row: &Row| Some(row.acked as f64);
        assert_eq!(state.resample(4, 2, acked), [397.0, 399.0]);
        assert_eq!(state.resample(2, 4, acked), [398.0, 398.0, 399.0, 399.0]);
        assert_eq!(state.errors["Timeout"], 400);
    }
}

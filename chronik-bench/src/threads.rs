//! The CPU time of a process by thread: which thread would limit it on a machine with more cores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::sampling::HostRow;

/// The CPU time that the threads of one name used within the window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct ThreadCost {
    /// The name without a trailing number: `shard` stands for `shard-0`, `shard-1` and so on.
    pub(crate) name: String,
    /// Number of these threads that used CPU time.
    pub(crate) threads: u32,
    /// CPU seconds of all of them per 10^9 payload bytes.
    pub(crate) cpu_s_per_gb: Option<f64>,
    /// The share of the process's CPU time that all of them used.
    pub(crate) share: f64,
    /// The share of the process's CPU time that the busiest one used.
    pub(crate) busiest_share: f64,
}

/// Divides a process's cost among its threads, by their CPU time between the first and the last of its samples.
pub(crate) fn costs(rows: &[&HostRow], cpu_s_per_gb: Option<f64>) -> Vec<ThreadCost> {
    let sampled = || rows.iter().filter(|row| !row.thread_cpu_seconds.is_empty());
    let (Some(first), Some(last)) = (sampled().next(), sampled().next_back()) else {
        return Vec::new();
    };

    let before: BTreeMap<u32, (&str, f64)> = threads_of(first).collect();
    // A thread that has exited counts up to its last sample.
    let after: BTreeMap<u32, (&str, f64)> = sampled().flat_map(|row| threads_of(row)).collect();
    let mut by_name: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (id, (name, seconds)) in after {
        let used = seconds - before.get(&id).map_or(0.0, |(_, seconds)| *seconds);
        if used > 0.0 {
            by_name.entry(without_number(name)).or_default().push(used);
        }
    }

    // The process's time includes threads that no sample saw. The two differ by rounding too.
    let of_process = last.cpu_seconds.unwrap_or(0.0) - first.cpu_seconds.unwrap_or(0.0);
    let total = of_process.max(by_name.values().flatten().sum());
    let cost = |(name, used): (&str, Vec<f64>)| {
        let share = used.iter().sum::<f64>() / total;
        ThreadCost {
            name: name.to_owned(),
            threads: used.len() as u32,
            cpu_s_per_gb: cpu_s_per_gb.map(|whole| whole * share),
            share,
            busiest_share: used.into_iter().fold(0.0, f64::max) / total,
        }
    };
    by_name.into_iter().map(cost).collect()
}

/// Returns the name and share of the busiest thread, as a cell of a table.
pub(crate) fn describe_busiest<'a>(costs: impl IntoIterator<Item = &'a ThreadCost>) -> String {
    let busiest = costs
        .into_iter()
        .max_by(|left, right| left.busiest_share.total_cmp(&right.busiest_share));
    busiest.map_or("-".to_owned(), |cost| {
        format!("{} {:.0} %", cost.name, cost.busiest_share * 100.0)
    })
}

fn threads_of(row: &HostRow) -> impl Iterator<Item = (u32, (&str, f64))> {
    row.thread_cpu_seconds.iter().flat_map(|(name, threads)| {
        let threads = threads.iter();
        threads.map(move |(id, seconds)| (*id, (name.as_str(), *seconds)))
    })
}

fn without_number(name: &str) -> &str {
    let unnumbered = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    match unnumbered.trim_end_matches(['-', '#', ' ']) {
        "" => name,
        plain => plain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(cpu_seconds: f64, threads: &[(&str, u32, f64)]) -> HostRow {
        let mut row = HostRow {
            cpu_seconds: Some(cpu_seconds),
            ..HostRow::default()
        };
        for &(name, id, seconds) in threads {
            let of_name = row.thread_cpu_seconds.entry(name.to_owned());
            of_name.or_default().insert(id, seconds);
        }
        row
    }

    #[test]
    fn threads_are_summed_by_name_and_the_busiest_is_a_single_one() {
        let rows = [
            row(
                100.0,
                &[("shard-0", 1, 50.0), ("wal", 3, 9.0), ("idle", 4, 1.0)],
            ),
            row(104.0, &[("shard-0", 1, 51.0), ("short-lived", 5, 1.0)]),
            row(
                108.0,
                &[
                    ("shard-0", 1, 52.0),
                    ("shard-1", 2, 2.0),
                    ("wal", 3, 12.0),
                    ("idle", 4, 1.0),
                ],
            ),
            row(200.0, &[]),
        ];
        let found = costs(&rows.each_ref(), Some(16.0));
        let cells: Vec<_> = found
            .iter()
            .map(|cost| {
                (
                    cost.name.as_str(),
                    cost.threads,
                    cost.cpu_s_per_gb,
                    cost.busiest_share,
                )
            })
            .collect();

        assert_eq!(
            cells,
            [
                ("shard", 2, Some(8.0), 0.25),
                ("short-lived", 1, Some(2.0), 0.125),
                ("wal", 1, Some(6.0), 0.375)
            ]
        );
        assert!(describe_busiest(&found).starts_with("wal 3"));
    }

    #[test]
    fn fewer_than_two_samples_give_no_costs() {
        assert!(costs(&[], None).is_empty());
        assert!(costs(&[&row(1.0, &[("wal", 1, 1.0)])], None).is_empty());
    }
}

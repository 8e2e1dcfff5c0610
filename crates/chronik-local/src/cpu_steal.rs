//! CPU steal time: a hypervisor gives some CPU time to other guests, which makes a program look slow.

use std::fs;

/// A measurement taken while the share of steal time exceeds this says little about a program.
pub const STEAL_MAX: f64 = 0.03;

/// Total time of all CPUs since boot, in kernel ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuTimes {
    steal: u64,
    all: u64,
}

impl CpuTimes {
    /// None where the kernel does not count it.
    pub fn now() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// The first line is the total: user, nice, system, idle, iowait, irq, softirq, steal, and two guest columns that
    /// are already included.
    fn parse(table: &str) -> Option<Self> {
        let line = table.lines().next()?.strip_prefix("cpu ")?;
        let ticks = line.split_whitespace().take(8);
        let ticks: Vec<u64> = ticks.map(str::parse).collect::<Result<_, _>>().ok()?;
        Some(Self {
            steal: *ticks.get(7)?,
            all: ticks.iter().sum(),
        })
    }

    /// Returns the share of steal time since an earlier sample; `None` if no tick has passed.
    pub fn steal_since(self, earlier: Self) -> Option<f64> {
        let all = self.all.saturating_sub(earlier.all);
        let steal = self.steal.saturating_sub(earlier.steal);
        if all == 0 {
            return None;
        }
        Some(steal as f64 / all as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_a_share_of_all_cpu_time() {
        let earlier = CpuTimes::parse("cpu  10 0 5 80 5 0 0 100 7 0\ncpu0 1 2 3\n").unwrap();
        let later = CpuTimes::parse("cpu  70 0 15 100 5 0 0 110 60 0\n").unwrap();
        assert_eq!(later.steal_since(earlier), Some(0.1));
        assert_eq!(later.steal_since(later), None);

        for invalid in [
            "",
            "cpu 1 2 3",
            "cpu a b c d e f g h",
            "cpux 1 2 3 4 5 6 7 8",
        ] {
            assert_eq!(CpuTimes::parse(invalid), None, "{invalid}");
        }
    }
}

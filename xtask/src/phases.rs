//! Times the phases of a run, and says whether the machine was busy, waiting, or held back by its host.

use std::fs;
use std::time::{Duration, Instant};

use chronik_report::format_duration;
use xtask::output;

use crate::Outcome;
use crate::times::Times;

#[derive(Default)]
pub(crate) struct Phases(Vec<Phase>);

struct Phase {
    name: &'static str,
    elapsed: Duration,
    ticks: CpuTicks,
}

/// How all CPUs of the machine have spent their time, in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct CpuTicks {
    total: u64,
    busy: u64,
    /// Idle while a process waited for the disk.
    disk_wait: u64,
    /// The host of this virtual machine ran something else.
    stolen: u64,
}

impl Phases {
    /// Runs `work` and adds its time to the phase of this name.
    pub(crate) fn time<T>(&mut self, name: &'static str, work: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let before = CpuTicks::read();
        let result = work();

        let phase = self.find_or_add(name);
        phase.elapsed += started.elapsed();
        phase.ticks.add_change(before, CpuTicks::read());
        result
    }

    pub(crate) fn print(&self) {
        output::heading("time of each phase");
        output::line(&format_row(
            "phase",
            ["time", "CPU busy", "disk wait", "stolen"].map(String::from),
        ));
        for phase in &self.0 {
            let ticks = phase.ticks;
            let percent = |part: u64| format!("{} %", 100 * part / ticks.total.max(1));
            let cells = [
                format_duration(phase.elapsed),
                percent(ticks.busy),
                percent(ticks.disk_wait),
                percent(ticks.stolen),
            ];
            output::line(&format_row(phase.name, cells));
        }

        let total = format_duration(self.0.iter().map(|phase| phase.elapsed).sum());
        output::line(&format!("{:<28}{total:>11}", "total"));
    }

    pub(crate) fn record(&self) -> Outcome {
        let mut times = Times::read();
        for phase in &self.0 {
            times.set(format!("phase: {}", phase.name), phase.elapsed);
        }
        times.write()
    }

    fn find_or_add(&mut self, name: &'static str) -> &mut Phase {
        if let Some(position) = self.0.iter().position(|phase| phase.name == name) {
            return &mut self.0[position];
        }
        self.0.push_mut(Phase {
            name,
            elapsed: Duration::ZERO,
            ticks: CpuTicks::default(),
        })
    }
}

fn format_row(name: &str, [time, busy, disk_wait, stolen]: [String; 4]) -> String {
    format!("{name:<28}{time:>11}{busy:>11}{disk_wait:>11}{stolen:>11}")
}

impl CpuTicks {
    fn read() -> Self {
        let text = fs::read_to_string("/proc/stat").unwrap_or_default();
        Self::parse(&text).unwrap_or_default()
    }

    fn parse(proc_stat: &str) -> Option<Self> {
        let line = proc_stat.lines().next()?.strip_prefix("cpu ")?;
        let numbers: Vec<u64> = line
            .split_whitespace()
            .map_while(|word| word.parse().ok())
            .collect();
        let &[
            user,
            nice,
            system,
            idle,
            disk_wait,
            interrupts,
            soft_interrupts,
            stolen,
        ] = numbers.first_chunk()?;

        let busy = user + nice + system + interrupts + soft_interrupts;
        Some(Self {
            total: busy + idle + disk_wait + stolen,
            busy,
            disk_wait,
            stolen,
        })
    }

    fn add_change(&mut self, before: Self, after: Self) {
        self.total += after.total.saturating_sub(before.total);
        self.busy += after.busy.saturating_sub(before.busy);
        self.disk_wait += after.disk_wait.saturating_sub(before.disk_wait);
        self.stolen += after.stolen.saturating_sub(before.stolen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_proc_stat_is_parsed() {
        let expected = CpuTicks {
            total: 255,
            busy: 103,
            disk_wait: 16,
            stolen: 128,
        };
        assert_eq!(
            CpuTicks::parse("cpu  1 2 4 8 16 32 64 128 0 0\ncpu0 1"),
            Some(expected)
        );
        assert_eq!(CpuTicks::parse("cpu  1 2"), None);
    }
}

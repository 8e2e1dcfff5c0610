//! Collects counts, times and failures from the output of the test binaries.

use xtask::output;

/// Lines of each panic message that are repeated at the end of a failed run.
const PANIC_LINES: u32 = 10;
const SLOWEST_TESTS: usize = 20;

#[derive(Default)]
pub(super) struct Results {
    passed: u64,
    failed: u64,
    ignored: u64,
    times: Vec<TestTime>,
    panic_lines: Vec<String>,
    /// How many of the next lines still belong to a panic message.
    panic_lines_left: u32,
}

#[derive(Debug, PartialEq)]
struct TestTime {
    name: String,
    seconds: f64,
}

impl Results {
    pub(super) fn add_line(&mut self, package: &str, line: &str) {
        if let Some(counts) = line.trim().strip_prefix("test result: ") {
            self.passed += find_count(counts, "passed");
            self.failed += find_count(counts, "failed");
            self.ignored += find_count(counts, "ignored");
        }
        if let Some(time) = parse_time(package, line) {
            self.times.push(time);
        }

        if line.starts_with("thread '") && line.contains(" panicked at ") {
            self.panic_lines_left = PANIC_LINES;
        }
        if self.panic_lines_left > 0 {
            self.panic_lines_left -= 1;
            self.panic_lines.push(line.to_owned());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.passed + self.failed == 0
    }

    pub(super) fn print_slowest(&mut self) {
        if self.times.is_empty() {
            return;
        }

        output::heading("slowest tests");
        self.times
            .sort_by(|left, right| right.seconds.total_cmp(&left.seconds));
        for TestTime { name, seconds } in self.times.iter().take(SLOWEST_TESTS) {
            output::line(&format!("{seconds:>7.1} s  {name}"));
        }
    }

    pub(super) fn print_failures(&self) {
        if self.failed > 0 {
            output::heading("how the tests failed");
            output::line(&self.panic_lines.join("\n"));
        }
    }

    /// Formats the totals as Cargo does, so that tools that count tests find them.
    pub(super) fn summary(&self) -> String {
        format!(
            "test result: ok. {} passed; {} failed; {} ignored",
            self.passed, self.failed, self.ignored
        )
    }
}

/// Finds the number before `word` in `ok. 18 passed; 0 failed; 1 ignored`.
fn find_count(counts: &str, word: &str) -> u64 {
    counts
        .split([';', '.'])
        .find_map(|part| part.trim().strip_suffix(word)?.trim().parse().ok())
        .unwrap_or(0)
}

/// Parses a line such as `test wal::replays ... ok <0.250s>`.
fn parse_time(package: &str, line: &str) -> Option<TestTime> {
    let (name, outcome) = line.strip_prefix("test ")?.split_once(" ... ")?;
    let (_, seconds) = outcome.strip_suffix("s>")?.rsplit_once('<')?;
    Some(TestTime {
        name: format!("{package}: {name}"),
        seconds: seconds.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_all_binaries_are_summed() {
        let mut results = Results::default();
        for line in [
            "test result: ok. 18 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.02s",
            "test a::b ... ok <1.500s>",
            "test a::c ... ignored, full: long",
            "test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1s",
        ] {
            results.add_line("wal", line);
        }

        assert_eq!(
            results.summary(),
            "test result: ok. 20 passed; 0 failed; 1 ignored"
        );
        let time = TestTime {
            name: "wal: a::b".to_owned(),
            seconds: 1.5,
        };
        assert_eq!(results.times, [time]);
    }
}

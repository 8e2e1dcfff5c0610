//! Assertions about the records that a test has written and read back.
//!
//! `cargo xtask test` reruns a failed integration test once, unless its panic message says that records were lost or
//! duplicated. These macros say so, whatever else the message contains.

use std::time::Duration;

use chronik_local::wait;

/// The exit code of `chronik-chaos` for a violated guarantee, and of `chronik-bench` for a failed integrity check.
pub(crate) const VIOLATION: i32 = 5;

/// Like `assert!`, for a condition that is false if a record was lost, duplicated, reordered or changed.
macro_rules! assert_records {
    ($condition:expr $(,)?) => {
        assert_records!($condition, "{}", stringify!($condition))
    };
    ($condition:expr, $($message:tt)+) => {
        assert!($condition, "{}: {}", xtask::test_log::WRONG_RECORDS, format_args!($($message)+))
    };
}

/// Like `assert_eq!`, for values that differ if a record was lost, duplicated, reordered or changed.
macro_rules! assert_records_eq {
    ($left:expr, $right:expr $(,)?) => {
        assert_eq!($left, $right, "{}", xtask::test_log::WRONG_RECORDS)
    };
    ($left:expr, $right:expr, $($message:tt)+) => {
        assert_eq!($left, $right, "{}: {}", xtask::test_log::WRONG_RECORDS, format_args!($($message)+))
    };
}

/// Fails if `chronik-chaos` or `chronik-bench` has exited with a violation. The caller judges all other exit codes.
#[track_caller]
pub(crate) fn assert_no_violation(code: Option<i32>, output: &str) {
    assert_records!(code != Some(VIOLATION), "exit code {VIOLATION}:\n{output}");
}

/// Waits until a read returns the expected records. `read_and_compare` returns `None` if the read itself fails.
///
/// A timeout is an ordinary failure only if no read has succeeded.
#[track_caller]
pub(crate) fn await_expected_records(
    condition: &'static str,
    timeout: Duration,
    mut read_and_compare: impl FnMut() -> Option<bool>,
) {
    let mut has_read = false;
    let waited = wait::until(condition, timeout, || {
        let is_expected = read_and_compare()?;
        has_read = true;
        is_expected.then_some(())
    });

    if let Err(late) = waited {
        assert_records!(!has_read, "{late}");
        panic!("{late}");
    }
}

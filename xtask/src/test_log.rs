//! The texts with which a test tells `cargo xtask test` how to treat it.

/// Followed by a number of seconds. It raises the time limit of the test that prints it.
pub const TIME_LIMIT: &str = "time limit of this test in seconds: ";

/// A test that fails with this text in its output gets no rerun. The drivers of the foreign clients print it too.
pub const WRONG_RECORDS: &str = "records were lost, duplicated or changed";

/// A test that fails with this text in its output gets no rerun.
pub const NODE_PANICKED: &str = "a node has panicked";

/// Begins the name of a test's directory in `target/tmp`. The test's process id and a hyphen follow.
pub const DIR_PREFIX: &str = "pid";

/// Followed by what the machine does not allow. The test then counts as skipped, and not as passed.
pub const SKIPPED: &str = "this test is skipped, in whole or in part, because it needs ";

//! The nightly run: the full tests, longer fuzzing, and the test suites of third-party clients.

use crate::{Outcome, compat, fuzz, test};

const FUZZ_SECONDS: u32 = 60;

pub(crate) fn run() -> Outcome {
    test::run(&test::Options {
        pattern: None,
        full: true,
        require_advisories: true,
    })?;
    fuzz::run(&fuzz::Options {
        seconds: FUZZ_SECONDS,
        targets: Vec::new(),
    })?;
    ["java", "kafka-python", "librdkafka"]
        .into_iter()
        .try_for_each(|suite| compat::run("compat", &[suite.to_owned()]))
}

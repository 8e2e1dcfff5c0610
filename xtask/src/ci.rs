//! The nightly run: everything a change must pass, then the longer checks.

use crate::{Outcome, compat, fuzz, test};

const FUZZ_SECONDS: u32 = 60;

pub(crate) fn run() -> Outcome {
    test::run(&test::Options {
        require_advisories: true,
    })?;
    fuzz::run(&fuzz::Options {
        seconds: FUZZ_SECONDS,
        targets: Vec::new(),
    })?;
    compat::run_all()
}

//! Forwards `compat` and `schemathesis` to the program in `tests/regression/compat`, which needs far more dependencies
//! than xtask.

use clap::Args;
use xtask::step;

use crate::{Outcome, setup};

#[derive(Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) arguments: Vec<String>,
}

pub(crate) fn run(verb: &str, arguments: &[String]) -> Outcome {
    setup::install_missing(&setup::for_all_tests())?;
    setup::install_missing(setup::TO_RUN_CLIENT_SUITES)?;
    let mut program = step::cargo(&["run", "--bin", "compat", "--", verb]);
    step::run(verb, program.args(arguments))
}

//! `check`: checks a stored history with the current rules.

use std::path::Path;

use super::CommandResult;
use super::launch::show;
use crate::run::Plan;
use crate::verdict::compute_verdict;
use crate::{output, proxy, report};

pub(crate) fn check(run_dir: &Path) -> CommandResult {
    if let Some(verdict) = super::proxy::check_again(run_dir)? {
        output::line(proxy::report::render_text(&verdict));
        return Ok(verdict.outcome.exit_code());
    }

    let plan = Plan::read(run_dir)?;
    let (verdict, timeline) =
        compute_verdict(run_dir, plan.target.contract(), &plan.scenario.expect)?;
    report::write_all(run_dir, &plan, &verdict, &timeline)?;
    show(&verdict, run_dir);
    Ok(verdict.outcome.exit_code())
}

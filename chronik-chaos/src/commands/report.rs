//! `report`: regenerates the report pages of a run.

use std::path::Path;

use super::CommandResult;
use crate::run::Plan;
use crate::verdict::compute_verdict;
use crate::{output, report};

pub(crate) fn report(run_dir: &Path) -> CommandResult {
    if super::proxy::check_again(run_dir)?.is_none() {
        let plan = Plan::read(run_dir)?;
        let (verdict, timeline) =
            compute_verdict(run_dir, plan.target.contract(), &plan.scenario.expect)?;
        report::write_all(run_dir, &plan, &verdict, &timeline)?;
    }

    output::line(run_dir.join("report.html").display());
    Ok(0)
}

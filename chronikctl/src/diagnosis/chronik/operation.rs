//! Findings about what a reassignment is waiting for.

use chronik_admin::v1::ReassignmentProgress;
use chronik_admin::{FindingCode, WaitCode};

use crate::diagnosis::Finding;
use crate::output::listed;

/// Explains why a partition's reassignment is still in progress.
pub(crate) fn reassignment_cause(operation: u64, reassignment: &ReassignmentProgress) -> Finding {
    let from = listed(&reassignment.from);
    let to = listed(&reassignment.to);
    let mut evidence = Vec::new();
    if !reassignment.adding.is_empty()
        && let Some(done) = reassignment.entries_done
        && let Some(total) = reassignment.entries_total
    {
        let nodes = listed(&reassignment.adding);
        evidence.push(format!("node {nodes} has copied {done} of {total} entries"));
    }

    if !reassignment.waiting_for.is_empty() {
        evidence.push(format!("waiting for: {}", reassignment.waiting_for));
    }
    let message = format!(
        "{} is being reassigned from {from} to {to}",
        reassignment.group
    );
    let cause = Finding::new(FindingCode::Reassigning, message).with(evidence);
    add_next_step(
        cause,
        operation,
        WaitCode::from_name(&reassignment.waiting_code),
    )
}

/// Waiting does not end a pause, nor a throttle that is lower than the write rate.
fn add_next_step(cause: Finding, operation: u64, wait: Option<WaitCode>) -> Finding {
    if wait == Some(WaitCode::Paused) {
        cause.next(format!("chronikctl rebalance resume {operation}"))
    } else if wait == Some(WaitCode::Throttled) {
        cause.advise("if the copy does not catch up: chronikctl rebalance throttle RATE")
    } else if wait == Some(WaitCode::Backfilling) {
        cause.next("chronikctl storage status")
    } else {
        cause.next(format!("chronikctl wait operation {operation}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_removes_the_cause() {
        let step = |wait| add_next_step(Finding::new(FindingCode::Reassigning, ""), 7, wait);
        assert!(
            step(Some(WaitCode::Paused))
                .next
                .ends_with("rebalance resume 7")
        );
        assert!(
            step(Some(WaitCode::Throttled))
                .advice
                .contains("rebalance throttle")
        );
        assert!(step(None).next.ends_with("wait operation 7"));
    }
}

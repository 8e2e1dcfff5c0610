//! nonmonotonic-poll: a consumer goes back to an earlier offset without a seek. In a consumer group a rebalance can
//! cause this, so it is only counted.

use crate::finding::{Anomaly, Finding, Findings};
use crate::history::{Name, PollMode};

pub(crate) fn check(
    findings: &mut Findings,
    partition: &Name,
    mode: PollMode,
    next: u64,
    got: u64,
    lines: [u64; 2],
) {
    if mode == PollMode::Group {
        return findings.count(Anomaly::NonmonotonicPoll, 1);
    }

    let detail = format!(
        "after offset {} the consumer received offset {got}",
        next.saturating_sub(1)
    );
    findings.report(
        Finding::new(Anomaly::NonmonotonicPoll, detail)
            .place(partition)
            .offset(got)
            .lines(lines),
    );
}

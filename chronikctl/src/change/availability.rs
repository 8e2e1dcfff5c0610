//! Loads the current positions of the replicas, for the check that every command makes before it takes one away.

use std::time::{Duration, Instant};

use chronik_admin::CheckCode;
use chronik_admin::v1::Reassignment;

use crate::change::Plan;
use crate::cluster::{Cluster, Part, Poller, Want};
use crate::diagnosis::restart::{self, Reason};
use crate::exit::Failure;
use crate::session::Session;

/// How long after an election a healthy follower may take to acknowledge the new leader.
const FIRST_RESPONSE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Loads these parts, and returns the reasons that `check` finds. Right after an election no position is known, so the
/// check is then repeated for a moment.
pub(crate) async fn find_reasons(
    poller: &mut Poller<'_>,
    parts: &[Part],
    check: impl Fn(&Cluster) -> Vec<Reason>,
) -> Result<Vec<Reason>, Failure> {
    let want = Want::of(parts);
    let mut reasons = check(poller.refresh(&want).await?);
    let Some(elapsed) = restart::find_latest_election(poller.cluster()) else {
        return Ok(reasons);
    };

    let deadline = Instant::now() + FIRST_RESPONSE_TIME.saturating_sub(elapsed);
    while !reasons.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        reasons = check(poller.refresh(&want).await?);
    }
    Ok(reasons)
}

/// Adds the check that each partition, or the metadata log, stays available with its new replicas.
pub(crate) async fn check_reassignments(
    session: &Session,
    plan: &mut Plan,
    moves: &[Reassignment],
) -> Result<(), Failure> {
    if moves.is_empty() {
        return Ok(());
    }

    let mut poller = Box::new(Poller::new(session));
    let parts = restart::reassignment_parts(Box::pin(poller.uses_admin()).await?);
    let check = |cluster: &Cluster| restart::check_reassignments(cluster, moves);
    let reasons = Box::pin(find_reasons(&mut poller, parts, check)).await?;

    if reasons.is_empty() {
        let message = "writes will not depend on a node that is down, behind or in maintenance";
        plan.check(CheckCode::WouldLoseQuorum, true, message);
    }
    for reason in reasons {
        plan.check(reason.check, false, reason.message);
    }
    Ok(())
}

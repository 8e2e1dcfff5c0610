//! Repeats a report until its verdict is positive.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::exit::{Failure, Verdict};
use crate::output::Report;
use crate::session::Session;

const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Polls until the verdict is positive or the time is up. Retryable errors are retried.
pub(crate) async fn until(
    session: &Session,
    within: Duration,
    mut poll: impl AsyncFnMut() -> Result<Report, Failure>,
) -> Result<Report, Failure> {
    let deadline = Instant::now() + within;
    loop {
        let started = Instant::now();
        let is_last = started >= deadline;
        match poll().await {
            Ok(report) if report.verdict == Verdict::Yes || is_last => return Ok(report),
            Err(failure) if is_last || !failure.error.retryable => return Err(failure),
            _ => {}
        }

        // The admin API returns only what has a problem, whereas Metadata lists every partition each time.
        let duration = started.elapsed();
        let pause = if session.has_admin().await {
            MIN_PAUSE
        } else {
            (duration * 10).clamp(MIN_PAUSE, MAX_PAUSE)
        };
        sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

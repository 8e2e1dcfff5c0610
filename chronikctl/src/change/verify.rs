//! Verifies that a change has taken effect by polling every reachable node. The node that accepted the request knows of
//! it before the others.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use tokio::time::sleep;

use super::observe;
use crate::change::Change;
use crate::change::items::Item;
use crate::exit::{Failure, Verdict};
use crate::kafka::Kafka;
use crate::output::{Report, Warning};

/// Items that have not taken effect yet, by name, with what a node reports instead.
pub(crate) type Pending = BTreeMap<String, String>;

/// Verification timeout; reachable nodes learn of a change almost immediately.
pub(crate) const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls until the condition holds. After the timeout, returns the last result.
pub(crate) async fn poll_until<T>(
    within: Duration,
    is_satisfied: impl Fn(&T) -> bool,
    mut fetch: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + within;
    loop {
        let seen = fetch().await?;
        if is_satisfied(&seen) || Instant::now() >= deadline {
            return Ok(seen);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls every broker until none reports a pending item. A broker that does not respond is not polled again.
pub(crate) async fn poll_brokers(
    kafka: &mut Kafka,
    within: Duration,
    find_pending: impl AsyncFn(&mut Kafka, i32) -> Result<Pending, Failure>,
) -> Result<Pending, Failure> {
    let mut brokers = kafka.nodes();
    poll_responding(kafka, &mut brokers, within, find_pending).await
}

/// Removes the brokers that do not respond from `brokers`.
async fn poll_responding(
    kafka: &mut Kafka,
    brokers: &mut Vec<i32>,
    within: Duration,
    find_pending: impl AsyncFn(&mut Kafka, i32) -> Result<Pending, Failure>,
) -> Result<Pending, Failure> {
    poll_until(within, Pending::is_empty, async || {
        let mut pending = Pending::new();
        for broker in brokers.clone() {
            match find_pending(kafka, broker).await {
                Ok(items) => {
                    let items = items.into_iter();
                    pending
                        .extend(items.map(|(name, why)| (name, format!("node {broker}: {why}"))));
                }
                // With no broker left to ask, nothing can be verified.
                Err(failure) if brokers.len() == 1 => return Err(failure),
                Err(_) => brokers.retain(|other| *other != broker),
            }
        }
        Ok(pending)
    })
    .await
}

/// What the brokers report after a change.
pub(crate) struct Verified {
    /// By the name of the target.
    pub(crate) pending: Pending,
    /// The brokers that responded.
    pub(crate) brokers: Vec<i32>,
}

/// Polls every broker until each reports the new value of every write.
pub(crate) async fn await_writes(
    kafka: &mut Kafka,
    writes: &[Change],
    within: Duration,
) -> Result<Verified, Failure> {
    let find_pending = async |kafka: &mut Kafka, broker: i32| {
        Box::pin(observe::find_pending(kafka, broker, writes)).await
    };
    let mut brokers = kafka.nodes();
    let pending = poll_responding(kafka, &mut brokers, within, find_pending).await?;
    Ok(Verified { pending, brokers })
}

/// The errors with which the cluster answered writes, by the name of the target.
pub(crate) type Rejections = BTreeMap<String, Failure>;

/// Verifies the writes that were not rejected, and returns the outcome of all.
pub(crate) async fn await_items(
    kafka: &mut Kafka,
    writes: &[Change],
    mut rejections: Rejections,
    within: Duration,
) -> Result<Vec<Item>, Failure> {
    // After a timeout it is unknown whether the write was applied.
    rejections.retain(|_, failure| failure.error.code != Code::Deadline);

    let mut accepted = writes.to_vec();
    accepted.retain(|write| !rejections.contains_key(&write.target.to_string()));
    let pending = await_writes(kafka, &accepted, within).await?.pending;

    let items = writes.iter().map(|write| {
        let name = write.target.to_string();
        match rejections.get(&name) {
            Some(failure) => Item::new(&name, Some(failure.error.message.clone())),
            None => Item::accepted(&name, pending.get(&name).cloned()),
        }
    });
    Ok(items.collect())
}

impl Verified {
    /// Gives a report a warning for each pending write, and then a negative verdict.
    pub(crate) fn warn_of_pending(&self, report: &mut Report) {
        for (name, why) in &self.pending {
            report.verdict = Verdict::No;
            report.warnings.push(Warning {
                code: "NOT_VERIFIED".to_owned(),
                message: format!("{name} has not reached all nodes: {why}"),
            });
        }
    }
}

//! Background tasks that poll the cluster and forward the results. The view never blocks on them.

use std::rc::Rc;
use std::time::Duration;

use chronik_admin::Code;
use chronik_admin::v1::{ClusterEvent, EventsRequest, Identity};
use chronik_context::Interaction;
use futures_util::StreamExt;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::data::{Past, Update};
use super::focus::Focus;
use super::state::Event;
use crate::clock;
use crate::cluster::{NodeState, Poller, admin};
use crate::exit::Failure;
use crate::session::Session;

const IDENTITY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause before the stream of events is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// How far back Chronik's events and samples are loaded.
pub(super) const PAST_MS: u64 = 3_600_000;
/// How far back the traffic is inferred from timestamps, in twelve steps.
const INFERRED_PAST: Duration = Duration::from_secs(12 * 60);
/// Window within which events are batched into one update.
const EVENT_BATCH_WINDOW: Duration = Duration::from_millis(50);
const MAX_EVENT_BATCH: usize = 500;
const REPEAT_MS: u64 = 1000;

/// Reads the credentials while a prompt is possible, and fails if the cluster refuses them. A cluster that does not
/// respond is no failure: the dashboard waits for it.
pub(super) async fn log_in(session: &Session) -> Result<(), Failure> {
    session.settings.login.load(Interaction::Allowed)?;
    if let Err(failure) = session.broker().await
        && failure.error.code == Code::Unauthenticated
    {
        return Err(failure);
    }

    match identify(session).await {
        Some(Err(failure)) if failure.error.code == Code::Unauthenticated => Err(failure),
        Some(Ok(Identity {
            role: None,
            principal,
            ..
        })) => {
            let message = format!("{principal} has no role, and the dashboard needs viewer");
            Err(Failure::new(Code::PermissionDenied, message))
        }
        _ => Ok(()),
    }
}

/// Without TLS there is no login to show.
pub(super) async fn identify(session: &Session) -> Option<Result<Identity, Failure>> {
    if !session.settings.login.uses_tls() {
        return None;
    }
    Some(session.identify().await)
}

/// Polls who is logged in, since the role may change.
pub(super) async fn poll_identity(session: Rc<Session>, out: Sender<Event>) {
    while let Some(outcome) = identify(&session).await {
        if let Ok(identity) = outcome {
            _ = out.send(Event::Identified(identity)).await;
        }
        sleep(IDENTITY_INTERVAL).await;
    }
}

/// Polls what the screen wants until the view is closed. The poller decides what is due.
pub(super) async fn poll_cluster(
    session: Rc<Session>,
    mut focus: watch::Receiver<Focus>,
    out: Sender<Event>,
) {
    let mut poller = Box::new(Poller::new(&session));
    let mut has_past = false;
    let mut finished_actions = 0;
    loop {
        let wanted = focus.borrow_and_update().clone();
        let outcome = if wanted.finished_actions > finished_actions {
            poller.refresh(&wanted.want).await
        } else {
            poller.poll(&wanted.want).await
        };
        finished_actions = wanted.finished_actions;

        let needs_past = !has_past && outcome.is_ok();
        let update = match outcome {
            Ok(cluster) => Update::Polled(Box::new(cluster.clone())),
            Err(failure) => Update::Failed(describe_poll_failure(failure)),
        };
        let pause = poller.pause().max(wanted.interval);
        _ = out.send(Event::Scheduled(pause)).await;
        _ = out.send(Event::Update(update)).await;

        if needs_past {
            has_past = true;
            let past = Box::pin(load_past(&session, &mut poller)).await;
            _ = out.send(Event::Update(Update::Past(past))).await;
        }
        if let Ok(Err(_closed)) = timeout(pause, focus.changed()).await {
            return;
        }
    }
}

pub(super) fn describe_poll_failure(failure: Failure) -> String {
    failure
        .node_errors
        .map_or(failure.error.message, String::from)
}

/// Loads the traffic from before the first poll. A node that does not respond merely has no history.
pub(super) async fn load_past(session: &Session, poller: &mut Poller<'_>) -> Past {
    if poller.cluster().admin.is_none() {
        return Past::Rates(poller.past_rates(INFERRED_PAST).await);
    }

    let at_ms = clock::wall_ms();
    let mut nodes = Vec::new();
    for node in &poller.cluster().nodes {
        if node.state != NodeState::Down {
            nodes.extend(admin::node_samples(session, node.id, PAST_MS).await);
        }
    }
    Past::Samples { at_ms, nodes }
}

/// Follows Chronik's events, starting in the recent past; when one node's stream ends, resumes on another. Without the
/// admin API this sends no request, and events are the differences between polls.
pub(super) async fn follow_events(session: Rc<Session>, out: Sender<Event>) {
    let mut request = EventsRequest {
        within_ms: PAST_MS,
        after_ms: 0,
    };
    let mut newest: Vec<ClusterEvent> = Vec::new();
    loop {
        if let Ok(mut stream) = admin::open_events(&session, request).await {
            // Another node has observed the last events at a slightly different time.
            let repeated = newest.clone();
            let is_repeated = |event: &ClusterEvent| {
                repeated.iter().any(|known| {
                    known.message == event.message && event.at_ms < known.at_ms + REPEAT_MS
                })
            };
            while let Some(Ok(first)) = stream.next().await {
                let mut gathered = vec![first];
                while gathered.len() < MAX_EVENT_BATCH
                    && let Ok(Some(Ok(next))) = timeout(EVENT_BATCH_WINDOW, stream.next()).await
                {
                    gathered.push(next);
                }

                let last = gathered.iter().map(|event| event.at_ms).max();
                request = EventsRequest {
                    within_ms: 0,
                    after_ms: last.unwrap_or(request.after_ms),
                };
                newest.clone_from(&gathered);
                gathered.retain(|event| !is_repeated(event));

                if out
                    .send(Event::Update(Update::Events(gathered)))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
        sleep(RECONNECT_PAUSE).await;
    }
}

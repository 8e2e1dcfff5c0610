//! Background tasks that poll the cluster and forward the results. The view never blocks on them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use chronik_admin::client::Client;
use chronik_admin::v1::{
    ClusterView, ClusterViewRequest, EventsRequest, OperationsRequest, RaftStatusRequest,
    TopicListRequest,
};
use chronik_admin::{AdminError, Code};
use futures_util::StreamExt;
use tokio::sync::mpsc::Sender;
use tokio::time::{sleep, timeout};

use super::action::Action;
use super::data::{Data, GroupRow, OffsetRow, Update};
use super::state::Event;
use crate::args::Consent;
use crate::clock;
use crate::commands::group::{describe, list};
use crate::commands::snapshot::{self, WaitOptions};
use crate::commands::{events, node, raft, rebalance};
use crate::exit::Failure;
use crate::mutate::CHANGE;
use crate::output::Tone;
use crate::session::Session;

/// Settings that the view shares with its tasks.
#[derive(Debug)]
pub(super) struct PollSettings {
    pub(super) interval: Cell<Duration>,
    /// Consumer groups take many requests, so they are polled only while displayed.
    pub(super) groups: Cell<bool>,
}

/// Maximum backoff after a failure.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const GROUPS_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of consumer groups described; more would take too long.
const MAX_GROUPS: usize = 100;
/// How far back events from before the view started are loaded.
pub(super) const EVENTS_WITHIN: Duration = Duration::from_secs(3600);
/// Window within which events are batched into one update.
const EVENT_BATCH_WINDOW: Duration = Duration::from_millis(50);
const MAX_EVENT_BATCH: usize = 500;

/// Polls until the view is closed, with at most one poll in flight.
pub(super) async fn poll_all(
    session: Rc<Session>,
    poll_settings: Rc<PollSettings>,
    out: Sender<Event>,
) {
    let mut connection = None;
    let mut pause = MIN_BACKOFF;
    loop {
        let update = poll(&session, &mut connection).await;
        let rest = match &update {
            Update::Failed(_) => {
                pause = (pause * 2).min(MAX_BACKOFF);
                pause / 2
            }
            _ => {
                pause = MIN_BACKOFF;
                poll_settings.interval.get()
            }
        };
        if out.send(Event::Update(update)).await.is_err() {
            return;
        }
        sleep(rest).await;
    }
}

/// Polls everything once, reusing the previous connection if it worked.
pub(super) async fn poll(session: &Session, connection: &mut Option<Client>) -> Update {
    if let Some(client) = connection.take()
        && let Ok(data) = fetch_data(&client).await
    {
        *connection = Some(client);
        return Update::Polled(Box::new(data));
    }
    // The node may have closed the connection because of its age; that is not worth reporting.
    match connect(session).await {
        Ok((client, data)) => {
            *connection = Some(client);
            Update::Polled(Box::new(data))
        }
        Err(failure) => Update::Failed(failure.error.message),
    }
}

/// Connects and runs the first poll.
pub(super) async fn connect(session: &Session) -> Result<(Client, Data), Failure> {
    let (client, data) = session
        .query(|client| async move { fetch_data(&client).await })
        .await?;
    session.check_cluster(&data.cluster.cluster_id)?;
    Ok((client, data))
}

async fn fetch_data(client: &Client) -> Result<Data, AdminError> {
    let (mut cluster, mut raft) = (client.cluster(), client.raft());
    let (mut topics, mut placement) = (client.topics(), client.placement());
    let view = client.with_timeout(cluster.view(ClusterViewRequest {}));
    let status = client.with_timeout(raft.status(RaftStatusRequest {
        group: String::new(),
        all: true,
    }));
    let list = client.with_timeout(topics.list(TopicListRequest {
        internal: true,
        usage: false,
    }));
    let operations =
        client.with_timeout(placement.operations(OperationsRequest { operation_id: None }));
    let (view, status, list, operations) = tokio::join!(view, status, list, operations);
    let view: ClusterView = view?;
    Ok(Data {
        at_ms: clock::wall_ms(),
        cluster: view,
        raft: status?,
        topics: list?,
        operations: operations?,
    })
}

/// Polls consumer groups over the Kafka protocol while they are displayed.
pub(super) async fn poll_groups(
    session: Rc<Session>,
    poll_settings: Rc<PollSettings>,
    out: Sender<Event>,
) {
    loop {
        if poll_settings.groups.get()
            && let Ok(groups) = groups(&session).await
            && out
                .send(Event::Update(Update::Groups(groups)))
                .await
                .is_err()
        {
            return;
        }
        sleep(GROUPS_INTERVAL).await;
    }
}

pub(super) async fn groups(session: &Session) -> Result<Vec<GroupRow>, Failure> {
    let mut kafka = session.kafka().await?;
    let (known, _) = list::read(&mut kafka).await;
    let mut rows = Vec::new();
    for summary in known.iter().take(MAX_GROUPS) {
        // A group that was deleted in the meantime is correctly omitted.
        let Ok(group) = describe::read(&mut kafka, &summary.group).await else {
            continue;
        };
        let positions = group.partitions.iter().map(|position| OffsetRow {
            partition: format!("{}/{}", position.topic, position.partition),
            committed: position.committed,
            end: position.end,
            lag: position.lag,
            below_start: position.below_start,
        });
        rows.push(GroupRow {
            group: group.group.clone(),
            state: group.state.clone(),
            members: group.members.len() as u64,
            coordinator: group.coordinator,
            lag: group.total_lag,
            committed: group.partitions.iter().map(|one| one.committed).sum(),
            partitions: positions.collect(),
        });
    }
    Ok(rows)
}

/// Follows events, starting in the recent past; when one node's stream ends, resumes on another.
pub(super) async fn follow_events(session: Rc<Session>, out: Sender<Event>) {
    let within_ms = u64::try_from(EVENTS_WITHIN.as_millis()).unwrap_or(u64::MAX);
    let mut request = EventsRequest {
        within_ms,
        after_ms: 0,
    };
    loop {
        if let Ok(mut stream) = events::open(&session, request).await {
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
                if out
                    .send(Event::Update(Update::Events(gathered)))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
        sleep(MIN_BACKOFF).await;
    }
}

/// Plans an action by running the equivalent command as a dry run.
pub(super) async fn plan(session: Rc<Session>, action: Action, out: Sender<Event>) {
    let lines = planned(&session, &action).await;
    let plan = lines.map_err(|failure| describe_failure(&failure));
    // The view may have been closed meanwhile.
    _ = out.send(Event::Planned(action, plan)).await;
}

async fn planned(session: &Session, action: &Action) -> Result<Vec<(Tone, String)>, Failure> {
    let consent = Consent {
        dry_run: true,
        ..Consent::default()
    };
    let report = execute(session, action, consent).await?;
    Ok([report.headlines, report.footers].concat())
}

/// Checks that the plan is still the confirmed one; the cluster may have changed while the user was reading it.
async fn check(
    session: &Session,
    action: &Action,
    confirmed: &[(Tone, String)],
) -> Result<(), Failure> {
    let now = planned(session, action).await?;
    let is_change = |(_, line): &&(Tone, String)| line.starts_with(CHANGE);
    match now
        .iter()
        .filter(is_change)
        .eq(confirmed.iter().filter(is_change))
    {
        true => Ok(()),
        false => Err(Failure::new(
            Code::Stale,
            "nothing was changed: the plan is stale; press A to see the new one",
        )),
    }
}

/// Executes a confirmed action.
pub(super) async fn act(
    session: Rc<Session>,
    action: Action,
    confirmed: Vec<(Tone, String)>,
    out: Sender<Event>,
) {
    // The user has seen the plan, and has typed the context's name if required.
    let consent = Consent {
        dry_run: false,
        yes: true,
        confirm: Some(session.settings.context.name.clone()),
        ..Consent::default()
    };
    let session = Session {
        settings: session.settings.clone(),
        command_line: Some(action.command()),
    };
    let outcome = match check(&session, &action, &confirmed).await {
        Ok(()) => execute(&session, &action, consent).await,
        Err(failure) => Err(failure),
    };
    let done = match outcome {
        Ok(report) => {
            let lines: Vec<&str> = report
                .headlines
                .iter()
                .map(|(_, line)| line.as_str())
                .collect();
            match report.verdict.code() {
                0 => Ok(lines.join("; ")),
                _ => Err(lines.join("; ")),
            }
        }
        Err(failure) => Err(describe_failure(&failure)),
    };
    _ = out.send(Event::Done(done)).await;
}

async fn execute(
    session: &Session,
    action: &Action,
    consent: Consent,
) -> Result<crate::output::Report, Failure> {
    match action {
        Action::StepDown { group } => {
            raft::transfer_leadership(session, group, None, consent).await
        }
        Action::Transfer { group, to } => {
            raft::transfer_leadership(session, group, Some(*to), consent).await
        }
        Action::Drain { node } => node::drain_now(session, *node, consent).await,
        Action::Undrain { node } => node::undrain_now(session, *node, consent).await,
        Action::SnapshotGroup { group } => {
            let max_wait = WaitOptions::none(consent);
            snapshot::create(session, None, Some(group), &max_wait).await
        }
        Action::SnapshotNode { node } => {
            let max_wait = WaitOptions::none(consent);
            snapshot::create(session, Some(*node), None, &max_wait).await
        }
        Action::Rebalance => rebalance::balance_now(session, consent).await,
        Action::Throttle { rate } => rebalance::throttle_now(session, *rate, consent).await,
        Action::Pause { operation } => rebalance::pause_now(session, *operation, consent).await,
        Action::Resume { operation } => rebalance::resume_now(session, *operation, consent).await,
        Action::Cancel { operation } => rebalance::cancel_now(session, *operation, consent).await,
        Action::RollBack { operation } => {
            rebalance::roll_back_now(session, *operation, consent).await
        }
    }
}

fn describe_failure(failure: &Failure) -> String {
    match failure.error.hint.as_str() {
        "" => failure.error.message.clone(),
        hint => format!("{}  (next: {hint})", failure.error.message),
    }
}

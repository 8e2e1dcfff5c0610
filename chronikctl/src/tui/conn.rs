//! Background tasks that poll the cluster and forward the results. The view never blocks on them.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{
    ClusterEvent, ClusterView, ClusterViewRequest, EventsRequest, GroupLagRequest, GroupLags,
    Identity, OperationsRequest, RaftStatusRequest, TopicListRequest, TransactionListRequest,
};
use chronik_admin::{AdminError, Code};
use chronik_context::Interaction;
use futures_util::StreamExt;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::action::Action;
use super::data::{Data, Detail, OffsetRow, Subject, Update};
use super::form;
use super::state::Event;
use crate::args::Consent;
use crate::change::operation;
use crate::cli;
use crate::clock;
use crate::cluster::admin;
use crate::cluster::configs::topic_settings;
use crate::cluster::kafka::lookup::offset_bounds;
use crate::commands::{CommandOutput, txn};
use crate::exit::Failure;
use crate::output::{Printer, Report};
use crate::session::{Dashboard, Proposal, Session};

/// Maximum backoff after a failure.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const MIN_BACKOFF: Duration = Duration::from_millis(500);
/// Minimum interval for consumer groups and for the details of a topic or group.
const SLOW_INTERVAL: Duration = Duration::from_secs(2);
/// With many consumer groups, the pause is this many times as long as the request took.
const GROUPS_PAUSE_FACTOR: u32 = 10;
const MAX_GROUPS_PAUSE: Duration = Duration::from_secs(15);
/// How far back events from before the view started are loaded.
pub(super) const EVENTS_WITHIN: Duration = Duration::from_secs(3600);
/// Window within which events are batched into one update.
const EVENT_BATCH_WINDOW: Duration = Duration::from_millis(50);
const MAX_EVENT_BATCH: usize = 500;
const REPEAT_MS: u64 = 1000;

/// Reads the credentials while a prompt is possible, and fails if the cluster refuses them. A cluster that does not
/// respond is no failure: the dashboard waits for it.
pub(super) async fn log_in(session: &Session) -> Result<(), Failure> {
    session.settings.login.load(Interaction::Allowed)?;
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
    session.settings.context.access.tls_files()?;
    Some(session.identify().await)
}

/// Polls who is logged in, since the role may change.
pub(super) async fn poll_identity(session: Rc<Session>, out: Sender<Event>) {
    while let Some(outcome) = identify(&session).await {
        if let Ok(identity) = outcome {
            _ = out.send(Event::Identified(identity)).await;
        }
        sleep(MAX_BACKOFF).await;
    }
}

/// Polls until the view is closed, with at most one poll in flight.
pub(super) async fn poll_all(
    session: Rc<Session>,
    interval: Rc<Cell<Duration>>,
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
            Update::Polled(data) => {
                pause = MIN_BACKOFF;
                data.poll_interval(interval.get())
            }
            _ => interval.get(),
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
        Err(failure) => Update::Failed(
            failure
                .node_errors
                .map_or(failure.error.message, String::from),
        ),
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
    let mut cluster = client.cluster();
    let mut raft = client.raft();
    let mut topics = client.topics();
    let mut placement = client.placement();
    let view = client.with_timeout(cluster.view(ClusterViewRequest {}));
    let status = client.with_timeout(raft.status(RaftStatusRequest {
        group: String::new(),
        all: true,
    }));
    let list = client.with_timeout(topics.list(TopicListRequest {
        internal: true,
        usage: true,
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

/// Polls the lag of all consumer groups.
pub(super) async fn poll_groups(
    session: Rc<Session>,
    interval: Rc<Cell<Duration>>,
    out: Sender<Event>,
) {
    loop {
        let started = Instant::now();
        let outcome = fetch_groups(&session).await;
        let pause = match outcome {
            Ok(_) => (started.elapsed() * GROUPS_PAUSE_FACTOR).min(MAX_GROUPS_PAUSE),
            Err(_) => Duration::ZERO,
        };
        if out
            .send(Event::Update(Update::Groups(outcome)))
            .await
            .is_err()
        {
            return;
        }
        sleep(pause.max(SLOW_INTERVAL).max(interval.get())).await;
    }
}

pub(super) async fn fetch_groups(session: &Session) -> Result<GroupLags, String> {
    let fetch = |client: Client| async move {
        let mut groups = client.groups();
        client
            .with_timeout(groups.lag(GroupLagRequest::default()))
            .await
    };
    let lags = session.query(fetch).await.map(|(_, lags)| lags);
    let lags = lags.and_then(|lags| session.check_cluster(&lags.cluster_id).map(|()| lags));
    let lags = lags.map_err(|failure| failure.error.message)?;
    if lags.groups.is_empty() && !lags.unreachable_nodes.is_empty() {
        Err("a node is unreachable, and the others coordinate no consumer group".to_owned())
    } else {
        Ok(lags)
    }
}

/// Polls the displayed topic, consumer group or transactions.
pub(super) async fn poll_details(
    session: Rc<Session>,
    mut subjects: watch::Receiver<Option<Subject>>,
    out: Sender<Event>,
) {
    loop {
        let subject = subjects.borrow_and_update().clone();
        if let Some(subject) = subject {
            let outcome = fetch_detail(&session, &subject).await;
            let update = Update::Detail(subject, outcome.map_err(|failure| failure.error.message));
            _ = out.send(Event::Update(update)).await;
        }
        if let Ok(Err(_closed)) = timeout(SLOW_INTERVAL, subjects.changed()).await {
            return;
        }
    }
}

pub(super) async fn fetch_detail(session: &Session, subject: &Subject) -> Result<Detail, Failure> {
    let topic = match subject {
        Subject::Topic(topic) => topic,
        Subject::Transactions => {
            let transactions =
                txn::list::fetch(session, &TransactionListRequest::default()).await?;
            return Ok(Detail {
                transactions,
                ..Detail::default()
            });
        }
        Subject::Group(group) => {
            let describe = Action::new(String::new(), "group describe", Some(group));
            let report = run_command(session, describe.arguments()).await?;
            let detail = serde_json::from_value(report.data);
            return detail.map_err(|error| Failure::new(Code::Internal, error.to_string()));
        }
    };

    let mut kafka = session.verified_kafka().await?;
    let settings = topic_settings(&mut kafka, topic).await?;
    let (start, end) = offset_bounds(&mut kafka, topic).await;
    let partitions = end.into_iter().map(|(partition, end)| OffsetRow {
        topic: topic.clone(),
        partition,
        start: start.get(&partition).copied(),
        end: Some(end),
        ..OffsetRow::default()
    });

    Ok(Detail {
        partitions: partitions.collect(),
        settings,
        ..Detail::default()
    })
}

/// Follows events, starting in the recent past; when one node's stream ends, resumes on another.
pub(super) async fn follow_events(session: Rc<Session>, out: Sender<Event>) {
    let within_ms = u64::try_from(EVENTS_WITHIN.as_millis()).unwrap_or(u64::MAX);
    let mut request = EventsRequest {
        within_ms,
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
        sleep(MIN_BACKOFF).await;
    }
}

/// Runs an action's command, which waits with its plan until the user confirms or declines it.
pub(super) async fn run_action(session: Rc<Session>, action: Action, out: Sender<Event>) {
    let (proposals, mut proposed) = channel(1);
    let command_line = action.arguments();
    let mut session = Session::new(session.settings.clone());
    session.dashboard = Some(Dashboard {
        command_line,
        proposals,
    });

    let mut command = pin!(async {
        match &action {
            Action::Rebalance => operation::balance_now(&session, Consent::default()).await,
            Action::Command { .. } => run_command(&session, action.arguments()).await,
        }
    });

    let mut is_confirmed = false;
    let outcome = loop {
        let Proposal { lines, confirm } = tokio::select! {
            outcome = &mut command => break outcome,
            Some(proposal) = proposed.recv() => proposal,
        };
        let (relay, answer) = oneshot::channel();
        _ = out
            .send(Event::Proposed(
                action.clone(),
                Proposal {
                    lines,
                    confirm: relay,
                },
            ))
            .await;
        if answer.await.is_err() {
            return;
        }
        is_confirmed = confirm.send(()).is_ok();
    };

    let outcome = match outcome {
        Ok(report) if report.verdict.code() == 0 => Ok(summarize(&action, &report)),
        Ok(report) => Err(summarize(&action, &report)),
        Err(failure) => Err(describe_failure(&failure)),
    };
    let event = match outcome {
        outcome if is_confirmed => Event::Done(outcome),
        Ok(why) => Event::NothingToDo(action.clone(), why),
        Err(why) => Event::Planned(action.clone(), Err(why)),
    };
    _ = out.send(event).await;
}

/// Puts a command's output on one line.
fn summarize(action: &Action, report: &Report) -> String {
    let lines: Vec<String> = match (report.headlines.as_slice(), report.verdict.code()) {
        ([], 0) => vec![format!("done: {}", action.title())],
        ([], _) => {
            let text = Printer::default().render(report).unwrap_or_default();
            text.lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect()
        }
        // The screen shows an operation's progress.
        (_, 0) if report.kind == "OperationList" => vec![format!("submitted: {}", action.title())],
        (headlines, _) => headlines.iter().map(|(_, line)| line.clone()).collect(),
    };

    let warnings = report
        .warnings
        .iter()
        .map(|warning| warning.message.clone());
    lines
        .into_iter()
        .chain(warnings)
        .collect::<Vec<_>>()
        .join("; ")
}

async fn run_command(session: &Session, arguments: Vec<String>) -> Result<Report, Failure> {
    let parsed = form::parse(arguments).map_err(Failure::usage)?;
    match Box::pin(cli::run(session, &parsed.command)).await? {
        CommandOutput::Report(report) => Ok(*report),
        CommandOutput::Printed(verdict) => Ok(Report {
            verdict,
            ..Report::default()
        }),
    }
}

fn describe_failure(failure: &Failure) -> String {
    match failure.error.hint.as_str() {
        "" => failure.error.message.clone(),
        // The dashboard cannot override a check.
        _ if failure.error.code == Code::Blocked => failure.error.message.clone(),
        hint => format!("{}  (next: {hint})", failure.error.message),
    }
}

//! Background tasks that poll the cluster and forward the results. The view never blocks on them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{
    ClusterView, ClusterViewRequest, EventsRequest, GroupLagRequest, GroupLags, OperationsRequest,
    RaftStatusRequest, TopicListRequest,
};
use chronik_admin::{AdminError, Code};
use futures_util::StreamExt;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::action::Action;
use super::data::{Data, Detail, OffsetRow, Subject, Update};
use super::form;
use super::state::Event;
use crate::args::Consent;
use crate::commands::config::topic_settings;
use crate::commands::topic::offset_bounds;
use crate::commands::{CommandOutput, events, rebalance};
use crate::exit::Failure;
use crate::mutate::CHANGE;
use crate::output::{Printer, Report, Tone};
use crate::session::Session;
use crate::{cli, clock};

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
            _ => {
                pause = MIN_BACKOFF;
                interval.get()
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
    lags.map_err(|failure| failure.error.message)
}

/// Polls the details of the displayed topic or consumer group.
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

async fn fetch_detail(session: &Session, subject: &Subject) -> Result<Detail, Failure> {
    let topic = match subject {
        Subject::Topic(topic) => topic,
        Subject::Group(group) => {
            let describe = Action::new(String::new(), "group describe", Some(group));
            let report = run_command(session, describe.arguments(&[])).await?;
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
        members: Vec::new(),
    })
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
    let report = execute(session, action, true).await?;
    Ok([report.headlines, report.footers].concat())
}

/// Checks that the plan is still the confirmed one; the cluster may have changed while the user was reading it.
async fn check(
    session: &Session,
    action: &Action,
    confirmed: &[(Tone, String)],
) -> Result<(), Failure> {
    if !action.is_planned_by_cluster() {
        return Ok(());
    }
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
            "nothing was changed: the plan is stale; press a to see the new one",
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
    let session = Session {
        settings: session.settings.clone(),
        command_line: Some(action.arguments(&[])),
    };
    let outcome = match check(&session, &action, &confirmed).await {
        Ok(()) => execute(&session, &action, false).await,
        Err(failure) => Err(failure),
    };
    let done = match outcome {
        Ok(report) if report.verdict.code() == 0 => Ok(summarize(&action, &report)),
        Ok(report) => Err(summarize(&action, &report)),
        Err(failure) => Err(describe_failure(&failure)),
    };
    _ = out.send(Event::Done(done)).await;
}

/// Puts a command's output on one line.
fn summarize(action: &Action, report: &Report) -> String {
    let lines: Vec<String> = match (report.headlines.as_slice(), report.verdict.code()) {
        ([], 0) => vec![format!("done: {}", action.title())],
        ([], _) => {
            let text = Printer::default().render(report).unwrap_or_default();
            let squeeze = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
            text.lines().map(squeeze).collect()
        }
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

/// Unless it is a dry run, the user has seen the plan, and has typed the context's name if that is required.
async fn execute(session: &Session, action: &Action, dry_run: bool) -> Result<Report, Failure> {
    let context = &session.settings.context.name;
    if *action == Action::Rebalance {
        let consent = Consent {
            dry_run,
            confirm: Some(context.clone()),
            ..Consent::default()
        };
        return rebalance::balance_now(session, consent).await;
    }
    let consent = match dry_run {
        true => "--dry-run".to_owned(),
        false => format!("--confirm={context}"),
    };
    run_command(session, action.arguments(&[consent])).await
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
        hint => format!("{}  (next: {hint})", failure.error.message),
    }
}

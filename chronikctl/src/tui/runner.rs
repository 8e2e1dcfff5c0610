//! Runs an action through the command line, and relays its plan and its outcome to the view.

use std::pin::pin;
use std::rc::Rc;

use chronik_admin::Code;
use chronik_admin::v1::ClusterEvent;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::oneshot;

use super::action::Action;
use super::data::Update;
use super::form;
use super::observed::ACTION_EVENT;
use super::state::Event;
use crate::args::Consent;
use crate::change::operation;
use crate::commands::CommandOutput;
use crate::exit::Failure;
use crate::output::{Printer, Report};
use crate::session::{Dashboard, Proposal, Session};
use crate::{cli, clock};

/// Runs an action's command, which waits with its plan until the user confirms or declines it.
pub(super) async fn run_action(session: Rc<Session>, action: Action, out: Sender<Event>) {
    let (proposals, mut proposed) = channel(1);
    let command_line = action.arguments();
    let mut session = session.for_same_cluster();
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

        let event = ClusterEvent {
            at_ms: clock::wall_ms(),
            kind: ACTION_EVENT.to_owned(),
            message: format!("confirmed here: {}", action.title()),
            ..ClusterEvent::default()
        };
        _ = out.send(Event::Update(Update::Events(vec![event]))).await;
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
        hint if failure.error.code == Code::Blocked => {
            format!("{}  (on the command line: {hint})", failure.error.message)
        }
        hint => format!("{}  (next: {hint})", failure.error.message),
    }
}

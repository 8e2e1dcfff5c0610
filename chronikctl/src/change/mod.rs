//! The single path for every change: checks, plan, confirmation, journal, execution, wait, verification.

pub(crate) mod access;
pub(crate) mod availability;
pub(crate) mod batch;
mod checks;
pub(crate) mod configs;
pub(crate) mod data_loss;
pub(crate) mod deletion;
pub(crate) mod document;
pub(crate) mod items;
pub(crate) mod journal;
pub(crate) mod log_level;
pub(crate) mod maintenance;
pub(crate) mod mover;
mod observe;
pub(crate) mod offsets;
pub(crate) mod operation;
pub(crate) mod partitions;
pub(crate) mod propagation;
pub(crate) mod resend;
pub(crate) mod retention;
pub(crate) mod snapshot;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod units;
pub(crate) mod verify;
mod write;

use std::future::Future;

use chronik_admin::{CheckCode, Code};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::oneshot;

use crate::args::Consent;
use crate::exit::Failure;
use crate::output::{self, Report, Tone, note};
use crate::session::{Dashboard, Proposal, Session};

pub(crate) use checks::Check;
pub(crate) use write::{Change, Target, Value};

/// What a command is about to do, determined before it acts.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct Plan {
    pub(crate) context: String,
    /// Whether confirmation requires the context's name.
    pub(crate) protected: bool,
    pub(crate) cluster_id: String,
    /// One-sentence description of the action.
    pub(crate) action: String,
    /// The checks that were run, with their results.
    pub(crate) checks: Vec<Check>,
    /// The changes and their consequences in words, one per line.
    pub(crate) changes: Vec<String>,
    /// Each value that is written. An action that sets no value, such as a scrub or a restart, has none.
    pub(crate) writes: Vec<Change>,
    /// The command that shows the outcome.
    pub(crate) status_command: String,
    /// The ID by which a retried request is recognized.
    pub(crate) request_id: String,
    /// The ids of the topics that the writes concern. The journal keeps them, so that an undo leaves a new topic with the
    /// same name alone.
    #[serde(skip)]
    pub(crate) topics: topics::PlannedTopics,
    /// The request that this plan undoes.
    #[serde(skip)]
    pub(crate) undoes: Option<String>,
    /// Whether the action listens for Ctrl-C itself, and must not be cancelled while it finishes a request.
    #[serde(skip)]
    pub(crate) handles_signals: bool,
}

impl Plan {
    pub(crate) fn new(session: &Session, cluster_id: &str, action: impl Into<String>) -> Plan {
        let context = &session.settings.context;
        Plan {
            context: context.name.clone(),
            protected: context.protect,
            cluster_id: cluster_id.to_owned(),
            action: action.into(),
            checks: Vec::new(),
            changes: Vec::new(),
            writes: Vec::new(),
            status_command: "chronikctl status".to_owned(),
            request_id: uuid::Uuid::new_v4().to_string(),
            topics: topics::PlannedTopics::default(),
            undoes: None,
            handles_signals: false,
        }
    }

    pub(crate) fn check(&mut self, code: CheckCode, passed: bool, message: impl Into<String>) {
        self.checks.push(Check::new(code, passed, message));
    }

    /// Adds a write, and the line that describes it.
    pub(crate) fn write(
        &mut self,
        target: Target,
        before: impl Into<Value>,
        after: impl Into<Value>,
    ) {
        let change = Change::new(target, before, after);
        self.changes.push(change.to_string());
        self.writes.push(change);
    }

    /// Adds a write without a line, for a command that summarizes its writes or describes their consequences instead.
    pub(crate) fn record(
        &mut self,
        target: Target,
        before: impl Into<Value>,
        after: impl Into<Value>,
    ) {
        self.writes.push(Change::new(target, before, after));
    }

    /// Adds a line for the operator to read before confirming.
    pub(crate) fn change(&mut self, line: impl Into<String>) {
        self.changes.push(line.into());
    }

    fn report(&self, consent: &Consent) -> Report {
        let mut report = Report::of("Plan", &self.cluster_id, self);
        report
            .headlines
            .push((Tone::Strong, format!("{} (dry run)", self.action)));
        report.footers = self.lines(consent);
        for hint in checks::list_hints(&self.checks, consent) {
            report
                .footers
                .push((Tone::Warn, format!("  next     {hint}")));
        }
        report
    }

    /// Prints the plan on standard error, so that the log of a script has it too.
    fn print(&self, consent: &Consent) {
        let cluster = match self.cluster_id.as_str() {
            "" => String::new(),
            id => format!(" (cluster {id})"),
        };
        note(&format!(
            "{} in context {}{cluster}",
            self.action, self.context
        ));
        for (_, line) in self.lines(consent) {
            note(&line);
        }
    }

    fn lines(&self, consent: &Consent) -> Vec<(Tone, String)> {
        let checks = self.checks.iter().map(|check| {
            let Check { code, message, .. } = check;
            if check.passed {
                (Tone::Good, format!("  ok       {message}"))
            } else if check.blocks(consent) {
                (Tone::Bad, format!("  failed   {code}: {message}"))
            } else {
                (Tone::Warn, format!("  accepted {code}: {message}"))
            }
        });
        let changes = self.changes.iter();
        let changes = changes.map(|change| (Tone::Plain, format!("  change   {change}")));
        checks.chain(changes).collect()
    }
}

/// Executes the plan if the checks pass and the operator confirms. `act` executes, waits and verifies.
pub(crate) async fn execute(
    session: &Session,
    consent: &Consent,
    mut plan: Plan,
    act: impl Future<Output = Result<Report, Failure>>,
) -> Result<Report, Failure> {
    // The writes decide whether records are deleted, whichever command has planned them.
    let writes = plan.writes.clone();
    Box::pin(data_loss::check(
        session,
        &mut plan,
        &writes,
        data_loss::Affected::new(),
    ))
    .await;

    let enforced = checks::enforce(&plan.checks, consent);
    if consent.dry_run && enforced.is_ok() {
        return Ok(plan.report(consent));
    }

    if let Some(dashboard) = &session.dashboard {
        enforced?;
        propose(session, dashboard, plan.lines(consent)).await?;
    } else {
        debug_assert!(
            plan.checks
                .iter()
                .all(|check| consent.offers_override(check.code)),
            "the command lacks the flag that overrides one of its checks: {:?}",
            plan.checks
        );
        plan.print(consent);
        enforced?;
        confirm(session, consent)?;
    }

    let entry = journal::begin(session, &plan);
    let outcome = tokio::select! {
        biased;
        // Polled first: the action knows best how to resume after an interruption.
        outcome = act => outcome,
        // An error means that the signal handler is unavailable, so no interruption can occur.
        Ok(()) = tokio::signal::ctrl_c(), if !plan.handles_signals => Err(interrupted(&plan)),
    };

    let summary = match &outcome {
        Ok(report) => format!("exit {}", report.verdict.code()),
        Err(failure) => format!("exit {}: {}", failure.code(), failure.error.message),
    };
    journal::finish(session, entry, summary);
    outcome
}

fn interrupted(plan: &Plan) -> Failure {
    let message = format!(
        "interrupted: the change may still be applied (request {})",
        plan.request_id
    );
    Failure::interrupted(message).hint(plan.status_command.as_str())
}

/// Applies the context's protection to a command that writes as it runs, and therefore has no plan.
pub(crate) fn confirm_stream(
    session: &Session,
    typed: Option<&str>,
    action: &str,
) -> Result<(), Failure> {
    let context = &session.settings.context;
    let name = &context.name;
    if context.check_change(typed)? || !context.protect {
        return Ok(());
    }

    match output::prompt(&format!("{name} is protected. Type its name to {action}:")) {
        None => {
            let message = format!(
                "nothing was changed: context {name} is protected, and there is no terminal for the confirmation prompt"
            );
            Err(Failure::declined(message).hint(format!("add --confirm {name}")))
        }
        Some(reply) if reply == *name => Ok(()),
        Some(_) => Err(Failure::declined("nothing was changed: declined")),
    }
}

async fn propose(
    session: &Session,
    dashboard: &Dashboard,
    lines: Vec<(Tone, String)>,
) -> Result<(), Failure> {
    session.settings.context.check_change(None)?;
    let (confirm, confirmed) = oneshot::channel();
    _ = dashboard.proposals.send(Proposal { lines, confirm }).await;
    confirmed
        .await
        .map_err(|_| Failure::declined("nothing was changed: declined"))
}

fn confirm(session: &Session, consent: &Consent) -> Result<(), Failure> {
    let context = &session.settings.context;
    let name = &context.name;
    if context.check_change(consent.confirm.as_deref())? {
        return Ok(());
    }

    match (consent.yes, context.protect) {
        (true, false) => return Ok(()),
        (true, true) => {
            let message = format!("PROTECTED: context {name} is protected, --yes is not enough");
            return Err(Failure::new(Code::Blocked, message).hint(format!("add --confirm {name}")));
        }
        (false, _) => {}
    }

    let (prompt, is_yes): (String, fn(&str, &str) -> bool) = if context.protect {
        (
            format!("{name} is protected. Type its name to continue:"),
            |reply, name| reply == name,
        )
    } else {
        ("Continue? [y/N]".to_owned(), |reply, _| {
            matches!(reply, "y" | "Y" | "yes")
        })
    };

    match output::prompt(&prompt) {
        None => {
            let consent = if context.protect {
                format!("--confirm {name}")
            } else {
                "--yes".to_owned()
            };
            let message = "nothing was changed: there is no terminal for the confirmation prompt";
            let hint = format!("add {consent}, or --dry-run to see what would be done");
            Err(Failure::declined(message).hint(hint))
        }
        Some(reply) if is_yes(&reply, name) => Ok(()),
        Some(_) => Err(Failure::declined("nothing was changed: declined")),
    }
}

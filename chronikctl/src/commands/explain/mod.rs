//! `chronikctl explain`: explains the state of a resource. Each cause comes with evidence from the nodes and the next
//! command to run.

mod group;
mod node;
mod operation;
mod partition;

use chronik_admin::FindingCode;
use chronik_admin::v1::{ClusterView, Reason};
use clap::Subcommand;
use schemars::JsonSchema;
use serde::Serialize;

use crate::config::Settings;
use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;

pub(crate) use node::{
    DISK_FULL_PERCENT, HALF_FAILED, MAX_LAG_MS, Subject, node_causes, unreachable_cause,
};
pub(crate) use partition::{remedy_for_lost_data, remedy_for_lost_majority};

#[derive(Debug, Subcommand)]
pub(crate) enum Explain {
    /// Why a partition, or `meta`, has no leader, lags, or is being reassigned
    #[command(after_help = "Examples:\n  chronikctl explain partition orders/3")]
    Partition(partition::Args),
    /// Why a node is unreachable, not ready, out of disk space, or lagging
    #[command(after_help = "Examples:\n  chronikctl explain node 3")]
    Node(node::Args),
    /// Why a consumer group is not making progress
    #[command(after_help = "Examples:\n  chronikctl explain group billing")]
    Group(group::Args),
    /// Why the reassignments of an operation have not completed
    #[command(after_help = "Examples:\n  chronikctl explain operation 4711")]
    Operation(operation::Args),
}

/// The state of a resource and its causes.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Explanation {
    subject: String,
    /// The current state, as a sentence.
    state: String,
    /// Empty if there is no problem.
    causes: Vec<Cause>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Cause {
    pub(crate) code: String,
    /// The cause, as a sentence.
    pub(crate) message: String,
    /// The evidence, one sentence per item.
    pub(crate) evidence: Vec<String>,
    /// What to do that no command does; may be empty.
    pub(crate) advice: String,
    /// The next command to run; may be empty.
    pub(crate) next: String,
}

pub(crate) async fn run(session: &Session, explain: &Explain) -> Result<Report, Failure> {
    match explain {
        Explain::Partition(args) => partition::run(session, args).await,
        Explain::Node(args) => node::run(session, args).await,
        Explain::Group(args) => group::run(session, args).await,
        Explain::Operation(args) => operation::run(session, args).await,
    }
}

impl Cause {
    /// Creates a finding with the advice of its code.
    pub(crate) fn new(code: FindingCode, message: impl Into<String>) -> Cause {
        Cause::reported(code.name(), message).advise(code.advice())
    }

    /// Creates a finding that a node has reported, whose code this version may not know.
    pub(crate) fn reported(code: &str, message: impl Into<String>) -> Cause {
        Cause {
            code: code.to_owned(),
            message: message.into(),
            evidence: Vec::new(),
            advice: String::new(),
            next: String::new(),
        }
    }

    pub(crate) fn kind(&self) -> FindingCode {
        FindingCode::from_name(&self.code)
    }

    pub(crate) fn with(mut self, evidence: impl IntoIterator<Item = String>) -> Cause {
        self.evidence.extend(evidence);
        self
    }

    pub(crate) fn next(mut self, command: impl Into<String>) -> Cause {
        self.next = command.into();
        self
    }

    pub(crate) fn advise(mut self, advice: impl Into<String>) -> Cause {
        self.advice = advice.into();
        self
    }

    /// Returns the advice and then the command, each on its own line so that the command can be copied.
    pub(crate) fn remedy_lines(&self, indent: &str) -> Vec<(Tone, String)> {
        let lines = [("->  ", &self.advice), ("$ ", &self.next)].into_iter();
        let lines = lines.filter(|(_, text)| !text.is_empty());
        let lines = lines.map(|(mark, text)| (Tone::Dim, format!("{indent}{mark}{text}")));
        lines.collect()
    }
}

impl From<&Reason> for Cause {
    /// A node's hint is either a command or advice.
    fn from(reason: &Reason) -> Cause {
        let cause = Cause::reported(&reason.code, &reason.message);
        if reason.hint.starts_with("chronikctl ") {
            cause.next(&reason.hint)
        } else {
            cause.advise(&reason.hint)
        }
    }
}

/// Returns the reason with this code for which the cluster is unhealthy.
pub(crate) fn find_reason(view: &ClusterView, code: FindingCode) -> Option<&Reason> {
    let mut reasons = view.health.iter().flat_map(|health| &health.reasons);
    reasons.find(|reason| reason.code == code.name())
}

fn render(settings: &Settings, cluster_id: &str, mut explanation: Explanation) -> Report {
    for cause in &mut explanation.causes {
        cause.next = settings.with_cluster_flags(&cause.next);
    }
    let Explanation {
        subject,
        state,
        causes,
    } = &explanation;
    let mut report = Report::of("Explanation", cluster_id, &explanation);
    let (tone, verdict) = match causes.len() as u64 {
        0 => (Tone::Good, "no problems found".to_owned()),
        count => (Tone::Strong, plural(count, "finding")),
    };
    let headline = format!("{subject}: {state}: {verdict}");
    report.headlines.push((tone, headline));

    for cause in causes {
        let first = format!("! {}  {}", cause.code, cause.message);
        report.footers.push((Tone::Bad, first));
        let evidence = cause.evidence.iter();
        let lines = evidence.map(|line| (Tone::Plain, format!("    {line}")));
        report.footers.extend(lines);
        report.footers.extend(cause.remedy_lines("    "));
    }

    report
}

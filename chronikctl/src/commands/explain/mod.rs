//! `chronikctl explain`: explains the state of a resource. Each cause comes with evidence from the nodes and the next
//! command to run.

mod group;
mod node;
mod operation;
mod partition;

use clap::Subcommand;
use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;

pub(crate) use node::{DISK_FULL_PERCENT, node_causes};
pub(crate) use partition::remedy_for_lost_majority;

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
    /// The next command to run; empty if no action is needed.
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
    pub(crate) fn new(code: &str, message: impl Into<String>) -> Cause {
        Cause {
            code: code.to_owned(),
            message: message.into(),
            evidence: Vec::new(),
            next: String::new(),
        }
    }

    pub(crate) fn with(mut self, evidence: impl IntoIterator<Item = String>) -> Cause {
        self.evidence.extend(evidence);
        self
    }

    pub(crate) fn next(mut self, command: impl Into<String>) -> Cause {
        self.next = command.into();
        self
    }
}

fn render(cluster_id: &str, explanation: &Explanation) -> Report {
    let Explanation {
        subject,
        state,
        causes,
    } = explanation;
    let mut report = Report::of("Explanation", cluster_id, explanation);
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
        if !cause.next.is_empty() {
            let next = format!("    ->  {}", cause.next);
            report.footers.push((Tone::Dim, next));
        }
    }
    report
}

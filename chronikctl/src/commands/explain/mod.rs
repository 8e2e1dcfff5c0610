//! `chronikctl explain`: explains the state of a resource. Each cause comes with evidence from the nodes and the next
//! command to run.

mod group;
mod latency;
mod node;
mod partition;

use clap::Subcommand;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::diagnosis::{Finding, is_complete};
use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;
use crate::views::reading::report_unavailable;

pub(crate) use latency::Latency;

#[derive(Debug, Subcommand)]
pub(crate) enum Explain {
    /// Why a partition, or `meta`, has no leader, lags, or is being reassigned
    #[command(after_help = "Examples:\n  chronikctl explain partition orders/3")]
    Partition(partition::Args),
    /// Why a node is unreachable, not ready, out of disk space, lagging, or slow
    #[command(after_help = "Examples:\n  chronikctl explain node 3")]
    Node(node::Args),
    /// Why a consumer group is not making progress
    #[command(after_help = "Examples:\n  chronikctl explain group billing")]
    Group(group::Args),
    /// Why producing is slow: the slowest node, and whether it waits for its disk, followers, a CPU or a quota
    #[command(
        alias = "slow",
        after_help = "Examples:\n  chronikctl explain latency\n  chronikctl explain latency --node 2 --since 15m -o wide"
    )]
    Latency(latency::Args),
}

/// The state of a resource and its causes.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Explanation {
    subject: String,
    /// The current state, as a sentence.
    state: String,
    /// Empty if there is no problem.
    causes: Vec<Finding>,
}

pub(crate) async fn run(session: &Session, explain: &Explain) -> Result<Report, Failure> {
    match explain {
        Explain::Partition(args) => partition::run(session, args).await,
        Explain::Latency(args) => latency::run(session, args).await,
        Explain::Node(args) => node::run(session, args).await,
        Explain::Group(args) => group::run(session, args).await,
    }
}

/// Renders an explanation together with what the cluster did not tell.
fn render_with_gaps(cluster: &Cluster, explanation: Explanation) -> Report {
    let mut report = render(&cluster.id, explanation);
    if !is_complete(cluster) {
        report.headlines[0].0 = Tone::Strong;
    }
    report_unavailable(&mut report, cluster);
    report
}

fn render(cluster_id: &str, explanation: Explanation) -> Report {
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

    append_causes(&mut report, causes);
    report
}

fn append_causes(report: &mut Report, causes: &[Finding]) {
    for cause in causes {
        let first = format!("! {}  {}", cause.code, cause.message);
        report.footers.push((Tone::Bad, first));
        let evidence = cause.evidence.iter();
        let lines = evidence.map(|line| (Tone::Plain, format!("    {line}")));
        report.footers.extend(lines);
        report.footers.extend(cause.remedy_lines("    "));
    }
}

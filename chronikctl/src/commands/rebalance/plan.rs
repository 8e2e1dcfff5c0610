//! `chronikctl rebalance plan`: shows which replicas would move. The plan can be saved to a file and applied later, if
//! nothing has changed.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use chronik_admin::placement::TRAFFIC;

use crate::args::duration;
use crate::cluster::placement;
use crate::exit::Failure;
use crate::output::{Report, Tone, note};
use crate::session::Session;
use crate::views::placement::{DRAIN_CAVEAT, render};

const DRAIN: &str = "drain";
const FILL: &str = "fill";
const DEFAULT_SPAN: Duration = Duration::from_secs(3600);
/// A shorter span would be a single sample.
const MIN_SPAN: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Goal of the plan; `balance` evens out replicas, their bytes and leaders; `leaders` copies nothing; `traffic` evens out the bytes written to leaders; `drain` empties a node; `fill` only moves replicas onto a node
    #[arg(long, value_name = "GOAL", default_value = "balance", value_parser = ["balance", "leaders", TRAFFIC, DRAIN, FILL])]
    goal: String,
    /// For the goal `traffic`: the past span over which the mean is taken; by default 1h
    #[arg(long = "since", value_name = "TIME", value_parser = duration)]
    over: Option<Duration>,
    /// For the goals `drain` and `fill`: the node
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    /// Instead, add replicas to all topics that have fewer than this
    #[arg(short = 'r', long = "replicas", value_name = "COUNT", conflicts_with_all = ["goal", "node"],
          value_parser = clap::value_parser!(u32).range(1..=15))]
    replication_factor: Option<u32>,
    /// Give only this topic that replication factor, even if it has more replicas
    #[arg(long, value_name = "TOPIC", requires = "replication_factor")]
    topic: Option<String>,
    /// Save the plan to this file, for `rebalance apply`
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let goal = args.goal.as_str();
    if matches!(goal, DRAIN | FILL) != args.node.is_some() {
        return Err(Failure::usage(
            "--goal drain and --goal fill need --node, and no other goal takes it",
        ));
    }
    if args
        .over
        .is_some_and(|over| goal != TRAFFIC || over < MIN_SPAN)
    {
        return Err(Failure::usage(
            "--since needs --goal traffic, and a span of at least 10s",
        ));
    }

    let plan = match args.replication_factor {
        Some(factor) => {
            placement::request_plan(
                session,
                placement::replication_request(factor, args.topic.clone()),
            )
            .await?
        }
        None if goal == TRAFFIC => {
            placement::plan_traffic(session, args.over.unwrap_or(DEFAULT_SPAN)).await?
        }
        None => placement::plan(session, goal, args.node).await?,
    };
    let mut report = render(&plan, session.settings.printer.is_human_readable());
    if goal == DRAIN && placement::is_client_side(session).await? {
        report.footers.push((Tone::Warn, DRAIN_CAVEAT.to_owned()));
    }

    if let Some(file) = &args.save {
        let text = report.json();
        fs::write(file, text)
            .map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
        if !plan.reassignments.is_empty() {
            note(&format!("chronikctl rebalance apply {}", file.display()));
        }
    }
    Ok(report)
}

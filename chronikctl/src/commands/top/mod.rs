//! `chronikctl top`: who and what is busiest right now.

mod clients;
mod keys;
mod members;
mod partitions;

use clap::Subcommand;

use crate::cluster::{Cluster, Part, Reading, Topic, Want};
use crate::exit::Failure;
use crate::output::{Cell, Report, Tone, plural};
use crate::session::Session;

pub(crate) use clients::TopClients;
pub(crate) use keys::TopKeys;
pub(crate) use partitions::TopPartitions;

const DEFAULT_LIMIT: u32 = 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Top {
    #[command(subcommand)]
    subject: Option<Subject>,
    #[command(flatten)]
    clients: clients::Args,
}

#[derive(Debug, Subcommand)]
enum Subject {
    /// Shows who produces and consumes, the noisiest client first; this is the default
    #[command(
        aliases = ["client", "connections"],
        after_help = "Examples:\n  chronikctl top clients -w\n  chronikctl top clients --topic orders --sort in    # who produces to this topic\n  chronikctl top clients --by principal\n  chronikctl top clients --by software\n  chronikctl top clients --sort errors -o wide"
    )]
    Clients(clients::Args),
    /// Shows hot partitions, and how far each is above the mean of its topic
    #[command(
        alias = "partition",
        after_help = "Examples:\n  chronikctl top partitions\n  chronikctl top partitions --topic orders --sample 10s\n  chronikctl top partitions --node 2 --sort size"
    )]
    Partitions(partitions::Args),
    /// Finds hot keys by reading a sample of a topic's recent records
    #[command(
        alias = "key",
        after_help = "Examples:\n  chronikctl top keys orders\n  chronikctl top keys orders --partition 3 --since 5m --sort bytes"
    )]
    Keys(Box<keys::Args>),
}

// The flags that all rankings have.
#[derive(Debug, Default, PartialEq, clap::Args)]
struct Selection {
    /// Only this topic
    #[arg(short, long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The number of rows [default: 20]
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=500))]
    limit: Option<u32>,
}

impl Selection {
    /// With the nodes, the admin API is the source. It needs no ACLs, and wakes no hibernating partition.
    fn want(&self, parts: &[Part]) -> Want {
        let mut want = Want::of(parts);
        want.parts.insert(Part::Nodes);
        if let Some(topic) = &self.topic {
            want.parts.insert(Part::Topics);
            want = want.topic(topic);
        }
        want
    }

    /// An internal topic is shown only if it is named.
    fn topics<'a>(&self, cluster: &'a Cluster) -> Vec<&'a Topic> {
        let topics = cluster.topics.iter();
        topics
            .filter(|topic| self.topic.is_some() || !topic.is_internal)
            .collect()
    }

    fn limit(&self) -> u32 {
        self.limit.unwrap_or(DEFAULT_LIMIT)
    }

    /// Keeps the first rows, and returns a line about the others.
    fn truncate<T>(&self, rows: &mut Vec<T>, noun: &str) -> Option<(Tone, String)> {
        let total = rows.len();
        rows.truncate(self.limit() as usize);
        if rows.len() == total {
            return None;
        }

        let line = format!(
            "{} of {}; -n shows more",
            rows.len(),
            plural(total as u64, noun)
        );
        Some((Tone::Dim, line))
    }
}

pub(crate) async fn run(session: &Session, top: &Top) -> Result<Report, Failure> {
    let Some(subject) = &top.subject else {
        return Box::pin(clients::run(session, &top.clients)).await;
    };
    if top.clients != clients::Args::default() {
        return Err(
            Failure::usage("give the flags of `top` after the name of what it ranks")
                .hint("chronikctl top partitions --topic TOPIC"),
        );
    }

    match subject {
        Subject::Clients(args) => Box::pin(clients::run(session, args)).await,
        Subject::Partitions(args) => Box::pin(partitions::run(session, args)).await,
        Subject::Keys(args) => Box::pin(keys::run(session, args)).await,
    }
}

/// Sorts the largest first, and the unknown last.
fn sort_descending<T>(rows: &mut [T], weight_of: impl Fn(&T) -> Option<f64>) {
    rows.sort_by(|first, second| {
        let first = weight_of(first).unwrap_or(-1.0);
        let second = weight_of(second).unwrap_or(-1.0);
        second.total_cmp(&first)
    });
}

/// Divides two figures, unless one is unknown or the divisor is zero.
fn divide(part: Reading<f64>, whole: Reading<f64>) -> Option<f64> {
    let whole = whole.get()?;
    if whole > 0.0 {
        Some(part.get()? / whole)
    } else {
        None
    }
}

fn share_cell(share: Option<f64>) -> Cell {
    Cell::maybe(share.map(|share| format!("{:.0}%", share * 100.0)))
}

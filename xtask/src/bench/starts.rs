//! Starts three nodes in every order, all at once or with some late or absent, and measures the time until a topic is
//! created and clients produce to it through each node, or the nodes report why they cannot.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use chronik_local::{ChronikOptions, Cluster, foreign, probe, wait};
use clap::Args;

use super::cell::median;
use crate::error::XtaskError;
use crate::{Outcome, output, step};

const ORDERS: [[usize; 3]; 6] = [
    [1, 2, 3],
    [1, 3, 2],
    [2, 1, 3],
    [2, 3, 1],
    [3, 1, 2],
    [3, 2, 1],
];
const BOUND: Duration = Duration::from_secs(5);
const PARTITIONS: i32 = 3;
const REPLICAS: i16 = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// Number of starts on empty data; after each, the nodes restart in four more ways with their existing data
    #[arg(long, default_value_t = 50)]
    rounds: usize,
    /// A server to measure instead of this checkout's
    #[arg(long)]
    server: Option<PathBuf>,
}

/// The durations of one kind of start, and how many elections each needed.
struct Starts {
    name: &'static str,
    /// Number of Raft groups that exist by then, each needing one election: the metadata group and the topics'
    /// partitions.
    groups: u64,
    seconds: Vec<f64>,
    elections: Vec<u64>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    foreign::require("kcat", "apt-get install -y kcat")?;
    let server = step::server(options.server.as_deref())?;
    // Each kind of start leaves one more topic for the next.
    let mut kinds = [
        Starts::new("all at once, on empty data", 1),
        Starts::new("all at once", 1),
        Starts::new("one is absent", 2),
        Starts::new("it comes late", 3),
        Starts::new("two are absent, and why is said", 4),
    ];
    for round in 0..options.rounds {
        one_round(&server, ORDERS[round % ORDERS.len()], &mut kinds)?;
    }
    output::heading(
        "seconds until a topic was created and kcat had delivered a record by way of each node",
    );
    output::line(
        "                                  starts     min  median     max  elections: fewest  most  groups",
    );
    kinds.iter().for_each(|kind| output::line(&kind.row()));
    let count = |count: fn(&Starts) -> usize| kinds.iter().map(count).sum::<usize>();
    match (count(Starts::late), count(Starts::raced)) {
        (0, 0) => Ok(()),
        (late, raced) => Err(XtaskError::Refused(format!(
            "{late} starts took more than {BOUND:?}, {raced} needed more than one election for a group"
        ))),
    }
}

fn one_round(server: &Path, order: [usize; 3], kinds: &mut [Starts; 5]) -> Outcome {
    let [empty, kept, absent, late, lonely] = kinds;
    let [first, second, last] = order;
    let dir = step::temp_dir("bench")?;
    let mut cluster = ChronikOptions::new(server, dir.path()).cluster(order.len())?;
    let begun = Instant::now();
    cluster.spawn(&order)?;
    cluster.await_ready(&order)?;
    create(&cluster, last, "first")?;
    produce(&cluster, &order, "first")?;
    // In a new cluster, the topic's elections happened after it was ready.
    empty.note(begun, elections(&cluster, &order)?);

    kill(&mut cluster, &order)?;
    kept.start(&mut cluster, &order, &order, "second")?;
    kill(&mut cluster, &order)?;
    absent.start(&mut cluster, &[first, second], &[first, second], "third")?;
    late.start(&mut cluster, &[last], &order, "fourth")?;
    kill(&mut cluster, &order)?;

    let begun = Instant::now();
    cluster.spawn(&[first])?;
    wait::until("the names of the nodes that are missing", BOUND * 2, || {
        let (is_ready, why) = cluster.node(first).readiness()?;
        (!is_ready && why.contains("do not answer")).then_some(())
    })
    .map_err(|late| XtaskError::Refused(late.to_string()))?;
    lonely.note(begun, elections(&cluster, &[first])?);
    Ok(())
}

fn kill(cluster: &mut Cluster, ids: &[usize]) -> Outcome {
    for id in ids {
        cluster.node_mut(*id).kill()?;
    }
    Ok(())
}

fn create(cluster: &Cluster, id: usize, topic: &str) -> Outcome {
    let address = cluster.node(id).kafka_address();
    match probe::create_topic(address, topic, PARTITIONS, REPLICAS) {
        Ok(0) => Ok(()),
        refused => Err(XtaskError::Refused(format!(
            "a node that is ready does not create a topic: {refused:?}"
        ))),
    }
}

/// Produces through each of these nodes, with a client that has only that node as its bootstrap server.
fn produce(cluster: &Cluster, ids: &[usize], topic: &str) -> Outcome {
    let dir = step::temp_dir("bench")?;
    let record = dir.path().join("record");
    fs::write(&record, "a record").map_err(XtaskError::file("write", &record))?;
    for id in ids {
        let bootstrap = cluster.node(*id).kafka_address().to_string();
        let mut kcat = Command::new("kcat");
        kcat.args(["-P", "-b", &bootstrap, "-t", topic])
            .arg(&record);
        foreign::run("kcat -P", &mut kcat)?;
    }
    Ok(())
}

impl Starts {
    fn new(name: &'static str, topics: u64) -> Starts {
        Starts {
            name,
            groups: 1 + topics * u64::from(PARTITIONS.unsigned_abs()),
            seconds: Vec::new(),
            elections: Vec::new(),
        }
    }

    /// Starts `ids`, after which the nodes in `running` are up.
    fn start(
        &mut self,
        cluster: &mut Cluster,
        ids: &[usize],
        running: &[usize],
        topic: &str,
    ) -> Outcome {
        let begun = Instant::now();
        cluster.spawn(ids)?;
        cluster.await_ready(ids)?;
        let elections = elections(cluster, running)?;
        let last = ids.last().expect("a node starts");
        create(cluster, *last, topic)?;
        produce(cluster, running, topic)?;
        self.note(begun, elections);
        Ok(())
    }

    fn note(&mut self, begun: Instant, elections: u64) {
        self.seconds.push(begun.elapsed().as_secs_f64());
        self.elections.push(elections);
    }

    fn late(&self) -> usize {
        let late = |seconds: &&f64| **seconds > BOUND.as_secs_f64();
        self.seconds.iter().filter(late).count()
    }

    fn raced(&self) -> usize {
        let raced = |elections: &&u64| **elections > self.groups;
        self.elections.iter().filter(raced).count()
    }

    fn row(&self) -> String {
        let seconds = self.seconds.iter().copied();
        let least = seconds.clone().fold(f64::INFINITY, f64::min);
        let most = seconds.clone().fold(0.0, f64::max);
        format!(
            "{:<34} {:>5} {least:>7.2} {:>7.2} {most:>7.2} {:>18} {:>5} {:>7}",
            self.name,
            self.seconds.len(),
            median(seconds),
            self.elections.iter().min().copied().unwrap_or(0),
            self.elections.iter().max().copied().unwrap_or(0),
            self.groups,
        )
    }
}

/// Returns how often any of these nodes became the leader of a Raft group.
fn elections(cluster: &Cluster, ids: &[usize]) -> Result<u64, XtaskError> {
    const METRIC: &str = "chronik_raft_election_count ";
    let count = |id: &usize| {
        let page = probe::http_ok(cluster.node(*id).admin_address()?, "/metrics")?;
        let line = page.lines().find_map(|line| line.strip_prefix(METRIC))?;
        line.trim().parse::<u64>().ok()
    };
    let counts: Option<Vec<u64>> = ids.iter().map(count).collect();
    let unreadable = || XtaskError::Unreadable {
        tool: "/metrics",
        text: METRIC.to_owned(),
    };
    counts
        .map(|counts| counts.iter().sum())
        .ok_or_else(unreadable)
}

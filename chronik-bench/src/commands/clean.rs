//! `clean`: lists and removes the topics and consumer groups that killed runs have left.
//!
//! A name proves that the tool has created it (see [`Owner`]). A run is alive if the end offsets of its topics move,
//! which its heartbeat ensures. No clocks are compared, so the run may be on any host.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use crate::cli::ClusterArguments;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::safety::removal::{self, OwnGroup};
use crate::safety::{self, Broker, Owner};
use crate::topic::{Cluster, Offsets, TopicLayout};
use crate::{output, units};

/// Three heartbeats.
const IDLE_MIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) const HELP: &str = "\
Examples:
  chronik-bench clean -b localhost:9092 --dry-run
  chronik-bench clean -c staging --kept --yes

Only names that chronik-bench has generated are considered, never a topic named with --topic or the canary's.";

#[derive(Debug, Args)]
pub(crate) struct CleanArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// Also delete the topics of runs with --keep
    #[arg(long)]
    kept: bool,
    /// How long a run must write nothing to count as dead; a live run writes a heartbeat every second
    #[arg(long, value_parser = units::duration, default_value = "30s")]
    idle: Duration,
    /// Only list what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Delete without asking
    #[arg(short, long)]
    yes: bool,
    /// The context's name, to clean a protected context in scripts; implies --yes
    #[arg(long, value_name = "CONTEXT", requires = "context")]
    confirm: Option<String>,
}

/// What would be deleted of one run.
#[derive(Default)]
struct Leftovers {
    topics: Vec<TopicLayout>,
    groups: Vec<OwnGroup>,
    /// The end offsets of the topics when they were found.
    end_offsets: Offsets,
}

type Runs = BTreeMap<Owner, Leftovers>;

pub(crate) fn run(arguments: &CleanArguments) -> Result<Exit, BenchError> {
    if arguments.idle < IDLE_MIN {
        return Err(BenchError::Usage(format!(
            "--idle must be at least {IDLE_MIN:?}, or a live run could look dead"
        )));
    }
    if !arguments.dry_run {
        arguments
            .cluster
            .context
            .confirm_change(arguments.confirm.as_deref())?;
    }

    let client = arguments.cluster.connect()?;
    let cluster = Cluster::connect(client.bootstrap(), &client)?;
    let brokers = safety::list_brokers(&cluster, &client)?;

    let mut runs = find_runs(&cluster, &brokers, arguments.kept)?;
    watch_runs(&cluster, &mut runs, arguments.idle)?;
    if runs.is_empty() {
        output::line("nothing to delete");
        return Ok(Exit::Pass);
    }

    print_leftovers(&brokers, &runs);
    if arguments.dry_run {
        return Ok(Exit::Pass);
    }
    let has_consent = arguments.yes || arguments.confirm.is_some();
    if !has_consent && !safety::ask_user("Delete them?") {
        return Err(BenchError::Usage(
            "nothing was deleted; add --yes to delete what is listed".to_owned(),
        ));
    }

    // The user may have taken a long time to answer.
    skip_live_runs(&cluster, &mut runs)?;
    for (owner, leftovers) in &runs {
        let names: Vec<String> = leftovers
            .topics
            .iter()
            .map(|topic| topic.name.clone())
            .collect();
        removal::retry_after_failover(&client, |cluster| removal::delete_topics(cluster, &names))?;
        if !leftovers.groups.is_empty() {
            removal::delete_groups(&client, *owner)?;
        }
        output::line(&format!("cleaned up after run {}", owner.name()));
    }
    Ok(Exit::Pass)
}

fn find_runs(
    cluster: &Cluster,
    brokers: &[Broker],
    includes_kept: bool,
) -> Result<Runs, BenchError> {
    // A run creates its heartbeat topic before any group. So if we see a group now, we see that topic below.
    let mut runs = Runs::new();
    for broker in brokers {
        for group in removal::list_own_groups(broker)? {
            runs.entry(group.owner).or_default().groups.push(group);
        }
    }

    for name in cluster.list_topics()? {
        let Some(owner) = Owner::from_name(&name) else {
            continue;
        };
        if owner.keeps_topics() && !includes_kept && name != owner.heartbeat_topic() {
            output::line(&format!(
                "skipping topic {name}: its run had --keep; --kept deletes it"
            ));
            continue;
        }

        let leftovers = runs.entry(owner).or_default();
        if let Some(layout) = cluster.layout(&name)? {
            leftovers
                .end_offsets
                .extend(read_end_offsets(cluster, &layout)?);
            leftovers.topics.push(layout);
        }
    }
    Ok(runs)
}

/// Keeps only the runs that write nothing for this long.
fn watch_runs(cluster: &Cluster, runs: &mut Runs, idle: Duration) -> Result<(), BenchError> {
    if !runs.is_empty() {
        output::note(&format!(
            "watching for up to {idle:?} which runs are still alive"
        ));
    }

    let begin = Instant::now();
    while !runs.is_empty() && begin.elapsed() < idle {
        thread::sleep(POLL_INTERVAL);
        skip_live_runs(cluster, runs)?;
    }
    Ok(())
}

fn skip_live_runs(cluster: &Cluster, runs: &mut Runs) -> Result<(), BenchError> {
    let mut live = BTreeSet::new();
    for (owner, leftovers) in runs.iter() {
        let mut end_offsets = Offsets::new();
        for topic in &leftovers.topics {
            end_offsets.extend(read_end_offsets(cluster, topic)?);
        }
        if end_offsets != leftovers.end_offsets {
            output::line(&format!("skipping run {}: it is alive", owner.name()));
            live.insert(*owner);
        }
    }

    runs.retain(|owner, _| !live.contains(owner));
    Ok(())
}

/// Returns no offsets for a topic that its run has deleted meanwhile. A partition without a leader is an error, because
/// a live run could not write to it either.
fn read_end_offsets(cluster: &Cluster, topic: &TopicLayout) -> Result<Offsets, BenchError> {
    let offsets = cluster.end_offsets(std::slice::from_ref(topic));
    if offsets.is_err() && !cluster.list_topics()?.contains(&topic.name) {
        return Ok(Offsets::new());
    }
    offsets
}

fn print_leftovers(brokers: &[Broker], runs: &Runs) {
    for (owner, leftovers) in runs {
        output::line(&format!("run {} has left:", owner.name()));
        let sizes = removal::measure_topics(brokers, &leftovers.topics);
        for topic in &leftovers.topics {
            let size = removal::describe_size(sizes.get(&topic.name).copied());
            output::line(&format!("  topic {} ({size})", topic.name));
        }
        for group in &leftovers.groups {
            output::line(&format!("  group {}", group.name));
        }
    }
}

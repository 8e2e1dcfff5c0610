//! `clean`: lists and removes the topics and consumer groups that killed runs have left.
//!
//! A name proves that the tool has created it (see [`Owner`]). A run is alive if the end offsets of its topics move,
//! which its heartbeat ensures. No clocks are compared, so the run may be on any host.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use chronik_client::FoundTopic;
use clap::Args;

use crate::cli::ClusterArguments;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::safety::removal::{self, Cleaner};
use crate::safety::{self, Broker, Owner};
use crate::topic::{Cluster, Offsets};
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
    topics: BTreeSet<FoundTopic<Owner>>,
    groups: BTreeSet<String>,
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
    let mut cleaner = removal::create_cleaner(&client, &brokers)?;

    let mut runs = find_runs(&mut cleaner, arguments.kept)?;
    watch_runs(&mut cleaner, &mut runs, arguments.idle)?;
    if runs.is_empty() {
        output::line("nothing to delete");
        return Ok(Exit::Pass);
    }

    print_leftovers(&cluster, &brokers, &runs)?;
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
    skip_live_runs(&mut cleaner, &mut runs)?;
    for (owner, leftovers) in &runs {
        cleaner.delete_topics::<Owner>(|topic| leftovers.topics.contains(topic))?;
        if !leftovers.groups.is_empty() {
            cleaner.delete_groups::<Owner>(|name| leftovers.groups.contains(name))?;
        }
        output::line(&format!("cleaned up after run {}", owner.name()));
    }
    Ok(Exit::Pass)
}

fn find_runs(cleaner: &mut Cleaner, includes_kept: bool) -> Result<Runs, BenchError> {
    // A run creates its heartbeat topic before any group. So if we see a group now, we see that topic below.
    let mut runs = Runs::new();
    for group in cleaner.list_groups::<Owner>()? {
        if let Some(owner) = Owner::from_name(&group.name) {
            runs.entry(owner).or_default().groups.insert(group.name);
        }
    }

    for topic in cleaner.list_topics::<Owner>()? {
        let Some(owner) = topic.owner else { continue };
        let name = &topic.name;
        if owner.keeps_topics() && !includes_kept && *name != owner.heartbeat_topic() {
            output::line(&format!(
                "skipping topic {name}: its run had --keep; --kept deletes it"
            ));
            continue;
        }
        runs.entry(owner).or_default().topics.insert(topic);
    }

    for leftovers in runs.values_mut() {
        leftovers.end_offsets = cleaner.read_end_offsets(&leftovers.topics)?;
    }
    Ok(runs)
}

/// Keeps only the runs that write nothing for this long.
fn watch_runs(cleaner: &mut Cleaner, runs: &mut Runs, idle: Duration) -> Result<(), BenchError> {
    if !runs.is_empty() {
        output::note(&format!(
            "watching for up to {idle:?} which runs are still alive"
        ));
    }

    let begin = Instant::now();
    while !runs.is_empty() && begin.elapsed() < idle {
        thread::sleep(POLL_INTERVAL);
        skip_live_runs(cleaner, runs)?;
    }
    Ok(())
}

fn skip_live_runs(cleaner: &mut Cleaner, runs: &mut Runs) -> Result<(), BenchError> {
    let mut live = BTreeSet::new();
    for (owner, leftovers) in runs.iter() {
        if cleaner.read_end_offsets(&leftovers.topics)? != leftovers.end_offsets {
            output::line(&format!("skipping run {}: it is alive", owner.name()));
            live.insert(*owner);
        }
    }

    runs.retain(|owner, _| !live.contains(owner));
    Ok(())
}

fn print_leftovers(cluster: &Cluster, brokers: &[Broker], runs: &Runs) -> Result<(), BenchError> {
    for (owner, leftovers) in runs {
        let mut layouts = Vec::new();
        for topic in &leftovers.topics {
            layouts.extend(cluster.layout(&topic.name)?);
        }

        output::line(&format!("run {} has left:", owner.name()));
        let sizes = removal::measure_topics(brokers, &layouts);
        for topic in &leftovers.topics {
            let size = removal::describe_size(sizes.get(&topic.name).copied());
            output::line(&format!("  topic {} ({size})", topic.name));
        }
        for group in &leftovers.groups {
            output::line(&format!("  group {group}"));
        }
    }
    Ok(())
}

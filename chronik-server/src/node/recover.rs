//! `chronik-server recover plan | apply`: restarts a cluster from the stopped nodes that survived the loss of its
//! metadata majority.
//!
//! The plan file holds what each survivor has, and every survivor derives the same new catalog from it. `apply` only
//! replaces the metadata log with that catalog; the partitions follow it when the node starts.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::plan::recovery::{ClusterPlan, PlanError, Survey, Survivor};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::server::log_options;
use crate::clock;
use crate::config::Config;
use crate::shard::offline::{Found, OfflineLog};
use crate::shard::{StoppedLog, StoppedLogError};
use crate::storage::data_dir::{DataDir, DataDirError, DirectoryIdentity};

/// What the command line asks for.
#[derive(Clone, Debug)]
pub enum RecoverRequest {
    /// Add this node to the plan file, and print the plan.
    Plan {
        file: PathBuf,
        /// The observer zone to promote; once the file names one, it stays.
        promoted_zone: Option<String>,
    },
    Apply {
        file: PathBuf,
        /// The nodes whose loss the operator accepts; none without `--accept-data-loss`.
        accepted_loss: Option<BTreeSet<NodeId>>,
    },
}

/// Why nothing was recovered.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct RecoverError(#[from] Cause);

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Log(#[from] StoppedLogError),
    #[error("the log cannot be opened")]
    Verify(#[from] chronik_wal::OpenError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error("cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is not a recovery plan of this version ({reason}); choose another file", path.display())]
    NotAPlan { path: PathBuf, reason: String },
    #[error(
        "node {0} is not in the plan; add it with `recover plan` before applying the plan anywhere"
    )]
    NotInPlan(NodeId),
    #[error(
        "the plan is stale: the logs of node {0} have changed since it was made; if no node has applied it yet, run `recover plan` again, and otherwise see docs/recovery.md"
    )]
    Stale(NodeId),
    #[error(
        "node {node} is not in the plan, but is still running at {address}; stop it, and add it with `recover plan` if it has its data"
    )]
    StillRunning { node: NodeId, address: String },
    #[error(
        "nothing was changed, because acknowledged records may be lost; to carry out this plan, add --accept-data-loss, and name its lost nodes with --lost-nodes:\n\n{0}"
    )]
    NoConsent(String),
    #[error(
        "nothing was changed, because --lost-nodes must name exactly the lost nodes of the plan; is this the final file, with every survivor?\n\n{0}"
    )]
    OtherLoss(String),
}

const MAGIC: &[u8] = b"chronik recovery plan\n";
/// Far above five survivors of `cluster.max_partitions` partitions each.
const MAX_PLAN_BYTES: u64 = 256 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  chronik-server --config chronik.toml recover plan recovery.plan
      on each surviving node in turn, stopped, passing the file on: adds the node and prints what may be lost
  chronik-server --config chronik.toml recover apply recovery.plan --accept-data-loss --lost-nodes 1,2
      on each surviving node, with the final file; it can be repeated
  chronik-server --config chronik.toml recover plan recovery.plan --promote-zone west
      after the loss of the zone with the voters: plans to continue in the observer zone west

See docs/runbooks/lost-majority.md and docs/lost-zone.md.";

pub(super) fn command() -> Command {
    let file = Arg::new("file")
        .value_name("PLAN")
        .help("The plan file")
        .required(true)
        .value_parser(value_parser!(PathBuf));
    let consent = Arg::new("accept-data-loss")
        .long("accept-data-loss")
        .help("Confirm that the other nodes are lost, with every record that only they held")
        .action(ArgAction::SetTrue);
    let lost_nodes = Arg::new("lost-nodes")
        .long("lost-nodes")
        .value_name("IDS")
        .help("The nodes that are lost; a plan that gives up other nodes is refused")
        .value_delimiter(',')
        .action(ArgAction::Append)
        .value_parser(value_parser!(u64));

    let promote_zone = Arg::new("promote-zone")
        .long("promote-zone")
        .value_name("ZONE")
        .help("Make this observer zone take over the voters of the lost nodes");
    Command::new("recover")
        .about("Restart a cluster from its surviving nodes after a majority has lost its data")
        .after_help(EXAMPLES)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .disable_help_subcommand(true)
        .subcommand(
            Command::new("plan")
                .about("Add this stopped node to a plan file, and print what may be lost")
                .args([file.clone(), promote_zone]),
        )
        .subcommand(
            Command::new("apply")
                .about("Carry out a plan on this stopped node")
                .args([file, consent, lost_nodes]),
        )
}

pub(super) fn request(matches: &ArgMatches) -> RecoverRequest {
    let (verb, chosen) = matches.subcommand().expect("clap requires a verb");
    let file = chosen.get_one::<PathBuf>("file");
    let file = file.expect("clap requires the file").clone();
    match verb {
        "apply" => RecoverRequest::Apply {
            file,
            accepted_loss: if chosen.get_flag("accept-data-loss") {
                let nodes = chosen.get_many::<u64>("lost-nodes").into_iter().flatten();
                Some(nodes.copied().map(NodeId).collect())
            } else {
                None
            },
        },
        _ => RecoverRequest::Plan {
            file,
            promoted_zone: chosen.get_one::<String>("promote-zone").cloned(),
        },
    }
}

/// Returns the text for the operator.
pub fn run(config: &Config, request: &RecoverRequest) -> Result<String, RecoverError> {
    let (data_dir, identity) = DataDir::open_existing(config).map_err(Cause::from)?;
    let options = || log_options(config, &identity);
    let log = StoppedLog::open(options()).map_err(Cause::from)?;
    Ok(match request {
        RecoverRequest::Plan {
            file,
            promoted_zone,
        } => {
            let mut survivor = log.survivor().clone();
            drop(log);
            mark_damaged_replicas(&options(), &mut survivor)?;
            if data_dir.is_outdated() {
                survivor.mark_outdated();
            }
            add_to_plan(file, survivor, promoted_zone.clone())?
        }
        RecoverRequest::Apply {
            file,
            accepted_loss,
        } => apply_plan(
            config,
            file,
            (&data_dir, identity),
            log,
            accepted_loss.as_ref(),
        )?,
    })
}

/// Reads every entry, because the other survivors delete their replicas in favor of the one that the plan keeps.
fn mark_damaged_replicas(
    options: &chronik_wal::Options,
    survivor: &mut Survivor,
) -> Result<(), Cause> {
    let log = OfflineLog::open(options)?;
    for replica in &log.replicas {
        if let Some(partition) = survivor.partitions.get_mut(&replica.group().uid()) {
            let read = log.read_replica(replica, &mut |found| match found {
                Found::Gap(_) => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            });
            partition.is_damaged = read.is_break();
        }
    }

    Ok(())
}

fn add_to_plan(
    file: &Path,
    survivor: Survivor,
    promoted_zone: Option<String>,
) -> Result<String, Cause> {
    let earlier = if file.exists() {
        Some(read_plan(file)?)
    } else {
        None
    };
    let promoted_zone = promoted_zone.or_else(|| earlier.as_ref()?.promoted_zone.clone());
    let survey = match earlier {
        // It may have been applied elsewhere, so reading it again must not make it another plan.
        Some(survey)
            if survey.survivors.contains(&survivor) && survey.promoted_zone == promoted_zone =>
        {
            survey
        }
        earlier => {
            let mut survivors = earlier.map_or(Vec::new(), |survey| survey.survivors);
            // An entry of another cluster stays, so that the planner refuses the mix.
            survivors.retain(|other| {
                other.node() != survivor.node()
                    || other.catalog.cluster_history() != survivor.catalog.cluster_history()
            });
            survivors.push(survivor);
            Survey {
                plan_id: uuid::Uuid::new_v4().as_u64_pair().1,
                at_ms: clock::wall_ms(),
                survivors,
                promoted_zone,
            }
        }
    };
    let plan = survey.plan()?;
    let text = describe(&survey, &plan);
    write_plan(file, &survey).map_err(|source| Cause::Io {
        action: "write",
        path: file.to_owned(),
        source,
    })?;

    let file = file.display();
    let lost: Vec<String> = plan.lost_nodes().iter().map(ToString::to_string).collect();
    let lost = if lost.is_empty() {
        String::new()
    } else {
        format!(" --lost-nodes {}", lost.join(","))
    };
    Ok(format!(
        "{text}\nNothing is recovered yet. If another node has survived, copy {file} there and run `recover plan` with it.\n\
         Only if none has, copy it to every survivor and run there: chronik-server recover apply {file} --accept-data-loss{lost}\n"
    ))
}

fn apply_plan(
    config: &Config,
    file: &Path,
    (data_dir, mut identity): (&DataDir, DirectoryIdentity),
    log: StoppedLog,
    accepted_loss: Option<&BTreeSet<NodeId>>,
) -> Result<String, Cause> {
    let survey = read_plan(file)?;
    let plan = survey.plan()?;
    let now = log.survivor();
    let node = log.survivor().node();
    if now.catalog.cluster_history() != plan.catalog.cluster_history() {
        return Err(Cause::Plan(PlanError::OtherCluster {
            node,
            found: now.catalog.cluster_history().to_string(),
            expected: plan.catalog.cluster_history().to_string(),
        }));
    }

    let planned = survey
        .survivors
        .iter()
        .find(|survivor| survivor.node() == node);
    let planned = planned.ok_or(Cause::NotInPlan(node))?;
    let mut events = now.catalog.recoveries.events().iter();
    let is_applied = events.any(|event| event.plan_id == survey.plan_id);
    let is_current = now.has_same_logs(planned) && now.metadata.term <= plan.snapshot.trim.term;
    if !is_applied && !is_current {
        return Err(Cause::Stale(node));
    }

    if !is_applied {
        check_other_nodes_are_down(config, &survey, &plan)?;
    }
    let text = describe(&survey, &plan);
    match accepted_loss {
        None => return Err(Cause::NoConsent(text)),
        Some(nodes) if !nodes.iter().eq(plan.lost_nodes()) => return Err(Cause::OtherLoss(text)),
        Some(_) => {}
    }

    // Topics that were deleted in the part of the metadata log that this node has not applied.
    let mut deleted = deleted_groups(planned, &plan);
    deleted.retain(|group| now.partitions.contains_key(group));

    // A survivor may not have seen the last upgrade. The level is written first, so that an older program
    // refuses the directory instead of failing on its log.
    if identity.feature_level < plan.catalog.feature_level {
        identity.feature_level = plan.catalog.feature_level;
        data_dir.write_identity(&identity)?;
    }

    let snapshot = if is_applied {
        None
    } else {
        Some(&plan.snapshot)
    };
    log.rewrite(snapshot, &deleted)?;
    data_dir.accept_as_survivor()?;
    let outcome = if is_applied {
        "was already applied"
    } else {
        "is applied"
    };
    let next = match survey.promoted_zone {
        Some(_) => "Keep the lost nodes and their clients stopped: see docs/lost-zone.md.",
        None => "Then start the lost nodes one by one, with empty data directories.",
    };

    Ok(format!(
        "{text}\nThe plan {outcome} on node {node}. Once it is applied on every survivor, start them.\n\
         Before producers resume, run `chronikctl doctor`: it reports committed offsets beyond the new ends.\n\
         {next}\n"
    ))
}

/// The replicas of a survivor whose topics are not in the new catalog.
fn deleted_groups(survivor: &Survivor, plan: &ClusterPlan) -> Vec<GroupUid> {
    let partitions = plan
        .catalog
        .topics
        .values()
        .flat_map(|topic| &topic.partitions);
    let kept: BTreeSet<GroupUid> = partitions.map(|partition| partition.group).collect();
    let held = survivor.partitions.keys().copied();
    held.filter(|group| !kept.contains(group)).collect()
}

/// Catches a plan that leaves out a live node, whose data the recovery would give up. The configured address of a node
/// wins, so that a copy of a cluster can be recovered while the original runs.
fn check_other_nodes_are_down(
    config: &Config,
    survey: &Survey,
    plan: &ClusterPlan,
) -> Result<(), Cause> {
    let peers = config
        .cluster
        .peers
        .iter()
        .map(|peer| NodeId(peer.id.into()));
    let mut others: BTreeSet<NodeId> = peers.chain(plan.lost_nodes().iter().copied()).collect();
    others.retain(|node| {
        survey
            .survivors
            .iter()
            .all(|survivor| survivor.node() != *node)
    });

    for node in others {
        let mut peers = config.cluster.peers.iter();
        let configured = peers.find(|peer| NodeId(peer.id.into()) == node);
        let stored = || Some(plan.catalog.nodes.get(&node)?.peer_address.clone());
        let Some(address) = configured
            .map(|peer| peer.endpoint.to_string())
            .or_else(stored)
        else {
            continue;
        };
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        if resolved.any(|socket| TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT).is_ok()) {
            return Err(Cause::StillRunning { node, address });
        }
    }

    Ok(())
}

fn describe(survey: &Survey, plan: &ClusterPlan) -> String {
    let list = |nodes: &[NodeId]| {
        let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        if nodes.is_empty() {
            return "none".to_owned();
        }
        nodes.join(", ")
    };
    let survivors: Vec<NodeId> = survey.survivors.iter().map(Survivor::node).collect();
    let catalog = &plan.catalog;
    let mut text = format!(
        "plan {:016x} for cluster {}\n\
         surviving nodes: {}\n\
         lost nodes: {}; their data directories will be refused, like those of nodes that joined unknown to the survivors\n\
         metadata: continues from node {} with {} topics; changes that it has not received are lost\n",
        survey.plan_id,
        catalog.cluster_id,
        list(&survivors),
        list(plan.lost_nodes()),
        plan.metadata_source,
        catalog.topics.len(),
    );

    if let Some(zone) = &survey.promoted_zone {
        _ = writeln!(
            text,
            "zone {zone} is promoted: the metadata log gets its voters on nodes {}, and the lost nodes are drained\n\
             observers copy asynchronously: acknowledged records and consumer offsets that had not reached them are lost",
            list(&catalog.meta_voters)
        );
    } else if let Some(node) = catalog
        .meta_voters
        .iter()
        .find(|node| catalog.is_in_observer_zone(**node))
    {
        _ = writeln!(
            text,
            "node {node} is in an observer zone; to move the lost nodes' voters there, plan with --promote-zone {}",
            catalog.zone_of(*node).unwrap_or_default()
        );
    }

    if survey
        .survivors
        .iter()
        .any(|survivor| survivor.catalog.feature_level < catalog.feature_level)
    {
        let level = catalog.feature_level;
        _ = writeln!(
            text,
            "feature level: raised to {level}; older versions can no longer run this cluster"
        );
    }

    for survivor in &survey.survivors {
        let node = survivor.node();
        let count = deleted_groups(survivor, plan).len();
        if count > 0 {
            _ = writeln!(
                text,
                "node {node}: deletes {count} replicas of topics whose deletion is in the metadata log"
            );
        }
    }

    let unaffected = catalog.partition_count() - plan.partitions.len();
    _ = writeln!(
        text,
        "partitions that keep their majority and lose nothing: {unaffected}"
    );

    for partition in &plan.partitions {
        let name = &partition.name;
        let node = partition.recovery.replica.node();
        let end = partition.end_offset;
        _ = if partition.recovery.keeps_log {
            writeln!(
                text,
                "{name}: continues from node {node}; any records from offset {end} on are lost, unless the bucket has them"
            )
        } else {
            writeln!(
                text,
                "{name}: NO SURVIVING REPLICA; all records are lost, unless the bucket has them; it continues on node {node}"
            )
        };

        if partition.is_damaged {
            _ = writeln!(
                text,
                "{name}: DAMAGED on node {node}, and cannot be replicated; any other replica is set aside in `discarded/` on its node"
            );
        }
    }

    text
}

fn read_plan(path: &Path) -> Result<Survey, Cause> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_PLAN_BYTES).read_to_end(&mut bytes));
    read.map_err(|source| Cause::Io {
        action: "read",
        path: path.to_owned(),
        source,
    })?;
    decode_plan(&bytes).map_err(|reason| Cause::NotAPlan {
        path: path.to_owned(),
        reason,
    })
}

fn decode_plan(bytes: &[u8]) -> Result<Survey, String> {
    let parts = bytes
        .strip_prefix(MAGIC)
        .and_then(<[u8]>::split_first_chunk);
    let (checksum, body) = parts.ok_or("it has no plan header")?;
    if u32::from_le_bytes(*checksum) != crc32c::crc32c(body) {
        return Err("it does not match its checksum".to_owned());
    }
    Survey::decode(body).map_err(|error| error.to_string())
}

fn encode_plan(survey: &Survey) -> Vec<u8> {
    let body = survey.encode();
    [MAGIC, &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
}

/// Replaces the file atomically: it may be the only record of the other survivors.
fn write_plan(path: &Path, survey: &Survey) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".tmp");
    let mut file = File::create(&unfinished)?;
    file.write_all(&encode_plan(survey))?;
    file.sync_all()?;
    fs::rename(&unfinished, path)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_change_to_a_plan_file_is_refused(at: prop::sample::Index, flip in 1..=u8::MAX) {
            let survey = Survey { plan_id: 1, at_ms: 2, survivors: Vec::new(), promoted_zone: Some("west".to_owned()) };
            let mut bytes = encode_plan(&survey);
            prop_assert_eq!(decode_plan(&bytes), Ok(survey));
            let at = at.index(bytes.len());
            prop_assert!(decode_plan(&bytes[..at]).is_err());
            bytes[at] ^= flip;
            prop_assert!(decode_plan(&bytes).is_err());
        }
    }
}

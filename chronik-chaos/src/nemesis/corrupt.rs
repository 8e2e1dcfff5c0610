//! Corruption at rest: flips bits in a file of a stopped node. The node may refuse to start or to read, and must never
//! serve corrupt data.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_local::wait;

use super::operator::{TIMEOUT, await_health, join_proofs, wipe_node};
use super::{Active, FaultState, NemesisError, Proof, World};
use crate::kafka::{error_code, metadata};
use crate::scenario::{DataFile, Parameters};
use crate::target::Node;
use crate::target::admin::read_metric;
use crate::workload::{HEALTHY_BUT_UNREADABLE, ReadOutcome, TOPIC, read_at};

const BITS: u32 = 8;
/// Maximum time for a node with a corrupted log to either refuse to start or begin serving.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Stops the node, flips bits and restarts it. If it refuses to start, the original bytes are restored. Damage
/// without an end is read at once, because only a read makes the node report it.
pub(super) fn damage(
    world: &mut World,
    active: &mut Active,
    lasts: Option<Duration>,
) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    let mut damaged = Vec::new();
    for number in active.victims.nodes.clone() {
        let dir = world.target.node(number).data_dir();
        let has_candidate = || list_candidates(&dir, active.with.file).ok()?.pop();
        if let Err(late) = wait::until("a file to damage", TIMEOUT, has_candidate) {
            proofs.push(Err(format!("n{number}: {late}")));
            continue;
        }
        world.target.node(number).stop()?;
        let flipped = flip_bits(world, &dir, &active.with)
            .map_err(Active::node_error("modify a data file", number))?;
        let node = world.target.node(number);
        node.start(world.network.as_ref())?;
        let served = node.await_serving(world.network.as_ref(), START_TIMEOUT);
        proofs.push(Ok(match served {
            Ok(()) => {
                let proof = format!("n{number}: {}, and the node started", flipped.description);
                damaged.push((number, flipped));
                if lasts.is_none() && active.with.file.is_some() {
                    // The same read is judged when the fault is healed.
                    let _ = world.on_client_host(|world| find_damage(world, number));
                }
                proof
            }
            Err(_) => {
                node.kill()?;
                flipped
                    .restore()
                    .map_err(Active::node_error("modify a data file", number))?;
                node.start(world.network.as_ref())?;
                format!(
                    "n{number}: {}, and the node refused to start",
                    flipped.description
                )
            }
        }));
    }
    active.state = FaultState::Damaged(damaged);
    active.proof = Some(join_proofs(proofs));
    Ok(())
}

/// Makes each damaged Chronik node read all its records, judges what it does, and wipes it: nothing else repairs it.
pub(super) fn replace_disk(
    world: &mut World,
    active: &Active,
) -> Result<Option<Proof>, NemesisError> {
    let FaultState::Damaged(damaged) = &active.state else {
        return Ok(None);
    };
    if damaged.is_empty() || !world.target.kind.is_chronik() {
        return Ok(None);
    }
    let mut proofs = Vec::new();
    for (number, flipped) in damaged {
        if flipped.is_replaced() {
            proofs.push(Ok(format!("n{number} no longer has the file")));
            continue;
        }
        if !world.target.node(*number).is_running() {
            proofs.push(Err(format!(
                "n{number} is down, so its corruption was not checked"
            )));
            continue;
        }
        proofs.push(check_reads(world, *number, active.with.file));
        if world.target.nodes.len() > 1 {
            proofs.push(wipe_node(world, *number)?);
        }
    }
    Ok(Some(join_proofs(proofs)))
}

fn check_reads(world: &mut World, number: u32, file: Option<DataFile>) -> Proof {
    let found = world.on_client_host(|world| find_damage(world, number));
    match found.map_err(|late| format!("n{number}: {late}"))? {
        // Bits flipped at arbitrary positions may hit padding.
        None if file.is_none() => Ok("no record was corrupted".to_owned()),
        None => Err(format!("n{number} returns all records intact")),
        Some((position, ReadOutcome::Wrong(what))) => {
            let text = format!("it returns damaged data at {position}: {what}");
            world.report_violation(number, "damage-served", text.clone());
            Ok(text)
        }
        Some((position, _)) => {
            let text = format!("it rejects reads of {position}");
            match await_health(world, |reasons| !reasons.is_empty()) {
                Ok(reasons) => Ok(format!("{text}, health reports {reasons}")),
                Err(reasons) if reasons.is_empty() => {
                    world.report_violation(number, HEALTHY_BUT_UNREADABLE, text.clone());
                    Ok(text)
                }
                Err(error) => Err(format!("{text}, health check: {error}")),
            }
        }
    }
}

/// Reads the node's own replicas to their ends. Returns the first read that meets damage, and where.
fn find_damage(world: &World, node: u32) -> Result<Option<(String, ReadOutcome)>, wait::TimedOut> {
    let Node {
        endpoint, admin, ..
    } = &world.target.nodes[node as usize - 1];
    let open = || endpoint.connect(CALL_TIMEOUT).ok();
    let knows_damage =
        || read_metric(admin, "chronik_wal_damaged_replicas").is_some_and(|count| count > 0);
    let view = wait::until("the topic's metadata", TIMEOUT, || {
        let view = metadata(&mut open()?, TOPIC, CALL_TIMEOUT).ok()?;
        (!view.partitions(TOPIC).is_empty()).then_some(view)
    })?;
    let partitions = view.partitions(TOPIC).iter();
    for partition in partitions.filter(|partition| partition.replicas.contains(&node.cast_signed()))
    {
        let (index, mut offset) = (partition.index, 0);
        let found = wait::until("the end of a partition", TIMEOUT, || {
            let mut connection = open()?;
            loop {
                match read_at(&mut connection, index, offset) {
                    // Under load the end moves on, so one read that reaches it is enough.
                    ReadOutcome::Records {
                        is_at_end: true, ..
                    } => return Some(None),
                    ReadOutcome::Records { next, .. } => offset = next,
                    found @ (ReadOutcome::Wrong(_)
                    | ReadOutcome::Rejected(error_code::KAFKA_STORAGE_ERROR)) => {
                        return Some(Some(found));
                    }
                    // A follower that has detected its corruption redirects clients to the leader.
                    found @ ReadOutcome::Rejected(_) if knows_damage() => return Some(Some(found)),
                    // A replica that has just started serves nothing until its leader has contacted it.
                    ReadOutcome::Empty | ReadOutcome::Rejected(_) | ReadOutcome::NoResponse => {
                        return None;
                    }
                }
            }
        })?;
        if let Some(found) = found {
            return Ok(Some((
                format!("{TOPIC}/{index} from offset {offset}"),
                found,
            )));
        }
    }
    Ok(None)
}

/// The modified file and its original bytes.
#[derive(Debug)]
pub(super) struct Flipped {
    path: PathBuf,
    inode: u64,
    original: Vec<(u64, u8)>,
    description: String,
}

impl Flipped {
    /// Whether the file is gone, as after the repair by the operator of a drill.
    fn is_replaced(&self) -> bool {
        !fs::metadata(&self.path).is_ok_and(|found| found.ino() == self.inode)
    }

    fn restore(&self) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(&self.path)?;
        for (at, byte) in self.original.iter().rev() {
            file.write_all_at(&[*byte], *at)?;
        }
        file.sync_all()
    }
}

/// The files that may be damaged, with their lengths.
fn list_candidates(dir: &Path, kind: Option<DataFile>) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    collect_files(dir, &mut files)?;
    files.sort();
    let has_extension =
        |path: &Path, wanted: &str| path.extension().is_some_and(|found| found == wanted);
    match kind {
        Some(DataFile::Segment) => files
            .retain(|(_, path)| has_extension(path, "seg") && path.with_extension("idx").exists()),
        Some(DataFile::Index) => files.retain(|(_, path)| has_extension(path, "idx")),
        None => {
            // The largest ones hold the log, except for Chronik's spare segments.
            files.retain(|(_, path)| !path.parent().is_some_and(|dir| dir.ends_with("pool")));
            files.sort_by_key(|(len, _)| std::cmp::Reverse(*len));
            files.truncate(2);
        }
    }
    Ok(files)
}

fn flip_bits(world: &mut World, dir: &Path, with: &Parameters) -> io::Result<Flipped> {
    let files = list_candidates(dir, with.file)?;
    let (len, path) = world
        .rng
        .pick(&files)
        .cloned()
        .ok_or(io::ErrorKind::NotFound)?;
    let file = OpenOptions::new().read(true).write(true).open(&path)?;
    let mut original = Vec::new();
    // The first part of a segment is written first. A corrupt file header is already detected at startup, so explicitly
    // requested file kinds are corrupted further into the file.
    let reach = len.min(1 << 20);
    let from = if with.file.is_some() { reach / 2 } else { 0 };
    let bits = with.count.unwrap_or(BITS);
    for _ in 0..bits {
        let at = from + world.rng.below(reach - from);
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        original.push((at, byte[0]));
        file.write_all_at(&[byte[0] ^ (1 << world.rng.below(8))], at)?;
    }
    file.sync_all()?;
    let name = path
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    Ok(Flipped {
        description: format!("{bits} bits of {name} flipped"),
        path,
        inode: file.metadata()?.ino(),
        original,
    })
}

fn collect_files(dir: &Path, files: &mut Vec<(u64, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.metadata()?;
        if kind.is_dir() {
            collect_files(&entry.path(), files)?;
        } else if kind.len() >= 4096 && !entry.file_name().to_string_lossy().starts_with('.') {
            files.push((kind.len(), entry.path()));
        }
    }
    Ok(())
}

//! Corruption at rest: damages a file of stopped nodes. No node may serve corrupt data, and Chronik must repair it.

use std::cmp::Reverse;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_local::wait;

use super::operator::{TIMEOUT, join_proofs};
use super::{Active, FaultState, NemesisError, Proof, World};
use crate::cluster::admin::{is_scrub_clean, read_metric, request_scrub};
use crate::kafka::metadata;
use crate::scenario::{Damage, DataFile, Parameters};
use crate::seed::Rng;
use crate::workload::{DAMAGE_SERVED, ReadOutcome, TOPIC, read_at};

const BITS: u32 = 8;
const SECTOR_BYTES: u64 = 4096;
/// Each target is damaged in a range of this size. They are as far apart, so that no block of a cold file is in two.
const RANGE_BYTES: u64 = 1 << 20;
/// Maximum time for a node with a corrupted log to either refuse to start or begin serving.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Stops all targets, damages each and restarts it. One that refuses to start gets its original bytes back. Damage
/// without an end is read at once, so that the node reports it.
pub(super) fn damage(
    world: &mut World,
    active: &mut Active,
    lasts: Option<Duration>,
) -> Result<(), NemesisError> {
    let nodes = active.victims.nodes.clone();
    let kind = active.with.file;
    let cold_bytes = range_end(nodes.len() - 1);
    for number in &nodes {
        if let Err(late) =
            world.on_client_host(|world| await_file(world, *number, kind, cold_bytes))
        {
            active.proof = Some(Err(format!("n{number}: {late}")));
            return Ok(());
        }
    }

    for number in &nodes {
        world.target.node(*number).stop()?;
    }
    let mut changes = Vec::new();
    for (nth, number) in nodes.iter().copied().enumerate() {
        let dir = world.target.node(number).data_dir();
        let change = list_candidates(&dir, kind, cold_bytes).and_then(|files| {
            let (_, path) = world.rng.pick(&files).ok_or(io::ErrorKind::NotFound)?;
            change_file(path, range_end(nth), &active.with, &mut world.rng)
        });
        let change = change.map_err(Active::node_error("modify a data file", number))?;
        changes.push((number, change));
        world.target.node(number).start(world.network.as_ref())?;
    }

    let mut proofs = Vec::new();
    let mut damaged = Vec::new();
    for (number, change) in changes {
        let node = world.target.node(number);
        let text = format!("n{number}: {}, and the node", change.description);
        if node
            .await_serving(world.network.as_ref(), START_TIMEOUT)
            .is_ok()
        {
            proofs.push(format!("{text} started"));
            damaged.push((number, change));
            continue;
        }

        node.kill()?;
        change
            .write(&change.original)
            .map_err(Active::node_error("modify a data file", number))?;
        node.start(world.network.as_ref())?;

        let text = format!("{text} refused to start");
        // Only bits at arbitrary positions may hit what a node cannot start without.
        if kind.is_some() {
            world.report_liveness_failure(&text);
        }
        proofs.push(text);
    }

    if lasts.is_none() && kind.is_some() {
        for (number, _) in &damaged {
            // The same read is judged when the fault is healed.
            let _ = world.on_client_host(|world| read_replicas(world, *number));
        }
    }

    active.state = FaultState::Damaged(damaged);
    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

/// Each damaged Chronik node must come to serve all its records intact, and to pass a scrub.
pub(super) fn await_repairs(world: &mut World, active: &Active) -> Option<Proof> {
    let FaultState::Damaged(damaged) = &active.state else {
        return None;
    };
    if damaged.is_empty() || !world.target.kind.is_chronik() {
        return None;
    }
    let proofs = damaged.iter();
    let proofs = proofs.map(|(number, change)| await_repair(world, *number, change, &active.with));
    Some(join_proofs(proofs.collect()))
}

fn await_repair(world: &mut World, number: u32, change: &Change, with: &Parameters) -> Proof {
    if !world.target.node(number).is_running() {
        return Err(format!(
            "n{number} is down, so its corruption was not checked"
        ));
    }

    let admin = world.target.node(number).admin.clone();
    let repaired = world.on_client_host(|world| {
        if let Some(served) = read_replicas(world, number)? {
            return Ok(Err(served));
        }
        let mut is_scrubbing = false;
        wait::until("a scrub that finds no damage", TIMEOUT, || {
            if !is_scrubbing {
                request_scrub(&admin, number)?;
                is_scrubbing = true;
            }
            if !is_scrub_clean(&admin, number)? {
                // The scrub found damage, so another one must confirm its repair.
                is_scrubbing = false;
                return None;
            }
            read_metric(&admin, "chronik_wal_damage_found_total")
        })
        .map(Ok)
    });

    match repaired {
        Err(late) => {
            let text = format!("n{number} did not repair its damage: {late}");
            Err(world.report_liveness_failure(&text))
        }
        Ok(Err(served)) => {
            world.report_violation(number, DAMAGE_SERVED, served.clone());
            Ok(served)
        }
        Ok(Ok(0)) if change.is_gone() => Ok(format!("n{number} has replaced the file")),
        // Bits flipped at arbitrary positions may hit padding.
        Ok(Ok(0)) if with.file.is_none() => Ok("no record was corrupted".to_owned()),
        Ok(Ok(0)) => Err(format!("n{number} found no damage")),
        Ok(Ok(count)) => Ok(format!(
            "n{number} found {count} damaged ranges and repaired them"
        )),
    }
}

/// Reads the node's own replicas to their ends, and so waits for their repair. Returns what it serves damaged, if anything.
fn read_replicas(world: &World, node: u32) -> Result<Option<String>, wait::TimedOut> {
    let endpoint = &world.target.nodes[node as usize - 1].endpoint;
    let open = || endpoint.connect(CALL_TIMEOUT).ok();
    let view = wait::until("the topic's metadata", TIMEOUT, || {
        let view = metadata(&mut open()?, TOPIC, CALL_TIMEOUT).ok()?;
        (!view.partitions(TOPIC).is_empty()).then_some(view)
    })?;
    let partitions = view.partitions(TOPIC).iter();
    for partition in partitions.filter(|partition| partition.replicas.contains(&node.cast_signed()))
    {
        let index = partition.index;
        let mut offset = 0;
        let outcome = wait::until("the end of a partition", TIMEOUT, || {
            let mut connection = open()?;
            read_to_end(&mut offset, |from| read_at(&mut connection, index, from))
        })?;

        if let Err(what) = outcome {
            return Ok(Some(format!(
                "n{node} returns damaged data for {TOPIC}/{index} from offset {offset}: {what}"
            )));
        }
    }

    Ok(None)
}

/// Reads up to the high watermark of the first response. The load keeps writing, so a slow reader might never reach a
/// later one. Returns `None` if the read has to be continued later, and an error if the replica serves damaged data.
fn read_to_end(
    offset: &mut u64,
    mut read: impl FnMut(u64) -> ReadOutcome,
) -> Option<Result<(), String>> {
    let mut first_high_watermark = None;
    loop {
        match read(*offset) {
            ReadOutcome::Records {
                next,
                high_watermark,
            } => {
                *offset = next;
                let end = *first_high_watermark.get_or_insert(high_watermark);
                if next.cast_signed() >= end {
                    return Some(Ok(()));
                }
            }
            ReadOutcome::Wrong(what) => return Some(Err(what)),
            // A replica serves nothing until its leader has contacted it, nor while it knows of damage.
            ReadOutcome::Empty | ReadOutcome::Rejected(_) | ReadOutcome::NoResponse => return None,
        }
    }
}

/// A range of a file before and after the damage. That of a removed directory is empty.
#[derive(Debug, Default)]
pub(super) struct Change {
    path: PathBuf,
    position: u64,
    original: Vec<u8>,
    damaged: Vec<u8>,
    description: String,
}

impl Change {
    /// Whether the node, or the operator of a drill, has replaced the damaged bytes.
    fn is_gone(&self) -> bool {
        let found = read_range(&self.path, self.position, self.damaged.len() as u64);
        self.original != self.damaged && !found.is_ok_and(|found| found == self.damaged)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let file = OpenOptions::new().write(true).open(&self.path)?;
        file.write_all_at(bytes, self.position)?;
        file.sync_all()
    }
}

fn range_end(nth_target: usize) -> u64 {
    (2 * nth_target as u64 + 1) * RANGE_BYTES
}

fn await_file(
    world: &World,
    number: u32,
    kind: Option<DataFile>,
    cold_bytes: u64,
) -> Result<(), wait::TimedOut> {
    let node = &world.target.nodes[number as usize - 1];
    wait::until("a file to damage", TIMEOUT, || {
        // A shutdown discards what a running round has written, so enough for four partitions must have moved before.
        if kind == Some(DataFile::Cold) {
            read_metric(&node.admin, "chronik_cold_size_bytes")
                .filter(|bytes| *bytes >= 4 * cold_bytes)?;
        }
        let files = list_candidates(&node.data_dir(), kind, cold_bytes).ok()?;
        (!files.is_empty()).then_some(())
    })
}

/// The files that may be damaged, with their lengths. A cold file must have at least `cold_bytes`.
fn list_candidates(
    dir: &Path,
    kind: Option<DataFile>,
    cold_bytes: u64,
) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    collect_files(dir, &mut files)?;
    let is_sealed = |path: &Path, extension: &str| {
        path.parent() == Some(&dir.join("wal"))
            && path.extension().is_some_and(|found| found == extension)
            && path.with_extension("idx").exists()
    };
    files.retain(|(len, path)| match kind {
        Some(DataFile::Segment) => is_sealed(path, "seg"),
        Some(DataFile::Index) => is_sealed(path, "idx"),
        Some(DataFile::Checkpoint) => *path == dir.join("wal/checkpoint"),
        Some(DataFile::Cold) => *len >= cold_bytes && path.starts_with(dir.join("cold")),
        // Chronik's spare segments hold nothing.
        None => *len >= SECTOR_BYTES && !path.parent().is_some_and(|dir| dir.ends_with("pool")),
    });

    match kind {
        // The largest ones hold the log.
        None => files.sort_by_key(|(len, path)| (Reverse(*len), path.clone())),
        // The start of one partition, the same on all nodes. A file that a repair has replaced may not be deleted yet.
        Some(DataFile::Cold) => files.sort_by_cached_key(|(_, path)| {
            let text = path.to_string_lossy();
            let start = text.rsplit_once('-').map(|(start, _)| start.to_owned());
            let modified = fs::metadata(path).and_then(|found| found.modified());
            (start, Reverse(modified.ok()))
        }),
        // Older segments may have moved to cold files.
        Some(_) => files.sort_by_key(|(_, path)| Reverse(path.clone())),
    }

    files.truncate(if kind.is_none() { 2 } else { 1 });
    Ok(files)
}

/// Damages the range before `end`; the first part of a segment is written first.
fn change_file(path: &Path, end: u64, with: &Parameters, rng: &mut Rng) -> io::Result<Change> {
    let end = end.min(fs::metadata(path)?.len());
    // A kind of file is damaged after its header, where the records are.
    let from = end - end.min(RANGE_BYTES) / if with.file.is_some() { 2 } else { 1 };
    let sector = (from + rng.below(end - from)) / SECTOR_BYTES * SECTOR_BYTES;
    let sector_bytes = SECTOR_BYTES.min(end - sector);
    let (position, damaged, what) = match with.damage.unwrap_or(Damage::Flip) {
        Damage::Flip => {
            let mut bytes = read_range(path, from, end - from)?;
            let bits = with.count.unwrap_or(BITS);
            for _ in 0..bits {
                bytes[rng.below(end - from) as usize] ^= 1 << rng.below(8);
            }
            (from, bytes, format!("{bits} bits flipped"))
        }
        Damage::Zero => (
            sector,
            vec![0; sector_bytes as usize],
            "a sector zeroed".to_owned(),
        ),
        Damage::Misplace => {
            let first = read_range(path, 0, sector_bytes)?;
            (
                sector,
                first,
                "a sector overwritten with the first".to_owned(),
            )
        }
        Damage::Remove => {
            let mut directories = path.ancestors().skip(1).take(2);
            let cold = directories.find(|directory| directory.ends_with("cold"));
            fs::remove_dir_all(cold.ok_or(io::ErrorKind::InvalidInput)?)?;
            return Ok(Change {
                description: "cold/ removed".to_owned(),
                ..Change::default()
            });
        }
    };

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let change = Change {
        path: path.to_owned(),
        position,
        original: read_range(path, position, damaged.len() as u64)?,
        damaged,
        description: format!("{what} in {name}"),
    };
    change.write(&change.damaged)?;
    Ok(change)
}

fn read_range(path: &Path, position: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len as usize];
    File::open(path)?.read_exact_at(&mut bytes, position)?;
    Ok(bytes)
}

fn collect_files(dir: &Path, files: &mut Vec<(u64, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.metadata()?;
        if kind.is_dir() {
            collect_files(&entry.path(), files)?;
        } else if !entry.file_name().to_string_lossy().starts_with('.') {
            files.push((kind.len(), entry.path()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_ends_although_the_log_grows_faster_than_it_is_read() {
        let mut offset = 0;
        let outcome = read_to_end(&mut offset, |from| {
            assert!(from < 100, "the read follows the growing log");
            ReadOutcome::Records {
                next: from + 10,
                high_watermark: 100 + 2 * from.cast_signed(),
            }
        });

        assert_eq!(outcome, Some(Ok(())));
        assert_eq!(offset, 100);
    }
}

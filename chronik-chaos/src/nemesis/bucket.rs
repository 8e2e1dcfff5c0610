//! Faults of the bucket: its directory disappears as if it were unmounted, or every request to it fails.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use chronik_local::wait;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::filler::produce_record;
use super::{Active, NemesisError, Proof, World};
use crate::cluster::admin::read_metric;
use crate::kafka::{CALL_TIMEOUT, call_any, create_topic, error_code};

const TOPIC: &str = "chaos-tiered";
pub(crate) const DIRECTORY: &str = "bucket";
const UNMOUNTED: &str = "unmounted";
const BLOCKED: &str = "blocked";
const RECORD_BYTES: usize = 64 << 10;
/// A failed upload is repeated after at most a minute.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The settings of the nodes of a run with this fault.
pub(crate) fn bucket_settings(run_dir: &Path) -> [(String, String); 3] {
    let run_dir = fs::canonicalize(run_dir).unwrap_or_else(|_| run_dir.to_owned());
    let url = format!("file://{}", run_dir.join(DIRECTORY).display());
    [
        ("object_store.url", url.as_str()),
        ("tier.upload_after", "1s"),
        ("tier.check_interval", "500ms"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
}

pub(super) fn unmount(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let bucket = directory(world, active)?;
    active.proof = Some(world.on_client_host(|world| {
        let bootstrap = world.target.bootstrap();
        let replicas = i16::try_from(bootstrap.len()).expect("a cluster has few nodes");
        let configs = [("remote.storage.enable", "true".to_owned())];
        call_any(&bootstrap, error_code::TOPIC_ALREADY_EXISTS, |connection| {
            create_topic(connection, TOPIC, 1, replicas, &configs, CALL_TIMEOUT)
        })
        .map_err(|late| format!("`{TOPIC}` was not created: {late}"))?;
        produce_until(world, "chronik_tier_objects")?;
        let moved = fs::rename(&bucket, bucket.with_extension(UNMOUNTED));
        moved.map_err(|error| format!("cannot rename the bucket: {error}"))?;
        produce_until(world, "chronik_tier_failing")?;
        Ok(format!("the uploads of `{TOPIC}` failed"))
    }));
    Ok(())
}

pub(super) fn mount(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let bucket = directory(world, active)?;
    let away = bucket.with_extension(UNMOUNTED);
    if !away.exists() {
        return Ok(None);
    }

    // A mount hides what was written meanwhile.
    let moved = match fs::remove_dir_all(&bucket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::rename(away, &bucket),
    };
    if let Err(error) = moved {
        return Ok(Some(Err(format!("cannot put the bucket back: {error}"))));
    }

    let uploaded = world.on_client_host(|world| {
        wait::until("the upload of the backlog", TIMEOUT, || {
            let series = ["chronik_tier_failing", "chronik_tier_backlog_bytes"];
            (series.map(|series| sum(world, series)) == [0, 0]).then_some(())
        })
        .map_err(|late| late.to_string())
    });

    Ok(Some(match uploaded {
        Ok(()) => Ok("the backlog was uploaded afterwards".to_owned()),
        Err(late) => Err(world.report_liveness_failure(&late)),
    }))
}

pub(super) fn block(world: &World, active: &mut Active) -> Result<(), NemesisError> {
    let bucket = directory(world, active)?;
    let blocked = fs::create_dir_all(&bucket)
        .and_then(|()| fs::write(bucket.with_extension(BLOCKED), ""))
        .and_then(|()| swap_with_blocker(&bucket));

    active.proof = Some(match blocked {
        Ok(()) => Ok("a file took the place of the bucket's directory".to_owned()),
        Err(error) => Err(format!("cannot block the bucket: {error}")),
    });
    Ok(())
}

pub(super) fn unblock(world: &World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let bucket = directory(world, active)?;
    if bucket.is_file()
        && let Err(error) = swap_with_blocker(&bucket)
    {
        return Ok(Some(Err(format!("cannot put the bucket back: {error}"))));
    }
    Ok(None)
}

/// Swaps in one step, so that no node finds the name free and creates an empty bucket.
fn swap_with_blocker(bucket: &Path) -> io::Result<()> {
    let blocker = bucket.with_extension(BLOCKED);
    renameat_with(CWD, bucket, CWD, blocker.as_path(), RenameFlags::EXCHANGE)
        .map_err(io::Error::from)
}

/// The directory of a node is `nodes/N` in that of the run.
fn directory(world: &World, active: &Active) -> Result<PathBuf, NemesisError> {
    let node_dir = world.target.nodes.first().and_then(|node| node.dir());
    let run_dir = node_dir.and_then(|dir| dir.ancestors().nth(2));
    let run_dir = run_dir.ok_or(NemesisError::Needs {
        fault: active.fault,
        what: "Chronik nodes that this tool started",
    })?;
    Ok(run_dir.join(DIRECTORY))
}

/// Produces a record, and waits until a node reports more than 0 in a series.
fn produce_until(world: &World, series: &'static str) -> Result<(), String> {
    let bootstrap = world.target.bootstrap();
    let produce = || produce_record(&bootstrap, TOPIC, RECORD_BYTES);
    let reported = || (sum(world, series) > 0).then_some(());
    let produced = wait::until("an acknowledgement", TIMEOUT, produce);
    let reported = produced.and_then(|()| wait::until(series, TIMEOUT, reported));
    reported.map_err(|late| late.to_string())
}

fn sum(world: &World, series: &str) -> u64 {
    let admins = world.target.admin_endpoints();
    let values = admins.iter().filter_map(|admin| read_metric(admin, series));
    values.sum()
}

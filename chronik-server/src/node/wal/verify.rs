//! `wal verify`: reads every entry, sealed segment, cold file and snapshot, and prints one line for each damage.

use std::convert::Infallible;
use std::fmt::Display;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use chronik_wal::OpenError;

use super::{Cause, describe_problem, describe_problems, note};
use crate::shard::offline::{Found, OfflineLog};
use crate::storage::data_dir::{RESTORED_FILE, ReadOnlyDir};
use crate::storage::snapshot::{self, SnapshotDir};
use crate::telemetry::logging;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The output of a verification. A closed pipe does not end it, because the exit code is its result.
struct Report {
    damage_count: u64,
    output_error: Option<io::Error>,
    progress_at: Instant,
}

pub(super) fn verify(path: &Path, directory: &ReadOnlyDir, log: &OfflineLog) -> Result<(), Cause> {
    let mut report = Report {
        damage_count: 0,
        output_error: None,
        progress_at: Instant::now(),
    };
    if let Some(file) = &directory.damaged_identity {
        report.add_damage(format_args!(
            "{}: a start restores it from its copy",
            file.display()
        ));
    }
    describe_problems(log).for_each(|problem| report.add_damage(problem));
    let restored = Some(path.join(RESTORED_FILE)).filter(|file| file.exists());
    if log.wal.groups.is_empty() && directory.identity.incarnation > 0 && restored.is_none() {
        report.add_damage("the metadata log is missing");
    }
    let records = check_replicas(log, &mut report);

    report.check_files("sealed segments", log.wal.check_sealed());
    report.check_files("cold files", log.wal.check_cold());

    let snapshots = SnapshotDir::of(path);
    let ids = snapshots.list_read_only().unwrap_or_else(|error| {
        report.add_damage(format_args!("the snapshots cannot be listed: {error}"));
        Vec::new()
    });
    let files = ids.into_iter().map(|id| snapshots.file(id));
    let files: Vec<_> = files.chain(restored).collect();
    report.begin_step(format_args!("checking {} snapshots", files.len()));
    for (done, file) in (1..).zip(&files) {
        if let Some(error) = snapshot::verify(file).error() {
            report.add_damage(format_args!(
                "{}: {}",
                file.display(),
                logging::chain(error)
            ));
        }
        report.show_progress(done, files.len() as u64);
    }
    report.finish(records)
}

/// Returns the number of intact records.
fn check_replicas(log: &OfflineLog, report: &mut Report) -> u64 {
    let sizes = log.wal.groups.iter().map(|group| log.wal.bytes(group.uid));
    let total = sizes.sum();
    let mut done = 0;
    let mut records = 0;
    report.begin_step(format_args!(
        "checking the entries of {} replicas, {}",
        log.replicas.len(),
        bytesize::ByteSize(total)
    ));

    for replica in &log.replicas {
        let ControlFlow::Continue(()) = log.read_replica(replica, &mut |found| {
            match found {
                Found::Entry(bytes) => {
                    done += bytes as u64;
                    report.show_progress(done, total);
                }
                Found::Record(..) => records += 1,
                Found::Gap(gap) => report.add_damage(format_args!("{}, {gap}", replica.name)),
            }
            ControlFlow::<Infallible>::Continue(())
        });
    }

    records
}

impl Report {
    fn add_damage(&mut self, what: impl Display) {
        self.damage_count += 1;
        self.print(format_args!("DAMAGED {what}"));
    }

    fn check_files(
        &mut self,
        kind: &str,
        checks: impl ExactSizeIterator<Item = Result<(), OpenError>>,
    ) {
        let total = checks.len() as u64;
        self.begin_step(format_args!("checking {total} {kind}"));
        for (done, checked) in (1..).zip(checks) {
            if let Err(problem) = checked {
                self.add_damage(describe_problem(&problem));
            }
            self.show_progress(done, total);
        }
    }

    fn begin_step(&mut self, what: impl Display) {
        note(what);
        self.progress_at = Instant::now();
    }

    fn show_progress(&mut self, done: u64, total: u64) {
        if self.progress_at.elapsed() >= PROGRESS_INTERVAL {
            self.begin_step(format_args!("  {}%", (done * 100 / total.max(1)).min(100)));
        }
    }

    fn print(&mut self, line: impl Display) {
        if let Err(error) = writeln!(io::stdout(), "{line}") {
            self.output_error = Some(error);
        }
    }

    fn finish(mut self, records: u64) -> Result<(), Cause> {
        if self.damage_count > 0 {
            self.print(format_args!("damage found; intact records: {records}"));
            return Err(Cause::Damaged);
        }
        self.print(format_args!("no damage found; intact records: {records}"));
        self.output_error.map_or(Ok(()), |error| Err(error.into()))
    }
}

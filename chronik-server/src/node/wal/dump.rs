//! `wal dump`: lists the replicas, or prints a partition's records as the JSON lines that `chronikctl produce` loads.

use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;

use chronik_core::ids::GroupUid;
use serde::Serialize;

use super::{Cause, describe_problem, note};
use crate::shard::offline::{Found, OfflineLog};
use crate::storage::snapshot::hex;

/// One exported record.
#[derive(Serialize)]
struct Line<'a> {
    topic: &'a str,
    partition: usize,
    offset: i64,
    /// Whether this node knows that the record is committed.
    committed: bool,
    timestamp_ms: i64,
    key: Option<Field<'a>>,
    value: Option<Field<'a>>,
    /// Pairs, because names may repeat and their order counts.
    headers: Vec<(Field<'a>, Option<Field<'a>>)>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Field<'a> {
    Text(&'a str),
    Binary { hex: String },
}

impl<'a> From<&'a [u8]> for Field<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        str::from_utf8(bytes).map_or_else(|_| Field::Binary { hex: hex(bytes) }, Field::Text)
    }
}

pub(super) fn list_replicas(log: &OfflineLog) -> Result<(), Cause> {
    let header = [
        "PARTITION",
        "START",
        "COMMITTED",
        "END",
        "TERM",
        "INDEX",
        "BYTES",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    for replica in &log.replicas {
        let group = replica.group();
        let name = match (replica.name.topic_partition(), group.uid()) {
            (Some(_), _) => replica.name.to_string(),
            (None, GroupUid::META) => "(metadata)".to_owned(),
            (None, uid) => format!("(unknown:{uid})"),
        };
        let offset = |offset: i64| match group.uid() {
            GroupUid::META => "-".to_owned(),
            _ => offset.to_string(),
        };
        rows.push([
            name,
            offset(replica.offsets.start),
            offset(replica.high_watermark),
            offset(replica.offsets.end),
            group.term_of(group.last_index()).unwrap_or(0).to_string(),
            group.last_index().to_string(),
            log.wal.bytes(group.uid().0).to_string(),
        ]);
    }
    let widths: [usize; 7] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let mut out = BufWriter::new(io::stdout().lock());
    for [name, numbers @ ..] in &rows {
        write!(out, "{name:0$}", widths[0])?;
        for (number, width) in numbers.iter().zip(&widths[1..]) {
            write!(out, "  {number:>width$}")?;
        }
        writeln!(out)?;
    }
    out.flush()?;
    report_problems(log)
}

pub(super) fn export_records(log: &OfflineLog, topic: &str, partition: usize) -> Result<(), Cause> {
    let mut replicas = log.replicas.iter();
    let Some(replica) = replicas.find(|one| one.name.topic_partition() == Some((topic, partition)))
    else {
        report_problems(log)?;
        return Err(Cause::NoReplica(topic.to_owned(), partition));
    };
    let mut out = BufWriter::new(io::stdout().lock());
    let (mut records, mut uncommitted, mut has_gap) = (0u64, 0u64, false);
    let exported = log.read_replica(replica, &mut |found| {
        match found {
            Found::Entry(_) => {}
            Found::Gap(gap) => {
                has_gap = true;
                note(format_args!("DAMAGED {}, {gap}", replica.name));
            }
            Found::Record(header, record) => {
                let offset = record.offset(header);
                let headers = record.headers();
                let line = Line {
                    topic,
                    partition,
                    offset,
                    committed: offset < replica.high_watermark,
                    timestamp_ms: match header.is_log_append_time() {
                        true => header.max_timestamp,
                        false => record.timestamp_ms,
                    },
                    key: record.key.map(Field::from),
                    value: record.value.map(Field::from),
                    headers: headers
                        .map(|(name, value)| (name.into(), value.map(Field::from)))
                        .collect(),
                };
                records += 1;
                uncommitted += u64::from(!line.committed);
                if let Err(error) = write_line(&mut out, &line) {
                    return ControlFlow::Break(error);
                }
            }
        }
        ControlFlow::Continue(())
    });
    exported.break_value().map_or_else(|| out.flush(), Err)?;
    note(format_args!(
        "records exported: {records}; not known to be committed: {uncommitted}"
    ));
    report_problems(log)?;
    match has_gap {
        true => Err(Cause::Incomplete),
        false => Ok(()),
    }
}

fn write_line(out: &mut impl Write, line: &Line<'_>) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

/// Fails if the replay met damage, which may hide entries of any partition.
fn report_problems(log: &OfflineLog) -> Result<(), Cause> {
    for problem in &log.wal.problems {
        note(format_args!("DAMAGED {}", describe_problem(problem)));
    }
    match log.wal.problems.is_empty() {
        true => Ok(()),
        false => Err(Cause::Incomplete),
    }
}

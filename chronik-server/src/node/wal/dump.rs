//! `wal dump`: lists the replicas, or prints a partition's records as the JSON lines that `chronikctl produce` loads.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::Path;

use chronik_core::ids::GroupUid;
use chronik_records::{BatchHeader, Record};
use serde::Serialize;

use super::{Cause, Selection, describe_problems, note};
use crate::shard::offline::{Found, OfflineLog, read_batches};
use crate::storage::discarded;
use crate::storage::snapshot::hex;

/// One exported record.
#[derive(Serialize)]
struct Line<'a> {
    topic: Option<&'a str>,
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

impl<'a> Line<'a> {
    fn new(
        topic: Option<&'a str>,
        partition: usize,
        header: &BatchHeader,
        record: &'a Record<&'a [u8]>,
        committed: bool,
    ) -> Line<'a> {
        let headers = record.headers();
        Line {
            topic,
            partition,
            offset: record.offset(header),
            committed,
            timestamp_ms: if header.is_log_append_time() {
                header.max_timestamp
            } else {
                record.timestamp_ms
            },
            key: record.key.map(Field::from),
            value: record.value.map(Field::from),
            headers: headers
                .map(|(name, value)| (name.into(), value.map(Field::from)))
                .collect(),
        }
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
            (None, uid) => Selection::Group(uid).to_string(),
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

    // Damage is the result even if the pipe is closed.
    let printed = print_table(&rows);
    report_problems(log)?;
    Ok(printed?)
}

fn print_table(rows: &[[String; 7]]) -> io::Result<()> {
    let widths: [usize; 7] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let mut out = BufWriter::new(io::stdout().lock());
    for [name, numbers @ ..] in rows {
        write!(out, "{name:0$}", widths[0])?;
        for (number, width) in numbers.iter().zip(&widths[1..]) {
            write!(out, "  {number:>width$}")?;
        }
        writeln!(out)?;
    }

    out.flush()
}

pub(super) fn export_records(log: &OfflineLog, selection: &Selection) -> Result<(), Cause> {
    let Some(replica) = log.replicas.iter().find(|replica| match selection {
        Selection::Named(topic, number) => replica.name.topic_partition() == Some((topic, *number)),
        Selection::Group(uid) => replica.group().uid() == *uid && *uid != GroupUid::META,
    }) else {
        report_problems(log)?;
        return Err(Cause::NoReplica(selection.clone()));
    };

    let topic = replica.name.topic_partition().map(|(topic, _)| topic);
    let mut out = BufWriter::new(io::stdout().lock());
    let mut records = 0u64;
    let mut uncommitted = 0u64;
    let mut has_gap = false;
    let exported = log.read_replica(replica, &mut |found| {
        match found {
            Found::Entry(_) => {}
            Found::Gap(gap) => {
                has_gap = true;
                note(format_args!("DAMAGED {}, {gap}", replica.name));
            }
            Found::Record(header, record) => {
                let committed = record.offset(header) < replica.high_watermark;
                let line = Line::new(topic, replica.number, header, &record, committed);

                records += 1;
                uncommitted += u64::from(!line.committed);
                if let Err(error) = write_line(&mut out, &line) {
                    return ControlFlow::Break(error);
                }
            }
        }
        ControlFlow::Continue(())
    });
    let printed = exported.break_value().map_or_else(|| out.flush(), Err);

    match printed {
        Ok(()) => note(format_args!(
            "records exported: {records}; not known to be committed: {uncommitted}"
        )),
        // Damage is the result even if the pipe is closed.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(error) => return Err(error.into()),
    }

    report_problems(log)?;
    if has_gap {
        return Err(Cause::Incomplete);
    }
    Ok(())
}

/// Prints the records of a replica that a recovery has discarded. None counts as committed: the file does not say
/// which were acknowledged.
pub(super) fn export_discarded(path: &Path) -> Result<(), Cause> {
    let unreadable = |error: &dyn std::error::Error| Cause::DiscardedFile {
        path: path.to_owned(),
        reason: error.to_string(),
    };
    let named = discarded::parse_path(path);
    let topic = named.map(|(topic, _)| topic);
    let partition = named.map_or(0, |(_, partition)| partition);

    let mut file = BufReader::new(File::open(path).map_err(|error| unreadable(&error))?);
    let mut out = BufWriter::new(io::stdout().lock());
    while let Some(batch) = discarded::read_batch(&mut file).map_err(|error| unreadable(&error))? {
        let printed = read_batches(&batch, 0, &mut |found| {
            if let Found::Record(header, record) = found
                && let Err(error) = write_line(
                    &mut out,
                    &Line::new(topic, partition, header, &record, false),
                )
            {
                return ControlFlow::Break(error);
            }
            ControlFlow::Continue(())
        });
        if let ControlFlow::Break(error) = printed.map_err(|error| unreadable(&error))? {
            return Err(error.into());
        }
    }

    Ok(out.flush()?)
}

fn write_line(out: &mut impl Write, line: &Line<'_>) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

/// Fails if the replay met damage, which may hide entries of any partition.
fn report_problems(log: &OfflineLog) -> Result<(), Cause> {
    let mut outcome = Ok(());
    for problem in describe_problems(log) {
        note(format_args!("DAMAGED {problem}"));
        outcome = Err(Cause::Incomplete);
    }
    outcome
}

//! `trace`: prints the history of one offset, line by line.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use chronik_check::history::{Action, Content, Event, Name, Reader, Value};

use super::{CommandError, CommandResult};
use crate::output;

pub(crate) fn trace(run_dir: &Path, offset: &str) -> CommandResult {
    let invalid = || {
        CommandError::Usage(format!(
            "invalid offset `{offset}`; expected TOPIC/PARTITION:OFFSET"
        ))
    };
    let (partition, offset) = offset.rsplit_once(':').ok_or_else(invalid)?;
    let offset: u64 = offset.parse().map_err(|_| invalid())?;
    let path = run_dir.join("history.jsonl");
    let open = || File::open(&path).map_err(CommandError::file("open", &path));
    let mut trace = OffsetTrace::new(Name::from(partition), offset);
    for event in Reader::new(BufReader::new(open()?)) {
        let (line, event) = event.map_err(crate::verdict::VerdictError::from)?;
        trace.observe(line, &event);
    }

    // A batch that was never acknowledged can only be identified after its records were read, hence a second pass.
    let mut lines = trace.lines.clone();
    for event in Reader::new(BufReader::new(open()?)) {
        let (line, event) = event.map_err(crate::verdict::VerdictError::from)?;
        if trace.is_send_of_a_known_value(&event) {
            lines.push(line);
        }
    }

    lines.sort_unstable();
    lines.dedup();
    for (number, line) in (1u64..).zip(BufReader::new(open()?).lines()) {
        let line = line.map_err(CommandError::file("read", &path))?;
        if lines.binary_search(&number).is_ok() {
            output::line(format!("{number:>8}  {line}"));
        }
    }

    Ok(0)
}

struct OffsetTrace {
    partition: Name,
    offset: u64,
    /// Batches sent to the partition that have not completed yet.
    open: Vec<(u64, u64, u32)>,
    values: Vec<Value>,
    operations: Vec<u64>,
    lines: Vec<u64>,
}

impl OffsetTrace {
    fn new(partition: Name, offset: u64) -> OffsetTrace {
        OffsetTrace {
            partition,
            offset,
            open: Vec::new(),
            values: Vec::new(),
            operations: Vec::new(),
            lines: Vec::new(),
        }
    }

    fn observe(&mut self, line: u64, event: &Event) {
        match &event.action {
            Action::SendInvoke(send) if send.partition == self.partition => {
                self.open.push((send.op, line, send.count));
            }
            Action::SendEnd(end) => {
                let Some(index) = self.open.iter().position(|(op, _, _)| *op == end.op) else {
                    return;
                };
                let (_, invoked, count) = self.open.swap_remove(index);
                let contains_offset = end
                    .offset
                    .is_some_and(|first| (first..first + u64::from(count)).contains(&self.offset));
                if contains_offset {
                    self.operations.push(end.op);
                    self.lines.extend([invoked, line]);
                }
            }
            Action::Poll(poll) => {
                let records = poll
                    .records
                    .iter()
                    .filter(|(name, _)| *name == self.partition);
                for record in records.flat_map(|(_, records)| records) {
                    let end = record.offset + u64::from(record.count);
                    if (record.offset..end).contains(&self.offset) {
                        self.lines.push(line);
                        if let Content::Value(first) = record.content {
                            self.values.push(first.plus(self.offset - record.offset));
                        }
                    }
                }
            }
            Action::Final(read) if read.partition == self.partition => self.lines.push(line),
            _ => {}
        }
    }

    fn is_send_of_a_known_value(&mut self, event: &Event) -> bool {
        match &event.action {
            Action::SendInvoke(send) if send.partition == self.partition => {
                let contains_offset = self.values.iter().any(|value| {
                    value.producer == send.value.producer
                        && value.incarnation == send.value.incarnation
                        && (send.value.seq..send.value.seq + u64::from(send.count))
                            .contains(&value.seq)
                });
                if contains_offset {
                    self.operations.push(send.op);
                }
                contains_offset
            }
            Action::SendEnd(end) => self.operations.contains(&end.op),
            _ => false,
        }
    }
}

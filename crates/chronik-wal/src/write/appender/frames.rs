//! Packs queued tasks into frames, writes them and fsyncs them.

use std::os::unix::fs::FileExt;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use chronik_fault::Fault;

use super::{Appender, PendingTask, Work};
use crate::error::WalError;
use crate::event::WalEvent;
use crate::format::frame::{
    FRAME_HEADER_BYTES, FrameHeader, RecordHeader, record_bytes, write_record,
};
use crate::format::index_file::SealEvent;
use crate::io::blocks_up;
use crate::record::{Durable, Kind, Record};
use crate::write::manifest::SequenceError;

/// A frame that is being filled.
struct WalFrame<T> {
    filled: usize,
    records: u32,
    /// A record in it may end the life of older entries.
    has_deletion: bool,
    done: Vec<Durable<T>>,
}

impl<T, S: FnMut(WalEvent<T>)> Appender<T, S> {
    /// Writes one frame of queued tasks; returns `false` if there is no disk space for a segment.
    pub(super) fn write_frame(&mut self) -> Result<bool, WalError> {
        let mut frame = self.fill_frame()?;
        if frame.records == 0 && frame.done.is_empty() {
            if !self.roll()? {
                return Ok(false);
            }
            frame = self.fill_frame()?;
        }

        if frame.records > 0 {
            self.write_and_sync(&frame)?;
            self.publish_free_space();
            self.counters
                .unqueue_bytes(frame.filled - FRAME_HEADER_BYTES);
        }

        if frame.has_deletion {
            self.check_reclaimable();
        }
        if !frame.done.is_empty() {
            (self.sink)(WalEvent::Durable(frame.done));
        }
        Ok(true)
    }

    pub(super) fn segment_space_left(&self) -> usize {
        let left = self.active.segment_bytes - self.active.position;
        usize::try_from(left).expect("a segment is below 2 GiB")
    }

    /// Takes whole tasks as long as they fit; only a task that is longer than any frame is
    /// split. Takes nothing if the segment has no room for the first.
    fn fill_frame(&mut self) -> Result<WalFrame<T>, WalError> {
        let space_left = self.segment_space_left();
        let limit = space_left.min(self.options.frame_max);
        let mut frame = WalFrame {
            filled: FRAME_HEADER_BYTES,
            records: 0,
            has_deletion: false,
            done: Vec::new(),
        };

        while let Some(Work::Task(mut pending)) = self.state.work.pop_front() {
            let whole = frame.filled + pending.bytes <= limit;
            let too_long = FRAME_HEADER_BYTES + pending.bytes > self.options.frame_max;
            if whole || (frame.records == 0 && too_long) {
                self.add_records(&mut frame, &mut pending, limit, space_left)?;
            }

            if pending.records.len() > 0 {
                self.state.work.push_front(Work::Task(pending));
                return Ok(frame);
            }

            frame.done.push(Durable {
                token: pending.token,
                rows: pending.rows,
            });
            if !matches!(self.state.work.front(), Some(Work::Task(_))) {
                return Ok(frame);
            }
        }

        Ok(frame)
    }

    fn add_records(
        &mut self,
        frame: &mut WalFrame<T>,
        pending: &mut PendingTask<T>,
        limit: usize,
        space_left: usize,
    ) -> Result<(), WalError> {
        while let Some(record) = pending.records.as_slice().first() {
            let bytes = record_bytes(record.stored_len());
            let alone = frame.records == 0 && FRAME_HEADER_BYTES + bytes > self.options.frame_max;
            if frame.filled + bytes > if alone { space_left } else { limit } {
                return Ok(());
            }
            let record = pending
                .records
                .next()
                .expect("the slice has a first record");
            self.add_record(frame, pending, &record)?;
            pending.bytes -= bytes;
            self.state.work_bytes -= bytes;
        }
        Ok(())
    }

    fn add_record(
        &mut self,
        frame: &mut WalFrame<T>,
        pending: &mut PendingTask<T>,
        record: &Record,
    ) -> Result<(), WalError> {
        let header = RecordHeader::of(record, self.next_lsn);
        let segment = &self.active.segment;
        let number = segment.short_number();
        self.manifest
            .apply(&header, number, &|| stored_bytes(record))
            .map_err(|error| sequence_error(error, record))?;

        let position = u32::try_from(self.active.position + frame.filled as u64)
            .expect("a segment is below 2 GiB");
        let needed = blocks_up(frame.filled + record_bytes(record.stored_len()));
        self.state.buffer.grow(needed);

        let out = &mut self.state.buffer.bytes_mut()[frame.filled..];
        frame.filled += write_record(&header, segment.salt(), &record.head, &record.body, out);
        frame.records += 1;
        frame.has_deletion |= matches!(
            record.kind,
            Kind::TrimPrefix | Kind::SnapshotInstall | Kind::GroupDestroy
        );

        match record.kind {
            Kind::Entry => {
                let row = header.row(number, position);
                pending.rows.push((record.group, row));
                self.active
                    .events
                    .push((record.group, SealEvent::Entry(row)));
            }
            Kind::SnapshotInstall | Kind::GroupCreate => {
                self.active.events.push((record.group, SealEvent::Install))
            }
            _ => {}
        }

        Ok(())
    }

    fn write_and_sync(&mut self, frame: &WalFrame<T>) -> Result<(), WalError> {
        let body = frame.filled - FRAME_HEADER_BYTES;
        let header = FrameHeader {
            lsn: self.next_lsn,
            records: frame.records,
            body_bytes: u32::try_from(body).expect("a frame fits into a segment"),
        };
        let total = blocks_up(frame.filled);
        let bytes = &mut self.state.buffer.bytes_mut()[..total];
        header.write(self.active.segment.salt(), bytes);
        bytes[frame.filled..].fill(0);

        let started = Instant::now();
        let position = self.active.position;
        let path = self.active.segment.path();
        let io_failed = |operation, source| WalError::Io {
            operation,
            path: path.to_owned(),
            position,
            source,
        };

        let file = &self.active.file;
        let planted = self.options.planted;
        let written = file
            .write_all_at(bytes, position)
            .map_err(|error| io_failed("write", error));

        // The kernel may report a lost page only once: after an error nothing is retried.
        let synced = if planted.is(Fault::SyncSkipped) {
            written
        } else {
            written.and_then(|()| file.sync_data().map_err(|error| io_failed("sync", error)))
        };
        if !planted.is(Fault::SyncErrorIgnored) {
            synced?;
        }

        self.counters.synced(started.elapsed());
        self.counters
            .wrote(total as u64, u64::from(frame.records), self.next_lsn);
        self.active.position += total as u64;
        self.active.segment.set_written(self.active.position);
        self.next_lsn += 1;
        self.state.last_frame_bytes = total;
        Ok(())
    }
}

fn stored_bytes(record: &Record) -> Bytes {
    let mut blob = BytesMut::with_capacity(record.stored_len());
    blob.extend_from_slice(&record.head);
    blob.extend_from_slice(&record.body);
    blob.freeze()
}

fn sequence_error(error: SequenceError, record: &Record) -> WalError {
    match error {
        SequenceError::UnknownGroup => WalError::UnknownGroup {
            group: record.group,
        },
        SequenceError::OutOfRange => WalError::OutOfRange {
            group: record.group,
            index: record.index,
        },
        SequenceError::Gap {
            last_index,
            trim_index,
        } => WalError::Gap {
            group: record.group,
            index: record.index,
            last_index,
            trim_index,
        },
    }
}

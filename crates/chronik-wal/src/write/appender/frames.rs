//! Packs queued tasks into a frame: the unit of one write and one fsync.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::{Active, PendingTask, Work};
use crate::error::WalError;
use crate::format::frame::{FRAME_HEADER_BYTES, RecordHeader, record_bytes, write_record};
use crate::format::index_file::SealEvent;
use crate::io::{AlignedBuffer, blocks_up};
use crate::limits::SEGMENT_MAX_ERASED_ENTRIES;
use crate::record::{Durable, Kind, Record};
use crate::write::manifest::{LogManifest, SequenceError};

/// Describes a frame whose records are in the buffer.
pub(super) struct WalFrame<T> {
    /// The bytes in use, including the room for the frame's header.
    pub(super) filled: usize,
    pub(super) records: u32,
    /// A record in it may end the life of older entries.
    pub(super) has_deletion: bool,
    /// The tasks that are durable once the frame is.
    pub(super) done: Vec<Durable<T>>,
}

/// Encodes the records of one frame into the buffer.
///
/// The manifest is updated at the same time, before the frame is written. That is safe because a failed write stops the
/// WAL, and a checkpoint is only taken between two frames.
pub(super) struct FrameBuilder<'a> {
    pub(super) buffer: &'a mut AlignedBuffer,
    pub(super) manifest: &'a mut LogManifest,
    pub(super) active: &'a mut Active,
    pub(super) lsn: u64,
    pub(super) frame_max: usize,
}

impl FrameBuilder<'_> {
    /// Takes tasks from the front of the queue for as long as they fit.
    ///
    /// A task is split only if it is longer than any frame. The frame stays empty if the active segment has no room for
    /// the first task.
    pub(super) fn fill_frame<T>(
        &mut self,
        work: &mut VecDeque<Work<T>>,
    ) -> Result<WalFrame<T>, WalError> {
        let mut frame = WalFrame {
            filled: FRAME_HEADER_BYTES,
            records: 0,
            has_deletion: false,
            done: Vec::with_capacity(work.len()),
        };

        while let Some(Work::Task(pending)) = work.front_mut() {
            if self.active.erased_entries >= SEGMENT_MAX_ERASED_ENTRIES {
                break;
            }

            let fits_whole = frame.filled + pending.bytes <= self.usual_limit();
            let fits_no_frame = FRAME_HEADER_BYTES + pending.bytes > self.frame_max;
            if fits_whole || (fits_no_frame && frame.records == 0) {
                self.add_records(&mut frame, pending)?;
            }
            if pending.records.len() > 0 {
                break;
            }

            debug_assert_eq!(pending.bytes, 0, "a finished task has no bytes left");
            let Some(Work::Task(finished)) = work.pop_front() else {
                unreachable!("the task was at the front");
            };
            frame.done.push(Durable {
                token: finished.token,
                rows: finished.rows,
            });
        }

        Ok(frame)
    }

    fn usual_limit(&self) -> usize {
        self.active.space_left().min(self.frame_max)
    }

    /// Moves as many of a task's records into the frame as fit.
    fn add_records<T>(
        &mut self,
        frame: &mut WalFrame<T>,
        pending: &mut PendingTask<T>,
    ) -> Result<(), WalError> {
        while let Some(record) = pending.records.as_slice().first() {
            // A record is never split. One that is longer than `frame_max` gets an oversized frame of its own.
            let bytes = record_bytes(record.stored_len());
            let is_oversized = FRAME_HEADER_BYTES + bytes > self.frame_max;
            let limit = if is_oversized && frame.records == 0 {
                self.active.space_left()
            } else {
                self.usual_limit()
            };
            if frame.filled + bytes > limit {
                return Ok(());
            }

            let record = pending
                .records
                .next()
                .expect("the slice has a first record");
            self.add_record(frame, pending, &record)?;
            pending.bytes -= bytes;
        }
        Ok(())
    }

    fn add_record<T>(
        &mut self,
        frame: &mut WalFrame<T>,
        pending: &mut PendingTask<T>,
        record: &Record,
    ) -> Result<(), WalError> {
        let header = RecordHeader::of(record, self.lsn);
        let segment = &self.active.segment;
        let number = segment.short_number();
        self.manifest
            .apply(&header, number, &|| stored_bytes(record))
            .map_err(|error| sequence_error(error, record))?;

        let position = u32::try_from(self.active.position + frame.filled as u64)
            .expect("a segment is below 2 GiB");
        let needed = blocks_up(frame.filled + record_bytes(record.stored_len()));
        self.buffer.grow(needed);

        let out = &mut self.buffer.bytes_mut()[frame.filled..];
        frame.filled += write_record(&header, segment.salt(), &record.head, &record.body, out);
        frame.records += 1;
        frame.has_deletion |= matches!(
            record.kind,
            Kind::TrimPrefix | Kind::SnapshotInstall | Kind::GroupDestroy
        );

        // Remember what the index file needs when this segment is sealed.
        match record.kind {
            Kind::Entry => {
                let row = header.row(number, position);
                pending.rows.push((record.group, row));

                let event = SealEvent::Entry(row);
                self.active.erased_entries += event.omitted_entries();
                self.active.events.push((record.group, event));
            }
            Kind::SnapshotInstall | Kind::GroupCreate => {
                self.active.events.push((record.group, SealEvent::Install))
            }
            _ => {}
        }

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

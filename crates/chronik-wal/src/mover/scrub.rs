//! Verifies one sealed segment or cold file as it is on the disk, in steps that the caller paces.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::cold::Verification;
use crate::error::{Damage, ReadError};
use crate::format::segment::Segment;
use crate::limits::LIVE_READ_BYTES;
use crate::maintenance::Report;
use crate::mover::held::HeldFile;
use crate::mover::live::{LiveEntries, Source};
use crate::mover::store::{ColdStore, Reporter, Request};
use crate::record::GroupUid;

/// A file that is held for verification.
#[derive(Debug)]
pub(crate) enum Scrubbed {
    Segment(Source),
    Cold(LiveFile),
}

/// A cold file, whose first entries may be trimmed.
#[derive(Debug)]
pub(crate) struct LiveFile {
    pub(crate) group: GroupUid,
    pub(crate) held: HeldFile,
    pub(crate) first_live_index: u64,
}

/// A verification in progress. It keeps its file from being recycled or unlinked.
#[derive(Debug)]
pub struct Scrub {
    reporter: Reporter,
    state: State,
}

#[derive(Debug)]
enum State {
    Headers(Arc<Segment>, LiveEntries),
    Entries(LiveEntries),
    Blocks(LiveFile, Verification),
    Done,
}

/// What one step has found.
#[derive(Debug, Default)]
pub struct ScrubStep {
    /// How much it has read.
    pub bytes: u64,
    /// Of a segment, only each group's first damaged range: moving the group for its repair finds the later ones.
    pub damage: Vec<(GroupUid, Damage)>,
    /// Damage that costs no entry: a segment header, an index directory or a footer. Such a segment is drained by the
    /// mover; replacing a cold file rewrites its footer.
    pub file_damage: Option<Damage>,
}

impl Scrub {
    pub(crate) fn new(store: &ColdStore, held: Scrubbed) -> Self {
        let state = match held {
            Scrubbed::Segment(source) => State::Headers(
                Arc::clone(&source.segment),
                LiveEntries::new(source, store.context.direct),
            ),
            Scrubbed::Cold(file) => State::Blocks(file, Verification::default()),
        };
        Self {
            reporter: store.reporter.clone(),
            state,
        }
    }

    /// Verifies about 1 MiB; returns `None` at the end. It fails, and ends, only if the process lacks resources.
    pub fn step(&mut self) -> Result<Option<ScrubStep>, ReadError> {
        let mut step = ScrubStep::default();
        self.state = match std::mem::replace(&mut self.state, State::Done) {
            State::Headers(segment, entries) => {
                if let Err(error) = segment.verify_headers() {
                    step.file_damage = Some(error.into_damage()?);
                    let drain = Request::Drain(segment.short_number());
                    self.reporter.send(Report::Request(drain));
                }
                State::Entries(entries)
            }
            State::Entries(entries) => verify_entries(entries, &mut step)?,
            State::Blocks(file, progress) => verify_blocks(file, progress, &mut step)?,
            State::Done => return Ok(None),
        };
        Ok(Some(step))
    }
}

fn verify_entries(mut entries: LiveEntries, step: &mut ScrubStep) -> Result<State, ReadError> {
    let before = entries.read_bytes();
    while step.bytes < LIVE_READ_BYTES as u64 {
        if !entries.step(|_, _, _| ())? {
            step.damage = entries.take_damage();
            return Ok(State::Done);
        }
        step.bytes = entries.read_bytes() - before;
    }
    Ok(State::Entries(entries))
}

fn verify_blocks(
    file: LiveFile,
    mut progress: Verification,
    step: &mut ScrubStep,
) -> Result<State, ReadError> {
    let held = &file.held;
    let verified = held.reader().verify(&mut progress, &mut |bytes| {
        step.bytes += bytes;
        if step.bytes < LIVE_READ_BYTES as u64 {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });

    let Some(ranges) = verified.map_err(|error| held.read_error(error))? else {
        return Ok(State::Blocks(file, progress));
    };

    for range in ranges {
        if range.indexes.is_empty() {
            step.file_damage = Some(held.damage(range));
        } else if range.indexes.end > file.first_live_index {
            step.damage.push((file.group, held.damage(range)));
        }
    }

    Ok(State::Done)
}

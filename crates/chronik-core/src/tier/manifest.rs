//! The replicated list of a partition's objects in the bucket, and of those that are to be deleted.

use chronik_fault::{Fault, Planted};

use super::change::Change;
use super::object::{Object, ObjectName, decode_objects, encode_objects, total_bytes};
use crate::raft::MAX_POSITION;
use crate::wire::{Reader, WireError, Writer, read_all};

/// A function of the committed control entries alone, so all replicas have the same one at the same index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    lines: Vec<Object>,
    end: Position,
    /// Oldest first.
    doomed: Vec<Doomed>,
    /// The number of objects that were doomed and deleted before those.
    forgotten: u64,
}

/// A point of the log: an entry, and the offset after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
    pub offset: i64,
}

/// An object that the manifest no longer names. Readers and stored snapshots may still need it for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doomed {
    /// Only its name, length, checksum and clean offset are kept.
    pub object: Object,
    /// It is a page, and the objects that it lists are doomed too.
    pub with_contents: bool,
}

/// Further objects become orphans, which a later sweep finds.
pub(super) const MAX_DOOMED: usize = 16_384;

impl Manifest {
    pub(super) fn restored(lines: Vec<Object>, end: Position) -> Manifest {
        Manifest {
            lines,
            end,
            ..Manifest::default()
        }
    }

    /// Whether the partition has never had an object.
    pub fn is_unused(&self) -> bool {
        self.end == Position::default() && self.doomed_ever() == 0
    }

    /// The objects and pages, in log order. Only a restore leaves gaps between them.
    pub fn lines(&self) -> &[Object] {
        &self.lines
    }

    /// The lines that end after `offset`.
    pub fn lines_from(&self, offset: i64) -> &[Object] {
        &self.lines[self.count_below(offset)..]
    }

    /// Where the next upload continues. Up to here the bucket has every record from the log start offset on.
    pub fn end(&self) -> Position {
        self.end
    }

    pub fn bytes(&self) -> u64 {
        total_bytes(&self.lines)
    }

    /// The number of objects with records, those in pages included.
    pub fn objects(&self) -> u64 {
        self.lines.iter().map(|line| u64::from(line.objects)).sum()
    }

    pub fn doomed(&self) -> &[Doomed] {
        &self.doomed
    }

    /// The bucket's clean offset as a member in the tombstone rule. Doomed objects count: a restore may begin from a
    /// snapshot that names them.
    pub fn clean_offset(&self) -> i64 {
        let doomed = self.doomed.iter().map(|doomed| doomed.object.clean_offset);
        doomed.fold(self.clean_offset_of_lines(), i64::min)
    }

    /// At most the end, because a later tombstone must reach the bucket before it is removed.
    pub(super) fn clean_offset_of_lines(&self) -> i64 {
        let lowest = self.lines.iter().map(|line| line.clean_offset).min();
        lowest.map_or(i64::MAX, |lowest| lowest.min(self.end.offset))
    }

    pub(super) fn forgotten(&self) -> u64 {
        self.forgotten
    }

    pub(super) fn doomed_ever(&self) -> u64 {
        self.forgotten + self.doomed.len() as u64
    }

    /// Whether a change would have an effect if it were committed now.
    pub(super) fn accepts(&self, start_offset: i64, change: &Change) -> bool {
        let mut trial = Manifest::restored(self.lines.clone(), self.end);
        change.is_valid() && trial.apply(start_offset, change, Planted::NOTHING)
    }

    /// Dooms the lines that have no record from `offset` on.
    pub(crate) fn trim(&mut self, offset: i64) {
        let expired: Vec<Object> = self.lines.drain(..self.count_below(offset)).collect();
        for line in expired {
            self.doom(line, line.is_page());
        }
    }

    /// Applies a committed change; returns whether it fitted. `start_offset` is that of the entry, because a replica's
    /// own may be ahead of the log.
    pub(crate) fn apply(&mut self, start_offset: i64, change: &Change, planted: Planted) -> bool {
        let fits = match change {
            Change::Uploaded(object) => self.append(
                start_offset,
                *object,
                planted.is(Fault::ManifestGapAccepted),
            ),
            Change::Replaced { old, new } => {
                let removed = self.splice(start_offset, old, new);
                for object in &removed {
                    self.doom(*object, false);
                }
                !removed.is_empty()
            }
            Change::Paged { old, new } => {
                let removed = self.splice(start_offset, old, new);
                for page in removed.iter().filter(|line| line.is_page()) {
                    self.doom_name(page.name);
                }
                !removed.is_empty()
            }
            Change::Orphaned(names) => {
                names.iter().for_each(|name| self.doom_name(*name));
                true
            }
            Change::Forgotten { below } => {
                let below = (*below).clamp(self.forgotten, self.doomed_ever());
                self.doomed.drain(..(below - self.forgotten) as usize);
                self.doomed.shrink_to_fit();
                self.forgotten = below;
                true
            }
        };
        self.trim(start_offset);
        fits
    }

    /// The log continues after this entry, although the objects reach further.
    pub(crate) fn end_at_index(&mut self, index: u64) {
        self.end.index = index;
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        encode_objects(&self.lines, out);
        out.u64(self.end.index).u64(self.end.term);
        out.i64(self.end.offset).u64(self.forgotten);
        out.count(self.doomed.len());
        for doomed in &self.doomed {
            let object = &doomed.object;
            object.name.encode(out);
            out.u64(object.len).u32(object.checksum);
            out.i64(object.clean_offset).u8(doomed.with_contents.into());
        }
    }

    pub(crate) fn decode(input: &mut Reader<'_>) -> Result<Manifest, WireError> {
        let manifest = Manifest {
            lines: decode_objects(input)?,
            end: Position {
                index: input.u64()?,
                term: input.u64()?,
                offset: input.i64()?,
            },
            forgotten: input.u64()?,
            doomed: read_all(input, ObjectName::ENCODED_BYTES + 21, |input| {
                let object = Object {
                    name: ObjectName::decode(input)?,
                    len: input.u64()?,
                    checksum: input.u32()?,
                    clean_offset: input.i64()?,
                    ..Object::default()
                };
                Ok(Doomed {
                    object,
                    with_contents: input.u8()? != 0,
                })
            })?,
        };
        let end = manifest.end;
        let lines_end = manifest.lines.last().map_or(0, |line| line.next_offset);
        let largest = manifest.forgotten.max(end.index);
        if lines_end <= end.offset && largest.max(end.offset.unsigned_abs()) <= MAX_POSITION {
            Ok(manifest)
        } else {
            Err(input.unknown("end of a manifest", end.index))
        }
    }

    fn count_below(&self, offset: i64) -> usize {
        self.lines
            .partition_point(|line| line.next_offset <= offset)
    }

    fn append(&mut self, start_offset: i64, object: Object, accepts_gap: bool) -> bool {
        let latest = if accepts_gap {
            i64::MAX
        } else {
            self.end.offset.max(start_offset)
        };
        let continues = (self.end.offset..=latest).contains(&object.first_offset())
            && object.first_index > self.end.index;
        if continues {
            self.lines.push(object);
            self.end = Position {
                index: object.last_index,
                term: object.last_term,
                offset: object.next_offset,
            };
        }

        continues
    }

    /// Puts `new` in the place of `old` if both cover the same offsets; returns the removed lines.
    fn splice(&mut self, start_offset: i64, old: &[ObjectName], new: &[Object]) -> Vec<Object> {
        let find = || {
            let first = old.first()?;
            let at = self.lines.iter().position(|line| line.name == *first)?;
            let lines = self.lines.get(at..at + old.len())?;
            // Deleted records need not be written again.
            let starts = first.first_offset..=first.first_offset.max(start_offset);
            let fits = lines.iter().map(|line| &line.name).eq(old)
                && starts.contains(&new.first()?.first_offset())
                && new.last()?.next_offset == lines.last()?.next_offset;
            fits.then_some(at..at + old.len())
        };
        match find() {
            Some(range) => self.lines.splice(range, new.iter().copied()).collect(),
            None => Vec::new(),
        }
    }

    fn doom_name(&mut self, name: ObjectName) {
        let object = Object {
            name,
            clean_offset: i64::MAX,
            ..Object::default()
        };
        self.doom(object, false);
    }

    fn doom(&mut self, object: Object, with_contents: bool) {
        let object = Object {
            name: object.name,
            len: object.len,
            checksum: object.checksum,
            clean_offset: object.clean_offset,
            ..Object::default()
        };
        if self.doomed.len() < MAX_DOOMED {
            self.doomed.push(Doomed {
                object,
                with_contents,
            });
        }
    }
}

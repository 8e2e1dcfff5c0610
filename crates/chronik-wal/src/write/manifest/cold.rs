//! The manifest's list of each group's cold files, and the rules for changing it.

use std::sync::{Arc, Weak};

use super::{ColdTotals, LogManifest, LogState};
use crate::error::{Damage, FileId, ReplaceError};
use crate::event::ColdChange;
use crate::format::checkpoint::ColdList;
use crate::mover::cut::Cut;
use crate::mover::held::{ColdContext, HeldFile};
use crate::mover::live::Source;
use crate::mover::output::Written;
use crate::mover::prepend::Prepend;
use crate::mover::replacement::Lease;
use crate::mover::scrub::{LiveFile, Scrubbed};
use crate::mover::store::Wanted;
use crate::record::{GroupUid, MovePolicy};

/// A group's cold files and what the mover knows of it. All of it ends with a snapshot install.
#[derive(Debug, Default)]
pub(super) struct GroupCold {
    /// Consecutive, and none entirely below the trim point. The owner's index shares the list.
    pub(super) files: Arc<[HeldFile]>,
    clean_offset: u64,
    /// The clean offset in the checkpoint on disk.
    recorded_clean_offset: u64,
    pub(super) policy: MovePolicy,
    /// The entries through this index are to be moved at once.
    pub(super) wanted_index: u64,
    /// Where the mover last stopped.
    damage: Option<Box<Damage>>,
    /// The last index that a running replacement covers.
    lease: Weak<u64>,
    /// The last append was lost. The next round begins a new file, which a replacement cannot get in the way of.
    needs_new_file: bool,
}

impl LogState {
    /// The last index that is not in the WAL.
    pub(super) fn moved_index(&self) -> u64 {
        let last = self.cold.files.last();
        last.map_or(self.state.trim.index, |held| held.file.last_index)
    }

    /// The damaged entries that the mover cannot pass.
    pub(super) fn damage(&self) -> Option<&Damage> {
        let damage = self.cold.damage.as_deref();
        damage.filter(|damage| damage.index > self.moved_index())
    }

    /// The file that a round may append to.
    pub(super) fn open_file(&self) -> Option<&HeldFile> {
        let last = self.cold.files.last()?;
        if last.file.is_closed || self.cold.needs_new_file || self.is_leased(last) {
            return None;
        }

        Some(last)
    }

    /// Grants a replacement the entries before the log. Files must be consecutive, so a first file that still has trimmed
    /// entries is written again without them.
    fn lease_front(&mut self, uid: GroupUid, prepend: Prepend) -> Result<Lease, ReplaceError> {
        let trim_index = self.state.trim.index;
        if trim_index != prepend.old_trim_index {
            return Err(ReplaceError::Gone);
        }

        let first = self.cold.files.first();
        let partly_trimmed = first.filter(|held| held.file.first_index <= trim_index);
        let last_index = partly_trimmed.map_or(trim_index, |held| held.file.last_index);
        let lease = Lease {
            group: uid,
            install_lsn: self.state.install_lsn,
            policy: self.cold.policy,
            after: prepend.new_trim,
            files: partly_trimmed.into_iter().cloned().collect(),
            damage: None,
            prepend: Some(prepend),
            is_last: false,
            last_index: Arc::new(last_index),
        };
        self.cold.lease = Arc::downgrade(&lease.last_index);
        Ok(lease)
    }

    fn has_lease(&self) -> bool {
        self.cold.lease.strong_count() > 0
    }

    /// Whether a record below this offset may be in an entry or a cold file, or in one that a replacement is writing.
    fn may_store_below(&self, offset: u64) -> bool {
        let first = self.cold.files.first();
        self.state.trim.offset < offset
            || first.is_some_and(|held| held.file.first_offset < offset)
            || self.has_lease()
    }

    fn is_leased(&self, last: &HeldFile) -> bool {
        let lease = self.cold.lease.upgrade();
        lease.is_some_and(|last_index| *last_index >= last.file.first_index)
    }
}

impl LogManifest {
    /// During recovery, adds a group's files as the checkpoint lists them.
    pub(crate) fn load_cold(&mut self, context: &Arc<ColdContext>, list: &ColdList) {
        let Some(group) = self.groups.get_mut(&list.group) else {
            return;
        };
        group.cold.clean_offset = list.clean_offset;
        group.cold.recorded_clean_offset = list.clean_offset;
        let files = list.files.iter().map(|file| {
            context.reserve_generation(file.generation);
            HeldFile::new(context, list.group, *file)
        });
        self.set_files(list.group, files.collect());
    }

    /// What a checkpoint stores of the cold files.
    pub(crate) fn cold_lists(&self) -> Vec<ColdList> {
        let groups = self.groups.iter();
        let groups = groups.filter(|(_, group)| !group.cold.files.is_empty());
        let lists = groups.map(|(uid, group)| ColdList {
            group: *uid,
            clean_offset: group.cold.clean_offset,
            files: group.cold.files.iter().map(|held| held.file).collect(),
        });
        lists.collect()
    }

    /// What the owner's index is to know of a group's cold files.
    pub(crate) fn cold_change(&self, uid: GroupUid) -> Option<ColdChange> {
        self.groups.get(&uid).map(|group| ColdChange {
            group: uid,
            files: Arc::clone(&group.cold.files),
            clean_offset: group.cold.recorded_clean_offset,
            prepend: None,
        })
    }

    pub(crate) fn cold_totals(&self) -> ColdTotals {
        self.cold_totals
    }

    /// Takes the files that have left the list. They are unlinked once a checkpoint without them is on disk.
    pub(crate) fn take_dropped(&mut self) -> Vec<HeldFile> {
        std::mem::take(&mut self.dropped)
    }

    /// Replaces a group's list by those of `files` that are not trimmed.
    pub(crate) fn set_files(&mut self, uid: GroupUid, mut files: Vec<HeldFile>) {
        let Some(group) = self.groups.get_mut(&uid) else {
            return;
        };

        files.retain(|held| held.file.last_index > group.state.trim.index);

        for held in &files {
            held.set_listed(true);
            self.cold_totals.files += 1;
            self.cold_totals.bytes += held.file.len;
        }

        for old in group.cold.files.iter() {
            self.cold_totals.files -= 1;
            self.cold_totals.bytes -= old.file.len;
            let nth = files.binary_search_by_key(&old.file.first_index, |new| new.file.first_index);
            if !nth.is_ok_and(|nth| files[nth].is_same_file(old)) {
                self.departed.insert(old.id());
                self.dropped.push(old.clone());
            }
        }

        group.cold.files = files.into();
    }

    /// Drops the files that lie entirely below the trim point.
    pub(super) fn trim_cold(&mut self, uid: GroupUid) {
        if let Some(group) = self.groups.get(&uid)
            && let Some(first) = group.cold.files.first()
            && first.file.last_index <= group.state.trim.index
        {
            self.set_files(uid, group.cold.files.to_vec());
        }
    }

    /// Drops all files of a group whose log is discarded.
    pub(super) fn reset_cold(&mut self, uid: GroupUid) {
        self.set_files(uid, Vec::new());
        if let Some(group) = self.groups.get_mut(&uid) {
            group.cold = GroupCold::default();
        }
    }

    pub(crate) fn set_policy(&mut self, uid: GroupUid, policy: MovePolicy) {
        if let Some(group) = self.groups.get_mut(&uid) {
            let committed = policy.committed.min(group.state.last_index);
            group.cold.policy = MovePolicy {
                committed: committed.max(group.cold.policy.committed),
                ..policy
            };
        }
    }

    /// Marks the committed entries through `index` for the next round. Returns the segment of the last one, if
    /// that is still in the WAL.
    pub(crate) fn want_moved(&mut self, uid: GroupUid, index: u64) -> Option<u32> {
        let group = self.groups.get_mut(&uid)?;
        let index = index.min(group.state.last_index);
        if index <= group.moved_index() {
            return None;
        }
        group.cold.policy.committed = group.cold.policy.committed.max(index);
        group.cold.wanted_index = group.cold.wanted_index.max(index);
        self.has_wanted = true;
        let nth = group.spans.partition_point(|span| span.last_index < index);
        group.spans.get(nth).map(|span| span.segment)
    }

    /// The group, unless a snapshot or a new creation has replaced the log of `install_lsn`.
    fn same_log(&mut self, uid: GroupUid, install_lsn: u64) -> Option<&mut LogState> {
        let group = self.groups.get_mut(&uid)?;
        if group.state.install_lsn != install_lsn {
            return None;
        }

        Some(group)
    }

    /// Notes where the mover stopped; returns whether those entries are still in the WAL.
    pub(crate) fn set_damage(&mut self, uid: GroupUid, install_lsn: u64, damage: &Damage) -> bool {
        let Some(group) = self.same_log(uid, install_lsn) else {
            return false;
        };

        group.cold.damage = Some(Box::new(damage.clone()));
        group.damage().is_some()
    }

    /// Takes over what a round has written for a group; returns whether the list has changed. If not, the entries stay
    /// in the WAL for the next round.
    pub(crate) fn accept_moved(
        &mut self,
        uid: GroupUid,
        install_lsn: u64,
        written: Option<Written>,
    ) -> bool {
        let Some(group) = self.same_log(uid, install_lsn) else {
            return false;
        };

        // A file that was trimmed or replaced during the round must not come back, and a leased one must not grow.
        let is_appendable = |resumed: &HeldFile| {
            let last = group.cold.files.last();
            last.is_some_and(|last| last.is_same_file(resumed) && !group.is_leased(last))
        };
        let written = written.filter(|written| written.resumed.as_ref().is_none_or(is_appendable));
        group.cold.needs_new_file = written.is_none();
        let Some(written) = written else {
            return false;
        };

        self.splice(uid, written.resumed.as_slice(), written.files)
    }

    /// Takes over the files of a replacement; returns the group's clean offset.
    pub(crate) fn accept_replaced(
        &mut self,
        lease: &Lease,
        files: Vec<HeldFile>,
        clean_offset: Option<u64>,
    ) -> Option<u64> {
        self.same_log(lease.group, lease.install_lsn)?;
        if let Some(prepend) = lease.prepend {
            self.splice_in_front(lease, prepend, files)?;
        } else if !self.splice(lease.group, &lease.files, files) {
            return None;
        }

        let cold = &mut self.groups.get_mut(&lease.group)?.cold;
        cold.clean_offset = clean_offset.unwrap_or(cold.clean_offset);
        Some(cold.clean_offset)
    }

    /// Moves the trim point back to the start of `files`, unless the front of the log has changed since the lease.
    fn splice_in_front(
        &mut self,
        lease: &Lease,
        prepend: Prepend,
        mut files: Vec<HeldFile>,
    ) -> Option<()> {
        let group = self.groups.get_mut(&lease.group)?;
        let all = &group.cold.files;
        let count = all.partition_point(|held| held.file.first_index <= *lease.last_index);
        let overlapped = all[..count].iter().map(|held| held.file);
        let is_unchanged = overlapped.eq(lease.files.iter().map(|held| held.file));
        if !is_unchanged || group.state.trim.index != prepend.old_trim_index {
            return None;
        }

        files.extend_from_slice(&all[count..]);
        group.state.trim = prepend.new_trim;
        // The new entries are not compacted. A lower clean offset need not wait for a checkpoint.
        group.cold.recorded_clean_offset = 0;
        self.set_files(lease.group, files);
        Some(())
    }

    /// A checkpoint with this clean offset is on disk.
    pub(crate) fn set_recorded_clean_offset(
        &mut self,
        uid: GroupUid,
        install_lsn: u64,
        offset: u64,
    ) {
        if let Some(group) = self.same_log(uid, install_lsn) {
            group.cold.recorded_clean_offset = offset;
        }
    }

    /// Replaces the files that hold the same entries as `new`, and returns whether it did. `old` are the files from which
    /// `new` was made; if the list has other files for these entries by now, `new` is outdated and is refused.
    fn splice(&mut self, uid: GroupUid, old: &[HeldFile], new: Vec<HeldFile>) -> bool {
        let (Some(group), Some(first), Some(last)) =
            (self.groups.get(&uid), new.first(), new.last())
        else {
            return false;
        };

        let first_index = first.file.first_index;
        let last_index = last.file.last_index;
        let files = &group.cold.files;
        let from = files.partition_point(|held| held.file.last_index < first_index);
        let to = files.partition_point(|held| held.file.first_index <= last_index);

        // The first of `old` may have been trimmed since.
        let overlapped = files[from..to].iter().rev();
        let known = old.iter().rev();
        let is_unchanged = to - from <= old.len()
            && overlapped
                .zip(known)
                .all(|(now, then)| now.file == then.file);
        if !is_unchanged || first_index > group.moved_index() + 1 {
            return false;
        }

        self.set_files(uid, [&files[..from], &new, &files[to..]].concat());
        self.trim_through(uid, last_index);
        true
    }

    /// Grants a replacement its part of the log. Returns `None` while the mover has not reached the wanted entry.
    pub(crate) fn lease(
        &mut self,
        uid: GroupUid,
        wanted: &Wanted,
    ) -> Result<Option<Lease>, ReplaceError> {
        let group = self.groups.get_mut(&uid).ok_or(ReplaceError::Gone)?;
        if group.has_lease() {
            return Err(ReplaceError::Busy);
        }

        let all = &group.cold.files;
        let trim = group.state.trim;
        let (first_index, last_index) = match wanted {
            Wanted::Files(indexes) => (*indexes.start(), *indexes.end()),
            Wanted::Repair(index) => (*index, *index),
            Wanted::Prepend(prepend) => return group.lease_front(uid, *prepend).map(Some),
        };
        let from = all.partition_point(|held| held.file.last_index < first_index);
        let to = all.partition_point(|held| held.file.first_index <= last_index);
        let files = all.get(from..to).unwrap_or_default();
        let (last_index, damage) = match (files.last(), wanted) {
            (Some(last), _) => (last.file.last_index, None),
            (None, Wanted::Files(_)) => return Err(ReplaceError::Gone),
            _ if first_index <= trim.index || first_index > group.state.last_index => {
                return Err(ReplaceError::Gone);
            }
            _ if first_index > group.cold.policy.committed => {
                return Err(ReplaceError::Uncommitted);
            }
            _ => match group.damage() {
                Some(damage) if damage.index == group.moved_index() + 1 => {
                    (damage.last_index, Some(damage.clone()))
                }
                _ => return Ok(None),
            },
        };

        let after = all[..from].last().map_or(trim, HeldFile::end);
        let lease = Lease {
            group: uid,
            install_lsn: group.state.install_lsn,
            policy: group.cold.policy,
            after,
            files: files.to_vec(),
            damage,
            prepend: None,
            is_last: to == all.len(),
            last_index: Arc::new(last_index),
        };
        group.cold.lease = Arc::downgrade(&lease.last_index);
        Ok(Some(lease))
    }

    /// Whether a replacement of the group's files is running.
    pub(crate) fn has_lease(&self, uid: GroupUid) -> bool {
        self.groups.get(&uid).is_some_and(|group| group.has_lease())
    }

    /// Returns the cut of the cold files that begin below an offset, if there are any.
    pub(crate) fn plan_cut(&self, uid: GroupUid, offset: u64) -> Option<Cut> {
        let group = self.groups.get(&uid)?;
        let files = group.cold.files.iter();
        let last = files
            .take_while(|held| held.file.first_offset < offset)
            .last()?;

        Some(Cut {
            group: uid,
            install_lsn: group.state.install_lsn,
            offset,
            indexes: group.state.trim.index + 1..=last.file.last_index,
        })
    }

    /// Forgets the deleted offsets that trims have passed, which need no cut. No round may be running, because it could
    /// add a file with trimmed entries.
    pub(crate) fn forget_trimmed_offsets(&mut self) {
        let groups = &self.groups;
        self.deletions.retain_offsets(|uid, offset| {
            let group = groups.get(&uid);
            group.is_some_and(|group| group.may_store_below(offset))
        });
    }

    /// All sealed segments and cold files, with their lengths.
    pub(crate) fn list_files(&self) -> Vec<(FileId, u64)> {
        let sealed = self.segments.iter().filter(|(_, used)| used.sealed);
        let sealed = sealed.map(|(number, used)| (FileId::Segment(*number), used.file_bytes));
        let groups = self.groups.values();
        let cold = groups.flat_map(|group| group.cold.files.iter());
        let cold = cold.map(|held| (held.id(), held.file.len));
        sealed.chain(cold).collect()
    }

    /// Returns a handle that keeps a sealed segment or a cold file on disk while the scrubber reads it.
    pub(crate) fn hold(&self, file: FileId) -> Option<Scrubbed> {
        match file {
            FileId::Segment(number) => {
                let used = self.segments.get(&number).filter(|used| used.sealed)?;
                Some(Scrubbed::Segment(Source {
                    segment: Arc::clone(&used.segment),
                    file_bytes: used.file_bytes,
                    spans: self.spans_in(number),
                }))
            }
            FileId::Cold { group, .. } => {
                let log = self.groups.get(&group)?;
                let held = log.cold.files.iter().find(|held| held.id() == file)?;
                Some(Scrubbed::Cold(LiveFile {
                    group,
                    held: held.clone(),
                    first_live_index: log.state.trim.index + 1,
                }))
            }
        }
    }
}

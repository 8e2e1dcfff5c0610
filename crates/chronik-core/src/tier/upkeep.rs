//! Chooses the entries of a manifest to merge, to rewrite, to put into a page, or to take out of one.
//!
//! An *inline* object is an entry of the manifest itself, and not listed by a page. Only inline objects can expire, be
//! merged or be rewritten, so a long manifest looks like this:
//!
//! ```text
//! | oldest objects, for retention | page | page | ... | newest objects, for merging |
//! ```

use super::config::{Limits, Settings};
use super::job::PageEdit;
use crate::partition::manifest::{Object, total_bytes};

/// With more inline objects than this, some go into a page.
pub(super) const MAX_INLINE_OBJECTS: usize = 32;
/// This many of the oldest objects stay inline, and this many are taken out of a page at once.
const OLDEST_INLINE_OBJECTS: usize = 16;
/// A merge joins this many objects, so this many of the newest entries stay out of pages.
const OBJECTS_PER_MERGE: usize = 8;
const MAX_PAGE_OBJECTS: usize = 4096;

pub(super) fn count_inline_objects(entries: &[Object]) -> usize {
    entries.iter().filter(|entry| !entry.is_page()).count()
}

/// If there are too many inline objects, plans to move the longest run of them into a page.
///
/// They join the page before them if `may_extend` is set and that page has room. Otherwise they get a new one.
pub(super) fn fill_page(entries: &[Object], may_extend: bool) -> Option<PageEdit> {
    if count_inline_objects(entries) <= MAX_INLINE_OBJECTS {
        return None;
    }

    let oldest_inline = entries
        .iter()
        .take(OLDEST_INLINE_OBJECTS)
        .take_while(|entry| !entry.is_page())
        .count();
    let candidates = &entries[oldest_inline..entries.len() - OBJECTS_PER_MERGE];
    let longest_run = candidates
        .split(Object::is_page)
        .max_by_key(|run| run.len())?;
    let added = &longest_run[..longest_run.len().min(MAX_PAGE_OBJECTS)];

    let first = added.first()?;
    let previous = entries.iter().take_while(|entry| *entry != first).last();
    let mut source = None;
    if may_extend
        && let Some(previous) = previous
        && previous.is_page()
        && previous.objects as usize + added.len() <= MAX_PAGE_OBJECTS
    {
        source = Some(*previous);
    }

    Some(PageEdit {
        source,
        taken_out: 0,
        added: added.to_vec(),
    })
}

/// Plans to make the oldest objects of a page inline again.
pub(super) fn open_page(page: Object) -> PageEdit {
    PageEdit {
        source: Some(page),
        taken_out: OLDEST_INLINE_OBJECTS,
        added: Vec::new(),
    }
}

/// Returns the oldest run of small neighboring objects that can become one.
pub(super) fn find_mergeable_run<'a>(
    entries: &'a [Object],
    settings: &Settings,
    retention: Limits,
) -> Option<&'a [Object]> {
    entries
        .windows(OBJECTS_PER_MERGE)
        .find(|run| is_mergeable(run, settings, retention))
}

fn is_mergeable(run: &[Object], settings: &Settings, retention: Limits) -> bool {
    let is_contiguous = run.is_sorted_by(Object::adjoins);
    let are_all_small = run
        .iter()
        .all(|object| object.bytes < settings.merge_below_bytes);
    let bytes = total_bytes(run);
    if !is_contiguous || !are_all_small || bytes > settings.object_bytes {
        return false;
    }

    // An object expires as a whole, so its oldest records outlive the retention by as much as the object spans. That
    // excess is kept below a quarter. A negative timestamp means that the records have none.
    let timestamps = run.iter().map(|object| object.max_ts).filter(|ts| *ts >= 0);
    let oldest_ts = timestamps.clone().min().unwrap_or(0);
    let newest_ts = timestamps.max().unwrap_or(0);
    let span_ms = newest_ts.abs_diff(oldest_ts);
    retention.bytes.is_none_or(|limit| bytes <= limit / 4)
        && retention.ms.is_none_or(|limit| span_ms <= limit / 4)
}

/// Whether an inline object is not clean up to `clean_offset`.
pub(super) fn has_stale_object(entries: &[Object], clean_offset: i64) -> bool {
    entries.iter().any(|entry| is_stale(entry, clean_offset))
}

/// Returns the first stale inline object, together with as many stale successors as fit into `max_bytes`.
pub(super) fn find_stale_run(
    entries: &[Object],
    clean_offset: i64,
    max_bytes: u64,
) -> Option<&[Object]> {
    let start = entries
        .iter()
        .position(|entry| is_stale(entry, clean_offset))?;

    let mut end = start + 1;
    while let Some(next) = entries.get(end)
        && is_stale(next, clean_offset)
        && entries[end - 1].adjoins(next)
        && total_bytes(&entries[start..=end]) <= max_bytes
    {
        end += 1;
    }
    Some(&entries[start..end])
}

fn is_stale(entry: &Object, clean_offset: i64) -> bool {
    !entry.is_page() && entry.clean_offset < clean_offset
}

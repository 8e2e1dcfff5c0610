//! Chooses the entries of a manifest to merge, to rewrite, to put into a page, or to take out of one.

use super::config::{Limits, Settings};
use super::job::PageEdit;
use crate::partition::manifest::{Object, total_bytes};

/// With more objects than this in the manifest itself, some go into a page.
pub(super) const MAX_INLINE: usize = 32;
/// The oldest objects stay out of pages, for retention, and the newest, for merging.
const HEAD: usize = 16;
const MERGED: usize = 8;
const PAGE_OBJECTS: usize = 4096;

pub(super) fn count_inline(entries: &[Object]) -> usize {
    entries.iter().filter(|entry| !entry.is_page()).count()
}

/// Puts the longest run of objects into the page before it, if `may_extend` and it fits, or into a new one.
pub(super) fn fill_page(entries: &[Object], may_extend: bool) -> Option<PageEdit> {
    if count_inline(entries) <= MAX_INLINE {
        return None;
    }

    let leading = entries.iter().take(HEAD);
    let head = leading.take_while(|entry| !entry.is_page()).count();
    let runs = entries[head..entries.len() - MERGED].split(Object::is_page);
    let run = runs.max_by_key(|run| run.len())?;
    let added = &run[..run.len().min(PAGE_OBJECTS)];
    let first = added.first()?;
    let before = entries.iter().take_while(|entry| *entry != first).last();
    let source = before.filter(|page| {
        may_extend && page.is_page() && page.objects as usize + added.len() <= PAGE_OBJECTS
    });

    Some(PageEdit {
        source: source.copied(),
        taken_out: 0,
        added: added.to_vec(),
    })
}

pub(super) fn open_page(page: Object) -> PageEdit {
    PageEdit {
        source: Some(page),
        taken_out: HEAD,
        added: Vec::new(),
    }
}

/// Returns small neighbors that together stay within a quarter of the retention, because an object expires as a whole.
pub(super) fn find_mergeable<'a>(
    entries: &'a [Object],
    settings: &Settings,
    retention: Limits,
) -> Option<&'a [Object]> {
    entries.windows(MERGED).find(|run| {
        let bytes = total_bytes(run);
        let timestamps = run.iter().map(|entry| entry.max_ts).filter(|ts| *ts >= 0);
        let oldest = timestamps.clone().min().unwrap_or(0);
        let span_ms = timestamps.max().unwrap_or(0).abs_diff(oldest);
        run.is_sorted_by(Object::adjoins)
            && run
                .iter()
                .all(|entry| entry.bytes < settings.merge_below_bytes)
            && bytes <= settings.object_bytes
            && retention.bytes.is_none_or(|limit| bytes <= limit / 4)
            && retention.ms.is_none_or(|limit| span_ms <= limit / 4)
    })
}

/// Returns the first object that is not clean up to `clean_offset`, with as many such neighbors as fit into one.
pub(super) fn find_stale(
    entries: &[Object],
    clean_offset: i64,
    max_bytes: u64,
) -> Option<&[Object]> {
    let is_stale = |entry: &Object| !entry.is_page() && entry.clean_offset < clean_offset;
    let run = &entries[entries.iter().position(is_stale)?..];
    let fits = |count: &usize| {
        let next = &run[*count];
        is_stale(next) && run[count - 1].adjoins(next) && total_bytes(&run[..=*count]) <= max_bytes
    };
    Some(&run[..=(1..run.len()).take_while(fits).count()])
}

//! Discards what an earlier process left in the cold directory and its checkpoint does not list.

use std::fs::{self, DirEntry};
use std::path::Path;

use crate::cold::{ColdDirectory, ColdFile};
use crate::io::open_write;
use crate::mover::held::ColdContext;
use crate::record::GroupUid;

/// Runs before this process writes any cold file. What cannot be listed or removed only wastes space.
pub(super) fn discard_unknown(context: &ColdContext, mut known: Vec<(GroupUid, ColdFile)>) {
    let key = |(group, file): &(GroupUid, ColdFile)| (*group, file.first_index, file.generation);
    known.sort_unstable_by_key(key);
    for (group, directory) in list(context.directory.root(), ColdDirectory::parse_directory) {
        if context.counters.is_closing() {
            return;
        }
        for ((first_index, generation), entry) in list(&directory.path(), ColdFile::parse_name) {
            context.reserve_generation(generation);
            match known.binary_search_by_key(&(group, first_index, generation), key) {
                Ok(nth) => discard_tail(&entry.path(), &known[nth].1),
                Err(_) => {
                    let file = ColdFile::empty(first_index, generation, 0);
                    context.jobs.unlink(group, file);
                }
            }
        }
    }
}

/// Frees what an unfinished round wrote beyond the recorded length. The next append does so too.
pub(super) fn discard_tail(path: &Path, file: &ColdFile) {
    if !file.is_closed && fs::metadata(path).is_ok_and(|found| found.len() > file.len) {
        let _ = open_write(path, false).and_then(|opened| opened.set_len(file.len));
    }
}

/// The entries of a directory whose names `parse` accepts.
fn list<N>(directory: &Path, parse: fn(&str) -> Option<N>) -> impl Iterator<Item = (N, DirEntry)> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let entries = entries.map_while(Result::ok);
    entries.filter_map(move |entry| Some((parse(entry.file_name().to_str()?)?, entry)))
}

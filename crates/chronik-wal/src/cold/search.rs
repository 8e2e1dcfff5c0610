//! A lookup by timestamp in one cold file or object: it names the blocks to read, and the caller reads them.

use std::cmp::Reverse;

use crate::cold::block::{Block, BlockInfo};
use crate::read::index::From;
use crate::read::reader::StoredEntry;

/// Which entry a [`Search`] looks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchTarget {
    /// The first with a record at or after this timestamp.
    AtOrAfter(i64),
    /// The one with the newest record, the earliest of them if there are several.
    Newest,
}

/// The lowest wins.
type Rank = (Reverse<i64>, u64);

impl SearchTarget {
    /// Ranks an entry, or the best one that a block may have; `None` if it is not wanted.
    fn rank(self, max_ts: i64, index: u64) -> Option<Rank> {
        match self {
            Self::AtOrAfter(ts) if max_ts >= ts => Some((Reverse(0), index)),
            Self::AtOrAfter(_) => None,
            Self::Newest => Some((Reverse(max_ts), index)),
        }
    }
}

/// Searches the entries that end after an offset. One block is usually enough, but its match may lie before the offset.
#[derive(Debug)]
pub struct Search {
    offset: u64,
    target: SearchTarget,
    /// Block numbers, the most promising last.
    candidates: Vec<(Rank, usize)>,
    best: Option<(Rank, StoredEntry)>,
}

impl Search {
    pub(super) fn new(blocks: &[BlockInfo], offset: u64, target: SearchTarget) -> Self {
        let blocks = blocks.iter().enumerate();
        let mut candidates: Vec<_> = blocks
            .filter(|(_, info)| info.next_offset > offset)
            .filter_map(|(number, info)| {
                Some((target.rank(info.max_ts, info.first_index)?, number))
            })
            .collect();
        candidates.sort_unstable_by_key(|candidate| Reverse(*candidate));

        Self {
            offset,
            target,
            candidates,
            best: None,
        }
    }

    /// Returns the block to pass to [`Self::add_block`], until no other can have a better entry.
    pub fn next_block(&mut self) -> Option<usize> {
        let (rank, number) = self.candidates.pop()?;
        let may_win = self.best.as_ref().is_none_or(|(best, _)| rank < *best);
        if may_win { Some(number) } else { None }
    }

    pub fn add_block(&mut self, block: &Block) {
        let target = self.target;
        let ranked = block
            .entries(From::Offset(self.offset))
            .filter_map(|entry| Some((target.rank(entry.row.max_ts, entry.row.index)?, entry)));
        self.best = ranked.chain(self.best.take()).min_by_key(|(rank, _)| *rank);
    }

    pub fn finish(self) -> Option<StoredEntry> {
        self.best.map(|(_, entry)| entry)
    }
}

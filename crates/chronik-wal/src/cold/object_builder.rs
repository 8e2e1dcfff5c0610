//! Builds an object in memory, from the local log or from other objects. Only verified entries get new checksums.

use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::cold::block::{BlockBuilder, BlockInfo, CODEC_NONE, CODEC_ZSTD, Item};
use crate::cold::object::{Footer, ObjectSummary, TermStart};
use crate::cold::zstd;
use crate::error::ObjectError;
use crate::io::{random_salt, usize_of};
use crate::limits::{COLD_BLOCK_BYTES, COLD_FOOTER_MAX_BYTES, OBJECT_MAX_BYTES, ZSTD_PAUSE_BLOCKS};
use crate::read::index::From;
use crate::read::plan::Plan;
use crate::read::reader::{Reader, StoredEntry};
use crate::record::{GroupUid, Row, Trim};

/// Takes the memory of the object and of one block. After an error it still has the entries before it.
#[derive(Debug)]
pub struct ObjectBuilder {
    group: GroupUid,
    salt: u32,
    max_bytes: usize,
    is_compressible: fn(&Row, &[u8]) -> bool,
    /// The last entry, or the one before the first.
    end: Trim,
    is_full: bool,
    /// The complete blocks.
    object: Vec<u8>,
    blocks: Vec<BlockInfo>,
    body_lens: Vec<u32>,
    terms: Vec<TermStart>,
    entry_bytes: u64,
    current: Option<BlockBuilder>,
    /// The body of the current block.
    body: Vec<u8>,
    /// Of the entries in the current block.
    compressible_bytes: usize,
    /// How many more blocks are stored without trying to compress them.
    paused_blocks: u32,
}

impl ObjectBuilder {
    /// Begins an object of at most `max_bytes`, or of the entries through the first with an offset. It continues one that
    /// ends before `first_index`, which is not 0, and `first_offset`. A block is compressed if `is_compressible` accepts most of its bytes.
    pub fn new(
        group: GroupUid,
        first_index: u64,
        first_offset: u64,
        max_bytes: u64,
        is_compressible: fn(&Row, &[u8]) -> bool,
    ) -> io::Result<Self> {
        Ok(Self {
            group,
            salt: random_salt()?,
            max_bytes: usize_of(max_bytes.min(OBJECT_MAX_BYTES)),
            is_compressible,
            end: Trim {
                index: first_index.saturating_sub(1),
                term: 0,
                offset: first_offset,
            },
            is_full: false,
            object: Vec::new(),
            blocks: Vec::new(),
            body_lens: Vec::new(),
            terms: Vec::new(),
            entry_bytes: 0,
            current: None,
            body: Vec::new(),
            compressible_bytes: 0,
            paused_blocks: 0,
        })
    }

    pub fn next_index(&self) -> u64 {
        self.end.index + 1
    }

    /// Whether an entry did not fit.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Adds the next entries of a plan through `through_index`, as far as they fit. Call it where blocking is allowed.
    pub fn add_plan(
        &mut self,
        reader: &Reader,
        plan: &Plan,
        through_index: u64,
    ) -> Result<(), ObjectError> {
        let mut added = Ok(());
        if self.wants(through_index) {
            reader.each_item(plan, &mut |item| {
                added = self.add_item(item, through_index);
                if added.is_ok() && self.wants(through_index) {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
        }

        added
    }

    /// Adds the next entries of a whole object, as far as they fit.
    pub fn add_object(&mut self, footer: &Footer, object: &Bytes) -> Result<(), ObjectError> {
        self.add_object_through(footer, object, u64::MAX)
    }

    /// Like [`ObjectBuilder::add_object`], but adds no entry after `through_index`.
    pub fn add_object_through(
        &mut self,
        footer: &Footer,
        object: &Bytes,
        through_index: u64,
    ) -> Result<(), ObjectError> {
        for number in footer.blocks_from(From::Index(self.next_index())) {
            if !self.wants(through_index) {
                break;
            }
            let block = footer.decode(number, object, 0)?;
            for item in block.items(|_| false) {
                if self.wants(through_index) {
                    self.add_item(item, through_index)?;
                }
            }
        }
        Ok(())
    }

    /// Adds the next entry if it fits. The caller has verified it.
    pub fn add_entry(&mut self, entry: StoredEntry) -> Result<(), ObjectError> {
        self.add_item(Item::Entry(entry), u64::MAX)
    }

    /// Returns the object, unless it has no entry.
    pub fn finish(mut self) -> Option<(Bytes, ObjectSummary)> {
        self.end_block();
        if self.blocks.is_empty() {
            return None;
        }

        self.object.extend(Footer::encode(
            self.group,
            self.salt,
            &self.blocks,
            &self.body_lens,
            &self.terms,
            self.entry_bytes,
        ));
        self.object.shrink_to_fit();

        let footer = Footer::parse(&self.object, self.object.len() as u64);
        let summary = *footer.expect("it was just encoded").summary();
        Some((self.object.into(), summary))
    }

    fn wants(&self, through_index: u64) -> bool {
        !self.is_full && self.end.index < through_index
    }

    fn add_item(&mut self, item: Item, through_index: u64) -> Result<(), ObjectError> {
        if self.is_full {
            return Ok(());
        }

        let (item, stored_len) = match item.following(self.end)? {
            Some(Item::Gap(gap)) => (Item::Gap(gap.through(through_index)), 0),
            Some(Item::Entry(entry)) => {
                let stored_len = entry.bytes.len();
                (Item::Entry(entry), stored_len)
            }
            None => return Ok(()),
        };

        if BlockBuilder::len_with(self.body.len(), stored_len) > COLD_BLOCK_BYTES {
            self.end_block();
        }

        let index = self.next_index();
        let offset = self.end.offset;
        let block_len = BlockBuilder::len_with(self.body.len(), stored_len);
        let footer_len = Footer::len_for(self.blocks.len() + 1, self.terms.len() + 1);
        let fits = match self.terms.first() {
            None => true,
            // A manifest cannot name an object without offsets, so the first batch goes in whatever its size.
            Some(first) if first.offset == offset => (self.object.len() as u64) < OBJECT_MAX_BYTES,
            Some(_) => self.object.len() + block_len + footer_len <= self.max_bytes,
        };

        if !fits || footer_len > COLD_FOOTER_MAX_BYTES {
            self.is_full = true;
            return Ok(());
        }

        self.end = item.end();
        let term = self.end.term;
        if self.terms.last().is_none_or(|start| start.term != term) {
            self.terms.push(TermStart {
                term,
                index,
                offset,
            });
        }

        let position = self.object.len() as u64;
        let block = self
            .current
            .get_or_insert_with(|| BlockBuilder::new(position, index, offset));
        match item {
            Item::Gap(gap) => block.push_gap(&mut self.body, gap),
            Item::Entry(entry) => {
                block.push_entry(&mut self.body, &entry.row, &entry.bytes);
                self.entry_bytes += stored_len as u64;
                if (self.is_compressible)(&entry.row, &entry.bytes) {
                    self.compressible_bytes += stored_len;
                }
            }
        }

        Ok(())
    }

    fn end_block(&mut self) {
        let Some(block) = self.current.take() else {
            return;
        };

        let info = block.finish(&mut self.body);
        let body = &self.body[..];
        let body_len = u32::try_from(body.len()).expect("an entry fits into a segment");
        let mut compressed = None;
        if self.paused_blocks > 0 {
            self.paused_blocks -= 1;
        } else if self.compressible_bytes > body.len() / 2 {
            compressed = zstd::compress(body);
            self.paused_blocks = ZSTD_PAUSE_BLOCKS * u32::from(compressed.is_none());
        }

        self.compressible_bytes = 0;

        let (codec, stored) = match &compressed {
            Some(stored) => (CODEC_ZSTD, &stored[..]),
            None => (CODEC_NONE, body),
        };
        let info = info.with_body(stored);
        let header = info.header(self.group, self.salt, codec, stored);
        self.object.extend_from_slice(&header);
        self.object.extend_from_slice(stored);

        self.body.clear();
        self.blocks.push(info);
        self.body_lens.push(body_len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden_tests::{ENTRY, SALT, add_sectors, new_golden, sample_row};

    #[test]
    fn an_object_has_its_golden_bytes() {
        // Nothing is compressed, because the output of zstd may change with its version.
        let mut builder = ObjectBuilder::new(0x51, 7, 70, 1 << 20, |_, _| false).unwrap();
        builder.salt = SALT;
        for index in [7, 8] {
            let entry = StoredEntry {
                row: sample_row(index),
                bytes: Bytes::from_static(ENTRY),
            };
            builder.add_item(Item::Entry(entry), u64::MAX).unwrap();
        }
        let (object, _) = builder.finish().unwrap();

        let mut golden = new_golden("object");
        add_sectors(&mut golden, "object", &object);
        golden.check();
    }
}

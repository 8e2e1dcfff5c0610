//! The decisions of remote reads, without I/O: time comes in as a value, and downloads and wakeups go out as [`Effects`].
//!
//! A reader is recognised by its partition and by continuing where a read ended, so it survives a reconnect. It holds what
//! is in memory ahead of it until it has read that. When memory is short, a reader that holds nothing queues for a turn,
//! and while the queue is not empty, no other reader is read ahead any further.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use chronik_wal::{Footer, From, GroupUid, StoredEntry};
use tokio::sync::Notify;

use super::cache::{Cache, Content, Key};
use super::{Progress, READ_AHEAD_OBJECTS, RemoteError, RemoteObject};

/// Bounds of the read-ahead window, in decoded bytes. The smallest is also what one turn gets.
const WINDOW_MIN_BYTES: u64 = 1 << 20;
const WINDOW_MAX_BYTES: u64 = 32 << 20;
/// The most that one request downloads, unless a single block is larger.
const DOWNLOAD_MAX_BYTES: u64 = 4 << 20;
const MAX_DOWNLOADS: usize = 64;
const MAX_READERS: usize = 16_384;
const MAX_READERS_PER_PARTITION: usize = 32;
/// A client that does not move on for this long has left, or must not keep others from their turns.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long reads get the error of a download before it is tried again.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// See [`super::RemoteReader::read`].
pub(super) struct Read<'a> {
    pub(super) group: GroupUid,
    pub(super) objects: &'a [RemoteObject],
    pub(super) offset: u64,
    pub(super) max_bytes: usize,
    pub(super) wake: &'a Arc<Notify>,
}

/// One request to the bucket.
#[derive(Debug)]
pub(super) struct Download {
    pub(super) group: GroupUid,
    pub(super) object: RemoteObject,
    /// `None` for the footer.
    pub(super) blocks: Option<(Arc<Footer>, Range<usize>)>,
}

#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Each must end in [`Readers::finish_download`].
    pub(super) downloads: Vec<Download>,
    pub(super) woken: Vec<Arc<Notify>>,
    /// How many readers began to wait for a turn.
    pub(super) queued: u64,
}

type ReaderId = (GroupUid, u64);

#[derive(Debug)]
struct Reader {
    objects: Vec<RemoteObject>,
    /// Where its last read began and ended. A read anywhere between them is taken for its next one.
    requested_offset: u64,
    offset: u64,
    /// Whether there are records between those offsets.
    was_served: bool,
    served_bytes: u64,
    active_at: Instant,
    /// In the order of the log; the blocks end at `held_offset`.
    held: Vec<Key>,
    held_offset: u64,
    /// Its place in the queue.
    ticket: Option<u64>,
    waiters: Vec<Weak<Notify>>,
}

/// A footer or a block ahead of a reader.
struct Piece {
    key: Key,
    /// Which of the reader's objects has it.
    object: usize,
    bytes: u64,
    /// The decoded bytes between the reader and it.
    distance: u64,
    /// 0 for a footer.
    next_offset: u64,
}

#[derive(Debug)]
pub(super) struct Readers {
    cache: Cache,
    readers: BTreeMap<ReaderId, Reader>,
    queue: BTreeMap<u64, ReaderId>,
    downloads: usize,
    /// The last number that a reader or a ticket got.
    sequence: u64,
    expired_at: Option<Instant>,
}

impl Readers {
    pub(super) fn new(cache_bytes: u64) -> Self {
        Self {
            cache: Cache::new(cache_bytes),
            readers: BTreeMap::new(),
            queue: BTreeMap::new(),
            downloads: 0,
            sequence: 0,
            expired_at: None,
        }
    }

    pub(super) fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    pub(super) fn read(
        &mut self,
        read: &Read<'_>,
        now: Instant,
        effects: &mut Effects,
    ) -> Result<Progress, RemoteError> {
        self.expire_readers(now, effects);
        let mut progress = Ok(Progress::Pending);
        if let Some(id) = self.find_or_add_reader(read, now) {
            let reader = self.readers.get_mut(&id).expect("it was just found");
            progress = reader.serve(read, &self.cache, now);
            self.read_ahead(id, false, now, effects);
        }
        self.give_turns(now, effects);
        progress
    }

    /// Takes the footer, or one result for each block.
    pub(super) fn finish_download(
        &mut self,
        download: &Download,
        results: Vec<Result<Content, RemoteError>>,
        now: Instant,
        effects: &mut Effects,
    ) {
        self.downloads -= 1;
        let object = &download.object;
        let blocks = download.blocks.as_ref();
        for (nth, result) in results.into_iter().enumerate() {
            let (block, bytes) = match blocks {
                Some((footer, blocks)) => {
                    let block = blocks.start + nth;
                    (Some(block), footer.decoded_bytes(block))
                }
                None => (None, footer_bytes(object)),
            };
            let retry_at = now + RETRY_DELAY;
            let (content, bytes) = match result {
                Ok(content) => (content, bytes),
                Err(error) => (Content::Failed { error, retry_at }, 0),
            };
            self.cache
                .put(&Key::new(&object.key, block), content, bytes);
        }

        let is_of_object = |key: &Key| key.object == object.key;
        let concerned = self
            .readers_of(download.group)
            .filter(|(_, reader)| reader.held.iter().any(is_of_object))
            // A turn that began with a footer includes the first blocks.
            .map(|(id, reader)| (*id, blocks.is_none() && is_of_object(&reader.held[0])));
        for (id, has_turn) in Vec::from_iter(concerned) {
            self.read_ahead(id, has_turn, now, effects);
            self.wake_reader(id, effects);
        }

        self.give_turns(now, effects);
    }

    fn readers_of(&self, group: GroupUid) -> impl Iterator<Item = (&ReaderId, &Reader)> {
        self.readers.range((group, 0)..=(group, u64::MAX))
    }

    fn find_or_add_reader(&mut self, read: &Read<'_>, now: Instant) -> Option<ReaderId> {
        let continued = self
            .readers_of(read.group)
            .filter(|(_, reader)| (reader.requested_offset..=reader.offset).contains(&read.offset))
            .min_by_key(|(_, reader)| reader.offset);
        if let Some((id, _)) = continued {
            return Some(*id);
        }

        // A client that seeks again and again leaves a reader behind each time.
        if self.readers_of(read.group).count() >= MAX_READERS_PER_PARTITION {
            let others = self.readers_of(read.group);
            let id = *others.min_by_key(|(_, reader)| reader.active_at)?.0;
            self.remove_reader(id);
        }

        if self.readers.len() >= MAX_READERS {
            return None;
        }

        self.sequence += 1;
        let id = (read.group, self.sequence);
        self.readers.insert(id, Reader::new(read.offset, now));
        Some(id)
    }

    fn expire_readers(&mut self, now: Instant, effects: &mut Effects) {
        if self.expired_at.is_some_and(|at| now < at + EXPIRY_INTERVAL) {
            return;
        }
        self.expired_at = Some(now);
        let readers = self.readers.iter();
        let idle = readers.filter(|(_, reader)| now >= reader.active_at + IDLE_TIMEOUT);
        for id in Vec::from_iter(idle.map(|(id, _)| *id)) {
            self.wake_reader(id, effects);
            self.remove_reader(id);
        }
    }

    fn remove_reader(&mut self, id: ReaderId) {
        if let Some(mut reader) = self.readers.remove(&id) {
            reader.hold(&[], &mut self.cache);
            self.leave_queue(&mut reader);
        }
    }

    fn leave_queue(&mut self, reader: &mut Reader) {
        if let Some(ticket) = reader.ticket.take() {
            self.queue.remove(&ticket);
        }
    }

    fn wake_reader(&mut self, id: ReaderId, effects: &mut Effects) {
        if let Some(reader) = self.readers.get_mut(&id) {
            let waiters = reader.waiters.drain(..);
            effects
                .woken
                .extend(waiters.filter_map(|waiter| waiter.upgrade()));
        }
    }

    fn has_room(&self) -> bool {
        self.downloads < MAX_DOWNLOADS && self.cache.available_bytes() >= WINDOW_MIN_BYTES
    }

    /// Ends every decision. Evicting comes last, when all that is wanted is held.
    fn give_turns(&mut self, now: Instant, effects: &mut Effects) {
        while self.has_room()
            && let Some((_, id)) = self.queue.pop_first()
        {
            self.read_ahead(id, true, now, effects);
            self.wake_reader(id, effects);
        }
        self.cache.evict();
    }

    /// Holds what is in the reader's window, and downloads what is missing there or queues the reader.
    fn read_ahead(&mut self, id: ReaderId, has_turn: bool, now: Instant, effects: &mut Effects) {
        let Some(mut reader) = self.readers.remove(&id) else {
            return;
        };

        // Half of the cache is left for new readers, and for those that follow others closely.
        let share = self.cache.max_bytes() / 2 / (self.readers.len() as u64 + 1);
        let earned = earned_window(reader.served_bytes);
        let window = earned.min(share).max(WINDOW_MIN_BYTES);
        let pieces = reader.list_pieces(window, &self.cache);
        reader.hold(&pieces, &mut self.cache);

        let missing = Vec::from_iter(
            pieces
                .iter()
                .filter(|piece| self.cache.is_missing(&piece.key, now)),
        );
        let distance = missing.first().map_or(u64::MAX, |piece| piece.distance);
        let is_starved = distance == 0;

        // Waiting until a quarter of the window is empty makes requests larger.
        let is_due = is_starved || (earned > 0 && distance <= window - window / 4);
        let may_download = has_turn || (self.queue.is_empty() && self.has_room());
        if is_starved && !may_download {
            reader.hold(&[], &mut self.cache);
            if reader.ticket.is_none() {
                self.sequence += 1;
                reader.ticket = Some(self.sequence);
                self.queue.insert(self.sequence, id);
                effects.queued += 1;
            }
        } else {
            self.leave_queue(&mut reader);
            if is_due && may_download {
                self.start_downloads(id.0, &reader.objects, &missing, effects);
                reader.hold(&pieces, &mut self.cache);
            }
        }

        self.readers.insert(id, reader);
    }

    /// Starts the first download in any case, and more while there is room.
    fn start_downloads(
        &mut self,
        group: GroupUid,
        objects: &[RemoteObject],
        mut missing: &[&Piece],
        effects: &mut Effects,
    ) {
        while let Some(&first) = missing.first() {
            let max_bytes = self.cache.available_bytes().min(DOWNLOAD_MAX_BYTES);
            let run;
            (run, missing) = missing.split_at(count_adjacent(missing, max_bytes));
            for piece in run {
                // The footer that a reader waits for reserves the memory for its first blocks.
                let reserved = match (piece.key.block, piece.distance) {
                    (None, 0) => WINDOW_MIN_BYTES,
                    _ => 0,
                };
                let bytes = piece.bytes + reserved;
                self.cache.put(&piece.key, Content::Downloading, bytes);
            }

            let object = &objects[first.object];
            let blocks = first.key.block.map(|block| {
                let footer = footer_of(object, &self.cache).expect("it listed the block");
                (Arc::clone(footer), block..block + run.len())
            });
            self.downloads += 1;
            effects.downloads.push(Download {
                group,
                object: object.clone(),
                blocks,
            });
            if !self.has_room() {
                return;
            }
        }
    }
}

impl Reader {
    fn new(offset: u64, now: Instant) -> Self {
        Self {
            objects: Vec::new(),
            requested_offset: offset,
            offset,
            was_served: false,
            served_bytes: 0,
            active_at: now,
            held: Vec::new(),
            held_offset: 0,
            ticket: None,
            waiters: Vec::new(),
        }
    }

    fn serve(
        &mut self,
        read: &Read<'_>,
        cache: &Cache,
        now: Instant,
    ) -> Result<Progress, RemoteError> {
        self.objects = read.objects[..read.objects.len().min(READ_AHEAD_OBJECTS)].to_vec();
        self.requested_offset = read.offset;
        let last_offset = self.offset;
        if self.was_served {
            self.offset = read.offset;
        }

        let mut entries = Vec::new();
        let absent = self.take_entries(read.max_bytes, cache, &mut entries);
        self.was_served = !entries.is_empty();
        let new_bytes = entries
            .iter()
            .filter(|entry| entry.row.next_offset() > last_offset)
            .map(|entry| entry.bytes.len());
        self.served_bytes += new_bytes.sum::<usize>() as u64;
        if !self.was_served || self.offset > last_offset {
            self.active_at = now;
        }

        if read.max_bytes == 0 {
            return Ok(Progress::Pending);
        }
        let absent = match absent {
            Some(absent) if entries.is_empty() => absent,
            _ => {
                return Ok(Progress::Ready {
                    entries,
                    next_offset: self.offset,
                });
            }
        };
        if let Some(Content::Failed { error, retry_at }) = cache.get(&absent)
            && now < *retry_at
        {
            return Err(error.clone());
        }

        let wake = Arc::downgrade(read.wake);
        self.waiters
            .retain(|waiter| waiter.strong_count() > 0 && !waiter.ptr_eq(&wake));
        self.waiters.push(wake);
        Ok(Progress::Pending)
    }

    /// Moves on by the entries that are in memory and fit. Returns the piece that is not there, if it stopped at one.
    fn take_entries(
        &mut self,
        max_bytes: usize,
        cache: &Cache,
        entries: &mut Vec<StoredEntry>,
    ) -> Option<Key> {
        let mut bytes = 0;
        for object in &self.objects {
            if object.next_offset <= self.offset {
                continue;
            }
            let Some(footer) = footer_of(object, cache) else {
                return Some(Key::new(&object.key, None));
            };

            for number in footer.blocks_from(From::Offset(self.offset)) {
                if footer.next_offset(number) <= self.offset {
                    continue;
                }
                let key = Key::new(&object.key, Some(number));
                let Some(Content::Block(block)) = cache.get(&key) else {
                    return Some(key);
                };

                let following = block.entries(From::Offset(self.offset));
                for entry in following.filter(|entry| entry.row.record_count > 0) {
                    bytes += entry.bytes.len();
                    if max_bytes == 0 || (bytes > max_bytes && !entries.is_empty()) {
                        return None;
                    }
                    self.offset = self.offset.max(entry.row.next_offset());
                    entries.push(entry);
                }

                self.offset = self.offset.max(footer.next_offset(number));
            }

            self.offset = self.offset.max(object.next_offset);
        }

        None
    }

    /// Lists what lies within `window` bytes, and what it holds already: a window shrinks when more readers arrive.
    fn list_pieces(&self, window: u64, cache: &Cache) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut distance = 0;
        for (nth, object) in self.objects.iter().enumerate() {
            if object.next_offset <= self.offset {
                continue;
            }
            if distance >= window && object.first_offset >= self.held_offset {
                break;
            }

            let piece = |block, bytes, distance, next_offset| Piece {
                key: Key::new(&object.key, block),
                object: nth,
                bytes,
                distance,
                next_offset,
            };
            pieces.push(piece(None, footer_bytes(object), distance, 0));
            let Some(footer) = footer_of(object, cache) else {
                distance = object.len.max(1).saturating_add(distance);
                continue;
            };

            for number in footer.blocks_from(From::Offset(self.offset)) {
                let bytes = footer.decoded_bytes(number);
                let next_offset = footer.next_offset(number);
                if distance >= window && next_offset > self.held_offset {
                    return pieces;
                }
                pieces.push(piece(Some(number), bytes, distance, next_offset));
                distance = bytes.saturating_add(distance);
            }
        }

        pieces
    }

    /// Holds those of `pieces` that the cache has, and nothing else.
    fn hold(&mut self, pieces: &[Piece], cache: &mut Cache) {
        let before = std::mem::take(&mut self.held);
        self.held_offset = 0;
        for piece in pieces {
            if cache.hold(&piece.key) {
                self.held.push(piece.key.clone());
                self.held_offset = self.held_offset.max(piece.next_offset);
            }
        }
        before.iter().for_each(|key| cache.release(key));
    }
}

/// The window doubles with what was served, and stays within half of that. So wherever a reader stops, at most 1.5
/// bytes were downloaded for each that it got, apart from the first window and the rounding to blocks.
pub(super) fn earned_window(served_bytes: u64) -> u64 {
    match served_bytes / 2 {
        ..WINDOW_MIN_BYTES => 0,
        half => WINDOW_MAX_BYTES.min(1 << half.ilog2()),
    }
}

/// How many of the first pieces one request downloads: a footer, or adjacent blocks.
fn count_adjacent(pieces: &[&Piece], max_bytes: u64) -> usize {
    let mut bytes = pieces[0].bytes;
    let continues = |pair: &&[&Piece]| {
        let last = pair[0];
        let next = pair[1];
        bytes += next.bytes;
        last.object == next.object
            && last
                .key
                .block
                .is_some_and(|block| next.key.block == Some(block + 1))
            && bytes <= max_bytes
    };
    1 + pieces.windows(2).take_while(continues).count()
}

fn footer_of<'a>(object: &RemoteObject, cache: &'a Cache) -> Option<&'a Arc<Footer>> {
    match cache.get(&Key::new(&object.key, None))? {
        Content::Footer(footer) => Some(footer),
        _ => None,
    }
}

/// About what the footer takes in memory.
fn footer_bytes(object: &RemoteObject) -> u64 {
    let len = object.len.saturating_sub(object.footer_position);
    len.min(DOWNLOAD_MAX_BYTES) / 4 * 5
}

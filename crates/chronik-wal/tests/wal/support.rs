//! Test support: a log owner that behaves like a shard, and a temporary directory.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_wal::{
    Damage, From, GroupUid, Index, IoMode, Kind, MovePolicy, OpenError, Options, Reader, Record,
    Recovered, RecoveredGroup, Row, StoredEntry, Task, Trim, Visitor, WalEvent, Writer,
};

pub(crate) const NODE: [u8; 16] = *b"a node for tests";

/// Timeout that only a hang reaches.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(60);

pub(crate) fn tiny_options(dir: &Path) -> Options {
    #[cfg(feature = "plant")]
    crate::mutants::inject_from_environment();

    Options {
        segment_bytes: 64 << 10,
        frame_max: 16 << 10,
        preallocated_segments: 1,
        linger_max: Duration::ZERO,
        io: IoMode::Auto,
        ..Options::new(dir, NODE)
    }
}

pub(crate) fn create(group: GroupUid) -> Record {
    Record::new(
        Kind::GroupCreate,
        group,
        Bytes::from(format!("group {group}")),
    )
}

pub(crate) fn entry(
    group: GroupUid,
    index: u64,
    term: u64,
    base_offset: u64,
    body: impl Into<Bytes>,
) -> Record {
    Record {
        index,
        term,
        base_offset,
        record_count: 1,
        ..Record::new(Kind::Entry, group, body.into())
    }
}

pub(crate) fn trim(group: GroupUid, trim: Trim) -> Record {
    let Trim {
        index,
        term,
        offset,
    } = trim;
    Record {
        index,
        term,
        base_offset: offset,
        ..Record::new(Kind::TrimPrefix, group, Bytes::new())
    }
}

/// What recovery reported to its visitor.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) entries: Vec<(GroupUid, Row, Vec<u8>)>,
    pub(crate) checkpointed: Vec<RecoveredGroup>,
    pub(crate) destroyed: Vec<GroupUid>,
}

impl Visitor for Seen {
    fn checkpointed(&mut self, group: &RecoveredGroup) {
        self.checkpointed.push(group.clone());
    }

    fn destroyed(&mut self, group: GroupUid) {
        self.destroyed.push(group);
    }

    fn entry(&mut self, group: GroupUid, row: &Row, stored: &[u8]) -> Result<(), String> {
        self.entries.push((group, *row, stored.to_vec()));
        Ok(())
    }
}

/// A running log and its owner's view of it.
pub(crate) struct Log {
    pub(crate) writer: Writer<u64>,
    pub(crate) reader: Reader,
    pub(crate) index: Index,
    pub(crate) groups: BTreeMap<GroupUid, RecoveredGroup>,
    pub(crate) seen: Seen,
    events: Receiver<WalEvent<u64>>,
    done: HashSet<u64>,
    next_token: u64,
    pub(crate) checkpoints: u64,
    pub(crate) recycled: u64,
    requested_checkpoints: u64,
    is_checkpoint_due: bool,
    /// Whether it takes the checkpoints that the log asks for, which moves to cold files need.
    pub(crate) takes_due_checkpoints: bool,
    /// Passed with every checkpoint.
    pub(crate) policies: BTreeMap<GroupUid, MovePolicy>,
    pub(crate) healed: u64,
    pub(crate) replaced: u64,
    pub(crate) damaged: Vec<(GroupUid, Damage)>,
    pub(crate) failed: Option<String>,
}

pub(crate) fn recover(options: &Options) -> Result<(Recovered, Seen), OpenError> {
    let mut seen = Seen::default();
    let recovered = chronik_wal::open(options.clone(), &mut seen)?;
    Ok((recovered, seen))
}

impl Log {
    pub(crate) fn open(options: &Options) -> Result<Self, OpenError> {
        let mut seen = Seen::default();
        let log = Self::open_with(options, &mut seen)?;
        let takes_due_checkpoints = options.dir.join("cold").exists();
        Ok(Self {
            seen,
            takes_due_checkpoints,
            ..log
        })
    }

    pub(crate) fn open_with(
        options: &Options,
        visitor: &mut dyn Visitor,
    ) -> Result<Self, OpenError> {
        let mut recovered = chronik_wal::open(options.clone(), visitor)?;
        let groups = std::mem::take(&mut recovered.groups)
            .into_iter()
            .map(|group| (group.uid, group))
            .collect();
        let (sink, events) = sync_channel(4096);
        let (writer, reader, index) = recovered.start(move |event| {
            // The receiver is gone once the test ends.
            let _ = sink.send(event);
        })?;

        Ok(Self {
            writer,
            reader,
            index,
            groups,
            seen: Seen::default(),
            events,
            done: HashSet::new(),
            next_token: 0,
            checkpoints: 0,
            recycled: 0,
            requested_checkpoints: 0,
            is_checkpoint_due: false,
            takes_due_checkpoints: false,
            policies: BTreeMap::new(),
            healed: 0,
            replaced: 0,
            damaged: Vec::new(),
            failed: None,
        })
    }

    pub(crate) fn handle_event(&mut self, event: WalEvent<u64>) {
        match event {
            WalEvent::Durable(tasks) => {
                for task in tasks {
                    for (group, row) in task.rows {
                        self.index.insert(group, row);
                    }
                    self.done.insert(task.token);
                }
            }
            WalEvent::Segment(change) => {
                self.recycled += u64::from(matches!(
                    change,
                    chronik_wal::SegmentChange::Recycled { .. }
                ));
                self.index.apply(change);
            }
            WalEvent::Checkpointed { .. } => self.checkpoints += 1,
            WalEvent::CheckpointDue => self.is_checkpoint_due = true,
            WalEvent::MoveFailed(_) => {}
            WalEvent::Cold(changes) => changes
                .into_iter()
                .for_each(|change| self.index.apply_cold(change)),
            WalEvent::Healed(_) => self.healed += 1,
            WalEvent::Replaced { .. } => self.replaced += 1,
            WalEvent::Damaged { group, damage } => self.damaged.push((group, damage)),
            WalEvent::Failed(error) => self.failed = Some(error.to_string()),
        }
    }

    /// Tests without cold files choose their checkpoints themselves.
    fn take_due_checkpoint(&mut self) {
        if self.is_checkpoint_due && self.takes_due_checkpoints {
            self.request_checkpoint(vec![]);
        }
    }

    /// Handles events until `enough` returns true.
    pub(crate) fn wait(&mut self, enough: impl Fn(&Self) -> bool) {
        while !enough(self) && self.failed.is_none() {
            self.take_due_checkpoint();
            let event = self
                .events
                .recv_timeout(MAX_WAIT)
                .expect("the log reports an event");
            self.handle_event(event);
        }
    }

    /// The same for a state that no event announces. Meanwhile it takes the checkpoints of an owner's timer.
    pub(crate) fn tick_until(&mut self, enough: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + MAX_WAIT;
        while !enough(self) {
            assert!(Instant::now() < deadline, "{:#?}", self.writer.stats());
            self.expect_alive();
            self.take_due_checkpoint();
            match self.events.recv_timeout(Duration::from_millis(5)) {
                Ok(event) => self.handle_event(event),
                Err(_) if self.writer.wants_checkpoint() && !self.has_running_checkpoint() => {
                    self.request_checkpoint(vec![])
                }
                Err(_) => {}
            }
        }
    }

    pub(crate) fn commit(&mut self, group: GroupUid, index: u64) {
        self.policies.entry(group).or_default().committed = index;
    }

    /// Moves a group's entries through `index` to cold files.
    pub(crate) fn move_to_cold(&mut self, group: GroupUid, index: u64) {
        self.writer
            .move_to_cold(vec![(group, index)])
            .expect("the queue is not full");
        self.wait(|log| log.index.cold_index(group) >= index);
    }

    /// Asserts that the log has not failed, which most tests do not expect.
    pub(crate) fn expect_alive(&self) {
        assert_eq!(self.failed, None);
    }

    pub(crate) fn is_done(&self, token: u64) -> bool {
        self.done.contains(&token)
    }

    pub(crate) fn submit(&mut self, records: Vec<Record>) -> u64 {
        self.next_token += 1;
        let token = self.next_token;
        self.writer
            .submit(vec![Task { records, token }])
            .expect("the queue is not full");
        token
    }

    /// Makes records durable, and applies the non-entry records to the index.
    pub(crate) fn append(&mut self, records: Vec<Record>) {
        let others: Vec<_> = records
            .iter()
            .filter(|record| record.kind != Kind::Entry)
            .cloned()
            .collect();
        for record in &others {
            // A checkpoint that follows must not report the commit index of the old log.
            if matches!(record.kind, Kind::SnapshotInstall | Kind::GroupDestroy) {
                self.policies.remove(&record.group);
            }
            if record.kind == Kind::GroupCreate {
                self.index.reset(record.group, trim_of(record));
            }
        }

        let token = self.submit(records);
        self.wait(|log| log.done.contains(&token) || log.failed.is_some());
        for record in others {
            match record.kind {
                Kind::TrimPrefix => self.index.trim(record.group, trim_of(&record)),
                Kind::SnapshotInstall => self.index.reset(record.group, trim_of(&record)),
                Kind::GroupDestroy => self.index.remove(record.group),
                _ => {}
            }
        }
    }

    pub(crate) fn checkpoint(&mut self, states: Vec<(GroupUid, Bytes)>) {
        self.request_checkpoint(states);
        self.wait(|log| !log.has_running_checkpoint());
    }

    /// A full disk may merge checkpoints, and this then stays true.
    pub(crate) fn has_running_checkpoint(&self) -> bool {
        self.checkpoints < self.requested_checkpoints
    }

    pub(crate) fn request_checkpoint(&mut self, states: Vec<(GroupUid, Bytes)>) {
        self.requested_checkpoints += 1;
        self.is_checkpoint_due = false;
        let policies = self.policies.clone().into_iter().collect();
        // Every state is passed in two parts, and must be read back as one.
        let states = states
            .into_iter()
            .map(|(group, mut state)| {
                let second_half = state.split_off(state.len() / 2);
                (group, chronik_wal::StateParts::from([state, second_half]))
            })
            .collect();
        self.writer
            .checkpoint(states, policies)
            .expect("the queue is not full");
    }

    pub(crate) fn read(&self, group: GroupUid, from: From, max_bytes: usize) -> Vec<StoredEntry> {
        self.reader
            .read(&self.index.plan(group, from, max_bytes))
            .expect("durable entries can be read")
    }

    /// All live entries of a group.
    pub(crate) fn read_all(&self, group: GroupUid) -> Vec<StoredEntry> {
        self.read(group, From::Index(0), usize::MAX)
    }

    pub(crate) fn close(self) {
        let Self { writer, events, .. } = self;
        // Without a receiver the sink cannot block while the threads end.
        drop(events);
        writer.close();
    }
}

pub(crate) fn trim_of(record: &Record) -> Trim {
    Trim {
        index: record.index,
        term: record.term,
        offset: record.base_offset,
    }
}

/// All files below a directory, in order.
pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let paths = entries.flat_map(|entry| match entry.path() {
        path if path.is_dir() => files_below(&path),
        path => vec![path],
    });
    let mut paths = Vec::from_iter(paths);
    paths.sort();
    paths
}

pub(crate) fn bytes_below(directory: &Path) -> u64 {
    let files = files_below(directory).into_iter();
    files
        .flat_map(std::fs::metadata)
        .map(|file| file.len())
        .sum()
}

/// The body that [`fill`] gives an entry.
pub(crate) fn filled_body(group: GroupUid, index: u64) -> Vec<u8> {
    format!("{group:04}:{index:010} ").repeat(240).into_bytes()
}

/// Appends committed entries of 3,840 bytes to each group, with their indexes as timestamps.
pub(crate) fn fill(log: &mut Log, groups: &[GroupUid], entries: u64) {
    for _ in 0..entries {
        let next = |group: &GroupUid| {
            let index = log.index.extent(*group).expect("it was created").last_index + 1;
            Record {
                max_ts: index.cast_signed(),
                ..entry(*group, index, 1, index - 1, filled_body(*group, index))
            }
        };
        let records = Vec::from_iter(groups.iter().map(next));
        log.append(records.clone());
        for record in records {
            log.commit(record.group, record.index);
        }
    }
}

/// Asserts that the group has exactly these entries of [`fill`].
pub(crate) fn assert_filled(log: &Log, group: GroupUid, indexes: std::ops::RangeInclusive<u64>) {
    for from in [From::Index(0), From::Offset(0)] {
        let entries = log.read(group, from, usize::MAX);
        let found = Vec::from_iter(entries.iter().map(|entry| entry.row.index));
        assert_eq!(found, Vec::from_iter(indexes.clone()), "group {group}");
        assert!(
            entries
                .iter()
                .all(|entry| entry.bytes == filled_body(group, entry.row.index))
        );
    }
}

/// Opens a log with cold files, and creates the groups that it lacks.
pub(crate) fn open_cold(options: &Options, groups: &[GroupUid]) -> Log {
    let mut log = Log::open(options).expect("nothing is damaged");
    log.takes_due_checkpoints = true;
    let new = groups
        .iter()
        .filter(|group| !log.groups.contains_key(group));
    log.append(new.copied().map(create).collect());
    log
}

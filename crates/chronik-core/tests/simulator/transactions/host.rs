//! A replica and its disk, on which writes are durable at once: replay after a restart, local trims and compaction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use chronik_core::compaction::{
    CleanProgress, OffsetMap, Pass, Retained, index_keys, without_records,
};
use chronik_core::partition::{
    AbortScan, Acks, Action, Admission, Control, ProducedBatch, Replica, Restore,
};
use chronik_core::raft::eraftpb::{Entry, MessageType};
use chronik_core::raft::{
    Lag, Persist, RaftAction, Settings, Trim, changes_members, count_omitted,
};
use chronik_records::batch::{self, HEADER_LEN};
use chronik_records::{BatchBuilder, BatchHeader, Marker};

use super::{Address, Caller, ROUND_MS, uid};

pub(super) const NODES: u64 = 4;

pub(super) struct Host {
    pub(super) replica: Replica<Caller>,
    settings: Settings,
    /// The log from the trim point on, which has a row too.
    rows: BTreeMap<u64, Row>,
    checkpoint: Bytes,
    /// What was written since the checkpoint.
    writes: Vec<Persist>,
    clean_offset: i64,
}

#[derive(Default)]
pub(super) struct Row {
    pub(super) entry: Entry,
    pub(super) header: Option<BatchHeader>,
    pub(super) marker: Option<Marker>,
    pub(super) control: Option<Control>,
    next_offset: i64,
}

impl Host {
    pub(super) fn new((group, id): Address, restore: Restore) -> Host {
        let settings = Settings {
            uid: uid(group),
            replica: id,
            boot: 1,
            election_ticks: 10 + 4 * ((id + group as u64) % NODES) as usize,
            heartbeat_ticks: 3,
            applies_entries: false,
            lag: Lag {
                max_ticks: 40,
                rejoin_ticks: 8,
            },
        };
        let replica = restore.into_replica(&settings);

        Host {
            rows: BTreeMap::from([(replica.group().trim().index, Row::default())]),
            checkpoint: replica.encode(),
            writes: Vec::new(),
            clean_offset: 0,
            replica,
            settings,
        }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.replica.group().term() as i32
    }

    pub(super) fn row(&self, index: u64) -> &Row {
        &self.rows[&index]
    }

    /// The batches that begin at these offsets.
    pub(super) fn batches(&self, from: i64, to: i64) -> impl Iterator<Item = (&BatchHeader, &Row)> {
        let rows = self.rows.values();
        rows.filter_map(|row| Some((row.header.as_ref()?, row)))
            .skip_while(move |(header, _)| header.base_offset < from)
            .take_while(move |(header, _)| header.base_offset < to)
    }

    pub(super) fn run_scan(&self, scan: &mut AbortScan) {
        for (header, row) in self.batches(0, self.replica.last_stable_offset()) {
            scan.add_batch(header, &row.entry.data);
        }
    }

    pub(super) fn produce(
        &mut self,
        caller: Caller,
        builder: &BatchBuilder,
        epoch: Option<i32>,
        admission: Option<Admission>,
    ) {
        let bytes = BytesMut::from(&builder.build()[..]);
        let header = BatchHeader::read(&bytes).expect("a whole batch");
        let batch = ProducedBatch {
            header,
            bytes,
            acks: Acks::All { min_replicas: 1 },
            expected_epoch: epoch,
            admission: admission.map(Box::new),
            user: None,
        };
        self.replica.submit(caller, batch);
    }

    /// Executes the replica's actions that concern the disk, and returns the others.
    pub(super) fn drain(&mut self, seen: &mut BTreeSet<&'static str>) -> Vec<Action<Caller>> {
        let mut pending = VecDeque::new();
        let mut out = Vec::new();
        let mut others = Vec::new();
        let mut has_new_members = false;
        loop {
            if pending.is_empty() && out.is_empty() {
                self.replica.drain(&mut out);
            }
            pending.extend(out.drain(..));
            let Some(action) = pending.pop_front() else {
                break;
            };

            match action {
                Action::Raft(RaftAction::Persist(persist)) => {
                    self.write(&persist, seen);
                    self.replica.persisted(persist.number, &mut out);
                    self.writes.push(persist);
                    continue;
                }
                Action::Raft(RaftAction::Fetch(fetch)) => {
                    // Few at a time, so that a replica is seen while it catches up.
                    let rows = self.rows.range(fetch.low..fetch.high).take(16);
                    let entries = rows.map(|(_, row)| row.entry.clone()).collect();
                    self.replica.group_mut().fetched(fetch.id, entries);
                }
                Action::Raft(RaftAction::Send(ref messages)) => {
                    for message in messages {
                        if count_omitted(message) > 0 {
                            seen.insert("erased run");
                        }
                        if message.get_msg_type() == MessageType::MsgSnapshot {
                            self.replica.group_mut().snapshot_sent(message.to, true);
                        }
                    }
                }
                Action::Raft(RaftAction::Members { .. }) => has_new_members = true,
                _ => {}
            }

            others.push(action);
        }

        if has_new_members {
            self.take_checkpoint();
        }
        others
    }

    pub(super) fn restart(&mut self) {
        let mut restore = Restore::decode(&self.checkpoint).expect("a checkpoint decodes");
        for persist in &self.writes {
            if let Some(install) = &persist.install {
                restore.install(install).expect("a snapshot decodes");
            }
            if let Some(hard_state) = persist.hard_state {
                restore.hard_state(hard_state);
            }
            persist.entries.iter().for_each(|it| restore.entry(it));
        }

        self.settings.boot += 1;
        self.replica = restore.into_replica(&self.settings);
    }

    /// Drops the entries below the log start offset.
    pub(super) fn trim_locally(&mut self) {
        let group = self.replica.group();
        let log = self.replica.log();
        let committed = self.rows.range(..=group.trimmable().min(group.committed()));
        let deleted = committed.take_while(|(_, row)| row.next_offset <= log.start_offset());
        let Some((&index, row)) = deleted.skip(1).last() else {
            return;
        };

        let term = row.entry.term;
        let offset = row.next_offset;
        self.rows = self.rows.split_off(&index);
        self.rows.insert(index, Row::new(Entry::default(), offset));
        self.replica.trimmed(Trim { index, term }, offset);
        self.take_checkpoint();
    }

    pub(super) fn clean_progress(&self) -> CleanProgress {
        CleanProgress {
            members_as_of: self.replica.group().members_as_of(),
            clean_offset: self.clean_offset,
        }
    }

    /// Runs one pass over the stable entries. Returns whether it erased a marker.
    pub(super) fn compact(&mut self, now_ms: u64, tombstones_below: i64) -> bool {
        let mut transactions = self.replica.transaction_view(tombstones_below);
        if let Some(mut scan) = transactions.scan_unlisted() {
            self.run_scan(&mut scan);
            transactions.add_unlisted(&scan);
        }

        let mut pass = Pass {
            keys: OffsetMap::new((1, 2), 64, 1 << 16),
            now_ms: now_ms as i64,
            delete_retention_ms: 10 * ROUND_MS as i64,
            tombstones_below: transactions.erasable_below(),
            transactions,
            last_batch_offset: 0,
            awaiting_marker: BTreeSet::new(),
        };

        let log = self.replica.log();
        let committed = self.replica.group().committed();
        let mut last_index = 0;
        for (index, row) in self.rows.range(..=committed) {
            match &row.header {
                Some(header) if pass.transactions.is_unstable(header) => break,
                Some(header) if !pass.transactions.hides_keys(header) => {
                    let records = &row.entry.data[HEADER_LEN..];
                    index_keys(header, records, 0, &mut pass.keys).expect("all keys fit");
                    if header.record_count > 0 && !header.is_control() {
                        pass.last_batch_offset = header.base_offset;
                    }
                }
                _ => {}
            }
            (last_index, self.clean_offset) = (*index, row.next_offset);
        }

        let newest = log
            .producers()
            .iter()
            .flat_map(|(_, producer)| producer.batches);
        let newest: BTreeSet<i64> = newest.map(|batch| batch.base_offset).collect();
        let needs_placeholder = |header: &BatchHeader| {
            header.next_offset() >= log.high_watermark() || newest.contains(&header.base_offset)
        };
        let mut has_erased_marker = false;
        for (_, row) in self.rows.range_mut(..=last_index) {
            let data = match (&row.header, &row.control) {
                (Some(header), _) => {
                    match pass.clean(header, &row.entry.data[HEADER_LEN..]).retained {
                        Retained::Unchanged => continue,
                        Retained::Records(header, records) => batch::assemble(&header, &records),
                        Retained::Nothing if needs_placeholder(header) => {
                            batch::assemble(&without_records(header), &[])
                        }
                        Retained::Nothing => Vec::new(),
                    }
                }
                (_, Some(control)) if pass.is_spent(control, row.next_offset) => Vec::new(),
                _ => continue,
            };
            has_erased_marker |= row.marker.is_some() && data.is_empty();
            row.entry.data = data.into();
            *row = Row::new(std::mem::take(&mut row.entry), row.next_offset);
        }

        self.replica.group_mut().evict(committed);
        self.take_checkpoint();
        has_erased_marker
    }

    fn take_checkpoint(&mut self) {
        self.checkpoint = self.replica.encode();
        self.writes.clear();
    }

    fn write(&mut self, persist: &Persist, seen: &mut BTreeSet<&'static str>) {
        if let Some(install) = &persist.install {
            seen.insert("install");
            let start = Row::new(Entry::default(), self.replica.log().first_entry_offset());
            (self.rows, self.clean_offset) = (BTreeMap::from([(install.trim.index, start)]), 0);
        }
        for entry in &persist.entries {
            if self.rows.contains_key(&entry.index) {
                seen.insert("truncation");
                self.rows.split_off(&entry.index);
            }
            let offset = self.rows[&(entry.index - 1)].next_offset;
            self.rows
                .insert(entry.index, Row::new(entry.clone(), offset));
        }
    }
}

impl Row {
    /// `offset` is where the preceding entries end.
    fn new(entry: Entry, offset: i64) -> Row {
        let data = Some(&entry.data).filter(|data| !data.is_empty() && !changes_members(&entry));
        let control = data.filter(|data| Control::is(data));
        let control = control.map(|data| Control::decode(data).expect("a control entry"));
        let header = data.filter(|_| control.is_none());
        let header = header.map(|data| BatchHeader::read(data).expect("a batch"));

        Row {
            marker: header.and_then(|header| Marker::read(&header, &entry.data)),
            next_offset: header.map_or(offset, |header| header.next_offset()),
            header,
            control,
            entry,
        }
    }
}

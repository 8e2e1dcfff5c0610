//! Three replicas of a tiered partition and a faulty bucket. Every record must stay readable through
//! changes of leader, and in the end the bucket must hold exactly what the manifest names.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use chronik_core::catalog::BucketState;
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::{Change, Object, ObjectName};
use chronik_core::partition::{Acks, Action, Control, Replica, Restore};
use chronik_core::raft::eraftpb::{Entry, Message, MessageType};
use chronik_core::raft::{self, Lag, Persist, RaftAction, Trim};
use chronik_core::tier::{
    Done, Job, Limits, Proposal, Settings, Span, Step, TierConfig, UploadContext, Uploader, Work,
    local_retention,
};
use chronik_fault::Fault;
use chronik_records::batch::{self, BatchHeader};

use crate::rng::Rng;

const SEEDS: u64 = 8;
const FAULTY_ROUNDS: u64 = 2000;
const QUIET_ROUNDS: u64 = 1000;
const ROUND_MS: i64 = 500;
const RECORD_BYTES: u64 = 100;
/// On the seeds that have a retention.
const RETAINED_RECORDS: u64 = 700;

/// A record's offset and its value, which is its timestamp.
type Record = (i64, i64);
type Verdict<T = ()> = Result<T, String>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ticket {
    Uploader,
    Client,
}

struct Row {
    entry: Entry,
    next_offset: i64,
    record: Option<Record>,
}

struct Node {
    settings: raft::Settings,
    replica: Replica<Ticket>,
    /// The log from the trim point on, which has a row too.
    disk: BTreeMap<u64, Row>,
    uploader: Uploader,
    job: Option<Job>,
    done: Option<Done>,
}

enum Content {
    Records(Vec<Record>),
    Page(Bytes),
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<ObjectName, Content>,
    puts: u64,
}

/// What all nodes share, and only read.
struct Shared {
    config: TierConfig,
    settings: Settings,
    state: BucketState,
    now_ms: i64,
}

struct World {
    rng: Rng,
    shared: Shared,
    nodes: Vec<Node>,
    network: Vec<Message>,
    isolated: Option<u64>,
    bucket: Bucket,
    /// The values of the committed records, by offset.
    committed: Vec<i64>,
    deleted_below: i64,
    seen: BTreeSet<&'static str>,
}

#[test]
fn a_tiered_partition_keeps_every_record_and_leaves_no_garbage() {
    let mut seen = BTreeSet::new();
    for seed in 0..crate::setting("CHRONIK_SIM_SEEDS", SEEDS) {
        match World::new(seed).run() {
            Ok(situations) => seen.extend(situations),
            Err(reason) => panic!("seed {seed}: {reason}"),
        }
    }
    let expected = ["delete", "install", "merge", "page", "sweep", "upload"];
    assert_eq!(Vec::from_iter(seen), expected);
}

#[test]
fn the_planted_tiering_faults_are_detected() {
    for (fault, symptom) in [
        (Fault::TrimBeforeManifest, "were deleted early"),
        (Fault::UploadAboveCommit, "is not committed"),
        (Fault::ManifestGapAccepted, "ends beyond the log"),
        (Fault::SweepBeforeOwnCommit, "is pending deletion"),
    ] {
        let _guard = chronik_fault::inject(fault);
        let mut reasons = (0..SEEDS).filter_map(|seed| World::new(seed).run().err());
        let is_detected = reasons.any(|reason| reason.contains(symptom));
        assert!(is_detected, "{} is not detected", fault.name());
    }
}

impl World {
    fn new(seed: u64) -> World {
        let retained = (seed & 2 != 0).then_some(RETAINED_RECORDS * RECORD_BYTES);
        let shared = Shared {
            config: TierConfig {
                uploads: true,
                retention: Limits {
                    ms: None,
                    bytes: retained,
                },
                ..TierConfig::default()
            },
            settings: Settings {
                object_bytes: 1 << 20,
                upload_after_ms: ROUND_MS,
                delete_after_ms: 20 * ROUND_MS,
                sweep_every_ms: 40 * ROUND_MS,
                // Without merging, there are enough objects for pages.
                merge_below_bytes: (seed & 1) * 50 * RECORD_BYTES,
            },
            state: BucketState::default(),
            now_ms: 0,
        };

        World {
            rng: Rng::new(seed),
            shared,
            nodes: (1..=3).map(Node::new).collect(),
            network: Vec::new(),
            isolated: None,
            bucket: Bucket::default(),
            committed: Vec::new(),
            deleted_below: 0,
            seen: BTreeSet::new(),
        }
    }

    fn run(mut self) -> Verdict<BTreeSet<&'static str>> {
        (0..FAULTY_ROUNDS).try_for_each(|round| self.run_round(round, true))?;
        self.isolated = None;
        (0..QUIET_ROUNDS).try_for_each(|round| self.run_round(round, false))?;
        let puts = self.bucket.puts;
        (0..100).try_for_each(|round| self.run_round(round, false))?;
        ensure(self.bucket.puts == puts, "an idle partition uploads")?;

        let log = self.leader().ok_or("there is no leader")?.replica.log();
        let entries = log.manifest().entries();
        let objects = self.bucket.expand(entries)?;
        let named = entries.iter().chain(&objects).map(|object| object.name);
        let named: BTreeSet<ObjectName> = named.collect();
        let stored = self.bucket.list();
        ensure(named.iter().eq(&stored), "the bucket has garbage")?;
        ensure(log.backlog().is_empty(), "records were not uploaded")?;
        let inline = entries.iter().filter(|entry| !entry.is_page());
        ensure(inline.count() <= 32, "the manifest is not paged")?;
        ensure(
            self.nodes
                .iter()
                .all(|node| node.replica.log().manifest() == log.manifest()),
            "the manifests differ",
        )?;
        Ok(self.seen)
    }

    fn run_round(&mut self, round: u64, has_faults: bool) -> Verdict {
        self.shared.now_ms += ROUND_MS;
        for message in std::mem::take(&mut self.network) {
            let is_cut = self.isolated == Some(message.from) || self.isolated == Some(message.to);
            if !is_cut {
                let at = message.to as usize - 1;
                let stepped = self.nodes[at].replica.step(message);
                stepped.map_err(|error| format!("a message is refused: {error:?}"))?;
                self.drain(at);
            }
        }

        if has_faults && self.rng.per_mille(15) {
            self.isolated = self.isolated.xor(Some(self.rng.within(1, 3)));
        }
        for at in 0..self.nodes.len() {
            self.nodes[at].replica.group_mut().tick();
            if has_faults {
                self.disturb(at);
            }
            self.drain(at);
            self.run_uploader(at, has_faults)?;
            self.drain(at);
            self.nodes[at].trim_locally(&self.shared);
            self.check_replica(at)?;
        }

        if round.is_multiple_of(25) {
            self.check_reads()?;
        }
        Ok(())
    }

    /// Restarts a node, or gives it the requests of clients and operators.
    fn disturb(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let rng = &mut self.rng;
        if rng.per_mille(1) {
            node.restart();
        }

        if !node.replica.group().is_serving() {
            return;
        }

        node.produce(self.shared.now_ms + at as i64);
        let log = node.replica.log();
        let start_offset = log.start_offset();
        let high_watermark = log.high_watermark();
        let control = if rng.per_mille(1) {
            let offset = rng.below(high_watermark as u64 / 2 + 1) as i64;
            self.deleted_below = self.deleted_below.max(offset);
            Some(Control::Trim { offset })
        } else if rng.per_mille(10) {
            // An upload that does not continue the manifest.
            let index = node.replica.group().last_index();
            let mut object = Object {
                first_index: index,
                last_index: index,
                next_offset: high_watermark + 1001,
                ..Object::default()
            };
            object.name.first_offset = high_watermark + 1000;
            let change = Box::new(Change::Uploaded(object));
            Some(Control::Manifest {
                start_offset,
                change,
            })
        } else {
            None
        };

        if let Some(control) = control {
            node.replica.propose_control(Ticket::Client, control, None);
        }
        if rng.per_mille(20) {
            let _ = node
                .replica
                .group_mut()
                .transfer_leadership(rng.within(1, 3));
        }

        // The remedies for full disks must be safe at any time.
        let other = (at as u64 + rng.within(1, 2)) % 3 + 1;
        if rng.per_mille(5) {
            node.replica.group_mut().abdicate(other);
        } else if rng.per_mille(5) {
            node.replica.group_mut().send_snapshot(other);
        }
    }

    /// A job, the report of its result and the next decision are in different rounds, so anything can come between.
    fn run_uploader(&mut self, at: usize, has_faults: bool) -> Verdict {
        let node = &mut self.nodes[at];
        if has_faults && self.rng.per_mille(200) {
            return Ok(());
        }

        if let Some(job) = node.job.take() {
            let fails = has_faults && self.rng.per_mille(100);
            // A request that fails may have had its effect.
            let done = if fails && self.rng.per_mille(500) {
                Done::Failed
            } else {
                self.execute(at, &job)?
            };
            self.nodes[at].done = Some(if fails { Done::Failed } else { done });
            return Ok(());
        }

        let view = self.shared.view(&node.replica);
        let step = match node.done.take() {
            Some(done) => node.uploader.on_job_done(&view, done).map(Step::Propose),
            None => node.uploader.next_step(&view),
        };

        match step {
            Some(Step::Run(job)) => node.job = Some(job),
            Some(Step::Propose(Proposal { control, epoch })) => {
                node.replica
                    .propose_control(Ticket::Uploader, control, Some(epoch));
            }
            None => {}
        }

        Ok(())
    }

    fn execute(&mut self, at: usize, job: &Job) -> Verdict<Done> {
        let random = self.rng.next();
        let (situation, done) = match &job.work {
            Work::Upload(span) | Work::Rewrite(span) => {
                let Some((mut object, records)) = self.nodes[at].read(*span) else {
                    return Ok(Done::Failed);
                };
                let is_committed =
                    |(offset, value): &Record| self.committed.get(*offset as usize) == Some(value);
                let is_committed = records.iter().all(is_committed);
                ensure(is_committed, "an uploaded record is not committed")?;
                object.name = job.name(span.first_offset, random);
                ("upload", Some(self.bucket.put_records(object, records)))
            }
            Work::Merge(old) => {
                let object = Object {
                    name: job.name(old[0].first_offset(), random),
                    first_index: old[0].first_index,
                    bytes: old.iter().map(|object| object.bytes).sum(),
                    ..old[old.len() - 1]
                };
                let records = self.bucket.read(old).ok();
                let done = records.map(|records| self.bucket.put_records(object, records));
                ("merge", done)
            }
            Work::Page(edit) => {
                let source = edit.source().and_then(|page| self.bucket.get_page(page));
                let paged = edit.apply(job, &source.unwrap_or_default(), random).ok();
                let done = paged.map(|paged| {
                    if let Some((name, bytes)) = paged.put {
                        self.bucket.put(name, Content::Page(bytes));
                    }
                    Done::Written(paged.entries)
                });
                ("page", done)
            }
            Work::Delete(pending) => {
                for pending in pending {
                    let contents = self.bucket.expand(&[pending.object]).ok();
                    let contents = contents.filter(|_| pending.with_contents);
                    for object in contents.iter().flatten().chain([&pending.object]) {
                        self.bucket.objects.remove(&object.name);
                    }
                }
                ("delete", Some(Done::Deleted))
            }
            Work::Reupload(_) | Work::FindOldestLocal { .. } => {
                unreachable!("no damage is reported, and tiering stays on")
            }
            Work::Sweep(sweep) => {
                let mut sweep = sweep.clone();
                let is_read = sweep.pages().iter().all(|page| {
                    let bytes = self.bucket.get_page(page).unwrap_or_default();
                    sweep.add_page(page, &bytes).is_ok()
                });
                for name in self.bucket.list() {
                    sweep.add_listed(name);
                }
                ("sweep", is_read.then_some(Done::Swept(sweep)))
            }
        };
        self.seen.insert(situation);
        Ok(done.unwrap_or(Done::Failed))
    }

    /// Executes a replica's actions. Writes are durable at once.
    fn drain(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let mut pending = VecDeque::new();
        let mut out = Vec::new();
        loop {
            if pending.is_empty() && out.is_empty() {
                node.replica.drain(&mut out);
            }
            pending.extend(out.drain(..));

            match pending.pop_front() {
                None => break,
                Some(Action::Respond(Ticket::Uploader, _)) => node.uploader.on_proposal_ended(),
                Some(Action::Raft(RaftAction::Persist(persist))) => {
                    self.seen
                        .extend(persist.install.as_ref().map(|_| "install"));
                    let number = persist.number;
                    node.write(persist);
                    node.replica.persisted(number, &mut out);
                }
                Some(Action::Raft(RaftAction::Send(messages))) => {
                    for message in &messages {
                        if message.get_msg_type() == MessageType::MsgSnapshot {
                            node.replica.group_mut().snapshot_sent(message.to, true);
                        }
                    }
                    self.network.extend(messages);
                }
                Some(Action::Raft(RaftAction::Fetch(fetch))) => {
                    let rows = node.disk.range(fetch.low..fetch.high);
                    let entries = rows.map(|(_, row)| row.entry.clone()).collect();
                    node.replica.group_mut().fetched(fetch.id, entries);
                }
                Some(_) => {}
            }
        }

        let rows = node.disk.range(..=node.replica.group().committed()).rev();
        let records = rows.filter_map(|(_, row)| row.record);
        let known = self.committed.len() as i64;
        let new: Vec<Record> = records.take_while(|record| record.0 >= known).collect();
        self.committed.extend(new.iter().rev().map(|new| new.1));
    }

    /// The leader of the newest term, if it serves. Older ones may name objects that are deleted.
    fn leader(&self) -> Option<&Node> {
        let terms = self.nodes.iter().map(|node| node.replica.group().term());
        let newest = terms.max()?;
        self.nodes.iter().find(|node| {
            let group = node.replica.group();
            group.is_serving() && group.term() == newest
        })
    }

    fn check_replica(&self, at: usize) -> Verdict {
        let log = self.nodes[at].replica.log();
        let end = self.committed.len() as i64;
        let manifest = log.manifest();
        let is_within = manifest.end().offset <= end;
        ensure(is_within, "the manifest ends beyond the log")?;

        let retention = self.shared.config.retention.bytes;
        let expired_below = retention.map_or(0, |_| end - RETAINED_RECORDS as i64);
        let is_kept = log.start_offset() <= self.deleted_below.max(expired_below);
        ensure(is_kept, "records were deleted early")?;

        let mut pending = manifest
            .pending_deletion()
            .iter()
            .map(|pending| pending.object.name);
        let is_named =
            pending.any(|name| manifest.entries().iter().any(|entry| entry.name == name));
        ensure(!is_named, "an object of the manifest is pending deletion")
    }

    fn check_reads(&self) -> Verdict {
        let Some(node) = self.leader() else {
            return Ok(());
        };

        let log = node.replica.log();
        let start = log.start_offset();
        let local_start = log.first_entry_offset();
        let mut records = self.bucket.read(log.remote_entries(start))?;
        records.retain(|(offset, _)| *offset < local_start);
        records.extend(node.disk.values().filter_map(|row| row.record));

        let is_complete = self.has_all(&records, start, log.high_watermark());
        ensure(is_complete, "a consumer misses records")?;
        let has_epoch = start == log.high_watermark() || log.epoch_at(start).is_some();
        ensure(has_epoch, "the epochs do not reach back to the start")
    }

    fn has_all(&self, records: &[Record], start: i64, end: i64) -> bool {
        let wanted = |record: &Record| (start..end).contains(&record.0);
        let expected = (start..end).map(|offset| (offset, self.committed[offset as usize]));
        records.iter().copied().filter(wanted).eq(expected)
    }
}

impl Shared {
    fn view<'a>(&'a self, replica: &'a Replica<Ticket>) -> UploadContext<'a> {
        let backlog = replica.log().backlog();
        UploadContext {
            group: replica.group(),
            log: replica.log(),
            config: &self.config,
            bucket: &self.state,
            settings: &self.settings,
            backlog_bytes: backlog.end.abs_diff(backlog.start) * RECORD_BYTES,
            clean_offset: 0,
            cold_end: 0,
            now_ms: self.now_ms,
            expire_as_of_ms: Some(self.now_ms),
        }
    }
}

impl Node {
    fn new(id: u64) -> Node {
        let settings = raft::Settings {
            uid: GroupUid::FIRST_PARTITION,
            replica: id,
            boot: 1,
            election_ticks: 5 + 5 * id as usize,
            heartbeat_ticks: 1,
            applies_entries: false,
            lag: Lag {
                max_ticks: 40,
                rejoin_ticks: 8,
            },
        };
        let mut replica = Restore::new_group(vec![1, 2, 3]).into_replica(&settings);
        replica.set_tiered(true);

        Node {
            settings,
            replica,
            disk: BTreeMap::from([(1, Row::trim_point(0))]),
            uploader: Uploader::default(),
            job: None,
            done: None,
        }
    }

    fn restart(&mut self) {
        let restore = Restore::decode(&self.replica.encode()).expect("a checkpoint decodes");
        self.settings.boot += 1;
        self.replica = restore.into_replica(&self.settings);
        self.replica.set_tiered(true);
        (self.uploader, self.job, self.done) = (Uploader::default(), None, None);
    }

    fn produce(&mut self, value: i64) {
        let mut bytes = BytesMut::zeroed(batch::HEADER_LEN);
        bytes[8..12].copy_from_slice(&(batch::HEADER_LEN as i32 - 12).to_be_bytes());
        bytes[16] = 2;
        bytes[43..51].copy_from_slice(&(-1i64).to_be_bytes());
        bytes[57..61].copy_from_slice(&1i32.to_be_bytes());
        batch::set_log_append_time(&mut bytes, value);
        let header = BatchHeader::check(&bytes).expect("a whole batch");
        self.replica
            .produce(Ticket::Client, header, bytes, Acks::Leader, None);
    }

    fn write(&mut self, persist: Persist) {
        if let Some(install) = persist.install {
            let start = Row::trim_point(self.replica.log().first_entry_offset());
            self.disk = BTreeMap::from([(install.trim.index, start)]);
        }
        for entry in persist.entries {
            drop(self.disk.split_off(&entry.index));
            let has_batch = !entry.data.is_empty() && !Control::is(&entry.data);
            let header = has_batch.then(|| BatchHeader::read(&entry.data).expect("a batch"));
            let record = header.map(|header| (header.base_offset, header.max_timestamp));
            let row = Row {
                next_offset: self.disk[&(entry.index - 1)].next_offset + i64::from(has_batch),
                record,
                entry,
            };
            self.disk.insert(row.entry.index, row);
        }
    }

    /// The local retention is zero.
    fn trim_locally(&mut self, shared: &Shared) {
        let group = self.replica.group();
        let log = self.replica.log();
        let Some(limits) = local_retention(group, log, &shared.config, shared.now_ms) else {
            return;
        };

        let index = limits.limit_index;
        self.disk = self.disk.split_off(&index);
        let term = self.disk[&index].entry.term;
        let offset = self.disk[&index].next_offset;
        self.disk.insert(index, Row::trim_point(offset));
        self.replica.trimmed(Trim { index, term }, offset);
    }

    /// Returns an object without a name; none if the entries are no longer here.
    fn read(&self, span: Span) -> Option<(Object, Vec<Record>)> {
        self.disk.get(&(span.first_index - 1))?;
        let last = self.disk.get(&span.last_index)?;
        let rows = self.disk.range(span.first_index..=span.last_index);
        let records: Vec<Record> = rows.filter_map(|(_, row)| row.record).collect();
        let object = Object {
            first_index: span.first_index,
            last_index: span.last_index,
            last_term: last.entry.term,
            next_offset: last.next_offset,
            bytes: records.len() as u64 * RECORD_BYTES,
            objects: 1,
            ..Object::default()
        };
        Some((object, records))
    }
}

impl Row {
    fn trim_point(next_offset: i64) -> Row {
        Row {
            entry: Entry::default(),
            next_offset,
            record: None,
        }
    }
}

impl Bucket {
    fn put(&mut self, name: ObjectName, content: Content) {
        self.puts += 1;
        let is_new = self.objects.insert(name, content).is_none();
        assert!(is_new, "{name} is written twice");
    }

    fn put_records(&mut self, object: Object, records: Vec<Record>) -> Done {
        self.put(object.name, Content::Records(records));
        Done::Written(vec![object])
    }

    fn list(&self) -> Vec<ObjectName> {
        self.objects.keys().copied().collect()
    }

    fn get_page(&self, page: &Object) -> Option<Bytes> {
        match self.objects.get(&page.name)? {
            Content::Page(bytes) => Some(bytes.clone()),
            Content::Records(..) => None,
        }
    }

    /// Replaces pages with the objects that they list.
    fn expand(&self, entries: &[Object]) -> Verdict<Vec<Object>> {
        let mut objects = Vec::new();
        for entry in entries {
            if entry.is_page() {
                let listed = entry.read_page(&self.get_page(entry).unwrap_or_default());
                objects.extend(listed.map_err(|error| error.to_string())?);
            } else {
                objects.push(*entry);
            }
        }
        Ok(objects)
    }

    fn read(&self, entries: &[Object]) -> Verdict<Vec<Record>> {
        let mut all = Vec::new();
        for object in self.expand(entries)? {
            match self.objects.get(&object.name) {
                Some(Content::Records(records)) => all.extend_from_slice(records),
                _ => return Err(format!("{} is missing", object.name)),
            }
        }
        Ok(all)
    }
}

fn ensure(holds: bool, violation: &str) -> Verdict {
    holds.then_some(()).ok_or_else(|| violation.to_owned())
}

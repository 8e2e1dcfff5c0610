//! Manifests and their formats, and backups of compacted logs. The simulator's `tiering` runs
//! the rest under faults.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::catalog::{BucketChange, BucketState, Catalog, Command, Hold, NewTopic, Outcome};
use crate::ids::{ClusterHistory, GroupUid, HistoryId, NodeId, TopicId};
use crate::partition::manifest::{Change, Manifest, Object, ObjectName, Position, checksum};
use crate::partition::{Action, Control, EpochStart, Log, Replica, Restore};
use crate::raft::{self, Lag, RaftAction, Stored, Trim};
use crate::wire::{Reader, Writer};

/// An object with one entry for each offset.
pub(super) fn object(first_offset: i64, next_offset: i64) -> Object {
    Object {
        name: ObjectName {
            first_offset,
            random: next_offset as u64,
            ..ObjectName::default()
        },
        first_index: first_offset as u64 + 2,
        last_index: next_offset as u64 + 1,
        last_term: 1,
        next_offset,
        bytes: 10,
        clean_offset: first_offset,
        objects: 1,
        ..Object::default()
    }
}

fn end_of(object: Object) -> Position {
    Position {
        index: object.last_index,
        term: object.last_term,
        offset: object.next_offset,
    }
}

fn entry(start_offset: i64, change: Change) -> Control {
    Control::Manifest {
        start_offset,
        change: Box::new(change),
    }
}

/// A log of the offsets below `end`, all local, with these objects.
pub(super) fn log_with(entries: &[Object], end: i64) -> Log {
    let manifest = Manifest::restored(entries.to_vec(), end_of(entries[entries.len() - 1]));
    let epochs = vec![EpochStart {
        epoch: 1,
        offset: 0,
    }];
    let mut out = Writer::new();
    Log::from_manifest(manifest, 0, 0, epochs, None).encode(&mut out);

    // The end offset and the high watermark follow the version and two other offsets.
    let mut state = out.finish().to_vec();
    state[17..33].copy_from_slice(&[end.to_le_bytes(); 2].concat());
    Log::decode(&mut Reader::new(&state)).unwrap()
}

pub(super) fn offsets(entries: &[Object]) -> Vec<(i64, i64)> {
    entries
        .iter()
        .map(|entry| (entry.first_offset(), entry.next_offset))
        .collect()
}

#[test]
fn an_upload_must_continue_the_manifest_or_the_start_of_the_log() {
    let mut manifest = Manifest::default();
    let mut upload = |start, first, next| {
        let change = Change::Uploaded(object(first, next));
        manifest.apply(start, &change)
    };
    assert!(!upload(0, 1, 10));
    assert!(upload(0, 0, 10));
    assert!(!upload(0, 0, 10) && !upload(0, 5, 15) && !upload(0, 11, 15));
    assert!(!upload(20, 21, 30));
    assert!(upload(20, 18, 30));
    assert_eq!(offsets(manifest.entries()), [(18, 30)]);
    assert_eq!(
        manifest.pending_deletion()[0].object.name,
        object(0, 10).name
    );
}

#[test]
fn a_local_trim_moves_the_log_start_only_beyond_the_uploads() {
    let mut log = log_with(&[object(0, 10)], 30);
    log.trim_entries(10);
    assert_eq!((log.start_offset(), log.first_entry_offset()), (0, 10));
    assert_eq!(offsets(log.remote_entries(9)), [(0, 10)]);
    assert_eq!(log.remote_entries(10), []);

    // As in a replay: the trim is known before the commit of the upload.
    log.entry(40, 1, &entry(0, Change::Uploaded(object(10, 20))).encode());
    log.trim_entries(20);
    assert_eq!((log.start_offset(), log.epoch_at(0)), (0, Some(1)));
    log.trim_entries(21);
    assert_eq!(log.start_offset(), 21);
}

#[test]
fn entries_that_a_snapshot_includes_do_not_change_its_manifest() {
    let mut leader = log_with(&[object(0, 10)], 10);
    let orphaned = entry(0, Change::Orphaned(vec![object(0, 5).name])).encode();
    leader.entry(12, 1, &orphaned);
    leader.committed(12);
    let mut joined = Log::installed(&leader.snapshot(12)).unwrap();
    joined.entry(12, 1, &orphaned);
    joined.committed(12);
    assert_eq!(joined.manifest(), leader.manifest());
    assert_eq!(joined.manifest().pending_deletion().len(), 1);
}

#[test]
fn a_hundred_thousand_objects_take_few_entries() {
    let job = |edit: &PageEdit| Job {
        term: 1,
        work: Work::Page(edit.clone()),
    };

    // The entries of 24 full pages, to which further objects are added.
    let full = |number: i64| {
        let objects = (number * 4096..(number + 1) * 4096).map(|at| object(at, at + 1));
        let objects: Vec<Object> = objects.collect();
        let (page, _) = Object::write_page(ObjectName::default(), &objects).unwrap();
        page
    };
    let pages: Vec<Object> = (0..24).map(full).collect();
    let mut manifest = Manifest::restored(pages.clone(), end_of(pages[23]));
    let mut newest_page = Bytes::new();

    for at in 24 * 4096..100_000 {
        assert!(manifest.apply(0, &Change::Uploaded(object(at, at + 1))));
        if let Some(edit) = upkeep::fill_page(manifest.entries(), true) {
            let paged = edit.apply(&job(&edit), &newest_page, at as u64).unwrap();
            newest_page = paged.put.unwrap().1;
            let old = edit.source.iter().chain(&edit.added);
            let old = old.map(|entry| entry.name).collect();
            let new = paged.entries;
            assert!(manifest.apply(0, &Change::Paged { old, new }));
        }
        assert!(manifest.entries().len() <= 25 + 32);
    }

    assert_eq!(manifest.objects(), 100_000);
    assert!(
        manifest
            .pending_deletion()
            .iter()
            .all(|pending| !pending.with_contents)
    );
    manifest.trim(4096);
    assert!(manifest.pending_deletion().last().unwrap().with_contents);
}

/// The only voter of a compacted partition with 30 offsets, of which a backup has the first 10.
struct Compacted {
    replica: Replica<()>,
    uploader: Uploader,
    now_ms: i64,
    may_delete: bool,
}

impl Compacted {
    fn new() -> Compacted {
        let mut stored = Stored::new(vec![1]);
        (stored.last_index, stored.hard_state.commit) = (31, 31);
        let restore = Restore::from_parts(stored, log_with(&[object(0, 10)], 30));
        let replica = restore.into_replica(&raft::Settings {
            uid: GroupUid::FIRST_PARTITION,
            replica: 1,
            boot: 1,
            election_ticks: 10,
            heartbeat_ticks: 1,
            applies_entries: false,
            lag: Lag {
                max_ticks: 40,
                rejoin_ticks: 8,
            },
        });

        let mut compacted = Compacted {
            replica,
            uploader: Uploader::default(),
            now_ms: 1,
            may_delete: true,
        };
        compacted.replica.group_mut().campaign();
        compacted.settle();
        compacted
    }

    fn settle(&mut self) {
        for _ in 0..4 {
            let mut actions = Vec::new();
            self.replica.drain(&mut actions);
            for action in actions {
                if let Action::Raft(RaftAction::Persist(persist)) = action {
                    self.replica.persisted(persist.number, &mut Vec::new());
                }
            }
        }
    }

    /// Runs the next job on a log that is clean up to offset 20, and commits its result.
    fn work(&mut self) -> Option<Work> {
        let config = TierConfig {
            is_compacted: true,
            ..TierConfig::default()
        };
        let view = UploadContext {
            group: self.replica.group(),
            log: self.replica.log(),
            config: &config,
            bucket: &BucketState::default(),
            settings: &Settings::default(),
            backlog_bytes: 0,
            clean_offset: 20,
            cold_end: 25,
            now_ms: self.now_ms,
            expire_as_of_ms: self.may_delete.then_some(self.now_ms),
        };

        let Step::Run(job) = self.uploader.next_step(&view)? else {
            panic!("a proposal without a job");
        };

        let done = match &job.work {
            Work::Upload(span) | Work::Rewrite(span) => Done::Written(vec![Object {
                name: job.name(span.first_offset, 1),
                ..object(span.first_offset, (span.last_index as i64 - 1).min(30))
            }]),
            Work::Sweep(sweep) => Done::Swept(sweep.clone()),
            _ => Done::Deleted,
        };

        if let Some(proposal) = self.uploader.on_job_done(&view, done) {
            self.replica
                .propose_control((), proposal.control, Some(proposal.epoch));
            self.settle();
            self.uploader.on_proposal_ended();
        }
        Some(job.work)
    }
}

#[test]
fn the_backup_of_a_compacted_log_gets_the_new_records_before_it_loses_the_old() {
    let mut log = Compacted::new();
    assert!(matches!(log.work(), Some(Work::Upload(span)) if span.first_offset == 10));
    assert!(matches!(log.work(), Some(Work::Rewrite(span)) if span.first_offset == 0));
    assert!(log.work().is_none());

    // Tombstones stay for as long as the bucket has the records that they supersede.
    assert_eq!(log.replica.log().manifest().clean_offset(), 0);
    log.now_ms += Settings::default().delete_after_ms;
    assert!(matches!(log.work(), Some(Work::Delete(pending)) if pending.len() == 1));
    assert_eq!(log.replica.log().manifest().clean_offset(), 20);
}

#[test]
fn while_deletions_are_paused_uploads_go_on_and_the_deletion_delay_stands_still() {
    let delay_ms = Settings::default().delete_after_ms;
    let mut log = Compacted::new();
    log.may_delete = false;
    assert!(matches!(log.work(), Some(Work::Upload(_))));
    assert!(matches!(log.work(), Some(Work::Rewrite(_))));
    assert!(log.work().is_none());

    log.now_ms += 10 * delay_ms;
    assert!(log.work().is_none());

    log.may_delete = true;
    assert!(matches!(log.work(), Some(Work::Sweep(_))));
    assert!(log.work().is_none());

    log.now_ms += delay_ms;
    assert!(matches!(log.work(), Some(Work::Delete(_))));
}

#[test]
fn a_new_replica_of_a_tiered_partition_begins_at_the_end_of_the_manifest() {
    let mut replica = Compacted::new().replica;
    assert_eq!(replica.snapshot().unwrap().trim.index, 1);
    replica.set_tiered(true);
    let install = replica.snapshot().unwrap();
    assert_eq!(install.trim, Trim { index: 11, term: 1 });
    let log = Log::installed(&install.state).unwrap();
    assert_eq!((log.start_offset(), log.end_offset()), (0, 10));
    assert_eq!(log.epoch_at(0), Some(1));
}

#[test]
fn the_catalog_remembers_prefixes_until_they_may_be_emptied() {
    let mut catalog = Catalog::default();
    catalog.cluster_id = "old".into();
    let apply = |catalog: &mut Catalog, command: Command| {
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        assert!(!matches!(catalog.apply(command), Outcome::Rejected(_)));
        assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
    };
    let id = TopicId([1; 16]);
    for enabled in ["false", "true"] {
        let topics = vec![NewTopic {
            name: "orders".to_owned(),
            id,
            internal: false,
            partitions: vec![vec![NodeId(1)]],
            configs: vec![("remote.storage.enable".to_owned(), enabled.to_owned())],
        }];
        let create = Command::CreateTopics {
            owner: Default::default(),
            topics,
            max_partitions: 10,
        };
        apply(&mut catalog, create);
        apply(&mut catalog, Command::DeleteTopics(vec![id]));
    }
    assert_eq!(catalog.bucket.deletions(), 1);
    for (change, expected) in [
        (BucketChange::Hold(Hold::Relocated), 0),
        (BucketChange::Release, 1),
        (BucketChange::Emptied(vec![id]), 0),
        (BucketChange::Mark(7), 0),
        (BucketChange::Mark(8), 0),
    ] {
        apply(&mut catalog, Command::ChangeBucket(change));
        assert_eq!(catalog.bucket.deleted_topics(1).len(), expected);
    }

    let restored = catalog.restore_cluster(
        &ClusterHistory {
            cluster_id: "new".into(),
            history_id: HistoryId([8; 16]),
        },
        NodeId(1),
        &[NodeId(1)],
    );
    let markers = [&catalog, &restored].map(|cluster| cluster.bucket.marker());
    assert_eq!(markers, [Some(7), None]);
}

fn damage(bytes: &[u8], flips: &[(usize, u8)]) -> Vec<u8> {
    let mut damaged = bytes.to_vec();
    for (at, bits) in flips {
        damaged[at % bytes.len()] ^= bits;
    }
    damaged
}

proptest! {
    #[test]
    fn a_name_is_parsed_from_its_key_only(
        first_offset in 0..i64::MAX, term: u64, random: u64, is_page: bool
    ) {
        let name = ObjectName { first_offset, term, random, is_page };
        prop_assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
        prop_assert_eq!(ObjectName::parse(&[name.to_string().as_str(), "-1"].concat()), None);
    }

    #[test]
    fn damaged_entries_manifests_and_pages_cause_no_panic(
        flips in prop::collection::vec(any::<(usize, u8)>(), 0..4)
    ) {
        let entries = [object(0, 10), object(10, 20)];
        let (page, bytes) = Object::write_page(ObjectName::default(), &entries).unwrap();
        let damaged = damage(&bytes, &flips);
        let expected = if damaged == bytes { Some(entries.to_vec()) } else { None };
        prop_assert_eq!(page.read_page(&damaged).ok(), expected);
        let forged = Object { checksum: checksum(&damaged), ..page };
        let _ = forged.read_page(&damaged);

        let old = vec![entries[0].name, entries[1].name];
        let mut log = log_with(&entries, 30);
        for (index, change) in (40..).zip([
            Change::Uploaded(object(20, 30)),
            Change::Replaced { old: old.clone(), new: vec![object(0, 20)] },
            Change::Paged { old: old.clone(), new: vec![page] },
            Change::Orphaned(old),
            Change::Forgotten { below: 1 },
        ]) {
            let control = entry(0, change);
            prop_assert_eq!(Control::decode(&control.encode()), Ok(control.clone()));
            let damaged = damage(&control.encode(), &flips);
            if Control::decode(&damaged).is_ok() {
                log.entry(index, 1, &damaged);
                log.committed(index);
            }
            // Whatever was applied can be read back.
            let snapshot = log.snapshot(index);
            let installed = Log::installed(&snapshot).unwrap();
            prop_assert_eq!(installed.manifest(), log.manifest());
            let _ = Log::installed(&damage(&snapshot, &flips));
        }
    }
}

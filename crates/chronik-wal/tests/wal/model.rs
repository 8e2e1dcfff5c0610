//! Tests random histories against a model that fits on a screen: whatever happens to the log's files, the log must
//! agree with the model.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use chronik_wal::{From, Kind, Options, Record, ReplaceError, Rewritten, Trim};
use proptest::prelude::*;
use tempfile::TempDir;

use crate::support::{Log, create, entry, tiny_options, trim, trim_of};

/// One step of a history; numbers are taken modulo what is possible.
#[derive(Debug, Clone)]
enum Step {
    Create,
    Append {
        group: usize,
        entries: usize,
        bytes: usize,
    },
    /// Overwrites entries from an earlier index on, in a higher term.
    Supersede {
        group: usize,
        back: u64,
        entries: usize,
    },
    Trim {
        group: usize,
        share: u8,
    },
    Install {
        group: usize,
        distance: u64,
    },
    Destroy {
        group: usize,
    },
    Vote {
        group: usize,
    },
    Checkpoint {
        with_states: bool,
    },
    /// Commits a share of the entries. A move is either awaited, or overlaps the next steps.
    Commit {
        group: usize,
        share: u8,
        awaits_move: Option<bool>,
    },
    /// Erases every `nth` entry in a share of the cold files' entries, and shortens the one before it.
    Compact {
        group: usize,
        share: u8,
        nth: u64,
    },
    WaitForSeals,
    Reopen,
    /// Continues with a copy of the files, as a killed process would leave them.
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let group = 0..8_usize;
    let step = prop_oneof![
        2 => Just(Step::Create),
        12 => (group.clone(), 1..6_usize, 0..9000_usize)
            .prop_map(|(group, entries, bytes)| Step::Append { group, entries, bytes }),
        3 => (group.clone(), 0..12_u64, 1..4_usize)
            .prop_map(|(group, back, entries)| Step::Supersede { group, back, entries }),
        4 => (group.clone(), any::<u8>()).prop_map(|(group, share)| Step::Trim { group, share }),
        1 => (group.clone(), 0..20_u64).prop_map(|(group, distance)| Step::Install { group, distance }),
        1 => group.clone().prop_map(|group| Step::Destroy { group }),
        6 => (group.clone(), any::<(u8, Option<bool>)>())
            .prop_map(|(group, (share, awaits_move))| Step::Commit { group, share, awaits_move }),
        3 => (group.clone(), any::<u8>(), 1..5_u64).prop_map(|(group, share, nth)| Step::Compact { group, share, nth }),
        2 => group.prop_map(|group| Step::Vote { group }),
        3 => any::<bool>().prop_map(|with_states| Step::Checkpoint { with_states }),
        2 => Just(Step::WaitForSeals),
        2 => Just(Step::Reopen),
        2 => Just(Step::Crash),
    ];
    proptest::collection::vec(step, 1..90)
}

#[derive(Debug, Clone, Default, PartialEq)]
struct ModelGroup {
    trim: Trim,
    /// Term and body of the entries after the trim point; each spans one offset. Erased ones have no body.
    entries: Vec<(u64, Bytes)>,
    vote: Option<Bytes>,
    snapshot: Option<Bytes>,
    state: Option<Bytes>,
    term: u64,
    committed: u64,
    clean_offset: u64,
}

impl ModelGroup {
    fn next_index(&self) -> u64 {
        self.trim.index + self.entries.len() as u64 + 1
    }

    /// In the model every entry spans one offset, so offsets follow indexes.
    fn offset_of(&self, index: u64) -> u64 {
        self.trim.offset + (index - self.trim.index - 1)
    }
}

struct Harness {
    dir: TempDir,
    options: Options,
    /// `None` only while the log is being reopened.
    log: Option<Log>,
    groups: BTreeMap<u64, ModelGroup>,
    written: u64,
}

impl Harness {
    fn new(dir: TempDir) -> Self {
        let options = Options {
            keep_bytes: 192 << 10,
            ..tiny_options(dir.path())
        };
        let log = Some(Log::open(&options).expect("an empty directory"));

        Self {
            dir,
            options,
            log,
            groups: BTreeMap::new(),
            written: 0,
        }
    }

    fn pick(&self, group: usize) -> Option<u64> {
        self.groups
            .keys()
            .nth(group % self.groups.len().max(1))
            .copied()
    }

    fn play(mut self, steps: &[Step]) {
        for step in steps {
            self.step(step);
        }
        self.compare();
        self.reopen();
        self.close();
    }

    fn log(&mut self) -> &mut Log {
        self.log.as_mut().expect("it is open")
    }

    fn close(&mut self) {
        self.log.take().expect("it is open").close();
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Create => {
                let uid = (1..)
                    .find(|uid| !self.groups.contains_key(uid))
                    .expect("one is free");
                self.groups.insert(uid, ModelGroup::default());
                self.log().append(vec![create(uid)]);
            }
            Step::Append {
                group,
                entries,
                bytes,
            } => {
                self.write_entries(group, 0, entries, bytes);
            }
            Step::Supersede {
                group,
                back,
                entries,
            } => self.write_entries(group, back, entries, 50),
            Step::Trim { group, share } => self.trim(group, share),
            Step::Install { group, distance } => self.install(group, distance),
            Step::Destroy { group } => {
                let Some(uid) = self.pick(group) else { return };
                self.groups.remove(&uid);
                self.log()
                    .append(vec![Record::new(Kind::GroupDestroy, uid, Bytes::new())]);
            }
            Step::Vote { group } => {
                let Some(uid) = self.pick(group) else { return };
                self.written += 1;
                let vote = Bytes::from(format!("vote {}", self.written));
                self.log()
                    .append(vec![Record::new(Kind::HardState, uid, vote.clone())]);
                self.groups.get_mut(&uid).expect("picked").vote = Some(vote);
            }
            Step::Checkpoint { with_states } => self.checkpoint(with_states),
            Step::Commit {
                group,
                share,
                awaits_move,
            } => self.commit(group, share, awaits_move),
            Step::Compact { group, share, nth } => self.compact(group, share, nth),
            Step::WaitForSeals => self
                .log()
                .wait(|log| log.writer.stats().segments_unsealed <= 1),
            Step::Crash => self.crash(),
            Step::Reopen => {
                self.compare();
                self.reopen();
            }
        }
    }

    fn commit(&mut self, group: usize, share: u8, awaits_move: Option<bool>) {
        let Some(uid) = self.pick(group) else { return };
        let model = self.groups.get_mut(&uid).expect("picked");
        let index =
            model.trim.index + (model.entries.len() as u64 * u64::from(share)).div_ceil(255);
        model.committed = model.committed.max(index);

        let index = model.committed;
        let log = self.log();
        log.takes_due_checkpoints = true;
        log.commit(uid, index);
        log.policies
            .get_mut(&uid)
            .expect("it was just set")
            .file_bytes = Some(0);

        match awaits_move {
            Some(true) => log.move_to_cold(uid, index),
            Some(false) => log
                .writer
                .move_to_cold(vec![(uid, index)])
                .expect("the queue is not full"),
            None => {}
        }
    }

    fn compact(&mut self, group: usize, share: u8, nth: u64) {
        let Some(uid) = self.pick(group) else { return };
        let log = self.log.as_mut().expect("it is open");
        let mut replacement = match log.writer.cold_store().replace(uid, 0..=u64::MAX) {
            Err(ReplaceError::Gone) => return,
            begun => begun.expect("no other is running"),
        };
        let model = self.groups.get_mut(&uid).expect("picked");
        let first = replacement.next_index();
        assert_eq!(first, model.trim.index + 1);

        let last = first + (replacement.last_index() - first) * u64::from(share) / 255;
        let copied = replacement.copy_through(last, &mut |row, stored| {
            let body = &mut model.entries[usize::try_from(row.index - first).expect("small")].1;
            assert_eq!(stored, body);
            match row.index % nth {
                0 => {
                    body.clear();
                    Rewritten::Erased
                }
                1 => {
                    body.truncate(body.len().div_ceil(2));
                    Rewritten::Replaced {
                        bytes: body.clone(),
                        max_ts: 0,
                    }
                }
                _ => Rewritten::Unchanged,
            }
        });
        copied.expect("nothing is damaged");
        model.clean_offset = model.offset_of(last + 1);
        replacement
            .commit(Some(model.clean_offset))
            .expect("the group is unchanged");

        let before = log.replaced;
        log.wait(|log| log.replaced > before);
        self.compare();
    }

    /// The maintenance thread and the mover may be busy with anything but a roll or a checkpoint while the files are copied.
    fn crash(&mut self) {
        self.log().append(vec![]);
        self.log().wait(|log| !log.has_running_checkpoint());
        let copy = tempfile::tempdir().expect("a temporary directory");
        copy_files(&self.options.dir, copy.path());
        self.close();
        self.options.dir = copy.path().to_owned();
        self.dir = copy;

        let log = Log::open(&self.options).expect("a crash damages nothing");
        self.log = Some(log);
        self.compare_recovered();
        self.compare();
    }

    /// The old log must be closed before its files are read again.
    fn reopen(&mut self) {
        let options = self.options.clone();
        self.close();
        self.log = Some(Log::open(&options).expect("nothing is damaged"));
        self.compare_recovered();
        self.compare();
    }

    fn write_entries(&mut self, group: usize, back: u64, entries: usize, bytes: usize) {
        let Some(uid) = self.pick(group) else { return };
        let model = self.groups.get_mut(&uid).expect("picked");
        let first = model
            .next_index()
            .saturating_sub(back)
            .max(model.trim.index.max(model.committed) + 1);
        model.term += u64::from(back > 0);
        model
            .entries
            .truncate(usize::try_from(first - model.trim.index - 1).expect("small"));

        let mut records = Vec::new();
        for index in first..first + entries as u64 {
            self.written += 1;
            let mut body = format!("{uid}/{index} in write {}", self.written).into_bytes();
            body.resize(body.len().max(bytes), b'.');
            let body = Bytes::from(body);
            records.push(entry(
                uid,
                index,
                model.term,
                model.offset_of(index),
                body.clone(),
            ));
            model.entries.push((model.term, body));
        }

        self.log().append(records);
    }

    fn trim(&mut self, group: usize, share: u8) {
        let Some(uid) = self.pick(group) else { return };
        let model = self.groups.get_mut(&uid).expect("picked");
        let gone = model.entries.len() * usize::from(share) / 255;
        if gone == 0 {
            return;
        }

        let index = model.trim.index + gone as u64;
        let point = Trim {
            index,
            term: model.entries[gone - 1].0,
            offset: model.offset_of(index) + 1,
        };
        model.entries.drain(..gone);
        model.trim = point;
        self.log().append(vec![trim(uid, point)]);
    }

    fn install(&mut self, group: usize, distance: u64) {
        let Some(uid) = self.pick(group) else { return };
        self.written += 1;
        let body = Bytes::from(format!("snapshot {}", self.written));
        let model = self.groups.get_mut(&uid).expect("picked");
        let index = model.trim.index + distance;
        let record = Record {
            index,
            term: model.term + 1,
            base_offset: model.offset_of(index + 1),
            ..Record::new(Kind::SnapshotInstall, uid, body.clone())
        };

        *model = ModelGroup {
            trim: trim_of(&record),
            snapshot: Some(body),
            vote: model.vote.take(),
            state: model.state.take(),
            term: model.term + 1,
            ..ModelGroup::default()
        };
        self.log().append(vec![record]);
    }

    fn checkpoint(&mut self, with_states: bool) {
        let mut states = Vec::new();
        if with_states {
            for (uid, model) in &mut self.groups {
                self.written += 1;
                let state = Bytes::from(format!("state {}", self.written));
                model.state = Some(state.clone());
                model.snapshot = None;
                states.push((*uid, state));
            }
        }

        self.log().checkpoint(states);
    }

    fn compare(&self) {
        let log = self.log.as_ref().expect("it is open");
        assert_eq!(log.failed, None);
        for (uid, model) in &self.groups {
            let entries = log.read_all(*uid);
            assert_eq!(entries.len(), model.entries.len(), "entries of group {uid}");
            for ((nth, (term, body)), stored) in model.entries.iter().enumerate().zip(&entries) {
                let index = model.trim.index + 1 + nth as u64;
                let row = stored.row;
                assert_eq!((row.index, row.term), (index, *term));
                assert!(body.is_empty() || row.base_offset == model.offset_of(index));
                assert_eq!(stored.bytes, body);
                // A read from any offset finds the next remaining entry, however small its limit.
                let found = log.read(*uid, From::Offset(model.offset_of(index)), 1);
                let next = entries[nth..].iter().find(|entry| !entry.bytes.is_empty());
                assert_eq!(
                    found.first().map(|entry| entry.row),
                    next.map(|entry| entry.row)
                );
            }

            assert!(log.index.cold_index(*uid) <= model.committed.max(model.trim.index));
            // It may be forgotten with the files that it is about.
            assert!(
                model.clean_offset <= model.trim.offset
                    || log.index.clean_offset(*uid) == model.clean_offset
            );

            let extent = log.index.extent(*uid).expect("a known group");
            assert_eq!(
                (extent.first_index, extent.last_index),
                (model.trim.index + 1, model.next_index() - 1)
            );
            assert_eq!(
                (extent.first_offset, extent.next_offset),
                (model.trim.offset, model.offset_of(model.next_index()))
            );
        }
    }

    /// Compares the recovered groups with the model; valid only right after an open.
    fn compare_recovered(&self) {
        let log = self.log.as_ref().expect("it is open");
        let uids: Vec<_> = log.groups.keys().collect();
        assert_eq!(uids, self.groups.keys().collect::<Vec<_>>());
        for (uid, model) in &self.groups {
            let group = &log.groups[uid];
            assert_eq!(
                (group.trim, group.last_index),
                (model.trim, model.next_index() - 1)
            );
            assert_eq!(
                (&group.hard_state, &group.state),
                (&model.vote, &model.state)
            );
            assert_eq!(group.snapshot, model.snapshot);
        }
    }
}

fn copy_files(source: &Path, target: &Path) {
    fs::create_dir_all(target).expect("the target can be created");
    // An empty directory of cold files may be gone by now.
    let entries = fs::read_dir(source).into_iter().flatten();
    let mut paths: Vec<_> = entries
        .map(|entry| entry.expect("it can be read").path())
        .collect();
    paths.sort();

    for path in paths {
        let copy = target.join(path.file_name().expect("entries have names"));
        if path.is_dir() {
            copy_files(&path, &copy);
        } else if let Err(error) = fs::copy(&path, &copy) {
            // A file that was deleted meanwhile was no longer needed.
            assert_eq!(error.kind(), ErrorKind::NotFound, "{}", path.display());
        }
    }
}

fn play(steps: &[Step]) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    Harness::new(dir).play(steps);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, max_shrink_iters: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_log_matches_the_model(steps in steps()) {
        play(&steps);
    }
}

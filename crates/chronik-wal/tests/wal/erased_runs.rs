//! A run of erased entries takes one record, and reads like single entries wherever it is cut and wherever it is stored.

use bytes::Bytes;
use chronik_wal::{From, Record, Trim};
use proptest::prelude::*;

use crate::support::{Log, create, entry, tiny_options, trim};

const GROUP: u64 = 1;
/// Its rows follow the runs in each index file.
const NEIGHBOUR: u64 = 2;

#[derive(Default)]
struct Model {
    /// Every entry from index 1 on.
    entries: Vec<Record>,
    trimmed: usize,
    committed: usize,
    term: u64,
    neighbour_entries: u64,
}

impl Model {
    /// Appends erased entries and then one with a record, in a new term.
    fn append(&mut self, log: &mut Log, erased: usize) {
        self.term += 1;
        let offset = self.entries.last().map_or(0, next_offset);
        let mut records: Vec<Record> = Vec::new();
        for number in 0..=erased {
            let index = self.entries.len() as u64 + 1;
            let mut record = entry(GROUP, index, self.term, offset, index.to_string());
            if number < erased {
                record.body = Bytes::new();
                record.record_count = 0;
            }

            self.entries.push(record.clone());
            if !records
                .last_mut()
                .is_some_and(|last| last.join_empty_entry(&record))
            {
                records.push(record);
            }
        }
        assert!(records.len() <= 2);

        records.push(entry(
            NEIGHBOUR,
            self.neighbour_entries + 1,
            1,
            self.neighbour_entries,
            vec![7; 9000],
        ));
        self.neighbour_entries += 1;
        log.append(records);
    }

    fn check(&self, log: &Log, skipped: usize) {
        let live = &self.entries[self.trimmed..];
        let wanted = &live[skipped % live.len()..];
        let read = log.read(GROUP, From::Index(wanted[0].index), usize::MAX);
        assert_eq!(read.len(), wanted.len());
        for (read, wanted) in read.iter().zip(wanted) {
            assert_eq!(read.row.index, wanted.index);
            assert_eq!(read.row.term, wanted.term);
            assert_eq!(read.bytes, wanted.body);
        }

        let read = log.read(GROUP, From::Offset(wanted[0].base_offset), usize::MAX);
        let bodies = read
            .iter()
            .map(|read| &read.bytes)
            .filter(|body| !body.is_empty());
        let wanted_bodies = wanted
            .iter()
            .map(|wanted| &wanted.body)
            .filter(|body| !body.is_empty());
        assert!(bodies.eq(wanted_bodies));
        assert_eq!(log.read_all(NEIGHBOUR).len() as u64, self.neighbour_entries);
    }
}

fn next_offset(record: &Record) -> u64 {
    record.base_offset + u64::from(record.record_count)
}

fn run_steps(steps: Vec<(u8, usize)>) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("it opens");
    log.append(vec![create(GROUP), create(NEIGHBOUR)]);
    let mut model = Model::default();
    model.append(&mut log, 10);

    for (kind, number) in steps {
        match kind {
            0 | 1 => {
                let kept = model.entries.len().saturating_sub(number);
                model.entries.truncate(kept.max(model.committed));
                model.append(&mut log, number % 5);
            }
            2 if model.trimmed + number < model.entries.len() => {
                model.trimmed += number;
                model.committed = model.committed.max(model.trimmed);
                let last = &model.entries[model.trimmed - 1];
                let point = Trim {
                    index: last.index,
                    term: last.term,
                    offset: next_offset(last),
                };
                log.append(vec![trim(GROUP, point)]);
            }
            3 if model.committed + number < model.entries.len() => {
                model.committed += number;
                log.takes_due_checkpoints = true;
                log.commit(GROUP, model.committed as u64);
                log.checkpoint(vec![]);
                log.move_to_cold(GROUP, model.committed as u64);
            }
            4 => log.checkpoint(vec![]),
            5 => {
                log.close();
                log = Log::open(&options).expect("it opens again");
            }
            _ => model.append(&mut log, number),
        }

        log.expect_alive();
        model.check(&log, 0);
        model.check(&log, number * 7);
    }
    log.close();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]

    #[test]
    fn runs_are_replaced_trimmed_sealed_moved_and_replayed(steps in prop::collection::vec((0..12_u8, 1..3000_usize), 30)) {
        run_steps(steps);
    }
}

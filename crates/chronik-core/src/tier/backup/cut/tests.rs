//! Frozen logs, the outcomes of their open transactions, and whole cuts under any order of events.

use proptest::prelude::*;

use super::*;
use crate::partition::manifest::ObjectName;
use crate::partition::test_leader::Leader;
use crate::partition::{Control, RestoredRecords, TransactionScan};
use crate::tier::backup::{decode_value, encode_value};
use crate::transaction::Outcome;

/// The coordinator that [`Leader`] plays.
const COORDINATOR: u32 = 3;
const PRODUCERS: usize = 3;

fn freeze(leader: &Leader) -> FrozenLog {
    FrozenLog::new(TopicId([7; 16]), 0, leader.replica.group(), leader.log())
}

fn commit(producer_id: i64, serial: i64) -> Commit {
    Commit {
        producer_id,
        serial: Serial(serial),
    }
}

/// Adds an object with the entries of the tail up to `last_index`.
fn upload(frozen: &mut FrozenLog, last_index: u64, next_offset: i64) {
    let tail = frozen.tail().unwrap();
    let last_term = frozen.term();
    frozen.add_object(Object {
        name: ObjectName {
            first_offset: tail.first_offset,
            ..ObjectName::default()
        },
        first_index: tail.first_index,
        last_index,
        last_term,
        next_offset,
        ..Object::default()
    });
}

fn finish(mut frozen: FrozenLog, commits: &Commits) -> PartitionBackup {
    if let Some(tail) = frozen.tail() {
        let end_offset = frozen.high_watermark();
        upload(&mut frozen, tail.last_index, end_offset);
    }

    let mut partition = frozen.describe().unwrap();
    commits.end_transactions(&mut partition).unwrap();
    assert!(partition.is_valid(), "{partition:?}");
    partition
}

#[test]
fn an_open_transaction_is_committed_only_if_its_own_serial_is_listed() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    let frozen = freeze(&leader);

    let unknown = Err(UnknownOutcome(COORDINATOR));
    for (listed, unread_coordinator, expected) in [
        (vec![commit(1, 10)], 0, Ok(1)),
        (vec![commit(1, 10), commit(1, 9)], 0, Ok(1)),
        (vec![commit(1, 10)], COORDINATOR, Ok(1)),
        (vec![commit(1, 9)], 0, Ok(0)),
        (vec![commit(1, 11)], 0, Ok(0)),
        (vec![commit(2, 10)], 0, Ok(0)),
        (vec![commit(1, 9)], COORDINATOR, unknown),
    ] {
        let mut commits = Commits::default();
        commits.add(&listed);
        commits.add_unread_coordinator(unread_coordinator);

        let committed = commits.find_committed(frozen.transactions());
        assert_eq!(committed.map(|ids| ids.len()), expected, "{commits:?}");
    }
}

#[test]
fn a_transaction_that_a_recovery_has_abandoned_is_never_committed() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.force_leadership();

    let mut commits = Commits::default();
    commits.add(&[commit(1, 10)]);
    let committed = commits.find_committed(leader.log().transactions());
    assert_eq!(committed, Ok(BTreeSet::new()));
}

#[test]
fn a_recovery_from_the_bucket_does_not_abort_what_a_restore_has_committed_without_a_marker() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.begin(2, 0, 0, 11);
    let mut commits = Commits::default();
    commits.add(&[commit(1, 10)]);
    let backup = finish(freeze(&leader), &commits);

    let mut scan = TransactionScan::new(&Log::default());
    for entry in &leader.entries {
        scan.entry(entry.index, &entry.data);
    }
    let end = backup.end;
    let records = RestoredRecords::new(backup.objects, end, backup.epochs, backup.transactions);
    let restored = Control::Restored(Box::new(records.unwrap()));
    scan.entry(end.index + 1, &restored.encode());

    let recovered = scan.finish(0, end.offset);
    assert!(recovered.open_of(1).is_none());
    assert!(recovered.open_of(2).is_some());
}

#[test]
fn the_tail_reaches_past_an_open_transaction_and_ends_before_an_uncommitted_marker() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    let first_object_end = leader.replica.group().last_index();
    leader.send_plain();
    leader.is_stalled = true;
    leader.end(1, 0, 10, Outcome::Commit);

    let mut frozen = freeze(&leader);
    upload(&mut frozen, first_object_end, 1);
    assert_eq!(frozen.describe(), None);

    let partition = finish(frozen, &Commits::default());
    assert_eq!(partition.end.offset, 2);
    assert_eq!(partition.objects.len(), 2);
    assert!(partition.transactions.has_open());
    assert_eq!(partition.transactions.committable().count(), 0);
}

/// A transaction with one record in each of two partitions, which two nodes lead.
#[derive(Clone, Debug)]
struct Transfer {
    commit: Commit,
    /// The offset of its record in each partition so far.
    offsets: Vec<i64>,
    /// Set by the decision: the serials of the transactions whose output it may have read.
    inputs: Option<BTreeSet<Serial>>,
    is_marked: [bool; 2],
}

/// The steps of a backup, in their order.
#[derive(Clone, Copy, Debug)]
enum CutStep {
    Join(usize),
    ReadCoordinator,
    Take,
    Collect(usize),
}

const CUT_STEPS: [CutStep; 6] = [
    CutStep::Join(0),
    CutStep::Join(1),
    CutStep::ReadCoordinator,
    CutStep::Take,
    CutStep::Collect(1),
    CutStep::Collect(0),
];

struct World {
    leaders: [Leader; 2],
    has_joined: [bool; 2],
    frozen: [Option<FrozenLog>; 2],
    sequencer: Sequencer,
    decided: Vec<Commit>,
    commits: Commits,
    transfers: Vec<Transfer>,
    /// The transactions that were decided when the coordinator was read. The backup may have offsets that follow them.
    promised: BTreeSet<Serial>,
}

impl World {
    fn new() -> World {
        World {
            leaders: [Leader::new(), Leader::new()],
            has_joined: [false; 2],
            frozen: [None, None],
            sequencer: Sequencer::default(),
            decided: Vec::new(),
            commits: Commits::default(),
            transfers: Vec::new(),
            promised: BTreeSet::new(),
        }
    }

    fn list_serials(&self, is_wanted: impl Fn(&Transfer) -> bool) -> BTreeSet<Serial> {
        let wanted = self.transfers.iter().filter(|transfer| is_wanted(transfer));
        wanted.map(|transfer| transfer.commit.serial).collect()
    }

    /// Takes the next step of a producer's transaction. A marker goes to `node`, unless that has it.
    fn advance_producer(&mut self, producer_id: i64, node: usize) {
        let is_own = |transfer: &&Transfer| transfer.commit.producer_id == producer_id;
        let count = self.transfers.iter().filter(is_own).count();
        let unfinished = self.transfers.iter().position(|transfer| {
            transfer.commit.producer_id == producer_id && transfer.is_marked != [true; 2]
        });
        let Some(position) = unfinished else {
            let serial = self.transfers.len() as i64 + 1;
            self.transfers.push(Transfer {
                commit: commit(producer_id, serial),
                offsets: Vec::new(),
                inputs: None,
                is_marked: [false; 2],
            });
            return;
        };

        let mut transfer = self.transfers[position].clone();
        let serial = transfer.commit.serial.0;
        if let Some(leader) = self.leaders.get_mut(transfer.offsets.len()) {
            transfer.offsets.push(leader.log().end_offset());
            leader.begin(producer_id, 0, count as i32 - 1, serial);
        } else if transfer.inputs.is_none() {
            transfer.inputs = Some(self.list_serials(|other| other.is_marked.contains(&true)));
        } else if !transfer.is_marked[node] {
            if self.has_joined[node] && self.sequencer.place(&[transfer.commit]) == Side::After {
                self.freeze_once(node);
            }
            self.leaders[node].end(producer_id, 0, serial, Outcome::Commit);
            transfer.is_marked[node] = true;
        }
        self.transfers[position] = transfer;
    }

    fn advance_cut(&mut self, step: CutStep) {
        match step {
            CutStep::Join(node) => self.has_joined[node] = true,
            CutStep::ReadCoordinator => {
                self.promised = self.list_serials(|transfer| transfer.inputs.is_some());
                for transfer in &self.transfers {
                    if transfer.inputs.is_some() && transfer.is_marked != [true; 2] {
                        self.decided.push(transfer.commit);
                    }
                }
            }
            CutStep::Take => {
                self.commits = self.sequencer.take_cut();
                self.commits.add(&self.decided);
            }
            CutStep::Collect(node) => self.freeze_once(node),
        }
    }

    fn freeze_once(&mut self, node: usize) {
        if self.frozen[node].is_none() {
            self.frozen[node] = Some(freeze(&self.leaders[node]));
        }
    }

    /// The transactions whose record a consumer sees in a restored partition.
    fn list_restored(&self, node: usize) -> BTreeSet<Serial> {
        let partition = finish(self.frozen[node].clone().unwrap(), &self.commits);
        let aborted: BTreeSet<Serial> = partition
            .transactions
            .open()
            .map(|transaction| transaction.open.serial)
            .collect();

        self.list_serials(|transfer| {
            let offset = transfer.offsets.get(node);
            offset.is_some_and(|offset| *offset < partition.end.offset)
                && !aborted.contains(&transfer.commit.serial)
        })
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Some steps of the producers come before each step of the backup.
    #[test]
    fn a_cut_holds_whole_transactions_and_all_that_they_have_read(
        phases in prop::collection::vec(
            prop::collection::vec((0..PRODUCERS, 0..2usize), 0..24),
            CUT_STEPS.len(),
        ),
    ) {
        let mut world = World::new();
        for (steps, cut_step) in phases.into_iter().zip(CUT_STEPS) {
            for (producer, node) in steps {
                world.advance_producer(producer as i64 + 1, node);
            }
            world.advance_cut(cut_step);
        }

        let restored = world.list_restored(0);
        prop_assert_eq!(&restored, &world.list_restored(1));
        prop_assert!(world.promised.is_subset(&restored));
        for transfer in &world.transfers {
            if restored.contains(&transfer.commit.serial) {
                let inputs = transfer.inputs.as_ref();
                prop_assert!(inputs.is_some_and(|inputs| inputs.is_subset(&restored)));
            }
        }
    }

    #[test]
    fn damaged_commits_are_refused_or_survive_a_round_trip(position: usize, byte: u8) {
        let mut commits = Commits::default();
        commits.add(&[commit(1, 10), commit(700, 1 << 50)]);
        commits.add_unread_coordinator(COORDINATOR);
        let mut bytes = encode_value(&commits).to_vec();
        let position = position % bytes.len();
        bytes[position] = byte;

        if let Ok(decoded) = decode_value::<Commits>(&bytes) {
            let encoded = encode_value(&decoded);
            prop_assert_eq!(decode_value::<Commits>(&encoded), Ok(decoded));
        }
    }
}

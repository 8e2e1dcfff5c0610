//! What the history has shown so far about every partition and writer, and the findings that follow from it.

use super::Incomplete;
use crate::anomaly::group::ConsumerGroups;
use crate::anomaly::transaction::Transactions;
use crate::contract::Contract;
use crate::finding::Findings;
use crate::history::{Name, Value};
use crate::state::{NO_WRITER, Partition, Writer};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// The state that the rules for sends, polls and final reads share. They borrow its fields separately, because a rule
/// typically reads a partition, updates a writer and adds a finding.
#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) contract: Contract,
    /// In online mode, records behind the frontier are settled and only their digests are kept.
    pub(super) is_online: bool,
    pub(super) window_offsets: u64,
    /// Indexed by [`Ledger::partition_id`].
    pub(super) partitions: Vec<Partition>,
    /// Indexed by [`Ledger::writer_id`].
    pub(super) writers: Vec<Writer>,
    pub(super) groups: ConsumerGroups,
    pub(super) transactions: Transactions,
    pub(super) findings: Findings,
    pub(super) incomplete: BTreeSet<Incomplete>,
    partition_ids: FxHashMap<Name, u32>,
    /// By partition (if the writer is bound to one), producer and incarnation.
    writer_ids: FxHashMap<(Option<u32>, u32, u32), u32>,
}

impl Ledger {
    pub(super) fn new(contract: Contract, is_online: bool, window_offsets: u64) -> Ledger {
        debug_assert_eq!(NO_WRITER, 0);
        Ledger {
            contract,
            is_online,
            window_offsets,
            partitions: Vec::new(),
            writers: vec![Writer::default()],
            groups: ConsumerGroups::default(),
            transactions: Transactions::default(),
            findings: Findings::default(),
            incomplete: BTreeSet::new(),
            partition_ids: FxHashMap::default(),
            writer_ids: FxHashMap::default(),
        }
    }

    pub(super) fn partition_id(&mut self, name: &Name) -> u32 {
        if let Some(id) = self.partition_ids.get(name) {
            return *id;
        }
        let id = self.partitions.len() as u32;
        self.partitions.push(Partition::new(name.clone()));
        self.partition_ids.insert(name.clone(), id);
        id
    }

    pub(super) fn writer_id(
        &mut self,
        bound_partition: Option<u32>,
        producer: u32,
        incarnation: u32,
    ) -> u32 {
        let writers = &mut self.writers;
        *self
            .writer_ids
            .entry((bound_partition, producer, incarnation))
            .or_insert_with(|| {
                writers.push(Writer {
                    producer,
                    incarnation,
                    bound_partition,
                    ..Writer::default()
                });
                (writers.len() - 1) as u32
            })
    }

    /// Returns the writer of a value seen in a partition: one bound to that partition, or one that writes to any
    /// partition.
    pub(super) fn writer_seen(&mut self, partition: u32, value: Value) -> u32 {
        let bound_partition = (Some(partition), value.producer, value.incarnation);
        let everywhere = (None, value.producer, value.incarnation);
        let known = self
            .writer_ids
            .get(&bound_partition)
            .or_else(|| self.writer_ids.get(&everywhere));
        match known {
            Some(writer) => *writer,
            None => self.writer_id(Some(partition), value.producer, value.incarnation),
        }
    }
}

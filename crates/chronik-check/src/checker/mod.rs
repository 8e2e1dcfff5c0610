//! Pairs the invocation of each operation with its end, and feeds the events to the rules.

mod finals;
mod ledger;
mod polls;
mod sends;
mod settle;

use self::ledger::Ledger;
use self::polls::Consumers;
use self::sends::SendId;
use crate::anomaly::transform::{Step, Transforms};
use crate::anomaly::{invariant_log, replica_divergence, split_brain_ack, stale_tail, stuck_lso};
use crate::contract::Contract;
use crate::finding::{Anomaly, Finding};
use crate::history::{
    Action, Commit, CommitEnd, Event, FetchCommittedEnd, ListOffsetsEnd, LogDigest, Name, Outcome,
    Poll, RaftStatus, SendEnd, Value,
};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};

/// Number of offsets behind the read frontier that the online checker still tracks per record.
const WINDOW_OFFSETS: u64 = 16_384;

/// Consumes a history event by event and reports every violated guarantee.
#[derive(Debug)]
pub struct Checker {
    ledger: Ledger,
    consumers: Consumers,
    transforms: Transforms,
    leaders: split_brain_ack::Leaders,
    ops: FxHashMap<u64, OpenOp>,
    last_time_ns: u64,
    events: u64,
}

/// The checker's final result.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Findings with their evidence, at most a few hundred per class.
    pub findings: Vec<Finding>,
    /// How often each class was found.
    pub totals: BTreeMap<Anomaly, u64>,
    /// Counts of permitted anomalies, such as duplicates from a non-idempotent producer.
    pub counted: BTreeMap<Anomaly, u64>,
    /// Why a clean report may not be a proof.
    pub incomplete: BTreeSet<Incomplete>,
    pub events: u64,
}

/// A reason why the check is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Incomplete {
    #[error(
        "more sends of one writer or partition were undecided at once than the online checker keeps"
    )]
    TooManyUndecidedSends,
    #[error("more transactions were open at once than the checker keeps")]
    TooManyTransactions,
}

/// The history itself is wrong: a fault of the recording tool, not of the system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    #[error("line {line}: time runs backwards")]
    TimeBackwards { line: u64 },
    #[error("line {line}: operation {op} completes without a matching invocation")]
    UnknownOperation { line: u64, op: u64 },
    #[error("line {line}: operation {op} is invoked a second time")]
    OperationReused { line: u64, op: u64 },
    #[error("line {line}: the value {value} is sent a second time under a new operation")]
    ValueReused { line: u64, value: Value },
}

/// An operation that was invoked and has not ended yet.
#[derive(Clone, Debug)]
enum OpenOp {
    Send(SendId),
    Poll { line: u64 },
    ListOffsets { line: u64 },
    Commit,
    FetchCommitted,
    Transaction,
}

impl Checker {
    /// Keeps every record until the end: the most precise evidence, memory in proportion to the history.
    pub fn offline(contract: Contract) -> Checker {
        Checker::new(contract, false, u64::MAX)
    }

    /// Settles and forgets records that consumers have passed: memory is proportional to what is in flight.
    pub fn online(contract: Contract) -> Checker {
        Checker::online_with_window(contract, WINDOW_OFFSETS)
    }

    /// Like [`Checker::online`], with the given number of offsets per partition tracked per record behind the frontier.
    /// Acknowledgements and slow consumers that lag further are compared with digests only.
    pub fn online_with_window(contract: Contract, window_offsets: u64) -> Checker {
        Checker::new(contract, true, window_offsets)
    }

    fn new(contract: Contract, is_online: bool, window_offsets: u64) -> Checker {
        Checker {
            ledger: Ledger::new(contract, is_online, window_offsets),
            consumers: Consumers::default(),
            transforms: Transforms::default(),
            leaders: split_brain_ack::Leaders::default(),
            ops: FxHashMap::default(),
            last_time_ns: 0,
            events: 0,
        }
    }

    /// Takes the event at this line of the history. Events must come in the order of their times.
    pub fn feed(&mut self, line: u64, event: &Event) -> Result<(), HistoryError> {
        if event.time_ns < self.last_time_ns {
            return Err(HistoryError::TimeBackwards { line });
        }

        self.last_time_ns = event.time_ns;
        self.events += 1;
        let proc = event.proc;
        match &event.action {
            Action::SendInvoke(send) => {
                let send_id = sends::begin_send(&mut self.ledger, line, send)?;
                self.open(line, send.op, OpenOp::Send(send_id))?;
            }
            Action::SendEnd(end) => self.send_end(line, end)?,
            Action::PollInvoke { op } => self.open(line, *op, OpenOp::Poll { line })?,
            Action::Poll(poll) => self.poll_end(line, proc, poll),
            Action::PollFailed { op } => drop(self.ops.remove(op)),
            Action::Assign(positions) => {
                self.consumers
                    .assign(&mut self.ledger, line, proc, positions)
            }
            Action::Seek(positions) => self.consumers.seek(&mut self.ledger, line, proc, positions),
            Action::Assigned {
                group,
                generation,
                positions,
            } => {
                self.consumers
                    .assigned(&mut self.ledger, line, proc, group, *generation, positions)
            }
            Action::Revoked {
                group, partitions, ..
            } => self
                .consumers
                .revoked(&mut self.ledger, proc, group, partitions),
            Action::CommitInvoke(commit) => self.commit_invoke(line, commit)?,
            Action::CommitEnd(end) => self.commit_end(line, end)?,
            Action::FetchCommittedInvoke { op, group } => {
                self.fetch_committed_invoke(line, *op, group)?
            }
            Action::FetchCommittedEnd(end) => self.fetch_committed_end(line, proc, end)?,
            Action::ListOffsetsInvoke { op } => {
                self.open(line, *op, OpenOp::ListOffsets { line })?
            }
            Action::ListOffsetsEnd(end) => self.list_offsets_end(line, end)?,
            Action::TransactionInvoke(transaction) => {
                self.open(line, transaction.op, OpenOp::Transaction)?;
                self.ledger.transactions.end_invoke(line, transaction);
            }
            Action::TransactionEnd { op, outcome } => self.transaction_end(line, *op, *outcome)?,
            Action::Transform(transform) => {
                self.transforms.record(line, Step::Begin(transform.clone()))
            }
            Action::Fenced { transaction } => {
                self.transforms.record(line, Step::Fenced(*transaction))
            }
            Action::CompactedState(keys) => self.transforms.record(line, Step::State(keys.clone())),
            Action::LastStable {
                partition,
                offset,
                end,
            } => stuck_lso::check(&mut self.ledger.findings, partition, *offset, *end, line),
            Action::RaftStatus(status) => self.raft_status(line, status),
            Action::LogDigest(digest) => self.log_digest(line, digest),
            Action::Final(read) => finals::record_final_read(&mut self.ledger, line, read),
            Action::Invariant(invariant) => {
                invariant_log::check_report(&mut self.ledger.findings, line, invariant)
            }
            Action::ProcExit { node, expected } => {
                invariant_log::check_exit(&mut self.ledger.findings, line, *node, *expected);
                if node.is_none() {
                    self.consumers.forget_positions(proc);
                }
            }
            Action::Run(_) | Action::Note { .. } => {}
        }

        Ok(())
    }

    /// Returns the findings so far; the rest of the history may add findings but never removes any.
    pub fn findings(&self) -> &[Finding] {
        self.ledger.findings.list()
    }

    /// Returns whether a guarantee is already violated, which is the moment to freeze the cluster.
    pub fn has_error(&self) -> bool {
        self.ledger.findings.has_error()
    }

    /// Settles everything that is left and reports.
    pub fn finish(self) -> Report {
        let mut ledger = self.ledger;
        for partition in 0..ledger.partitions.len() as u32 {
            settle::settle(&mut ledger, partition, u64::MAX);
        }

        ledger
            .transactions
            .finish(&ledger.partitions, &ledger.writers, &mut ledger.findings);
        finals::check_final_reads(&mut ledger);
        self.transforms.check(&mut ledger.findings, |transaction| {
            ledger
                .transactions
                .took_effect(transaction, &ledger.partitions, &ledger.writers)
        });
        if ledger.transactions.overflowed() || self.transforms.is_full() {
            ledger.incomplete.insert(Incomplete::TooManyTransactions);
        }

        let (findings, totals, counted) = ledger.findings.into_parts();
        Report {
            findings,
            totals,
            counted,
            incomplete: ledger.incomplete,
            events: self.events,
        }
    }

    fn open(&mut self, line: u64, op: u64, open: OpenOp) -> Result<(), HistoryError> {
        match self.ops.insert(op, open) {
            None => Ok(()),
            Some(_) => Err(HistoryError::OperationReused { line, op }),
        }
    }

    fn send_end(&mut self, line: u64, end: &SendEnd) -> Result<(), HistoryError> {
        let Some(OpenOp::Send(send_id)) = self.ops.remove(&end.op) else {
            return Err(HistoryError::UnknownOperation { line, op: end.op });
        };
        sends::end_send(&mut self.ledger, line, send_id, end);
        Ok(())
    }

    fn poll_end(&mut self, line: u64, proc: u32, poll: &Poll) {
        // A client need not record the invocation of a poll. Without it, a high watermark cannot be shown to be stale.
        if let Some(OpenOp::Poll { line: began }) = self.ops.remove(&poll.op) {
            polls::check_high_watermarks(&mut self.ledger, began, line, poll);
        }
        self.consumers.poll(&mut self.ledger, line, proc, poll);
    }

    fn commit_invoke(&mut self, line: u64, commit: &Commit) -> Result<(), HistoryError> {
        self.open(line, commit.op, OpenOp::Commit)?;
        let offsets = commit
            .offsets
            .iter()
            .map(|(name, offset)| (self.ledger.partition_id(name), *offset));
        let offsets: Vec<(u32, u64)> = offsets.collect();
        self.ledger.groups.commit_invoke(line, commit, offsets);
        Ok(())
    }

    fn commit_end(&mut self, line: u64, end: &CommitEnd) -> Result<(), HistoryError> {
        let Some(OpenOp::Commit) = self.ops.remove(&end.op) else {
            return Err(HistoryError::UnknownOperation { line, op: end.op });
        };
        self.ledger
            .groups
            .commit_end(&mut self.ledger.findings, line, end);
        Ok(())
    }

    fn fetch_committed_invoke(
        &mut self,
        line: u64,
        op: u64,
        group: &Name,
    ) -> Result<(), HistoryError> {
        self.open(line, op, OpenOp::FetchCommitted)?;
        self.ledger.groups.fetch_invoke(line, op, group);
        Ok(())
    }

    fn fetch_committed_end(
        &mut self,
        line: u64,
        proc: u32,
        end: &FetchCommittedEnd,
    ) -> Result<(), HistoryError> {
        let Some(OpenOp::FetchCommitted) = self.ops.remove(&end.op) else {
            return Err(HistoryError::UnknownOperation { line, op: end.op });
        };

        for (name, offset) in &end.offsets {
            self.transforms
                .record(line, Step::Offset(name.clone(), *offset));
            let id = self.ledger.partition_id(name);
            let name = &self.ledger.partitions[id as usize].name;
            self.ledger.groups.fetched(
                &mut self.ledger.findings,
                name,
                id,
                proc,
                line,
                end.op,
                *offset,
            );
        }

        self.ledger.groups.fetch_end(end.op);
        Ok(())
    }

    fn list_offsets_end(&mut self, line: u64, end: &ListOffsetsEnd) -> Result<(), HistoryError> {
        let Some(OpenOp::ListOffsets { line: began }) = self.ops.remove(&end.op) else {
            return Err(HistoryError::UnknownOperation { line, op: end.op });
        };

        for (name, offset) in &end.latest {
            let id = self.ledger.partition_id(name);
            let partition = &mut self.ledger.partitions[id as usize];
            stale_tail::check_log_end(
                &mut self.ledger.findings,
                partition,
                self.ledger.contract,
                began,
                line,
                *offset,
            );
        }

        Ok(())
    }

    fn transaction_end(
        &mut self,
        line: u64,
        op: u64,
        outcome: Outcome,
    ) -> Result<(), HistoryError> {
        let Some(OpenOp::Transaction) = self.ops.remove(&op) else {
            return Err(HistoryError::UnknownOperation { line, op });
        };
        let Some(ended) = self.ledger.transactions.end(line, op, outcome) else {
            return Ok(());
        };

        sends::end_transactional_writes(&mut self.ledger, line, ended);
        if self.ledger.is_online {
            self.ledger.transactions.evict_ended(
                &self.ledger.partitions,
                &self.ledger.writers,
                &mut self.ledger.findings,
            );
        }
        Ok(())
    }

    fn raft_status(&mut self, line: u64, status: &RaftStatus) {
        for (group, view) in &status.groups {
            split_brain_ack::check_leader(
                &mut self.ledger.findings,
                &mut self.leaders,
                group,
                *view,
                line,
            );
        }
    }

    fn log_digest(&mut self, line: u64, digest: &LogDigest) {
        let id = self.ledger.partition_id(&digest.partition);
        let partition = &mut self.ledger.partitions[id as usize];
        replica_divergence::check(&mut self.ledger.findings, partition, digest, line);
    }
}

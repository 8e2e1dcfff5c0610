//! Writes a record to one partition with `acks=all`, and reads it back from the leader.

use chronik_client::{
    ClientError, EARLIEST, Sequence, encode_batch, first_entry, requests, visit_records,
};
use kafka_protocol::ResponseError;

use super::ledger::Ledger;
use super::link::{Link, ProbeError, check_code};
use super::metrics::{Labels, Operation};
use super::probe::{Attempt, Outcome, Probe, log};
use super::shared::Shared;
use crate::clock;

const FETCH_MAX_BYTES: i32 = 64 << 10;
const FETCH_MAX_WAIT_MS: i32 = 100;

pub(super) struct PartitionProbe<'a> {
    shared: &'a Shared,
    link: Link<'a>,
    index: i32,
    last_leader: Option<i32>,
    /// The topic to which the records of the ledger were sent.
    topic_id: Option<u128>,
    ledger: Ledger,
}

struct Leader {
    node: i32,
    address: String,
}

impl<'a> PartitionProbe<'a> {
    pub(super) fn new(shared: &'a Shared, index: i32) -> Self {
        Self {
            shared,
            link: Link::new(shared),
            index,
            last_leader: None,
            topic_id: None,
            ledger: Ledger::default(),
        }
    }

    fn find_leader(&mut self) -> Result<Leader, ProbeError> {
        let topology = self.shared.topology();
        let partition = topology
            .partitions()
            .get(&self.index)
            .ok_or(ProbeError::NoLeader)?;
        let node = partition.leader.ok_or(ProbeError::NoLeader)?;
        let address = topology.address(node).ok_or(ProbeError::NoLeader)?;
        self.last_leader = Some(node);
        Ok(Leader { node, address })
    }

    fn produce_record(&mut self, attempt: Attempt) -> Result<(), ProbeError> {
        let topic_id = self.shared.topology().topic_id();
        if topic_id != self.topic_id {
            self.topic_id = topic_id;
            self.ledger = Ledger::default();
        }

        let value = format!("chronik-canary {:016x}", fastrand::u64(..)).into_bytes();
        let timestamp_ms = (clock::unix_s(clock::wall_now()) * 1e3) as i64;
        let batch = encode_batch(std::slice::from_ref(&value), Sequence::NONE, timestamp_ms);
        let topic = &self.shared.settings().topic;
        let request = requests::produce(topic, [(self.index, batch.into())], attempt.remaining());

        let leader = self.find_leader()?;
        let response = self.link.call(&leader.address, &request, attempt)?;
        let partition = first_entry(first_entry(response.responses)?.partition_responses)?;
        check_code(partition.error_code)?;
        self.ledger
            .add_acknowledged(partition.base_offset, value, leader.node);
        Ok(())
    }

    fn read_back(&mut self, attempt: Attempt) -> Result<(), ProbeError> {
        let leader = self.find_leader()?;
        while let Some(offset) = self.ledger.first_unread() {
            self.fetch_records(&leader, offset, attempt)?;
            if self.ledger.first_unread() == Some(offset) {
                return Err(ProbeError::NotReadable);
            }
        }

        if self.ledger.has_missing() {
            self.report_loss(&leader, attempt)?;
        }
        Ok(())
    }

    fn fetch_records(
        &mut self,
        leader: &Leader,
        offset: i64,
        attempt: Attempt,
    ) -> Result<(), ProbeError> {
        let topic = &self.shared.settings().topic;
        let request = requests::fetch(topic, [(self.index, offset)], FETCH_MAX_BYTES)
            .with_min_bytes(1)
            .with_max_wait_ms(FETCH_MAX_WAIT_MS);
        let response = self.link.call(&leader.address, &request, attempt)?;
        check_code(response.error_code)?;
        let partition = first_entry(first_entry(response.responses)?.partitions)?;
        if partition.error_code == ResponseError::OffsetOutOfRange.code() {
            return self.forget_deleted_records(leader, attempt);
        }
        check_code(partition.error_code)?;

        let mut next = offset;
        visit_records(
            &partition.records.unwrap_or_default(),
            &mut next,
            |record| {
                self.ledger
                    .match_record(record.offset, record.fields.value.unwrap_or_default());
                true
            },
        )
        .map_err(ClientError::invalid_response)?;
        self.ledger.finish_fetch(offset..next);
        self.shared.topology().set_position(self.index, next);
        Ok(())
    }

    fn forget_deleted_records(
        &mut self,
        leader: &Leader,
        attempt: Attempt,
    ) -> Result<(), ProbeError> {
        let request = requests::list_offsets(&self.shared.settings().topic, [self.index], EARLIEST);
        let response = self.link.call(&leader.address, &request, attempt)?;
        let partition = first_entry(first_entry(response.topics)?.partitions)?;
        check_code(partition.error_code)?;
        self.ledger.forget_below(partition.offset);
        Ok(())
    }

    /// A topic that was deleted and created again looks like a truncated log, so the leader must confirm its id first.
    fn report_loss(&mut self, leader: &Leader, attempt: Attempt) -> Result<(), ProbeError> {
        let view = self.link.fetch_view(&leader.address, attempt)?;
        let missing = self.ledger.take_missing();
        if view.topic_id != self.topic_id {
            return Ok(());
        }

        for (node, count) in missing {
            self.shared.metrics().record_loss(node, count);
            log(&format!(
                "partition {} has lost {count} of the records that node {node} acknowledged; node {} leads it now",
                self.index, leader.node
            ));
        }
        Ok(())
    }
}

impl Probe for PartitionProbe<'_> {
    fn run_attempt(&mut self, attempt: Attempt) -> Vec<Outcome> {
        // The wait for a failover is charged to the leader that failed, and not to its successor.
        let first_leader = match self.find_leader() {
            Ok(leader) => Some(leader.node),
            Err(_) => self.last_leader,
        };
        let latency = attempt.retry(|| self.produce_record(attempt));
        let node = first_leader.or(self.last_leader);
        let produced = Outcome {
            labels: Labels::new(node, Operation::Produce),
            latency,
        };
        if produced.latency.is_err() {
            return vec![produced];
        }

        let read = Outcome {
            labels: Labels::new(node, Operation::EndToEnd),
            latency: attempt.retry(|| self.read_back(attempt)),
        };
        vec![produced, read]
    }
}

//! Lets a job ask the replicas of its partition, on this node or on others, what their disks hold. Every call blocks.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use chronik_core::partition::manifest::Object;
use chronik_core::plan::handover::{Handover, HandoverWait};
use chronik_core::repair::{Offer, OfferedEntry};
use chronik_core::tier::Holding;
use tokio::runtime::Handle;

use super::TierService;
use super::worker::JobError;
use crate::rpc::{Reply, Request};

pub(super) struct ReplicaLogs<'a> {
    service: &'a TierService,
    runtime: &'a Handle,
    group: GroupUid,
}

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl<'a> ReplicaLogs<'a> {
    pub(super) fn new(service: &'a TierService, runtime: &'a Handle, group: GroupUid) -> Self {
        ReplicaLogs {
            service,
            runtime,
            group,
        }
    }

    /// The nodes that have or should have a replica, this one first.
    pub(super) fn list_nodes(&self, topic: TopicId) -> Result<Vec<NodeId>, JobError> {
        let view = self.service.broker.view();
        let topic = view.catalog.topic_by_id(topic);
        let partitions = &topic.ok_or(JobError::TopicDeleted)?.partitions;
        let partition = partitions
            .iter()
            .find(|partition| partition.group == self.group)
            .ok_or(JobError::TopicDeleted)?;

        let mut nodes = partition.all_replicas();
        nodes.extend(&partition.observers);
        nodes.retain(|node| *node != self.own_node());
        nodes.insert(0, self.own_node());
        Ok(nodes)
    }

    /// Returns the first offset, from `start_offset` on, that any replica has on its disk.
    pub(super) fn find_oldest_local(
        &self,
        topic: TopicId,
        start_offset: i64,
    ) -> Result<i64, JobError> {
        let mut offsets = Vec::new();
        let mut silent = None;
        for node in self.list_nodes(topic)? {
            match self.ask_local_start(node) {
                Ok(Some(holding)) if holding.start.offset <= start_offset => {
                    return Ok(start_offset);
                }
                Ok(Some(holding)) => offsets.push(holding.start.offset),
                Ok(None) => {}
                Err(_) => silent = Some(node),
            }
        }

        if let Some(node) = silent {
            return Err(JobError::SwitchOffWaits(node));
        }
        offsets.into_iter().min().ok_or(JobError::NotLeader)
    }

    /// Returns why the leaving replica has to stay, if it does.
    pub(super) fn check_handover(&self, handover: &Handover) -> Option<HandoverWait> {
        let mut reports = BTreeMap::new();
        for &replica in handover.remaining.iter().chain([&handover.leaving]) {
            if let Ok(holding) = self.ask_local_start(ReplicaId(replica).node()) {
                reports.insert(replica, holding);
            }
        }
        handover.find_wait(&reports)
    }

    /// Returns `None` if the node has no log of the partition yet.
    pub(super) fn ask_local_start(&self, node: NodeId) -> Result<Option<Holding>, JobError> {
        let group = self.group;
        let reply = if node == self.own_node() {
            let source = self.service.broker.repair_source();
            Some(self.runtime.block_on(source.local_start(group)))
        } else {
            self.call(node, &Request::LocalStart { group })
        };

        match reply {
            Some(Reply::LocalStart(holding)) => Ok(holding),
            _ => Err(JobError::ReplicaLacks(node)),
        }
    }

    /// Returns the first entries of a range: at least one, and only if the replica knows the range to be committed.
    pub(super) fn read_entries(
        &self,
        node: NodeId,
        first_index: u64,
        last_index: u64,
    ) -> Result<Vec<OfferedEntry>, JobError> {
        let group = self.group;
        let reply = if node == self.own_node() {
            let source = self.service.broker.repair_source();
            let offer = source.offer(group, first_index, last_index);
            Some(self.runtime.block_on(offer))
        } else {
            let request = Request::Entries {
                group,
                first_index,
                last_index,
            };
            self.call(node, &request)
        };

        let Some(Reply::Offer(Offer::Entries { committed, entries })) = reply else {
            return Err(JobError::ReplicaLacks(node));
        };
        let requested = (first_index..=last_index).take(entries.len());
        let are_requested = entries.iter().map(|entry| entry.index).eq(requested);
        if entries.is_empty() || !are_requested || committed < last_index {
            return Err(JobError::ReplicaLacks(node));
        }
        Ok(entries)
    }

    /// If the report is lost, the next read of those objects repeats it.
    pub(super) fn report_damage(&self, leader: NodeId, objects: Vec<Object>) {
        let group = self.group;
        if leader != self.own_node() {
            self.call(leader, &Request::DamagedObjects { group, objects });
        }
    }

    pub(super) fn own_node(&self) -> NodeId {
        self.service.broker.settings().node
    }

    fn call(&self, node: NodeId, request: &Request) -> Option<Reply> {
        let reply = request.send(&self.service.peers, node, CALL_TIMEOUT);
        self.runtime.block_on(reply)
    }
}

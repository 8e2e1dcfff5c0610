//! Produce: a batch goes to its partition's Raft group, and the response comes back once it is durable.

use std::sync::Arc;

use bytes::BytesMut;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::ids::GroupUid;
use chronik_core::partition::{Acks, Admission};
use chronik_core::pool::Tenant;
use chronik_core::transaction::End;
use chronik_records::{BatchHeader, batch};
use tokio::sync::oneshot;

use super::{AppendError, Appended};
use crate::shard::request::{Append, FrameGuard, Payload};
use crate::telemetry::produce_times::ProduceTimes;
use crate::telemetry::traces::PhaseStart;

/// An in-flight append. Dropping it discards the result but does not cancel the append.
#[derive(Debug)]
pub struct PendingAppend {
    reply: oneshot::Receiver<Result<Appended, AppendError>>,
}

/// Batches of one request, collected before they are submitted in order.
#[derive(Debug, Default)]
pub struct Appends {
    batches: Vec<Append>,
    expected_epoch: Option<i32>,
    user: Option<Tenant>,
    frame: Option<FrameGuard>,
}

impl Appends {
    pub(crate) fn into_batches(self) -> Vec<Append> {
        self.batches
    }

    /// Has the shard note when it takes the batches pushed so far from its inbox, which it does in one step.
    pub fn note_dequeue(&mut self, start: PhaseStart) {
        if let Some(first) = self.batches.first_mut() {
            first.dequeued = start;
        }
    }

    /// Has the shard note the progress of the batches pushed so far, which are about to be submitted.
    pub(crate) fn start_timing(&mut self) -> Arc<ProduceTimes> {
        let times = Arc::new(ProduceTimes::submitted_now());
        if let Some(first) = self.batches.first_mut() {
            first.times = Some(times.clone());
        }
        times
    }

    /// Batches pushed from now on are rejected unless their partition has this leader epoch.
    pub fn expect_epoch(&mut self, epoch: i32) {
        self.expected_epoch = Some(epoch);
    }

    /// The new producers of the batches pushed from now on are charged to this user.
    pub fn charge_to(&mut self, user: Tenant) {
        self.user = Some(user);
    }

    /// The batches pushed from now on keep this memory until they are rejected or durable on this node.
    pub(crate) fn hold_frame(&mut self, frame: FrameGuard) {
        self.frame = Some(frame);
    }

    /// Adds a batch whose bytes were validated (`BatchHeader::check`). `acks` determines when it is acknowledged;
    /// `now_ms` is the wall time, for topics that use LogAppendTime.
    pub fn push(
        &mut self,
        group: GroupUid,
        config: &LogConfig,
        header: BatchHeader,
        bytes: BytesMut,
        acks: Acks,
        now_ms: i64,
    ) -> Result<PendingAppend, AppendError> {
        let payload = prepare_batch(config, (header, bytes), acks, now_ms, None)?;
        Ok(self.push_payload(group, payload))
    }

    /// The same for a transactional batch.
    pub fn push_transactional(
        &mut self,
        group: GroupUid,
        config: &LogConfig,
        batch: (BatchHeader, BytesMut),
        acks: Acks,
        now_ms: i64,
        admission: Admission,
    ) -> Result<PendingAppend, AppendError> {
        let payload = prepare_batch(config, batch, acks, now_ms, Some(Box::new(admission)))?;
        Ok(self.push_payload(group, payload))
    }

    /// Ends a transaction in a partition. The result has the marker's offset, or [`NO_MARKER`](super::NO_MARKER).
    pub fn push_marker(&mut self, group: GroupUid, end: End, now_ms: i64) -> PendingAppend {
        self.push_payload(group, Payload::Marker { end, now_ms })
    }

    fn push_payload(&mut self, group: GroupUid, payload: Payload) -> PendingAppend {
        let (sender, reply) = oneshot::channel();
        self.batches.push(Append {
            group,
            payload,
            expected_epoch: self.expected_epoch,
            user: self.user.clone(),
            dequeued: PhaseStart::default(),
            times: None,
            frame: self.frame.clone(),
            reply: sender,
        });
        PendingAppend { reply }
    }
}

fn prepare_batch(
    config: &LogConfig,
    (mut header, mut bytes): (BatchHeader, BytesMut),
    acks: Acks,
    now_ms: i64,
    admission: Option<Box<Admission>>,
) -> Result<Payload, AppendError> {
    check_batch_size(config, bytes.len())?;
    if config.log_append_time {
        batch::set_log_append_time(&mut bytes, now_ms);
        header.max_timestamp = now_ms;
    }

    Ok(Payload::Batch {
        header,
        bytes,
        acks,
        admission,
    })
}

impl PendingAppend {
    /// Waits for the result. If none arrives (the node is stopping), the outcome of the batch is unknown.
    pub async fn wait(self) -> Result<Appended, AppendError> {
        self.reply.await.unwrap_or(Err(AppendError::Unknown))
    }
}

/// Enforces the topic's `max.message.bytes`.
pub fn check_batch_size(config: &LogConfig, bytes: usize) -> Result<(), AppendError> {
    let most = config.max_message_bytes;
    if bytes <= most as usize {
        Ok(())
    } else {
        Err(AppendError::TooLarge {
            bytes,
            max_bytes: most,
        })
    }
}

//! Produce: a batch goes to its partition's Raft group, and the response comes back once it is durable.

use bytes::BytesMut;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::ids::GroupUid;
use chronik_core::partition::Acks;
use chronik_records::{BatchHeader, batch};
use tokio::sync::oneshot;

use super::{AppendError, Appended};
use crate::shard::event::Append;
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

    /// Batches pushed from now on are rejected unless their partition has this leader epoch.
    pub fn expect_epoch(&mut self, epoch: i32) {
        self.expected_epoch = Some(epoch);
    }

    /// Adds a batch whose bytes were validated (`BatchHeader::check`). `acks` determines when it is acknowledged;
    /// `now_ms` is the wall time, for topics that use LogAppendTime.
    pub fn push(
        &mut self,
        group: GroupUid,
        config: &LogConfig,
        mut header: BatchHeader,
        mut bytes: BytesMut,
        acks: Acks,
        now_ms: i64,
    ) -> Result<PendingAppend, AppendError> {
        check_batch_size(config, bytes.len())?;
        if config.log_append_time {
            batch::set_log_append_time(&mut bytes, now_ms);
            header.max_timestamp = now_ms;
        }
        let (sender, reply) = oneshot::channel();
        self.batches.push(Append {
            group,
            header,
            batch: bytes,
            acks,
            expected_epoch: self.expected_epoch,
            dequeued: PhaseStart::default(),
            reply: sender,
        });
        Ok(PendingAppend { reply })
    }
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
    match bytes <= most as usize {
        true => Ok(()),
        false => Err(AppendError::TooLarge {
            bytes,
            max_bytes: most,
        }),
    }
}

/// The acknowledgement requirement for acks=all: the minimum ISR, capped at the number of replicas.
pub fn all_replicas(config: &LogConfig, replicas: usize) -> Acks {
    Acks::All {
        min_replicas: (config.min_insync_replicas as usize).min(replicas),
    }
}

//! Requests between transaction coordinators and the leaders of partitions, on whichever node those are.
//!
//! They are queued here, and `coordinator::transport` delivers them. None is retried, and each ends within seconds.

use std::sync::Arc;

use chronik_core::ids::GroupUid;
use chronik_core::transaction::{End, Enlist, EnlistError, Grant, Inquiry, Standing};
use tokio::sync::{mpsc, oneshot};

use crate::rpc::{TransactionReply, TransactionRequest};

/// Maximum number of queued groups of requests; further ones fail.
const QUEUED: usize = 16 * 1024;

/// A request and the channel for its reply. Dropping the channel fails the request.
pub(crate) type TransactionCall = (TransactionRequest, oneshot::Sender<TransactionReply>);
pub(crate) type TransactionQueue = mpsc::Receiver<Vec<TransactionCall>>;

#[derive(Clone)]
pub struct TransactionCalls {
    queue: mpsc::Sender<Vec<TransactionCall>>,
}

impl TransactionCalls {
    pub(super) fn new() -> (TransactionCalls, TransactionQueue) {
        let (queue, receiver) = mpsc::channel(QUEUED);
        (TransactionCalls { queue }, receiver)
    }

    /// Asks the producer's coordinator whether a partition may take records of its current transaction.
    pub async fn enlist(
        &self,
        enlist: Enlist,
        topic: Arc<str>,
        partition: i32,
    ) -> Result<Grant, EnlistError> {
        let request = TransactionRequest::Enlist {
            enlist,
            topic,
            partition,
        };
        match self.call(request).await {
            TransactionReply::Enlisted(answer) => answer,
            _ => Err(EnlistError::Unavailable),
        }
    }

    /// Asks a coordinator about a transaction that is open in a partition. With `aborts`, it aborts an undecided one.
    pub async fn inquire(&self, inquiry: Inquiry, aborts: bool) -> Standing {
        let request = TransactionRequest::Inquire { inquiry, aborts };
        match self.call(request).await {
            TransactionReply::Standing(standing) => standing,
            _ => Standing::Unknown,
        }
    }

    /// Writes a transaction's markers. Returns the partitions that have theirs committed, or are deleted.
    pub async fn mark(&self, groups: Vec<GroupUid>, end: End) -> Vec<GroupUid> {
        let call = |&group: &GroupUid| {
            let (reply, response) = oneshot::channel();
            ((TransactionRequest::End { group, end }, reply), response)
        };
        let (calls, responses): (Vec<_>, Vec<_>) = groups.iter().map(call).unzip();
        _ = self.queue.try_send(calls);

        let mut marked = Vec::with_capacity(groups.len());
        for (group, response) in groups.into_iter().zip(responses) {
            if let Ok(TransactionReply::Marked { .. }) = response.await {
                marked.push(group);
            }
        }
        marked
    }

    pub(crate) async fn call(&self, request: TransactionRequest) -> TransactionReply {
        let (reply, response) = oneshot::channel();
        _ = self.queue.try_send(vec![(request, reply)]);
        response.await.unwrap_or(TransactionReply::Failed)
    }
}

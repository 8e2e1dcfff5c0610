//! Takes the questions of this node's partitions to their coordinators, and acts on the answers.

use chronik_core::partition::Overdue;
use chronik_core::transaction::Standing;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tracing::warn;

use crate::broker::Broker;
use crate::rpc::{TransactionReply, TransactionRequest};
use crate::shard::ShardRouter;

use crate::shard::event::{Enlisted, Question, Questions};
use futures_util::FutureExt;

/// The questions in flight are bounded by the sender, which fails those that it has no room for.
pub(super) async fn ask_all(broker: &Broker, shard: &ShardRouter, mut questions: Questions) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            received = questions.recv() => match received {
                Some(questions) => in_flight.extend(questions.into_iter().map(|question| ask(broker, question))),
                None => return,
            },
            Some(first) = in_flight.next() => {
                let ready = std::iter::from_fn(|| in_flight.next().now_or_never().flatten());
                let answers: Vec<Enlisted> = std::iter::once(first).chain(ready).flatten().collect();
                shard.deliver_enlisted(answers).await;
            }
        }
    }
}

async fn ask(broker: &Broker, question: Question) -> Option<Enlisted> {
    let calls = broker.transactions();
    match question {
        Question::Enlist {
            replica,
            question,
            enlist,
            topic,
            partition,
        } => {
            let answer = calls.enlist(enlist, topic, partition).await;
            return Some(Enlisted {
                replica,
                question,
                answer,
            });
        }
        Question::Overdue {
            group,
            name,
            overdue,
        } => match overdue {
            Overdue::Abort(end) => _ = calls.mark(vec![group], end).await,
            Overdue::Ask(inquiry) => {
                let end = inquiry.abort();
                // Usually the coordinator's own marker has arrived meanwhile, and nothing is appended.
                if calls.inquire(inquiry, false).await == Standing::Finished
                    && calls.call(TransactionRequest::End { group, end }).await
                        == (TransactionReply::Marked { is_appended: true })
                {
                    warn!(partition = %name, producer_id = end.producer.id, "aborted an open transaction that its coordinator no longer knows");
                    broker.metrics().partition_transaction.hanging.increment();
                }
            }
        },
    }

    None
}

//! Carries requests between transaction coordinators and the leaders of partitions, in both directions.
//!
//! [`sender`] takes what [`Broker::transactions`](crate::broker::Broker::transactions) has queued to the node that
//! leads its destination, where [`receiver`] executes it. [`questions`] asks on behalf of this node's shard.

mod questions;
mod receiver;
mod sender;

pub(crate) use receiver::TransactionReceiver;

use crate::broker::{Broker, TransactionQueue};
use crate::peer::Peers;
use crate::shard::ShardRouter;
use crate::shard::event::Questions;

/// Runs for as long as the node: produce requests need it until the last connection has drained.
pub(crate) async fn run(
    (broker, queue): (Broker, TransactionQueue),
    (shard, questions): (ShardRouter, Questions),
    receiver: TransactionReceiver,
    peers: Peers,
) {
    let ask = questions::ask_all(&broker, &shard, questions);
    let send = sender::Sender::new(broker.clone(), receiver, peers).run(queue);
    tokio::join!(ask, send);
}

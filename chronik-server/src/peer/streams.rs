//! The streams that other nodes have opened to this one.

use std::sync::{Mutex, PoisonError};

use chronik_core::ids::{ClusterHistory, NodeId};
use tokio::sync::oneshot;

use super::frame::Hello;
use super::{LaneId, Member};

/// The streams that are being read. Each needs a connection, so the limit on connections bounds them.
#[derive(Default)]
pub(super) struct IncomingStreams {
    streams: Mutex<Vec<IncomingStream>>,
}

struct IncomingStream {
    hello: Hello,
    /// Dropping it ends the stream. It is closed once the stream has ended.
    superseded: oneshot::Sender<()>,
}

impl IncomingStreams {
    /// Registers a stream, which ends the previous one of the same peer and lane. The returned receiver is notified
    /// when another stream replaces this one.
    ///
    /// Neither a stranger nor a second process with an empty or outdated directory ends the member's streams.
    pub(super) fn begin(&self, hello: &Hello, is_member: bool) -> oneshot::Receiver<()> {
        let peer = &hello.identity;
        let is_superseded = |stream: &IncomingStream| {
            let earlier = &stream.hello.identity;
            let is_successor = is_member && peer.incarnation >= earlier.incarnation.max(1);
            earlier.node == peer.node
                && stream.hello.lane == hello.lane
                && (earlier.boot == peer.boot || is_successor)
        };

        let (superseded, receiver) = oneshot::channel();
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        streams.retain(|stream| !stream.superseded.is_closed() && !is_superseded(stream));
        streams.push(IncomingStream {
            hello: hello.clone(),
            superseded,
        });
        receiver
    }

    /// The nodes that have a control lane open to this one, each with the address that it advertises.
    pub(super) fn callers(&self) -> Vec<Member> {
        let streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        streams
            .iter()
            .filter(|stream| stream.hello.lane == LaneId::CONTROL && !stream.superseded.is_closed())
            .map(|stream| Member {
                node: stream.hello.identity.node,
                peer_address: stream.hello.peer_address.clone(),
            })
            .collect()
    }

    /// The senders of open streams whose hello named a cluster, each with that cluster.
    pub(super) fn calling_members(&self) -> Vec<(NodeId, ClusterHistory)> {
        let streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        streams
            .iter()
            .filter(|stream| stream.hello.lane == LaneId::CONTROL && !stream.superseded.is_closed())
            .map(|stream| &stream.hello.identity)
            .filter_map(|sender| Some((sender.node, sender.cluster.clone()?)))
            .collect()
    }
}

//! Accepts Kafka clients, and counts how their connections end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::DEFAULT_LISTENER;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::request_context::Client;
use super::{KafkaContext, connection, stopped};
use crate::accept::{Activity, Connections, WhenFull};
use crate::auth::Identity;
use crate::telemetry::metrics::{Closing, Listener};

/// Maximum time to wait for a client to notice that its connection was closed.
const LINGER: Duration = Duration::from_secs(1);
/// Buffer size for discarding requests that arrive after the close.
const DISCARDED_BYTES: usize = 4 << 10;

/// Accepts and serves connections until `stopping` turns true and the last connection has been drained.
pub async fn serve(
    listener: TcpListener,
    kafka: Arc<KafkaContext>,
    mut stopping: watch::Receiver<bool>,
) {
    let (cap, metrics) = (kafka.limits().connections, kafka.metrics().clone());
    let mut connections = Connections::new(Listener::Kafka, cap, WhenFull::EvictIdle, metrics);
    let for_connections = stopping.clone();
    let serve = |stream, peer, activity| {
        handle(
            kafka.clone(),
            stream,
            peer,
            activity,
            for_connections.clone(),
        )
    };
    tokio::select! {
        biased;
        () = stopped(&mut stopping) => {}
        () = connections.accept(listener, serve) => {}
    }
    connections.drain().await;
}

async fn handle(
    kafka: Arc<KafkaContext>,
    mut stream: TcpStream,
    peer: SocketAddr,
    activity: Activity,
    stopping: watch::Receiver<bool>,
) {
    let metrics = &kafka.metrics().kafka;
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%peer, %error, "cannot set TCP_NODELAY; closing the connection");
        return;
    }
    metrics.accepted.increment();
    let open = metrics.connections.raise();
    let client = Client {
        address: peer,
        identity: Identity::anonymous(DEFAULT_LISTENER.into(), peer.ip()),
        connected_at: Instant::now(),
    };
    let served = connection::serve(kafka.clone(), stream.split(), client, activity, stopping).await;
    drop(open);
    match served {
        Ok(ending) => {
            metrics.closed.at(ending).increment();
            if ending != Closing::Client {
                close_gracefully(stream).await;
            }
        }
        Err(reason) => {
            debug!(%peer, %reason, "connection closed");
            metrics.closed.at(reason.closing()).increment();
        }
    }
}

/// Closes a connection so that the client receives all its responses. Closing with unread requests sends a TCP reset,
/// which discards what the client has not read yet.
async fn close_gracefully(mut stream: TcpStream) {
    let mut unread = [0; DISCARDED_BYTES];
    let discard = async {
        if stream.shutdown().await.is_ok() {
            while matches!(stream.read(&mut unread).await, Ok(1..)) {}
        }
    };
    // A client that keeps sending after that gets a reset.
    _ = timeout(LINGER, discard).await;
}

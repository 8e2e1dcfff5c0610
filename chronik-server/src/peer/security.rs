//! The certificate that binds a connection to a node id, and the threads that copy and encrypt records.

use std::net::IpAddr;
use std::panic::resume_unwind;
use std::sync::Arc;

use chronik_core::ids::NodeId;
use chronik_security::tls::{AsyncStream, CertificateDer};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::tls::Port;

/// Lists an incoming plaintext stream for operators until the result is dropped.
type TrackPlaintext = Arc<dyn Fn(IpAddr) -> Box<dyn Send> + Send + Sync>;

/// The default has no TLS.
#[derive(Default)]
pub struct Security {
    pub port: Port,
    /// Where the bulk lanes run, so that records delay no heartbeat. None for the transport's own runtime.
    pub bulk_runtime: Option<Handle>,
    pub track_plaintext: Option<TrackPlaintext>,
}

/// What the other side of a connection presented.
pub(crate) struct Certificate {
    port: Port,
    /// None without TLS.
    chain: Option<Vec<CertificateDer<'static>>>,
}

impl Security {
    /// Runs the work of a bulk lane. Dropping the result cancels it.
    pub(super) async fn run_bulk(&self, work: impl Future<Output = ()> + Send + 'static) {
        let Some(runtime) = &self.bulk_runtime else {
            return work.await;
        };
        let mut task = JoinSet::new();
        task.spawn_on(work, runtime);
        if let Some(Err(error)) = task.join_next().await
            && let Ok(panic) = error.try_into_panic()
        {
            resume_unwind(panic);
        }
    }
}

impl Certificate {
    pub(super) fn of(stream: &AsyncStream, port: &Port) -> Certificate {
        Certificate {
            port: port.clone(),
            chain: if stream.is_tls() {
                Some(stream.peer_certificates().to_vec())
            } else {
                None
            },
        }
    }

    pub(super) fn is_missing(&self) -> bool {
        self.chain.is_none()
    }

    /// Checks that the other side may claim this id. Where the port allows plaintext, such a connection may claim any.
    pub(crate) fn check(&self, node: NodeId) -> Result<(), String> {
        match &self.chain {
            Some(chain) => self
                .port
                .verify_node(chain, Some(certified_id(node)?))
                .map(drop),
            None => Ok(()),
        }
    }
}

pub(super) fn certified_id(node: NodeId) -> Result<u32, String> {
    u32::try_from(node.0).map_err(|_| format!("{node} is not a valid node id"))
}

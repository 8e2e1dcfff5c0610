//! One member of a group: its protocols, its parked requests and its session deadline.

use bytes::Bytes;

use super::message::{JoinRequest, Protocol};
use super::records::MemberMetadata;
use crate::coordinator::Ticket;

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) instance_id: Option<String>,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) session_timeout_ms: u64,
    pub(super) rebalance_timeout_ms: u64,
    pub(super) protocols: Vec<Protocol>,
    pub(super) assignment: Bytes,
    pub(super) parked_join: Option<Ticket>,
    pub(super) parked_sync: Option<Ticket>,
    /// Whether it has sent SyncGroup in this generation.
    pub(super) has_synced: bool,
    /// Has not yet received a response to its first join: its client may have disappeared unnoticed.
    pub(super) is_new: bool,
    pub(super) session_ends_ms: u64,
}

impl Member {
    pub(super) fn from_join(request: &JoinRequest, session_ends_ms: u64) -> Member {
        let (session_timeout_ms, rebalance_timeout_ms) = timeouts_ms(request);
        Member {
            instance_id: request.instance_id.clone(),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
            session_timeout_ms,
            rebalance_timeout_ms,
            protocols: request.protocols.clone(),
            assignment: Bytes::new(),
            parked_join: None,
            parked_sync: None,
            has_synced: false,
            is_new: true,
            session_ends_ms,
        }
    }

    /// Restores a member of a stored generation, with a session that starts now.
    pub(super) fn from_log(logged: &MemberMetadata, protocol_name: &str, now_ms: u64) -> Member {
        let session_timeout_ms = u64::try_from(logged.session_timeout_ms).unwrap_or(0);
        Member {
            instance_id: logged.instance_id.clone(),
            client_id: logged.client_id.clone(),
            client_host: logged.client_host.clone(),
            session_timeout_ms,
            rebalance_timeout_ms: u64::try_from(logged.rebalance_timeout_ms)
                .unwrap_or(session_timeout_ms),
            protocols: vec![Protocol {
                name: protocol_name.to_owned(),
                metadata: logged.subscription.clone(),
            }],
            assignment: logged.assignment.clone(),
            parked_join: None,
            parked_sync: None,
            has_synced: true,
            is_new: false,
            session_ends_ms: now_ms.saturating_add(session_timeout_ms),
        }
    }

    pub(super) fn update_from_join(&mut self, request: &JoinRequest) {
        (self.session_timeout_ms, self.rebalance_timeout_ms) = timeouts_ms(request);
        self.client_id.clone_from(&request.client_id);
        self.client_host.clone_from(&request.client_host);
        self.protocols.clone_from(&request.protocols);
    }

    pub(super) fn renew(&mut self, now_ms: u64) {
        self.session_ends_ms = now_ms.saturating_add(self.session_timeout_ms);
    }

    /// Returns when the member expires. A member with a parked request counts as alive, unless it is new: then a
    /// waiting client cannot be distinguished from one that is gone.
    pub(super) fn expires_at_ms(&self) -> Option<u64> {
        let waits = self.parked_join.is_some() || self.parked_sync.is_some();
        if waits && !self.is_new {
            return None;
        }

        Some(self.session_ends_ms)
    }

    /// Returns the approximate memory used by this member.
    pub(super) fn memory_bytes(&self) -> usize {
        let protocols = self
            .protocols
            .iter()
            .map(|protocol| protocol.name.len() + protocol.metadata.len());
        let strings = self.client_id.len()
            + self.client_host.len()
            + self.instance_id.as_ref().map_or(0, String::len);
        size_of::<Member>() + strings + protocols.sum::<usize>() + self.assignment.len()
    }

    pub(super) fn metadata_for(&self, protocol_name: &str) -> Bytes {
        let protocol = self
            .protocols
            .iter()
            .find(|protocol| protocol.name == protocol_name);
        protocol
            .map(|protocol| protocol.metadata.clone())
            .unwrap_or_default()
    }
}

fn timeouts_ms(request: &JoinRequest) -> (u64, u64) {
    let session_timeout_ms = u64::try_from(request.session_timeout_ms).unwrap_or(0);
    let rebalance_timeout_ms =
        u64::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout_ms);
    (session_timeout_ms, rebalance_timeout_ms)
}

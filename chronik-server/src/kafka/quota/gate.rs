//! The reading side of a connection's quotas: keeps them current, and holds back the next request during a mute.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::security::{MAX_NAME_BYTES, Principal, Quotas};
use kafka_protocol::messages::ApiKey;
use tokio::io::AsyncRead;
use tokio::sync::watch;
use tokio::time::timeout;

use super::produce_head::ProduceHead;
use super::{QuotaExceeded, Throttle, Usage};
use crate::broker::View;
use crate::kafka::codec::frame::{FrameError, FrameReader, RequestFrame};
use crate::traffic::Meter;

pub(in crate::kafka) struct Gate {
    throttle: Arc<Throttle>,
    views: watch::Receiver<Arc<View>>,
    /// The cluster's quotas, and the version of the security state that they are from.
    quotas: Quotas,
    version: u64,
    principal: Principal,
    /// That of the last request, recorded only while the cluster has quotas.
    client_id: String,
    first_produce: FirstProduce,
}

/// What has become of the first produce request of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstProduce {
    NotSeen,
    HasTurn,
    /// Its turn would come after its client has timed out.
    Refused,
}

impl Gate {
    pub(in crate::kafka) fn new(
        usage: &Arc<Usage>,
        principal: Principal,
        meter: Arc<Meter>,
    ) -> Gate {
        let mut views = usage.views.clone();
        let security = views.borrow_and_update().catalog.security.clone();
        let gate = Gate {
            throttle: Arc::new(Throttle::new(usage.clone(), meter)),
            views,
            quotas: security.quotas().clone(),
            version: security.version(),
            principal,
            client_id: String::new(),
            first_produce: FirstProduce::NotSeen,
        };
        gate.look_up_quotas();
        gate
    }

    pub(in crate::kafka) fn throttle(&self) -> &Arc<Throttle> {
        &self.throttle
    }

    /// Selects the quotas for a request that was just read. It takes a lock only if the view or the id has changed.
    pub(in crate::kafka) fn set_client_id(&mut self, client_id: &str) {
        self.reload_if_changed();

        // What is cut remains too long to be the name of a quota entity.
        let client_id = &client_id[..client_id.floor_char_boundary(MAX_NAME_BYTES + 4)];
        if !self.quotas.is_empty() && self.client_id != client_id {
            client_id.clone_into(&mut self.client_id);
            self.look_up_quotas();
        }
    }

    /// Charges a produce request that was just read.
    pub(in crate::kafka) fn admit_produce(
        &self,
        request_bytes: usize,
    ) -> Result<(), QuotaExceeded> {
        if self.first_produce == FirstProduce::Refused {
            let user = self.principal.clone();
            return Err(QuotaExceeded::ProducerByteRate { user });
        }

        self.throttle.charge_produce(request_bytes);
        Ok(())
    }

    /// Reads the next frame, once the connection is not muted. Cancel safe.
    pub(in crate::kafka) async fn next_frame(
        &mut self,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
    ) -> Result<Option<RequestFrame>, FrameError> {
        self.await_turn(reader).await?;
        reader.next().await
    }

    /// A mute holds back only frames that have not begun, which have neither a deadline nor request memory.
    pub(super) async fn await_turn(
        &mut self,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
    ) -> Result<(), FrameError> {
        let may_be_first_produce = self.first_produce == FirstProduce::NotSeen;
        if !may_be_first_produce && self.throttle.muted_for_ms() == 0 {
            return Ok(());
        }
        let Some(key) = reader.peek_api_key().await? else {
            return Ok(());
        };

        if may_be_first_produce && key == ApiKey::Produce as i16 {
            self.first_produce = self.schedule_first_produce(reader).await?;
        }

        while let wait_ms @ 1.. = self.throttle.muted_for_ms() {
            match timeout(Duration::from_millis(wait_ms), self.views.changed()).await {
                Ok(Ok(())) => self.reload(),
                // The node has stopped.
                Ok(Err(_)) => break,
                Err(_) => {}
            }
        }

        Ok(())
    }

    /// Mutes the connection until the turn of its first produce request. Cancel safe.
    async fn schedule_first_produce(
        &mut self,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
    ) -> Result<FirstProduce, FrameError> {
        self.reload_if_changed();
        if self.quotas.is_empty() {
            return Ok(FirstProduce::HasTurn);
        }
        let Some(frame) = reader.peek_produce().await? else {
            return Ok(FirstProduce::HasTurn);
        };

        // A request whose ids are too long to be read here waits under the quotas that the connection has so far.
        let mut timeout_ms = None;
        if let Ok(head) = ProduceHead::read(frame.bytes) {
            self.set_client_id(&head.client_id);
            timeout_ms = head.timeout_ms;
        }

        if self.throttle.reserve_first_produce(frame.len, timeout_ms) {
            Ok(FirstProduce::HasTurn)
        } else {
            Ok(FirstProduce::Refused)
        }
    }

    fn reload_if_changed(&mut self) {
        if self.views.has_changed().unwrap_or(false) {
            self.reload();
        }
    }

    fn reload(&mut self) {
        let view = self.views.borrow_and_update().clone();
        let security = &view.catalog.security;
        if security.version() != self.version {
            (self.quotas, self.version) = (security.quotas().clone(), security.version());
            self.look_up_quotas();
        }
    }

    fn look_up_quotas(&self) {
        self.throttle
            .look_up_quotas(&self.quotas, &self.principal, &self.client_id);
    }
}

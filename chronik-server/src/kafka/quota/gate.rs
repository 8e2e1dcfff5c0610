//! The reading side of a connection's quotas: keeps them current, and holds back the next request during a mute.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::security::{MAX_NAME_BYTES, Principal, Quotas};
use kafka_protocol::messages::ApiKey;
use tokio::io::AsyncRead;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{QuotaExceeded, Throttle, Usage};
use crate::broker::View;
use crate::kafka::codec::frame::{FrameError, FrameReader, RequestFrame};

pub(in crate::kafka) struct Gate {
    throttle: Arc<Throttle>,
    views: watch::Receiver<Arc<View>>,
    /// The cluster's quotas, and the version of the security state that they are from.
    quotas: Quotas,
    version: u64,
    principal: Principal,
    /// That of the last request, recorded only while the cluster has quotas.
    client_id: String,
    has_delayed_first_produce: bool,
    has_produced: bool,
}

impl Gate {
    pub(in crate::kafka) fn new(usage: &Arc<Usage>, principal: Principal) -> Gate {
        let mut views = usage.views.clone();
        let security = views.borrow_and_update().catalog.security.clone();
        let gate = Gate {
            throttle: Arc::new(Throttle::new(usage.clone())),
            views,
            quotas: security.quotas().clone(),
            version: security.version(),
            principal,
            client_id: String::new(),
            has_delayed_first_produce: false,
            has_produced: false,
        };
        gate.look_up_quotas();
        gate
    }

    pub(in crate::kafka) fn throttle(&self) -> &Arc<Throttle> {
        &self.throttle
    }

    /// Selects the quotas for a request that was just read. It takes a lock only if the view or the id has changed.
    pub(in crate::kafka) fn set_client_id(&mut self, client_id: &str) {
        if self.views.has_changed().unwrap_or(false) {
            self.reload();
        }
        // What is cut remains too long to be the name of a quota entity.
        let client_id = &client_id[..client_id.floor_char_boundary(MAX_NAME_BYTES + 4)];
        if !self.quotas.is_empty() && self.client_id != client_id {
            client_id.clone_into(&mut self.client_id);
            self.look_up_quotas();
        }
    }

    /// Charges a produce request that was just read. The first one is checked again here, because many new connections
    /// may have waited for the same debt, and because the client id may not have been known before.
    pub(in crate::kafka) fn admit_produce(
        &mut self,
        request_bytes: usize,
    ) -> Result<(), QuotaExceeded> {
        if !self.has_produced && !self.throttle.admits_new_producer() {
            let user = self.principal.clone();
            return Err(QuotaExceeded::ProducerByteRate { user });
        }

        self.has_produced = true;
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
        let may_be_first_produce =
            !self.has_produced && !self.has_delayed_first_produce && self.throttle.has_quotas();
        if !may_be_first_produce && self.throttle.muted_for_ms() == 0 {
            return Ok(());
        }
        let Some(key) = reader.peek_api_key().await? else {
            return Ok(());
        };

        if may_be_first_produce && key == ApiKey::Produce as i16 {
            self.has_delayed_first_produce = true;
            self.throttle.delay_first_produce();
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

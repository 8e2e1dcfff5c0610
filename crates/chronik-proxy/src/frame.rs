//! Reads and writes frames within a memory budget.

use std::sync::Arc;

use bytes::Bytes;
use chronik_security::tls::{EXPECTS_TLS, starts_tls_record};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::limits::{BUDGET_BYTES, FRAME_TIMEOUT, MAX_FRAME_BYTES};
use crate::message::{LENGTH_BYTES, invalid_request, invalid_response};

/// A buffer starts at no more than this and grows as the bytes arrive, so a declared length alone costs little.
const FIRST_BUFFER_BYTES: usize = 32 << 10;
const GROWTH_FACTOR: usize = 8;

#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Client,
    Broker,
}

/// Reads the frames of all clients, or of all brokers. The two have separate budgets, because a request is freed only
/// after its response was read.
pub(crate) struct FrameReader {
    peer: Peer,
    budget: Arc<Semaphore>,
}

/// Returns its memory to the budget when the last slice of the frame is dropped.
struct Buffer {
    bytes: Vec<u8>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl FrameReader {
    pub(crate) fn new(peer: Peer) -> Self {
        Self {
            peer,
            budget: Arc::new(Semaphore::new(BUDGET_BYTES)),
        }
    }

    pub(crate) async fn read(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Bytes, Failure> {
        let mut prefix = [0; LENGTH_BYTES];
        stream.read_exact(&mut prefix).await?;
        let length = u32::from_be_bytes(prefix) as usize;
        if starts_tls_record(&prefix) {
            return Err(self.invalid(match self.peer {
                Peer::Client => "it uses TLS; let it connect in plaintext, or give the proxy --tls-cert and --tls-key",
                Peer::Broker => EXPECTS_TLS,
            }));
        }
        if length > MAX_FRAME_BYTES {
            return Err(self.invalid(&format!(
                "it is larger than {} MiB, or not of the Kafka protocol",
                MAX_FRAME_BYTES >> 20
            )));
        }

        let reading = self.read_body(stream, prefix, LENGTH_BYTES + length);
        timeout(FRAME_TIMEOUT, reading)
            .await
            .map_err(|_| self.invalid("its end did not arrive in time"))?
    }

    async fn read_body(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        prefix: [u8; LENGTH_BYTES],
        total: usize,
    ) -> Result<Bytes, Failure> {
        let mut buffer = Buffer {
            bytes: prefix.to_vec(),
            permits: Vec::new(),
        };
        while buffer.bytes.len() < total {
            let filled = buffer.bytes.len();
            let step = (filled * GROWTH_FACTOR)
                .max(FIRST_BUFFER_BYTES)
                .min(total - filled);
            let permit = self.budget.clone().acquire_many_owned(step as u32).await;
            buffer.permits.push(permit.map_err(|_| Failure::Closed)?);
            buffer.bytes.reserve_exact(step);

            let mut part = (&mut *stream).take(step as u64);
            while part.limit() > 0 {
                if part.read_buf(&mut buffer.bytes).await? == 0 {
                    return Err(Failure::Closed);
                }
            }
        }
        Ok(Bytes::from_owner(buffer))
    }

    fn invalid(&self, cause: &str) -> Failure {
        match self.peer {
            Peer::Client => invalid_request(cause),
            Peer::Broker => invalid_response(cause),
        }
    }
}

pub(crate) async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: &[u8],
) -> Result<(), Failure> {
    let writing = async {
        stream.write_all(frame).await?;
        stream.flush().await
    };
    Ok(timeout(FRAME_TIMEOUT, writing)
        .await
        .map_err(|_| Failure::Closed)??)
}

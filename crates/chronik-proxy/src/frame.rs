//! Reads and writes frames within a memory budget.
//!
//! Frames of different sizes have separate budgets, so that large unfinished frames never delay ordinary ones. A frame
//! reserves its whole length at once, because frames that each held a part could wait for each other forever.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_security::tls::{EXPECTS_TLS, starts_tls_record};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::failure::Failure;
use crate::limits::{
    FRAME_TIMEOUT, LARGE_BUDGET_BYTES, MAX_FRAME_BYTES, MEDIUM_BUDGET_BYTES, MEDIUM_FRAME_BYTES,
    MIN_PROGRESS_TIMEOUT, PROGRESS_BYTES, PROGRESS_TIMEOUT, SMALL_BUDGET_BYTES, SMALL_FRAME_BYTES,
};
use crate::message::{LENGTH_BYTES, invalid_request, invalid_response};

#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Client,
    Broker,
}

impl Peer {
    /// A client that has waited for memory has had time to get its bytes ready. If each stalled frame in the queue got the
    /// whole timeout, the frames behind them would wait for minutes. A broker may be far away, and keeps the whole timeout.
    fn progress_timeout(self, waited: Duration) -> Duration {
        match self {
            Peer::Client => PROGRESS_TIMEOUT
                .saturating_sub(waited)
                .max(MIN_PROGRESS_TIMEOUT),
            Peer::Broker => PROGRESS_TIMEOUT,
        }
    }
}

/// Reads the frames of all clients, or of all brokers. The two have separate budgets, because a request is freed only
/// after its response was read.
pub(crate) struct FrameReader {
    peer: Peer,
    small_budget: Arc<Semaphore>,
    medium_budget: Arc<Semaphore>,
    large_budget: Arc<Semaphore>,
}

/// Returns its memory to the budget when the last slice of the frame is dropped.
struct Buffer {
    bytes: Vec<u8>,
    _permit: OwnedSemaphorePermit,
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
            small_budget: Arc::new(Semaphore::new(SMALL_BUDGET_BYTES)),
            medium_budget: Arc::new(Semaphore::new(MEDIUM_BUDGET_BYTES)),
            large_budget: Arc::new(Semaphore::new(LARGE_BUDGET_BYTES)),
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
        let mut bytes = Vec::with_capacity(total.min(SMALL_FRAME_BYTES));
        bytes.extend_from_slice(&prefix);
        fill(stream, &mut bytes, total.min(SMALL_FRAME_BYTES)).await?;

        let budget = if total <= SMALL_FRAME_BYTES {
            &self.small_budget
        } else if total <= MEDIUM_FRAME_BYTES {
            &self.medium_budget
        } else {
            &self.large_budget
        };
        let queued = Instant::now();
        let permit = budget.clone().acquire_many_owned(total as u32).await;
        let permit = permit.map_err(|_| Failure::Closed)?;
        bytes.reserve_exact(total - bytes.len());

        let step_timeout = self.peer.progress_timeout(queued.elapsed());
        while bytes.len() < total {
            let length = total.min(bytes.len() + PROGRESS_BYTES);
            match timeout(step_timeout, fill(stream, &mut bytes, length)).await {
                Ok(result) => result?,
                // The semaphore gives all its free permits to the first frame that waits.
                Err(_) if budget.available_permits() == 0 => {
                    return Err(
                        self.invalid("it stalled while other connections waited for its memory")
                    );
                }
                Err(_) => {}
            }
        }
        Ok(Bytes::from_owner(Buffer {
            bytes,
            _permit: permit,
        }))
    }

    fn invalid(&self, cause: &str) -> Failure {
        match self.peer {
            Peer::Client => invalid_request(cause),
            Peer::Broker => invalid_response(cause),
        }
    }
}

/// Reads until `bytes` has this length. Cancelling it loses nothing.
async fn fill(
    stream: &mut (impl AsyncRead + Unpin),
    bytes: &mut Vec<u8>,
    length: usize,
) -> Result<(), Failure> {
    let mut part = stream.take((length - bytes.len()) as u64);
    while part.limit() > 0 {
        if part.read_buf(bytes).await? == 0 {
            return Err(Failure::Closed);
        }
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};
    use tokio::task::{JoinSet, yield_now};

    use super::*;

    /// A connection on which only the start of a frame has arrived.
    async fn start_frame(length: usize, sent: usize) -> (DuplexStream, DuplexStream) {
        let (mut client, proxy) = duplex(LENGTH_BYTES + sent);
        client.write_u32(length as u32).await.unwrap();
        client.write_all(&vec![0; sent]).await.unwrap();
        (client, proxy)
    }

    #[test]
    fn the_wait_for_memory_counts_only_against_a_client() {
        for (peer, waited, expected) in [
            (Peer::Client, Duration::ZERO, PROGRESS_TIMEOUT),
            (Peer::Client, FRAME_TIMEOUT, MIN_PROGRESS_TIMEOUT),
            (Peer::Broker, FRAME_TIMEOUT, PROGRESS_TIMEOUT),
        ] {
            assert_eq!(peer.progress_timeout(waited), expected);
        }
    }

    #[tokio::test]
    async fn unfinished_frames_starve_no_other_client() {
        let reader = Arc::new(FrameReader::new(Peer::Client));
        let mut clients = Vec::new();
        let mut stalled = JoinSet::new();
        for _ in 0..16 {
            let (client, mut stream) = start_frame(MAX_FRAME_BYTES, 3 << 20).await;
            clients.push(client);
            let reader = Arc::clone(&reader);
            stalled.spawn(async move { reader.read(&mut stream).await });
        }
        yield_now().await;

        for length in [100, 1 << 20] {
            let (_client, mut stream) = start_frame(length, length).await;
            assert_eq!(
                reader.read(&mut stream).await.unwrap().len(),
                LENGTH_BYTES + length
            );
        }

        // The stalled frames also make room for the large frames behind them.
        let failure = stalled.join_next().await.unwrap().unwrap().unwrap_err();
        assert!(
            failure.to_string().contains("other connections waited"),
            "{failure}"
        );
    }

    #[tokio::test]
    async fn a_slow_frame_may_finish_while_no_other_frame_waits() {
        let reader = FrameReader::new(Peer::Client);
        let (mut client, mut stream) = start_frame(100_001, 100_000).await;
        let (frame, ()) = tokio::join!(reader.read(&mut stream), async {
            tokio::time::sleep(PROGRESS_TIMEOUT.mul_f32(1.2)).await;
            client.write_u8(0).await.unwrap();
        });
        assert!(frame.is_ok());
    }
}

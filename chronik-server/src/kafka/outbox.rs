//! The responses of one connection that are waiting for its socket.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use super::admission::Charge;
use super::codec::response::{Hold, Response};

/// Maximum number of chunks per system call; with typical batches of 16 KiB that is more than a socket buffer holds.
const SLICES_PER_WRITE: usize = 128;

/// Chunks in the order in which they are written.
#[derive(Debug)]
pub(super) struct Outbox {
    chunks: VecDeque<Bytes>,
    /// Resources that responses hold until their last chunk is written.
    holds: VecDeque<(u64, Hold)>,
    charges: VecDeque<(u64, Arc<Charge>)>,
    pushed_chunks: u64,
    written_chunks: u64,
    waiting_bytes: usize,
    progress_at: Instant,
    /// TLS has taken the last chunk, but the socket has not.
    needs_flush: bool,
}

impl Outbox {
    pub(super) fn new() -> Self {
        Outbox {
            chunks: VecDeque::new(),
            holds: VecDeque::new(),
            charges: VecDeque::new(),
            pushed_chunks: 0,
            written_chunks: 0,
            waiting_bytes: 0,
            progress_at: Instant::now(),
            needs_flush: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && !self.needs_flush
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// When the client last accepted bytes, or when the outbox was last empty.
    pub(super) fn progress_at(&self) -> Instant {
        self.progress_at
    }

    pub(super) fn push(&mut self, response: Response) {
        if self.is_empty() {
            self.progress_at = Instant::now();
        }
        self.waiting_bytes += response.len();

        let chunks = response.chunks.into_iter();
        for chunk in chunks.filter(|chunk| !chunk.is_empty()) {
            self.chunks.push_back(chunk);
            self.pushed_chunks += 1;
        }

        self.holds
            .extend(response.hold.map(|hold| (self.pushed_chunks, *hold)));
        if let Some(charge) = response.charge {
            self.charges.push_back((self.pushed_chunks, charge));
        }
    }

    /// Writes as much as the socket accepts now. Cancel safe.
    pub(super) async fn write_some(
        &mut self,
        target: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<usize> {
        if self.chunks.is_empty() {
            target.flush().await?;
            self.needs_flush = false;
            return Ok(0);
        }

        let mut slices = [IoSlice::new(&[]); SLICES_PER_WRITE];
        for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
            *slice = IoSlice::new(chunk);
        }

        let count = self.chunks.len().min(SLICES_PER_WRITE);
        let written = target.write_vectored(&slices[..count]).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }

        self.advance(written);
        // Waiting here would lose the count if the future is dropped; the next call waits.
        self.needs_flush =
            self.chunks.is_empty() && target.flush().now_or_never().transpose()?.is_none();
        Ok(written)
    }

    fn advance(&mut self, mut written: usize) {
        self.waiting_bytes -= written;
        self.progress_at = Instant::now();
        while let Some(chunk) = self.chunks.front_mut() {
            if chunk.len() > written {
                chunk.advance(written);
                return self.release_written();
            }
            written -= chunk.len();
            self.chunks.pop_front();
            self.written_chunks += 1;
        }

        self.release_written();
    }

    fn release_written(&mut self) {
        let is_written = |(last_chunk, _): &mut (u64, Hold)| *last_chunk <= self.written_chunks;
        while let Some((_, hold)) = self.holds.pop_front_if(is_written) {
            hold.permit.finish();
        }

        let written = self
            .charges
            .partition_point(|(last_chunk, _)| *last_chunk <= self.written_chunks);
        self.charges.drain(..written);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn it_is_not_empty_while_the_stream_keeps_the_end_of_a_response() {
        let (near, mut far) = duplex(4);
        let mut target = BufWriter::new(near);
        let mut outbox = Outbox::new();
        let chunks = vec![Bytes::from_static(b"response")];
        outbox.push(Response {
            chunks,
            ..Response::default()
        });
        assert_eq!(outbox.write_some(&mut target).await.unwrap(), 8);
        assert!(!outbox.is_empty());

        let mut received = [0; 8];
        let (flushed, read) = tokio::join!(
            outbox.write_some(&mut target),
            far.read_exact(&mut received)
        );
        assert_eq!((flushed.unwrap(), read.unwrap()), (0, 8));
        assert!(outbox.is_empty());
    }
}

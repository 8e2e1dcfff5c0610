//! Reads length-prefixed frames without trusting the length.
//!
//! The length is checked before anything is reserved. A frame then takes its memory from the node's request budget in
//! steps, each of which doubles its buffer. So a client holds little more than it has sent, whatever it announces.
//! `chronik_core::budget` keeps unfinished frames from deadlocking. If a client sends more slowly than the floor while
//! another request waits for its memory, its connection is closed. So is a connection whose frame waits too long for
//! memory: the node does not read it meanwhile, and so cannot tell whether the client is still there.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::{Buf, BufMut, BytesMut};
use chronik_core::budget::{Claim, ORDINARY_BYTES};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout, timeout_at};

use crate::kafka::budget::{Budget, RequestBudget, Reservation, STALL_TIMEOUT};
use crate::kafka::dispatch;
use crate::limits::{LOGIN_FRAME_BYTES, MEMORY_WAIT, SENDER_PAUSE, SENDER_PAUSE_MAX};
use crate::telemetry::metrics::Limit;
use crate::traffic::Meter;

/// The minimum value of the length prefix: API key, version and correlation id.
const SMALLEST_FRAME_BYTES: usize = 8;
/// Size of the length prefix and API key, which determine how much memory a frame gets.
const PREFIX_AND_KEY_BYTES: usize = 6;
/// Size of the read buffer for small requests; several arrive in one read.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Initial size of a frame's buffer on a connection that has not yet sent a larger frame.
const FIRST_GROWTH_BYTES: usize = 64 << 10;
/// Factor by which the buffer grows in each further step.
const GROWTH_FACTOR: usize = 2;
const PRODUCE_KEY: i16 = 0;

/// The limits on one connection's frames.
#[derive(Clone, Debug)]
pub struct FrameLimits {
    /// The largest produce request.
    pub produce_bytes: usize,
    /// The largest request of any other kind.
    pub other_bytes: usize,
    /// Time allowed for each step of a frame to arrive, on top of its transfer time at `slowest_bytes_per_s`.
    pub arrival_timeout: Duration,
    /// The slowest sender that is still served.
    pub slowest_bytes_per_s: u64,
}

/// One request as it arrived, without its length prefix, and its reservation of the budget.
pub(in crate::kafka) struct RequestFrame {
    pub(in crate::kafka) bytes: BytesMut,
    pub(in crate::kafka) reservation: Reservation,
}

/// The beginning of a request that has not been read.
pub(in crate::kafka) struct FrameHead<'a> {
    /// The length of the whole request.
    pub(in crate::kafka) len: usize,
    pub(in crate::kafka) bytes: &'a [u8],
}

/// Only the length: the bytes may hold a password.
impl fmt::Debug for RequestFrame {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a frame of {} bytes", self.bytes.len())
    }
}

/// The API key of a request that has not been decoded.
pub(in crate::kafka) fn api_key(frame: &[u8]) -> Option<i16> {
    frame.first_chunk().copied().map(i16::from_be_bytes)
}

/// Why no more frames can be read from a connection.
#[derive(Debug, thiserror::Error)]
pub(in crate::kafka) enum FrameError {
    #[error("a frame of {announced} bytes was announced, {allowed} are allowed")]
    TooLarge { announced: i64, allowed: usize },
    #[error(
        "a frame of {announced} bytes was announced, a request takes at least {SMALLEST_FRAME_BYTES}"
    )]
    TooSmall { announced: i64 },
    #[error("the connection ended inside a frame")]
    Truncated,
    #[error("a frame arrives too slowly while other requests wait for its memory")]
    Stalled,
    #[error(
        "a frame waited {MEMORY_WAIT:?} for memory; send fewer at once, or raise `limits.queued_request_bytes`"
    )]
    NoMemory,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Splits one connection's byte stream into frames.
pub(in crate::kafka) struct FrameReader<R> {
    source: R,
    read_buffer: BytesMut,
    partial: Option<Partial>,
    /// The first step of a frame: the largest frame so far, up to the size of an ordinary request.
    first_step_bytes: usize,
    limits: FrameLimits,
    memory: FrameMemory,
}

/// Where the frames of one connection get their memory.
struct FrameMemory {
    shared: RequestBudget,
    /// Memory for this connection alone, so that its small requests proceed while the shared budget is exhausted.
    reserve: Budget,
    /// Reports long waits. A connection has it from its login on.
    meter: Option<Arc<Meter>>,
}

/// A frame whose length is known and whose bytes are still arriving.
struct Partial {
    len: usize,
    is_produce: bool,
    bytes: BytesMut,
    /// How much of the frame the reservation and the buffer cover.
    granted_bytes: usize,
    reservation: Option<Reservation>,
    /// The frame's place in the budget's queue, which outlives the future of [`FrameReader::next`].
    acquire: Option<BoxFuture<'static, Option<Reservation>>>,
    deadline: Option<Instant>,
    /// From this time on, the client is too slow. Each byte postpones it by its transfer time at the slowest rate.
    stalls_at: Instant,
    /// When the frame began, or when its last wait for memory ended.
    sending_since: Instant,
}

impl FrameLimits {
    /// How long these bytes take at the slowest rate.
    fn transfer_time(&self, bytes: usize) -> Duration {
        Duration::from_micros(bytes as u64 * 1_000_000 / self.slowest_bytes_per_s.max(1))
    }
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(in crate::kafka) fn new(source: R, limits: FrameLimits, budget: RequestBudget) -> Self {
        FrameReader {
            source,
            read_buffer: BytesMut::with_capacity(READ_BUFFER_BYTES),
            partial: None,
            first_step_bytes: FIRST_GROWTH_BYTES,
            limits,
            memory: FrameMemory {
                shared: budget,
                reserve: Budget::for_one_user(READ_BUFFER_BYTES as u64),
                meter: None,
            },
        }
    }

    /// Later frames draw on this budget: the share of the user that has logged in.
    pub(in crate::kafka) fn set_budget(&mut self, budget: RequestBudget, meter: Arc<Meter>) {
        self.memory.shared = budget;
        self.memory.meter = Some(meter);
    }

    /// When the current step of a frame must have arrived; `None` between frames and while a frame waits for memory.
    pub(in crate::kafka) fn deadline(&self) -> Option<Instant> {
        self.partial.as_ref()?.deadline
    }

    pub(in crate::kafka) fn is_waiting_for_memory(&self) -> bool {
        self.partial
            .as_ref()
            .is_some_and(|partial| partial.acquire.is_some())
    }

    /// Must be called when [`Self::next`] is no longer polled: the queue would assign memory that is never used.
    pub(in crate::kafka) fn leave_memory_queue(&mut self) {
        if let Some(partial) = &mut self.partial {
            partial.acquire = None;
        }
    }

    /// Whether the frame that is arriving has stalled while it holds memory that another request waits for.
    pub(in crate::kafka) fn blocks_others(&self) -> bool {
        self.partial.as_ref().is_some_and(|partial| {
            partial.acquire.is_none()
                && Instant::now() >= partial.stalls_at
                && partial
                    .reservation
                    .as_ref()
                    .is_some_and(Reservation::is_awaited)
        })
    }

    /// The next frame, or `None` when the peer has closed between frames. Nothing is lost when the future is dropped.
    pub(in crate::kafka) async fn next(&mut self) -> Result<Option<RequestFrame>, FrameError> {
        loop {
            if self.partial.is_none() {
                self.partial = self.announced()?;
            }
            if let Some(partial) = &mut self.partial {
                if partial.free_bytes() == 0 && !partial.is_complete() {
                    partial
                        .grow(self.first_step_bytes, &self.memory, &self.limits)
                        .await?;
                }
                partial.fill_from(&mut self.read_buffer);
                if partial.is_complete() {
                    return Ok(self.partial.take().map(|partial| self.finish(partial)));
                }
                if partial.free_bytes() == 0 {
                    continue;
                }
            }

            if self.receive().await? == 0 {
                let between_frames = self.partial.is_none() && self.read_buffer.is_empty();
                return if between_frames {
                    Ok(None)
                } else {
                    Err(FrameError::Truncated)
                };
            }
        }
    }

    /// Waits for the API key of the next frame, and reserves nothing. Returns `None` inside a frame, and if the peer has
    /// closed. Cancel safe.
    pub(in crate::kafka) async fn peek_api_key(&mut self) -> io::Result<Option<i16>> {
        if self.partial.is_some() {
            return Ok(None);
        }
        while self.read_buffer.len() < PREFIX_AND_KEY_BYTES {
            if self.read().await? == 0 {
                return Ok(None);
            }
        }
        Ok(api_key(&self.read_buffer[size_of::<u32>()..]))
    }

    /// Waits for as much of a produce request as fits the read buffer, after [`Self::peek_api_key`] has found it. Returns
    /// `None` if [`Self::next`] is going to fail. Cancel safe.
    pub(in crate::kafka) async fn peek_produce(&mut self) -> io::Result<Option<FrameHead<'_>>> {
        let prefix: [u8; 4] = *self
            .read_buffer
            .first_chunk()
            .expect("the API key has arrived");
        let len = u32::from_be_bytes(prefix) as usize;
        if len > self.limits.produce_bytes {
            return Ok(None);
        }

        let end = (prefix.len() + len).min(READ_BUFFER_BYTES);
        while self.read_buffer.len() < end {
            if self.read().await? == 0 {
                return Ok(None);
            }
        }

        let bytes = &self.read_buffer[prefix.len()..end];
        Ok(Some(FrameHead { len, bytes }))
    }

    /// The next message of a login, which may be a raw token of any length up to the limit. It is called only between frames,
    /// and is not cancel safe. Ordinary logins fit the connection's reserve, so strangers cannot make them wait.
    pub(in crate::kafka) async fn next_for_login(
        &mut self,
        budget: &Budget,
    ) -> Result<Option<RequestFrame>, FrameError> {
        while self.read_buffer.len() < size_of::<u32>() {
            if self.read().await? == 0 {
                return Ok(None);
            }
        }

        let len = self.read_buffer.get_u32() as usize;
        let allowed = LOGIN_FRAME_BYTES;
        if len > allowed {
            return Err(FrameError::TooLarge {
                announced: len as i64,
                allowed,
            });
        }

        let reservation = match self.memory.reserve.try_take(len) {
            Some(reservation) => reservation,
            None => budget.take(len).await,
        };
        let mut bytes = BytesMut::with_capacity(len);
        loop {
            let count = self.read_buffer.len().min(len - bytes.len());
            bytes.put_slice(&self.read_buffer[..count]);
            self.read_buffer.advance(count);
            if bytes.len() == len {
                return Ok(Some(RequestFrame { bytes, reservation }));
            }
            if self.read().await? == 0 {
                return Err(FrameError::Truncated);
            }
        }
    }

    /// Reads once from the socket.
    async fn receive(&mut self) -> Result<usize, FrameError> {
        let Some(stalls_at) = self.partial.as_ref().map(|partial| partial.stalls_at) else {
            return Ok(self.read().await?);
        };

        let received = self.read_unless_stalled(stalls_at).await?;
        if let Some(partial) = &mut self.partial {
            partial.postpone_stall(self.limits.transfer_time(received));
        }
        Ok(received)
    }

    /// Reads inside a frame. The wait ends with an error if the frame blocks other requests.
    async fn read_unless_stalled(&mut self, stalls_at: Instant) -> Result<usize, FrameError> {
        // Bytes that have already arrived need no timer, and the fuzz target has no runtime for one.
        if let Some(received) = self.read().now_or_never() {
            return Ok(received?);
        }

        while !self.blocks_others() {
            let check_at = stalls_at.max(Instant::now() + STALL_TIMEOUT / 4);
            if let Ok(received) = timeout_at(check_at, self.read()).await {
                return Ok(received?);
            }
        }
        Err(FrameError::Stalled)
    }

    async fn read(&mut self) -> io::Result<usize> {
        let received = match &mut self.partial {
            Some(partial) if partial.free_bytes() >= READ_BUFFER_BYTES => {
                partial.read(&mut self.source, &mut self.read_buffer).await
            }
            _ => {
                self.read_buffer
                    .reserve(READ_BUFFER_BYTES - self.read_buffer.len());
                self.source.read_buf(&mut self.read_buffer).await
            }
        };
        match received {
            // Many TLS clients close without close_notify. The length prefix shows whether a request was cut off.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            received => received,
        }
    }

    /// Reads the length and API key once both have arrived, because the key determines the maximum frame size.
    fn announced(&mut self) -> Result<Option<Partial>, FrameError> {
        let Some((prefix, _)) = self.read_buffer.split_first_chunk::<PREFIX_AND_KEY_BYTES>() else {
            return Ok(None);
        };

        let [a, b, c, d, key @ ..] = *prefix;
        let announced = i64::from(i32::from_be_bytes([a, b, c, d]));
        let is_produce = i16::from_be_bytes(key) == PRODUCE_KEY;
        let allowed = if is_produce {
            self.limits.produce_bytes
        } else {
            self.limits.other_bytes
        };
        if announced < SMALLEST_FRAME_BYTES as i64 {
            return Err(FrameError::TooSmall { announced });
        }
        if announced > allowed as i64 {
            return Err(FrameError::TooLarge { announced, allowed });
        }

        let len = announced as usize;
        // Six bytes alone do not reserve more than this connection has sent before.
        if len > self.first_step_bytes && self.read_buffer.len() < READ_BUFFER_BYTES {
            return Ok(None);
        }

        self.read_buffer.advance(4);
        let now = Instant::now();
        Ok(Some(Partial {
            len,
            is_produce,
            bytes: BytesMut::new(),
            granted_bytes: 0,
            reservation: None,
            acquire: None,
            deadline: None,
            stalls_at: now,
            sending_since: now,
        }))
    }

    fn finish(&mut self, partial: Partial) -> RequestFrame {
        self.first_step_bytes = partial.len.clamp(self.first_step_bytes, ORDINARY_BYTES);
        let reservation = partial
            .reservation
            .expect("a complete frame was granted its bytes");
        RequestFrame {
            bytes: partial.bytes,
            reservation,
        }
    }
}

/// Fuzz target: splits arbitrary bytes into requests, decodes them and returns their count.
#[doc(hidden)]
pub fn fuzz_stream(bytes: &[u8]) -> usize {
    let limits = FrameLimits {
        produce_bytes: 100 << 20,
        other_bytes: 16 << 20,
        arrival_timeout: Duration::from_secs(30),
        slowest_bytes_per_s: 16 << 10,
    };
    let mut reader = FrameReader::new(bytes, limits, RequestBudget::new(256 << 20, 100 << 20));
    let mut requests = 0;
    while let Some(Ok(Some(frame))) = reader.next().now_or_never() {
        requests += usize::from(dispatch::decode(frame.bytes).is_ok());
    }

    requests
}

impl Partial {
    fn is_complete(&self) -> bool {
        self.bytes.len() == self.len
    }

    fn free_bytes(&self) -> usize {
        self.granted_bytes - self.bytes.len()
    }

    /// Reserves the next step of the frame, and enlarges the buffer to it. Cancel safe.
    async fn grow(
        &mut self,
        first_step_bytes: usize,
        memory: &FrameMemory,
        limits: &FrameLimits,
    ) -> Result<(), FrameError> {
        let target_bytes = (self.granted_bytes * GROWTH_FACTOR).max(first_step_bytes);
        let claim = Claim {
            request_bytes: self.len,
            held_bytes: self.granted_bytes,
            target_bytes: target_bytes.min(self.len),
            is_write: self.is_produce,
        };

        let step = self.take_step(claim, memory).await?;
        match &mut self.reservation {
            Some(reservation) => reservation.absorb(step),
            None => self.reservation = Some(step),
        }

        // `BytesMut::reserve` may double the capacity, and the batches keep the whole buffer for as long as they are cached.
        let mut bytes = BytesMut::with_capacity(claim.target_bytes + PREFIX_AND_KEY_BYTES);
        bytes.put_slice(&self.bytes);
        self.bytes = bytes;
        self.granted_bytes = claim.target_bytes;

        // The time for which the node has made the client wait does not count against the client.
        let now = Instant::now();
        let allowed = limits.arrival_timeout + limits.transfer_time(claim.added_bytes());
        self.deadline = Some(now + allowed);
        self.stalls_at = self.stalls_at.max(now + SENDER_PAUSE);
        Ok(())
    }

    async fn take_step(
        &mut self,
        claim: Claim,
        memory: &FrameMemory,
    ) -> Result<Reservation, FrameError> {
        if self.acquire.is_none()
            && let Some(step) = memory.try_take(claim)
        {
            return Ok(step);
        }

        self.deadline = None;
        let step = self.acquire.get_or_insert_with(|| memory.take(claim)).await;
        self.acquire = None;
        self.sending_since = Instant::now();
        step.ok_or(FrameError::NoMemory)
    }

    /// A sender that is ahead of the floor may pause for [`SENDER_PAUSE`], and for as long again as it has been sending.
    /// So a single burst earns little. A pause in the past counts for no more than [`SENDER_PAUSE`].
    fn postpone_stall(&mut self, earned: Duration) {
        let now = Instant::now();
        let stalls_at = self.stalls_at.max(now - SENDER_PAUSE) + earned;
        let longest_pause = SENDER_PAUSE + (now - self.sending_since);
        self.stalls_at = stalls_at.min(now + longest_pause.min(SENDER_PAUSE_MAX));
    }

    /// Reads slightly more than is granted; the excess goes to the empty `read_buffer`. The read that completes a frame thus
    /// also yields the length of the next one, or shows that there is none, which saves a read.
    async fn read(
        &mut self,
        source: &mut (impl AsyncRead + Unpin),
        read_buffer: &mut BytesMut,
    ) -> io::Result<usize> {
        let room = self.free_bytes() + PREFIX_AND_KEY_BYTES;
        let received = source.read_buf(&mut (&mut self.bytes).limit(room)).await?;
        read_buffer.put_slice(self.bytes.get(self.granted_bytes..).unwrap_or_default());
        self.bytes.truncate(self.granted_bytes);
        Ok(received)
    }

    fn fill_from(&mut self, read_buffer: &mut BytesMut) {
        let count = read_buffer.len().min(self.free_bytes());
        self.bytes.put_slice(&read_buffer[..count]);
        read_buffer.advance(count);
    }
}

impl FrameMemory {
    fn try_take(&self, claim: Claim) -> Option<Reservation> {
        // A frame of this size needs only one step.
        if claim.request_bytes <= READ_BUFFER_BYTES
            && let Some(reservation) = self.reserve.try_take(claim.request_bytes)
        {
            return Some(reservation);
        }
        self.shared.budget().try_take_step(claim)
    }

    /// Yields `None` after [`MEMORY_WAIT`].
    fn take(&self, claim: Claim) -> BoxFuture<'static, Option<Reservation>> {
        let budget = self.shared.budget().clone();
        let meter = self.meter.clone();
        Box::pin(async move {
            let step = timeout(MEMORY_WAIT, budget.take_step(claim));
            let taken = match meter {
                Some(meter) => meter.await_limit(Limit::RequestMemory, step).await,
                None => step.await,
            };
            taken.ok()
        })
    }
}

#[cfg(test)]
mod tests {
    //! Frames are split correctly however they are chunked, and a false length costs no memory.

    use std::pin::Pin;
    use std::task::{Context, Poll};

    use proptest::prelude::*;
    use tokio::io::{AsyncWriteExt, DuplexStream, ReadBuf};

    use super::*;

    /// A reader that returns at most `step_bytes` per read, and counts the reads.
    struct Trickle<'a> {
        bytes: &'a [u8],
        step_bytes: usize,
        reads: usize,
    }

    impl AsyncRead for Trickle<'_> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            target: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let count = self
                .bytes
                .len()
                .min(self.step_bytes)
                .min(target.remaining());
            target.put_slice(&self.bytes[..count]);
            self.bytes.advance(count);
            self.reads += 1;
            Poll::Ready(Ok(()))
        }
    }

    fn limits() -> FrameLimits {
        FrameLimits {
            produce_bytes: 1 << 20,
            other_bytes: 1 << 10,
            arrival_timeout: Duration::from_secs(30),
            slowest_bytes_per_s: READ_BUFFER_BYTES as u64,
        }
    }

    /// Room for two of the largest frames.
    fn budget() -> RequestBudget {
        RequestBudget::new(5 << 19, 1 << 20).new_share()
    }

    fn framed(key: i16, len: usize) -> Vec<u8> {
        let mut bytes = (len as i32).to_be_bytes().to_vec();
        bytes.extend(key.to_be_bytes());
        bytes.extend((2..len).map(|position| position as u8));
        bytes
    }

    async fn read_all(source: impl AsyncRead + Unpin) -> Result<Vec<usize>, FrameError> {
        let mut reader = FrameReader::new(source, limits(), budget());
        let mut lengths = Vec::new();
        while let Some(frame) = reader.next().await? {
            assert!(
                frame.bytes[2..]
                    .iter()
                    .enumerate()
                    .all(|(position, byte)| *byte == (position + 2) as u8)
            );
            lengths.push(frame.bytes.len());
        }

        Ok(lengths)
    }

    /// Returns the number of reads needed to receive frames of these sizes intact and see the end of the stream.
    fn reads_for(sizes: &[usize], step_bytes: usize) -> usize {
        let bytes: Vec<u8> = sizes.iter().flat_map(|len| framed(0, *len)).collect();
        let mut source = Trickle {
            bytes: &bytes,
            step_bytes,
            reads: 0,
        };
        let lengths = read_all(&mut source).now_or_never().expect("all is there");
        assert_eq!(lengths.unwrap(), sizes);
        source.reads
    }

    #[test]
    fn a_long_frame_takes_one_read_and_short_ones_share_theirs() {
        assert_eq!(reads_for(&[16_000; 10], usize::MAX), 1 + 10 + 1);
        assert_eq!(reads_for(&[96; 400], usize::MAX), 10 + 1);
    }

    proptest! {
        #[test]
        fn frames_are_cut_right_however_they_arrive(
            sizes in prop::collection::vec(prop_oneof![8_usize..20, 4_080_usize..8_200, 65_525_usize..65_550], 1..6),
            step_bytes in prop_oneof![1_usize..16, 16_usize..100_000],
        ) {
            reads_for(&sizes, step_bytes);
        }
    }

    #[tokio::test]
    async fn frames_of_all_sizes_are_cut_in_order() {
        let sizes = [8, 9, 100, 4090, 4096, 5000, 70_000, 1 << 20, 8, 300_000, 12];
        let bytes: Vec<u8> = sizes.iter().flat_map(|len| framed(0, *len)).collect();
        assert_eq!(read_all(&bytes[..]).await.unwrap(), sizes);
    }

    #[tokio::test]
    async fn lengths_are_checked_before_bytes_are_awaited() {
        for (len, key) in [
            (-1, 0),
            (7, 0),
            (i32::MIN, 3),
            ((1 << 20) + 1, 0),
            ((1 << 10) + 1, 3),
            (i32::MAX, 1),
        ] {
            let mut bytes = i32::to_be_bytes(len).to_vec();
            bytes.extend(i16::to_be_bytes(key));
            let error = read_all(&bytes[..]).await.unwrap_err();
            assert!(
                matches!(
                    error,
                    FrameError::TooLarge { .. } | FrameError::TooSmall { .. }
                ),
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn a_truncated_frame_has_its_own_error() {
        let whole = framed(0, 100);
        for cut in 1..whole.len() {
            assert!(matches!(
                read_all(&whole[..cut]).await,
                Err(FrameError::Truncated)
            ));
        }
    }

    proptest! {
        #[test]
        fn login_messages_are_cut_right_and_leave_the_requests_after_them(
            sizes in prop::collection::vec(prop_oneof![0_usize..10, 4_080_usize..4_110, 65_530_usize..65_540], 1..4),
            step_bytes in prop_oneof![1_usize..16, 16_usize..100_000],
        ) {
            let message = |len: &usize| [&(*len as u32).to_be_bytes()[..], &vec![7; *len]].concat();
            let bytes: Vec<u8> = sizes.iter().flat_map(message).chain(framed(0, 100)).collect();
            let source = Trickle { bytes: &bytes, step_bytes, reads: 0 };
            let mut reader = FrameReader::new(source, limits(), budget());
            let logins = Budget::for_one_user(LOGIN_FRAME_BYTES as u64);
            for len in sizes {
                let read = reader.next_for_login(&logins).now_or_never().expect("all is there");
                if len > LOGIN_FRAME_BYTES {
                    prop_assert!(read.is_err());
                    return Ok(());
                }
                prop_assert_eq!(read.unwrap().unwrap().bytes, vec![7; len]);
            }
            let request = reader.next().now_or_never().expect("all is there");
            prop_assert_eq!(request.unwrap().unwrap().bytes.len(), 100);
        }
    }

    /// A reader whose client has sent the first `bytes` bytes of a frame of the largest size.
    async fn partly_sent(
        budget: &RequestBudget,
        bytes: usize,
    ) -> (FrameReader<DuplexStream>, DuplexStream) {
        let (near, mut far) = tokio::io::duplex(2 << 20);
        far.write_all(&framed(0, 1 << 20)[..bytes]).await.unwrap();
        let mut reader = FrameReader::new(near, limits(), budget.clone());
        assert!(reader.next().now_or_never().is_none());
        (reader, far)
    }

    #[tokio::test]
    async fn a_frame_reserves_memory_as_it_arrives_and_releases_it() {
        let budget = budget();
        let held_bytes = || budget.budget().held_bytes();
        let _announced = partly_sent(&budget, 10).await;
        assert_eq!(held_bytes(), 0);
        let (mut reader, mut client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        assert_eq!(held_bytes(), FIRST_GROWTH_BYTES);
        assert!(reader.deadline().is_some());

        client
            .write_all(&framed(0, 1 << 20)[READ_BUFFER_BYTES..])
            .await
            .unwrap();

        let frame = reader.next().await.unwrap().unwrap();
        assert_eq!(held_bytes(), 1 << 20);
        drop(frame);
        assert_eq!(held_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_for_a_frame_to_arrive_begins_when_it_has_its_memory() {
        let budget = budget();
        let held = budget.budget().try_take(2 << 20).unwrap();
        let (mut first, _client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        let (mut second, _client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        assert!(first.next().now_or_never().is_none());
        assert_eq!(first.deadline(), None);

        tokio::time::advance(MEMORY_WAIT / 2).await;
        drop(held);
        assert!(first.next().now_or_never().is_none());
        assert!(first.deadline().unwrap() > Instant::now());
        assert!(second.is_waiting_for_memory());

        second.leave_memory_queue();
        assert_eq!(budget.budget().held_bytes(), FIRST_GROWTH_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_that_gets_no_memory_fails_and_leaves_the_queue() {
        let budget = budget();
        let held = budget.budget().try_take(2 << 20).unwrap();
        let (mut reader, client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        drop(client);
        assert!(held.is_awaited());

        let ended = timeout(2 * MEMORY_WAIT, reader.next()).await.unwrap();
        assert!(matches!(ended, Err(FrameError::NoMemory)));
        assert!(!held.is_awaited());
    }

    #[tokio::test]
    async fn a_fetch_does_not_wait_behind_produce_requests() {
        const FETCH_KEY: i16 = 1;

        let budget = budget();
        let _held = budget.budget().try_take(2 << 20).unwrap();
        let (produce, _client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        assert!(produce.is_waiting_for_memory());

        let fetch = framed(FETCH_KEY, 2 * READ_BUFFER_BYTES);
        let limits = FrameLimits {
            other_bytes: 1 << 20,
            ..limits()
        };
        let mut reader = FrameReader::new(&fetch[..], limits, budget.clone());
        assert!(matches!(reader.next().now_or_never(), Some(Ok(Some(_)))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_steady_sender_earns_a_longer_pause_and_a_burst_does_not() {
        const SECOND: Duration = Duration::from_secs(1);
        const TWICE_THE_FLOOR: [u8; 2 * READ_BUFFER_BYTES] = [0; 2 * READ_BUFFER_BYTES];

        let budget = budget();
        let (mut steady, mut steady_client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        for _ in 0..5 {
            steady_client.write_all(&TWICE_THE_FLOOR).await.unwrap();
            timeout(SECOND, steady.next()).await.unwrap_err();
        }
        let (mut burst, _client) = partly_sent(&budget, 11 * READ_BUFFER_BYTES).await;

        let _held = budget.budget().try_take(3 << 19).unwrap();
        let mut waiting = budget.budget().take(1 << 20).boxed();
        assert!((&mut waiting).now_or_never().is_none());

        timeout(3 * SECOND, steady.next()).await.unwrap_err();
        assert!(burst.blocks_others());
        assert!(matches!(burst.next().await, Err(FrameError::Stalled)));
        assert!(matches!(steady.next().await, Err(FrameError::Stalled)));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_sender_below_the_floor_fails_and_only_once_another_request_waits() {
        const SECOND: Duration = Duration::from_secs(1);

        let budget = budget();
        let (mut stalled, _client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        timeout(10 * SECOND, stalled.next()).await.unwrap_err();

        let (mut steady, mut steady_client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        let (mut slow, mut slow_client) = partly_sent(&budget, READ_BUFFER_BYTES).await;
        let _held = budget.budget().try_take(3 << 19).unwrap();
        let mut waiting = budget.budget().take(1 << 20).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        let small = framed(0, 100);
        let mut small = FrameReader::new(&small[..], limits(), budget.clone());
        assert!(matches!(small.next().now_or_never(), Some(Ok(Some(_)))));

        for _ in 0..10 {
            let floor = [0; READ_BUFFER_BYTES];
            steady_client.write_all(&floor).await.unwrap();
            slow_client.write_all(&floor[..10]).await.unwrap();
            timeout(SECOND, steady.next()).await.unwrap_err();
        }
        assert!(matches!(stalled.next().await, Err(FrameError::Stalled)));
        assert!(matches!(slow.next().await, Err(FrameError::Stalled)));
    }
}

//! An accepted connection that can move to another runtime, once its hello has shown that it is a bulk lane.
//!
//! A socket reports its readiness to the runtime that registered it. Without a new registration, every append would
//! still wake the thread that carries the heartbeats.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use chronik_security::tls::AsyncStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct MovableStream {
    stream: AsyncStream,
    /// None once the move is complete.
    has_moved: Option<Arc<AtomicBool>>,
}

impl MovableStream {
    /// The task that takes over on the other runtime sets the flag before it polls the connection.
    pub(super) fn new(stream: AsyncStream) -> (MovableStream, Arc<AtomicBool>) {
        let flag = Arc::<AtomicBool>::default();
        let has_moved = Some(flag.clone());
        (MovableStream { stream, has_moved }, flag)
    }

    fn follow_move(&mut self) -> io::Result<Pin<&mut AsyncStream>> {
        if self
            .has_moved
            .take_if(|flag| flag.load(Ordering::Relaxed))
            .is_some()
        {
            self.stream.register_here()?;
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for MovableStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().follow_move()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for MovableStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().follow_move()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .follow_move()?
            .poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().follow_move()?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().follow_move()?.poll_shutdown(context)
    }
}

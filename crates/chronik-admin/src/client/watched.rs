//! Notes why TLS ended a connection. HTTP/2 would report only that it was closed, or that a frame was invalid.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use chronik_security::tls::{AsyncStream, EXPECTS_TLS, explain, starts_tls_record};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct Watched {
    stream: AsyncStream,
    has_received: bool,
    refusal: Arc<OnceLock<String>>,
}

impl Watched {
    /// Also returns the place for the explanation.
    pub(super) fn new(stream: AsyncStream) -> (Self, Arc<OnceLock<String>>) {
        let refusal = Arc::new(OnceLock::new());
        let watched = Self {
            stream,
            has_received: false,
            refusal: refusal.clone(),
        };
        (watched, refusal)
    }

    /// A node that refuses the connection sends its reason and closes. A write may fail before that reason is read, so
    /// it is left to the read to fail.
    fn defer_error<T>(&self, written: io::Result<T>, success: T) -> Poll<io::Result<T>> {
        Poll::Ready(match written {
            Err(_) if !self.has_received => Ok(success),
            written => written,
        })
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let refusal = match &read {
            Err(error) => explain(error),
            Ok(()) => (!self.has_received && starts_tls_record(buffer.filled()))
                .then(|| EXPECTS_TLS.to_owned()),
        };
        self.has_received = true;

        Poll::Ready(match refusal {
            Some(refusal) => Err(io::Error::other(
                self.refusal.get_or_init(|| refusal).clone(),
            )),
            None => read,
        })
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.defer_error(written, bytes.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.stream).poll_flush(context));
        self.defer_error(flushed, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

//! A TCP connection with or without TLS, blocking and for tokio. TLS buffers what is written: flush before waiting.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};

/// rustls asks for 4 KiB at a time, which without a buffer is four system calls for each record.
const READ_BUFFER_BYTES: usize = 32 << 10;

/// A client's blocking connection, whose reads and writes fail with `TimedOut` after a deadline.
#[derive(Debug)]
pub struct Stream {
    socket: Socket,
    tls: Option<Box<ClientConnection>>,
}

/// Applies the deadline to every system call, of which TLS makes several for one read or write.
#[derive(Debug)]
struct Socket {
    tcp: TcpStream,
    deadline: Instant,
}

/// A client's or a server's connection for tokio.
#[derive(Debug)]
pub enum AsyncStream {
    Plain(tokio::net::TcpStream),
    Tls(Box<tokio_rustls::TlsStream<BufReader<tokio::net::TcpStream>>>),
}

impl Stream {
    pub(crate) fn plain(tcp: TcpStream, deadline: Instant) -> Self {
        let socket = Socket { tcp, deadline };
        Self { socket, tls: None }
    }

    pub(crate) fn start_tls(
        &mut self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<()> {
        let mut tls = ClientConnection::new(config, name).map_err(io::Error::other)?;
        // Returns when the handshake is complete, because the socket never says `WouldBlock`.
        tls.complete_io(&mut self.socket)?;
        self.tls = Some(Box::new(tls));
        Ok(())
    }

    pub fn set_deadline(&mut self, deadline: Instant) {
        self.socket.deadline = deadline;
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.tls.as_deref_mut() {
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).read(buffer),
            None => self.socket.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.tls.as_deref_mut() {
            Some(tls) => {
                // TLS would accept the bytes, and the caller could not tell that none was sent.
                self.socket.time_left()?;
                rustls::Stream::new(tls, &mut self.socket).write(bytes)
            }
            None => self.socket.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.tls.as_deref_mut() {
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).flush(),
            None => Ok(()),
        }
    }
}

impl Socket {
    fn time_left(&self) -> io::Result<Duration> {
        match self.deadline.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(io::ErrorKind::TimedOut.into()),
            left => Ok(left),
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.tcp.set_read_timeout(Some(self.time_left()?))?;
        self.tcp.read(buffer).map_err(name_timeout)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.tcp.set_write_timeout(Some(self.time_left()?))?;
        self.tcp.write_vectored(slices).map_err(name_timeout)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn name_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
        _ => error,
    }
}

impl AsyncStream {
    /// Prepares a socket for a `TlsAcceptor` or a `TlsConnector`.
    pub fn buffer(tcp: tokio::net::TcpStream) -> BufReader<tokio::net::TcpStream> {
        BufReader::with_capacity(READ_BUFFER_BYTES, tcp)
    }

    /// The result of a `TlsAcceptor` or a `TlsConnector`.
    pub fn tls(
        stream: impl Into<tokio_rustls::TlsStream<BufReader<tokio::net::TcpStream>>>,
    ) -> Self {
        Self::Tls(Box::new(stream.into()))
    }

    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    pub fn tcp(&self) -> &tokio::net::TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(tls) => tls.get_ref().0.get_ref(),
        }
    }

    /// Moves the socket to the I/O driver of the current runtime. Tasks that wait for it must poll it again.
    pub fn register_here(&mut self) -> io::Result<()> {
        let tcp = match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(tls) => tls.get_mut().0.get_mut(),
        };
        let duplicate = tcp.as_fd().try_clone_to_owned()?;
        *tcp = tokio::net::TcpStream::from_std(duplicate.into())?;
        Ok(())
    }

    /// The verified chain of the other side, its own certificate first; empty if it presented none.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        match self {
            Self::Plain(_) => &[],
            Self::Tls(tls) => tls.get_ref().1.peer_certificates().unwrap_or_default(),
        }
    }
}

/// Calls a method of the pinned inner stream.
macro_rules! forward {
    ($stream:ident.$method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            AsyncStream::Plain(tcp) => Pin::new(tcp).$method($($argument),*),
            AsyncStream::Tls(tls) => Pin::new(tls).$method($($argument),*),
        }
    };
}

impl AsyncRead for AsyncStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        forward!(self.poll_read(context, buffer))
    }
}

impl AsyncWrite for AsyncStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        forward!(self.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        forward!(self.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self.poll_shutdown(context))
    }
}

//! An HTTP proxy in front of an S3 server that counts the bytes of objects and injects faults.
//!
//! Each connection carries one request, so the server's response ends where its connection does.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use crate::support::random::Random;

pub(crate) struct Proxy {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    /// Added to every request.
    pub(crate) delay: Duration,
    /// Connections are closed without a response.
    pub(crate) is_down: bool,
    /// Chooses one request in four for a fault.
    pub(crate) faults: Option<Random>,
    pub(crate) injected: Vec<(Kind, Fault)>,
    /// These three leave out snapshots.
    pub(crate) uploaded_bytes: u64,
    pub(crate) downloaded_bytes: u64,
    pub(crate) keys_put_while_down: BTreeSet<String>,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Put,
    Download,
    /// Listings and deletions.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// A 503, and the server gets nothing.
    Unavailable,
    /// The server gets the request only after the client has given up.
    Stall,
    /// The connection ends within the body: of a PUT the request's, otherwise the response's.
    CutBody,
    /// The request takes effect, but the client gets an error that its library does not retry.
    FalseFailure,
    FlippedBit,
}

impl Proxy {
    pub(crate) fn start(server: SocketAddr) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy {
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
        };
        let state = proxy.state.clone();
        thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| !state.lock().unwrap().is_closed) {
                let state = state.clone();
                // An error closes the connection, as any network may.
                thread::spawn(move || forward(&client, server, &state));
            }
        });
        proxy
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state.lock() {
            state.is_closed = true;
        }
        _ = TcpStream::connect(self.address);
    }
}

impl Kind {
    pub(crate) fn faults(self) -> &'static [Fault] {
        use Fault::{CutBody, FalseFailure, FlippedBit, Stall, Unavailable};
        match self {
            Kind::Put => &[FalseFailure, Unavailable, CutBody, Stall],
            Kind::Download => &[FlippedBit, Unavailable, CutBody, Stall],
            Kind::Other => &[FalseFailure, Unavailable, CutBody],
        }
    }
}

impl State {
    /// The faults of a kind take turns, so that a short test has them all. The number says where the body is hit.
    fn choose_fault(&mut self, kind: Kind) -> Option<(Fault, usize)> {
        let random = self.faults.as_mut()?.draw() as usize;
        if !random.is_multiple_of(4) {
            return None;
        }
        let turn = self.injected.iter().filter(|it| it.0 == kind).count();
        let fault = kind.faults()[turn % kind.faults().len()];
        self.injected.push((kind, fault));
        Some((fault, random / 4))
    }
}

fn forward(mut client: &TcpStream, server: SocketAddr, state: &Mutex<State>) -> io::Result<()> {
    let (head, body) = read_request(client)?;
    let key = head.split(' ').nth(1).unwrap_or_default();
    let is_counted = !key.contains("/snapshots/");
    let kind = match head.split(' ').next() {
        Some("PUT") => Kind::Put,
        Some("GET") if !key.contains('?') => Kind::Download,
        _ => Kind::Other,
    };
    let (delay, chosen) = {
        let mut state = state.lock().unwrap();
        if state.is_down {
            if kind == Kind::Put && is_counted {
                state.keys_put_while_down.insert(key.to_owned());
            }
            return Ok(());
        }
        state.uploaded_bytes += if is_counted { body.len() as u64 } else { 0 };
        (state.delay, state.choose_fault(kind))
    };
    thread::sleep(delay);

    let fault = chosen.map(|(fault, _)| fault);
    let position_in = |len: usize| chosen.map_or(0, |(_, random)| random % len.max(1));
    match fault {
        Some(Fault::Unavailable) => return respond(client, "503 Service Unavailable"),
        Some(Fault::Stall) => _ = client.read(&mut [0]),
        _ => {}
    }

    let mut server = TcpStream::connect(server)?;
    server.set_nodelay(true)?;
    server.write_all(format!("{head}connection: close\r\n\r\n").as_bytes())?;
    if kind == Kind::Put && fault == Some(Fault::CutBody) {
        return server.write_all(&body[..position_in(body.len())]);
    }

    server.write_all(&body)?;
    let mut response = Vec::new();
    server.read_to_end(&mut response)?;
    let head_end = response.windows(4).position(|it| it == b"\r\n\r\n");
    let body_start = head_end.ok_or(io::ErrorKind::UnexpectedEof)? + 4;
    let body_len = response.len() - body_start;
    if kind == Kind::Download && is_counted {
        state.lock().unwrap().downloaded_bytes += body_len as u64;
    }

    let position = body_start + position_in(body_len);
    match fault {
        Some(Fault::FalseFailure) => return respond(client, "400 Bad Request"),
        Some(Fault::CutBody) => response.truncate(position),
        Some(Fault::FlippedBit) if body_len > 0 => response[position] ^= 1 << (position % 8),
        _ => {}
    }

    client.write_all(&response)
}

/// Returns the head without its empty line, and the body.
fn read_request(client: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let mut reader = BufReader::new(client);
    let mut head = String::new();
    let mut len = 0;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line == "\r\n" {
            let mut body = vec![0; len];
            reader.read_exact(&mut body)?;
            return Ok((head, body));
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            len = value.trim().parse().map_err(io::Error::other)?;
        }
        head += &line;
    }
}

fn respond(mut client: &TcpStream, status: &str) -> io::Result<()> {
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    client.write_all(response.as_bytes())
}

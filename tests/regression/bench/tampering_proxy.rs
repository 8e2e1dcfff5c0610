//! A proxy in front of a broker that tampers with records, once, in a way that no transport checksum detects.
//!
//! Consumers do not check batch checksums by default, so a changed payload reaches them as it is.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use chronik_local::{ChronikOptions, free_port};

use crate::support::{Broker, server, test_dir};

/// The first bytes of a payload's header.
const MAGIC: &[u8] = b"CHK\x01";
/// The payload size that the test requests.
const PAYLOAD_BYTES: usize = 100;
/// Maximum length of a valid frame.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// What the proxy does to the first fetched records it sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tampering {
    None,
    FlipBit,
    /// A record is replaced by an unrecognizable one.
    LoseRecord,
    /// A record is replaced by the one before it.
    RepeatRecord,
    SwapRecords,
}

/// Lives until the test process exits; its threads only block in reads.
pub(super) struct Proxy;

/// Starts a broker that advertises the address of a tampering proxy.
pub(super) fn start(tampering: Tampering) -> (Broker, Proxy) {
    let dir = test_dir();
    let port = free_port().expect("a free port");
    let node = ChronikOptions::new(server(), dir.path())
        .with("kafka.advertised", &format!("127.0.0.1:{port}"))
        .start()
        .expect("a broker");
    let broker = node.kafka_address();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the free port");
    let has_tampered = Arc::new(AtomicBool::new(tampering == Tampering::None));
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            serve(client, broker, tampering, &has_tampered);
        }
    });
    (Broker::of(node, dir), Proxy)
}

fn serve(
    client: TcpStream,
    broker: SocketAddr,
    tampering: Tampering,
    has_tampered: &Arc<AtomicBool>,
) {
    let Ok(upstream) = TcpStream::connect(broker) else {
        return;
    };

    let mut client_reads = client.try_clone().expect("a second handle");
    let mut upstream_writes = upstream.try_clone().expect("a second handle");
    thread::spawn(move || {
        // Requests pass unchanged; a close by either side ends both directions.
        let _ = std::io::copy(&mut client_reads, &mut upstream_writes);
        let _ = upstream_writes.shutdown(std::net::Shutdown::Both);
    });

    let has_tampered = Arc::clone(has_tampered);
    thread::spawn(move || {
        let _ = forward_responses(upstream, &client, tampering, &has_tampered);
        let _ = client.shutdown(std::net::Shutdown::Both);
    });
}

/// Forwards whole frames, because a payload must not be split.
fn forward_responses(
    mut upstream: TcpStream,
    mut client: &TcpStream,
    tampering: Tampering,
    has_tampered: &AtomicBool,
) -> std::io::Result<()> {
    loop {
        let mut length = [0; 4];
        upstream.read_exact(&mut length)?;
        let bytes = u32::from_be_bytes(length) as usize;
        assert!(bytes <= FRAME_BYTES_MAX, "a frame of {bytes} bytes");
        let mut frame = vec![0; bytes];
        upstream.read_exact(&mut frame)?;
        if !has_tampered.load(Ordering::SeqCst) && tamper(tampering, &mut frame) {
            has_tampered.store(true, Ordering::SeqCst);
        }
        client.write_all(&length)?;
        client.write_all(&frame)?;
    }
}

/// Changes the frame if it holds enough records.
fn tamper(tampering: Tampering, frame: &mut [u8]) -> bool {
    let places: Vec<usize> = frame
        .windows(MAGIC.len())
        .enumerate()
        .filter(|(_, bytes)| *bytes == MAGIC)
        .map(|(at, _)| at)
        .filter(|at| at + PAYLOAD_BYTES <= frame.len())
        .collect();

    let [first, second, ..] = places[..] else {
        return false;
    };

    match tampering {
        Tampering::None => {}
        Tampering::FlipBit => frame[second + PAYLOAD_BYTES - 1] ^= 0x10,
        Tampering::LoseRecord => frame[second..second + PAYLOAD_BYTES].fill(b'?'),
        Tampering::RepeatRecord => frame.copy_within(first..first + PAYLOAD_BYTES, second),
        Tampering::SwapRecords => {
            let (head, tail) = frame.split_at_mut(second);
            head[first..first + PAYLOAD_BYTES].swap_with_slice(&mut tail[..PAYLOAD_BYTES]);
        }
    }

    true
}

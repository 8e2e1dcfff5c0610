//! Measures round trips from the calling thread's network namespace.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// What a round trip may take on top of its delays.
const MARGIN: Duration = Duration::from_millis(300);

/// Times a TCP handshake. The port needs no listener, because a refused connection has made a round trip too.
pub(super) fn time_round_trip(address: SocketAddr, timeout: Duration) -> Option<Duration> {
    let start = Instant::now();
    match TcpStream::connect_timeout(&address, timeout) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => None,
        _ => Some(start.elapsed()),
    }
}

/// Returns `None` without a response: the probe may have hit a cut link, and the packet counters then decide.
pub(crate) fn prove_delay(address: SocketAddr, delay: Duration) -> Option<Result<String, String>> {
    let taken = time_round_trip(address, delay * 4 + MARGIN)?;
    let host = address.ip();
    if taken < delay {
        return Some(Err(format!(
            "a round trip to {host} took only {} us",
            taken.as_micros()
        )));
    }
    Some(Ok(format!(
        "a round trip to {host} took {} ms",
        taken.as_millis()
    )))
}

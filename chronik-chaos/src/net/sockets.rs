//! Reads the TCP sockets of a network namespace from `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};

/// The state `TCP_LISTEN` in `/proc/net/tcp`.
const LISTENING: &str = "0A";

#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) is_listening: bool,
    /// The end of the stream counts as one byte.
    unacknowledged_bytes: u64,
    /// Zero once its process has closed it.
    pub(crate) inode: u64,
}

/// Returns all sockets in the namespace of a process, or none if it has exited.
pub(crate) fn list_sockets(pid: u32) -> Vec<Socket> {
    let mut sockets = Vec::new();
    for name in ["tcp", "tcp6"] {
        let table = fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default();
        sockets.extend(table.lines().filter_map(parse_socket));
    }
    sockets
}

/// Returns the local addresses of the closed connections whose data the kernel still tries to deliver to these servers.
pub(crate) fn list_undelivered(servers: &[SocketAddr]) -> BTreeSet<SocketAddr> {
    list_sockets(std::process::id())
        .into_iter()
        .filter(|socket| socket.inode == 0 && socket.unacknowledged_bytes > 1)
        .filter(|socket| servers.contains(&socket.remote))
        .map(|socket| socket.local)
        .collect()
}

fn parse_socket(line: &str) -> Option<Socket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (send_queue, _) = fields.get(4)?.split_once(':')?;
    Some(Socket {
        local: parse_address(fields.get(1)?)?,
        remote: parse_address(fields.get(2)?)?,
        is_listening: *fields.get(3)? == LISTENING,
        unacknowledged_bytes: u64::from_str_radix(send_queue, 16).ok()?,
        inode: fields.get(9)?.parse().ok()?,
    })
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;

    let mut octets: Vec<u8> = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        octets.extend(word.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(octets.as_slice()) {
        Ok(version_4) => IpAddr::from(version_4),
        // Java uses IPv6 sockets for IPv4 too.
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets.as_slice()).ok()?).to_canonical(),
    };

    Some(SocketAddr::new(
        address,
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use chronik_local::wait;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_closed_connection_is_listed_while_it_has_data_to_deliver() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let servers = [listener.local_addr().unwrap()];
        let await_count = |count: usize| {
            wait::until("the socket table", Duration::from_secs(60), || {
                (list_undelivered(&servers).len() == count).then_some(())
            })
        };

        let mut client = TcpStream::connect(servers[0]).unwrap();
        client.set_nonblocking(true).unwrap();
        while client.write_all(&[0; 4096]).is_ok() {}
        assert!(list_undelivered(&servers).is_empty());

        drop(client);
        await_count(1).unwrap();
        drop(listener);
        await_count(0).unwrap();
    }

    proptest! {
        #[test]
        fn addresses_of_both_versions_are_read(address in any::<IpAddr>(), port in any::<u16>()) {
            let octets = match address {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            let words: Vec<String> = octets
                .chunks(4)
                .map(|word| format!("{:08X}", u32::from_ne_bytes(word.try_into().unwrap())))
                .collect();

            let line = format!("0: {}:{port:04X} 00000000:0 0A 0:0 0:0 0 0 0 42 1", words.concat());
            let socket = parse_socket(&line).unwrap();
            prop_assert_eq!(socket.local, SocketAddr::new(address.to_canonical(), port));
            prop_assert_eq!(socket.inode, 42);
        }

        #[test]
        fn arbitrary_text_never_panics(text in ".*") {
            _ = parse_socket(&format!("0: {text}:1 0:0 0A 0:0"));
        }
    }
}

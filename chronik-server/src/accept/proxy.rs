//! Reads the header of the PROXY protocol, version 2, in which a load balancer passes on its client's address.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ppp::v2::{Addresses, Command, Header, ParseError};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The part that every header has. It ends with the length of the rest.
const FIXED_BYTES: usize = 16;
/// Leaves room for the extensions that cloud load balancers add, which are ignored.
const MAX_HEADER_BYTES: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("the connection ended or stayed silent: {0}")]
    Missing(#[from] io::Error),
    #[error(transparent)]
    Invalid(#[from] ParseError),
    #[error("the header is longer than {MAX_HEADER_BYTES} bytes")]
    TooLong,
}

/// Reads the header and not a byte more. Returns no address if the proxy speaks for itself, as in a health check, or if
/// its client has no IP address.
pub(super) async fn read_client_address(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<Option<SocketAddr>, HeaderError> {
    let read = timeout(HEADER_TIMEOUT, read_header(stream)).await;
    read.map_err(io::Error::from)?
}

async fn read_header(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<Option<SocketAddr>, HeaderError> {
    let mut bytes = vec![0; FIXED_BYTES];
    stream.read_exact(&mut bytes).await?;

    let remaining_bytes = match Header::try_from(bytes.as_slice()) {
        Ok(_) => 0,
        Err(ParseError::Partial(_, announced)) => announced,
        Err(error) => return Err(error.into()),
    };
    if FIXED_BYTES + remaining_bytes > MAX_HEADER_BYTES {
        return Err(HeaderError::TooLong);
    }
    bytes.resize(FIXED_BYTES + remaining_bytes, 0);
    stream.read_exact(&mut bytes[FIXED_BYTES..]).await?;

    let header = Header::try_from(bytes.as_slice())?;
    if header.command == Command::Local {
        return Ok(None);
    }
    Ok(match header.addresses {
        Addresses::IPv4(ends) => Some((ends.source_address, ends.source_port).into()),
        Addresses::IPv6(ends) => Some((ends.source_address, ends.source_port).into()),
        Addresses::Unix(_) | Addresses::Unspecified => None,
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use ppp::v2::{Builder, PROTOCOL_PREFIX, Protocol, Type, Version};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_header_yields_its_client_and_leaves_the_request_unread(
            ip: std::net::IpAddr,
            is_local: bool,
            extension: Vec<u8>,
            request: Vec<u8>,
        ) {
            let client = SocketAddr::new(ip, 40_000);
            let ends = (client, SocketAddr::new(ip, 9092));
            let command = if is_local { Command::Local } else { Command::Proxy };
            let builder = Builder::with_addresses(Version::Two | command, Protocol::Stream, ends);
            let mut bytes = builder.write_tlv(Type::NoOp, &extension).unwrap().build().unwrap();
            bytes.extend(&request);

            let mut stream = bytes.as_slice();
            let address = read_header(&mut stream).now_or_never().unwrap().unwrap();
            prop_assert_eq!(address, if is_local { None } else { Some(client) });
            prop_assert_eq!(stream, request);
        }

        #[test]
        fn no_header_panics_or_is_read_beyond_the_limit(
            command in 0x20..0x23_u8,
            family in 0..5_u8,
            length in prop_oneof![0..300_u16, any::<u16>()],
            sent_bytes in 0..70_000_usize,
        ) {
            let mut bytes = PROTOCOL_PREFIX.to_vec();
            bytes.extend([command, (family << 4) | 1]);
            bytes.extend(length.to_be_bytes());
            bytes.resize(sent_bytes, 7);

            let mut stream = bytes.as_slice();
            prop_assert!(read_header(&mut stream).now_or_never().is_some());
            prop_assert!(sent_bytes - stream.len() <= MAX_HEADER_BYTES);
        }
    }
}

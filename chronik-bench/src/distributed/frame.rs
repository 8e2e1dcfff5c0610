//! One message on a connection: its length in four bytes, then JSON.

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A command line is the longest message.
const FRAME_BYTES_MAX: u32 = 64 << 10;

pub(crate) fn write(writer: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_vec(message)?;
    let length = u32::try_from(text.len()).unwrap_or(u32::MAX);
    check(length)?;
    writer.write_all(&[&length.to_be_bytes(), text.as_slice()].concat())?;
    writer.flush()
}

pub(crate) fn read<Message: DeserializeOwned>(reader: &mut impl Read) -> io::Result<Message> {
    let mut length = [0; 4];
    reader
        .read_exact(&mut length)
        .map_err(|failed| match failed.kind() {
            io::ErrorKind::UnexpectedEof => {
                io::Error::new(failed.kind(), "connection closed by the peer")
            }
            _ => failed,
        })?;

    let length = u32::from_be_bytes(length);
    check(length)?;
    let mut text = vec![0; length as usize];
    reader.read_exact(&mut text)?;
    Ok(serde_json::from_slice(&text)?)
}

fn check(length: u32) -> io::Result<()> {
    if length <= FRAME_BYTES_MAX {
        Ok(())
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a message of {length} bytes; {FRAME_BYTES_MAX} are allowed"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::distributed::Request;

    proptest! {
        #[test]
        fn messages_come_back_in_order_and_torn_ones_are_errors(
            messages in proptest::collection::vec(proptest::collection::vec(any::<String>(), 0..5), 1..5),
            torn in 1..4usize,
        ) {
            let mut bytes = Vec::new();
            for message in &messages {
                write(&mut bytes, message).unwrap();
            }
            let mut rest = bytes.as_slice();
            for message in &messages {
                prop_assert_eq!(&read::<Vec<String>>(&mut rest).unwrap(), message);
            }
            prop_assert!(rest.is_empty());
            let mut rest = &bytes[..bytes.len() - torn];
            let whole = std::iter::from_fn(|| read::<Vec<String>>(&mut rest).ok()).count();
            prop_assert_eq!(whole, messages.len() - 1);
        }

        #[test]
        fn arbitrary_bytes_are_rejected(
            length in prop_oneof![0..100u32, any::<u32>()],
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let bytes = [&length.to_be_bytes(), bytes.as_slice()].concat();
            let mut rest = bytes.as_slice();
            prop_assert!(read::<Request>(&mut rest).is_err());
            // A frame that declares an excessive length is rejected without reading its body.
            prop_assert!(length <= FRAME_BYTES_MAX || rest.len() == bytes.len() - 4);
        }
    }
}

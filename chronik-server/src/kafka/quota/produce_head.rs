//! The first fields of a produce request, which decide its turn while its records are still unread.

use crate::kafka::codec::header::HeaderPrefix;
use crate::kafka::codec::wire::{WireError, WireReader};

/// From this version on, a produce request has compact strings and tagged fields.
const FLEXIBLE_FROM: i16 = 9;

pub(super) struct ProduceHead {
    pub(super) client_id: Box<str>,
    /// How long the client waits for the response. With `acks=0` it expects none, and never sends the records again.
    pub(super) timeout_ms: Option<u64>,
}

impl ProduceHead {
    /// Reads the beginning of a frame, after its length prefix.
    pub(super) fn read(bytes: &[u8]) -> Result<ProduceHead, WireError> {
        let prefix = HeaderPrefix::read(bytes)?;
        let flexible = prefix.version >= FLEXIBLE_FROM;
        let (header, header_bytes) = prefix.complete(bytes, flexible)?;

        let mut body = WireReader::new(&bytes[header_bytes..], flexible);
        let _transactional_id = body.nullable_text()?;
        let acks = body.i16()?;
        let timeout_ms = u64::try_from(body.i32()?).unwrap_or(0);

        Ok(ProduceHead {
            client_id: header.client_id.unwrap_or_default(),
            timeout_ms: if acks == 0 { None } else { Some(timeout_ms) },
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Small values are plausible lengths and versions.
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(prop_oneof![Just(0_u8), 0..14_u8, any::<u8>()], 0..64)) {
            if let Ok(head) = ProduceHead::read(&bytes) {
                prop_assert!(head.client_id.len() < bytes.len());
            }
        }
    }
}

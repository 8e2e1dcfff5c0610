//! Peer frames: whatever decodes can be encoded, and decodes again to the same frame.

#![no_main]

use bytes::{Bytes, BytesMut};
use chronik_server::peer::frame::PeerFrame;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let Ok(frame) = PeerFrame::decode(Bytes::copy_from_slice(bytes)) else {
        return;
    };
    let mut written = BytesMut::new();
    frame.encode(&mut written);
    assert_eq!(written.len(), frame.encoded_len());
    assert_eq!(PeerFrame::decode(written.freeze()), Ok(frame));
});

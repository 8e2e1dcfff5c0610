//! Builds request frames by hand, for tests that open many sockets or send invalid bytes.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(crate) fn request(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend(key.to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(7i32.to_be_bytes());
    frame.extend((-1i16).to_be_bytes());
    frame.extend(body);
    frame
}

pub(crate) fn framed(frame: &[u8]) -> Vec<u8> {
    let mut bytes = (frame.len() as u32).to_be_bytes().to_vec();
    bytes.extend(frame);
    bytes
}

/// The first `sent` bytes of a produce request that announces a length of `announced`.
pub(crate) fn partial_produce(announced: usize, sent: usize) -> Vec<u8> {
    let mut bytes = (announced as u32).to_be_bytes().to_vec();
    bytes.extend(request(0, 3, &[]));
    bytes.resize(sent, 0);
    bytes
}

/// Raises the open file limit, because this process holds all the client sockets.
pub(crate) fn allow_files(files: u64) {
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= files) {
        return;
    }
    let raised = Rlimit {
        current: Some(files),
        maximum: limit.maximum,
    };
    setrlimit(Resource::Nofile, raised)
        .expect("a hard limit that allows enough sockets (ulimit -Hn)");
}

//! Speaks to the peer port of a node, and replaces its certificates.

use std::io::{Read, Write};
use std::net::SocketAddr;

use chronik_local::{Cluster, Node, Security, probe, wait};
use chronik_security::certificate::{Authority, Issued, Validity};
use chronik_security::credentials::Credentials;
use serde_json::Value;

use crate::support::security::{TIMEOUT, connector};

pub(crate) const ALL: [usize; 3] = [1, 2, 3];

/// The peer port of a node, and the cluster id that it reveals to other nodes.
pub(crate) fn peer_port(node: &Node) -> (SocketAddr, String) {
    let found = wait::until("the cluster id", TIMEOUT, || {
        let status = get(node, "/v1/node/status")?;
        let cluster_id = status["cluster_id"].as_str().filter(|id| !id.is_empty())?;
        let port = status["peer_address"].as_str()?.parse().ok()?;
        Some((port, cluster_id.to_owned()))
    });
    found.unwrap()
}

pub(crate) fn get(node: &Node, path: &str) -> Option<Value> {
    serde_json::from_str(&probe::http_ok(node.admin_endpoint()?, path)?).ok()
}

/// Returns what the port sends until it closes the connection.
pub(crate) fn exchange(port: SocketAddr, credentials: &Credentials, request: &[u8]) -> Vec<u8> {
    let connected = connector(credentials).connect(&port.to_string(), TIMEOUT);
    let mut stream = connected.unwrap();
    let mut response = Vec::new();
    // A refusal ends in an alert or a reset.
    _ = stream.write_all(request).and_then(|()| stream.flush());
    _ = stream.read_to_end(&mut response);
    response
}

pub(crate) fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

/// Opens a control lane to node 1, as a node without a cluster.
pub(crate) fn hello(claimed: u64) -> Vec<u8> {
    let [to, from, incarnation, boot] = [1, claimed, 0, 7].map(u64::to_le_bytes);
    let frame = [
        &b"\x01CHRK\x07\0\x07\0\0"[..],
        &to,
        &from,
        &incarnation,
        &boot,
        // The lengths of its cluster id and of its address.
        &[0, 0, 0],
    ];
    grpc_call("Stream", &frame.concat())
}

/// All that an HTTP/2 client sends for one message.
pub(crate) fn grpc_call(method: &str, message: &[u8]) -> Vec<u8> {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [
            &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..],
            payload,
        ]
        .concat()
    };

    let path = format!("/chronik.peer.v1.Peer/{method}");
    // HPACK for POST, http, the path and an authority.
    let headers = [
        &[0x83, 0x86, 4, path.len() as u8][..],
        path.as_bytes(),
        b"\x01\x01x",
    ];
    let data = [&[0, 0, 0, 0, message.len() as u8][..], message];

    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, &[]),
        frame(1, 4, 1, &headers.concat()),
        frame(0, 1, 1, &data.concat()),
    ]
    .concat()
}

pub(crate) fn new_authority() -> (Authority, Issued) {
    Authority::create(Validity::days(365)).unwrap()
}

/// Replaces the files of a node.
pub(crate) fn reissue(security: &Security, ca: &Authority, id: u32) {
    let issued = ca.issue_node(Some(id), "default", &["127.0.0.1"], Validity::days(100));
    let [cert, key] = security.node_paths(id);
    issued.unwrap().write(&cert, &key).unwrap();
}

/// Once every partition has its preferred leader.
pub(crate) fn leader_epochs(cluster: &Cluster, topic: &str) -> Vec<i32> {
    cluster.await_preferred_leaders(&ALL, topic).unwrap();
    let metadata = cluster.await_metadata(1, "metadata", |_| true).unwrap();
    let partitions = metadata.partitions(topic).iter();
    partitions.map(|partition| partition.leader_epoch).collect()
}

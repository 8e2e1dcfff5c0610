//! Tests handshakes and reloads on the peer port, over real sockets.

use std::fs;
use std::io;
use std::path::Path;

use chronik_security::certificate::{Authority, Validity};
use chronik_security::tls::AsyncStream;
use futures_util::FutureExt;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::config::{PEER_PORT, Sources};
use crate::telemetry::metrics::Listener;

type Side = (AsyncStream, Trust);

struct Node {
    dir: TempDir,
    tls: Tls,
    metrics: Arc<Metrics>,
}

/// An authority and its certificate.
struct Ca(Authority, String);

impl Ca {
    fn new() -> Ca {
        let (authority, issued) = Authority::create(Validity::days(100)).unwrap();
        Ca(authority, issued.cert)
    }

    fn issue(&self, dir: &Path, node: u32, days: u32) {
        let issued = self
            .0
            .issue_node(Some(node), "default", &["127.0.0.1"], Validity::days(days));
        issued
            .unwrap()
            .write(&dir.join("cert"), &dir.join("key"))
            .unwrap();
    }

    fn start(&self, node: u32, mode: &str) -> Node {
        let dir = tempfile::tempdir().unwrap();
        self.issue(dir.path(), node, 10);
        fs::write(dir.path().join("ca"), &self.1).unwrap();
        let file = |key: &str| {
            (
                format!("peer.{key}"),
                dir.path().join(key).display().to_string(),
            )
        };
        let mut flags = Vec::from(["cert", "key", "ca"].map(file));
        flags.push(("node.id".to_owned(), node.to_string()));
        flags.push(("peer.tls".to_owned(), mode.to_owned()));

        let sources = Sources {
            flags,
            ..Sources::default()
        };
        let config = sources.load().unwrap().config;
        let metrics = Arc::<Metrics>::default();
        let audit = Audit::start(&config.audit, metrics.clone()).unwrap();
        let tls = Tls::load(&config, audit, metrics.clone()).unwrap();
        Node { dir, tls, metrics }
    }
}

impl Node {
    async fn dial(&self, server: &Node, expected: Option<u32>) -> (io::Result<Side>, Option<Side>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (accepted, address) = listener.accept().await.unwrap();
        let dialing = self.tls.port(PEER_PORT);
        let serving = server.tls.port(PEER_PORT);
        let dial = async {
            let (mut stream, trust) = dialing.connect(client, expected).await?;
            stream.write_all(b"PRI").await?;
            stream.flush().await?;
            Ok((stream, trust))
        };
        tokio::join!(dial, serving.accept(accepted, address))
    }

    async fn reload(&self) -> Result<bool, TlsError> {
        self.tls.reload().await.remove(0).result
    }
}

#[tokio::test]
async fn a_node_is_known_by_its_certificate() {
    let ca = Ca::new();
    let one = ca.start(1, "require");
    let two = ca.start(2, "require");
    for expected in [Some(2), None] {
        let (dialed, accepted) = one.dial(&two, expected).await;
        assert!(dialed.unwrap().0.is_tls());
        let port = two.tls.port(PEER_PORT);
        let (stream, _) = accepted.unwrap();
        assert_eq!(
            port.verify_node(stream.peer_certificates(), None).unwrap(),
            "node-1.default.chronik"
        );
        assert!(
            port.verify_node(stream.peer_certificates(), Some(3))
                .is_err()
        );
    }

    let foreign = Ca::new().start(2, "require");
    for (server, expected, cause) in [
        (&two, Some(3), "lacks the name node-3"),
        (&foreign, None, "unknown CA"),
    ] {
        let (dialed, accepted) = one.dial(server, expected).await;
        let error = dialed.err().unwrap().to_string();
        assert!(error.contains(cause) && accepted.is_none(), "{error}");
        assert_eq!(
            server
                .metrics
                .tls
                .handshake_failures
                .at(Listener::Peer)
                .get(),
            1
        );
    }
}

#[tokio::test]
async fn plain_text_is_served_only_until_tls_is_required() {
    let ca = Ca::new();
    let accept = ca.start(1, "accept");
    let prefer = ca.start(2, "prefer");
    let (_dialed, accepted) = accept.dial(&prefer, Some(2)).await;
    let (mut stream, _) = accepted.unwrap();
    assert!(!stream.is_tls());
    assert_eq!(stream.read_u8().await.unwrap(), b'P');
    assert!(prefer.dial(&accept, Some(1)).await.1.unwrap().0.is_tls());
    assert!(
        accept
            .dial(&ca.start(3, "require"), Some(3))
            .await
            .1
            .is_none()
    );
}

#[tokio::test]
async fn bad_files_are_refused_once_and_the_previous_ones_stay() {
    let ca = Ca::new();
    let one = ca.start(1, "require");
    let two = ca.start(2, "require");
    let before = two.tls.certificates()[0].expires_at_s;
    assert_eq!(two.reload().await, Ok(false));
    ca.issue(two.dir.path(), 3, 20);
    for _ in 0..2 {
        assert!(
            two.reload()
                .await
                .unwrap_err()
                .to_string()
                .contains("lacks the name node-2")
        );
    }
    assert_eq!(two.metrics.tls.reload_failures.get(), 1);
    assert!(two.tls.certificates()[0].refused.is_some());
    assert!(two.metrics.tls.refused_ports.get() > 0);
    assert!(one.dial(&two, Some(2)).await.0.is_ok());

    ca.issue(two.dir.path(), 2, 20);
    assert_eq!(two.reload().await, Ok(true));
    let after = two.tls.certificates().remove(0);
    assert!(after.expires_at_s > before && after.refused.is_none());
    assert_eq!(two.metrics.tls.refused_ports.get(), 0);
    let series = format!("_seconds{{listener=\"peer\"}} {}\n", after.expires_at_s);
    assert!(two.metrics.render().contains(&series));
}

#[tokio::test]
async fn connections_lose_trust_when_their_authority_is_removed() {
    let old = Ca::new();
    let new = Ca::new();
    let one = old.start(1, "require");
    let two = old.start(2, "require");
    let (_, mut of_client) = one.dial(&two, Some(2)).await.1.unwrap();
    let (_, mut of_server) = two.dial(&one, None).await.0.unwrap();
    new.issue(two.dir.path(), 2, 10);

    for (authorities, is_lost) in [
        (format!("{}{}", old.1, new.1), false),
        (new.1.clone(), true),
    ] {
        fs::write(two.dir.path().join("ca"), authorities).unwrap();
        assert_eq!(two.reload().await, Ok(true));
        for trust in [&mut of_client, &mut of_server] {
            assert_eq!(trust.lost().now_or_never().is_some(), is_lost);
        }
    }
}

//! Tests certificates, their checks and real handshakes on loopback.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use proptest::prelude::*;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tempfile::TempDir;

use super::*;
use crate::certificate::{Authority, Description, Issued, Kind, Validity, now, write_public};
use crate::credentials::{Connector, Credentials};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A CA with a directory for its files.
struct Pki {
    directory: TempDir,
    authority: Authority,
}

impl Pki {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [cert, key] = ["ca.crt", "ca.key"].map(|name| directory.path().join(name));
        let (_, issued) = Authority::create(Validity::days(10)).unwrap();
        issued.write(&cert, &key).unwrap();
        let authority = Authority::load(&cert, &key).unwrap();
        Self {
            directory,
            authority,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn trust(&self) -> TlsFiles {
        TlsFiles {
            ca: Some(self.path("ca.crt")),
            ..TlsFiles::default()
        }
    }

    fn write(&self, name: &str, issued: &Issued) -> TlsFiles {
        let [cert, key] = ["crt", "key"].map(|ending| self.path(&format!("{name}.{ending}")));
        issued.write(&cert, &key).unwrap();
        TlsFiles {
            cert: Some(cert),
            key: Some(key),
            ..self.trust()
        }
    }

    fn node(&self, host: &str, validity: Validity) -> Issued {
        self.authority
            .issue_node(Some(1), "default", &[host], validity)
            .unwrap()
    }

    fn server(&self) -> TlsFiles {
        self.write("node", &self.node("127.0.0.1", Validity::days(20)))
    }

    fn client(&self, validity: Validity) -> Issued {
        self.authority.issue_client("alice", validity).unwrap()
    }

    fn revoke(&self, issued: &Issued) -> Option<PathBuf> {
        let crl = self
            .authority
            .create_crl(&[&issued.description.serial], Validity::days(1));
        write_public(&self.path("ca.crl"), &crl.unwrap()).unwrap();
        Some(self.path("ca.crl"))
    }
}

fn connector(files: TlsFiles) -> Connector {
    Connector::new(Credentials {
        tls: Some(files),
        sasl: None,
    })
    .unwrap()
}

/// Receives one byte from a server; returns what the client and the server say about it.
fn exchange(server: &TlsFiles, client_auth: ClientAuth, client: &Connector) -> [String; 2] {
    let config = server
        .load()
        .unwrap()
        .server_config(client_auth, &[])
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let served = thread::spawn(move || {
        let tls = rustls::ServerConnection::new(config).unwrap();
        let mut stream = rustls::StreamOwned::new(tls, listener.accept().unwrap().0);
        let sent = stream.write_all(b"x").and_then(|()| stream.flush());
        sent.map_err(|error| explain(&error).unwrap_or_default())
    });

    let connected = client
        .connect(&address, TIMEOUT)
        .map_err(|error| error.to_string());
    let received = connected.and_then(|mut stream| {
        stream
            .read_exact(&mut [0])
            .map_err(|error| explain(&error).unwrap_or_default())
    });
    [received, served.join().unwrap()].map(|outcome| outcome.err().unwrap_or("ok".to_owned()))
}

#[track_caller]
fn assert_refused<T>(result: Result<T, TlsError>, expected: &str) {
    let message = result.err().expect("a refusal").to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn a_client_must_have_the_key_of_its_certificate() {
    let pki = Pki::new();
    let server_files = pki.server().load().unwrap();
    let server_config = server_files
        .server_config(ClientAuth::Required, &[])
        .unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(pki.trust().ca.unwrap()).unwrap())
        .unwrap();

    pki.write("alice", &pki.client(Validity::days(1)));
    let certificate = CertificateDer::from_pem_file(pki.path("alice.crt")).unwrap();
    let other_key = rustls::pki_types::PrivateKeyDer::from_pem_file(pki.path("node.key")).unwrap();
    let other_key = provider().key_provider.load_private_key(other_key).unwrap();
    let stolen = Arc::new(CertifiedKey::new(vec![certificate], other_key));

    for version in rustls::ALL_VERSIONS {
        let config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[*version])
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(stolen.clone())));
        let name = server_name("127.0.0.1").unwrap();
        let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
        let mut server = rustls::ServerConnection::new(server_config.clone()).unwrap();

        let (mut client_socket, mut server_socket) = UnixStream::pair().unwrap();
        let served = thread::spawn(move || server.complete_io(&mut server_socket));
        _ = client.complete_io(&mut client_socket);
        let reason = explain(&served.join().unwrap().unwrap_err()).unwrap();
        assert!(reason.contains("not for the key that was used"), "{reason}");
    }
}

#[test]
fn a_bad_file_is_named_with_its_problem() {
    let pki = Pki::new();
    let good = pki.server();
    let with_key = |name: &str| TlsFiles {
        key: Some(pki.path(name)),
        ..good.clone()
    };
    assert_refused(with_key("bad").load(), "bad: the file does not exist");
    assert_refused(with_key("ca.key").load(), "ca.key: the key does not match");
    assert_refused(with_key("ca.crt").load(), "no `BEGIN PRIVATE KEY` section");

    for (content, expected) in [
        ("\n", "is empty"),
        ("-----BEGIN ENCRYPTED PRIVATE KEY-----\n", "is encrypted"),
        ("-----BEGIN PRIVATE KEY-----\nAAAA\n", "incomplete PEM"),
    ] {
        fs::write(pki.path("bad"), content).unwrap();
        assert_refused(with_key("bad").load(), expected);
    }

    assert_refused(TlsFiles { key: None, ..good }.load(), "set both");
    let mode = fs::metadata(pki.path("node.key"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn the_own_certificate_is_checked() {
    let pki = Pki::new();
    let name = node_name(Some(1), "default");
    let load = |issued: Issued| pki.write("own", &issued).load().unwrap();
    let good = load(pki.node("*.default.chronik", Validity::days(20)));
    assert_eq!(good.check_node(&name), Ok(()));
    assert_eq!(good.certificate().unwrap().kind, Kind::Node);

    let ca = Description::read(&pki.path("ca.crt")).unwrap().remove(0);
    assert_eq!(
        (ca.kind, good.expiry()),
        (Kind::Ca, Some(ca.validity.not_after))
    );

    let other = node_name(Some(2), "default");
    assert_eq!(good.check_server(&[&other]), Ok(()));
    assert_refused(good.check_node(&other), "lacks the name node-2");
    assert_refused(good.check_server(&["[::1]"]), "lacks the name [::1]");

    let future = Validity {
        not_before: now() + 1000,
        ..Validity::days(1)
    };
    for (issued, expected) in [
        (pki.node("a", Validity::expired()), "expired at"),
        (pki.node("a", future), "not valid before"),
        (pki.client(Validity::days(1)), "serverAuth"),
        (
            Pki::new().node("a", Validity::days(1)),
            "does not verify against `ca`",
        ),
    ] {
        assert_refused(load(issued).check_node(&name), expected);
    }
}

#[test]
fn both_sides_explain_a_refused_handshake() {
    let pki = Pki::new();
    let revoked = pki.client(Validity::days(1));
    let server = TlsFiles {
        crl: pki.revoke(&revoked),
        ..pki.server()
    };
    let foreign = Pki::new();
    for (client, expected) in [
        (
            pki.write("good", &pki.client(Validity::days(1))),
            ["ok", "ok"],
        ),
        (
            pki.trust(),
            ["requires a client certificate", "presented no certificate"],
        ),
        (
            pki.write("old", &pki.client(Validity::expired())),
            ["has expired", "expired at"],
        ),
        (pki.write("revoked", &revoked), ["is revoked", "is revoked"]),
        (
            pki.write("foreign", &foreign.client(Validity::days(1))),
            ["does not know the CA", "unknown CA"],
        ),
        (foreign.trust(), ["unknown CA", ""]),
    ] {
        let said = exchange(&server, ClientAuth::Required, &connector(client));
        assert!(
            said[0].contains(expected[0]) && said[1].contains(expected[1]),
            "{said:?}"
        );
    }

    let anonymous = connector(pki.trust());
    assert_eq!(
        exchange(&server, ClientAuth::Optional, &anonymous),
        ["ok", "ok"]
    );

    let elsewhere = pki.write("elsewhere", &pki.node("elsewhere", Validity::days(1)));
    assert!(
        exchange(&elsewhere, ClientAuth::None, &anonymous)[0].contains("lacks the name 127.0.0.1")
    );
}

#[test]
fn a_connector_follows_its_files_but_not_into_damage() {
    let old = Pki::new();
    let new = Pki::new();
    let client = connector(old.trust());
    fs::copy(new.path("ca.crt"), old.path("ca.crt")).unwrap();
    assert_eq!(
        exchange(&new.server(), ClientAuth::None, &client),
        ["ok", "ok"]
    );

    fs::write(old.path("ca.crt"), "").unwrap();
    assert_eq!(
        exchange(&new.server(), ClientAuth::None, &client),
        ["ok", "ok"]
    );
}

#[test]
fn a_stored_chain_is_verified_against_newer_files() {
    let pki = Pki::new();
    let issued = pki.node("a", Validity::days(1));
    let chain = [CertificateDer::from_pem_slice(issued.cert.as_bytes()).unwrap()];
    let name = server_name("a").unwrap();
    let before = pki.trust().load().unwrap();
    assert_eq!(before.fingerprint(), pki.trust().fingerprint());
    assert_eq!(before.verify_client(&chain), Ok(()));
    assert_eq!(before.verify_server(&chain, &name), Ok(()));

    assert_refused(before.verify_client(&[]), "no certificate");
    let files = TlsFiles {
        crl: pki.revoke(&issued),
        ..pki.trust()
    };
    assert_ne!(before.fingerprint(), files.fingerprint());

    assert_refused(files.load().unwrap().verify_client(&chain), "revoked");
    assert_refused(
        files.load().unwrap().verify_server(&chain, &name),
        "revoked",
    );
    assert_refused(
        Pki::new().trust().load().unwrap().verify_client(&chain),
        "unknown CA",
    );

    let crl = fs::read_to_string(pki.path("ca.crl")).unwrap();
    fs::write(pki.path("ca.crl"), crl.repeat(2)).unwrap();
    assert_refused(files.load(), "two CRLs");
}

#[test]
fn openssl_accepts_the_files_in_strict_mode() {
    let pki = Pki::new();
    pki.server();
    pki.write("alice", &pki.client(Validity::days(1)));
    pki.revoke(&pki.client(Validity::days(1)));

    for arguments in [
        "sslserver -verify_ip 127.0.0.1 node.crt",
        "sslclient node.crt alice.crt",
    ] {
        let output = Command::new("openssl")
            .current_dir(pki.directory.path())
            .args(
                "verify -x509_strict -CAfile ca.crt -CRLfile ca.crl -crl_check -purpose".split(' '),
            )
            .args(arguments.split(' '))
            .output()
            .expect("openssl is installed");
        assert!(output.status.success(), "{output:?}");
    }
}

proptest! {
    #[test]
    fn a_damaged_certificate_causes_no_panic(damage in prop::collection::vec(any::<(usize, u8)>(), 1..4)) {
        let (authority, _) = Authority::create(Validity::days(1)).unwrap();
        let issued = authority.issue_node(None, "default", &["::1"], Validity::days(1)).unwrap();
        let mut der = CertificateDer::from_pem_slice(issued.cert.as_bytes()).unwrap().to_vec();
        let length = der.len();
        for (position, byte) in damage {
            der[position % length] = byte;
        }
        let der = CertificateDer::from(der);
        Description::of(&der);
        has_exact_name(&der, "node.default.chronik");
    }
}

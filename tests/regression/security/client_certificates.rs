//! Client certificates as the `openssl` commands of Kafka's guides make them, presented by OpenSSL.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use chronik_local::wait;
use chronik_security::certificate::{Validity, write_public};

use crate::support::frames::{framed, request};
use crate::support::security::{TIMEOUT, secured_options};
use crate::support::{Broker, drive, test_dir};

const API_VERSIONS: i16 = 18;
const REVOKED_SERIAL: &[u8] = &[7];
const ACCEPTED: [&str; 4] = ["version-1", "ca-true", "pinned", "pinned-leaf"];
/// Each with what the log says about it.
const REFUSED: [(&str, &str); 10] = [
    ("expired", "expired at"),
    ("revoked", "is revoked"),
    ("server-only", "needs clientAuth"),
    ("critical", "UnsupportedCriticalExtension"),
    ("p-521", "issue it again for a P-256"),
    ("sha-1", "issue it again with SHA-256"),
    ("forged", "this side's CA file"),
    ("grandchild", "certificate is"),
    ("pinned-child", "trusted only for itself"),
    ("pinned-grandchild", "trusted only for itself"),
];

#[test]
fn certificates_that_kafka_accepts_are_accepted_or_explained() {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let files = security.dir();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("security/client_certificates.sh");
    drive("openssl", Command::new("sh").arg(script).current_dir(files));

    let crl = security
        .authority()
        .unwrap()
        .create_crl(&[REVOKED_SERIAL], Validity::days(1));
    write_public(&files.join("ca.crl"), &crl.unwrap()).unwrap();
    let options = options
        .with("tls.crl", files.join("ca.crl").to_str().unwrap())
        .with_listener("mutual", "ssl")
        .with("listener.mutual.client_auth", "required");
    fs::rename(files.join("clients.crt"), security.ca()).unwrap();
    let broker = Broker::of(options.start().unwrap(), dir);

    for name in ACCEPTED {
        assert!(is_served(&broker, files, name, "-tls1_3"), "{name}");
        assert!(is_served(&broker, files, name, "-tls1_2"), "{name}");
    }

    for (number, (name, reason)) in REFUSED.into_iter().enumerate() {
        assert!(!is_served(&broker, files, name, "-tls1_3"), "{name}");
        let warning = wait::until("the warning", TIMEOUT, || {
            let log = fs::read_to_string(broker.log()).unwrap();
            let mut warnings = log
                .lines()
                .filter(|line| line.contains("TLS handshake failed"));
            warnings.nth(number).map(str::to_owned)
        });
        let warning = warning.unwrap();
        assert!(warning.contains(reason), "{name}: {warning}");
    }
    assert!(!is_served(&broker, files, "p-521", "-tls1_2"));
    broker.finish();
}

/// Whether a client with this certificate gets a response.
fn is_served(broker: &Broker, files: &Path, name: &str, tls_version: &str) -> bool {
    let input = files.join("request");
    fs::write(&input, framed(&request(API_VERSIONS, 0, &[]))).unwrap();
    let certificate = format!("{name}.crt");
    let mut openssl = Command::new("openssl")
        .args([
            "s_client",
            "-quiet",
            tls_version,
            "-cipher",
            "DEFAULT@SECLEVEL=0",
        ])
        .args(["-connect", &broker.listener("mutual").to_string()])
        .args(["-cert", &certificate, "-cert_chain", &certificate])
        .args(["-key", &format!("{name}.key")])
        .current_dir(files)
        .stdin(File::open(&input).unwrap())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();

    let response = openssl.stdout.take().unwrap().read_exact(&mut [0; 4]);
    openssl.kill().unwrap();
    openssl.wait().unwrap();
    response.is_ok()
}

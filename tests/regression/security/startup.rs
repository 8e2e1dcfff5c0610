//! What a node refuses to start with, and what `config check` says about it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use chronik_local::foreign::run_within;
use chronik_local::{ChronikOptions, LocalError};
use chronik_security::certificate::{Authority, Validity};

use crate::support::security::TIMEOUT;
use crate::support::{Broker, coverage_environment, server, test_dir};

const FILES: &str =
    "--tls-cert node.crt --tls-key node.key --tls-ca ca.crt --kafka-protocol sasl_ssl";

fn run(dir: &Path, arguments: &str) -> Result<String, LocalError> {
    run_command(Command::new(server()), dir, arguments)
}

fn run_command(mut command: Command, dir: &Path, arguments: &str) -> Result<String, LocalError> {
    command.env_clear().envs(coverage_environment());
    command.current_dir(dir).args(arguments.split(' '));
    run_within("chronik-server", &mut command, TIMEOUT)
}

/// Both a start and `config check` exit with 2, say all of this, and create no data directory.
fn assert_refused(dir: &Path, flags: &str, expected: &[&str]) {
    for verb in ["start", "config check"] {
        let Err(LocalError::Command { status, output, .. }) = run(dir, &format!("{flags} {verb}"))
        else {
            panic!("`{verb}` accepted {flags}");
        };
        assert_eq!(status.code(), Some(2), "{verb}: {output}");
        assert!(
            expected.iter().all(|text| output.contains(text)),
            "{verb}: {output}"
        );
        assert!(!output.contains("hunter2") && !dir.join("chronik-data").exists());
    }
}

#[test]
fn a_port_beyond_loopback_needs_security_or_consent() {
    let dir = test_dir();
    let flags =
        "--admin-listen 0.0.0.0:0 --listener-lan-listen 0.0.0.0:0 --listener-lan-advertised a:1";
    let expected = [
        "listener admin",
        "listener lan",
        "chronikctl cert",
        "--insecure",
        "CHRONIK_SECURITY_INSECURE=true",
    ];
    assert_refused(dir.path(), flags, &expected);
    let checked = run(dir.path(), &format!("{flags} config check --insecure")).unwrap();
    assert_eq!(
        checked.matches("warning: other hosts can reach").count(),
        2,
        "{checked}"
    );

    let options = ChronikOptions::new(server(), dir.path())
        .with("listener.lan.listen", "0.0.0.0:0")
        .with("listener.lan.advertised", "a:1")
        .with("security.insecure", "true");
    Broker::of(options.start().unwrap(), dir).finish();
}

#[test]
fn bad_certificates_are_named_before_the_start() {
    let dir = test_dir();
    let path = |name: &str| dir.path().join(name);
    let valid = Validity::days(1);
    let [(ours, ca), (foreign, _)] = [(); 2].map(|()| Authority::create(valid).unwrap());
    ca.write(&path("ca.crt"), &path("ca.key")).unwrap();
    assert_refused(dir.path(), FILES, &["node.crt: the file does not exist"]);

    let node = |authority: &Authority, id, host: &str, validity| {
        authority
            .issue_node(Some(id), "default", &[host], validity)
            .unwrap()
    };
    let good = node(&ours, 1, "127.0.0.1", valid);
    let mut mismatched = good.clone();
    mismatched.key = ca.key.clone();

    for (issued, expected) in [
        (mismatched, "does not match"),
        (node(&foreign, 1, "127.0.0.1", valid), "does not verify"),
        (
            node(&ours, 1, "127.0.0.1", Validity::expired()),
            "expired at",
        ),
        (ours.issue_client("alice", valid).unwrap(), "serverAuth"),
        (
            node(&ours, 2, "127.0.0.1", valid),
            "lacks the name node-1.default.chronik",
        ),
        (
            node(&ours, 1, "elsewhere", valid),
            "lacks the name 127.0.0.1",
        ),
    ] {
        issued.write(&path("node.crt"), &path("node.key")).unwrap();
        assert_refused(dir.path(), FILES, &[expected]);
    }

    good.write(&path("node.crt"), &path("node.key")).unwrap();
    let check = |mode, flags: &str| {
        fs::set_permissions(path("node.key"), Permissions::from_mode(mode)).unwrap();
        run(dir.path(), &format!("{FILES} {flags}config check")).unwrap()
    };
    let checked = check(0o640, "--security-super-users User:CN=admin ");
    assert!(
        checked.starts_with("the configuration is valid"),
        "{checked}"
    );

    let checked = check(0o644, "");
    for warning in [
        "all users can read the secret in node.key",
        "has no administrator",
    ] {
        assert_eq!(checked.matches(warning).count(), 1, "{checked}");
    }
}

#[test]
fn missing_permissions_are_named_with_their_fix() {
    let dir = test_dir();
    let data = dir.path().join("data");
    let user = dir.path().join("user");
    fs::create_dir(&data).unwrap();
    fs::write(&user, "admin:hunter2\n").unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o500)).unwrap();
    fs::set_permissions(&user, Permissions::from_mode(0o200)).unwrap();

    for (arguments, code, advice) in [
        ("--node-data-dir data config check", 2, "chown -R"),
        (
            "--node-data-dir data --kafka-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0",
            70,
            "chown -R",
        ),
        (
            "--security-bootstrap-user-file user config check",
            2,
            "readable for the server's user",
        ),
    ] {
        let mut command = Command::new("setpriv");
        // Permissions must bind root too.
        command.arg(if rustix::process::geteuid().is_root() {
            "--bounding-set=-dac_override,-dac_read_search"
        } else {
            "--no-new-privs"
        });
        command.arg(server());
        let Err(LocalError::Command { status, output, .. }) =
            run_command(command, dir.path(), arguments)
        else {
            panic!("accepted: {arguments}");
        };

        assert!(
            status.code() == Some(code) && output.contains(advice),
            "{arguments}: {output}"
        );
    }
}

#[test]
fn the_bootstrap_user_file_is_needed_only_until_the_cluster_exists() {
    let dir = test_dir();
    let (file, flags) = (
        dir.path().join("user"),
        "--security-bootstrap-user-file user",
    );
    assert_refused(dir.path(), flags, &["cannot read user"]);
    fs::write(&file, "hunter2\n").unwrap();
    assert_refused(dir.path(), flags, &["NAME:PASSWORD"]);

    fs::write(&file, "admin:hunter2\n").unwrap();
    // Without enforcement, so that the test's probes need no login.
    let options = ChronikOptions::new(server(), dir.path())
        .with("security.bootstrap_user_file", "user")
        .with("security.initial_authorization", "off");
    let mut broker = Broker::of(options.start().unwrap(), dir);
    broker.stop().unwrap();
    fs::remove_file(&file).unwrap();
    broker.start().unwrap();
    broker.finish();
}

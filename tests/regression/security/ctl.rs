//! `chronikctl` with TLS and a login: secured local clusters, bad credentials, and the search for a leaked password.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use chronik_local::{ChronikOptions, KafkaOptions, Security, SecurityLevel, wait};
use chronik_security::certificate::{self, write_private};
use chronik_security::jwt::TestSigner;
use serde_json::json;

use crate::support::ctl::lock_local_ports;
use crate::support::home::{Home, WRONG_PASSWORD, find_files_with, open_terminal};
use crate::support::security::{TIMEOUT, secured_broker, secured_options};
use crate::support::{server, test_dir};

const CERTS: &str = ".local/share/chronik/clusters/local/certs";

/// Stops the local cluster even if the test fails.
struct Local {
    home: Home,
    _ports: std::fs::File,
}

impl Local {
    fn new() -> Local {
        Local {
            home: Home::new(),
            _ports: lock_local_ports(),
        }
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        _ = self.home.command("cluster down").output();
    }
}

#[test]
fn a_secured_local_cluster_works_refuses_bad_credentials_and_leaks_no_password() {
    let local = Local::new();
    let home = &local.home;
    let mut up = home.command("cluster up --secure --nodes 1");
    let up = home.finish(up.env_remove("WRONG").env("CHRONIK_LOG_LEVEL", "trace"));
    assert!(
        up.code == 0 && up.stdout.contains("kcat.properties"),
        "{up:?}"
    );
    let cluster = home.data("cluster up --nodes 1");
    let security = Security::open(&home.path(CERTS), SecurityLevel::Full).unwrap();
    let admin = cluster["admin"][0].as_str().unwrap();

    home.check_round_trip();
    assert!(
        home.succeed("context validate")
            .contains("logged in as User:admin")
    );
    assert!(
        home.succeed("tui --snapshot --view raft")
            .contains("as admin (admin)")
    );
    // The admin API names the Kafka listener.
    home.succeed(&format!(
        "topic describe greetings --admin https://{admin}/ -c local"
    ));
    home.succeed("status");
    home.succeed("cert reload --yes");
    home.succeed("snapshot create --yes");
    let diagnosis = home.data("doctor");
    assert_eq!(diagnosis["gaps"], json!([]));
    for code in [
        "INSECURE_PORT",
        "ACLS_NOT_ENFORCED",
        "CERTIFICATE_",
        "RELOAD_FAILED",
    ] {
        assert!(!diagnosis.to_string().contains(code), "{diagnosis}");
    }
    check_prompt(home, &security, admin);
    check_refusals(home, admin, cluster["bootstrap"].as_str().unwrap());

    home.succeed("bundle create --save bundle.tar.gz");
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["-xzf", "bundle.tar.gz"])
            .current_dir(home.dir.path())
            .status()
            .unwrap()
            .success()
    );
    assert!(
        fs::read_to_string(home.path("security-status.json"))
            .unwrap()
            .contains("enforce")
    );
    for name in ["cmdline", "environ"] {
        let content = fs::read(format!("/proc/{}/{name}", cluster["nodes"][0]["pid"])).unwrap();
        fs::write(home.path(name), content).unwrap();
    }
    home.succeed("cluster down");

    let header = security.admin().authorization().unwrap();
    let secrets = [
        security.password().expose(),
        header.expose().trim_start_matches("Basic "),
        WRONG_PASSWORD,
    ];
    let intended = [
        "admin.password",
        "bootstrap-user",
        "java.properties",
        "kcat.properties",
    ];
    let intended = intended.map(|name| home.path(CERTS).join(name));
    assert_eq!(find_files_with(&secrets, home.dir.path()), intended);
    for file in intended
        .iter()
        .chain([&home.path(".config/chronik/config.toml")])
    {
        assert_eq!(
            fs::metadata(file).unwrap().permissions().mode() & 0o777,
            0o600,
            "{file:?}"
        );
    }
}

fn check_refusals(home: &Home, admin: &str, kafka: &str) {
    home.succeed("cert create-ca");
    home.succeed(&format!(
        "context add plain --admin {admin} --server {kafka}"
    ));

    for line in ["status", "consume greetings"] {
        home.fail(
            &format!("{line} --password-from env:WRONG"),
            1,
            "check the password of admin",
        );
        home.fail(&format!("{line} --tls-ca certs/ca.crt"), 1, "unknown CA");
        home.fail(&format!("{line} -c plain"), 1, "expects TLS");
    }

    let anonymous = format!("-c plain --tls-ca {CERTS}/ca.crt");
    home.fail(&format!("status {anonymous}"), 1, "log in with --sasl-user");
    home.fail(
        &format!("consume greetings {anonymous}"),
        3,
        "log in with --sasl-user",
    );
    home.fail(
        "context validate --password-from env:WRONG",
        10,
        "check the password of admin",
    );
    home.fail("status --sasl-user bob", 2, "no password for user bob");
    home.fail(
        &format!("status --password-from {WRONG_PASSWORD}"),
        2,
        "never holds one",
    );

    // A certificate of the right CA, whose principal has no role.
    home.succeed(&format!(
        "cert create-client bob --certs-dir {CERTS} --ca-key {CERTS}/ca.key"
    ));
    home.fail(
        &format!("status --tls-cert {CERTS}/client-bob.crt --tls-key {CERTS}/client-bob.key"),
        1,
        "role",
    );

    // The current context's credentials do not go to another address.
    let elsewhere = home.data("context show --admin 127.0.0.9:1");
    assert!(elsewhere["sasl_user"].is_null(), "{elsewhere}");
    let by_name = admin.replace("127.0.0.1", "localhost");
    home.fail(&format!("status --admin {by_name}"), 1, "add -c local");
}

/// Types the password once the prompt has appeared. The terminal's output goes into the transcript.
fn check_prompt(home: &Home, security: &Security, admin: &str) {
    home.succeed(&format!(
        "context add prompt --admin {admin} --tls-ca {CERTS}/ca.crt --sasl-user admin"
    ));
    let (master, terminal) = open_terminal();
    let mut command = home.command("topic list -c prompt");
    command
        .stdin(terminal.try_clone().expect("a descriptor"))
        .stderr(terminal)
        .stdout(Stdio::null());

    let mut child = command.spawn().expect("chronikctl starts");
    drop(command);
    let mut shown = Vec::new();
    BufReader::new(&master)
        .read_until(b':', &mut shown)
        .expect("a prompt");
    assert_eq!(shown, b"Password for admin:");

    writeln!(&master, "{}", security.password().expose()).expect("a terminal takes it");
    let status = wait::until("chronikctl to exit", TIMEOUT, || {
        child.try_wait().expect("a status")
    });

    // A terminal that was closed reads as an error.
    _ = (&master).read_to_end(&mut shown);
    assert!(
        status.expect("one prompt").success(),
        "{}",
        String::from_utf8_lossy(&shown)
    );

    (&home.transcript)
        .write_all(&shown)
        .expect("space on the disk");
}

/// The flags for these admin addresses and the administrator's password.
fn password_flags(admin: &str, security: &Security) -> String {
    let ca = security.ca();
    let password = security.password_file();
    format!(
        "--admin {admin} --tls-ca {} --sasl-user admin --password-from file:{}",
        ca.display(),
        password.display()
    )
}

#[test]
fn a_node_that_has_refused_its_key_is_not_restarted() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    let flags = password_flags(&broker.admin_address().unwrap().to_string(), &security);
    let [_, key] = security.node_paths(1);
    let good = fs::read(&key).unwrap();
    fs::write(&key, "damaged").unwrap();
    home.finish(&mut home.command(&format!("cert reload --yes {flags}")));

    for line in [
        "node restart-check 1",
        "cluster rolling-restart --exec false --force-unsafe --yes",
    ] {
        for part in ["RELOAD_FAILED", "node-1.key"] {
            home.fail(&format!("{line} {flags}"), 11, part);
        }
    }

    fs::write(&key, good).unwrap();
    home.succeed(&format!("cert reload --yes {flags}"));
    home.succeed(&format!(
        "cluster rolling-restart --exec false --force-unsafe --dry-run {flags}"
    ));
    broker.finish();
}

#[test]
fn a_node_that_waits_for_its_cluster_says_how_to_log_in_and_reports_no_failover() {
    let home = Home::new();
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    let mut cluster = options.cluster(3).unwrap();
    cluster.spawn(&[1]).unwrap();
    let log = wait::until("the other nodes to be missed", TIMEOUT, || {
        let log = fs::read_to_string(cluster.node(1).log()).ok()?;
        (log.contains("is not available yet") && log.contains("node is unreachable")).then_some(log)
    });
    let log = log.unwrap();
    assert!(
        !log.contains("electing new leaders") && !log.contains("suspected of failure"),
        "{log}"
    );

    let admin = [1, 2].map(|id| cluster.node(id).admin_address().unwrap().to_string());
    let flags = password_flags(&admin.join(","), &security);
    home.fail(
        &format!("doctor {flags}"),
        3,
        "--tls-cert FILE --tls-key FILE",
    );
    let client = security.dir().join("client-admin").display().to_string();
    let diagnosis = home.data(&format!(
        "doctor --admin {} --tls-ca {} --tls-cert {client}.crt --tls-key {client}.key",
        admin[0],
        security.ca().display()
    ));
    assert!(
        !diagnosis.to_string().contains("ACLS_NOT_ENFORCED"),
        "{diagnosis}"
    );

    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "--cacert"])
        .arg(security.ca());
    let anonymous = curl
        .arg(format!("https://{}/readyz", admin[0]))
        .output()
        .unwrap();
    let body = String::from_utf8_lossy(&anonymous.stdout);
    assert!(body.contains("log in to see the reasons"), "{anonymous:?}");
}

#[test]
fn a_running_consumer_logs_in_with_a_replaced_token() {
    let home = Home::new();
    let signer = TestSigner::new("key");
    fs::write(home.path("jwks"), signer.jwks()).unwrap();
    let (broker, security) = secured_broker(|options| {
        options
            .with("kafka.mechanisms", "SCRAM-SHA-256,OAUTHBEARER")
            .with("oauth.jwks", &home.path("jwks").to_string_lossy())
            .with("oauth.issuer", "issuer")
            .with("oauth.audience", "chronik")
    });

    let issue = |user: &str| {
        let claims = json!({ "iss": "issuer", "aud": "chronik", "sub": user, "exp": certificate::now() + 3600 });
        write_private(&home.path("token"), &signer.sign(&claims).into()).unwrap();
    };
    issue(Security::ADMIN);
    fs::copy(security.ca(), home.path("ca.crt")).unwrap();

    let kafka = broker.bootstrap();
    home.succeed(&format!(
        "context add jwt -b {kafka} --tls-ca ca.crt --token-from file:token"
    ));
    home.check_round_trip();

    let mut consume = home.command("consume greetings -f");
    let mut child = consume
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut first = [0; 6];
    child
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut first)
        .unwrap();

    // The refusal shows that the new token is in use.
    issue("stranger");
    let exited = wait::until("the consumer to be denied", TIMEOUT, || {
        child.try_wait().unwrap()
    });
    _ = child.kill();

    let error = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(exited.is_ok() && error.contains(" can-i"), "{error}");
    broker.finish();
}

#[test]
#[ignore = "full: restarts three nodes twice, and adds a fourth"]
fn a_secured_local_cluster_runs_the_demo_restarts_grows_and_is_reset() {
    let local = Local::new();
    let home = &local.home;
    let cluster = home.data("cluster up --secure --demo");
    home.succeed("consume shop.orders -f -n 1");
    let mut script = String::new();
    for node in cluster["nodes"].as_array().unwrap() {
        script += &format!(
            "[ $NODE_ID = {} ] && kill -9 {}\n",
            node["node_id"], node["pid"]
        );
    }
    // Until the killed process is gone, `cluster up` starts nothing.
    script += "until chronikctl cluster up | /bin/grep -q 'were started'; do :; done\n";
    let restart = home.finish(
        home.command("cluster rolling-restart --yes")
            .args(["--exec", &script]),
    );
    assert_eq!(restart.code, 0, "{restart:?}");
    home.succeed("cluster down");
    assert!(home.data("cluster up")["security"].is_object());
    home.succeed("wait healthy --within 1m");

    home.succeed(&format!(
        "cert create-node 4 --hosts 127.0.0.1 --certs-dir {CERTS} --ca-key {CERTS}/ca.key"
    ));
    let file = |name: &str| home.path(CERTS).join(name).display().to_string();
    fs::create_dir(home.path("node-4")).unwrap();
    let fourth = ChronikOptions::new(server(), home.path("node-4"))
        .with("node.id", "4")
        .with(
            "cluster.join",
            cluster["nodes"][0]["peer"].as_str().unwrap(),
        )
        .with("tls.cert", &file("node-4.crt"))
        .with("tls.key", &file("node-4.key"))
        .with("tls.ca", &file("ca.crt"))
        .with("kafka.protocol", "sasl_ssl")
        .launch(chronik_local::Listeners::free().unwrap());
    let fourth = fourth.unwrap().spawn().unwrap();
    home.succeed("wait healthy --within 1m --expect-nodes 4");
    drop(fourth);

    home.succeed("cluster reset --yes");
    home.succeed("cluster up");
    home.check_round_trip();
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn the_kafka_verbs_work_with_a_secured_apache_kafka() {
    let home = Home::new();
    let security = Security::open(&home.path("certs"), SecurityLevel::Full).unwrap();
    let kafka = KafkaOptions::new(home.dir.path())
        .secured(&security)
        .start()
        .unwrap();
    let login = "--tls-ca certs/ca.crt --sasl-user admin --password-from file:certs/admin.password";
    home.succeed(&format!(
        "context add kafka -b {} {login}",
        kafka.bootstrap()
    ));
    home.check_round_trip();
    home.succeed("group list --sasl-mechanism SCRAM-SHA-512");

    home.fail(
        "topic list --password-from env:WRONG",
        1,
        "authentication failed",
    );
}

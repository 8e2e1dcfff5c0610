//! Connecting from a bootstrap address, with the properties files of other clients, and with one context for all tools.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};

use chronik_local::Security;
use chronik_security::certificate;
use chronik_security::credentials::Credentials;
use chronik_security::jwt::TestSigner;
use serde_json::json;

use crate::support::ctl::Ended;
use crate::support::home::{Home, find_files_with};
use crate::support::security::secured_broker;
use crate::support::{bench, chaos, tolerant_options};

fn write_java_properties(home: &Home, name: &str, credentials: &Credentials, bootstrap: &str) {
    let properties = credentials.java_properties().expect("properties");
    let text = format!("bootstrap.servers={bootstrap}\n{}", properties.expose());
    fs::write(home.path(name), text).expect("a file");
}

#[test]
fn the_admin_port_is_discovered_and_used_only_if_it_is_the_clusters_own() {
    let home = Home::new();
    let mut first = tolerant_options(&home.dir).cluster(1).unwrap();
    first.start().unwrap();
    let kafka = first.bootstrap();
    home.succeed(&format!("-b {kafka} raft status"));
    home.fail(
        &format!("-b {kafka} --admin none snapshot list"),
        2,
        "needs Chronik's admin port",
    );

    // The second cluster advertises the admin address of the first.
    let other_home = Home::new();
    let admin = first.node(1).admin_address().unwrap().to_string();
    let options = tolerant_options(&other_home.dir)
        .with("cluster.id", "second")
        .with("admin.advertised", &admin);
    let mut second = options.cluster(1).unwrap();
    second.start().unwrap();
    home.succeed(&format!("context add second -b {}", second.bootstrap()));
    home.fail("snapshot list", 2, "belongs to another cluster");
    assert!(
        home.succeed("context validate")
            .contains("Chronik, Kafka port only")
    );
    home.check_round_trip();
    assert_eq!(
        home.succeed(&format!(
            "context show --columns prompt --no-headers -b {kafka}"
        )),
        "default\n"
    );

    first.stop().unwrap();
    second.stop().unwrap();
}

#[test]
fn the_files_of_kafkas_tools_and_of_kcat_are_enough_to_log_in() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    let kafka = broker.bootstrap();
    let password = security.password().expose();
    write_java_properties(&home, "client.properties", &security.admin(), &kafka);
    let mut kcat = format!("metadata.broker.list={kafka}\nlinger.ms=5\n");
    for (name, value) in security.admin().kafka_properties() {
        kcat += &format!("{name}={}\n", value.expose());
    }
    fs::write(home.path("kcat.conf"), &kcat).unwrap();

    // The discovered admin port gets the same TLS settings and login.
    assert_eq!(home.data("whoami -F kcat.conf")["principal"], "User:admin");
    home.succeed("context add java --command-config client.properties");
    home.check_round_trip();

    home.fail(
        "topic list -X sasl.username=stranger",
        1,
        "authentication failed",
    );
    home.fail(
        "topic list --sasl-user stranger",
        2,
        "no password for user stranger",
    );
    home.fail(
        &format!("topic list -X sasl.password={password}"),
        2,
        "not accepted on the command line",
    );
    home.fail(
        "-X security.protocol=SSL topic list -X sasl.username=a",
        2,
        "all -X flags together",
    );
    home.fail(
        "topic list -c java -X bootstrap.servers=127.0.0.1:1",
        2,
        "different addresses",
    );
    fs::write(home.path("kcat.conf"), kcat + "ssl.ca.locaton=ca.crt\n").unwrap();
    home.fail("topic list -F kcat.conf", 2, "ssl.ca.locaton is unknown");

    let intended = [home.path("client.properties"), home.path("kcat.conf")];
    assert_eq!(find_files_with(&[password], home.dir.path()), intended);
    broker.finish();
}

#[test]
#[ignore = "full: runs Java's keytool"]
#[expect(
    clippy::disallowed_methods,
    reason = "chronikctl must find the keytool that this test runs"
)]
fn a_java_trust_store_is_read_through_keytool() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    write_java_properties(
        &home,
        "pem.properties",
        &security.admin(),
        &broker.bootstrap(),
    );
    let login = fs::read_to_string(home.path("pem.properties")).unwrap();

    for kind in ["JKS", "PKCS12"] {
        let mut keytool = Command::new("keytool");
        keytool.args([
            "-importcert",
            "-noprompt",
            "-storepass",
            "changeit",
            "-storetype",
            kind,
        ]);
        keytool
            .arg("-keystore")
            .arg(home.path(kind))
            .arg("-file")
            .arg(security.ca());
        assert_eq!(home.finish(&mut keytool).code, 0);
        let store = format!(
            "ssl.truststore.type={kind}\nssl.truststore.location={kind}\nssl.truststore.password=changeit\n"
        );
        fs::write(home.path("client.properties"), format!("{login}{store}")).unwrap();

        // The PATH of these commands has no keytool.
        home.fail("topic list -F client.properties", 2, "--tls-ca ca.pem");
        let listed = home.finish(
            home.command("topic list -F client.properties")
                .env("PATH", std::env::var_os("PATH").unwrap()),
        );
        assert_eq!(listed.code, 0, "{listed:?}");
    }
    broker.finish();
}

/// Answers one HTTP request, and returns its text.
fn serve_once(listener: &TcpListener, status: &str, body: &str) -> JoinHandle<String> {
    let listener = listener.try_clone().expect("a socket");
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a connection");
        let mut reader = BufReader::new(&stream);
        let mut request = String::new();
        while reader.read_line(&mut request).expect("a header") > "\r\n".len() {}

        let length = request
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let length: u64 = length.expect("a length").parse().expect("a number");
        reader
            .take(length)
            .read_to_string(&mut request)
            .expect("a body");
        (&stream)
            .write_all(response.as_bytes())
            .expect("a response");
        request
    })
}

#[test]
fn a_token_comes_from_the_client_credentials_grant() {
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
    let claims = json!({ "iss": "issuer", "aud": "chronik", "sub": Security::ADMIN, "exp": certificate::now() + 3600 });
    let granted = json!({ "access_token": signer.sign(&claims), "expires_in": 3600 }).to_string();

    let provider = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = provider.local_addr().unwrap();
    let ca = fs::read_to_string(security.ca())
        .unwrap()
        .trim()
        .replace('\n', " \\\n");
    let properties = format!(
        "security.protocol=SASL_SSL
        ssl.truststore.certificates={ca}
        sasl.mechanism=OAUTHBEARER
        sasl.oauthbearer.token.endpoint.url=http://{endpoint}/token
        sasl.jaas.config=OAuthBearerLoginModule required clientId='id' clientSecret='secret' scope='a b' extension_pool='p-1';"
    );
    fs::write(home.path("client.properties"), properties).unwrap();
    home.succeed(&format!(
        "context add oauth -F client.properties -b {}",
        broker.bootstrap()
    ));

    let request = serve_once(&provider, "200 OK", &granted);
    assert_eq!(home.data("whoami")["principal"], "User:admin");
    let request = request.join().unwrap();
    assert!(
        request.contains("authorization: Basic aWQ6c2VjcmV0\r\n"),
        "{request}"
    );
    assert!(
        request.ends_with("\r\ngrant_type=client_credentials&scope=a+b"),
        "{request}"
    );

    // The broker ignores extensions, so only an invalid one shows that they reach the login.
    serve_once(&provider, "200 OK", &granted);
    home.fail(
        "topic list -X sasl.oauthbearer.extensions=auth=x",
        1,
        "a SASL extension needs",
    );
    serve_once(
        &provider,
        "401 Unauthorized",
        r#"{"error":"invalid_client"}"#,
    );
    home.fail("topic list", 1, "invalid_client");
    home.fail(
        "topic list -X sasl.oauthbearer.token.endpoint.url=http://provider.invalid/",
        2,
        "https://",
    );
    broker.finish();
}

fn run_tool(home: &Home, mut tool: Command, line: &str) -> Ended {
    tool.args(line.split(' '))
        .current_dir(home.dir.path())
        .stdin(Stdio::null());
    home.finish(
        tool.env("HOME", home.dir.path())
            .env_remove("XDG_CONFIG_HOME"),
    )
}

#[test]
fn the_bench_and_the_chaos_tool_obey_a_named_context() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    write_java_properties(
        &home,
        "client.properties",
        &security.admin(),
        &broker.bootstrap(),
    );
    home.succeed("context add guarded -F client.properties --protect");
    home.succeed("context add frozen -F client.properties --read-only");
    let run_bench = |line: &str| run_tool(&home, Command::new(bench()), line);
    let assert_both_refuse = |flags: &str, reason: &str| {
        let fault = run_tool(
            &home,
            Command::new(chaos()),
            &format!("run healthy {flags}"),
        );
        for ended in [run_bench(&format!("run {flags}")), fault] {
            assert!(
                ended.code == 2 && ended.stderr.contains(reason),
                "{flags}: {ended:?}"
            );
        }
    };

    assert_eq!(
        run_bench("run").code,
        2,
        "the current context is no default"
    );
    assert_both_refuse("-c frozen --confirm frozen", "READ_ONLY");
    assert_both_refuse("-c guarded", "PROTECTED");
    assert_both_refuse("-c guarded --confirm frozen", "WRONG_CONFIRMATION");

    // On a busy machine the measurement may be invalid, so the records show that the load has run.
    let load = run_bench(
        "run -c guarded --confirm guarded --min-free-disk 0 --topic load --partitions 1 --warmup 0s --messages 10",
    );
    let verified = run_bench("verify load -c frozen");
    assert!(
        verified.code == 0 && !verified.stdout.contains(": 0 records"),
        "{load:?} {verified:?}"
    );
    let secrets = [security.password().expose()];
    assert_eq!(
        find_files_with(&secrets, home.dir.path()),
        [home.path("client.properties")]
    );

    let file = home.path(".config/chronik/config.toml");
    let pinned = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        pinned.replace("cluster_id = \"", "cluster_id = \"not-"),
    )
    .unwrap();
    assert_both_refuse("-c guarded --confirm guarded", "is for cluster not-");

    assert!(
        home.succeed("context delete guarded")
            .contains("no context is current")
    );
    assert_both_refuse("-c guarded", "there is no context");
    broker.finish();
}

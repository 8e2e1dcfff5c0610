//! The admin port of a secured node: who may call what, how callers log in, and what the audit log says.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use bytes::Bytes;
use chronik_admin::client::Client;
use chronik_admin::v1::EventsRequest;
use chronik_admin::{AdminError, Code, DESCRIPTOR, METHODS, Method, Role, Verb};
use chronik_local::foreign::run_within;
use chronik_local::{ChronikOptions, LocalError, Security, SecurityLevel, probe, wait};
use chronik_security::certificate::{self, Description, Validity};
use chronik_security::credentials::{Credentials, Sasl};
use chronik_security::jwt::TestSigner;
use http_body_util::Full;
use prost::Message;
use prost_types::FileDescriptorSet;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

use crate::support::security::{TIMEOUT, admin_client, secured_options};
use crate::support::{Broker, counter, test_dir};

const PASSWORD: &str = "planted:hunter2";

/// A secured node with an audit file.
struct Fixture {
    broker: Broker,
    security: Security,
    runtime: Runtime,
}

/// A request of either transport.
#[derive(Debug)]
struct Request {
    verb: Verb,
    path: String,
    is_grpc: bool,
    body: Vec<u8>,
}

impl Fixture {
    fn start(configure: impl FnOnce(ChronikOptions, &Security) -> ChronikOptions) -> Fixture {
        let dir = test_dir();
        let (options, security) = secured_options(&dir);
        let options = options.with("audit.file", &text(&dir.path().join("audit.log")));
        let node = configure(options, &security).start().unwrap();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        Fixture {
            broker: Broker::of(node, dir),
            security,
            runtime: runtime.enable_all().build().unwrap(),
        }
    }

    fn connect(&self, credentials: &Credentials) -> Client {
        self.runtime
            .block_on(admin_client(&self.broker, credentials))
            .unwrap()
    }

    /// A GET if the body is null, otherwise a POST.
    fn call(&self, client: &Client, path: &str, body: Value) -> (u16, Value) {
        let (verb, body) = match body {
            Value::Null => ("GET", String::new()),
            body => ("POST", body.to_string()),
        };
        let (status, body) = self
            .runtime
            .block_on(client.http(verb, path, body))
            .unwrap();
        (status, serde_json::from_slice(&body).unwrap())
    }

    fn as_admin(&self, path: &str, body: Value) -> Value {
        let (status, response) = self.call(&self.connect(&self.security.admin()), path, body);
        assert_eq!(status, 200, "{path}: {response}");
        response
    }

    /// Creates the API token `name` for the principal `User:name`.
    fn create_token(&self, name: &str, role: Option<Role>) -> String {
        let principal = format!("User:{name}");
        if let Some(role) = role {
            self.as_admin(
                "/v1/security/roles/set",
                json!({"principal": principal, "role": role}),
            );
        }

        let created = self.as_admin(
            "/v1/security/tokens/create",
            json!({"name": name, "principal": principal}),
        );
        created["token"].as_str().unwrap().to_owned()
    }

    fn connect_with_token(&self, token: &str) -> Client {
        self.connect(&Credentials {
            sasl: Some(Sasl::Token(token.into())),
            ..self.security.anonymous()
        })
    }

    /// Sends a few requests at a time, because a failed login takes 100 ms. Returns those with an unexpected HTTP status,
    /// to which gRPC's codes are converted.
    fn unexpected(
        &self,
        client: &Client,
        id: &str,
        requests: &[Request],
        is_expected: impl Fn(u16) -> bool,
    ) -> Vec<String> {
        let mut unexpected = Vec::new();
        for chunk in requests.chunks(8) {
            let mut calls = JoinSet::new();
            for request in chunk {
                let response = client.channel().call(request.to_http(client, id));
                let name = format!("{request:?}");
                let call = async move {
                    let response = response.await.unwrap();
                    let error = Status::from_header_map(response.headers()).map(AdminError::from);
                    (
                        name,
                        error.map_or(response.status().as_u16(), |error| error.code.http()),
                    )
                };
                calls.spawn_on(call, self.runtime.handle());
            }

            let statuses = self.runtime.block_on(calls.join_all()).into_iter();
            let statuses = statuses.filter(|(_, status)| !is_expected(*status));
            unexpected.extend(statuses.map(|(name, status)| format!("{status}: {name}")));
        }

        unexpected
    }

    fn curl(&self, path: &str, options: &[&str]) -> Result<String, LocalError> {
        let mut curl = Command::new("curl");
        curl.args([
            "-sSi",
            "--noproxy",
            "*",
            "--cacert",
            &text(&self.security.ca()),
        ]);
        let url = format!("https://{}{path}", self.broker.admin_address().unwrap());
        run_within("curl", curl.args(options).arg(url), TIMEOUT)
    }

    /// All events so far. The file is written in order, so they precede that of one more change.
    fn audit_lines(&self) -> Vec<Value> {
        self.as_admin(
            "/v1/security/reload-certificates",
            json!({"request_id": "last-change"}),
        );

        let read = || fs::read_to_string(self.broker.dir().join("audit.log")).ok();
        let is_complete = |text: &String| text.contains("last-change") && text.ends_with('\n');
        let text = wait::until("the last audit line", TIMEOUT, || {
            read().filter(is_complete)
        })
        .unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

impl Request {
    /// The method by HTTP and by gRPC. Without `dry_run`, some would change the cluster if they were let through.
    fn both(method: &Method, dry_run: bool) -> [Request; 2] {
        let field = dry_run_field(method).filter(|_| dry_run);
        let json = match (method.verb, field, method.rpc) {
            (Verb::Get, _, _) => "",
            (_, Some(_), _) => r#"{"dry_run":true}"#,
            (_, None, "Create" | "Delete" | "DeleteToken") => r#"{"name":"viewer"}"#,
            (_, None, "SetUser") => r#"{"name":"intruder","password":"x"}"#,
            (_, None, "SetRole") => r#"{"principal":"User:none","role":"admin"}"#,
            (_, None, "DeleteAcls") => r#"{"filters":[{}]}"#,
            (_, None, "SetMode") => r#"{"mode":"off"}"#,
            (_, None, _) => "{}",
        };

        let mut grpc = Request::grpc(&format!(
            "/chronik.admin.v1.{}/{}",
            method.service, method.rpc
        ));
        if let Some(number) = field {
            grpc.body = vec![0, 0, 0, 0, 2, number << 3, 1];
        }

        let http = Request {
            verb: method.verb,
            body: json.into(),
            ..Request::get(method.path)
        };
        [http, grpc]
    }

    fn get(path: &str) -> Request {
        Request {
            verb: Verb::Get,
            path: path.to_owned(),
            is_grpc: false,
            body: Vec::new(),
        }
    }

    /// With an empty message.
    fn grpc(path: &str) -> Request {
        Request {
            verb: Verb::Post,
            path: path.to_owned(),
            is_grpc: true,
            body: vec![0; 5],
        }
    }

    fn to_http(&self, client: &Client, id: &str) -> hyper::Request<Body> {
        hyper::Request::builder()
            .method(if self.verb == Verb::Get {
                "GET"
            } else {
                "POST"
            })
            .uri(format!("https://{}{}", client.address(), self.path))
            .header(
                "content-type",
                if self.is_grpc {
                    "application/grpc"
                } else {
                    "application/json"
                },
            )
            .header("x-request-id", id)
            .body(Body::new(Full::new(Bytes::from(self.body.clone()))))
            .unwrap()
    }
}

/// The number of the field `dry_run`, which every change has.
fn dry_run_field(method: &Method) -> Option<u8> {
    static CONTRACT: LazyLock<FileDescriptorSet> =
        LazyLock::new(|| FileDescriptorSet::decode(DESCRIPTOR).unwrap());
    let file = &CONTRACT.file[0];
    let service = file.service.iter().find(|it| it.name() == method.service)?;
    let rpc = service.method.iter().find(|it| it.name() == method.rpc)?;
    let name = rpc.input_type().rsplit('.').next()?;
    let message = file.message_type.iter().find(|it| it.name() == name)?;
    let field = message.field.iter().find(|it| it.name() == "dry_run")?;
    field.number().try_into().ok()
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn assert_logged(lines: &[Value], expected: Value) {
    let fields = expected.as_object().unwrap();
    let matches = |line: &Value| fields.iter().all(|(name, value)| line[name] == *value);
    assert!(lines.iter().any(matches), "{expected} is not in {lines:#?}");
}

#[test]
fn every_method_is_refused_without_its_role_and_served_with_it() {
    let node = Fixture::start(|options, _| options);
    let state = || {
        let lists = ["users", "tokens", "acls", "roles", "quotas"]
            .map(|list| format!("/v1/security/{list}"));
        let paths = lists
            .iter()
            .map(String::as_str)
            .chain(["/v1/topics", "/v1/snapshots"]);
        paths
            .map(|path| node.as_admin(path, Value::Null))
            .collect::<Vec<_>>()
    };
    let roles = [
        None,
        Some(Role::Viewer),
        Some(Role::Operator),
        Some(Role::Admin),
    ];
    let tokens = roles.map(|role| match role {
        // Not the super user.
        Some(Role::Admin) => node.create_token("boss", role),
        Some(name) => node.create_token(&name.to_string(), role),
        None => node.create_token("none", role),
    });
    let requests = |dry_run: bool, is_selected: &dyn Fn(Option<Role>) -> bool| {
        let methods = METHODS.iter().filter(|method| is_selected(method.role));
        let mut requests: Vec<_> = methods
            .flat_map(|method| Request::both(method, dry_run))
            .collect();
        if is_selected(Some(Role::Viewer)) {
            requests.extend(["/", "/metrics", "/openapi.json", "/nothing"].map(Request::get));
            requests.extend(["/chronik.admin.v1.Node/Nothing", "/nothing"].map(Request::grpc));
        }
        requests
    };
    let before = state();

    // A header that fails does not fall back to the super user's certificate.
    let wrong_login = Credentials {
        sasl: Some(Sasl::Token("chronik_wrong".into())),
        ..node.security.admin()
    };
    let mut wrong = Vec::new();
    for credentials in [node.security.anonymous(), wrong_login] {
        let client = node.connect(&credentials);
        let all = requests(false, &|_| true);
        wrong.extend(node.unexpected(&client, "refused", &all, |status| status == 401));
    }
    for (role, token) in roles.into_iter().zip(&tokens) {
        let client = node.connect_with_token(token);
        let above = requests(false, &|needed| needed > role);
        wrong.extend(node.unexpected(&client, "refused", &above, |status| status == 403));
    }
    assert_eq!(state(), before);
    for (role, token) in roles.into_iter().zip(&tokens) {
        let client = node.connect_with_token(token);
        let exact = requests(true, &|needed| needed == role);
        wrong.extend(node.unexpected(&client, "served", &exact, |status| {
            !matches!(status, 401 | 403)
        }));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    let lines = node.audit_lines();
    for line in lines.iter().filter(|line| line["request_id"] == "refused") {
        assert_eq!(line["outcome"], "denied", "{line}");
    }
    for action in [
        "Snapshots.Download",
        "Raft.ChangeMember",
        "Security.ListUsers",
    ] {
        assert_logged(
            &lines,
            json!({"principal": "User:operator", "action": action, "outcome": "denied"}),
        );
    }
    assert_logged(
        &lines,
        json!({"principal": "User:boss", "action": "Snapshots.Download", "outcome": "failed"}),
    );
    node.broker.finish();
}

#[test]
fn rights_depend_on_the_request_and_end_with_the_role_or_the_token() {
    let node = Fixture::start(|options, _| options);
    let operator = node.connect_with_token(&node.create_token("olga", Some(Role::Operator)));
    let status = |path: &str, body: Value| node.call(&operator, path, body).0;
    assert_eq!(
        status(
            "/v1/topics/create",
            json!({"name": "orders", "request_id": "r1"})
        ),
        200
    );
    assert_eq!(
        status(
            "/v1/topics/create",
            json!({"name": "orders", "request_id": "r2"})
        ),
        409
    );
    for (body, expected) in [
        (
            json!({"topic": "orders", "set": {"max.message.bytes": "2000000"}}),
            200,
        ),
        (
            json!({"topic": "orders", "set": {"retention.ms": "1"}}),
            403,
        ),
        (
            json!({"topic": "missing", "reset": ["cleanup.policy"]}),
            403,
        ),
    ] {
        assert_eq!(status("/v1/configs/alter", body), expected);
    }

    // A new backup may expire an old one.
    assert_eq!(status("/v1/backup/create", json!({})), 403);

    // Only an administrator may point the node at another address. This node has no bucket of its own.
    assert_eq!(status("/v1/backup/list", Value::Null), 412);
    assert_eq!(
        status("/v1/backup/list?address=file:///etc", Value::Null),
        403
    );
    assert_eq!(
        status("/v1/backup/show?address=file:///etc", Value::Null),
        403
    );
    assert_eq!(
        status("/v1/backup/verify", json!({"address": "file:///etc"})),
        403
    );

    let acl = json!({"principal": "User:olga", "resource_type": "topic", "pattern_type": "prefixed",
        "resource_name": "ord", "operation": "read", "permission": "allow"});
    node.as_admin("/v1/security/acls/create", json!({"acls": [acl]}));
    let can_i = "/v1/security/can-i?resource_type=topic&resource_name=orders&operation";
    let (_, decision) = node.call(&operator, &format!("{can_i}=describe"), Value::Null);
    assert!(
        decision["allowed"] == true && decision["acl"]["resource_name"] == "ord",
        "{decision}"
    );
    assert_eq!(
        status(&format!("{can_i}=read&principal=User:admin"), Value::Null),
        403
    );
    let decision = node.as_admin(&format!("{can_i}=write&principal=User:olga"), Value::Null);
    assert!(
        decision["allowed"] == false && decision["reason"] == "no-acl",
        "{decision}"
    );

    let viewer = node.connect_with_token(&node.create_token("vera", Some(Role::Viewer)));
    for (client, path, body) in [
        (
            &operator,
            "/v1/security/roles/delete",
            json!({"principal": "User:olga"}),
        ),
        (
            &viewer,
            "/v1/security/tokens/delete",
            json!({"name": "vera"}),
        ),
    ] {
        let cluster = client.cluster();
        let opened = node
            .runtime
            .block_on(cluster.events(EventsRequest::default()));
        let mut events = opened.unwrap().into_inner();
        node.as_admin(path, body);
        let error = loop {
            match node.runtime.block_on(events.message()) {
                Ok(event) => assert!(event.is_some(), "the stream outlived {path}"),
                Err(error) => break AdminError::from(error),
            }
        };
        assert_eq!(error.code, Code::PermissionDenied, "{error}");
    }

    let lines = node.audit_lines();
    for expected in [
        json!({"principal": "User:olga", "mechanism": "api-token", "address": "127.0.0.1", "listener": "admin",
            "action": "Topics.Create", "resource": "topic:orders", "request_id": "r1", "outcome": "succeeded"}),
        json!({"request_id": "r2", "outcome": "failed"}),
        json!({"action": "Configs.Alter", "resource": "topic:orders", "outcome": "denied"}),
        json!({"action": "create-acl", "detail": "allow User:olga from * to read on prefixed topic ord"}),
        json!({"action": "Security.DeleteToken", "resource": "token:vera", "outcome": "succeeded"}),
    ] {
        assert_logged(&lines, expected);
    }
    node.broker.finish();
}

#[test]
fn curl_logs_in_with_a_password_or_a_token_and_no_secret_is_logged() {
    let provider = TestSigner::new("key");
    let forger = TestSigner::new("key");
    let node = Fixture::start(|options, security| {
        let jwks = security.dir().join("jwks.json");
        fs::write(&jwks, provider.jwks()).unwrap();
        options
            .with("oauth.jwks", &text(&jwks))
            .with("oauth.issuer", "https://issuer.example")
            .with("oauth.audience", "chronik")
            .with("log.level", "debug")
    });
    node.as_admin(
        "/v1/security/users/set",
        json!({"name": "alice", "password": PASSWORD}),
    );
    let token = node.create_token("robot", None);
    let jwt = |signer: &TestSigner, expires: u64| {
        signer.sign(&json!({"iss": "https://issuer.example", "aud": "chronik", "sub": "jane", "exp": expires}))
    };
    let soon = certificate::now() + 3600;
    let past = certificate::now() - 3600;
    let valid = jwt(&provider, soon);
    let basic = format!("alice:{PASSWORD}");
    for (option, value, expected) in [
        (
            "--user",
            basic.as_str(),
            r#""principal":"User:alice","mechanism":"basic""#,
        ),
        (
            "--oauth2-bearer",
            &token,
            r#""principal":"User:robot","mechanism":"api-token""#,
        ),
        (
            "--oauth2-bearer",
            &valid,
            r#""principal":"User:jane","mechanism":"jwt""#,
        ),
        ("--user", "alice:wrong", "UNAUTHENTICATED"),
        ("--oauth2-bearer", &jwt(&forger, soon), "UNAUTHENTICATED"),
        ("--oauth2-bearer", &jwt(&provider, past), "UNAUTHENTICATED"),
        ("--header", "Authorization: Digest x", "UNAUTHENTICATED"),
        ("--http1.1", "--get", "www-authenticate: Basic"),
        (
            "--header",
            "Sec-Fetch-Site: cross-site",
            "PERMISSION_DENIED",
        ),
    ] {
        let output = node.curl("/v1/security/whoami", &[option, value]).unwrap();
        assert!(output.contains(expected), "{option} {value}: {output}");
    }
    assert!(node.curl("/healthz", &[]).unwrap().ends_with("alive\n"));
    for options in [&[][..], &["--user", &basic]] {
        assert!(
            node.curl("/readyz", options)
                .unwrap()
                .ends_with("{\"ready\":true}\n")
        );
    }
    assert!(node.broker.readiness().unwrap().1.contains("reasons"));

    let lines = node.audit_lines();
    assert_logged(
        &lines,
        json!({"action": "Security.SetUser", "resource": "user:alice", "outcome": "succeeded"}),
    );
    assert_logged(
        &lines,
        json!({"principal": "User:alice", "mechanism": "basic", "outcome": "login_failed"}),
    );
    assert_logged(
        &lines,
        json!({"mechanism": "jwt", "outcome": "login_failed"}),
    );
    let written = format!(
        "{lines:?}{}",
        fs::read_to_string(node.broker.log()).unwrap()
    );
    assert!(
        [PASSWORD, &token, &valid]
            .iter()
            .all(|secret| !written.contains(secret))
    );
    node.broker.finish();
}

#[test]
fn only_recent_tls_and_trusted_certificates_are_accepted() {
    let write_crl = |security: &Security, serials: &[&[u8]]| {
        let path = security.dir().join("ca.crl");
        let authority = security.authority().unwrap();
        certificate::write_public(
            &path,
            &authority.create_crl(serials, Validity::days(1)).unwrap(),
        )
        .unwrap();
        text(&path)
    };
    let node =
        Fixture::start(|options, security| options.with("tls.crl", &write_crl(security, &[])));
    let address = node.broker.admin_address().unwrap();
    let s_client = |options: &str| {
        let mut openssl = Command::new("openssl");
        openssl.args([
            "s_client",
            "-verify_return_error",
            "-connect",
            &address.to_string(),
            "-CAfile",
        ]);
        run_within(
            "openssl",
            openssl.arg(node.security.ca()).args(options.split(' ')),
            TIMEOUT,
        )
    };
    assert!(
        s_client("-tls1_2 -alpn h2")
            .unwrap()
            .contains("ALPN protocol: h2")
    );
    let old = s_client("-tls1_1 -cipher DEFAULT@SECLEVEL=0");
    assert!(
        matches!(&old, Err(LocalError::Command { output, .. }) if output.contains("alert")),
        "{old:?}"
    );
    let (status, body) = probe::http(address, "/healthz").unwrap();
    assert!(
        status == 400 && body.contains("use https"),
        "{status} {body}"
    );

    let who_am_i = |credentials: &Credentials| {
        let files = credentials.tls.clone().unwrap();
        let [cert, key] = [files.cert, files.key].map(|path| text(&path.unwrap()));
        node.curl("/v1/security/whoami", &["--cert", &cert, "--key", &key])
    };
    let foreign = Security::open(&node.broker.dir().join("foreign"), SecurityLevel::Tls).unwrap();
    assert!(who_am_i(&foreign.admin()).is_err());
    assert!(
        who_am_i(
            &node
                .security
                .issue_client("eve", Validity::expired())
                .unwrap()
        )
        .is_err()
    );
    let carol = node
        .security
        .issue_client("carol", Validity::days(1))
        .unwrap();
    assert!(
        who_am_i(&carol)
            .unwrap()
            .contains(r#""principal":"User:CN=carol","mechanism":"certificate","role":null"#)
    );

    let open = node.connect(&carol);
    assert_eq!(node.call(&open, "/v1/security/whoami", Value::Null).0, 200);
    let issued = Description::read(&node.security.dir().join("client-carol.crt")).unwrap();
    write_crl(&node.security, &[&issued[0].serial]);
    node.as_admin("/v1/security/reload-certificates", json!({}));
    assert!(who_am_i(&carol).is_err());
    let refusal = || {
        node.runtime
            .block_on(open.http("GET", "/healthz", String::new()))
            .err()
    };
    wait::until("the end of the revoked connection", TIMEOUT / 2, refusal).unwrap();

    let lines = node.audit_lines();
    assert_logged(
        &lines,
        json!({"mechanism": "certificate", "listener": "admin", "outcome": "login_failed"}),
    );
    assert_logged(
        &lines,
        json!({"action": "reload-tls", "resource": "listener:admin", "outcome": "succeeded"}),
    );
    node.broker.finish();
}

#[test]
fn a_port_that_accepts_plain_text_reports_it_and_limits_changes() {
    let node = Fixture::start(|options, _| {
        options
            .with("admin.tls", "accept")
            .with("admin.metrics_open", "true")
            .with("limits.metadata_changes", "1")
    });
    assert!(
        node.curl("/metrics", &[])
            .unwrap()
            .contains("chronik_admin_requests_total")
    );
    assert!(
        node.curl("/v1/node/status", &[])
            .unwrap()
            .contains("UNAUTHENTICATED")
    );
    let plain = node.connect(&Credentials::default());
    let (_, caller) = node.call(&plain, "/v1/security/whoami", Value::Null);
    assert!(
        caller["principal"] == "User:ANONYMOUS" && caller["role"] == "admin",
        "{caller}"
    );

    let status = node.as_admin("/v1/security/status", Value::Null);
    let ports = status["nodes"][0]["ports"].as_array().unwrap();
    let secured: Vec<_> = ports.iter().map(|port| &port["secured"]).collect();
    assert_eq!(secured, [true, true, false], "{status}");
    assert_eq!(
        ports[2]["plaintext_clients"],
        json!([{"address": "127.0.0.1", "connections": 1}])
    );
    assert!(
        ports[2]["certificate_subject"].is_string() && status["authorization_mode"] == "enforce"
    );

    let change = || {
        node.call(&plain, "/v1/node/log-level", json!({"level": "info"}))
            .0
    };
    assert_eq!(
        (0..100).map(|_| change()).find(|status| *status != 200),
        Some(429)
    );
    // Another caller has its own limit.
    node.as_admin("/v1/node/log-level", json!({"level": "info"}));
    assert_eq!(
        counter(&node.broker, "chronik_admin_throttled_requests_total"),
        1
    );
    node.broker.finish();
}

//! Tests the listeners and the security settings.

use super::*;

const FILES: &str = "tls = { cert = 'n.crt', key = 'n.key', ca = 'ca.crt' }\n";

#[test]
fn a_listener_is_merged_from_the_file_the_environment_and_flags() {
    let file = format!(
        "{FILES}[listener.out_side]\nlisten = '0.0.0.0:1'\nprotocol = 'sasl_ssl'\ncert = 'o.crt'\nkey = 'o.key'"
    );
    let variables = [("CHRONIK_LISTENER_OUT_SIDE_CLIENT_AUTH", "optional")];
    let flags = [("listener.out_side.advertised", "a:2")];
    let (config, warnings) = load(&file, &variables, &flags).expect("valid");
    assert!(warnings.is_empty(), "{warnings:?}");

    let [default, outside] = &config.kafka_listeners()[..] else {
        panic!("two listeners");
    };

    assert_eq!((&*default.name, &default.tls), ("default", &None));
    assert!(default.mechanisms.is_empty());
    assert_eq!(outside.advertised_address(1).to_string(), "a:2");
    assert_eq!(outside.client_auth, ClientAuth::Optional);
    assert_eq!(
        outside.mechanisms,
        [Mechanism::ScramSha256, Mechanism::ScramSha512]
    );

    let files = outside.tls.clone().expect("TLS");
    assert_eq!(
        (files.key, files.ca),
        (Some("o.key".into()), Some("ca.crt".into()))
    );
    assert!(docs::explain("listener.out_side.cert").is_some());
    assert!(docs::explain("listener").is_some_and(|text| text.contains("listener.NAME.ca")));
}

#[test]
fn the_first_listener_gives_its_host_to_wildcard_ports() {
    let file = "kafka.enabled = false\nlistener.a.listen = 'b:9092'\nadmin.listen = '0.0.0.0:0'\n";
    assert_eq!(
        accepted(file).advertised_admin_address(7).to_string(),
        "b:7"
    );
    let advertised = accepted(&format!("{file}admin.advertised = 'c:8'"));
    assert_eq!(advertised.advertised_admin_address(7).to_string(), "c:8");
}

#[test]
fn auto_requires_tls_on_a_port_with_a_certificate() {
    let modes = |file: &str| {
        let config = accepted(file);
        (config.peer_tls(), config.admin_tls())
    };
    assert_eq!(modes(""), (TlsMode::Off, TlsMode::Off));
    assert_eq!(modes(FILES), (TlsMode::Require, TlsMode::Require));
    assert_eq!(
        modes("admin = { cert = 'c', key = 'k' }"),
        (TlsMode::Off, TlsMode::Require)
    );

    let file = format!("{FILES}peer.tls = 'prefer'\nadmin.tls = 'off'");
    assert_eq!(modes(&file), (TlsMode::Prefer, TlsMode::Off));
    assert_eq!(accepted(&file).admin_tls_files(), None);
}

#[test]
fn contradictions_name_their_line_and_the_fix() {
    for (file, expected) in [
        (
            "kafka.enabled = false",
            "line 1: `kafka.enabled` = false leaves no listener",
        ),
        (
            "[listener.a]\nlistn = 'a:1'",
            "line 2: unknown key `listener.a.listn`; did you mean `listener.a.listen`?",
        ),
        (
            "[listener]\nlisten = 'a:1'",
            "line 2: `listener.listen` is not a listener",
        ),
        (
            "[listener.a]\nprotocol = 'plaintext'",
            "line 2: `listener.a.listen` is missing",
        ),
        (
            "listener.A.listen = 'a:1'",
            "line 1: \"A\" is not a name for a listener",
        ),
        ("listener.peer.listen = 'a:1'", "choose another"),
        (
            "listener.a.listen = 'localhost:9292'",
            "line 1: `listener.a.listen` = \"localhost:9292\" collides with `admin.listen`",
        ),
        (
            "listener.a.listen = '0.0.0.0:1'",
            "set `listener.a.advertised`",
        ),
        ("admin.advertised = '0.0.0.0:1'", "cannot be connected to"),
        (
            "\nkafka.protocol = 'ssl'",
            "line 2: `kafka.protocol` = \"ssl\" needs a certificate",
        ),
        (
            "peer.tls = 'accept'",
            "`peer.tls` = \"accept\" needs a certificate",
        ),
        (
            "admin.tls = 'require'",
            "`admin.tls` = \"require\" needs a certificate",
        ),
        (
            "admin.tls = 'prefer'",
            "expected auto, off, accept or require",
        ),
        ("peer.cert = 'c'", "`peer.cert` needs `peer.key`"),
        (
            "tls = { cert = 'c', key = 'k' }",
            "line 1: TLS between nodes needs the authority",
        ),
        (
            "kafka.client_auth = 'required'",
            "has no effect without TLS",
        ),
        (
            "[listener.a]\nlisten = 'a:1'\nprotocol = 'ssl'\ncert = 'c'\nkey = 'k'\nclient_auth = 'required'",
            "line 6: `listener.a.client_auth` needs the authority",
        ),
        (
            "kafka = { protocol = 'sasl_plaintext', mechanisms = [] }",
            "no client can log in",
        ),
        (
            "kafka = { protocol = 'sasl_plaintext', mechanisms = ['PLAIN'] }",
            "`sasl.allow_plain_without_tls` = true",
        ),
        (
            "kafka = { protocol = 'sasl_plaintext', mechanisms = ['OAUTHBEARER'] }",
            "needs `oauth.jwks`",
        ),
        (
            "oauth = { jwks = 'keys.json', issuer = 'i' }",
            "`oauth.jwks` needs `oauth.audience`",
        ),
        (
            "oauth.jwks = 'http://example.com/keys'",
            "http:// only on loopback",
        ),
        ("cluster.name = 'a.b'", "cannot be part of a DNS name"),
        (
            "security.principal_mapping_rules = 'RULE:('",
            "line 1: `security.principal_mapping_rules`: ",
        ),
        (
            "security.initial_authorization = 'enforce'",
            "would lock out every client",
        ),
        (
            "security.super_users = ['User:a', 'b']",
            "principals like User:admin",
        ),
        ("security.super_users = ['User:*']", "other than User:*"),
    ] {
        let rejection = rejection(file);
        assert!(rejection.contains(expected), "{file}: {rejection}");
    }

    accepted("oauth = { jwks = 'http://[::1]:80/keys', issuer = 'i', audience = 'a b' }");
    assert!(!rejection("oauth.jwks = 'https://me:hunter2@example.com'").contains("hunter2"));
}

#[test]
fn a_super_user_may_be_a_subject_with_commas() {
    let expected = [r"User:CN=Doe\, J,O=example", "User:b"];
    for value in [
        r"['User:CN=Doe\, J,O=example', 'User:b']",
        r"'User:CN=Doe\, J,O=example;User:b'",
    ] {
        let config = accepted(&format!("security.super_users = {value}"));
        assert_eq!(config.security.super_users.0, expected);
    }
}

#[test]
fn a_port_beyond_loopback_needs_tls_and_authentication_or_consent() {
    let exposed = |keys: &str| {
        let config = accepted(&format!(
            "{FILES}kafka.listen = 'a:1'\npeer.listen = 'a:2'\nadmin.listen = '0.0.0.0:3'\n{keys}"
        ));
        let ports = config.exposed_ports();
        assert_eq!(
            config.check_exposure().is_ok(),
            ports.is_empty() || config.security.insecure
        );
        let names: Vec<String> = ports.into_iter().map(|port| port.name).collect();
        names.join(" ")
    };

    for (keys, expected) in [
        ("kafka.protocol = 'sasl_ssl'", ""),
        ("kafka.protocol = 'ssl'\nkafka.client_auth = 'required'", ""),
        (
            "kafka.protocol = 'ssl'\nkafka.client_auth = 'optional'",
            "default",
        ),
        ("kafka.protocol = 'sasl_plaintext'", "default"),
        (
            "peer.tls = 'prefer'\nadmin.tls = 'accept'",
            "default peer admin",
        ),
        ("security.insecure = true", "default"),
    ] {
        assert_eq!(exposed(keys), expected, "{keys}");
    }

    let loopback = Config::default();
    assert_eq!(loopback.unsecured_ports().len(), 3);
    assert!(loopback.check_exposure().is_ok() && !loopback.has_security_settings());
}

#[test]
fn a_protocol_may_be_spelled_as_in_kafka() {
    let (config, _) = load(FILES, &[], &[("kafka.protocol", "SASL_SSL")]).expect("valid");
    assert_eq!(config.kafka.protocol.to_string(), "sasl_ssl");
}

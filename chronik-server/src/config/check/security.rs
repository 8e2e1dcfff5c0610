//! Validation of the security settings against each other. The files that they name are read by `tls` and `auth`.

use chronik_security::Mechanism;
use chronik_security::principal::Rules;
use chronik_security::tls::ClientAuth;

use super::Violation;
use crate::config::{Config, InitialAuthorization, KafkaListener, TlsMode};

const SET_CERTIFICATE: &str = "set `tls.cert` and `tls.key`; `chronikctl cert` creates them";

pub(super) fn violations(config: &Config) -> Vec<Violation<String>> {
    let mut violations = half_pairs(config);
    // Half of a pair would also be reported as a missing certificate for every port.
    if violations.is_empty() {
        let listeners = config.kafka_listeners();
        violations.extend(
            listeners
                .iter()
                .filter_map(|listener| kafka_listener(config, listener)),
        );
        let ports = [peer_port(config), admin_port(config)];
        violations.extend(
            ports
                .into_iter()
                .flatten()
                .map(|(path, message)| (path.to_owned(), message)),
        );
    }

    let rules = [
        oauth(config),
        cluster_name(config),
        mapping_rules(config),
        administrator(config),
    ];

    violations.extend(
        rules
            .into_iter()
            .flatten()
            .map(|(path, message)| (path.to_owned(), message)),
    );
    violations
}

pub(super) fn warnings(config: &Config) -> Vec<String> {
    let mut listeners = config.kafka_listeners();
    listeners.retain(|listener| {
        listener.tls.is_none() && listener.mechanisms.contains(&Mechanism::OauthBearer)
    });

    let warning = |listener: &KafkaListener| {
        format!(
            "`{}` has OAUTHBEARER without TLS: an eavesdropper can log in with the tokens that clients send",
            listener.path("mechanisms")
        )
    };
    listeners.iter().map(warning).collect()
}

fn half_pairs(config: &Config) -> Vec<Violation<String>> {
    let fixed = [
        ("tls", &config.tls.cert, &config.tls.key),
        ("peer", &config.peer.cert, &config.peer.key),
        ("admin", &config.admin.cert, &config.admin.key),
    ];
    let fixed = fixed.map(|(section, cert, key)| (section.to_owned(), cert, key));
    let named = config.listeners.iter();
    let named = named.map(|(name, keys)| (format!("listener.{name}"), &keys.cert, &keys.key));
    let sections = fixed.into_iter().chain(named);

    sections
        .filter_map(|(section, cert, key)| {
            let (set, missing) = match (cert, key) {
                (Some(_), None) => ("cert", "key"),
                (None, Some(_)) => ("key", "cert"),
                _ => return None,
            };
            let message =
                format!("`{section}.{set}` needs `{section}.{missing}`; set both or neither");
            Some((format!("{section}.{set}"), message))
        })
        .collect()
}

fn kafka_listener(config: &Config, listener: &KafkaListener) -> Option<Violation<String>> {
    let KafkaListener {
        protocol,
        client_auth,
        mechanisms,
        tls,
        ..
    } = listener;

    let protocol_path = listener.path("protocol");
    let section = config.listeners.get(&*listener.name);
    let has_own_cert = section.is_some_and(|keys| keys.cert.is_some());
    let wants_certificates = *client_auth != ClientAuth::None;
    let needs_tls =
        format!("has no effect without TLS; set `{protocol_path}` to \"ssl\" or \"sasl_ssl\"");
    let (key, problem) = match tls {
        None if protocol.has_tls() => (
            "protocol",
            format!("= \"{protocol}\" needs a certificate: {SET_CERTIFICATE}"),
        ),
        None if wants_certificates => ("client_auth", needs_tls),
        None if has_own_cert => ("cert", needs_tls),
        Some(files) if wants_certificates && files.ca.is_none() => (
            "client_auth",
            "needs the authority that signs the clients' certificates: set `tls.ca`".to_owned(),
        ),
        _ if listener
            .trusted_proxies
            .iter()
            .any(|network| network.prefix_len() == 0) =>
        {
            (
                "trusted_proxies",
                "would let every client claim any address; list only your load balancers"
                    .to_owned(),
            )
        }
        _ if protocol.has_sasl() && mechanisms.is_empty() => (
            "mechanisms",
            "is empty, so no client can log in; add \"SCRAM-SHA-256\"".to_owned(),
        ),
        None if mechanisms.contains(&Mechanism::Plain) && !config.sasl.allow_plain_without_tls => (
            "mechanisms",
            format!(
                "has PLAIN, which would send passwords unencrypted; set `{protocol_path}` = \"sasl_ssl\", \
                 or `sasl.allow_plain_without_tls` = true"
            ),
        ),
        _ if mechanisms.contains(&Mechanism::OauthBearer) && config.oauth.jwks.is_none() => (
            "mechanisms",
            "has OAUTHBEARER, which needs `oauth.jwks`, `oauth.issuer` and `oauth.audience`"
                .to_owned(),
        ),
        _ => return None,
    };
    let path = listener.path(key);
    let message = format!("`{path}` {problem}");
    Some((path, message))
}

fn peer_port(config: &Config) -> Option<Violation> {
    let mode = config.peer_tls();
    match config.peer_tls_files() {
        None if mode != TlsMode::Off => Some(("peer.tls", format!("`peer.tls` = \"{mode}\" needs a certificate: {SET_CERTIFICATE}"))),
        Some(files) if files.ca.is_none() => Some((
            if config.peer.cert.is_some() { "peer.cert" } else { "tls.cert" },
            "TLS between nodes needs the authority that signs their certificates: set `tls.ca`, or `peer.tls` = \"off\"".to_owned(),
        )),
        _ => None,
    }
}

fn admin_port(config: &Config) -> Option<Violation> {
    let mode = config.admin_tls();
    if mode != TlsMode::Off && config.admin_tls_files().is_none() {
        Some((
            "admin.tls",
            format!("`admin.tls` = \"{mode}\" needs a certificate: {SET_CERTIFICATE}"),
        ))
    } else {
        None
    }
}

/// Without an issuer and an audience, a token that the provider gave to any other application would be accepted.
fn oauth(config: &Config) -> Option<Violation> {
    let oauth = &config.oauth;
    if oauth.principal_claim.is_empty() {
        let message = "`oauth.principal_claim` is empty; write the name of a claim, like \"sub\"";
        return Some(("oauth.principal_claim", message.to_owned()));
    }

    let keys = [
        ("oauth.jwks", oauth.jwks.is_some()),
        ("oauth.issuer", oauth.issuer.is_some()),
        ("oauth.audience", oauth.audience.is_some()),
    ];
    let (set, _) = keys.into_iter().find(|(_, is_set)| *is_set)?;
    let (missing, _) = keys.into_iter().find(|(_, is_set)| !is_set)?;
    let message = format!(
        "`{set}` needs `{missing}`: a token is checked against the keys, the issuer and the audience"
    );
    Some((set, message))
}

fn cluster_name(config: &Config) -> Option<Violation> {
    let name = &config.cluster.name;
    let is_label = (1..=63).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        && name.trim_matches('-') == name;

    if is_label {
        return None;
    }

    let message = format!(
        "`cluster.name` = \"{name}\" cannot be part of a DNS name; use at most 63 lowercase letters, digits and inner `-`"
    );
    Some(("cluster.name", message))
}

fn mapping_rules(config: &Config) -> Option<Violation> {
    let path = "security.principal_mapping_rules";
    let error = config
        .security
        .principal_mapping_rules
        .0
        .parse::<Rules>()
        .err()?;
    Some((path, format!("`{path}`: {error}")))
}

fn administrator(config: &Config) -> Option<Violation> {
    let is_enforced = config.security.initial_authorization == InitialAuthorization::Enforce;
    if is_enforced && !config.has_administrator() {
        let message = "`security.initial_authorization` = \"enforce\" would lock out every client; \
                       set `security.super_users` or `security.bootstrap_user_file`";
        Some(("security.initial_authorization", message.to_owned()))
    } else {
        None
    }
}

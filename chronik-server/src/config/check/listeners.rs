//! Validation of the names and addresses of the listeners.

use chronik_core::catalog::DEFAULT_LISTENER;

use super::Violation;
use crate::config::definition::LISTENER;
use crate::config::{ADMIN_PORT, Config, Endpoint, KafkaListener, NamedListener, PEER_PORT};

const MAX_NAME_BYTES: usize = 32;

pub(super) fn violations(config: &Config) -> Vec<Violation<String>> {
    let sections = config.listeners.iter();
    let mut violations: Vec<_> = sections
        .filter_map(|(name, keys)| section(name, keys))
        .collect();
    if !config.kafka.enabled && config.listeners.is_empty() {
        let message = format!(
            "`kafka.enabled` = false leaves no listener for Kafka clients; add a section `[{}]`",
            LISTENER.name
        );
        violations.push(("kafka.enabled".to_owned(), message));
    }

    let listeners = config.kafka_listeners();
    for listener in &listeners {
        violations.extend(advertised(
            listener.path("advertised"),
            &listener.advertised,
        ));
        violations.extend(wildcard(listener));
    }

    violations.extend(advertised(
        "admin.advertised".to_owned(),
        &config.admin.advertised,
    ));
    violations.extend(collisions(config, &listeners));
    violations
}

fn section(name: &str, keys: &NamedListener) -> Option<Violation<String>> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let path = format!("listener.{name}");
    let message = if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        format!(
            "\"{}\" is not a name for a listener; use at most {MAX_NAME_BYTES} lowercase letters, digits and `_`, like `[listener.inside]`",
            name.escape_debug()
        )
    } else if [DEFAULT_LISTENER, PEER_PORT, ADMIN_PORT].contains(&name) {
        format!(
            "the name of `[listener.{name}]` belongs to the port of `[kafka]`, `[peer]` or `[admin]`; choose another"
        )
    } else if keys.listen.is_none() {
        format!(
            "`{path}.listen` is missing; set it, like \"127.0.0.1:9093\", or remove the listener's other keys"
        )
    } else {
        return None;
    };
    Some((path, message))
}

fn advertised(path: String, address: &Option<Endpoint>) -> Option<Violation<String>> {
    let address = address.as_ref()?;
    let message = if address.is_wildcard() {
        format!(
            "`{path}` = \"{address}\" is an address that cannot be connected to; \
             write the name by which clients reach this node, like \"broker-1.example:{}\"",
            address.port()
        )
    } else if address.port() == 0 {
        format!("`{path}` = \"{address}\" needs the port that clients connect to")
    } else {
        return None;
    };
    Some((path, message))
}

fn wildcard(listener: &KafkaListener) -> Option<Violation<String>> {
    let path = listener.path("listen");
    let listen = &listener.listen;
    if listener.advertised.is_none() && listen.is_wildcard() {
        let message = format!(
            "`{path}` = \"{listen}\" listens on every address, so one of them must be advertised to clients: \
             set `{}`, like \"broker-1.example:{}\"",
            listener.path("advertised"),
            listen.port()
        );
        Some((path, message))
    } else {
        None
    }
}

fn collisions(config: &Config, listeners: &[KafkaListener]) -> Vec<Violation<String>> {
    let kafka = listeners
        .iter()
        .map(|listener| (listener.path("listen"), &listener.listen));
    let mut ports: Vec<_> = kafka.collect();

    // The later of two is blamed, so the sections whose address is never a default come last.
    let fixed = [
        ("peer.listen", &config.peer.listen),
        ("admin.listen", &config.admin.listen),
    ];
    ports.extend(fixed.map(|(path, listen)| (path.to_owned(), listen)));
    ports.sort_by_key(|(path, _)| path.starts_with("listener."));

    let mut violations = Vec::new();
    for (position, (path, listen)) in ports.iter().enumerate() {
        for (other_path, other) in &ports[..position] {
            if listen.collides_with(other) {
                let message = format!(
                    "`{path}` = \"{listen}\" collides with `{other_path}` = \"{other}\"; give each listener its own port"
                );
                violations.push((path.clone(), message));
            }
        }
    }

    violations
}

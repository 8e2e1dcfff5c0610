//! Compares the racks of the two clusters, and the configs that the source's brokers set with those of the target.

use std::collections::BTreeSet;

use chronik_security::Mechanism;
use chronik_security::principal::Rules;

use crate::cluster::configs::{broker_settings, is_same_value};
use crate::commands::migrate::findings::Severity::{Error, Info, Warning};
use crate::commands::migrate::findings::{Findings, Rule};
use crate::commands::migrate::{Cluster, Configs, by_name, value};
use crate::exit::Failure;

/// These differ between any two clusters.
const IDENTITY_KEYS: [&str; 6] = [
    "advertised.listeners",
    "broker.id",
    "broker.rack",
    "listeners",
    "log.dirs",
    "node.id",
];
/// The ends of the keys that name a Java class which decides on requests.
const PLUGIN_KEYS: [&str; 5] = [
    "authorizer.class.name",
    "principal.builder.class",
    "policy.class.name",
    "quota.callback.class",
    "server.callback.handler.class",
];

const RACKS: Rule = Rule(Warning, "RACKS", "set node.rack on every node");
const SASL_MECHANISM: Rule = Rule(
    Error,
    "SASL_MECHANISM",
    "move its clients to SCRAM, OAUTHBEARER or certificates",
);
const DELEGATION_TOKENS: Rule = Rule(
    Warning,
    "DELEGATION_TOKENS",
    "move the clients that kafka-delegation-tokens.sh --describe shows to SCRAM or OAUTHBEARER",
);
const PLUGIN: Rule = Rule(
    Warning,
    "PLUGIN",
    "express its rules with ACLs, quotas, users and security.principal_mapping_rules",
);
const ALLOW_EVERYONE: Rule = Rule(
    Warning,
    "ALLOW_EVERYONE",
    "if it is true, allow User:* on the resources that have no ACL",
);
const CLIENT_CERTIFICATES: Rule = Rule(
    Warning,
    "CLIENT_CERTIFICATES",
    "compare the clients' certificates with the table under Client certificates in docs/migrating.md",
);
const MAPPING_RULES: Rule = Rule(
    Error,
    "MAPPING_RULES",
    "rewrite the rules without look-around, backreferences and Unicode classes",
);
const SUPER_USERS: Rule = Rule(
    Info,
    "SUPER_USERS",
    "list them in security.super_users, with one that can log in for chronikctl",
);
const CONFIG_DIFFERS: Rule = Rule(
    Info,
    "BROKER_CONFIG_DIFFERS",
    "use chronikctl config set --cluster for a default of topics, and otherwise the node's file",
);
const CONFIG_UNKNOWN: Rule = Rule(
    Info,
    "BROKER_CONFIG_UNKNOWN",
    "look for a counterpart under Broker settings in docs/migrating.md",
);

pub(super) fn check_racks(source: &Cluster, target: &Cluster, findings: &mut Findings) {
    let [old, new] = [source, target].map(|cluster| {
        let brokers = cluster.model.nodes.iter();
        BTreeSet::from_iter(brokers.filter_map(|broker| broker.rack.as_deref())).len()
    });
    // A majority survives the loss of any rack only with three of them.
    if old > 1 && new < 3 {
        let message = format!(
            "the source has {old} racks and the target {new}; tolerating the loss of one takes 3"
        );
        findings.add(RACKS, "cluster", message);
    }
}

pub(super) async fn check_configs(
    source: &mut Cluster,
    target: &mut Cluster,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let node = target.kafka.nodes().first().copied().unwrap_or_default();
    let new = by_name(broker_settings(&mut target.kafka, node).await?);
    let mut found = BTreeSet::new();
    for node in source.kafka.nodes() {
        let old = by_name(broker_settings(&mut source.kafka, node).await?);
        findings.count("broker", 1);
        found.extend(compare(&old, &new));
    }

    for (rule, subject, message) in found {
        findings.add(rule, subject, message);
    }
    Ok(())
}

/// Returns rules with their subjects and messages.
fn compare(old: &Configs, new: &Configs) -> Vec<(Rule, String, String)> {
    let mut found = Vec::new();
    for (listener, mechanism) in sasl_mechanisms(old) {
        if !Mechanism::ALL.iter().any(|known| known.name() == mechanism) {
            let message = format!("Chronik does not offer {mechanism}");
            found.push((SASL_MECHANISM, format!("listener {listener}"), message));
        }
    }

    for config in old.values().filter(|config| config.source != "default") {
        let key = config.name.as_str();
        let set = config.value.as_str();
        let is_kafkas = set.starts_with("kafka.") || set.starts_with("org.apache.kafka.");
        let is_plugin = PLUGIN_KEYS.iter().any(|end| key.ends_with(end));
        let (rule, message) = match (key, new.get(key)) {
            _ if IDENTITY_KEYS.contains(&key) => continue,
            _ if is_plugin && !is_kafkas && !set.is_empty() => {
                (PLUGIN, format!("Chronik cannot load {set}"))
            }
            ("delegation.token.secret.key" | "delegation.token.master.key", _) => {
                (DELEGATION_TOKENS, "Chronik has no delegation tokens".into())
            }
            _ if key.ends_with("ssl.client.auth") && set != "none" => {
                let message = "Chronik refuses P-521 keys, RSA keys below 2048 bits and SHA-1 signatures, and \
                    accepts X.509 version 1 or CA:TRUE only if the issuer is in tls.ca";
                (CLIENT_CERTIFICATES, message.into())
            }
            _ if key.ends_with("ssl.principal.mapping.rules") => match set.parse::<Rules>() {
                Ok(_) => (
                    CONFIG_UNKNOWN,
                    "it is security.principal_mapping_rules in the target".into(),
                ),
                Err(error) => (MAPPING_RULES, error.to_string()),
            },
            ("super.users", _) => {
                let message = "as a super user, User:ANONYMOUS has no role on Chronik's admin port";
                (SUPER_USERS, message.into())
            }
            // Kafka hides the value.
            ("allow.everyone.if.no.acl.found", _) => {
                (ALLOW_EVERYONE, "Chronik denies what no ACL allows".into())
            }
            (_, Some(new)) if is_same_value(set, &new.value) => continue,
            (_, Some(new)) => {
                let message = format!("{set} in the source, {} in the target", new.value);
                (CONFIG_DIFFERS, message)
            }
            (_, None) => (CONFIG_UNKNOWN, "the target has no such config".into()),
        };
        found.push((rule, key.to_owned(), message));
    }

    found
}

/// Returns listeners with their mechanisms. Kafka's default, GSSAPI, means nothing on a listener without SASL.
fn sasl_mechanisms(configs: &Configs) -> Vec<(&str, &str)> {
    let list = |key: &str| value(configs, key).split(',').map(str::trim);
    let mut mechanisms = Vec::new();
    for (name, _) in list("listeners").filter_map(|listener| listener.split_once("://")) {
        let mut map =
            list("listener.security.protocol.map").filter_map(|entry| entry.split_once(':'));
        let protocol = map.find(|(listener, _)| listener.eq_ignore_ascii_case(name));
        if !protocol.map_or(name, |entry| entry.1).starts_with("SASL") {
            continue;
        }
        let general = "sasl.enabled.mechanisms";
        let own = format!("listener.name.{}.{general}", name.to_lowercase());
        let key = if configs.contains_key(&own) {
            &own
        } else {
            general
        };
        let enabled = value(configs, key).split(',').map(str::trim);
        mechanisms.extend(
            enabled
                .filter(|mechanisms| !mechanisms.is_empty())
                .map(|mechanisms| (name, mechanisms)),
        );
    }

    mechanisms
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::Setting;

    use super::*;

    #[test]
    fn tls_settings_that_may_lock_clients_out_are_reported() {
        let configs = [
            ("listener.name.a.ssl.client.auth", "required"),
            ("ssl.principal.mapping.rules", "RULE:(?!x)(.*)/$1/"),
        ];
        let configs = configs.map(|(name, value)| Setting {
            name: name.to_owned(),
            value: value.to_owned(),
            ..Setting::default()
        });

        let found = compare(&by_name(configs.to_vec()), &by_name(Vec::new()));
        let rules: Vec<Rule> = found.iter().map(|(rule, ..)| *rule).collect();
        assert_eq!(rules, [CLIENT_CERTIFICATES, MAPPING_RULES]);
    }

    #[test]
    fn kerberos_counts_only_on_a_sasl_listener_that_offers_it() {
        let configs = [
            ("listeners", "A://:1, B://:2,C://:3"),
            (
                "listener.security.protocol.map",
                "A:SASL_SSL,B:SSL,C:SASL_SSL",
            ),
            ("sasl.enabled.mechanisms", "GSSAPI"),
            ("listener.name.c.sasl.enabled.mechanisms", "PLAIN"),
        ];

        let configs = configs.map(|(name, value)| Setting {
            name: name.to_owned(),
            value: value.to_owned(),
            ..Setting::default()
        });
        let configs = by_name(configs.to_vec());
        assert_eq!(sasl_mechanisms(&configs), [("A", "GSSAPI"), ("C", "PLAIN")]);
    }
}

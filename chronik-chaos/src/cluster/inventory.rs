//! The inventory file of `--target`: where a deployed cluster is, and how to reach the host of each broker.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

/// A run stores this in `plan.json`, so it names the sources of credentials and never holds one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Inventory {
    /// A context of chronikctl, in place of `bootstrap` and `client_config`.
    pub(crate) context: Option<String>,
    /// `HOST:PORT` of one or more brokers, separated by commas.
    pub(crate) bootstrap: String,
    /// A file with a client's TLS and SASL properties.
    pub(crate) client_config: Option<PathBuf>,
    /// The brokers' hosts are reached with `ssh`.
    pub(crate) ssh: Option<HostSettings>,
    /// The brokers run on this machine.
    pub(crate) local: Option<HostSettings>,
    /// The brokers are pods.
    pub(crate) kubernetes: Option<Kubernetes>,
    /// Exceptions, by broker id.
    pub(crate) node: BTreeMap<String, HostSettings>,
    /// Copies this program to each host; `--upload` sets it too.
    pub(crate) upload: bool,
}

/// The settings of all hosts, or the exceptions of one. In texts, `{id}` stands for the broker's id and `{host}` for its
/// advertised host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct HostSettings {
    /// The destination for `ssh`, such as `admin@{host}`; by default the advertised host.
    pub(crate) host: Option<String>,
    /// Further arguments of `ssh`.
    pub(crate) options: Option<Vec<String>>,
    pub(crate) sudo: Option<bool>,
    /// The broker's systemd unit.
    pub(crate) unit: Option<String>,
    /// Starts the broker on a host without systemd.
    pub(crate) start_cmd: Option<String>,
    /// The path of `chronik-chaos` on the host.
    pub(crate) agent: Option<String>,
    /// Keeps faults away from the node.
    pub(crate) protect: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Kubernetes {
    /// The context of `kubectl`. It is mandatory, so that a fault never goes to the cluster that happens to be current.
    pub(crate) context: String,
    pub(crate) namespace: String,
    /// The name of a broker's pod, such as `chronik-{id}`.
    pub(crate) pod: String,
    pub(crate) agent_namespace: String,
    /// The agent's image.
    pub(crate) image: String,
}

/// Why an inventory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InventoryError {
    #[error("cannot read the inventory {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is not a valid inventory: {problem}")]
    Invalid { path: PathBuf, problem: String },
}

impl Inventory {
    /// Reads a file, or takes the text as the cluster's address. An empty text leaves the address to a context.
    pub(crate) fn find(text: &str) -> Result<Inventory, InventoryError> {
        let path = Path::new(text);
        if text.is_empty() || (text.contains(':') && !path.exists()) {
            return Ok(Inventory {
                bootstrap: text.to_owned(),
                ..Inventory::default()
            });
        }

        let content = fs::read_to_string(path).map_err(|source| InventoryError::Read {
            path: path.to_owned(),
            source,
        })?;
        let mut inventory =
            Inventory::parse(&content).map_err(|problem| InventoryError::Invalid {
                path: path.to_owned(),
                problem,
            })?;

        // The file means the same from every working directory.
        if let Some(client_config) = &mut inventory.client_config
            && let Some(dir) = path.parent()
        {
            *client_config = dir.join(&client_config);
        }
        Ok(inventory)
    }

    fn parse(text: &str) -> Result<Inventory, String> {
        let inventory: Inventory = toml::from_str(text).map_err(|error| error.to_string())?;

        let transports = usize::from(inventory.ssh.is_some())
            + usize::from(inventory.local.is_some())
            + usize::from(inventory.kubernetes.is_some());
        if transports > 1 {
            return Err("choose one of `ssh`, `local` and `kubernetes`".into());
        }

        // A key such as `01` would never match its broker, whose `protect` would then be ignored.
        for key in inventory.node.keys() {
            if !key
                .parse::<i32>()
                .is_ok_and(|id| id >= 0 && id.to_string() == *key)
            {
                return Err(format!(
                    "`node.{key}` must name a broker id, as in `node.7`"
                ));
            }
        }
        Ok(inventory)
    }

    /// The broker ids that have an entry of their own.
    pub(crate) fn listed_ids(&self) -> impl Iterator<Item = i32> + '_ {
        self.node.keys().filter_map(|key| key.parse().ok())
    }

    pub(crate) fn is_protected(&self, id: i32) -> bool {
        self.settings_of(id, None).protect == Some(true)
    }

    /// Returns the settings of one broker, with its exceptions applied and the placeholders replaced. A broker that is
    /// down advertises no host; a text that needs one is then `None`.
    pub(crate) fn settings_of(&self, id: i32, advertised_host: Option<&str>) -> HostSettings {
        let common = self
            .ssh
            .as_ref()
            .or(self.local.as_ref())
            .cloned()
            .unwrap_or_default();
        let own = self.node.get(&id.to_string()).cloned().unwrap_or_default();

        // The host comes from the cluster and ends up in command lines.
        let advertised_host = advertised_host.filter(|host| is_host_name(host));
        let expand = |text: Option<String>| {
            let text = text?.replace("{id}", &id.to_string());
            if text.contains("{host}") {
                return Some(text.replace("{host}", advertised_host?));
            }
            Some(text)
        };

        HostSettings {
            host: expand(own.host.or(common.host).or(Some("{host}".into()))),
            options: own.options.or(common.options),
            sudo: own.sudo.or(common.sudo),
            unit: expand(own.unit.or(common.unit)),
            start_cmd: expand(own.start_cmd.or(common.start_cmd)),
            agent: expand(own.agent.or(common.agent)),
            protect: own.protect.or(common.protect),
        }
    }
}

fn is_host_name(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || ".-_:".contains(letter))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = r#"
context = "staging"
ssh = { host = "admin@{host}", unit = "kafka-{id}", sudo = true }
node.7 = { host = "root@10.0.3.7", sudo = false, protect = true }
"#;

    #[test]
    fn a_node_has_the_common_settings_and_its_own_exceptions() {
        let inventory = Inventory::parse(TEXT).unwrap();

        let ordinary = inventory.settings_of(0, Some("kafka-a"));
        assert_eq!(ordinary.host.as_deref(), Some("admin@kafka-a"));
        assert_eq!(ordinary.sudo, Some(true));
        assert!(!inventory.is_protected(0));

        let special = inventory.settings_of(7, None);
        assert_eq!(special.host.as_deref(), Some("root@10.0.3.7"));
        assert_eq!(special.unit.as_deref(), Some("kafka-7"));
        assert_eq!(special.sudo, Some(false));
        assert!(inventory.is_protected(7));
    }

    #[test]
    fn a_broker_cannot_put_an_option_or_a_command_into_its_host() {
        let inventory = Inventory::parse("ssh = {}").unwrap();
        for host in ["-oProxyCommand=x", "-v", "a; reboot", "$(reboot)", ""] {
            assert_eq!(inventory.settings_of(1, Some(host)).host, None, "{host}");
        }
    }

    #[test]
    fn mistakes_are_refused() {
        for (text, expected) in [
            ("ssh = {}\nlocal = {}", "choose one"),
            ("node.01 = { protect = true }", "broker id"),
            ("node.n1 = { protect = true }", "broker id"),
            ("node.1 = { protected = true }", "unknown field"),
            ("node.1 = { kill_cmd = \"true\" }", "unknown field"),
        ] {
            let problem = Inventory::parse(text).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
        assert!(Inventory::find("missing.toml").is_err());
        assert_eq!(
            Inventory::find("kafka:9092").unwrap().bootstrap,
            "kafka:9092"
        );
    }

    proptest! {
        #[test]
        fn every_accepted_entry_applies_to_its_broker(key in "[0-9+a-]{1,11}", other in ".*") {
            if let Ok(inventory) = Inventory::parse(&format!("node.\"{key}\" = {{ protect = true }}")) {
                prop_assert!(inventory.listed_ids().any(|id| inventory.is_protected(id)));
            }
            _ = Inventory::parse(&other);
        }
    }
}

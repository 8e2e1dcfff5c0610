//! Named clusters: their addresses, credentials and protection level.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use chronik_security::certificate::write_private;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Access, Error, ErrorKind, Properties, RegistryAccess};

/// In place of the admin addresses: use only the Kafka port.
pub const NO_ADMIN: &str = "none";
/// The context that `chronikctl cluster up` creates, unless it is given another name.
pub const LOCAL_CONTEXT: &str = "local";

/// The file of contexts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContextFile {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
    /// Keys that another version may know: they cause a warning and are preserved.
    #[serde(flatten)]
    unknown: toml::Table,
}

/// One cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Context {
    #[serde(skip)]
    pub name: String,
    /// Without any, Chronik's admin address is discovered through the Kafka protocol. `none` turns that off.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub admin: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bootstrap: Vec<String>,
    /// Pinned at first use: a response from another cluster is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// For a cluster on this machine, the command that starts it. Errors suggest it; it is never run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_by: Option<String>,
    /// Changes must be confirmed with the context's name, not just a yes.
    pub protect: bool,
    /// Changes are rejected.
    pub read_only: bool,
    #[serde(flatten)]
    pub access: Access,
    #[serde(flatten)]
    pub registry: RegistryAccess,
    /// The format of keys, by a pattern of topics in which `*` stands for any text.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub key_as: BTreeMap<String, String>,
    /// The format of values, in the same way.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub value_as: BTreeMap<String, String>,
    /// The admin address was `none`, so only the Kafka port is used.
    #[serde(skip)]
    pub is_admin_off: bool,
    /// The addresses came from flags or the environment, so nothing is persisted.
    #[serde(skip)]
    pub is_ad_hoc: bool,
    /// The current context, if its TLS and login settings were left out because it does not list those addresses.
    #[serde(skip)]
    pub skipped_context: Option<String>,
    /// The content of `-F`, if it has been read already. It may be a pipe, which cannot be read again.
    #[serde(skip)]
    pub given_properties: Option<Properties>,
    /// Keys that another version may know: they cause a warning and are preserved.
    #[serde(flatten)]
    #[schemars(skip)]
    pub unknown: toml::Table,
}

impl Context {
    pub fn named(name: &str) -> Context {
        Context {
            name: name.to_owned(),
            ..Context::default()
        }
    }

    /// The admin addresses as a user writes them.
    pub fn written_admin(&self) -> Vec<String> {
        if self.is_admin_off {
            return vec![NO_ADMIN.to_owned()];
        }
        self.admin.clone()
    }

    /// The command that starts the cluster, if the addresses in use are those of a local one.
    pub fn start_command(&self) -> Option<&str> {
        if self.is_ad_hoc {
            return None;
        }
        self.started_by.as_deref()
    }

    /// Rejects a read-only context and a wrong `--confirm`; returns whether `--confirm` names the context.
    pub fn check_change(&self, confirm: Option<&str>) -> Result<bool, Error> {
        let name = &self.name;
        if self.read_only {
            let message = format!("READ_ONLY: context {name} is read-only");
            return Err(
                Error::new(ErrorKind::Blocked, message).hint("choose another context with -c")
            );
        }

        match confirm {
            Some(typed) if typed != name => Err(Error::new(
                ErrorKind::Blocked,
                format!(
                    "WRONG_CONFIRMATION: --confirm {typed} was given, but the context is {name}"
                ),
            )),
            _ => Ok(confirm.is_some()),
        }
    }

    /// Rejects a cluster other than the pinned one. On first contact, it pins the cluster in the file of contexts.
    pub fn check_cluster(&self, cluster_id: &str, file: &Path) -> Result<(), Error> {
        if cluster_id.is_empty() {
            return Ok(());
        }

        let name = &self.name;
        match &self.cluster_id {
            Some(pinned) if pinned != cluster_id => {
                if let Some(command) = self.start_command() {
                    let message = format!(
                        "context {name} is for a local cluster that has stopped, and its address now belongs to another cluster ({cluster_id})"
                    );
                    return Err(Error::new(ErrorKind::WrongCluster, message).hint(command));
                }

                let message = format!(
                    "context {name} is for cluster {pinned}, but its address belongs to cluster {cluster_id}"
                );
                Err(Error::new(ErrorKind::WrongCluster, message)
                    .hint(format!("chronikctl context show {name}")))
            }
            None if !self.is_ad_hoc => self.pin(cluster_id, file),
            _ => Ok(()),
        }
    }

    fn pin(&self, cluster_id: &str, file: &Path) -> Result<(), Error> {
        let mut known = ContextFile::read(file)?;
        match known.contexts.get_mut(&self.name) {
            Some(context) if context.cluster_id.is_none() => {
                context.cluster_id = Some(cluster_id.to_owned());
                known.write(file)
            }
            _ => Ok(()),
        }
    }

    /// Reduces admin addresses that are URLs to `HOST:PORT`, and returns whether one of them asks for TLS.
    pub fn strip_schemes(&mut self) -> bool {
        let is_tls = self
            .admin
            .iter()
            .any(|address| address.starts_with("https://"));
        for address in &mut self.admin {
            if let Some(("http" | "https", rest)) = address.split_once("://") {
                *address = rest.trim_end_matches('/').to_owned();
            }
        }
        is_tls
    }
}

impl ContextFile {
    /// Reads the stored contexts; a missing file is not an error.
    pub fn read(file: &Path) -> Result<ContextFile, Error> {
        let text = match fs::read_to_string(file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(ContextFile::default());
            }
            Err(error) => {
                return Err(Error::usage(format!(
                    "cannot read {}: {error}",
                    file.display()
                )));
            }
        };

        let mut known: ContextFile = toml::from_str(&text).map_err(|error: toml::de::Error| {
            // The whole error would quote the line, which may have a password in it.
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            Error::usage(format!(
                "cannot parse {}, line {line}: {}",
                file.display(),
                error.message()
            ))
        })?;

        known.check_no_secrets().map_err(|mut error| {
            error.message = format!("{}: {}", file.display(), error.message);
            error
        })?;

        // Earlier versions stored the type of the broker, which is now recognised.
        for context in known.contexts.values_mut() {
            context.unknown.remove("type");
        }
        Ok(known)
    }

    /// Returns the named context, ready for connecting.
    pub fn get(&self, name: &str) -> Result<Context, Error> {
        let Some(stored) = self.contexts.get(name) else {
            return Err(Error::unknown_context(name));
        };

        let mut context = stored.clone();
        context.name = name.to_owned();
        context.access.tls |= context.strip_schemes();
        if context.admin == [NO_ADMIN] {
            context.admin.clear();
            context.is_admin_off = true;
        }
        Ok(context)
    }

    /// Keys that this version does not know, with their contexts.
    pub fn unknown_keys(&self) -> Vec<String> {
        let own = self.unknown.keys().cloned();
        let contexts = self.contexts.iter().flat_map(|(name, context)| {
            let keys = context.unknown.keys();
            keys.map(move |key| format!("contexts.{name}.{key}"))
        });
        own.chain(contexts).collect()
    }

    /// Refuses a secret in the file, which `context show` would print.
    fn check_no_secrets(&self) -> Result<(), Error> {
        for (name, context) in &self.contexts {
            if let Some(key) = context
                .unknown
                .keys()
                .find(|key| key.ends_with("password") || key.ends_with("token"))
            {
                return Err(Error::usage(format!("contexts.{name}.{key}: a context never holds a secret"))
                    .hint(r#"replace it by password_from or token_from = "file:PATH", "env:NAME" or "command:LINE""#));
            }
            context.access.check_sources()?;
            context.registry.check()?;
        }
        Ok(())
    }

    /// Writes the file atomically, so that a partial write is never read, and with mode 0600.
    pub fn write(&self, file: &Path) -> Result<(), Error> {
        let failed = |error: &dyn std::fmt::Display| {
            Error::usage(format!("cannot write {}: {error}", file.display()))
        };
        let text = toml::to_string_pretty(self).map_err(|error| failed(&error))?;
        let directory = file.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(directory).map_err(|error| failed(&error))?;
        write_private(file, &text.into()).map_err(|error| Error::usage(error.to_string()))
    }
}

/// Whether `HOST:PORT` always means the machine on which it is used.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_keys_are_reported_and_preserved() {
        let text = "colour = 1\n[contexts.local]\nproxy = true\ntls_ca = \"ca.crt\"\nadmin = [\"127.0.0.1:1\"]\n";
        let file: ContextFile = toml::from_str(text).unwrap();
        assert_eq!(file.unknown_keys(), ["colour", "contexts.local.proxy"]);
        assert_eq!(file.contexts["local"].admin, ["127.0.0.1:1"]);

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.toml");
        file.write(&path).unwrap();
        let again: ContextFile = toml::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        assert_eq!(again.unknown_keys(), file.unknown_keys());
        assert_eq!(
            again.contexts["local"].access.tls_ca.as_deref(),
            Some("ca.crt")
        );
    }
}

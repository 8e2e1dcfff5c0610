//! Named clusters: their addresses, type, credentials and protection level.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use chronik_security::certificate::write_private;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;
use crate::login::Access;

/// The file of contexts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContextFile {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
    /// Keys that another version may know: they cause a warning and are preserved.
    #[serde(flatten)]
    unknown: toml::Table,
}

/// One cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Context {
    #[serde(skip)]
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) kind: Kind,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) admin: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) bootstrap: Vec<String>,
    /// Pinned at first use: a response from another cluster is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_id: Option<String>,
    /// Changes must be confirmed with the context's name, not just a yes.
    pub(crate) protect: bool,
    /// Changes are rejected.
    pub(crate) read_only: bool,
    #[serde(flatten)]
    pub(crate) access: Access,
    /// The addresses came from flags or the environment, so nothing is persisted.
    #[serde(skip)]
    pub(crate) is_ad_hoc: bool,
    /// Its TLS and login settings were left out, because it does not list those addresses.
    #[serde(skip)]
    pub(crate) is_tls_skipped: bool,
    /// Keys that another version may know: they cause a warning and are preserved.
    #[serde(flatten)]
    #[schemars(skip)]
    pub(crate) unknown: toml::Table,
}

/// Where the values of a context come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Sources {
    /// What selected the context.
    pub(crate) context: String,
    pub(crate) admin: String,
    pub(crate) bootstrap: String,
    /// By key, for the TLS and login settings that are set.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) access: BTreeMap<&'static str, String>,
    /// The file in which contexts are stored.
    pub(crate) file: String,
}

/// The kind of cluster at the addresses.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// The admin API and the Kafka protocol
    #[default]
    Chronik,
    /// The Kafka protocol only
    Kafka,
}

impl Context {
    pub(crate) fn named(name: &str) -> Context {
        Context {
            name: name.to_owned(),
            ..Context::default()
        }
    }

    /// Reduces admin addresses that are URLs to `HOST:PORT`, and returns whether one of them asks for TLS.
    pub(crate) fn strip_schemes(&mut self) -> bool {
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
    /// Keys that this version does not know, with their contexts.
    pub(crate) fn unknown_keys(&self) -> Vec<String> {
        let own = self.unknown.keys().cloned();
        let contexts = self.contexts.iter().flat_map(|(name, context)| {
            let keys = context.unknown.keys();
            keys.map(move |key| format!("contexts.{name}.{key}"))
        });
        own.chain(contexts).collect()
    }

    /// Refuses a secret in the file, which `context show` would print.
    pub(crate) fn check_no_secrets(&self) -> Result<(), Failure> {
        for (name, context) in &self.contexts {
            if let Some(key) = context
                .unknown
                .keys()
                .find(|key| key.ends_with("password") || key.ends_with("token"))
            {
                return Err(Failure::usage(format!("contexts.{name}.{key}: a context never holds a secret"))
                    .hint(r#"replace it by password_from or token_from = "file:PATH", "env:NAME" or "command:LINE""#));
            }
            context.access.source()?;
        }
        Ok(())
    }

    /// Writes the file atomically, so that a partial write is never read, and with mode 0600.
    pub(crate) fn write(&self, file: &Path) -> Result<(), Failure> {
        let failed = |error: &dyn std::fmt::Display| {
            Failure::usage(format!("cannot write {}: {error}", file.display()))
        };
        let text = toml::to_string_pretty(self).map_err(|error| failed(&error))?;
        let directory = file.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(directory).map_err(|error| failed(&error))?;
        write_private(file, &text.into()).map_err(|error| Failure::usage(error.to_string()))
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

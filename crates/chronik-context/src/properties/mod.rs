//! The connection settings in a `client.properties` of Kafka's tools or in a `kcat.conf`.
//!
//! The Java client's names are translated to librdkafka's as they are read, so the rest of this crate knows one dialect.

mod stores;
mod syntax;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use chronik_security::Secret;
use chronik_security::credentials::Credentials;
use chronik_security::tls::TlsFiles;

use crate::{Access, Error};

pub(crate) const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";
pub(crate) const TOKEN_CA: &str = "https.ca.location";
pub(crate) const CLIENT_ID: &str = "sasl.oauthbearer.client.id";
pub(crate) const CLIENT_SECRET: &str = "sasl.oauthbearer.client.secret";
pub(crate) const SCOPE: &str = "sasl.oauthbearer.scope";
const EXTENSIONS: &str = "sasl.oauthbearer.extensions";
const JAAS: &str = "sasl.jaas.config";

/// The properties that are used, apart from [`SECRETS`].
const SETTINGS: &[&str] = &[
    "bootstrap.servers",
    "security.protocol",
    "sasl.mechanism",
    "sasl.username",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.crl.location",
    "ssl.key.location",
    "ssl.keystore.location",
    "ssl.keystore.type",
    "ssl.truststore.location",
    "ssl.truststore.type",
    CLIENT_ID,
    EXTENSIONS,
    SCOPE,
    TOKEN_CA,
    TOKEN_URL,
];

/// These are accepted only from a file: other users can read a command line, and the journal records it.
const SECRETS: &[&str] = &[
    "sasl.password",
    "ssl.key.password",
    "ssl.key.pem",
    "ssl.keystore.password",
    "ssl.truststore.password",
    CLIENT_SECRET,
    JAAS,
];

/// The beginnings of security properties that a file may have without effect. They tune the client that the file was
/// written for, or turn off a verification that we always do.
const WITHOUT_EFFECT: &[&str] = &[
    "sasl.client.callback.handler.class",
    "sasl.kerberos.",
    "sasl.login.",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.method",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

/// An unknown property with one of these beginnings is an error, because ignoring it might weaken the connection.
const OF_SECURITY: &[&str] = &["config.providers", "https.", "sasl.", "security.", "ssl."];

/// The beginnings of the properties with which Confluent's serializers reach a schema registry.
const OF_REGISTRY: &[&str] = &["basic.auth.", "bearer.auth.", "schema.registry."];

/// The content of `-F`, overridden by `-X`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    values: BTreeMap<String, Secret>,
    /// Those of the schema registry, without the prefix `schema.registry.`.
    registry_values: BTreeMap<String, Secret>,
}

impl Properties {
    pub fn read(access: &Access) -> Result<Properties, Error> {
        let mut properties = Properties::default();
        if let Some(path) = &access.command_config {
            let text =
                Secret::read(Path::new(path)).map_err(|error| Error::usage(error.to_string()))?;
            properties = Properties::parse(text.expose())
                .map_err(|problem| Error::usage(format!("{path}: {problem}")))?;
        }

        for flag in &access.property_flags {
            let (name, value) = parse_flag(flag)?;
            properties.set(name, value.into());
        }
        Ok(properties)
    }

    fn parse(text: &str) -> Result<Properties, String> {
        let mut properties = Properties::default();
        let mut misspelled_bootstrap = None;
        for (name, value) in syntax::parse_file(text)? {
            let name = librdkafka_name(&name);
            let starts_with_any =
                |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
            if name == JAAS {
                properties.set_from_jaas(value.expose())?;
            } else if SETTINGS.contains(&name) || SECRETS.contains(&name) {
                properties.set(name, value);
            } else if starts_with_any(OF_REGISTRY) {
                let name = librdkafka_name(name.trim_start_matches("schema.registry."));
                properties.registry_values.insert(name.to_owned(), value);
            } else if starts_with_any(OF_SECURITY) && !starts_with_any(WITHOUT_EFFECT) {
                return Err(format!(
                    "the security property {name} is unknown or not supported; correct or remove it"
                ));
            } else if resembles_bootstrap_servers(name) {
                misspelled_bootstrap = Some(name.to_owned());
            }
        }

        // Without addresses, the command and the file's login would go to the current context.
        if let Some(name) = misspelled_bootstrap
            && properties.bootstrap_servers().is_none()
        {
            return Err(format!(
                "the property {name} is unknown; name the brokers in bootstrap.servers"
            ));
        }
        Ok(properties)
    }

    fn set_from_jaas(&mut self, line: &str) -> Result<(), String> {
        if line.contains("Krb5LoginModule") {
            return Err("Kerberos is not supported; use a listener with SCRAM, PLAIN, OAUTHBEARER or client certificates".to_owned());
        }
        let options = syntax::parse_jaas(line).ok_or_else(|| {
            format!("{JAAS} does not have the form `LoginModule required name=\"value\";`")
        })?;

        let mut extensions = Vec::new();
        for (option, value) in options {
            if let Some(extension) = option.strip_prefix("extension_") {
                extensions.push(format!("{extension}={}", value.expose()));
                continue;
            }
            let name = match option.as_str() {
                "username" => "sasl.username",
                "password" => "sasl.password",
                "clientId" => CLIENT_ID,
                "clientSecret" => CLIENT_SECRET,
                "scope" => SCOPE,
                "serviceName" => continue,
                // The name is not quoted: after a misplaced quotation mark, it is a part of the password.
                _ => {
                    return Err(format!(
                        "{JAAS} has an option other than username, password, clientId, clientSecret, scope and extension_NAME"
                    ));
                }
            };
            self.set(name, value);
        }

        if !extensions.is_empty() {
            self.set(EXTENSIONS, extensions.join(",").into());
        }
        Ok(())
    }

    /// An empty value unsets the property.
    fn set(&mut self, name: &str, value: Secret) {
        if value.expose().is_empty() {
            self.values.remove(name);
        } else {
            self.values.insert(name.to_owned(), value);
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(Secret::expose)
    }

    /// The Kafka addresses, separated by commas.
    pub fn bootstrap_servers(&self) -> Option<&str> {
        self.get("bootstrap.servers")
    }

    /// The properties of the schema registry. Those for TLS have the same names as a broker's.
    pub(crate) fn of_registry(&self) -> Properties {
        let mut properties = Properties::default();
        for (name, value) in &self.registry_values {
            properties.set(name, value.clone());
        }
        properties
    }

    /// `security.protocol` in lower case.
    fn protocol(&self) -> Result<String, Error> {
        let protocol = self
            .get("security.protocol")
            .unwrap_or("plaintext")
            .to_ascii_lowercase();
        if !["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"].contains(&protocol.as_str()) {
            return Err(Error::usage(
                "security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
            ));
        }
        Ok(protocol)
    }

    pub(crate) fn uses_sasl(&self) -> Result<bool, Error> {
        Ok(self.protocol()?.starts_with("sasl"))
    }

    pub(crate) fn sasl_extensions(&self) -> Result<Vec<(String, String)>, Error> {
        let mut extensions = Vec::new();
        for pair in self
            .get(EXTENSIONS)
            .unwrap_or_default()
            .split_terminator(',')
        {
            let (name, value) = pair
                .split_once('=')
                .ok_or_else(|| Error::usage(format!("{EXTENSIONS} is not a list of NAME=VALUE")))?;
            extensions.push((name.trim().to_owned(), value.trim().to_owned()));
        }
        Ok(extensions)
    }

    /// The TLS settings, or `None` for plaintext. A store is not opened if a flag replaces it.
    pub(crate) fn tls(&self, flags: &Access) -> Result<Option<TlsFiles>, Error> {
        if !self.protocol()?.ends_with("ssl") && flags.tls_files().is_none() {
            self.check_plaintext_is_meant(flags)?;
            return Ok(None);
        }
        let is_pem = |name: &str| {
            self.get(name)
                .is_some_and(|kind| kind.eq_ignore_ascii_case("PEM"))
        };

        let mut merged = self.clone();
        merged.set("security.protocol", "ssl".into());
        merged.values.remove("ssl.keystore.location");
        // If the key is really encrypted, loading it says how to decrypt it.
        merged.values.remove("ssl.key.password");

        if let Some(ca) = flags.tls_ca.as_deref() {
            merged.values.remove("ssl.ca.pem");
            merged.set("ssl.ca.location", ca.into());
        } else if let Some(store) = self.get("ssl.truststore.location") {
            if is_pem("ssl.truststore.type") {
                merged.set("ssl.ca.location", store.into());
            } else {
                merged.set(
                    "ssl.ca.pem",
                    stores::read_trust_store(store, self.get("ssl.truststore.password"))?,
                );
            }
        }

        if let Some(cert) = flags.tls_cert.as_deref() {
            merged.set_certificate_and_key(cert);
        } else if let Some(store) = self.get("ssl.keystore.location") {
            if !is_pem("ssl.keystore.type") {
                return Err(stores::refuse_key_store(store));
            }
            merged.set_certificate_and_key(store);
        }
        if let Some(key) = flags.tls_key.as_deref() {
            merged.values.remove("ssl.key.pem");
            merged.set("ssl.key.location", key.into());
        }

        let pairs = merged
            .values
            .iter()
            .map(|(name, value)| (name.as_str(), value.expose()));
        let credentials = Credentials::from_kafka_properties(pairs, None)
            .map_err(|error| Error::usage(error.to_string()))?;
        Ok(credentials.tls)
    }

    /// A misspelled or forgotten `security.protocol` must not send a password or a token in the clear.
    fn check_plaintext_is_meant(&self, flags: &Access) -> Result<(), Error> {
        if self.get("security.protocol").is_some() {
            return Ok(());
        }

        let has_security = self.values.keys().any(|name| name != "bootstrap.servers");
        let has_login = flags.sasl_user.is_some() || flags.token_from.is_some();
        if has_security || (has_login && flags.command_config.is_some()) {
            return Err(Error::usage("there are TLS or login settings, but the client properties have no security.protocol")
                .hint("set it to SASL_SSL, SSL, SASL_PLAINTEXT or PLAINTEXT"));
        }
        Ok(())
    }

    fn set_certificate_and_key(&mut self, path: &str) {
        self.values.remove("ssl.certificate.pem");
        self.values.remove("ssl.key.pem");
        self.set("ssl.certificate.location", path.into());
        self.set("ssl.key.location", path.into());
    }
}

/// Returns the name and value of `-X KEY=VALUE`. A file may be shared with a producer, but a flag must have an effect.
pub(crate) fn parse_flag(flag: &str) -> Result<(&str, &str), Error> {
    let (typed, value) =
        syntax::split_property(flag).ok_or_else(|| Error::usage("-X takes KEY=VALUE"))?;
    let name = librdkafka_name(typed);
    if SECRETS.contains(&name) {
        return Err(Error::usage(format!(
            "-X {typed}: a secret is not accepted on the command line"
        ))
        .hint("put it into the file of -F, or add --password-from env:NAME"));
    }
    if !SETTINGS.contains(&name) {
        return Err(Error::usage(format!(
            "-X {typed}: this is not a connection property that has an effect here"
        ))
        .hint(format!("use one of {}", SETTINGS.join(", "))));
    }
    Ok((name, value))
}

fn resembles_bootstrap_servers(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.contains("strap") && name.contains("serv")
}

fn librdkafka_name(name: &str) -> &str {
    match name {
        "metadata.broker.list" => "bootstrap.servers",
        "sasl.mechanisms" => "sasl.mechanism",
        "sasl.oauthbearer.client.credentials.client.id" => CLIENT_ID,
        "sasl.oauthbearer.client.credentials.client.secret" => CLIENT_SECRET,
        "ssl.keystore.certificate.chain" => "ssl.certificate.pem",
        "ssl.keystore.key" => "ssl.key.pem",
        "ssl.truststore.certificates" => "ssl.ca.pem",
        other => other,
    }
}

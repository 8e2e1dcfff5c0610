//! The TLS and login settings, which are at once keys of a context, global flags and environment variables.

use std::path::{self, PathBuf};

use chronik_security::Mechanism;
use chronik_security::tls::TlsFiles;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::properties::parse_flag;
use crate::source::Source;

/// How to connect and log in. It says where a password or token is, and never holds one.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Serialize, Deserialize, JsonSchema)]
#[command(next_help_heading = "TLS and login")]
#[serde(default)]
pub struct Access {
    /// A client.properties of Kafka's tools, or a kcat.conf; the other flags override it
    #[arg(short = 'F', long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_config: Option<String>,
    /// A connection property that overrides the file's; never a secret
    #[arg(short = 'X', global = true, value_name = "KEY=VALUE")]
    #[serde(rename = "properties", skip_serializing_if = "Vec::is_empty")]
    pub property_flags: Vec<String>,
    /// Use TLS; implied by the other --tls flags and by an https:// admin address
    #[arg(long, global = true)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
    /// CAs to trust, instead of the system's
    #[arg(long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<String>,
    /// Client certificate
    #[arg(long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_cert: Option<String>,
    /// Key of the client certificate, unless it is in the same file
    #[arg(long, global = true, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<String>,
    /// User to log in as, on the Kafka and the admin port
    #[arg(long, global = true, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sasl_user: Option<String>,
    /// SCRAM-SHA-256 (default), SCRAM-SHA-512, PLAIN or OAUTHBEARER
    #[arg(long, global = true, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sasl_mechanism: Option<String>,
    /// Where the user's password is, instead of a prompt: file:PATH, env:NAME or command:LINE
    #[arg(long, global = true, value_name = "SOURCE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_from: Option<String>,
    /// Where a JWT or an API token is: file:PATH, env:NAME or command:LINE
    #[arg(long, global = true, value_name = "SOURCE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_from: Option<String>,
    /// Kafka listener whose addresses the admin API is asked for
    #[arg(long, global = true, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka_listener: Option<String>,
}

impl Access {
    /// The settings with a value, by their keys in a context.
    pub fn fields(&mut self) -> [(&'static str, &mut Option<String>); 9] {
        [
            ("command_config", &mut self.command_config),
            ("tls_ca", &mut self.tls_ca),
            ("tls_cert", &mut self.tls_cert),
            ("tls_key", &mut self.tls_key),
            ("sasl_user", &mut self.sasl_user),
            ("sasl_mechanism", &mut self.sasl_mechanism),
            ("password_from", &mut self.password_from),
            ("token_from", &mut self.token_from),
            ("kafka_listener", &mut self.kafka_listener),
        ]
    }

    /// The keys that are set, with their values.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let mut copy = self.clone();
        let fields = copy.fields().into_iter();
        let set = fields.filter_map(|(key, value)| Some((key, value.take()?)));
        let tls = if self.tls {
            Some(("tls", "true".to_owned()))
        } else {
            None
        };
        tls.into_iter().chain(set).collect()
    }

    /// The words of a command line that gives these settings.
    pub fn arguments(&self) -> Vec<String> {
        let mut words = Vec::new();
        for (key, value) in self.entries() {
            words.push(flag_name(key));
            if key != "tls" {
                words.push(value);
            }
        }
        for property in &self.property_flags {
            words.extend(["-X".to_owned(), property.clone()]);
        }
        words
    }

    /// Whether a part of the settings is in client properties.
    pub fn has_properties(&self) -> bool {
        self.command_config.is_some() || !self.property_flags.is_empty()
    }

    /// Applies settings of higher precedence. What belonged to a replaced user or certificate is dropped.
    #[must_use]
    pub fn overridden_by(mut self, other: &Access) -> Access {
        // A file describes a whole connection.
        if other.command_config.is_some() {
            return other.clone();
        }

        self.property_flags.extend_from_slice(&other.property_flags);
        let is_other_user = other.sasl_user.is_some()
            && self.sasl_user.is_some()
            && other.sasl_user != self.sasl_user;
        if other.token_from.is_some() || is_other_user {
            self.password_from = None;
        }
        if other.token_from.is_some() {
            (self.sasl_user, self.sasl_mechanism) = (None, None);
        }

        if (other.sasl_user.is_some() || other.password_from.is_some())
            && self.token_from.take().is_some()
        {
            self.sasl_mechanism = None;
        }

        // A login would win over the certificate.
        if other.tls_cert.is_some() && other.sasl_user.is_none() && other.password_from.is_none() {
            (self.sasl_user, self.sasl_mechanism) = (None, None);
            (self.password_from, self.token_from) = (None, None);
        }

        if other.tls_cert.is_some() && self.tls_cert.is_some() {
            self.tls_key = None;
        }
        self.tls |= other.tls;
        for ((_, own), (_, new)) in self.fields().into_iter().zip(other.clone().fields()) {
            *own = new.take().or(own.take());
        }

        self
    }

    /// Makes the paths independent of the working directory, for a context.
    #[must_use]
    pub fn with_absolute_paths(mut self) -> Access {
        for (key, value) in self.fields() {
            let prefix = match key {
                "command_config" | "tls_ca" | "tls_cert" | "tls_key" => "",
                "password_from" | "token_from" => "file:",
                _ => continue,
            };
            make_absolute(value, prefix);
        }

        for flag in &mut self.property_flags {
            if let Ok((name, file)) = parse_flag(flag)
                && name.ends_with(".location")
                && file != "probe"
                && let Ok(file) = path::absolute(file)
            {
                *flag = format!("{name}={}", file.display());
            }
        }
        self
    }

    /// `None` for plaintext.
    pub fn tls_files(&self) -> Option<TlsFiles> {
        let file = |name: &Option<String>| name.as_ref().map(PathBuf::from);
        let files = TlsFiles {
            ca: file(&self.tls_ca),
            cert: file(&self.tls_cert),
            key: file(&self.tls_key).or(file(&self.tls_cert)),
            ..TlsFiles::default()
        };
        if self.tls || files != TlsFiles::default() {
            Some(files)
        } else {
            None
        }
    }

    /// Fails if a secret was given in place of its source.
    pub fn check_sources(&self) -> Result<(), Error> {
        for flag in &self.property_flags {
            parse_flag(flag)?;
        }
        self.source().map(drop)
    }

    /// The source of the token, or else of the password.
    pub(crate) fn source(&self) -> Result<Option<Source>, Error> {
        let parse = |key: &str, text: &Option<String>| {
            // The value is not quoted: it may be the secret itself.
            let invalid = || {
                let flag = flag_name(key);
                Error::usage(format!(
                    "{flag} (or the key {key}) says where a secret is, and never holds one"
                ))
                .hint(format!("use {flag} file:PATH, env:NAME or command:LINE"))
            };
            let source = text.as_deref().map(Source::parse);
            source.map(|source| source.ok_or_else(invalid)).transpose()
        };
        let password = parse("password_from", &self.password_from)?;
        Ok(parse("token_from", &self.token_from)?.or(password))
    }

    /// The mechanism, if there is a login. Fails if the settings contradict each other.
    pub fn mechanism(&self) -> Result<Option<Mechanism>, Error> {
        let named = self.sasl_mechanism.as_deref().map(str::parse::<Mechanism>);
        let named = named
            .transpose()
            .map_err(|error| Error::usage(error.to_string()))?;
        let has_user = self.sasl_user.is_some();
        let has_password = self.password_from.is_some();
        let has_token = self.token_from.is_some();
        let problem = match named {
            _ if has_token && (has_user || has_password) => {
                "log in with a token or as a user, not both"
            }
            None | Some(Mechanism::OauthBearer) if has_token => {
                return Ok(Some(Mechanism::OauthBearer));
            }
            Some(_) if has_token => "a token needs the mechanism OAUTHBEARER",
            Some(Mechanism::OauthBearer) => "OAUTHBEARER needs a token; add --token-from SOURCE",
            _ if has_user => return Ok(named.or(Some(Mechanism::ScramSha256))),
            None if !has_password => return Ok(None),
            _ => "a password or a mechanism needs a user; add --sasl-user NAME",
        };
        Err(Error::usage(problem).hint("chronikctl context show --explain"))
    }
}

/// `tls_ca` as `--tls-ca`.
pub fn flag_name(key: &str) -> String {
    format!("--{}", key.replace('_', "-"))
}

/// Makes the path that follows `prefix` absolute.
pub(crate) fn make_absolute(value: &mut Option<String>, prefix: &str) {
    let file = value.as_deref().and_then(|text| text.strip_prefix(prefix));
    if let Some(Ok(file)) = file.map(path::absolute) {
        *value = Some(format!("{prefix}{}", file.display()));
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        access: Access,
    }

    fn access(flags: &str) -> Access {
        let line = format!("chronikctl {flags}");
        Cli::try_parse_from(line.split_whitespace()).unwrap().access
    }

    #[test]
    fn an_override_drops_what_belonged_to_the_replaced_identity() {
        let alice = "--sasl-user alice --sasl-mechanism PLAIN --password-from env:A";
        for (base, over, expected) in [
            (alice, "--sasl-user alice", alice),
            (
                alice,
                "--sasl-user bob",
                "--sasl-user bob --sasl-mechanism PLAIN",
            ),
            (alice, "--token-from env:T", "--token-from env:T"),
            ("--token-from env:T", alice, alice),
            (alice, "--tls-cert c", "--tls-cert c"),
            (
                "--password-from env:A",
                "--sasl-user bob",
                "--sasl-user bob --password-from env:A",
            ),
            (
                "--tls --tls-cert a --tls-key b",
                "--tls-cert c",
                "--tls --tls-cert c",
            ),
        ] {
            let merged = access(base).overridden_by(&access(over));
            assert_eq!(merged.arguments().join(" "), expected);
        }
    }

    #[test]
    fn contradictions_and_secrets_in_place_of_a_source_are_refused() {
        for flags in [
            "--password-from env:A",
            "--sasl-user a --token-from env:T",
            "--sasl-user a --sasl-mechanism OAUTHBEARER",
            "--sasl-user a --sasl-mechanism GSSAPI",
            "--sasl-mechanism PLAIN --token-from env:T",
        ] {
            assert!(access(flags).mechanism().is_err(), "{flags}");
        }

        let refused = access("--password-from hunter2").source().unwrap_err();
        assert!(!format!("{refused:?}").contains("hunter2"));
    }
}

//! The address and credentials of a schema registry, and the requests that carry them.

use std::io::Read;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use chronik_security::tls::TlsFiles;
use chronik_security::{Secret, http};
use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use reqwest::{StatusCode, Url};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::make_absolute;
use crate::grant::root_cause;
use crate::source::Source;
use crate::{Access, Context, Error, ErrorKind, Interaction, Properties, is_loopback};

const HEADING: &str = "Schema registry";
const MEDIA_TYPES: &str = "application/vnd.schemaregistry.v1+json, application/json";
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// How to reach a registry with Confluent's API. It never gets the credentials of the brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RegistryAccess {
    /// The schema registry that has the Avro, Protobuf or JSON schemas of the records
    #[arg(long, alias = "schema-registry", value_name = "URL", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry: Option<String>,
    /// User or API key at the registry
    #[arg(long, value_name = "NAME", requires = "registry", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    registry_user: Option<String>,
    /// Where its password is: file:PATH, env:NAME or command:LINE
    #[arg(long, value_name = "SOURCE", requires = "registry", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    registry_password_from: Option<String>,
    /// Where a bearer token for the registry is, in the same form
    #[arg(long, value_name = "SOURCE", requires = "registry", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    registry_token_from: Option<String>,
    /// CAs to trust for the registry, instead of the system's
    #[arg(long, value_name = "FILE", requires = "registry", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    registry_ca: Option<String>,
    /// Client certificate for the registry, with its key in the same file
    #[arg(long, value_name = "FILE", requires = "registry", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    registry_cert: Option<String>,
}

impl RegistryAccess {
    /// Makes the paths independent of the working directory, for storing them.
    #[must_use]
    pub fn with_absolute_paths(mut self) -> RegistryAccess {
        make_absolute(&mut self.registry_password_from, "file:");
        make_absolute(&mut self.registry_token_from, "file:");
        make_absolute(&mut self.registry_ca, "");
        make_absolute(&mut self.registry_cert, "");
        self
    }

    /// Fails if the settings hold a secret, would send one without TLS, or contradict each other.
    pub fn check(&self) -> Result<(), Error> {
        self.endpoint().map(drop)
    }

    fn endpoint(&self) -> Result<Option<Endpoint>, Error> {
        let source = self.parse_source()?;
        let Some(text) = &self.registry else {
            return Ok(None);
        };
        let url = parse_url(text, source.is_some())?;

        let mut tls = None;
        if url.scheme() == "https" {
            let certificate = self.registry_cert.as_ref().map(PathBuf::from);
            tls = Some(TlsFiles {
                ca: self.registry_ca.as_ref().map(PathBuf::from),
                cert: certificate.clone(),
                key: certificate,
                ..TlsFiles::default()
            });
        } else if self.registry_ca.is_some() || self.registry_cert.is_some() {
            return Err(Error::usage(
                "with certificates, the registry's URL must begin with https://",
            ));
        }

        Ok(Some(Endpoint {
            url,
            tls,
            user: self.registry_user.clone(),
            source,
            secret: None,
        }))
    }

    fn parse_source(&self) -> Result<Option<Source>, Error> {
        let text = match (
            &self.registry_user,
            &self.registry_password_from,
            &self.registry_token_from,
        ) {
            (None, None, None) => return Ok(None),
            (Some(_), Some(text), None) | (None, None, Some(text)) => text,
            _ => {
                return Err(Error::usage(
                    "a registry takes either --registry-user with --registry-password-from, or --registry-token-from",
                ));
            }
        };

        Source::parse(text).map(Some).ok_or_else(|| {
            Error::usage(
                "--registry-password-from and --registry-token-from say where a secret is, and never hold one",
            )
            .hint("use file:PATH, env:NAME or command:LINE")
        })
    }
}

/// The address of a registry, and the login there.
#[derive(Debug)]
struct Endpoint {
    url: Url,
    tls: Option<TlsFiles>,
    /// Without a user, the secret is a bearer token.
    user: Option<String>,
    source: Option<Source>,
    secret: Option<Secret>,
}

impl Endpoint {
    fn of_properties(properties: &Properties) -> Result<Option<Endpoint>, Error> {
        let properties = properties.of_registry();
        let Some(urls) = properties.get("url") else {
            return Ok(None);
        };

        let mut user = None;
        let mut secret = properties.get("bearer.auth.token").map(Secret::new);
        if let Some(login) = properties.get("basic.auth.user.info") {
            let (name, password) = login
                .split_once(':')
                .ok_or_else(|| Error::usage("basic.auth.user.info is not USER:PASSWORD"))?;
            user = Some(name.to_owned());
            secret = Some(Secret::new(password));
        }

        let first = urls.split(',').next().unwrap_or_default();
        let url = parse_url(first, secret.is_some()).map_err(|mut error| {
            error.message = format!("schema.registry.url: {}", error.message);
            error
        })?;
        let mut tls = None;
        if url.scheme() == "https" {
            let with_tls = Access {
                tls: true,
                ..Access::default()
            };
            tls = properties.tls(&with_tls).map_err(|error| {
                error.hint(
                    "for the registry, use --registry URL with --registry-ca or --registry-cert",
                )
            })?;
        }

        Ok(Some(Endpoint {
            url,
            tls,
            user,
            source: None,
            secret,
        }))
    }
}

/// No error quotes the URL, since it may have a password in it.
fn parse_url(text: &str, has_secret: bool) -> Result<Url, Error> {
    let url = match Url::parse(text) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => url,
        _ => {
            return Err(Error::usage("the registry's address is not an HTTP URL")
                .hint("write it as http://HOST:8081 or https://HOST"));
        }
    };
    if !url.username().is_empty() || url.password().is_some() {
        return Err(Error::usage("the registry's URL must not hold credentials")
            .hint("use --registry URL --registry-user NAME --registry-password-from env:NAME"));
    }

    let is_local = is_loopback(&format!("{}:80", url.host_str().unwrap_or_default()));
    if url.scheme() == "http" && has_secret && !is_local {
        return Err(Error::usage(
            "with credentials, the registry's URL must begin with https://",
        ));
    }
    Ok(url)
}

/// Sends only GET requests, so it cannot change a registry.
#[derive(Debug)]
pub struct RegistryClient {
    endpoint: Endpoint,
    timeout: Duration,
    interaction: Interaction,
}

/// The response of a registry that is working.
#[derive(Debug)]
pub enum RegistryResponse {
    Found(Vec<u8>),
    /// Why this one resource cannot be had.
    Refused(String),
}

impl RegistryClient {
    /// Returns a client for the context's own registry, or else for that of its client properties. It sends nothing yet.
    pub fn of_context(
        context: &Context,
        timeout: Duration,
        interaction: Interaction,
    ) -> Result<Option<RegistryClient>, Error> {
        let endpoint = if context.registry.registry.is_some() {
            context.registry.endpoint()?
        } else if let Some(properties) = &context.given_properties {
            Endpoint::of_properties(properties)?
        } else {
            Endpoint::of_properties(&Properties::read(&context.access)?)?
        };

        Ok(endpoint.map(|endpoint| RegistryClient {
            endpoint,
            timeout,
            interaction,
        }))
    }

    /// Requests the resource with these path segments. It blocks for at most the timeout per request.
    pub fn get(&mut self, segments: &[&str]) -> Result<RegistryResponse, Error> {
        // A token from an earlier request may have expired, in which case it is read again.
        if self.endpoint.secret.is_some() && self.endpoint.source.is_some() {
            match self.send_on_own_thread(segments) {
                Err(error) if error.kind == ErrorKind::Unauthenticated => {}
                outcome => return outcome,
            }
        }

        if let Some(source) = &self.endpoint.source {
            self.endpoint.secret = Some(source.read("secret for the registry", self.interaction)?);
        }
        self.send_on_own_thread(segments)
    }

    /// The blocking HTTP client must not run on the thread of an async runtime.
    fn send_on_own_thread(&self, segments: &[&str]) -> Result<RegistryResponse, Error> {
        let joined = thread::scope(|scope| scope.spawn(|| self.send(segments)).join());
        joined.expect("the request does not panic")
    }

    fn send(&self, segments: &[&str]) -> Result<RegistryResponse, Error> {
        let mut url = self.endpoint.url.clone();
        url.path_segments_mut()
            .expect("an HTTP URL has a path")
            .pop_if_empty()
            .extend(segments);

        let client = http::client_builder(self.endpoint.tls.as_ref())
            .map_err(|error| Error::usage(format!("TLS for the registry: {error}")))?
            .redirect(Policy::none())
            .build()
            .map_err(|error| self.unavailable(&root_cause(&error)))?;
        let mut request = client
            .get(url)
            .timeout(self.timeout)
            .header(ACCEPT, MEDIA_TYPES);
        if let Some(secret) = &self.endpoint.secret {
            request = match &self.endpoint.user {
                Some(user) => request.basic_auth(user, Some(secret.expose())),
                None => request.bearer_auth(secret.expose()),
            };
        }
        let response = request
            .send()
            .map_err(|error| self.unavailable(&root_cause(&error)))?;

        let status = response.status();
        if status == StatusCode::UNAUTHORIZED {
            let message = format!(
                "the schema registry at {} refuses the login",
                self.endpoint.url
            );
            return Err(Error::new(ErrorKind::Unauthenticated, message).hint(
                "check --registry-user and --registry-password-from, --registry-token-from, or basic.auth.user.info in the file of -F",
            ));
        }
        if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS {
            let reason = format!("the registry responds with HTTP {status}");
            return Ok(RegistryResponse::Refused(reason));
        }
        if !status.is_success() {
            return Err(self.unavailable(&format!("HTTP {status}")));
        }

        let mut body = Vec::new();
        response
            .take(MAX_RESPONSE_BYTES as u64 + 1)
            .read_to_end(&mut body)
            .map_err(|error| self.unavailable(&root_cause(&error)))?;
        if body.len() > MAX_RESPONSE_BYTES {
            let reason = "the registry's response is larger than 4 MiB".to_owned();
            return Ok(RegistryResponse::Refused(reason));
        }
        Ok(RegistryResponse::Found(body))
    }

    fn unavailable(&self, cause: &str) -> Error {
        let message = format!(
            "the schema registry at {} is unavailable: {cause}",
            self.endpoint.url
        );
        Error::new(ErrorKind::Unreachable, message).hint(
            "check --registry, and --registry-ca for a private CA; --key-as text --value-as text needs no registry",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_neither_stored_nor_quoted_nor_sent_without_tls() {
        for text in [
            "registry = 'https://alice:hunter2@host'",
            "registry = 'alice:hunter2@host'",
            "registry = 'https://host'\nregistry_token_from = 'hunter2'",
            "registry = 'http://host'\nregistry_token_from = 'env:TOKEN'",
            "registry = 'https://host'\nregistry_user = 'alice'",
        ] {
            let access: RegistryAccess = toml::from_str(text).unwrap();
            let error = access.check().unwrap_err();
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}

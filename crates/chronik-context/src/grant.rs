//! Gets a token from an identity provider with OAuth's client credentials grant (RFC 6749, section 4.4).

use std::io::Read;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use chronik_security::tls::TlsFiles;
use chronik_security::{Secret, http};
use reqwest::Url;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::redirect::Policy;
use serde_json::Value;

use crate::properties::{CLIENT_ID, Properties, SCOPE, TOKEN_CA, TOKEN_URL};
use crate::{Error, ErrorKind, Interaction, is_loopback};

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: u64 = 256 << 10;

/// A client at a token endpoint.
#[derive(Debug)]
pub(crate) struct Grant {
    url: Url,
    tls: Option<TlsFiles>,
    client_id: String,
    client_secret: Secret,
    scope: Option<String>,
}

/// An access token.
pub(crate) struct Token {
    pub(crate) secret: Secret,
    /// `None` if the provider does not say.
    pub(crate) lifetime: Option<Duration>,
}

impl Grant {
    pub(crate) fn new(
        url: &str,
        client_secret: Secret,
        properties: &Properties,
    ) -> Result<Grant, Error> {
        let url = Url::parse(url)
            .map_err(|error| Error::usage(format!("{TOKEN_URL} is not a URL: {error}")))?;
        let tls = match url.scheme() {
            "https" => Some(TlsFiles {
                ca: properties.get(TOKEN_CA).map(PathBuf::from),
                ..TlsFiles::default()
            }),
            "http"
                if url
                    .host_str()
                    .is_some_and(|host| is_loopback(&format!("{host}:80"))) =>
            {
                None
            }
            _ => {
                return Err(Error::usage(format!(
                    "{TOKEN_URL} must begin with https://, because it gets the client secret"
                )));
            }
        };
        let Some(client_id) = properties.get(CLIENT_ID) else {
            return Err(Error::usage(format!(
                "a token endpoint needs {CLIENT_ID}, or clientId in sasl.jaas.config"
            )));
        };

        Ok(Grant {
            url,
            tls,
            client_id: client_id.to_owned(),
            client_secret,
            scope: properties.get(SCOPE).map(str::to_owned),
        })
    }

    pub(crate) fn fetch_token(&self, interaction: Interaction) -> Result<Token, Error> {
        let timeout = match interaction {
            Interaction::Allowed => TIMEOUT,
            Interaction::Forbidden(timeout) => timeout,
        };

        // The blocking HTTP client must not run on the thread of an async runtime.
        let joined = thread::scope(|scope| scope.spawn(|| self.request_token(timeout)).join());
        joined.expect("the request does not panic").map_err(|cause| {
            let host = self.url.host_str().unwrap_or_default();
            let message = format!("no token for client {} from {host}: {cause}", self.client_id);
            Error::new(ErrorKind::Unauthenticated, message)
                .hint(format!("check {TOKEN_URL}, the client's id, secret and scope, and {TOKEN_CA} for a private CA"))
        })
    }

    fn request_token(&self, timeout: Duration) -> Result<Token, String> {
        let builder = http::client_builder(self.tls.as_ref()).map_err(|error| error.to_string())?;
        let client = builder
            .redirect(Policy::none())
            .build()
            .map_err(|error| root_cause(&error))?;
        let response = client
            .post(self.url.clone())
            .timeout(timeout)
            .basic_auth(&self.client_id, Some(self.client_secret.expose()))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(self.encode_form())
            .send()
            .map_err(|error| root_cause(&error))?;

        let status = response.status();
        let body: Value =
            serde_json::from_reader(response.take(MAX_RESPONSE_BYTES)).unwrap_or_default();
        match body["access_token"].as_str() {
            Some(token) if status.is_success() => Ok(Token {
                secret: token.into(),
                lifetime: body["expires_in"].as_u64().map(Duration::from_secs),
            }),
            _ => {
                let code = body["error"]
                    .as_str()
                    .unwrap_or("no access_token in the response");
                Err(format!(
                    "HTTP {status}, {:.100}",
                    code.replace(char::is_control, " ")
                ))
            }
        }
    }

    /// A form is encoded like the query of a URL.
    fn encode_form(&self) -> String {
        let mut url = self.url.clone();
        url.set_query(Some("grant_type=client_credentials"));
        if let Some(scope) = &self.scope {
            url.query_pairs_mut().append_pair("scope", scope);
        }
        url.query().unwrap_or_default().to_owned()
    }
}

/// The outer errors of the HTTP client say only that the request has failed.
pub(crate) fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

//! The OAuth provider's public keys, kept current by a thread of their own.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use chronik_security::jwt::{self, JwksError, Keys, MAX_JWKS_BYTES, Policy, Verified};
use chronik_security::tls::{TlsError, TlsFiles};
use chronik_security::{Secret, http};
use reqwest::blocking::ClientBuilder;
use reqwest::redirect;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{MAX_WAIT, SetupError, Unavailable};
use crate::clock;
use crate::config::{JwksSource, Oauth};
use crate::telemetry::logging::chain;
use crate::telemetry::metrics::Metrics;

/// A key that the provider has withdrawn is accepted for at most this long.
const URL_REFRESH: Duration = Duration::from_secs(300);
/// For a file, and after a failure.
const SHORT_REFRESH: Duration = Duration::from_secs(10);
/// The least time between two reads, however many tokens name an unknown key. It is less than they wait.
const MIN_INTERVAL: Duration = Duration::from_secs(3);
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Jwks {
    policy: Policy,
    state: watch::Receiver<State>,
    refetch: SyncSender<()>,
}

#[derive(Default)]
struct State {
    /// The keys of the last well-formed JWKS.
    keys: Arc<Keys>,
    /// When the last read began, and whether it succeeded.
    last_read: Option<(Instant, bool)>,
}

/// Finds the mistakes that waiting does not cure. It does not contact the provider: a node starts while that is down.
pub(super) fn check(oauth: &Oauth) -> Result<(), SetupError> {
    let checked = match &oauth.jwks {
        None => Ok(()),
        Some(source @ JwksSource::File(_)) => match read_keys(source, oauth) {
            Ok(keys) if keys == Keys::default() => Err(JwksError::NoUsableKey.to_string()),
            read => read.map(drop),
        },
        Some(JwksSource::Url(url)) => client_builder(url, oauth)
            .map(drop)
            .map_err(|error| error.to_string()),
    };
    checked.map_err(|error| SetupError(format!("cannot use `oauth.jwks`: {error}")))
}

impl Jwks {
    pub(super) fn start(oauth: &Oauth, metrics: Arc<Metrics>) -> Result<Option<Jwks>, SetupError> {
        let (Some(source), Some(issuer), Some(audience)) =
            (oauth.jwks.clone(), &oauth.issuer, &oauth.audience)
        else {
            return Ok(None);
        };

        let policy = Policy {
            issuer: issuer.0.clone(),
            audience: audience.0.clone(),
            principal_claim: oauth.principal_claim.clone(),
            groups_claim: oauth.groups_claim.clone(),
        };
        let (publish, state) = watch::channel(State::default());
        let (refetch, requests) = sync_channel(1);
        let oauth = oauth.clone();
        let refresh = move || keep_current(&source, &oauth, &publish, &requests, &metrics);
        let started = thread::Builder::new()
            .name("jwks".to_owned())
            .spawn(refresh);
        started.map_err(|error| {
            SetupError(format!("cannot start a thread for `oauth.jwks`: {error}"))
        })?;

        Ok(Some(Jwks {
            policy,
            state,
            refetch,
        }))
    }

    /// A token with an unknown key is judged only by keys that were read after it arrived: the key may be new.
    pub(super) async fn verify(
        &self,
        token: &Secret,
    ) -> Result<Result<Verified, jwt::Error>, Unavailable> {
        let verify = || {
            let keys = self.state.borrow().keys.clone();
            jwt::verify(token, &keys, &self.policy, clock::wall_ms())
        };
        let is_starting = self.state.borrow().last_read.is_none();
        let arrived = Instant::now();
        let first = verify();
        if first != Err(jwt::Error::UnknownKey) {
            return Ok(first);
        }

        // If the channel is full, a read is due anyway.
        _ = self.refetch.try_send(());
        let mut state = self.state.clone();
        let is_fresh = |state: &State| {
            state
                .last_read
                .is_some_and(|(began, _)| is_starting || began >= arrived)
        };
        let has_read = async {
            let state = state.wait_for(is_fresh).await;
            state.is_ok_and(|state| matches!(state.last_read, Some((_, true))))
        };
        let has_read = timeout(MAX_WAIT, has_read).await == Ok(true);
        match verify() {
            Err(jwt::Error::UnknownKey) if !has_read => Err(Unavailable::NoKeys),
            verified => Ok(verified),
        }
    }
}

/// Runs until the [`Jwks`] is dropped.
fn keep_current(
    source: &JwksSource,
    oauth: &Oauth,
    state: &watch::Sender<State>,
    requests: &Receiver<()>,
    metrics: &Metrics,
) {
    let mut is_failing = false;
    let mut has_no_key = false;
    loop {
        let began = Instant::now();
        let read = read_keys(source, oauth);
        match &read {
            Ok(_) if is_failing => info!("`oauth.jwks` can be read again"),
            Err(error) if !is_failing => warn!(
                error,
                "cannot read `oauth.jwks`; only the keys read before are accepted until it works again"
            ),
            _ => {}
        }

        let had_no_key = has_no_key;
        has_no_key = read.as_ref().is_ok_and(|keys| *keys == Keys::default());
        if has_no_key && !had_no_key {
            warn!(
                "`oauth.jwks`: {}; every JWT is refused",
                JwksError::NoUsableKey
            );
        }

        is_failing = read.is_err();
        metrics
            .auth
            .jwks_failures
            .add((is_failing || has_no_key).into());
        state.send_modify(|state| {
            state.last_read = Some((began, !is_failing));
            if let Ok(keys) = read {
                state.keys = Arc::new(keys);
            }
        });

        let refresh = match source {
            JwksSource::Url(_) if !is_failing => URL_REFRESH,
            _ => SHORT_REFRESH,
        };
        thread::sleep(MIN_INTERVAL);
        if requests.recv_timeout(refresh - MIN_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

fn read_keys(source: &JwksSource, oauth: &Oauth) -> Result<Keys, String> {
    match source {
        JwksSource::File(path) => {
            let keys = File::open(path)
                .map_err(|error| error.to_string())
                .and_then(parse_keys);
            keys.map_err(|error| format!("{}: {error}", path.display()))
        }
        JwksSource::Url(url) => {
            let builder = client_builder(url, oauth).map_err(|error| error.to_string())?;
            let client = builder.redirect(redirect::Policy::none()).build();
            let client = client.map_err(|error| chain(&error))?;
            // Unlike a client's timeout, that of a request also covers a body that arrives slowly.
            let response = client.get(url).timeout(DOWNLOAD_TIMEOUT).send();
            let response = response.map_err(|error| chain(&error))?;
            match response.status() {
                status if status.is_success() => parse_keys(response),
                status => Err(format!(
                    "the provider responded with {status}; check the URL"
                )),
            }
        }
    }
}

fn parse_keys(content: impl Read) -> Result<Keys, String> {
    let mut bytes = Vec::new();
    // One byte more than the parser accepts, so that it reports the size.
    let read = content
        .take(MAX_JWKS_BYTES as u64 + 1)
        .read_to_end(&mut bytes);
    read.map_err(|error| chain(&error))?;
    match Keys::parse(&bytes) {
        // The provider has withdrawn its keys, so the previous ones must not stay.
        Err(JwksError::NoUsableKey) => Ok(Keys::default()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

fn client_builder(url: &str, oauth: &Oauth) -> Result<ClientBuilder, TlsError> {
    let files = TlsFiles {
        ca: oauth.ca.clone(),
        ..TlsFiles::default()
    };
    http::client_builder(url.starts_with("https:").then_some(&files))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_jwks_withdraws_the_keys() {
        assert_eq!(parse_keys(&br#"{"keys": []}"#[..]), Ok(Keys::default()));
        assert!(parse_keys(&b"<html>"[..]).is_err());
    }
}

//! A connection to one broker whose errors are failures that name the broker's address.

use std::time::{Duration, Instant};

use chronik_admin::client::Timeouts;
use chronik_admin::{CTL_CLIENT_ID, Code};
use chronik_client::{AsyncConnection, BrokerVersions, ClientError, Versioned};
use chronik_context::{Login, Port};
use chronik_security::credentials::Connector;
use chronik_security::tls::names_refusal;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};

use crate::exit::Failure;

/// The longest pause that a broker can ask for.
const MAX_THROTTLE: Duration = Duration::from_secs(300);

pub(super) struct Connection {
    address: String,
    /// The cluster that has responded at this address.
    cluster_id: String,
    client_id: String,
    inner: AsyncConnection,
    versions: BrokerVersions,
    timeouts: Timeouts,
    login: Login,
    /// The credentials with which it was opened.
    connector: Connector,
    /// A request has failed or was cancelled, so the next bytes may be its late response.
    is_broken: bool,
    throttled_until: Option<Instant>,
}

impl Connection {
    /// Connects to a broker of this cluster, or of any if the id is empty, and returns the brokers that it lists.
    ///
    /// From this machine, an advertised address such as `localhost:9092` may lead to another cluster.
    pub(super) async fn open(
        address: &str,
        cluster_id: &str,
        client_id: &str,
        timeouts: Timeouts,
        login: &Login,
    ) -> Result<(Connection, MetadataResponse), Failure> {
        let mut connection = Connection::handshake(address, client_id, timeouts, login).await?;
        let no_topics = MetadataRequest::default().with_topics(Some(Vec::new()));
        let metadata = connection.exchange(&no_topics, timeouts.call).await;
        let metadata = metadata.map_err(|failure| connection.explain_first_failure(failure))?;

        let found = metadata.cluster_id.as_deref().unwrap_or_default();
        if !cluster_id.is_empty() && found != cluster_id {
            let message =
                format!("{address} leads to cluster {found}, not to cluster {cluster_id}");
            return Err(Failure::new(Code::Unreachable, message).hint(
                "check the brokers' advertised addresses, and any port forwarding on this machine",
            ));
        }
        found.clone_into(&mut connection.cluster_id);
        Ok((connection, metadata))
    }

    /// Connects, logs in, and asks the broker for its versions.
    async fn handshake(
        address: &str,
        client_id: &str,
        timeouts: Timeouts,
        login: &Login,
    ) -> Result<Connection, Failure> {
        let connector = login.connector(Port::Kafka)?;
        let opened = Box::pin(AsyncConnection::open_with(
            address,
            client_id,
            timeouts.connect,
            &connector,
        ))
        .await;
        let mut inner = opened.map_err(|error| {
            failure(&error, address, timeouts.connect).report_refusal(login, Port::Kafka)
        })?;

        let request = BrokerVersions::request(CTL_CLIENT_ID);
        let response = inner
            .call(BrokerVersions::REQUEST_VERSION, &request, timeouts.call)
            .await;
        let versions = response.and_then(|response| BrokerVersions::from_response(&response));
        let versions = versions.map_err(|error| {
            let mut failure = failure(&error, address, timeouts.call);
            if matches!(error, ClientError::InvalidResponse(_)) {
                failure.error.message +=
                    " (this is not a Kafka port, or the broker is older than Kafka 2.8)";
            }
            failure
        })?;

        Ok(Connection {
            address: address.to_owned(),
            cluster_id: String::new(),
            client_id: client_id.to_owned(),
            inner,
            versions,
            timeouts,
            login: login.clone(),
            connector,
            is_broken: false,
            throttled_until: None,
        })
    }

    pub(super) async fn send<R: Versioned>(
        &mut self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Failure> {
        // The connection would log in again with the old token or password.
        if self.login.connector(Port::Kafka)?.credentials().sasl
            != self.connector.credentials().sasl
        {
            let opening = Connection::open(
                &self.address,
                &self.cluster_id,
                &self.client_id,
                self.timeouts,
                &self.login,
            );
            let (reopened, _) = Box::pin(opening).await?;
            *self = reopened;
        }
        self.exchange(request, timeout).await
    }

    async fn exchange<R: Versioned>(
        &mut self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Failure> {
        let Some(version) = self.versions.choose(request) else {
            let api = ApiKey::try_from(R::KEY).expect("every request has an API key");
            return Err(Failure::not_offered(format!(
                "the broker at {} does not offer {api:?}",
                self.address
            )));
        };

        self.is_broken = true;
        let response = self.inner.call(version, request, timeout).await;
        let response = response.map_err(|error| {
            failure(&error, &self.address, timeout).report_refusal(&self.login, Port::Kafka)
        })?;
        self.is_broken = false;

        if let Ok(throttle_ms @ 1..) = u64::try_from(R::throttle_time_ms(&response)) {
            let pause = Duration::from_millis(throttle_ms).min(MAX_THROTTLE);
            self.throttled_until = Some(Instant::now() + pause);
        }
        Ok(response)
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn versions(&self) -> &BrokerVersions {
        &self.versions
    }

    pub(super) fn is_broken(&self) -> bool {
        self.is_broken
    }

    pub(super) fn throttled_until(&self) -> Option<Instant> {
        self.throttled_until
    }

    /// A SASL listener closes a connection that has not logged in, and gives no reason.
    fn explain_first_failure(&self, mut failure: Failure) -> Failure {
        let error = &mut failure.error;
        if self.connector.credentials().sasl.is_none()
            && error.code == Code::Unreachable
            && !names_refusal(&error.message)
        {
            error
                .message
                .push_str(" (if the listener requires SASL, log in with --sasl-user or a JWT)");
        }
        failure
    }
}

fn failure(error: &ClientError, address: &str, timeout: Duration) -> Failure {
    match error {
        ClientError::InvalidRequest(_) => Failure::usage(error.to_string()),
        ClientError::NotSent(cause) => Failure::new(
            Code::Unreachable,
            format!("{address} cannot be reached: {cause}"),
        ),
        ClientError::Timeout => Failure::new(
            Code::Deadline,
            format!("{address} did not respond within {timeout:?}"),
        ),
        ClientError::Authentication(_) => {
            Failure::new(Code::Unauthenticated, format!("{address}: {error}"))
        }
        ClientError::Disconnected(_) | ClientError::Tls(_) => {
            Failure::new(Code::Unreachable, format!("{address}: {error}"))
        }
        ClientError::InvalidResponse(_)
        | ClientError::WrongCluster { .. }
        | ClientError::Unsupported(_) => {
            Failure::new(Code::Internal, format!("{address}: {error}"))
        }
    }
}

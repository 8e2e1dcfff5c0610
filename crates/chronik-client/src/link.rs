//! A tool's blocking connection to one broker, which is opened on demand and checks the cluster id.

use std::io;
use std::time::{Duration, Instant};

use chronik_security::credentials::Connector;
use kafka_protocol::protocol::Request;

use crate::topics::METADATA_VERSION;
use crate::{BrokerVersions, Call, ClientError, Connection, Versioned, metadata_request};

/// Who a tool logs in as, and which cluster it may talk to.
pub trait Identity {
    /// The current credentials. They are read before every request, because a token may have been renewed.
    fn connector(&self) -> Connector;

    /// Whether each new connection checks the cluster id. An address may pass to another cluster at any time, for
    /// example when a pod's address is reused.
    fn is_pinned(&self) -> bool {
        self.cluster_id().is_some()
    }

    fn cluster_id(&self) -> Option<&str>;

    /// Receives a broker's cluster id before it is checked, for a tool that stays with the first cluster it meets.
    fn observe_cluster_id(&self, _cluster_id: &str) {}

    /// Receives every failure of a connection or a request.
    fn observe_error(&self, _address: &str, _error: &ClientError) {}

    /// Receives the error codes of [`Call::observe`].
    fn observe_code(&self, _address: &str, _error_code: i16) {}
}

/// A request that fails closes the connection and is never repeated. The next request opens a new connection, and its
/// own timeout begins once that connection is open.
#[derive(Debug)]
pub struct Link<I> {
    identity: I,
    client_id: String,
    address: String,
    connect_timeout: Duration,
    connection: Option<Connection>,
    /// Requested once for each connection, because a broker may restart with another release.
    versions: Option<BrokerVersions>,
}

impl<I: Identity> Link<I> {
    /// Does not connect yet.
    pub fn new(identity: I, client_id: &str, address: &str, connect_timeout: Duration) -> Self {
        Self {
            identity,
            client_id: client_id.to_owned(),
            address: address.to_owned(),
            connect_timeout,
            connection: None,
            versions: None,
        }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Connects from the calling thread's network namespace, unless the connection is open. The connect timeout applies
    /// to the login and again to the check of the cluster id.
    pub fn connect(&mut self) -> Result<(), ClientError> {
        self.connection = Some(self.take_or_open()?);
        Ok(())
    }

    /// The APIs and features of the broker.
    pub fn versions(&mut self, timeout: Duration) -> Result<&BrokerVersions, ClientError> {
        self.connect()?;
        let versions = match self.versions.take() {
            Some(versions) => versions,
            None => {
                let request = BrokerVersions::request(&self.client_id);
                let response = self.call(BrokerVersions::REQUEST_VERSION, &request, timeout)?;
                BrokerVersions::from_response(&response)?
            }
        };
        Ok(self.versions.insert(versions))
    }

    /// Sends a request in the highest version that both sides support, and waits for its response.
    pub fn send<R: Versioned>(
        &mut self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        self.connect()?;
        let began = Instant::now();
        let Some(version) = self.versions(timeout)?.choose(request) else {
            return Err(ClientError::Unsupported(R::KEY));
        };
        self.call(version, request, timeout.saturating_sub(began.elapsed()))
    }

    fn take_or_open(&mut self) -> Result<Connection, ClientError> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }

        self.versions = None;
        let connector = self.identity.connector();
        let mut connection = Connection::open_with(
            &self.address,
            &self.client_id,
            self.connect_timeout,
            &connector,
        )
        .map_err(|error| self.report(error))?;
        if self.identity.is_pinned() {
            self.check_cluster(&mut connection)?;
        }
        Ok(connection)
    }

    /// However this fails, the caller's own request has not been sent.
    fn check_cluster(&self, connection: &mut Connection) -> Result<(), ClientError> {
        let no_topics: &[&str] = &[];
        let response = connection
            .call(
                METADATA_VERSION,
                &metadata_request(Some(no_topics)),
                self.connect_timeout,
            )
            .map_err(|error| ClientError::NotSent(io::Error::other(self.report(error))))?;
        let found = response.cluster_id.as_deref().unwrap_or_default();
        if found.is_empty() {
            let cause = io::Error::other("the broker has not joined a cluster");
            return Err(self.report(ClientError::NotSent(cause)));
        }

        self.identity.observe_cluster_id(found);
        let expected = self.identity.cluster_id().unwrap_or_default();
        if found != expected {
            return Err(self.report(ClientError::WrongCluster {
                address: self.address.clone(),
                expected: expected.to_owned(),
                found: found.to_owned(),
            }));
        }
        Ok(())
    }

    fn report(&self, error: ClientError) -> ClientError {
        self.identity.observe_error(&self.address, &error);
        error
    }
}

impl<I: Identity> Call for Link<I> {
    fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let mut connection = self.take_or_open()?;
        connection.replace_connector(self.identity.connector());
        let response = connection
            .call(version, request, timeout)
            .map_err(|error| self.report(error))?;
        self.connection = Some(connection);
        Ok(response)
    }

    fn observe(&self, error_code: i16) -> i16 {
        self.identity.observe_code(&self.address, error_code);
        error_code
    }
}

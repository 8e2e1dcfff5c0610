//! The admin API client: tries nodes until one responds, follows the leader for changes, and never exceeds the caller's
//! timeout.

pub mod services;
mod watched;

use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use chronik_security::credentials::Connector;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{Request, Response, Uri};
use tower_service::Service;

use self::watched::Watched;
use crate::error::{AdminError, Code};

/// Timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    pub connect: Duration,
    /// Timeout of each call, from the first byte of the request to the last byte of the response.
    pub call: Duration,
}

/// A connection to one node.
#[derive(Clone, Debug)]
pub struct Client {
    address: String,
    origin: Uri,
    timeouts: Timeouts,
    channel: Channel,
}

/// The HTTP/2 connection in the form that tonic needs.
#[derive(Clone, Debug)]
pub struct Channel {
    sender: SendRequest<Body>,
    connector: Connector,
    /// Why TLS ended the connection.
    refusal: Arc<OnceLock<String>>,
}

type ChannelError = Box<dyn Error + Send + Sync>;

/// A stream of cluster events.
pub type Events = tonic::Streaming<crate::v1::ClusterEvent>;

/// Delay after which the next node is also tried while one has not responded.
const STAGGER: Duration = Duration::from_millis(150);
/// Maximum number of redirects; leadership may change while a request is in flight.
const MAX_HOPS: usize = 2;

/// Tries one node after another until one responds; an unresponsive node adds little delay if others are up. Only for
/// reads, since several nodes may receive the request. An error that every node would return ends the attempt;
/// otherwise all errors are returned.
pub async fn first_response<T, F>(
    addresses: &[String],
    timeouts: Timeouts,
    connector: &Connector,
    call: impl Fn(Client) -> F,
) -> Result<(Client, T), Vec<AdminError>>
where
    F: Future<Output = Result<T, AdminError>>,
{
    let attempt = async |address: &String| {
        let client = Client::connect_with(address, timeouts, connector).await?;
        let response = call(client.clone()).await?;
        Ok::<_, AdminError>((client, response))
    };
    let mut rest = addresses.iter();
    let mut in_flight = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        in_flight.extend(rest.next().map(&attempt));
        let max_wait = match rest.len() {
            0 => Duration::MAX,
            _ => STAGGER,
        };
        match timeout(max_wait, in_flight.next()).await {
            Ok(Some(Ok(response))) => return Ok(response),
            Ok(Some(Err(error))) if !error.retryable => return Err(vec![error]),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            // The node may still respond while the next one is tried.
            Err(_) => {}
        }
    }
}

impl Client {
    /// Connects to `HOST:PORT` in plaintext.
    pub async fn connect(address: &str, timeouts: Timeouts) -> Result<Client, AdminError> {
        Client::connect_with(address, timeouts, &Connector::default()).await
    }

    /// Connects to `HOST:PORT`. A password or token goes with every request, but only over TLS. A failure of TLS is
    /// [`Code::Unreachable`], because other nodes may have better certificates.
    pub async fn connect_with(
        address: &str,
        timeouts: Timeouts,
        connector: &Connector,
    ) -> Result<Client, AdminError> {
        let unreachable = |cause: String| {
            AdminError::new(
                Code::Unreachable,
                format!("{address} cannot be reached: {cause}"),
            )
        };

        let stream = connector
            .connect_async(address, &["h2"], timeouts.connect)
            .await;
        let (stream, refusal) =
            Watched::new(stream.map_err(|error| unreachable(error.to_string()))?);

        // It writes the preface into an empty socket buffer, and does not wait for the node.
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .map_err(|error| unreachable(error.to_string()))?;

        // The task ends when the last sender is dropped; its error reaches the callers that await a response.
        tokio::spawn(connection);
        let scheme = connector.credentials().scheme();
        let origin = format!("{scheme}://{address}").parse().map_err(|_| {
            AdminError::new(Code::InvalidArgument, format!("{address} is not HOST:PORT"))
        })?;

        Ok(Client {
            address: address.to_owned(),
            origin,
            timeouts,
            channel: Channel {
                sender,
                connector: connector.clone(),
                refusal,
            },
        })
    }

    /// Connects to a node with the same timeouts and credentials. With TLS, the node gets a request only after it has
    /// shown a certificate for `address`, so an address from a response is safe to follow.
    pub async fn connect_to(&self, address: &str) -> Result<Client, AdminError> {
        Client::connect_with(address, self.timeouts, &self.channel.connector).await
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// The connection itself, for a request that no other method can send.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Sends an HTTP/JSON API request over the same connection, and returns the response's status and body.
    pub async fn http(
        &self,
        verb: &str,
        path: &str,
        body: String,
    ) -> Result<(u16, Bytes), AdminError> {
        let failed = |cause: &dyn std::fmt::Display| {
            AdminError::new(Code::Unreachable, format!("{}: {cause}", self.address))
        };
        let scheme = self.channel.connector.credentials().scheme();
        let request = Request::builder()
            .method(verb)
            .uri(format!("{scheme}://{}{path}", self.address))
            .header("content-type", "application/json")
            .body(Body::new(Full::new(Bytes::from(body))))
            .map_err(|error| AdminError::new(Code::InvalidArgument, error.to_string()))?;

        let mut channel = self.channel.clone();
        let attempt = async move {
            std::future::poll_fn(|context| channel.poll_ready(context)).await?;
            let response = channel.call(request).await?;
            let status = response.status().as_u16();
            Ok::<_, ChannelError>((status, response.into_body().collect().await?.to_bytes()))
        };

        match timeout(self.timeouts.call, attempt).await {
            Ok(response) => response.map_err(|error| failed(&error)),
            Err(_) => Err(failed(&format!(
                "no response within {:?}",
                self.timeouts.call
            ))),
        }
    }

    /// Awaits a response, subject to the call timeout.
    pub async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, AdminError> {
        match timeout(self.timeouts.call, call).await {
            Ok(response) => Ok(response?.into_inner()),
            Err(_) => Err(self.timed_out()),
        }
    }

    /// Sends a mutating request to the leader: a node forwards it or, if it cannot, names the leader. The request is
    /// resent only after a rejection, because one without a response may have been executed.
    pub async fn send_to_leader<T>(
        &self,
        command: impl AsyncFn(&Client) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        // Boxed: the future holds a call to each leader, which is too large for the caller's future.
        let follow = Box::pin(async {
            // Reconnect: nodes close old connections, and the operator may have spent a long time reading the plan.
            let mut leader = self.connect_to(&self.address).await?;
            for _ in 0..MAX_HOPS {
                let rejection = match command(&leader).await {
                    Err(rejection) if rejection.leader.is_some() => rejection,
                    outcome => return outcome,
                };
                let address = rejection.leader.unwrap_or_default();
                leader = self
                    .connect_to(&address)
                    .await
                    .map_err(|error| error.hint(rejection.hint))?;
            }
            command(&leader).await
        });
        let outcome = timeout(self.timeouts.call, follow).await;
        outcome.unwrap_or_else(|_| Err(self.timed_out()))
    }

    fn timed_out(&self) -> AdminError {
        let address = &self.address;
        let limit = self.timeouts.call;
        let message = format!("{address} did not respond within {limit:?}");
        AdminError::new(Code::Deadline, message)
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = ChannelError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        // A closed connection also fails the call, and there tonic keeps the error's text as it is.
        match self.refusal.get() {
            Some(_) => Poll::Ready(Ok(())),
            None => self
                .sender
                .poll_ready(context)
                .map_err(|error| explain_failure(&self.refusal, error)),
        }
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(value) = self.connector.authorization() {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        let response = self.sender.send_request(request);
        let refusal = self.refusal.clone();
        Box::pin(async move {
            response
                .await
                .map_err(|error| explain_failure(&refusal, error))
        })
    }
}

fn explain_failure(refusal: &OnceLock<String>, error: hyper::Error) -> ChannelError {
    refusal
        .get()
        .map_or(error.into(), |refusal| refusal.as_str().into())
}

#[cfg(test)]
mod tests;

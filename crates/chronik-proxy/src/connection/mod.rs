//! One client connection, with its own connection to the broker.
//!
//! `requests` reads from the client and writes to the broker, while `responses` does the reverse, so requests stay
//! pipelined. Every response, including one that the proxy invents, takes its turn in the queue between the two.

mod link;
mod requests;
mod responses;
mod upstream;

use std::os::fd::AsFd;
use std::sync::Arc;

use chronik_security::tls::AsyncStream;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::brokers::Brokers;
use crate::failure::Failure;
use crate::frame::FrameReader;
use crate::limits::{CONNECT_TIMEOUT, MAX_IN_FLIGHT};
use crate::shared::{Origin, Shared};
use link::Link;
use requests::Requests;
use responses::Responses;
use upstream::Upstream;

/// What a connection needs from its proxy.
pub(crate) struct Context {
    pub(crate) shared: Arc<Shared>,
    pub(crate) brokers: Brokers,
    pub(crate) tls: Option<TlsAcceptor>,
    pub(crate) requests: FrameReader,
    pub(crate) responses: FrameReader,
    pub(crate) rule_changes: watch::Sender<()>,
}

pub(crate) async fn serve(
    client: TcpStream,
    origin: &Origin,
    context: &Context,
) -> Result<(), Failure> {
    client.set_nodelay(true)?;
    let socket = client.as_fd().try_clone_to_owned().map_err(|error| {
        Failure::Problem(format!(
            "the proxy cannot accept a connection: {error}; check `ulimit -n`"
        ))
    })?;
    let link = Link::new(socket.into(), origin.clone(), context);
    if link.refresh_state().is_closed() {
        return Ok(());
    }

    let client = link.report(accept_tls(client, context).await)?;
    let (broker, address) = link.report(context.brokers.connect(origin.broker).await)?;
    let (from_client, to_client) = tokio::io::split(client);
    let (from_broker, to_broker) = tokio::io::split(broker);
    let (queue, pending) = mpsc::channel(MAX_IN_FLIGHT);

    let upstream = Upstream::new(to_broker, address, queue, context);
    let requests = Requests::new(BufReader::new(from_client), upstream, &link, context);
    let responses = Responses::new(
        BufReader::new(from_broker),
        to_client,
        pending,
        &link,
        context,
    );
    tokio::select! {
        _ = async { tokio::join!(requests.run(), responses.run()) } => {}
        () = link.supervise() => {}
    }
    Ok(())
}

async fn accept_tls(client: TcpStream, context: &Context) -> Result<AsyncStream, Failure> {
    let Some(acceptor) = &context.tls else {
        return Ok(AsyncStream::Plain(client));
    };
    match timeout(
        CONNECT_TIMEOUT,
        acceptor.accept(AsyncStream::buffer(client)),
    )
    .await
    {
        Ok(Ok(stream)) => Ok(AsyncStream::tls(stream)),
        Ok(Err(error)) => Err(Failure::Problem(format!(
            "the TLS handshake with a client failed: {error}; it must use TLS and trust the proxy's certificate"
        ))),
        Err(_) => Err(Failure::Closed),
    }
}

//! Tests the client against fake nodes that give scripted responses and count their requests.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::v1::{NodeStatus, NodeStatusRequest};

const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(1),
    call: Duration::from_secs(1),
};

/// A fake node's response to every request.
#[derive(Clone, Debug)]
enum Behaviour {
    /// Its node ID.
    Respond(u64),
    Reject(AdminError),
    /// Accepts the request and never responds.
    Hang,
}

struct Node {
    address: String,
    requests: Arc<AtomicUsize>,
}

impl Node {
    async fn start(behaviour: Behaviour) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let requests = Arc::new(AtomicUsize::new(0));
        let count = requests.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let behaviour = behaviour.clone();
                let count = count.clone();
                let service = service_fn(move |_: hyper::Request<Incoming>| {
                    count.fetch_add(1, Ordering::Relaxed);
                    respond(behaviour.clone())
                });
                let connection = Builder::new(TokioExecutor::new());
                tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
            }
        });
        Node { address, requests }
    }

    /// A non-leader that redirects to the leader.
    async fn led_by(leader: &Node) -> Node {
        let error = AdminError::not_leader("another node leads", Some(leader.address.clone()));
        Node::start(Behaviour::Reject(error)).await
    }

    async fn rejecting(code: Code) -> Node {
        Node::start(Behaviour::Reject(AdminError::new(code, "no"))).await
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    async fn send_to_leader(&self) -> Result<u64, AdminError> {
        let client = Client::connect(&self.address, TIMEOUTS).await?;
        client.send_to_leader(node_id).await
    }
}

async fn respond(behaviour: Behaviour) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, body) = match behaviour {
        Behaviour::Respond(node_id) => {
            let status = NodeStatus {
                node_id,
                ..NodeStatus::default()
            };
            let message = status.encode_to_vec();
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            (Status::ok(""), [&[0][..], &length, &message].concat())
        }
        Behaviour::Reject(error) => (error.into(), Vec::new()),
        Behaviour::Hang => std::future::pending().await,
    };
    let mut response = Response::new(Full::from(body));
    let headers = response.headers_mut();
    headers.insert("content-type", "application/grpc".parse().unwrap());
    status.add_header(headers).unwrap();
    Ok(response)
}

async fn node_id(client: &Client) -> Result<u64, AdminError> {
    let node = client.node();
    let status = client.with_timeout(node.status(NodeStatusRequest {}));
    Ok(status.await?.node_id)
}

async fn query(nodes: &[&Node], timeouts: Timeouts) -> Result<u64, Vec<AdminError>> {
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    let call = |client: Client| async move { node_id(&client).await };
    let (_, id) = first_response(&addresses, timeouts, &Connector::default(), call).await?;
    Ok(id)
}

fn codes(errors: &[AdminError]) -> Vec<Code> {
    errors.iter().map(|error| error.code).collect()
}

#[tokio::test]
async fn a_query_tries_the_next_node_until_one_responds() {
    let gone = Node {
        address: "127.0.0.1:1".to_owned(),
        requests: Arc::default(),
    };
    let hanging = Node::start(Behaviour::Hang).await;
    let starting = Node::rejecting(Code::NotReady).await;
    let healthy = Node::start(Behaviour::Respond(4)).await;
    let long = Timeouts {
        call: Duration::from_secs(600),
        ..TIMEOUTS
    };

    // This test hangs if the client waits for the unresponsive node.
    let result = query(&[&gone, &hanging, &starting, &healthy], long).await;
    assert_eq!(result, Ok(4));
    assert_eq!((hanging.requests(), starting.requests()), (1, 1));

    let errors = query(&[&gone, &hanging, &starting], TIMEOUTS)
        .await
        .unwrap_err();
    let expected = [Code::Unreachable, Code::NotReady, Code::Deadline];
    assert_eq!(codes(&errors), expected);
}

#[tokio::test]
async fn a_non_retryable_error_ends_the_attempt() {
    let rejecting = Node::rejecting(Code::NotFound).await;
    let hanging = Node::start(Behaviour::Hang).await;
    let errors = query(&[&rejecting, &hanging], TIMEOUTS).await.unwrap_err();
    assert_eq!(codes(&errors), [Code::NotFound]);
}

#[tokio::test]
async fn a_command_follows_two_redirects() {
    let third = Node::start(Behaviour::Respond(3)).await;
    let second = Node::led_by(&third).await;
    let first = Node::led_by(&second).await;
    assert_eq!(first.send_to_leader().await, Ok(3));
    assert_eq!([&first, &second, &third].map(Node::requests), [1, 1, 1]);
    let too_far = Node::led_by(&first).await;
    let error = too_far.send_to_leader().await.unwrap_err();
    assert_eq!(error.code, Code::NotLeader);
    assert_eq!(error.leader.as_ref(), Some(&third.address));
    assert_eq!(third.requests(), 1);
}

#[tokio::test]
async fn a_command_that_may_have_been_executed_is_not_resent() {
    for code in [Code::NoLeader, Code::NotLeader, Code::Overloaded] {
        let node = Node::rejecting(code).await;
        assert_eq!(node.send_to_leader().await.unwrap_err().code, code);
        assert_eq!(node.requests(), 1, "{code:?}");
    }

    let hanging = Node::start(Behaviour::Hang).await;
    let other = Node::led_by(&hanging).await;
    assert_eq!(
        other.send_to_leader().await.unwrap_err().code,
        Code::Deadline
    );
    assert_eq!(hanging.requests(), 1);
}

#[tokio::test]
async fn a_tls_alert_from_the_node_is_explained() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        stream
            .write_all(b"\x15\x03\x03\0\x02\x02\x32")
            .await
            .unwrap();
    });

    let client = Client::connect(&address, TIMEOUTS).await.unwrap();
    let error = node_id(&client).await.unwrap_err();
    assert_eq!(error.code, Code::Unreachable);
    assert!(error.message.contains("the port expects TLS"), "{error}");
}

//! Tests the client against fake nodes that give scripted responses and count their requests.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use prost::Message;
use tokio::net::TcpListener;

use super::*;
use crate::v1::{NodeStatus, NodeStatusRequest};

const BOUNDS: Bounds = Bounds {
    connect: Duration::from_secs(1),
    call: Duration::from_secs(1),
};

/// A fake node's response to every request.
#[derive(Clone, Debug)]
enum Says {
    /// Its node ID.
    Number(u64),
    No(AdminError),
    /// Accepts the request and never responds.
    Nothing,
}

struct Node {
    address: String,
    asked: Arc<AtomicUsize>,
}

impl Node {
    async fn that(says: Says) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let asked = Arc::new(AtomicUsize::new(0));
        let count = asked.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (says, count) = (says.clone(), count.clone());
                let service = service_fn(move |_: hyper::Request<Incoming>| {
                    count.fetch_add(1, Ordering::Relaxed);
                    answer(says.clone())
                });
                let connection = Builder::new(TokioExecutor::new());
                tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
            }
        });
        Node { address, asked }
    }

    /// A non-leader that redirects to the leader.
    async fn led_by(leader: &Node) -> Node {
        let refusal = AdminError::not_leader("another node leads", Some(leader.address.clone()));
        Node::that(Says::No(refusal)).await
    }

    async fn refusing(code: Code) -> Node {
        Node::that(Says::No(AdminError::new(code, "no"))).await
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }

    async fn order(&self) -> Result<u64, AdminError> {
        let client = Client::connect(&self.address, BOUNDS).await?;
        client.order(number).await
    }
}

async fn answer(says: Says) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, body) = match says {
        Says::Number(node_id) => {
            let status = NodeStatus {
                node_id,
                ..NodeStatus::default()
            };
            let message = status.encode_to_vec();
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            (Status::ok(""), [&[0][..], &length, &message].concat())
        }
        Says::No(refusal) => (refusal.into(), Vec::new()),
        Says::Nothing => std::future::pending().await,
    };
    let mut response = Response::new(Full::from(body));
    let headers = response.headers_mut();
    headers.insert("content-type", "application/grpc".parse().unwrap());
    status.add_header(headers).unwrap();
    Ok(response)
}

async fn number(client: &Client) -> Result<u64, AdminError> {
    let mut node = client.node();
    let status = client.bounded(node.status(NodeStatusRequest {}));
    Ok(status.await?.node_id)
}

async fn ask(nodes: &[&Node], bounds: Bounds) -> Result<u64, Vec<AdminError>> {
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    let question = |client: Client| async move { number(&client).await };
    let (_, answer) = first_answer(&addresses, bounds, question).await?;
    Ok(answer)
}

fn codes(refusals: &[AdminError]) -> Vec<Code> {
    refusals.iter().map(|refusal| refusal.code).collect()
}

#[tokio::test]
async fn a_question_goes_to_the_next_node_until_one_answers() {
    let gone = Node {
        address: "127.0.0.1:1".to_owned(),
        asked: Arc::default(),
    };
    let silent = Node::that(Says::Nothing).await;
    let starting = Node::refusing(Code::NotReady).await;
    let sound = Node::that(Says::Number(4)).await;
    let patient = Bounds {
        call: Duration::from_secs(600),
        ..BOUNDS
    };
    // This test hangs if the client waits for the unresponsive node.
    let answer = ask(&[&gone, &silent, &starting, &sound], patient).await;
    assert_eq!(answer, Ok(4));
    assert_eq!((silent.asked(), starting.asked()), (1, 1));
    let refusals = ask(&[&gone, &silent, &starting], BOUNDS).await.unwrap_err();
    let told = [Code::Unreachable, Code::NotReady, Code::Deadline];
    assert_eq!(codes(&refusals), told);
}

#[tokio::test]
async fn what_is_wrong_everywhere_is_asked_once() {
    let knowing = Node::refusing(Code::NotFound).await;
    let silent = Node::that(Says::Nothing).await;
    let refusals = ask(&[&knowing, &silent], BOUNDS).await.unwrap_err();
    assert_eq!(codes(&refusals), [Code::NotFound]);
}

#[tokio::test]
async fn an_order_follows_the_leader_for_two_hops() {
    let third = Node::that(Says::Number(3)).await;
    let second = Node::led_by(&third).await;
    let first = Node::led_by(&second).await;
    assert_eq!(first.order().await, Ok(3));
    assert_eq!([&first, &second, &third].map(Node::asked), [1, 1, 1]);
    let too_far = Node::led_by(&first).await;
    let refusal = too_far.order().await.unwrap_err();
    assert_eq!(refusal.code, Code::NotLeader);
    assert_eq!(refusal.leader.as_ref(), Some(&third.address));
    assert_eq!(third.asked(), 1);
}

#[tokio::test]
async fn an_order_that_may_have_been_obeyed_is_not_given_again() {
    for code in [Code::NoLeader, Code::NotLeader, Code::Overloaded] {
        let node = Node::refusing(code).await;
        assert_eq!(node.order().await.unwrap_err().code, code);
        assert_eq!(node.asked(), 1, "{code:?}");
    }
    let silent = Node::that(Says::Nothing).await;
    let other = Node::led_by(&silent).await;
    assert_eq!(other.order().await.unwrap_err().code, Code::Deadline);
    assert_eq!(silent.asked(), 1);
}

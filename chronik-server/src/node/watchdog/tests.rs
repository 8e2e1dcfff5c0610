//! Tests that the watchdog holds a socket as long as the node does, and when it counts the node as frozen.

use std::io::Read;
use std::net::{TcpListener, TcpStream};

use futures_util::FutureExt;

use super::*;

#[test]
fn an_overrun_poll_does_not_count() {
    let mut age = HeartbeatAge::default();
    age.add_empty_poll(WATCHDOG_POLL_TIMEOUT);
    age.add_empty_poll(10 * WATCHDOG_POLL_TIMEOUT);
    age.add_empty_poll(WATCHDOG_POLL_TIMEOUT);
    assert_eq!(age.0, 2 * WATCHDOG_POLL_TIMEOUT);
}

#[tokio::test]
async fn a_connection_ends_when_the_node_closes_it_or_freezes() {
    let (own_end, other_end) = create_link().unwrap();
    let (link, mut heartbeats) = WatchdogLink::new(own_end, 3);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let connect = || {
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let bound = Duration::from_secs(60);
        client.set_read_timeout(Some(bound)).unwrap();
        client
    };
    let mut first = connect();
    let closed = listener.accept().unwrap().0;
    let mut second = connect();
    let open = listener.accept().unwrap().0;
    listener.set_nonblocking(true).unwrap();

    let _listener = link.hand_over(listener.as_fd()).await.unwrap();
    let _open = link.hand_over(open.as_fd()).await.unwrap();
    drop(link.hand_over(closed.as_fd()).await.unwrap());
    drop(closed);
    assert!(heartbeats.run().now_or_never().is_none());
    let mut sockets = Sockets::default();
    for held in [1, 2, 3, 2] {
        let received = sockets.receive(other_end.as_fd()).unwrap();
        assert_eq!((received, sockets.0.len()), (Received::Message, held));
    }
    assert_eq!(first.read(&mut [0]).unwrap(), 0);

    let mut queued = connect();
    poll(&mut [PollFd::new(&listener, PollFlags::IN)], None).unwrap();
    sockets.close_connections(other_end.as_fd());
    assert_eq!(second.read(&mut [0]).unwrap(), 0);
    assert_eq!(queued.read(&mut [0]).unwrap(), 0);

    // The node has resumed, but the watchdog has not read its message yet. New clients are left to the node.
    let _resumed = link.hand_over(open.as_fd()).await.unwrap();
    let _late = connect();
    poll(&mut [PollFd::new(&listener, PollFlags::IN)], None).unwrap();
    sockets.close_connections(other_end.as_fd());
    assert!(listener.accept().is_ok());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_end_when_the_watchdog_does_not_read() {
    let (own_end, _other_end) = create_link().unwrap();
    let (_, mut heartbeats) = WatchdogLink::new(own_end, 1);
    assert_eq!(heartbeats.run().await.kind(), io::ErrorKind::TimedOut);
}

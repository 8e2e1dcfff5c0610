//! Tests that the kernel's socket table is parsed, and that a listener's connections are distinguished from others.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use super::sockets::{KafkaSockets, Row, row};
use super::{HeartbeatAge, WatchdogArgs};
use crate::limits::WATCHDOG_POLL_TIMEOUT;

#[test]
fn a_proc_net_tcp_row_is_parsed() {
    let line = "   0: 0100007F:2384 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 100 0";
    let known = Row {
        port: 9092,
        state: 0x0A,
        inode: 4711,
    };
    assert_eq!(row(line), Some(known));
    assert_eq!(row("  sl  local_address rem_address   st tx_queue"), None);
    assert_eq!(row(""), None);
}

#[test]
fn an_overrun_poll_does_not_count() {
    let mut age = HeartbeatAge::default();
    age.add_empty_poll(WATCHDOG_POLL_TIMEOUT);
    age.add_empty_poll(10 * WATCHDOG_POLL_TIMEOUT);
    age.add_empty_poll(WATCHDOG_POLL_TIMEOUT);
    assert_eq!(age.0, 2 * WATCHDOG_POLL_TIMEOUT);
}

#[test]
fn accepted_and_queued_clients_are_closed_and_no_others() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("it does not block");
    let other = TcpListener::bind("127.0.0.1:0").expect("a port");
    let connect = |listener: &TcpListener| {
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        stream
            .set_read_timeout(Some(Duration::from_millis(100)))
            .expect("set");
        stream
    };
    let mut accepted = connect(&listener);
    while listener.accept().map(std::mem::forget).is_err() {}
    let mut queued = connect(&listener);
    let mut elsewhere = connect(&other);
    let args = WatchdogArgs {
        process: std::process::id().cast_signed(),
        ports: vec![1, listener.local_addr().expect("bound").port()],
        timeout: Duration::ZERO,
    };
    KafkaSockets::of(&args)
        .expect("it is found")
        .close_all()
        .expect("shut");
    assert_eq!(accepted.read(&mut [0]).expect("the end"), 0);
    assert_eq!(queued.read(&mut [0]).expect("the end"), 0);
    assert!(
        elsewhere.read(&mut [0]).is_err(),
        "that connection stays open"
    );
}

//! What a web page can make a browser send does not reach the admin API.

use std::process::Command;

use chronik_local::{ChronikOptions, probe};

use crate::support::{Broker, drive, server, test_dir};

#[test]
fn a_web_page_cannot_delete_a_topic_or_read_from_a_loopback_node() {
    let dir = test_dir();
    let node = ChronikOptions::new(server(), dir.path()).start().unwrap();
    let broker = Broker::of(node, dir);
    assert_eq!(
        probe::create_topic(broker.kafka_address(), "orders", 1, 1).unwrap(),
        0
    );

    let status = |path: &str, headers: &[&str], options: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--max-time",
            "30",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
        ]);
        curl.args(headers.iter().flat_map(|header| ["-H", header]))
            .args(options);
        drive(
            "curl",
            curl.arg(format!("http://{}{path}", broker.admin_address().unwrap())),
        )
    };

    let delete = |headers: &[&str]| {
        status(
            "/v1/topics/delete",
            headers,
            &["-d", r#"{"name":"orders"}"#],
        )
    };

    let json = "Content-Type: application/json";
    let rebound = "Host: evil.example:9292";
    for headers in [
        &[
            "Content-Type: text/plain",
            "Origin: http://evil.example",
            rebound,
        ][..],
        &["Content-Type: text/plain"],
        &["Content-Type: text/plain; application/json"],
        &["Content-Type: application/x-www-form-urlencoded"],
        &["Content-Type:"],
        &[json, "Origin: null"],
        &[json, rebound],
    ] {
        assert_eq!(delete(headers), "403", "{headers:?}");
    }

    for path in ["/v1/topics", "/metrics"] {
        assert_eq!(status(path, &[rebound], &[]), "403");
        assert_eq!(status(path, &["Host: localhost:9292"], &[]), "200");
    }

    assert_eq!(status("/healthz", &[rebound], &[]), "200");
    // It would be 404 had one of the others worked.
    assert_eq!(
        delete(&["Content-Type: application/json; charset=utf-8"]),
        "200"
    );
    broker.finish();
}

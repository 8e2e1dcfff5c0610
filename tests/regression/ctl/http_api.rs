//! The HTTP/JSON API: every route against its OpenAPI document, and malformed requests.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use regression::schemathesis;
use serde_json::Value;

use super::Three;

/// Number of requests per operation.
const REQUESTS_PER_ROUTE: u32 = 10;
const SEED: u32 = 1;

#[test]
fn every_route_conforms_to_openapi_for_valid_and_malformed_requests() {
    let three = Three::with_topic("orders");
    let seek = [
        "group", "seek", "billing", "--topic", "orders", "--to", "start", "--yes",
    ];
    assert_eq!(three.run(&seek).code, 0);

    let address = three.admin(1);
    let (status, text) = http(&address, "GET", "/openapi.json", "");
    assert_eq!(status, 200);
    let document: Value = serde_json::from_str(&text).unwrap();

    // What the requests below delete.
    for path in ["users/set", "tokens/create", "roles/set"] {
        let path = format!("/v1/security/{path}");
        let body = valid_request(&path).1.replace("billing", "former");
        assert_eq!(http(&address, "POST", &path, &body).0, 200, "{path}");
    }

    let made = three.snapshots(&["snapshot", "create", "--node", "1", "--yes"]);
    let (_, snapshot) = made[0].0.split_once('/').unwrap();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (verb, operation) in operations.as_object().unwrap() {
            let verb = verb.to_uppercase();
            let forms = &operation["responses"]["200"]["content"];
            if forms["application/json"].is_null() {
                // One streams until the caller disconnects: `ctl/reassignments.rs` covers it. The other returns a binary file.
                assert!(path == "/v1/cluster/events" || path == "/v1/snapshots/download");
                continue;
            }

            let (query, body) = valid_request(path);
            let [query, body] = [query, body].map(|text| text.replace("SNAPSHOT", snapshot));
            let (status, text) = http(&address, &verb, &format!("{path}{query}"), &body);
            conforms(operation, status, &text);
            assert!(
                status == 200 || MAY_BE_REJECTED.contains(&path.as_str()),
                "{path}: {text}"
            );

            for (path, body) in malformed_requests(path, &operation["parameters"]) {
                let (status, text) = http(&address, &verb, &path, &body);
                assert!(
                    status < 500 || status == 503,
                    "{verb} {path} {body}: {status} {text}"
                );
                conforms(operation, status, &text);
            }
        }
    }

    three.finish();
}

/// A small sample: `cargo xtask schemathesis` sends more requests.
#[test]
#[ignore = "full: slow"]
fn generated_requests_get_responses_that_conform_to_openapi() {
    let three = Three::with_topic("orders");
    let url = format!("http://{}/openapi.json", three.admin(1));
    // The event stream never ends, and removing a node would end the test.
    let excluded = "/v1/cluster/events|/v1/placement/remove-node";
    let output = schemathesis::try_api(&url, REQUESTS_PER_ROUTE, SEED, excluded);
    println!("{}", output.unwrap_or_else(|failed| panic!("{failed}")));
    three.finish();
}

#[test]
fn the_examples_of_the_guide_work() {
    let guide = std::fs::read_to_string(xtask::workspace_dir().join("docs/chronikctl.md")).unwrap();
    let three = Three::with_topic("orders");
    let lines = guide.lines().filter(|line| line.starts_with("curl "));
    let mut tried = 0;
    for line in lines {
        let line = line.replace("127.0.0.1:9292", &three.admin(2));
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &format!("{line} -fsS --max-time 20")]);
        let output = chronik_local::foreign::run(&line, &mut shell)
            .unwrap_or_else(|failed| panic!("{failed}"));
        serde_json::from_str::<Value>(&output)
            .unwrap_or_else(|error| panic!("{line}: {error}: {output}"));
        tried += 1;
    }

    assert!(tried >= 3, "the guide has {tried} examples with curl");
    three.finish();
}

/// Mutating requests that even a healthy cluster may legitimately reject.
const MAY_BE_REJECTED: &[&str] = &[
    "/v1/backup/create",
    "/v1/backup/delete",
    "/v1/backup/list",
    "/v1/backup/progress",
    "/v1/backup/show",
    "/v1/backup/verify",
    "/v1/placement/apply",
    "/v1/placement/cancel",
    "/v1/placement/pause",
    "/v1/placement/remove-node",
    "/v1/placement/resume",
    "/v1/placement/rollback",
    "/v1/raft/change-member",
    "/v1/raft/recover",
    "/v1/raft/transfer",
    "/v1/restores/start",
    "/v1/storage/skip",
    "/v1/transactions/abort",
    "/v1/transactions/describe",
];

/// Returns the query and body of a valid request; `SNAPSHOT` stands for the id of a snapshot on node 1.
fn valid_request(path: &str) -> (&'static str, &'static str) {
    match path {
        "/v1/topics/describe" => ("?name=orders", ""),
        "/v1/topics/partitions" => ("", r#"{"topics":["orders"],"offsets":true}"#),
        "/v1/topics/producers" => ("?group=orders/0", ""),
        "/v1/configs" => ("?topic=orders", ""),
        "/v1/groups/describe" => ("?group=billing", ""),
        "/v1/placement/plan" => ("?goal=balance", ""),
        "/v1/raft/transfer" => ("", r#"{"group":"orders/0","to":9,"dry_run":true}"#),
        "/v1/raft/change-member" => (
            "",
            r#"{"group":"orders/0","node_id":1,"change":"add","dry_run":true}"#,
        ),
        "/v1/raft/recover" => ("", r#"{"partitions":["orders/0"],"dry_run":true}"#),
        "/v1/node/log-level" => ("", r#"{"level":"info"}"#),
        "/v1/placement/remove-node" => ("", r#"{"node_id":3,"dry_run":true}"#),
        "/v1/placement/maintenance" => {
            ("", r#"{"node_id":3,"in_maintenance":true,"dry_run":true}"#)
        }
        "/v1/placement/plan-traffic" => (
            "",
            r#"{"topics":[{"topic":"orders","bytes_per_second":[9]}]}"#,
        ),
        "/v1/placement/throttle" => ("", r#"{"bytes_per_second":1048576,"dry_run":true}"#),
        "/v1/placement/pause"
        | "/v1/placement/resume"
        | "/v1/placement/cancel"
        | "/v1/placement/rollback" => ("", r#"{"operation_id":7,"dry_run":true}"#),
        "/v1/placement/verify" => (
            "",
            r#"{"reassignments":[{"group":"orders/0","from":[1,2,3],"to":[2,3,1]}]}"#,
        ),
        "/v1/backup/verify" => ("", "{}"),
        "/v1/backup/create" | "/v1/backup/delete" | "/v1/backup/allow-deletions" => {
            ("", r#"{"dry_run":true}"#)
        }
        "/v1/placement/balance-leaders" => ("", r#"{"dry_run":true}"#),
        "/v1/upgrade/finalize" => ("", r#"{"level":2,"dry_run":true}"#),
        "/v1/topics/create" => ("", r#"{"name":"fresh","configs":{"retention.ms":"1"}}"#),
        "/v1/restores/start" => ("", r#"{"address":"file:///nowhere","dry_run":true}"#),
        "/v1/restores/resume-retention" => ("", r#"{"all":true,"dry_run":true}"#),
        "/v1/topics/add-partitions" => ("", r#"{"name":"orders","total":2}"#),
        "/v1/topics/delete" => ("", r#"{"name":"orders","dry_run":true}"#),
        "/v1/configs/alter" => ("", r#"{"topic":"orders","set":{"retention.ms":"1000000"}}"#),
        "/v1/groups/seek" => ("", r#"{"group":"billing","to":"end"}"#),
        "/v1/groups/delete" => ("", r#"{"group":"billing","dry_run":true}"#),
        "/v1/transactions/describe" => ("?transactional_id=payments-1", ""),
        "/v1/transactions/abort" => ("", r#"{"transactional_id":"payments-1","dry_run":true}"#),
        "/v1/snapshots/inspect" | "/v1/snapshots/verify" => ("?node_id=1&snapshot_id=SNAPSHOT", ""),
        "/v1/snapshots/delete" => ("", r#"{"node_id":1,"snapshot_id":SNAPSHOT,"dry_run":true}"#),
        "/v1/security/can-i" => (
            "?operation=read&resource_type=topic&resource_name=orders",
            "",
        ),
        "/v1/security/users/set" => ("", r#"{"name":"billing","password":"hunter2"}"#),
        "/v1/security/tokens/create" => ("", r#"{"name":"billing","principal":"User:robot"}"#),
        "/v1/security/users/delete" | "/v1/security/tokens/delete" => ("", r#"{"name":"former"}"#),
        "/v1/security/roles/set" => ("", r#"{"principal":"User:billing","role":"viewer"}"#),
        "/v1/security/roles/delete" => ("", r#"{"principal":"User:former"}"#),
        "/v1/security/acls/create" => (
            "",
            r#"{"acls":[{"principal":"User:billing","resource_type":"cluster","operation":"describe","permission":"allow"}]}"#,
        ),
        "/v1/security/acls/delete" => ("", r#"{"filters":[{}],"dry_run":true}"#),
        "/v1/security/quotas/alter" => (
            "",
            r#"{"entity":[{"entity_type":"user"}],"set":{"producer_byte_rate":1000000}}"#,
        ),
        "/v1/security/mode" => ("", r#"{"mode":"audit","dry_run":true}"#),
        "/v1/security/reload-certificates" | "/v1/storage/check" => ("", "{}"),
        _ => ("", r#"{"group":"orders/0","dry_run":true}"#),
    }
}

/// Asserts that the response has a documented status and matches the schema for that status.
fn conforms(operation: &Value, status: u16, text: &str) {
    let described = &operation["responses"][status.to_string()];
    assert!(
        described.is_object(),
        "{status} is not described: {operation}"
    );

    let schema = &described["content"]["application/json"]["schema"];
    let response: Value =
        serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
    if status == 200 {
        let validator = jsonschema::validator_for(schema).unwrap();
        let errors: Vec<String> = validator
            .iter_errors(&response)
            .map(|error| error.to_string())
            .collect();
        assert!(errors.is_empty(), "{errors:?}: {text}");
    } else {
        for field in ["code", "message", "hint"] {
            assert!(response[field].is_string(), "{field}: {text}");
        }
        assert!(response["retryable"].is_boolean(), "{text}");
    }
}

/// Returns requests with parameters that are unknown, of the wrong type, out of range, or malformed.
fn malformed_requests(path: &str, parameters: &Value) -> Vec<(String, String)> {
    let values = [
        "",
        "-1",
        "x",
        "18446744073709551616",
        "%00",
        "%ff%fe",
        "meta/",
        "orders/99999999999",
        "true",
        "a%2Fb%2Fc",
        "1e9",
    ];

    let mut requests = vec![(
        format!("{path}?no-such-word=1"),
        r#"{"no-such-word":1}"#.to_owned(),
    )];
    for parameter in parameters.as_array().into_iter().flatten() {
        let name = parameter["name"].as_str().expect("a name");
        requests.extend(
            values
                .iter()
                .map(|value| (format!("{path}?{name}={value}"), String::new())),
        );
    }

    let bodies = [
        "",
        "null",
        "[]",
        "{",
        "{}",
        r#"{"group":7}"#,
        r#"{"group":"orders/-1"}"#,
        r#"{"group":"orders/0","to":-1}"#,
        r#"{"group":"nothing/0","dry_run":true}"#,
        r#"{"level":"loudest"}"#,
        r#"{"level":"info","node_id":77}"#,
        r#"{"group":"orders/0","expect":{"cluster_id":"other"},"dry_run":true}"#,
    ];

    requests.extend(
        bodies
            .iter()
            .map(|body| (path.to_owned(), (*body).to_owned())),
    );

    let long = "x".repeat(70_000);
    requests.push((path.to_owned(), format!(r#"{{"group":"{long}"}}"#)));
    requests
}

/// One request on a raw socket, so that invalid paths and oversized bodies are sent as they are.
fn http(address: &str, verb: &str, path: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream
        .set_read_timeout(Some(Duration::from_secs(20)))
        .expect("a read timeout");

    let length = body.len();
    let request = format!(
        "{verb} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );

    // The response to an oversized body may arrive before the server has read all of it.
    _ = stream.write_all(request.as_bytes());
    let mut response = Vec::new();
    _ = stream.read_to_end(&mut response);

    let response = String::from_utf8(response).expect("text");
    let (head, body) = response
        .split_once("\r\n\r\n")
        .unwrap_or_else(|| panic!("{verb} {path}: {response:?}"));
    let status = head.split(' ').nth(1).expect("a status");
    (status.parse().expect("a number"), body.to_owned())
}

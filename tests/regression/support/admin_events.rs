//! Follows the events of a cluster through the admin API.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use chronik_local::probe;
use serde_json::Value;

/// Streams cluster events from now on from a node over HTTP: one object per line, until the caller disconnects.
pub(crate) fn stream_events(address: &str) -> impl Iterator<Item = Value> + use<> {
    let client = probe::http_client(Duration::from_secs(20)).expect("an HTTP client");
    // Once the response headers have arrived, all later events are reported.
    let response = client
        .get(format!("http://{address}/v1/cluster/events"))
        .send();
    let lines = BufReader::new(response.expect("a response")).lines();
    let objects = lines
        .map_while(Result::ok)
        .filter(|line| line.starts_with('{'));
    objects.map(|line| serde_json::from_str(&line).expect("an event"))
}

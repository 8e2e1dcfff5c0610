//! Queries one node for the end offsets of all partitions, whether or not it leads them: a deposed leader that does not
//! yet know about its successor must not return a stale end offset.

use std::thread::sleep;
use std::time::Duration;

use chronik_check::history::{Action, ListOffsetsEnd};

use super::auditor::FETCH_TIMEOUT;
use super::{Clients, TOPIC};
use crate::kafka::{Connection, Endpoint, LATEST, list_offsets};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const EVERY: Duration = Duration::from_millis(10);

/// Sends ListOffsets requests to one node.
#[derive(Debug)]
pub(super) struct OffsetProber {
    clients: Clients,
    proc: u32,
    endpoint: Endpoint,
}

impl OffsetProber {
    pub(super) fn new(clients: Clients, endpoint: Endpoint) -> OffsetProber {
        OffsetProber {
            proc: clients.journal.next_proc(),
            clients,
            endpoint,
        }
    }

    pub(super) fn run(self) {
        let mut connection = self.endpoint.link(CONNECT_TIMEOUT);
        let partitions =
            i32::try_from(self.clients.partitions).expect("a topic has few partitions");
        for partition in (0..partitions).cycle() {
            if self.clients.progress.readers_stop() {
                return;
            }
            sleep(EVERY);
            if connection.connect().is_ok() {
                self.query_end_offset(&mut connection, partition);
            }
        }
    }

    fn query_end_offset(&self, connection: &mut Connection, partition: i32) {
        let op = self.clients.journal.next_operation();
        let record = |action| self.clients.journal.record(self.proc, action);
        record(Action::ListOffsetsInvoke { op });
        let response = list_offsets(connection, (TOPIC, partition), LATEST, FETCH_TIMEOUT);
        let latest = match &response {
            Ok(Ok(end)) => vec![(self.clients.name_of(partition), *end)],
            _ => Vec::new(),
        };
        record(Action::ListOffsetsEnd(ListOffsetsEnd { op, latest }));
    }
}

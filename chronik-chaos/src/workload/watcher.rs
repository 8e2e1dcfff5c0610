//! Polls every node for partition leaders and records each change of its view: two leaders in one epoch are a
//! violation, and the time to the next leader is measured separately.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use chronik_check::history::{Action, LeaderView, RaftStatus};

use super::router::{CONNECT_TIMEOUT, METADATA_TIMEOUT};
use super::{Clients, TOPIC};
use crate::kafka::{Endpoint, metadata};

const EVERY: Duration = Duration::from_millis(50);

/// Polls one node.
#[derive(Debug)]
pub(super) struct Watcher {
    clients: Clients,
    proc: u32,
    node: u32,
    endpoint: Endpoint,
}

impl Watcher {
    pub(super) fn new(clients: Clients, node: u32, endpoint: Endpoint) -> Watcher {
        Watcher {
            proc: clients.journal.next_proc(),
            clients,
            node,
            endpoint,
        }
    }

    pub(super) fn run(self) {
        let mut connection = self.endpoint.link(CONNECT_TIMEOUT);
        let mut known: BTreeMap<i32, (Option<i32>, i32)> = BTreeMap::new();
        while !self.clients.progress.readers_stop() {
            sleep(EVERY);
            let Ok(view) = metadata(&mut connection, TOPIC, METADATA_TIMEOUT) else {
                continue;
            };

            let mut changed = Vec::new();
            for partition in view.partitions(TOPIC) {
                let now = (partition.leader, partition.leader_epoch);
                if known.insert(partition.index, now) == Some(now) {
                    continue;
                }
                if let (Some(leader), Ok(term)) =
                    (now.0.map(i32::cast_unsigned), u64::try_from(now.1))
                {
                    let view = LeaderView { term, leader };
                    changed.push((self.clients.name_of(partition.index), view));
                }
            }

            if !changed.is_empty() {
                let status = RaftStatus {
                    node: self.node,
                    groups: changed,
                };
                self.clients
                    .journal
                    .record(self.proc, Action::RaftStatus(status));
            }
        }
    }
}

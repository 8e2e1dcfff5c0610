//! Finds the consumer groups that the application has asked to join, but in which it has not fetched yet.
//!
//! A Fetch request names no group, so it counts for each group that has given an assignment to the same client id. One
//! member that fetches is enough, because a group may have more members than partitions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_proxy::Event;
use kafka_protocol::messages::ApiKey;

use super::cases::{Origin, sanitize};

const GROUPS_MAX: usize = 1_000;
const CLIENTS_PER_GROUP_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Joins {
    /// The groups without a fetch, each with the client ids that have an assignment, which may be empty.
    pending: BTreeMap<String, BTreeSet<String>>,
    known: BTreeSet<String>,
}

impl Joins {
    pub(super) fn observe(&mut self, origin: &Origin, event: &Event) {
        match event {
            Event::Joining { group } => {
                let group = sanitize(group);
                if self.known.len() < GROUPS_MAX && self.known.insert(group.clone()) {
                    self.pending.insert(group, BTreeSet::new());
                }
            }
            Event::Assigned { group, .. } => {
                let clients = self.pending.get_mut(&sanitize(group));
                if let Some(clients) = clients
                    && clients.len() < CLIENTS_PER_GROUP_MAX
                {
                    clients.insert(origin.client.clone());
                }
            }
            Event::Fetch { .. } => self.observe_fetch(origin),
            // A fetch shows that the consumer has partitions, even if a fault takes its response away.
            Event::Injected { api: Some(api) } if api.is_any(&[ApiKey::Fetch]) => {
                self.observe_fetch(origin)
            }
            _ => {}
        }
    }

    fn observe_fetch(&mut self, origin: &Origin) {
        // A full list may lack the client that fetches.
        self.pending.retain(|_, clients| {
            !clients.contains(&origin.client) && clients.len() < CLIENTS_PER_GROUP_MAX
        });
    }

    pub(super) fn pending_group(&self) -> Option<&str> {
        self.pending.keys().next().map(String::as_str)
    }
}

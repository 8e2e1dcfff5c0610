//! Chooses the address of each member from the catalog, `cluster.peers` and what other nodes report.
//!
//! The catalog is the authority, but it can only be updated over working connections. So it is overruled in two cases:
//! another node has a newer catalog, or the operator has moved the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Catalog;
use crate::ids::NodeId;

/// `HOST:PORT` of the peer listener, by node.
pub type Addresses = BTreeMap<NodeId, String>;

/// Where nodes were before their cluster was moved. The original of a copied cluster may still run there.
pub type RetiredAddresses = BTreeSet<(NodeId, String)>;

/// Retires every address of a node but the configured one, until the catalog shows the node there. A local catalog that
/// lags behind has yet to learn of some addresses of the original.
const ANY_ADDRESS: &str = "*";

/// What a node of this cluster reported when it was asked directly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResponse {
    pub node: NodeId,
    /// The address that it advertises.
    pub address: String,
    pub catalog_version: u64,
    /// Where it dials the nodes of its catalog.
    pub members: Addresses,
}

/// Everything that one node knows about the addresses of the others.
#[derive(Clone, Debug)]
pub struct AddressBook {
    me: NodeId,
    configured: Addresses,
    retired: RetiredAddresses,
    /// The addresses in the local catalog, which has `catalog_version`.
    stored: Addresses,
    catalog_version: u64,
    /// Whether no catalog has been taken in yet.
    is_starting: bool,
    /// The members according to the local catalog, registered or not; `None` before it has a cluster.
    admitted: Option<BTreeSet<NodeId>>,
    learned: BTreeMap<NodeId, Learned>,
}

#[derive(Clone, Debug)]
struct Learned {
    address: String,
    /// An older catalog says nothing against this address.
    catalog_version: u64,
}

impl AddressBook {
    pub fn new(me: NodeId, configured: Addresses, retired: RetiredAddresses) -> Self {
        Self {
            me,
            configured,
            retired,
            stored: Addresses::new(),
            catalog_version: 0,
            is_starting: true,
            admitted: None,
            learned: BTreeMap::new(),
        }
    }

    /// Takes in a new state of the local catalog. Returns whether the retired addresses changed and must be persisted:
    /// once some nodes have registered again, the catalog no longer shows that the cluster was moved.
    pub fn follow_catalog(&mut self, catalog: &Catalog) -> bool {
        let nodes = catalog.nodes.values();
        let stored = nodes.map(|node| (node.id, node.peer_address.clone()));
        let before = std::mem::replace(&mut self.stored, stored.collect());
        self.catalog_version = catalog.version;
        self.admitted = if catalog.cluster_id.is_empty() {
            None
        } else {
            let voters = catalog.meta_voters.iter().chain(catalog.nodes.keys());
            Some(voters.copied().chain(catalog.meta_learners()).collect())
        };
        self.learned.retain(|node, learned| {
            let has_registered = before.get(node) != self.stored.get(node);
            catalog.version < learned.catalog_version || !has_registered
        });
        self.forget_removed();

        let was_retired = self.retired.clone();
        self.retire_if_moved();
        self.reinstate_addresses(&before);
        self.retired != was_retired
    }

    fn retire_if_moved(&mut self) {
        let is_starting = std::mem::take(&mut self.is_starting);
        let is_listed = |node: &NodeId| self.configured.contains_key(node);
        let lists_another = self
            .stored
            .keys()
            .any(|node| *node != self.me && is_listed(node));
        let lists_me = is_listed(&self.me) && self.stored.contains_key(&self.me);
        if !(lists_me && lists_another && self.has_only_new_addresses()) {
            return;
        }

        // A later catalog may be an old state that a wiped node replays, and an unlisted node may never have moved.
        let stored = self.stored.clone().into_iter();
        let stored = stored.filter(|(node, _)| is_starting || is_listed(node));
        let listed = self.configured.keys();
        let listed = listed.map(|node| (*node, ANY_ADDRESS.to_owned()));
        self.retired.extend(stored.chain(listed));
    }

    /// Ends the retirement of a configured address, and of one to which a node moved from its configured address.
    fn reinstate_addresses(&mut self, stored_before: &Addresses) {
        self.retired.retain(|(node, address)| {
            let Some(listed) = self.configured.get(node) else {
                return address != ANY_ADDRESS;
            };
            let stored = self.stored.get(node);
            if address == ANY_ADDRESS {
                return stored != Some(listed);
            }
            let has_returned = stored_before.get(node) == Some(listed) && stored == Some(address);
            address != listed && !has_returned
        });
    }

    /// Takes in the responses to one round of probes.
    pub fn learn(&mut self, responses: &[ProbeResponse]) {
        let mut responses = Vec::from_iter(
            responses
                .iter()
                .filter(|response| !self.is_original(response)),
        );
        let newest = responses
            .iter()
            .max_by_key(|response| response.catalog_version);
        if let Some(newest) =
            newest.filter(|response| response.catalog_version > self.catalog_version)
        {
            // Otherwise a faulty node could add members in every round.
            self.learned.retain(|node, _| {
                let is_admitted = self.admitted.as_ref().is_some_and(|all| all.contains(node));
                is_admitted || newest.members.contains_key(node)
            });
            for (node, address) in &newest.members {
                let known = self.learned.get(node);
                let is_newer = known.is_none_or(|own| own.catalog_version < newest.catalog_version);
                if is_newer && !self.is_retired(*node, address) {
                    self.remember(*node, address, newest.catalog_version);
                }
            }
        }

        // Of two processes with one id, the registered one is remembered last and wins.
        responses
            .sort_by_key(|response| self.stored.get(&response.node) == Some(&response.address));
        for response in responses {
            let version = response.catalog_version.max(self.catalog_version);
            self.remember(response.node, &response.address, version);
        }
        self.forget_removed();
    }

    /// The nodes to connect to, and where.
    pub fn members(&self) -> Addresses {
        let mut members = self.configured.clone();
        members.extend(self.usable_stored());
        let learned = self.learned.iter();
        members.extend(learned.map(|(node, learned)| (*node, learned.address.clone())));
        members
    }

    /// The same for the nodes of the catalog alone, to report to other nodes.
    pub fn registered_members(&self) -> Addresses {
        let mut members = self.members();
        members.retain(|node, _| self.stored.contains_key(node));
        members
    }

    /// Every address at which another member may be.
    pub fn candidates(&self) -> BTreeSet<String> {
        let all = self.members().into_iter().chain(self.usable_stored());
        let others = all
            .chain(self.configured.clone())
            .filter(|(node, _)| *node != self.me);
        others.map(|(_, address)| address).collect()
    }

    /// Whether an address from `cluster.join` or DNS may be asked: it must not lead to the original of a copy.
    pub fn may_probe(&self, address: &str) -> bool {
        let mut retired = self.retired.iter();
        self.configured.values().any(|listed| listed == address)
            || !self.is_moving() && retired.all(|(_, old)| old != address)
    }

    /// Whether the cluster was moved and a listed member has not registered its new address yet.
    pub fn is_moving(&self) -> bool {
        self.stored
            .keys()
            .any(|node| self.has_retired_entry(*node, ANY_ADDRESS))
    }

    /// The nodes of the catalog that cannot be dialed, because their address is retired and no other one is known.
    pub fn nodes_without_address(&self) -> Vec<NodeId> {
        let members = self.members();
        let nodes = self.stored.keys().copied();
        nodes.filter(|node| !members.contains_key(node)).collect()
    }

    pub fn retired(&self) -> &RetiredAddresses {
        &self.retired
    }

    fn usable_stored(&self) -> Addresses {
        let is_overruled = self.has_only_new_addresses();
        let mut stored = self.stored.clone();
        stored.retain(|node, address| {
            let is_replaced = is_overruled && self.configured.contains_key(node);
            !is_replaced && !self.is_retired(*node, address)
        });
        stored
    }

    /// Whether `cluster.peers` confirms no address of the catalog.
    fn has_only_new_addresses(&self) -> bool {
        let mut stored = self.stored.iter();
        stored.all(|(node, address)| self.configured.get(node) != Some(address))
    }

    /// Whether the response comes from the cluster of which this one is a copy.
    fn is_original(&self, response: &ProbeResponse) -> bool {
        let mut members = response.members.iter();
        self.is_retired(response.node, &response.address)
            || members.any(|(node, address)| self.has_retired_entry(*node, address))
    }

    fn is_retired(&self, node: NodeId, address: &str) -> bool {
        self.has_retired_entry(node, address)
            || self.has_retired_entry(node, ANY_ADDRESS)
                && self
                    .configured
                    .get(&node)
                    .is_some_and(|listed| listed != address)
    }

    fn has_retired_entry(&self, node: NodeId, address: &str) -> bool {
        self.retired.contains(&(node, address.to_owned()))
    }

    fn remember(&mut self, node: NodeId, address: &str, catalog_version: u64) {
        if node != self.me {
            let learned = Learned {
                address: address.to_owned(),
                catalog_version,
            };
            self.learned.insert(node, learned);
        }
    }

    fn forget_removed(&mut self) {
        let Some(admitted) = &self.admitted else {
            return;
        };
        self.learned.retain(|node, learned| {
            self.catalog_version < learned.catalog_version || admitted.contains(node)
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::catalog::Node;

    /// `a1 b2` stands for node 1 at `a1` and node 2 at `b2`.
    fn addresses(text: &str) -> Addresses {
        text.split_whitespace()
            .map(|word| (NodeId(word[1..].parse().unwrap()), word.to_owned()))
            .collect()
    }

    fn catalog(version: u64, nodes: &str) -> Catalog {
        let mut catalog = Catalog::default();
        (catalog.version, catalog.cluster_id) = (version, "c".into());
        for (id, peer_address) in addresses(nodes) {
            let node = Node {
                id,
                incarnation: 1,
                peer_address,
                kafka_host: String::new(),
                kafka_port: 0,
                listeners: Default::default(),
                rack: None,
            };
            catalog.nodes.insert(id, Arc::new(node));
        }

        catalog
    }

    fn book_of_node_1(configured: &str) -> AddressBook {
        AddressBook::new(NodeId(1), addresses(configured), RetiredAddresses::new())
    }

    fn response(address: &str, catalog_version: u64, members: &str) -> ProbeResponse {
        let (node, address) = addresses(address).pop_first().unwrap();
        ProbeResponse {
            node,
            address,
            catalog_version,
            members: addresses(members),
        }
    }

    #[test]
    fn the_catalog_overrules_an_outdated_entry() {
        let mut book = book_of_node_1("a1 a2 a3");
        assert!(!book.follow_catalog(&catalog(5, "a1 b2 a3")));
        assert_eq!(book.members(), addresses("a1 b2 a3"));
    }

    #[test]
    fn a_moved_node_never_uses_a_stored_address_even_after_a_restart_halfway() {
        let mut book = book_of_node_1("b1 b2 b3");
        assert!(book.follow_catalog(&catalog(5, "a1 a2 a3 a4")));
        assert_eq!(book.members(), addresses("b1 b2 b3"));
        let mut book = AddressBook::new(NodeId(1), addresses("b1 b2 b3"), book.retired().clone());
        book.follow_catalog(&catalog(7, "b1 b2 a3 a4"));
        book.learn(&[response("b2", 8, "b1 b2 a3 a4")]);
        assert_eq!(book.members(), addresses("b1 b2 b3"));
        assert_eq!(Vec::from_iter(book.candidates()), ["b2", "b3"]);

        book.follow_catalog(&catalog(8, "b1 b2 b3 a4"));
        book.follow_catalog(&catalog(9, "b1 b2 c3 b4"));
        assert_eq!(book.members(), addresses("b1 b2 c3 b4"));
    }

    #[test]
    fn a_copy_ignores_its_original_until_it_is_moved_back() {
        let mut book = book_of_node_1("b1 b2");
        book.follow_catalog(&catalog(5, "a1 a2 a3"));
        assert_eq!(book.nodes_without_address(), [NodeId(3)]);
        assert!(!book.may_probe("a2") && book.may_probe("b2"));
        book.learn(&[response("a2", 9, "a1 a2 a3 a4")]);
        assert_eq!(book.members(), addresses("b1 b2"));
        let mut book = AddressBook::new(NodeId(1), addresses("a1 a2"), book.retired().clone());
        assert!(book.follow_catalog(&catalog(7, "b1 b2")));
        assert!(!book.is_retired(NodeId(2), "a2") && !book.may_probe("b2"));
    }

    #[test]
    fn a_copy_that_lagged_behind_dials_no_address_that_it_learns_while_catching_up() {
        let listed = "b1 b2 b3 b4";
        let mut book = book_of_node_1(listed);
        book.follow_catalog(&catalog(5, "a1 a2 a3"));
        let mut book = AddressBook::new(NodeId(1), addresses(listed), book.retired().clone());
        book.follow_catalog(&catalog(9, "b1 b2 c3 a4"));
        book.learn(&[response("b2", 10, "b1 b2 c3 a4")]);
        assert_eq!(book.members(), addresses(listed));
        assert_eq!(Vec::from_iter(book.candidates()), ["b2", "b3", "b4"]);
    }

    #[test]
    fn a_copy_ignores_a_node_that_joined_the_original_later() {
        let mut book = book_of_node_1("b1 b2");
        book.follow_catalog(&catalog(5, "a1 a2"));
        assert!(!book.may_probe("a3"));
        assert!(book.follow_catalog(&catalog(7, "b1 b2")));
        assert!(book.may_probe("a3"));
        book.learn(&[response("a3", 9, "a1 a2 a3")]);
        assert_eq!(book.members(), addresses("b1 b2"));
    }

    #[test]
    fn a_single_node_can_return_to_its_retired_address() {
        let mut book = book_of_node_1("b1 b2");
        book.follow_catalog(&catalog(5, "a1 a2"));
        book.follow_catalog(&catalog(7, "b1 b2"));
        assert!(book.follow_catalog(&catalog(8, "b1 a2")));
        assert_eq!(book.members(), addresses("b1 a2"));
    }

    #[test]
    fn correcting_an_outdated_list_reinstates_the_addresses_that_it_retired() {
        let mut book = book_of_node_1("b1 a2 a3");
        book.follow_catalog(&catalog(5, "a1 b2 b3"));
        let mut book = AddressBook::new(NodeId(1), addresses("b1 b2 b3"), book.retired().clone());
        book.follow_catalog(&catalog(5, "a1 b2 b3"));
        book.learn(&[response("b2", 9, "b2 b3 b4")]);
        assert_eq!(book.members(), addresses("b1 b2 b3 b4"));
    }

    #[test]
    fn reported_members_replace_those_reported_before() {
        let mut book = book_of_node_1("");
        book.learn(&[response("a2", u64::MAX, "a2 a3")]);
        book.learn(&[response("a2", u64::MAX, "a2 a4")]);
        assert_eq!(book.members(), addresses("a2 a4"));
    }

    #[test]
    fn a_wiped_node_that_replays_old_addresses_keeps_an_unlisted_member() {
        let mut book = book_of_node_1("b1 b2");
        book.follow_catalog(&Catalog::default());
        book.follow_catalog(&catalog(5, "a1 a2 a3"));
        book.follow_catalog(&catalog(6, "b1 a2 a3"));
        assert_eq!(book.members(), addresses("b1 b2 a3"));
    }

    #[test]
    fn a_newer_catalog_of_another_node_counts_until_the_local_one_has_caught_up() {
        let mut book = book_of_node_1("");
        book.follow_catalog(&catalog(5, "a1 a2"));
        book.learn(&[response("a2", 4, "a1 a2 a9")]);
        book.learn(&[response("a2", 9, "a1 a2 a3 b4")]);
        book.follow_catalog(&catalog(6, "a1 a2 a4"));
        assert_eq!(book.members(), addresses("a1 a2 a3 b4"));
        book.follow_catalog(&catalog(10, "a1 a2 c4"));
        assert_eq!(book.members(), addresses("a1 a2 c4"));
    }

    #[test]
    fn a_second_process_does_not_displace_a_registered_one_that_responds() {
        let mut book = book_of_node_1("");
        book.follow_catalog(&catalog(5, "a1 a2"));
        book.learn(&[response("a2", 5, ""), response("b2", 5, "")]);
        assert_eq!(book.members(), addresses("a1 a2"));
        book.learn(&[response("b2", 5, ""), response("a7", 5, "")]);
        assert_eq!(book.members(), addresses("a1 b2"));
    }
}

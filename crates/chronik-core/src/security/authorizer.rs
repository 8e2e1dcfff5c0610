//! Decides requests as Kafka's StandardAuthorizer does: a super user may do anything, a denial beats every allowance, and
//! what no ACL allows is denied.
//!
//! ACLs are indexed by principal and resource name. A decision looks up the name, the wildcard, and one prefix for each
//! length that the principal's prefixed ACLs have. It uses only exact lookups, because iterating an `OrdMap` allocates.

use core::net::{IpAddr, Ipv4Addr};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    Acl, AclFilter, CLUSTER_NAME, Host, Operation, PatternType, Permission, Principal,
    ResourceType, WILDCARD,
};

/// All ACLs of a cluster. A clone shares them, and a change copies only its path through the index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    by_principal: OrdMap<Principal, Arc<PrincipalAcls>>,
    len: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct PrincipalAcls {
    /// Each list is sorted, so the ACLs of one host are adjacent.
    by_name: OrdMap<Arc<str>, Arc<Vec<Acl>>>,
    /// The number of prefixed ACLs with each length of name.
    prefix_lengths: BTreeMap<usize, usize>,
}

/// The client that sent a request.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    pub principal: &'a Principal,
    /// The ACLs of these principals apply like the client's own, denials included.
    pub groups: &'a [Principal],
    pub address: IpAddr,
    /// Super users come from the node's configuration.
    pub is_super_user: bool,
}

/// What a request acts on. It need not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    pub resource_type: ResourceType,
    pub name: &'a str,
}

/// The result of an authorization, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    SuperUser,
    Allowed(&'a Acl),
    Denied(&'a Acl),
    /// Denied, because no ACL allows it.
    NoMatch,
}

impl<'a> Resource<'a> {
    pub const CLUSTER: Resource<'static> = Resource {
        resource_type: ResourceType::Cluster,
        name: CLUSTER_NAME,
    };

    pub const fn new(resource_type: ResourceType, name: &'a str) -> Self {
        Resource {
            resource_type,
            name,
        }
    }
}

impl<'a> Decision<'a> {
    pub fn is_allowed(self) -> bool {
        matches!(self, Decision::SuperUser | Decision::Allowed(_))
    }

    /// The deciding ACL.
    pub fn acl(self) -> Option<&'a Acl> {
        match self {
            Decision::Allowed(acl) | Decision::Denied(acl) => Some(acl),
            Decision::SuperUser | Decision::NoMatch => None,
        }
    }
}

impl Acls {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Ordered by principal, then resource name.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.by_principal.values().flat_map(|acls| acls.iter())
    }

    pub fn matching(&self, filter: &AclFilter) -> impl Iterator<Item = &Acl> {
        select(&self.by_principal, filter.principal.as_deref())
            .flat_map(move |acls| select(&acls.by_name, filter.exact_name()))
            .flat_map(|acls| acls.iter())
            .filter(move |acl| filter.matches(acl))
    }

    /// Decides one operation on one resource, regardless of the authorization mode.
    pub fn authorize(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'_> {
        if requester.is_super_user {
            return Decision::SuperUser;
        }

        let mut decision = Decision::NoMatch;
        for acl in self.covering(requester, operation, resource) {
            match acl.permission {
                Permission::Deny => return Decision::Denied(acl),
                Permission::Allow if decision.is_allowed() => {}
                Permission::Allow => decision = Decision::Allowed(acl),
            }
        }

        decision
    }

    /// Decides whether the operation is allowed on at least one resource of a type, as in "Write on any topic": some
    /// allowance must not be wholly covered by a denial. This reads all ACLs of the principal.
    pub fn authorize_any(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        resource_type: ResourceType,
    ) -> Decision<'_> {
        if requester.is_super_user {
            return Decision::SuperUser;
        }

        let hosts = hosts_of(requester.address);
        let acls = self.of_requester(requester);
        let allowances = acls.flat_map(PrincipalAcls::iter).filter(|acl| {
            acl.permission == Permission::Allow
                && acl.resource_type == resource_type
                && acl.covers_operation(operation)
                && hosts.contains(&acl.host)
        });

        let mut decision = Decision::NoMatch;
        for allowance in allowances {
            let covers_wholly = |denial: &Acl| match denial.pattern_type {
                PatternType::Prefixed => !allowance.is_wildcard(),
                PatternType::Literal => {
                    denial.is_wildcard() || allowance.pattern_type == PatternType::Literal
                }
            };
            let resource = Resource::new(resource_type, &allowance.name);
            let mut covering = self.covering(requester, operation, resource);
            match covering.find(|acl| acl.permission == Permission::Deny && covers_wholly(acl)) {
                Some(denial) => decision = Decision::Denied(denial),
                None => return Decision::Allowed(allowance),
            }
        }

        decision
    }

    /// Returns Kafka's `authorized_operations`: the bit of each allowed operation's number.
    pub fn authorized_operations(&self, requester: Requester<'_>, resource: Resource<'_>) -> i32 {
        let operations = resource.resource_type.operations().iter();
        operations
            .filter(|operation| {
                self.authorize(requester, **operation, resource)
                    .is_allowed()
            })
            .fold(0, |bits, operation| bits | (1 << operation.code()))
    }

    /// Whether some user may change the ACLs from some host.
    pub(super) fn has_administrator(&self) -> bool {
        self.iter()
            .filter(|acl| acl.resource_type == ResourceType::Cluster && acl.principal.is_user())
            .any(|acl| {
                let requester = Requester {
                    principal: &acl.principal,
                    groups: &[],
                    address: match acl.host {
                        Host::Address(address) => address,
                        _ => Ipv4Addr::UNSPECIFIED.into(),
                    },
                    is_super_user: false,
                };
                let decision = self.authorize(requester, Operation::Alter, Resource::CLUSTER);
                decision.is_allowed()
            })
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        let own = self.by_principal.get(&acl.principal);
        let list = own.and_then(|own| own.by_name.get(&acl.name));
        list.is_some_and(|list| list.binary_search(acl).is_ok())
    }

    pub(super) fn insert(&mut self, acl: Acl) {
        let own = Arc::make_mut(self.by_principal.entry(acl.principal.clone()).or_default());
        let list = Arc::make_mut(own.by_name.entry(acl.name.clone()).or_default());
        let Err(position) = list.binary_search(&acl) else {
            return;
        };
        if acl.pattern_type == PatternType::Prefixed {
            *own.prefix_lengths.entry(acl.name.len()).or_default() += 1;
        }
        list.insert(position, acl);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, acl: &Acl) {
        if !self.contains(acl) {
            return;
        }

        let own = Arc::make_mut(self.by_principal.entry(acl.principal.clone()).or_default());
        let list = Arc::make_mut(own.by_name.entry(acl.name.clone()).or_default());
        if let Ok(position) = list.binary_search(acl) {
            list.remove(position);
        }
        if list.is_empty() {
            own.by_name.remove(&acl.name);
        }

        if acl.pattern_type == PatternType::Prefixed {
            let count = own.prefix_lengths.entry(acl.name.len()).or_default();
            *count -= 1;
            if *count == 0 {
                own.prefix_lengths.remove(&acl.name.len());
            }
        }

        if own.by_name.is_empty() {
            self.by_principal.remove(&acl.principal);
        }
        self.len -= 1;
    }

    fn of_requester(&self, requester: Requester<'_>) -> impl Iterator<Item = &PrincipalAcls> {
        let groups = requester.groups.iter().map(Principal::as_str);
        let principals = [requester.principal.as_str(), Principal::WILDCARD]
            .into_iter()
            .chain(groups);
        principals.filter_map(move |principal| self.by_principal.get(principal).map(|acls| &**acls))
    }

    /// Returns the ACLs that apply to a request, some of them twice.
    fn covering(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> impl Iterator<Item = &Acl> {
        self.of_requester(requester)
            .flat_map(move |acls| acls.lists_for(resource.name))
            .flat_map(move |list| hosts_of(requester.address).map(|host| with_host(list, &host)))
            .flatten()
            .filter(move |acl| {
                acl.resource_type == resource.resource_type
                    && acl.covers_operation(operation)
                    && acl.covers_name(resource.name)
            })
    }
}

/// Only the ACLs are stored. Decoding builds the index again.
impl Serialize for Acls {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let acls: Vec<&Acl> = self.iter().collect();
        acls.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Acls {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Acls, D::Error> {
        let mut acls = Acls::default();
        for acl in Vec::<Acl>::deserialize(deserializer)? {
            acls.insert(acl);
        }
        Ok(acls)
    }
}

impl PrincipalAcls {
    fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.by_name.values().flat_map(|list| list.iter())
    }

    /// Returns every list that may have an ACL for this resource name.
    fn lists_for(&self, name: &str) -> impl Iterator<Item = &[Acl]> {
        let prefixes = self
            .prefix_lengths
            .keys()
            .filter_map(move |len| name.get(..*len));
        let names = [name, WILDCARD].into_iter().chain(prefixes);
        names.filter_map(move |name| self.by_name.get(name).map(|list| list.as_slice()))
    }
}

/// The hosts with which an ACL applies to a client at this address.
fn hosts_of(address: IpAddr) -> [Host; 2] {
    [Host::Address(address.to_canonical()), Host::Any]
}

fn with_host<'a>(list: &'a [Acl], host: &Host) -> &'a [Acl] {
    let rest = &list[list.partition_point(|acl| acl.host < *host)..];
    &rest[..rest.partition_point(|acl| acl.host == *host)]
}

/// Returns the value of one key, or without a key all values.
fn select<'a, K: Ord + Borrow<str>, V>(
    map: &'a OrdMap<K, V>,
    key: Option<&str>,
) -> impl Iterator<Item = &'a V> {
    // At most one of the two is set. Chaining them gives both cases the same iterator type.
    let selected = key.and_then(|key| map.get(key));
    let all = if key.is_none() {
        Some(map.values())
    } else {
        None
    };
    selected.into_iter().chain(all.into_iter().flatten())
}

//! Kafka's access control entries, their validation, and the filters that select them.

use core::net::IpAddr;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::error::check_name;
use super::{Principal, SecurityError, named_enum};

/// The name of the only resource of the type cluster.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The literal resource name that covers every resource of a type.
pub const WILDCARD: &str = "*";
/// The number with which a filter accepts any resource type, operation or permission.
const ANY: i8 = 1;

named_enum! {
    /// ACLs for delegation tokens and users are stored, but no request needs them.
    ResourceType "resource type" {
        Topic 2 "topic",
        Group 3 "group",
        Cluster 4 "cluster",
        TransactionalId 5 "transactional-id",
        DelegationToken 6 "delegation-token",
        User 7 "user",
    }
}

named_enum! {
    Operation "operation" {
        All 2 "all",
        Read 3 "read",
        Write 4 "write",
        Create 5 "create",
        Delete 6 "delete",
        Alter 7 "alter",
        Describe 8 "describe",
        ClusterAction 9 "cluster-action",
        DescribeConfigs 10 "describe-configs",
        AlterConfigs 11 "alter-configs",
        IdempotentWrite 12 "idempotent-write",
        CreateTokens 13 "create-tokens",
        DescribeTokens 14 "describe-tokens",
        TwoPhaseCommit 15 "two-phase-commit",
    }
}

named_enum! {
    PatternType "pattern type" {
        Literal 3 "literal",
        Prefixed 4 "prefixed",
    }
}

named_enum! {
    /// How a filter compares its resource name.
    #[derive(Default)]
    PatternFilter "pattern type" {
        /// ACLs with exactly this name.
        #[default]
        Any 1 "any",
        /// ACLs that apply to the resource with this name: literal, wildcard and prefixed ones.
        Match 2 "match",
        Literal 3 "literal",
        Prefixed 4 "prefixed",
    }
}

named_enum! {
    Permission "permission" {
        Deny 2 "deny",
        Allow 3 "allow",
    }
}

/// The clients to which an ACL applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Any,
    /// An IPv4-mapped IPv6 address is stored as IPv4.
    Address(IpAddr),
    /// As in Kafka, a host name is stored, and matches no client.
    Name(Arc<str>),
}

/// One rule. The authorizer relies on the order by principal, then host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl {
    pub principal: Principal,
    pub host: Host,
    pub resource_type: ResourceType,
    pub pattern_type: PatternType,
    pub name: Arc<str>,
    pub operation: Operation,
    pub permission: Permission,
}

/// Selects ACLs by their fields. `None` accepts any value, and `*` only the ACLs that have `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclFilter {
    pub principal: Option<String>,
    pub host: Option<Host>,
    pub resource_type: Option<ResourceType>,
    pub pattern_type: PatternFilter,
    pub name: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl ResourceType {
    /// The operations that `authorized_operations` can report for a resource of this type.
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            ResourceType::Topic => &[
                Read,
                Write,
                Create,
                Delete,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
            ],
            ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceType::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            ResourceType::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceType::DelegationToken => &[Describe],
            ResourceType::User => &[CreateTokens, DescribeTokens],
        }
    }
}

impl From<&str> for Host {
    fn from(text: &str) -> Host {
        match text.parse::<IpAddr>() {
            Ok(address) => Host::Address(address.to_canonical()),
            Err(_) if text == WILDCARD => Host::Any,
            Err(_) => Host::Name(text.into()),
        }
    }
}

/// A host is stored as text, so that decoding gives every address its canonical form.
impl Serialize for Host {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_string().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Host {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Host, D::Error> {
        let text = String::deserialize(deserializer)?;
        Ok(Host::from(text.as_str()))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Any => f.pad(WILDCARD),
            Host::Address(address) => address.fmt(f),
            Host::Name(name) => f.pad(name),
        }
    }
}

impl Acl {
    /// Validates the fields of a creation in a CreateAcls request, in their order there.
    pub fn from_wire(
        resource_type: i8,
        name: &str,
        pattern_type: i8,
        principal: &str,
        host: &str,
        operation: i8,
        permission: i8,
    ) -> Result<Acl, SecurityError> {
        let acl = Acl {
            principal: principal.parse()?,
            host: host.into(),
            resource_type: ResourceType::from_code(resource_type)?,
            pattern_type: PatternType::from_code(pattern_type)?,
            name: name.into(),
            operation: Operation::from_code(operation)?,
            permission: Permission::from_code(permission)?,
        };
        acl.validate_new()?;
        Ok(acl)
    }

    /// Validates an ACL that a client wants to create. Unlike [`Self::validate`], this is not applied to the metadata
    /// log, which may hold ACLs that an earlier version has accepted.
    pub fn validate_new(&self) -> Result<(), SecurityError> {
        // Kafka stores such a denial, and it denies nothing. Its author would believe that the resource is protected.
        if self.permission == Permission::Deny && !self.principal.can_match_client() {
            return Err(SecurityError::invalid(
                "this denial would match no client; name User:NAME or Group:NAME, or User:* for all clients",
            ));
        }
        self.validate()
    }

    pub fn validate(&self) -> Result<(), SecurityError> {
        check_name("a principal", self.principal.as_str())?;
        check_name("a resource name", &self.name)?;
        if self.resource_type == ResourceType::Cluster && &*self.name != CLUSTER_NAME {
            let message = format!("the name of the cluster resource must be {CLUSTER_NAME}");
            return Err(SecurityError::Invalid(message));
        }

        match &self.host {
            // A denial of an address range would silently deny nothing.
            Host::Name(name) if name.contains('/') => Err(SecurityError::invalid(
                "address ranges are not supported; the host must be one IP address, or *",
            )),
            Host::Name(name) => check_name("a host", name),
            Host::Any | Host::Address(_) => Ok(()),
        }
    }

    pub(super) fn is_wildcard(&self) -> bool {
        self.pattern_type == PatternType::Literal && &*self.name == WILDCARD
    }

    pub(super) fn covers_name(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => &*self.name == name || self.is_wildcard(),
            PatternType::Prefixed => name.starts_with(&*self.name),
        }
    }

    /// Allowing some operations implies describing; denying implies nothing.
    pub(super) fn covers_operation(&self, operation: Operation) -> bool {
        use Operation::*;
        let is_implied = matches!(
            (self.operation, operation),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        self.operation == operation
            || self.operation == All
            || (is_implied && self.permission == Permission::Allow)
    }
}

/// Reads "allow User:alice from * to read on prefixed topic orders-".
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} from {} to {} on {} {} {}",
            self.permission,
            self.principal,
            self.host,
            self.operation,
            self.pattern_type,
            self.resource_type,
            self.name
        )
    }
}

impl AclFilter {
    /// Validates the fields of a filter in a DescribeAcls or DeleteAcls request, in their order there.
    pub fn from_wire(
        resource_type: i8,
        name: Option<&str>,
        pattern_type: i8,
        principal: Option<&str>,
        host: Option<&str>,
        operation: i8,
        permission: i8,
    ) -> Result<AclFilter, SecurityError> {
        let specific = |code: i8| if code == ANY { None } else { Some(code) };
        Ok(AclFilter {
            principal: principal.map(str::to_owned),
            host: host.map(Host::from),
            resource_type: specific(resource_type)
                .map(ResourceType::from_code)
                .transpose()?,
            pattern_type: PatternFilter::from_code(pattern_type)?,
            name: name.map(str::to_owned),
            operation: specific(operation).map(Operation::from_code).transpose()?,
            permission: specific(permission)
                .map(Permission::from_code)
                .transpose()?,
        })
    }

    pub fn matches(&self, acl: &Acl) -> bool {
        let has_pattern_type = match self.pattern_type {
            PatternFilter::Any | PatternFilter::Match => true,
            PatternFilter::Literal => acl.pattern_type == PatternType::Literal,
            PatternFilter::Prefixed => acl.pattern_type == PatternType::Prefixed,
        };
        has_pattern_type
            && self
                .resource_type
                .is_none_or(|wanted| wanted == acl.resource_type)
            && self.operation.is_none_or(|wanted| wanted == acl.operation)
            && self
                .permission
                .is_none_or(|wanted| wanted == acl.permission)
            && self
                .name
                .as_deref()
                .is_none_or(|name| match self.pattern_type {
                    PatternFilter::Match => acl.covers_name(name),
                    _ => name == &*acl.name,
                })
            && self
                .principal
                .as_deref()
                .is_none_or(|wanted| wanted == acl.principal.as_str())
            && self.host.as_ref().is_none_or(|wanted| *wanted == acl.host)
    }

    /// The name that every matching ACL has, if there is one.
    pub(super) fn exact_name(&self) -> Option<&str> {
        if self.pattern_type == PatternFilter::Match {
            None
        } else {
            self.name.as_deref()
        }
    }
}

//! The flags that the `acl` commands share, and the ACLs or filters that they stand for.

use std::net::IpAddr;

use chronik_admin::v1::{Acl, AclFilter};
use clap::ValueEnum;

use crate::commands::security::{acl_principal, name_of};
use crate::exit::Failure;

/// The aliases are the spellings of kafka-acls.sh and rpk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Operation {
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    #[value(aliases = ["describeconfigs", "describe_configs"])]
    DescribeConfigs,
    #[value(aliases = ["alterconfigs", "alter_configs"])]
    AlterConfigs,
    #[value(aliases = ["idempotentwrite", "idempotent_write"])]
    IdempotentWrite,
    #[value(aliases = ["clusteraction", "cluster_action"])]
    ClusterAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResourceType {
    Topic,
    Group,
    TransactionalId,
    Cluster,
}

/// Principals, hosts, resources and operations.
#[derive(Debug, clap::Args)]
pub(super) struct Selection {
    /// A user or Group:NAME that is allowed, or * for all; User: is optional; may be repeated
    #[arg(long, alias = "allow-principal", value_name = "NAME", value_parser = acl_principal)]
    allow: Vec<String>,
    /// A principal that is denied, whatever other ACLs allow; may be repeated
    #[arg(long, alias = "deny-principal", value_name = "NAME", value_parser = acl_principal)]
    deny: Vec<String>,
    /// The clients' IP addresses; a new ACL is for all hosts by default
    #[arg(long = "host", value_name = "IP,..", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Topics, or * for all
    #[arg(long = "topic", value_name = "TOPIC,..", value_delimiter = ',')]
    topics: Vec<String>,
    /// A consumer group, or * for all; may be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// A transactional id, or * for all; may be repeated
    #[arg(long = "transactional-id", value_name = "ID")]
    transactional_ids: Vec<String>,
    /// The cluster itself
    #[arg(long)]
    cluster: bool,
    /// The resource names are prefixes
    #[arg(long)]
    prefixed: bool,
    /// The operations
    #[arg(
        long = "operation",
        value_name = "NAME,..",
        value_delimiter = ',',
        ignore_case = true
    )]
    operations: Vec<Operation>,
    /// Write, describe and create on the topics; write and describe on the transactional ids
    #[arg(long, requires = "topics")]
    producer: bool,
    /// Read and describe on the topics; read on the groups
    #[arg(long, requires_all = ["topics", "groups"])]
    consumer: bool,
}

/// The flags of `list` and `delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Filter {
    /// A principal, whether allowed or denied; may be repeated
    #[arg(long = "principal", alias = "user", value_name = "NAME", value_parser = acl_principal)]
    principals: Vec<String>,
    #[command(flatten)]
    selection: Selection,
    /// All ACLs that apply to the named resources: literal, wildcard and prefixed ones
    #[arg(long = "match", conflicts_with = "prefixed")]
    matching: bool,
}

impl ResourceType {
    /// Whether any request needs this operation on such a resource.
    pub(crate) fn has(self, operation: Operation) -> bool {
        use Operation::*;
        match self {
            _ if matches!(operation, All | Describe) => true,
            Self::Topic => !matches!(operation, IdempotentWrite | ClusterAction),
            Self::Group => matches!(operation, Read | Delete | DescribeConfigs | AlterConfigs),
            Self::TransactionalId => operation == Write,
            Self::Cluster => !matches!(operation, Read | Write | Delete),
        }
    }

    pub(crate) fn explain_operations(self) -> Failure {
        let all = Operation::value_variants().iter().copied();
        let names: Vec<String> = all
            .filter(|operation| self.has(*operation))
            .map(name_of)
            .collect();
        Failure::usage(format!(
            "a {} needs one of these operations: {}",
            name_of(self),
            names.join(", ")
        ))
    }
}

impl Selection {
    /// Returns the ACLs to create. An operation goes to those of the resources that have it.
    pub(super) fn acls(&self) -> Result<Vec<Acl>, Failure> {
        let subjects = self.subjects();
        let resources = self.resources();
        let usage =
            |message: &str| Err(Failure::usage(message).hint("chronikctl acl create --help"));
        if subjects.is_empty() {
            return usage("an ACL needs a principal: add --allow NAME or --deny NAME");
        } else if resources.is_empty() {
            return usage(
                "an ACL needs a resource: add --topic, --group, --transactional-id or --cluster",
            );
        } else if self.operations.is_empty() && !self.producer && !self.consumer {
            return usage("an ACL needs an operation: add --operation, --producer or --consumer");
        } else if let Some(unused) = self
            .operations
            .iter()
            .find(|operation| !resources.iter().any(|(kind, _)| kind.has(**operation)))
        {
            return usage(&format!(
                "none of these resources has the operation {}",
                name_of(*unused)
            ));
        }

        // The cluster would store the next two, and a denial would silently deny nothing.
        if let Some(host) = self
            .hosts
            .iter()
            .find(|host| *host != "*" && host.parse::<IpAddr>().is_err())
        {
            return usage(&format!(
                "{host:?} is not an IP address; host names and ranges match no client"
            ));
        }

        let is_pattern = |name: &str| name.ends_with('*') && (self.prefixed || name != "*");
        if let Some((_, name)) = resources.iter().find(|(_, name)| is_pattern(name)) {
            return usage(&format!(
                "{name:?} would match no other name: use a prefix with --prefixed, or * alone without it"
            ));
        }

        let mut acls = Vec::new();
        for (kind, name) in resources {
            let mut operations = self.operations_on(kind);
            operations.retain(|operation| kind.has(*operation));
            if operations.is_empty() {
                return Err(kind.explain_operations());
            }

            let filters = self.combine(
                &subjects,
                Some((kind, name)),
                &operations,
                self.pattern(kind),
            );

            acls.extend(filters.into_iter().map(|filter| Acl {
                principal: filter.principal.unwrap_or_default(),
                host: filter.host.unwrap_or_else(|| "*".to_owned()),
                resource_type: filter.resource_type.unwrap_or_default(),
                pattern_type: filter.pattern_type.unwrap_or_default(),
                resource_name: filter.resource_name.unwrap_or_default(),
                operation: filter.operation.unwrap_or_default(),
                permission: filter.permission.unwrap_or_default(),
            }));
        }

        Ok(acls)
    }

    /// Returns principals with their permission.
    fn subjects(&self) -> Vec<(&str, Option<&str>)> {
        let allowed = self.allow.iter().map(|name| (name.as_str(), Some("allow")));
        allowed
            .chain(self.deny.iter().map(|name| (name.as_str(), Some("deny"))))
            .collect()
    }

    fn resources(&self) -> Vec<(ResourceType, &str)> {
        let named = [
            (ResourceType::Topic, &self.topics),
            (ResourceType::Group, &self.groups),
            (ResourceType::TransactionalId, &self.transactional_ids),
        ];
        let named = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.as_str())));

        let mut resources: Vec<_> = named.collect();
        if self.cluster {
            resources.push((ResourceType::Cluster, "kafka-cluster"));
        }
        resources
    }

    /// The shortcuts stand for what they do in kafka-acls.sh.
    fn operations_on(&self, kind: ResourceType) -> Vec<Operation> {
        use Operation::*;

        let (producer, consumer): (&[Operation], &[Operation]) = match kind {
            ResourceType::Topic => (&[Write, Describe, Create], &[Read, Describe]),
            ResourceType::Group => (&[], &[Read]),
            ResourceType::TransactionalId => (&[Write, Describe], &[]),
            ResourceType::Cluster => (&[], &[]),
        };

        let is_wanted = |operation: &Operation| {
            self.operations.contains(operation)
                || (self.producer && producer.contains(operation))
                || (self.consumer && consumer.contains(operation))
        };

        Operation::value_variants()
            .iter()
            .copied()
            .filter(is_wanted)
            .collect()
    }

    fn pattern(&self, kind: ResourceType) -> Option<&'static str> {
        Some(if self.prefixed && kind != ResourceType::Cluster {
            "prefixed"
        } else {
            "literal"
        })
    }

    /// Returns a filter for each combination. An empty list matches any value.
    fn combine(
        &self,
        subjects: &[(&str, Option<&str>)],
        resource: Option<(ResourceType, &str)>,
        operations: &[Operation],
        pattern: Option<&str>,
    ) -> Vec<AclFilter> {
        let mut filters = Vec::new();
        for subject in each_or_any(subjects) {
            for host in each_or_any(&self.hosts) {
                filters.extend(each_or_any(operations).map(|operation| AclFilter {
                    principal: subject.map(|(name, _)| (*name).to_owned()),
                    host: host.cloned(),
                    resource_type: resource.map(|(kind, _)| name_of(kind)),
                    pattern_type: pattern.map(str::to_owned),
                    resource_name: resource.map(|(_, name)| name.to_owned()),
                    operation: operation.copied().map(name_of),
                    permission: subject.and_then(|(_, permission)| permission.map(str::to_owned)),
                }));
            }
        }

        filters
    }
}

impl Filter {
    /// Returns at least one filter. The flags of a creation match the ACLs that it made.
    pub(super) fn expand(&self) -> Result<Vec<AclFilter>, Failure> {
        let all = &self.selection;
        let mut subjects = all.subjects();
        let resources = all.resources();
        subjects.extend(self.principals.iter().map(|name| (name.as_str(), None)));

        if resources.is_empty() {
            let pattern_type = if all.prefixed { Some("prefixed") } else { None };
            return Ok(all.combine(&subjects, None, &all.operations, pattern_type));
        }

        let mut filters = Vec::new();
        for (kind, name) in resources {
            let operations = all.operations_on(kind);
            // No operation would match every one, which is more than the shortcut stands for.
            if operations.is_empty() && (all.producer || all.consumer) {
                return Err(kind.explain_operations());
            }
            let pattern = if self.matching {
                Some("match")
            } else {
                all.pattern(kind)
            };
            filters.extend(all.combine(&subjects, Some((kind, name)), &operations, pattern));
        }

        Ok(filters)
    }
}

fn each_or_any<T>(values: &[T]) -> impl Iterator<Item = Option<&T>> {
    let any = if values.is_empty() { Some(None) } else { None };
    values.iter().map(Some).chain(any)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        filter: Filter,
    }

    fn parse(flags: &str) -> Filter {
        Line::parse_from(["acl"].into_iter().chain(flags.split_whitespace())).filter
    }

    fn create(flags: &str) -> Result<String, String> {
        let acls = parse(flags)
            .selection
            .acls()
            .map_err(|failure| failure.error.message)?;
        let acls = acls
            .iter()
            .map(|acl| format!("{}:{}", acl.resource_name, acl.operation));
        Ok(acls.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn shortcuts_and_operations_go_to_the_resources_that_have_them() {
        for (flags, expected) in [
            (
                "--producer --transactional-id x",
                "t:write t:create t:describe x:write x:describe",
            ),
            ("--consumer --group g", "t:read t:describe g:read"),
            ("--operation Read,write --group g", "t:read t:write g:read"),
            (
                "--operation DescribeConfigs --cluster",
                "t:describe-configs kafka-cluster:describe-configs",
            ),
        ] {
            assert_eq!(
                create(&format!("--allow a --topic t {flags}")).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn an_acl_that_is_incomplete_or_would_match_nothing_is_refused() {
        for (flags, expected) in [
            ("--topic t --producer", "needs a principal"),
            ("--deny a --operation read", "needs a resource"),
            ("--deny a --topic t", "needs an operation"),
            (
                "--deny a --group g --operation write",
                "none of these resources",
            ),
            ("--deny a --topic t --group g --producer", "a group needs"),
            (
                "--deny a --topic t --producer --host example.com",
                "not an IP address",
            ),
            ("--deny a --topic t* --producer", "--prefixed"),
            ("--deny a --topic * --producer --prefixed", "--prefixed"),
        ] {
            assert!(create(flags).unwrap_err().contains(expected), "{flags}");
        }
    }

    #[test]
    fn a_filter_matches_no_more_than_its_flags_say() {
        let expand = |flags: &str| parse(flags).expand();
        assert_eq!(expand("").unwrap(), [AclFilter::default()]);
        assert_eq!(expand("--match").unwrap(), [AclFilter::default()]);
        for (flags, pattern) in [
            ("", "literal"),
            ("--prefixed", "prefixed"),
            ("--match", "match"),
        ] {
            let filters = expand(&format!("--principal a --deny b --topic t {flags}")).unwrap();
            let found = filters.iter().map(|filter| {
                (
                    filter.principal(),
                    filter.permission(),
                    filter.pattern_type(),
                )
            });
            assert_eq!(
                Vec::from_iter(found),
                [("User:b", "deny", pattern), ("User:a", "", pattern)]
            );
        }

        assert!(expand("--producer --topic t --cluster").is_err());
    }
}

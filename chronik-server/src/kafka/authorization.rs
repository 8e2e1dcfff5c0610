//! Applies the rule in an API's row of `versions` to a request, with the results of Kafka's StandardAuthorizer.

use std::sync::Arc;

use chronik_core::catalog::Topic;
use chronik_core::security::{Operation, Resource, ResourceType};
use kafka_protocol::messages::ApiKey;

use super::error_code::{ErrorCode, Rejection};
use super::request_context::RequestContext;
use super::versions::{self, Rule};
use crate::metadata::View;

/// The `authorized_operations` of a client that did not ask for them.
const OPERATIONS_OMITTED: i32 = i32::MIN;

/// The client's rights under one rule, as of one view. Check a resource before validating, looking up or waiting for it.
#[must_use = "check each resource of the request"]
pub(super) struct Access<'a> {
    context: &'a RequestContext,
    view: Arc<View>,
    rule: &'static Rule,
    /// Whether the client has the right on the cluster that replaces those on the resources.
    covers_all: bool,
}

/// The client lacks a right on a resource of this type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Denied(pub(super) ResourceType);

pub(super) fn topic(name: &str) -> Resource<'_> {
    Resource::new(ResourceType::Topic, name)
}

pub(super) fn group(id: &str) -> Resource<'_> {
    Resource::new(ResourceType::Group, id)
}

pub(super) fn transactional_id(id: &str) -> Resource<'_> {
    Resource::new(ResourceType::TransactionalId, id)
}

/// Enforces a rule that only concerns the cluster. Dispatch calls this before any handler.
pub(super) fn check_cluster_rule(context: &RequestContext) -> Result<(), Denied> {
    match rule_of(context.api()).required_on_cluster() {
        Some(operation) => Access::of(context).check_operation(operation, Resource::CLUSTER),
        None => Ok(()),
    }
}

/// Whether the handler of a rule about resources has finished without an [`Access`].
pub(super) fn was_skipped(context: &RequestContext) -> bool {
    !rule_of(context.api()).resources.is_empty() && !context.has_consulted_authorizer()
}

fn rule_of(api: ApiKey) -> &'static Rule {
    let row = versions::find(api as i16).expect("a decoded request has a row");
    &row.rule
}

impl<'a> Access<'a> {
    /// Under the rule of the request's own API.
    pub(super) fn of(context: &'a RequestContext) -> Self {
        Access::as_for(context, context.api())
    }

    /// Under the rule of another API, whose work the request does as well.
    pub(super) fn as_for(context: &'a RequestContext, api: ApiKey) -> Self {
        context.mark_authorizer_consulted();
        let mut access = Access {
            context,
            view: context.broker().view(),
            rule: rule_of(api),
            covers_all: false,
        };
        let alternative = access.rule.alternative_on_cluster();
        access.covers_all = alternative.is_some_and(|operation| access.has_on_cluster(operation));
        access
    }

    pub(super) fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Checks the operation that the rule has for this type of resource, and audits a denial.
    pub(super) fn check(&self, resource: Resource<'_>) -> Result<(), Denied> {
        self.check_operation(self.operation_on(resource.resource_type)?, resource)
    }

    /// Checks a topic, and only then looks it up.
    pub(super) fn find_topic(&self, name: &str) -> Result<&Topic, ErrorCode> {
        self.check(topic(name))?;
        let found = self.view.catalog.topic(name).map(|topic| &**topic);
        found.ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    /// Like [`Self::check`] for a further operation, which the rule's note must mention.
    pub(super) fn check_operation(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), Denied> {
        let auth = self.context.kafka().auth();
        let identity = self.context.identity();
        let is_allowed =
            self.covers_all || auth.authorize(&self.view, identity, operation, resource);
        if is_allowed {
            Ok(())
        } else {
            Err(Denied(resource.resource_type))
        }
    }

    /// Checks for the rule's operation on the cluster, or else for the one on at least one resource of a type.
    pub(super) fn check_cluster_or_any(&self, resource_type: ResourceType) -> Result<(), Denied> {
        let auth = self.context.kafka().auth();
        let identity = self.context.identity();
        let on_any = self.operation_on(resource_type)?;
        let is_allowed = self.has_on_cluster(self.operation_on(ResourceType::Cluster)?)
            || auth.authorize_any(&self.view, identity, on_any, resource_type);
        if is_allowed {
            Ok(())
        } else {
            Err(Denied(ResourceType::Cluster))
        }
    }

    /// Like [`Self::check`] without auditing: to leave out of a listing what the client did not ask for by name.
    pub(super) fn allows(&self, resource: Resource<'_>) -> bool {
        let auth = self.context.kafka().auth();
        let identity = self.context.identity();
        self.covers_all
            || self
                .operation_on(resource.resource_type)
                .is_ok_and(|operation| auth.is_allowed(&self.view, identity, operation, resource))
    }

    /// Kafka's `authorized_operations`. Those on the cluster are hidden from a client that may not describe it.
    pub(super) fn operations_if(&self, is_requested: bool, resource: Resource<'_>) -> i32 {
        if !is_requested {
            return OPERATIONS_OMITTED;
        }

        let auth = self.context.kafka().auth();
        let identity = self.context.identity();
        let operations = auth.authorized_operations(&self.view, identity, resource);
        let may_describe = operations & (1 << Operation::Describe.code()) != 0;
        if resource.resource_type == ResourceType::Cluster && !may_describe {
            0
        } else {
            operations
        }
    }

    /// A type of resource that the rule does not list is denied to every client.
    fn operation_on(&self, resource_type: ResourceType) -> Result<Operation, Denied> {
        let mut rights = self.rule.resources.iter();
        let right = rights.find(|(_, listed)| *listed == resource_type);
        right
            .map(|(operation, _)| *operation)
            .ok_or(Denied(resource_type))
    }

    /// The first of two rights that would each do. It ignores the mode, so that the second is audited in the mode `audit`.
    fn has_on_cluster(&self, operation: Operation) -> bool {
        let acls = self.view.catalog.security.acls();
        let requester = self.context.identity().requester();
        acls.authorize(requester, operation, Resource::CLUSTER)
            .is_allowed()
    }
}

impl From<Denied> for ErrorCode {
    fn from(Denied(resource_type): Denied) -> Self {
        match resource_type {
            ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
            ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
            ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => {
                ErrorCode::ClusterAuthorizationFailed
            }
        }
    }
}

/// The message names no operation, because which one was checked can depend on whether the resource exists.
impl From<Denied> for Rejection {
    fn from(denied: Denied) -> Self {
        let message = "the ACLs do not allow this request; see `chronikctl can-i --help`";
        (denied.into(), message.to_owned())
    }
}

//! DescribeAcls, CreateAcls and DeleteAcls. They work in every authorization mode, so that ACLs can precede enforcement.

use std::collections::BTreeMap;
use std::fmt::Display;

use chronik_core::security::{Acl, AclFilter, SecurityError};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};

use super::convert::{code_and_message, error_text, text};
use super::{changes, security};
use crate::audit::Event;
use crate::kafka::error_code::{Rejection, rejection};
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn describe(
    context: &RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    match matching_resources(context, &request) {
        Ok(resources) => DescribeAclsResponse::default()
            .with_error_message(None)
            .with_resources(resources),
        Err(rejection) => refuse_describe(rejection),
    }
}

pub(in crate::kafka) fn refuse_describe((error, message): Rejection) -> DescribeAclsResponse {
    DescribeAclsResponse::default()
        .with_error_code(error.number())
        .with_error_message(Some(error_text(&message)))
}

fn matching_resources(
    context: &RequestContext,
    request: &DescribeAclsRequest,
) -> Result<Vec<DescribeAclsResource>, Rejection> {
    let state = security::current_state(context);
    let filter = AclFilter::from_wire(
        request.resource_type_filter,
        request.resource_name_filter.as_deref(),
        request.pattern_type_filter,
        request.principal_filter.as_deref(),
        request.host_filter.as_deref(),
        request.operation,
        request.permission_type,
    );
    let filter = filter.map_err(rejection)?;
    let mut by_resource = BTreeMap::<_, Vec<AclDescription>>::new();

    for acl in state.acls().matching(&filter) {
        let description = AclDescription::default()
            .with_principal(text(acl.principal.as_str()))
            .with_host(text(&acl.host.to_string()))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code());
        let resource = (acl.resource_type, &acl.name, acl.pattern_type);
        by_resource.entry(resource).or_default().push(description);
    }

    let resources = by_resource.into_iter();
    let resources = resources.map(|((resource_type, name, pattern_type), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource_type.code())
            .with_resource_name(text(name))
            .with_pattern_type(pattern_type.code())
            .with_acls(acls)
    });
    Ok(resources.collect())
}

pub(in crate::kafka) async fn create(
    context: &RequestContext,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let acls: Vec<_> = request.creations.iter().map(parse_creation).collect();
    let events = acls.iter().flatten().map(|acl| acl_event(context, acl));
    let change = match changes::begin(context, events.collect()).await {
        Ok(change) => change,
        Err(rejection) => return refuse_create(&request, rejection),
    };
    let is_valid: Vec<bool> = acls.iter().map(Result::is_ok).collect();
    let created = security::changes(context).create_acls(acls).await;
    let results = security::item_results(created, is_valid.len());
    security::finish(change, &results, &is_valid);
    CreateAclsResponse::default().with_results(results.into_iter().map(creation_result).collect())
}

pub(in crate::kafka) fn refuse_create(
    request: &CreateAclsRequest,
    rejection: Rejection,
) -> CreateAclsResponse {
    let result = creation_result(Err(rejection));
    CreateAclsResponse::default().with_results(vec![result; request.creations.len()])
}

fn parse_creation(creation: &AclCreation) -> Result<Acl, SecurityError> {
    Acl::from_wire(
        creation.resource_type,
        &creation.resource_name,
        creation.resource_pattern_type,
        &creation.principal,
        &creation.host,
        creation.operation,
        creation.permission_type,
    )
}

fn creation_result(result: Result<(), Rejection>) -> AclCreationResult {
    let (error, message) = code_and_message(&result);
    AclCreationResult::default()
        .with_error_code(error)
        .with_error_message(message)
}

pub(in crate::kafka) async fn delete(
    context: &RequestContext,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let filters: Vec<_> = request.filters.iter().map(parse_filter).collect();
    let events = filters.iter().flatten();
    let events = events.map(|filter| filter_event(context, filter));
    let mut change = match changes::begin(context, events.collect()).await {
        Ok(change) => change,
        Err(rejection) => return refuse_delete(&request, rejection),
    };
    let is_valid: Vec<bool> = filters.iter().map(Result::is_ok).collect();
    let deleted = security::changes(context).delete_acls(filters).await;
    let results = security::item_results(deleted, is_valid.len());
    for acl in results.iter().flatten().flatten() {
        change.add_succeeded(acl_event(context, acl));
    }

    security::finish(change, &results, &is_valid);
    DeleteAclsResponse::default()
        .with_filter_results(results.into_iter().map(filter_result).collect())
}

pub(in crate::kafka) fn refuse_delete(
    request: &DeleteAclsRequest,
    rejection: Rejection,
) -> DeleteAclsResponse {
    let result = filter_result(Err(rejection));
    DeleteAclsResponse::default().with_filter_results(vec![result; request.filters.len()])
}

fn parse_filter(filter: &DeleteAclsFilter) -> Result<AclFilter, SecurityError> {
    AclFilter::from_wire(
        filter.resource_type_filter,
        filter.resource_name_filter.as_deref(),
        filter.pattern_type_filter,
        filter.principal_filter.as_deref(),
        filter.host_filter.as_deref(),
        filter.operation,
        filter.permission_type,
    )
}

fn filter_result(result: Result<Vec<Acl>, Rejection>) -> DeleteAclsFilterResult {
    let matching = |acl: &Acl| {
        DeleteAclsMatchingAcl::default()
            .with_error_message(None)
            .with_resource_type(acl.resource_type.code())
            .with_resource_name(text(&acl.name))
            .with_pattern_type(acl.pattern_type.code())
            .with_principal(text(acl.principal.as_str()))
            .with_host(text(&acl.host.to_string()))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    };

    let (error, message) = code_and_message(&result);
    DeleteAclsFilterResult::default()
        .with_error_code(error)
        .with_error_message(message)
        .with_matching_acls(result.iter().flatten().map(matching).collect())
}

fn acl_event(context: &RequestContext, acl: &Acl) -> Event {
    changes::event(context, format_args!("{}:{}", acl.resource_type, acl.name)).detail(acl)
}

/// If the outcome stays unknown, the filter is all that the audit log has of a deletion.
fn filter_event(context: &RequestContext, filter: &AclFilter) -> Event {
    fn or_any(value: Option<impl Display>) -> String {
        value.map_or_else(|| "(any)".to_owned(), |value| value.to_string())
    }

    let resource_type = or_any(filter.resource_type);
    let name = or_any(filter.name.as_ref());
    changes::event(context, format_args!("{resource_type}:{name}")).detail(format_args!(
        "filter: {} {} from {} to {}, pattern type {}",
        or_any(filter.permission),
        or_any(filter.principal.as_ref()),
        or_any(filter.host.as_ref()),
        or_any(filter.operation),
        filter.pattern_type
    ))
}

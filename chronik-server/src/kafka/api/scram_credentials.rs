//! DescribeUserScramCredentials and AlterUserScramCredentials. A client sends a salted password, which is not stored.

use std::collections::BTreeMap;

use chronik_core::security::{ScramCredential, ScramMechanism, SecurityError, UserChange};
use chronik_security::scram::Record;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::convert::{code_and_message, deduplicate, repeated, text};
use super::{changes, security};
use crate::audit::Event;
use crate::auth::{to_credential, to_hash};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn describe(
    context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let state = security::current_state(context);
    let requested = request.users.into_iter().flatten();
    let mut names: Vec<StrBytes> = requested.map(|user| user.name).collect();
    if names.is_empty() {
        names.extend(state.users().map(|(name, _)| text(name)));
    }

    let duplicates = repeated(names.iter().cloned());
    let results = deduplicate(names, Clone::clone).into_iter().map(|name| {
        let found = match state.credentials(&name) {
            _ if duplicates.binary_search(&name).is_ok() => Err((
                ErrorCode::DuplicateResource,
                "the request names this user more than once".to_owned(),
            )),
            [] => Err((
                ErrorCode::ResourceNotFound,
                "there is no such user".to_owned(),
            )),
            credentials => Ok(credentials),
        };
        description(name, &found)
    });
    DescribeUserScramCredentialsResponse::default()
        .with_error_message(None)
        .with_results(results.collect())
}

pub(in crate::kafka) fn refuse_describe(
    request: &DescribeUserScramCredentialsRequest,
    rejection: Rejection,
) -> DescribeUserScramCredentialsResponse {
    let refused = Err(rejection);
    let users = request.users.iter().flatten();
    let results = users.map(|user| description(user.name.clone(), &refused));
    let (error, message) = code_and_message(&refused);
    DescribeUserScramCredentialsResponse::default()
        .with_error_code(error)
        .with_error_message(message)
        .with_results(results.collect())
}

fn description(
    user: StrBytes,
    found: &Result<&[ScramCredential], Rejection>,
) -> DescribeUserScramCredentialsResult {
    let info = |credential: &ScramCredential| {
        CredentialInfo::default()
            .with_mechanism(credential.mechanism.code())
            .with_iterations(credential.iterations.cast_signed())
    };
    let (error, message) = code_and_message(found);

    DescribeUserScramCredentialsResult::default()
        .with_user(user)
        .with_error_code(error)
        .with_error_message(message)
        .with_credential_infos(found.iter().copied().flatten().map(info).collect())
}

pub(in crate::kafka) async fn alter(
    context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let (names, users): (Vec<_>, Vec<_>) = parse_changes(&request).into_iter().unzip();
    let events = users.iter().flatten().map(|user| event(context, user));
    let change = match changes::begin(context, events.collect()).await {
        Ok(change) => change,
        Err(rejection) => return refuse_alter(&request, rejection),
    };
    let is_valid: Vec<bool> = users.iter().map(Result::is_ok).collect();
    let altered = security::changes(context).alter_users(users).await;
    let results = security::item_results(altered, is_valid.len());
    security::finish(change, &results, &is_valid);
    let results = names.into_iter().zip(&results).map(alteration_result);
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

pub(in crate::kafka) fn refuse_alter(
    request: &AlterUserScramCredentialsRequest,
    rejection: Rejection,
) -> AlterUserScramCredentialsResponse {
    let deleted = request
        .deletions
        .iter()
        .map(|deletion| deletion.name.clone());
    let names = deleted.chain(
        request
            .upsertions
            .iter()
            .map(|upsertion| upsertion.name.clone()),
    );
    let refused = Err(rejection);
    let names = deduplicate(names.collect(), StrBytes::clone).into_iter();
    let results = names.map(|name| alteration_result((name, &refused)));
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

/// The response has one result per user, so as in Kafka a request may change each user only once.
fn parse_changes(
    request: &AlterUserScramCredentialsRequest,
) -> BTreeMap<StrBytes, Result<UserChange, SecurityError>> {
    let deletions = request.deletions.iter();
    let deletions = deletions.map(|deletion| (&deletion.name, parse_deletion(deletion)));
    let upsertions = request.upsertions.iter();
    let upsertions = upsertions.map(|upsertion| (&upsertion.name, parse_upsertion(upsertion)));
    let mut by_user = BTreeMap::new();
    for (name, change) in deletions.chain(upsertions) {
        by_user
            .entry(name.clone())
            .and_modify(|earlier| *earlier = Err(SecurityError::DuplicateUser))
            .or_insert(change);
    }

    by_user
}

fn parse_deletion(deletion: &ScramCredentialDeletion) -> Result<UserChange, SecurityError> {
    Ok(UserChange {
        name: deletion.name.to_string(),
        set: Vec::new(),
        delete: vec![parse_mechanism(deletion.mechanism)?],
    })
}

fn parse_upsertion(upsertion: &ScramCredentialUpsertion) -> Result<UserChange, SecurityError> {
    let record = Record::from_salted_password(
        to_hash(parse_mechanism(upsertion.mechanism)?),
        &upsertion.salted_password,
        &upsertion.salt,
        upsertion.iterations.max(0).cast_unsigned(),
    );
    let record =
        record.map_err(|error| SecurityError::UnacceptableCredential(error.to_string()))?;

    Ok(UserChange {
        name: upsertion.name.to_string(),
        set: vec![to_credential(&record)],
        delete: Vec::new(),
    })
}

fn parse_mechanism(code: i8) -> Result<ScramMechanism, SecurityError> {
    ScramMechanism::from_code(code).map_err(|_| SecurityError::UnknownMechanism)
}

fn event(context: &RequestContext, user: &UserChange) -> Event {
    let set = user
        .set
        .iter()
        .map(|credential| format!("set {}", credential.mechanism));
    let deleted = user
        .delete
        .iter()
        .map(|mechanism| format!("delete {mechanism}"));
    let detail: Vec<String> = set.chain(deleted).collect();
    changes::event(context, format_args!("user:{}", user.name)).detail(detail.join(", "))
}

fn alteration_result(
    (user, result): (StrBytes, &Result<(), Rejection>),
) -> AlterUserScramCredentialsResult {
    let (error, message) = code_and_message(result);
    AlterUserScramCredentialsResult::default()
        .with_user(user)
        .with_error_code(error)
        .with_error_message(message)
}

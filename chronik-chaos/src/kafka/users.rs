//! Creates and deletes SCRAM users with their ACLs, through the requests that Apache Kafka has too.

use bytes::Bytes;
use chronik_client::{Call, ClientError, first_entry, text};
use chronik_local::wait;
use chronik_security::credentials::Sasl;
use chronik_security::scram::{DEFAULT_ITERATIONS, Hash, SaltedPassword};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, CreateAclsRequest};

use super::{CALL_TIMEOUT, Connection, Endpoint, RETRY_TIMEOUT, User, call_any, error_code};

// Kafka's numbers for the parts of an ACL, and for the mechanism.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const TRANSACTIONAL_ID: i8 = 5;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const READ: i8 = 3;
const WRITE: i8 = 4;
const ALLOW: i8 = 3;
const SCRAM_SHA_256: i8 = 1;

/// What a user may use.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Grant<'a> {
    Topic(&'a str),
    TopicPrefix(&'a str),
    Group(&'a str),
    GroupPrefix(&'a str),
    TransactionalIdPrefix(&'a str),
}

/// Creates a user that has a password, and waits until all these nodes know it.
pub(crate) fn create_user(nodes: &[Endpoint], user: &User, grants: &[Grant]) -> Result<(), String> {
    let Some(Sasl::Password {
        user: name,
        password,
        ..
    }) = &user.credentials().sasl
    else {
        return Err("the user has no password".into());
    };

    // The ACLs come first, so that a node that accepts the login has them too.
    let acls = grants.iter().flat_map(|grant| acls_for(name, *grant));
    let request = CreateAclsRequest::default().with_creations(acls.collect());
    call_any(nodes, error_code::NONE, |connection| {
        let results = connection.call(1, &request, CALL_TIMEOUT)?.results;
        let mut codes = results.iter().map(|result| result.error_code);
        let failed = codes.find(|code| *code != error_code::NONE);
        Ok(connection.observe(failed.unwrap_or(error_code::NONE)))
    })?;

    let salted = SaltedPassword::new(Hash::Sha256, password, DEFAULT_ITERATIONS)
        .map_err(|error| error.to_string())?;
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(text(name))
        .with_mechanism(SCRAM_SHA_256)
        .with_iterations(DEFAULT_ITERATIONS.cast_signed())
        .with_salt(salted.salt.into())
        .with_salted_password(Bytes::copy_from_slice(&salted.bytes));
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    call_any(nodes, error_code::NONE, |connection| {
        alter_user(connection, &request)
    })?;

    nodes.iter().try_for_each(|node| {
        let node = user.expecting_refusals().at(&node.address);
        let log_in = || node.connect(CALL_TIMEOUT).ok().map(drop);
        wait::until("the new user's login", RETRY_TIMEOUT, log_in)
            .map_err(|late| format!("{late} at {}", node.address))
    })
}

/// Deletes a user through one of these nodes. Its ACLs stay.
pub(crate) fn delete_user(nodes: &[Endpoint], name: &str) -> Result<(), String> {
    let deletion = ScramCredentialDeletion::default()
        .with_name(text(name))
        .with_mechanism(SCRAM_SHA_256);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    call_any(nodes, error_code::RESOURCE_NOT_FOUND, |connection| {
        alter_user(connection, &request)
    })
}

fn alter_user(
    connection: &mut Connection,
    request: &AlterUserScramCredentialsRequest,
) -> Result<i16, ClientError> {
    let result = first_entry(connection.call(0, request, CALL_TIMEOUT)?.results)?;
    Ok(connection.observe(result.error_code))
}

fn acls_for(user: &str, grant: Grant) -> Vec<AclCreation> {
    let (resource_type, pattern_type, name, operations) = match grant {
        Grant::Topic(name) => (TOPIC, LITERAL, name, &[READ, WRITE][..]),
        Grant::TopicPrefix(prefix) => (TOPIC, PREFIXED, prefix, &[READ, WRITE][..]),
        Grant::Group(name) => (GROUP, LITERAL, name, &[READ][..]),
        Grant::GroupPrefix(prefix) => (GROUP, PREFIXED, prefix, &[READ][..]),
        Grant::TransactionalIdPrefix(prefix) => (TRANSACTIONAL_ID, PREFIXED, prefix, &[WRITE][..]),
    };

    let allow = |operation: &i8| {
        AclCreation::default()
            .with_resource_type(resource_type)
            .with_resource_pattern_type(pattern_type)
            .with_resource_name(text(name))
            .with_principal(text(&format!("User:{user}")))
            .with_host(text("*"))
            .with_operation(*operation)
            .with_permission_type(ALLOW)
    };
    operations.iter().map(allow).collect()
}

//! Changes ACLs, SCRAM users and quotas through the Kafka protocol. Only quotas have a dry run there, so each function
//! reads the present state and works out the answer that the admin API would give.

use chronik_admin::Code;
use chronik_admin::v1::{
    Acl, AclsChanged, AlterQuotaRequest, CreateAclsRequest, DeleteAclsRequest, DeleteUserRequest,
    QuotaChanged, SetUserRequest, User, UserChanged, UserCredential,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{self, AlterClientQuotasRequest, AlterUserScramCredentialsRequest};

use crate::cluster::access::kafka::{
    MECHANISMS, OPERATIONS, PATTERN_TYPES, PERMISSIONS, RESOURCE_TYPES, acls, all_acls, quotas,
    spell_host, users,
};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, rejection, text};

pub(super) async fn create_acls(
    kafka: &mut Kafka,
    request: &CreateAclsRequest,
    dry_run: bool,
) -> Result<AclsChanged, Failure> {
    let present = all_acls(kafka, None).await?;
    let mut new = Vec::new();
    for acl in &request.acls {
        let acl = Acl {
            host: spell_host(kafka, &acl.host),
            ..acl.clone()
        };
        if !present.contains(&acl) && !new.contains(&acl) {
            new.push(acl);
        }
    }

    if !dry_run && !new.is_empty() {
        let creations = new.iter().map(|acl| {
            AclCreation::default()
                .with_resource_type(RESOURCE_TYPES.code(&acl.resource_type))
                .with_resource_name(text(&acl.resource_name))
                .with_resource_pattern_type(PATTERN_TYPES.code(&acl.pattern_type))
                .with_principal(text(&acl.principal))
                .with_host(text(&acl.host))
                .with_operation(OPERATIONS.code(&acl.operation))
                .with_permission_type(PERMISSIONS.code(&acl.permission))
        });
        let request = messages::CreateAclsRequest::default().with_creations(creations.collect());
        let response = kafka.send_controller(&request).await?;
        let results = response.results.iter();
        require_all(results.map(|result| {
            check_alter(
                result.error_code,
                "creating ACLs",
                result.error_message.as_deref(),
            )
        }))?;
    }
    Ok(AclsChanged {
        acls: new,
        dry_run,
        ..AclsChanged::default()
    })
}

/// Names each matching ACL in the request, so that one that is created meanwhile stays.
pub(super) async fn delete_acls(
    kafka: &mut Kafka,
    request: &DeleteAclsRequest,
    dry_run: bool,
) -> Result<AclsChanged, Failure> {
    let matches = acls(kafka, None, &request.filters).await?;

    if !dry_run && !matches.is_empty() {
        let filters = matches.iter().map(|acl| {
            DeleteAclsFilter::default()
                .with_resource_type_filter(RESOURCE_TYPES.code(&acl.resource_type))
                .with_resource_name_filter(Some(text(&acl.resource_name)))
                .with_pattern_type_filter(PATTERN_TYPES.code(&acl.pattern_type))
                .with_principal_filter(Some(text(&acl.principal)))
                .with_host_filter(Some(text(&acl.host)))
                .with_operation(OPERATIONS.code(&acl.operation))
                .with_permission_type(PERMISSIONS.code(&acl.permission))
        });
        let request = messages::DeleteAclsRequest::default().with_filters(filters.collect());
        let response = kafka.send_controller(&request).await?;
        require_all(response.filter_results.iter().map(|result| {
            for acl in &result.matching_acls {
                check_alter(
                    acl.error_code,
                    "deleting ACLs",
                    acl.error_message.as_deref(),
                )?;
            }
            check_alter(
                result.error_code,
                "deleting ACLs",
                result.error_message.as_deref(),
            )
        }))?;
    }
    Ok(AclsChanged {
        acls: matches,
        dry_run,
        ..AclsChanged::default()
    })
}

/// Replaces all credentials of a user. One of another mechanism is deleted, or the old password would still work.
pub(super) async fn set_user(
    kafka: &mut Kafka,
    request: &SetUserRequest,
    dry_run: bool,
) -> Result<UserChanged, Failure> {
    let name = &request.name;
    let before = find_user(kafka, name).await?;
    let mut after = User {
        name: name.clone(),
        ..User::default()
    };

    let mut steps = Vec::new();
    for password in &request.salted_passwords {
        let upsertion = ScramCredentialUpsertion::default()
            .with_name(text(name))
            .with_mechanism(MECHANISMS.code(&password.mechanism))
            .with_iterations(password.iterations.cast_signed())
            .with_salt(password.salt.clone().into())
            .with_salted_password(password.salted_password.clone().into());
        steps.push(AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]));
        after.credentials.push(UserCredential {
            mechanism: password.mechanism.clone(),
            iterations: password.iterations,
        });
    }
    for old in before.iter().flat_map(|user| &user.credentials) {
        if !after
            .credentials
            .iter()
            .any(|new| new.mechanism == old.mechanism)
        {
            steps.push(deletion(name, old));
        }
    }

    if !dry_run {
        alter_credentials(kafka, name, &steps).await?;
    }
    Ok(UserChanged {
        before,
        after: Some(after),
        dry_run,
        ..UserChanged::default()
    })
}

pub(super) async fn delete_user(
    kafka: &mut Kafka,
    request: &DeleteUserRequest,
    dry_run: bool,
) -> Result<UserChanged, Failure> {
    let name = &request.name;
    let Some(user) = find_user(kafka, name).await? else {
        return Err(
            Failure::new(Code::NotFound, format!("there is no user {name:?}"))
                .hint("chronikctl user list"),
        );
    };

    if !dry_run {
        let steps = Vec::from_iter(user.credentials.iter().map(|old| deletion(name, old)));
        alter_credentials(kafka, name, &steps).await?;
    }
    Ok(UserChanged {
        before: Some(user),
        dry_run,
        ..UserChanged::default()
    })
}

pub(super) async fn alter_quota(
    kafka: &mut Kafka,
    request: &AlterQuotaRequest,
    dry_run: bool,
) -> Result<QuotaChanged, Failure> {
    let present = quotas(kafka, None)
        .await?
        .into_iter()
        .find(|quota| quota.entity == request.entity);
    let previous_values = present.map(|quota| quota.values).unwrap_or_default();

    // Kafka refuses to remove a key that it does not know for this kind of entity.
    let mut request = request.clone();
    request
        .remove
        .retain(|key| previous_values.contains_key(key));
    if !request.set.is_empty() || !request.remove.is_empty() {
        send_quota(kafka, &request, "changing quotas", dry_run).await?;
    }

    let mut values = previous_values.clone();
    values.retain(|key, _| !request.remove.contains(key));
    values.extend(request.set);
    Ok(QuotaChanged {
        entity: request.entity,
        previous_values,
        values,
        dry_run,
        ..QuotaChanged::default()
    })
}

/// Sends AlterClientQuotas. An error begins with `subject`.
pub(crate) async fn send_quota(
    kafka: &mut Kafka,
    request: &AlterQuotaRequest,
    subject: &str,
    dry_run: bool,
) -> Result<(), Failure> {
    let entity = request.entity.iter().map(|part| {
        EntityData::default()
            .with_entity_type(text(&part.entity_type))
            .with_entity_name(part.name.as_deref().map(text))
    });
    let set = request
        .set
        .iter()
        .map(|(key, value)| OpData::default().with_key(text(key)).with_value(*value));
    let remove = request
        .remove
        .iter()
        .map(|key| OpData::default().with_key(text(key)).with_remove(true));
    let entry = EntryData::default()
        .with_entity(entity.collect())
        .with_ops(set.chain(remove).collect());

    let request = AlterClientQuotasRequest::default()
        .with_entries(vec![entry])
        .with_validate_only(dry_run);
    for result in kafka.send_controller(&request).await?.entries {
        check_right(result.error_code, subject, "AlterConfigs")?;
        check(result.error_code, subject, result.error_message.as_deref())?;
    }
    Ok(())
}

async fn find_user(kafka: &mut Kafka, name: &str) -> Result<Option<User>, Failure> {
    Ok(users(kafka, None)
        .await?
        .into_iter()
        .find(|user| user.name == name))
}

fn deletion(name: &str, credential: &UserCredential) -> AlterUserScramCredentialsRequest {
    let deletion = ScramCredentialDeletion::default()
        .with_name(text(name))
        .with_mechanism(MECHANISMS.code(&credential.mechanism));
    AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion])
}

/// Kafka changes only one credential of a user per request.
async fn alter_credentials(
    kafka: &mut Kafka,
    name: &str,
    steps: &[AlterUserScramCredentialsRequest],
) -> Result<(), Failure> {
    let subject = format!("changing user {name}");
    for (done, step) in steps.iter().enumerate() {
        let outcome = kafka.send_controller(step).await.and_then(|response| {
            response.results.iter().try_for_each(|result| {
                check_alter(result.error_code, &subject, result.error_message.as_deref())
            })
        });
        outcome.map_err(|failure| note_progress(failure, done, steps.len()))?;
    }
    Ok(())
}

/// Checks the result of a request that needs Alter on the cluster.
fn check_alter(error_code: i16, subject: &str, message: Option<&str>) -> Result<(), Failure> {
    check_right(error_code, subject, "Alter")?;
    check(error_code, subject, message)
}

/// Names the missing right, which the broker's own message does not.
fn check_right(error_code: i16, subject: &str, right: &str) -> Result<(), Failure> {
    if error_code == ResponseError::ClusterAuthorizationFailed.code() {
        return Err(rejection(
            error_code,
            &format!("{subject} (needs {right} on the cluster)"),
            None,
        ));
    }
    Ok(())
}

/// Returns the first failure among the parts of a request, which a broker applies independently.
fn require_all(
    outcomes: impl ExactSizeIterator<Item = Result<(), Failure>>,
) -> Result<(), Failure> {
    let total = outcomes.len();
    let failures: Vec<Failure> = outcomes.filter_map(Result::err).collect();
    match failures.first() {
        Some(first) => Err(note_progress(first.clone(), total - failures.len(), total)),
        None => Ok(()),
    }
}

fn note_progress(mut failure: Failure, done: usize, total: usize) -> Failure {
    if done > 0 {
        failure.error.message +=
            &format!("; the cluster has applied {done} of the {total} parts of this change");
    }
    failure
}

//! Converts between the messages of the `Security` service and the catalog's types.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use chronik_admin::{AdminError, Code, v1};
use chronik_core::security::{
    Acl, AclFilter, ApiToken, CLUSTER_NAME, Host, PatternType, Principal, QuotaEntity, QuotaValues,
    ResourceType, ScramCredential, ScramMechanism, Security,
};
use chronik_security::Secret;
use chronik_security::scram::{DEFAULT_ITERATIONS, Hash, Record, RecordError};

use crate::clock;

pub(super) fn invalid(problem: impl Display) -> AdminError {
    AdminError::new(Code::InvalidArgument, problem.to_string())
        .hint("see GET /openapi.json for the request format")
}

pub(super) fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, AdminError> {
    text.parse().map_err(invalid)
}

/// Takes milliseconds of CPU time.
pub(super) fn derive_credentials(
    request: v1::SetUserRequest,
) -> Result<Vec<ScramCredential>, AdminError> {
    let password = Secret::new(request.password);
    if !request.salted_passwords.is_empty() {
        if !password.expose().is_empty()
            || !request.mechanisms.is_empty()
            || request.iterations.is_some()
        {
            return Err(invalid(
                "`salted_passwords` excludes `password`, `mechanisms` and `iterations`",
            ));
        }
        let derive = |salted: &v1::SaltedPassword| {
            to_credential(parse(&salted.mechanism)?, |hash| {
                Record::from_salted_password(
                    hash,
                    &salted.salted_password,
                    &salted.salt,
                    salted.iterations,
                )
            })
        };
        return request.salted_passwords.iter().map(derive).collect();
    }
    let wanted = request.mechanisms.iter().map(|name| parse(name));
    let wanted = wanted.collect::<Result<Vec<ScramMechanism>, _>>()?;
    let iterations = request.iterations.unwrap_or(DEFAULT_ITERATIONS);
    let mechanisms = ScramMechanism::ALL.iter();
    mechanisms
        .filter(|mechanism| wanted.is_empty() || wanted.contains(mechanism))
        .map(|mechanism| {
            to_credential(*mechanism, |hash| {
                Record::from_password(hash, &password, iterations)
            })
        })
        .collect()
}

fn to_credential(
    mechanism: ScramMechanism,
    derive: impl FnOnce(Hash) -> Result<Record, RecordError>,
) -> Result<ScramCredential, AdminError> {
    let hash = match mechanism {
        ScramMechanism::Sha256 => Hash::Sha256,
        ScramMechanism::Sha512 => Hash::Sha512,
    };
    let record = derive(hash).map_err(invalid)?;
    Ok(ScramCredential {
        mechanism,
        iterations: record.iterations,
        salt: record.salt.as_slice().into(),
        stored_key: record.stored_key.as_slice().into(),
        server_key: record.server_key.as_slice().into(),
    })
}

/// A user without credentials does not exist.
pub(super) fn user_to_proto(
    state: &Security,
    name: &str,
    credentials: &[ScramCredential],
) -> Option<v1::User> {
    let describe = |credential: &ScramCredential| v1::UserCredential {
        mechanism: credential.mechanism.to_string(),
        iterations: credential.iterations,
    };
    (!credentials.is_empty()).then(|| v1::User {
        name: name.to_owned(),
        credentials: credentials.iter().map(describe).collect(),
        role: state
            .role(&Principal::user(name))
            .map(|role| role.to_string()),
    })
}

pub(super) fn token_to_proto(token: &ApiToken) -> v1::TokenSummary {
    v1::TokenSummary {
        name: token.name.to_string(),
        principal: token.principal.to_string(),
        created_at_ms: token.created_at_ms,
        expires_at_ms: token.expires_at_ms,
        expired: token.is_expired(clock::wall_ms()),
    }
}

/// The cluster's name may be left out.
pub(super) fn resource_name(resource_type: ResourceType, name: &str) -> &str {
    match (resource_type, name) {
        (ResourceType::Cluster, "") => CLUSTER_NAME,
        _ => name,
    }
}

pub(super) fn parse_acl(acl: &v1::Acl) -> Result<Acl, AdminError> {
    let resource_type = parse(&acl.resource_type)?;
    let acl = Acl {
        principal: parse(&acl.principal)?,
        host: match acl.host.as_str() {
            "" => Host::Any,
            host => host.into(),
        },
        resource_type,
        pattern_type: match acl.pattern_type.as_str() {
            "" => PatternType::Literal,
            pattern_type => parse(pattern_type)?,
        },
        name: resource_name(resource_type, &acl.resource_name).into(),
        operation: parse(&acl.operation)?,
        permission: parse(&acl.permission)?,
    };
    acl.validate().map_err(invalid)?;
    Ok(acl)
}

pub(super) fn parse_filter(filter: v1::AclFilter) -> Result<AclFilter, AdminError> {
    let pattern_type = filter.pattern_type.as_deref().map(parse).transpose()?;
    // A name without `User:` would silently match nothing.
    let principal = filter.principal.as_deref().map(parse::<Principal>);
    Ok(AclFilter {
        principal: principal.transpose()?.map(|it| it.to_string()),
        host: filter.host.as_deref().map(Host::from),
        resource_type: filter.resource_type.as_deref().map(parse).transpose()?,
        pattern_type: pattern_type.unwrap_or_default(),
        name: filter.resource_name,
        operation: filter.operation.as_deref().map(parse).transpose()?,
        permission: filter.permission.as_deref().map(parse).transpose()?,
    })
}

pub(super) fn acl_to_proto(acl: &Acl) -> v1::Acl {
    v1::Acl {
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        resource_type: acl.resource_type.to_string(),
        pattern_type: acl.pattern_type.to_string(),
        resource_name: acl.name.to_string(),
        operation: acl.operation.to_string(),
        permission: acl.permission.to_string(),
    }
}

pub(super) fn entity_to_proto(entity: &QuotaEntity) -> Vec<v1::QuotaEntityPart> {
    let parts = entity
        .parts()
        .map(|(entity_type, name)| v1::QuotaEntityPart {
            entity_type: entity_type.to_string(),
            name: name.map(str::to_owned),
        });
    parts.collect()
}

pub(super) fn values_to_proto(values: &QuotaValues) -> BTreeMap<String, f64> {
    let values = values.iter();
    values
        .map(|(key, value)| (key.to_string(), value))
        .collect()
}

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
use chronik_security::scram::{DEFAULT_ITERATIONS, Record};

use crate::auth::{to_credential, to_hash};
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
            let hash = to_hash(parse(&salted.mechanism)?);
            let bytes = &salted.salted_password;
            let record = Record::from_salted_password(hash, bytes, &salted.salt, salted.iterations);
            Ok(to_credential(&record.map_err(invalid)?))
        };
        return request.salted_passwords.iter().map(derive).collect();
    }

    let wanted = request.mechanisms.iter().map(|name| parse(name));
    let wanted = wanted.collect::<Result<Vec<ScramMechanism>, _>>()?;
    let iterations = request.iterations.unwrap_or(DEFAULT_ITERATIONS);
    let mechanisms = ScramMechanism::ALL.iter();
    mechanisms
        .filter(|mechanism| wanted.is_empty() || wanted.contains(mechanism))
        .map(|mechanism| Record::from_password(to_hash(*mechanism), &password, iterations))
        .map(|record| Ok(to_credential(&record.map_err(invalid)?)))
        .collect()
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
    if credentials.is_empty() {
        return None;
    }

    Some(v1::User {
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
    acl.validate_new().map_err(invalid)?;
    Ok(acl)
}

pub(super) fn parse_filter(filter: v1::AclFilter) -> Result<AclFilter, AdminError> {
    let pattern_type = filter.pattern_type.as_deref().map(parse).transpose()?;
    // A name without `User:` would silently match nothing.
    let principal = filter.principal.as_deref().map(parse::<Principal>);
    Ok(AclFilter {
        principal: principal
            .transpose()?
            .map(|principal| principal.to_string()),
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

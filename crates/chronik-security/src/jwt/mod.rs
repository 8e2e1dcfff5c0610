//! Verifies JSON Web Tokens (RFC 7519) against the keys of an identity provider.
//!
//! Keys come only from the configured JWKS: the headers `jku`, `jwk`, `x5u` and `x5c` are never read.

mod keys;
mod signer;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

pub use keys::{JwksError, Keys, MAX_JWKS_BYTES};
#[doc(hidden)]
pub use signer::TestSigner;

use self::keys::Algorithm;
use crate::Secret;
use crate::sasl::check_user;

const MAX_TOKEN_BYTES: usize = 32 << 10;
/// Every authorization looks up each group of the client.
const MAX_GROUPS: usize = 256;
/// How far the provider's clock may be ahead. There is no such allowance for `exp`, because that is when the session ends.
const CLOCK_SKEW_MS: i64 = 30_000;

type Object = Map<String, Value>;

/// Why a token was refused. No variant holds any part of the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the token is not a signed JWT of at most 32 KiB")]
    Malformed,
    #[error("the token is not signed with RS256, PS256 or ES256")]
    Algorithm,
    #[error("the token has a `crit` header, which is not supported")]
    CriticalHeader,
    /// The provider may have a new key: fetch the JWKS again, at a limited rate.
    #[error("the token's key is not in the JWKS")]
    UnknownKey,
    #[error("the token's algorithm does not fit its key")]
    KeyType,
    #[error("the token has no `kid` header, and the JWKS has several keys")]
    AmbiguousKey,
    #[error("the token's signature is wrong")]
    Signature,
    #[error("the token's issuer is not the configured one")]
    Issuer,
    #[error("the token is not meant for the configured audience")]
    Audience,
    #[error("the token's claim `{0}` is missing or not a number")]
    TimeClaim(&'static str),
    #[error("the token has expired; get a new one")]
    Expired,
    #[error("the token is not valid yet; check the clocks")]
    NotYetValid,
    #[error("the token's principal claim is missing or not a user name")]
    Principal,
    #[error("the token's groups claim is neither a name nor a list of at most {MAX_GROUPS} names")]
    Groups,
}

/// What a token must say. An empty issuer or audience matches no token.
#[derive(Clone, Debug)]
pub struct Policy {
    pub issuer: String,
    pub audience: String,
    /// The claim that names the user, usually `sub`.
    pub principal_claim: String,
    /// The claim that lists the user's groups, if groups are used.
    pub groups_claim: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// Without `User:`.
    pub user: String,
    /// Without `Group:`.
    pub groups: Vec<String>,
    /// Always later than the time of verification.
    pub expires_at_ms: i64,
}

/// `now_ms` counts from the Unix epoch.
pub fn verify(
    token: &Secret,
    keys: &Keys,
    policy: &Policy,
    now_ms: i64,
) -> Result<Verified, Error> {
    let token = token.expose();
    if token.len() > MAX_TOKEN_BYTES {
        return Err(Error::Malformed);
    }

    let (signed, signature) = token.rsplit_once('.').ok_or(Error::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(Error::Malformed)?;
    let header = parse_object(&decode(header)?)?;
    let algorithm = header
        .get("alg")
        .and_then(Algorithm::parse)
        .ok_or(Error::Algorithm)?;
    if header.contains_key("crit") {
        return Err(Error::CriticalHeader);
    }

    let id = header
        .get("kid")
        .map(|id| id.as_str().ok_or(Error::Malformed));
    keys.verify(
        id.transpose()?,
        algorithm,
        signed.as_bytes(),
        &decode(signature)?,
    )?;
    check_claims(&decode(claims)?, policy, now_ms)
}

/// When a token says that it expires. Only for its holder, to renew it in time: the signature is not checked.
pub fn unverified_expiry_ms(token: &Secret) -> Option<u64> {
    let claims = decode(token.expose().split('.').nth(1)?).ok()?;
    Some((parse_object(&claims).ok()?.get("exp")?.as_f64()? * 1000.0) as u64)
}

pub(crate) fn check_claims(claims: &[u8], policy: &Policy, now_ms: i64) -> Result<Verified, Error> {
    let claims = parse_object(claims)?;
    let equals =
        |claim: &Value, expected: &str| !expected.is_empty() && claim.as_str() == Some(expected);
    if !claims
        .get("iss")
        .is_some_and(|issuer| equals(issuer, &policy.issuer))
    {
        return Err(Error::Issuer);
    }

    let audiences = match claims.get("aud") {
        Some(Value::Array(audiences)) => audiences.as_slice(),
        Some(audience) => std::slice::from_ref(audience),
        None => &[],
    };
    if !audiences
        .iter()
        .any(|audience| equals(audience, &policy.audience))
    {
        return Err(Error::Audience);
    }

    let expires_at_ms = read_time_ms(&claims, "exp")?.ok_or(Error::TimeClaim("exp"))?;
    if expires_at_ms <= now_ms {
        return Err(Error::Expired);
    }

    for name in ["nbf", "iat"] {
        if read_time_ms(&claims, name)?.is_some_and(|ms| ms > now_ms.saturating_add(CLOCK_SKEW_MS))
        {
            return Err(Error::NotYetValid);
        }
    }

    let user = claims.get(&policy.principal_claim).and_then(Value::as_str);
    let user = user
        .filter(|user| check_user(user).is_ok())
        .ok_or(Error::Principal)?;
    Ok(Verified {
        user: user.to_owned(),
        groups: read_groups(&claims, policy)?,
        expires_at_ms,
    })
}

/// A claim that cannot be read in full refuses the token, because leaving a group out would lift its denials.
fn read_groups(claims: &Object, policy: &Policy) -> Result<Vec<String>, Error> {
    let Some(claim) = &policy.groups_claim else {
        return Ok(Vec::new());
    };

    let groups = match claims.get(claim) {
        None | Some(Value::Null) => &[],
        Some(Value::Array(groups)) => groups.as_slice(),
        Some(group) => std::slice::from_ref(group),
    };
    if groups.len() > MAX_GROUPS {
        return Err(Error::Groups);
    }

    groups
        .iter()
        .map(|group| match group.as_str() {
            Some(name) if check_user(name).is_ok() => Ok(name.to_owned()),
            _ => Err(Error::Groups),
        })
        .collect()
}

/// A claim of the wrong type is an error, not an absent claim.
fn read_time_ms(claims: &Object, name: &'static str) -> Result<Option<i64>, Error> {
    let seconds = claims
        .get(name)
        .map(|claim| claim.as_f64().ok_or(Error::TimeClaim(name)));
    // The cast saturates.
    Ok(seconds
        .transpose()?
        .map(|seconds| (seconds * 1000.0) as i64))
}

fn decode(part: &str) -> Result<Vec<u8>, Error> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| Error::Malformed)
}

fn parse_object(json: &[u8]) -> Result<Object, Error> {
    serde_json::from_slice(json).map_err(|_| Error::Malformed)
}

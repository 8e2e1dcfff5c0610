//! The public keys of a JSON Web Key Set (RFC 7517).

use ring::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PSS_2048_8192_SHA256,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;

use super::{Error, decode};

/// Stop reading a file or a response beyond this.
pub const MAX_JWKS_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwksError {
    #[error("the JWKS is larger than 256 KiB")]
    TooLarge,
    #[error("the JWKS is not a JSON object with an array `keys`; use the provider's `jwks_uri`")]
    Malformed,
    #[error("the JWKS has no signing key for RS256 or PS256 (2048 to 8192 bits) or for ES256")]
    NoUsableKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Algorithm {
    Rs256,
    Ps256,
    Es256,
}

impl Algorithm {
    pub(super) fn parse(name: &Value) -> Option<Self> {
        match name.as_str()? {
            "RS256" => Some(Self::Rs256),
            "PS256" => Some(Self::Ps256),
            "ES256" => Some(Self::Es256),
            _ => None,
        }
    }
}

/// The default has no key, and so refuses every token with [`Error::UnknownKey`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys(Vec<Key>);

impl Keys {
    /// Skips the keys that it cannot use, as the RFC demands.
    pub fn parse(jwks: &[u8]) -> Result<Self, JwksError> {
        if jwks.len() > MAX_JWKS_BYTES {
            return Err(JwksError::TooLarge);
        }
        let jwks: Value = serde_json::from_slice(jwks).map_err(|_| JwksError::Malformed)?;
        let keys = jwks["keys"].as_array().ok_or(JwksError::Malformed)?;
        let keys: Vec<Key> = keys.iter().filter_map(Key::parse).collect();
        if keys.is_empty() {
            return Err(JwksError::NoUsableKey);
        }
        Ok(Self(keys))
    }

    /// Tries one key at most, which bounds what a forged token costs.
    pub(super) fn verify(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), Error> {
        let mut named = self
            .0
            .iter()
            .filter(|key| id.is_none() || key.id.as_deref() == id)
            .peekable();
        named.peek().ok_or(Error::UnknownKey)?;

        let mut fitting = named.filter(|key| key.fits(algorithm));
        let key = fitting.next().ok_or(Error::KeyType)?;
        if id.is_none() && fitting.next().is_some() {
            return Err(Error::AmbiguousKey);
        }

        let outcome = match &key.material {
            Material::Rsa { n, e } => {
                let padding = match algorithm {
                    Algorithm::Ps256 => &RSA_PSS_2048_8192_SHA256,
                    _ => &RSA_PKCS1_2048_8192_SHA256,
                };
                RsaPublicKeyComponents { n, e }.verify(padding, signed, signature)
            }
            Material::P256(point) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signed, signature)
            }
        };
        outcome.map_err(|_| Error::Signature)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Key {
    id: Option<String>,
    /// The only algorithm for this key, if the provider names one.
    algorithm: Option<Algorithm>,
    material: Material,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Material {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// An uncompressed point.
    P256(Vec<u8>),
}

impl Key {
    fn parse(jwk: &Value) -> Option<Self> {
        let allows_verify = |operations: &Value| {
            operations
                .as_array()
                .is_some_and(|all| all.iter().any(|operation| operation == "verify"))
        };
        if jwk.get("use").is_some_and(|purpose| purpose != "sig")
            || !jwk.get("key_ops").is_none_or(allows_verify)
        {
            return None;
        }

        // Some providers add base 64 padding or a sign byte, against the RFC.
        let number = |name: &str| {
            let bytes = decode(jwk[name].as_str()?.trim_end_matches('=')).ok()?;
            Some(Vec::from_iter(
                bytes.into_iter().skip_while(|&byte| byte == 0),
            ))
        };

        let coordinate = |name: &str| {
            let bytes = number(name)?;
            Some([vec![0; 32_usize.checked_sub(bytes.len())?], bytes].concat())
        };
        let material = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => Material::Rsa {
                n: number("n").filter(|n| (256..=1024).contains(&n.len()))?,
                e: number("e")?,
            },
            ("EC", Some("P-256")) => {
                Material::P256([vec![4], coordinate("x")?, coordinate("y")?].concat())
            }
            _ => return None,
        };

        let algorithm = match jwk.get("alg") {
            Some(name) => Some(Algorithm::parse(name)?),
            None => None,
        };
        Some(Self {
            id: jwk["kid"].as_str().map(str::to_owned),
            algorithm,
            material,
        })
    }

    fn fits(&self, algorithm: Algorithm) -> bool {
        matches!(self.material, Material::P256(_)) == (algorithm == Algorithm::Es256)
            && self.algorithm.is_none_or(|only| only == algorithm)
    }
}

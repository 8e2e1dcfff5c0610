//! Random bearer tokens for the admin API. The cluster stores only their hashes.

use ring::digest::{SHA256, digest};

use crate::Secret;

/// Tells an API token from a JWT, and lets a secret scanner find one that has leaked.
pub const PREFIX: &str = "chronik_";

pub fn generate() -> Secret {
    Secret::new([PREFIX, Secret::random().expose()].concat())
}

/// SHA-256. A token has 256 random bits, so it needs neither a salt nor a slow hash.
pub fn hash(token: &Secret) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, token.expose().as_bytes()).as_ref());
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_recognisable_and_distinct_and_their_hash_is_sha_256() {
        assert!(generate().expose().starts_with(PREFIX));
        assert_ne!(hash(&generate()), hash(&generate()));
        assert_eq!(hash(&"abc".into())[..4], [0xba, 0x78, 0x16, 0xbf]);
    }
}

//! Entry points that the fuzz targets and the property tests share. No input may panic or authenticate.

use crate::principal::{self, Rules};
use crate::scram::{ClientExchange, ClientFirst, Hash, Record};
use crate::{jwt, oauth, plain};

/// The bytes as each message of each mechanism; SCRAM's client final message follows a newline.
pub fn sasl_message(bytes: &[u8]) {
    let _ = plain::parse(bytes);
    let _ = oauth::parse(bytes);
    let (first, rest) = split_line(bytes);
    if let Ok(first) = ClientFirst::parse(first) {
        let record = Record::invent(Hash::Sha256, b"key", first.user());
        assert!(
            first
                .challenge_with_nonce(record, "S")
                .0
                .finish(rest)
                .is_err()
        );
    }

    let (client, _) = ClientExchange::start_with_nonce(Hash::Sha256, "u", &"pw".into(), "client");
    if let Ok((expected, _)) = client.prove(first) {
        assert!(expected.verify(rest).is_err());
    }
}

/// A JWKS, a newline and a token; and the bytes as claims, which a fuzzer could not sign.
pub fn jwt(bytes: &[u8]) {
    let policy = jwt::Policy {
        issuer: "i".into(),
        audience: "a".into(),
        principal_claim: "sub".into(),
        groups_claim: Some("groups".into()),
    };
    if let Ok(verified) = jwt::check_claims(bytes, &policy, 1000) {
        assert!(verified.expires_at_ms > 1000);
    }

    let (jwks, token) = split_line(bytes);
    let keys = jwt::Keys::parse(jwks).unwrap_or_default();
    let token = String::from_utf8_lossy(token).into_owned().into();
    assert!(jwt::verify(&token, &keys, &policy, 1000).is_err());
}

/// The bytes as a certificate, as its subject, and as mapping rules.
pub fn principal(bytes: &[u8]) {
    let _ = principal::subject(bytes);
    let _ = principal::format_name(bytes);
    if let Ok(rules) = String::from_utf8_lossy(bytes).parse::<Rules>() {
        let _ = rules.map("CN=Zoë,O=a");
    }
}

fn split_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |&byte| byte == b'\n');
    (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;
    use proptest::sample::Index;

    /// Runs a target on each of its seeds, after overwriting, inserting or removing some bytes.
    fn run_on_changed_seeds(name: &str, target: fn(&[u8]), changes: &[(Index, u8, u8)]) {
        let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/seeds");
        for seed in std::fs::read_dir(seeds.join(name)).unwrap() {
            let mut bytes = std::fs::read(seed.unwrap().path()).unwrap();
            for &(index, kind, byte) in changes {
                let at = index.index(bytes.len());
                match kind {
                    0 => bytes[at] = byte,
                    1 => bytes.insert(at, byte),
                    _ => _ = bytes.remove(at),
                }
            }
            target(&bytes);
        }
    }

    proptest! {
        #[test]
        fn no_changed_seed_panics_or_authenticates(
            changes in prop::collection::vec((any::<Index>(), 0..3_u8, prop_oneof![any::<u8>(), b' '..=b'~']), 1..5),
        ) {
            run_on_changed_seeds("sasl_message", super::sasl_message, &changes);
            run_on_changed_seeds("jwt", super::jwt, &changes);
            run_on_changed_seeds("principal", super::principal, &changes);
        }
    }
}

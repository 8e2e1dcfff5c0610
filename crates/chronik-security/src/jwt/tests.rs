//! Valid tokens of each algorithm, and the forgeries that other verifiers have accepted.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Error, JwksError, Keys, MAX_JWKS_BYTES, Policy, TestSigner, Verified, verify};

/// A JWKS, and a token with [`claims`] for each RSA algorithm, made with Python's `cryptography`.
const VECTORS: &str = include_str!("vectors.json");

fn claims() -> Value {
    json!({"iss": "idp", "aud": "chronik", "sub": "alice", "exp": 2000})
}

fn policy() -> Policy {
    Policy {
        issuer: "idp".into(),
        audience: "chronik".into(),
        principal_claim: "sub".into(),
        groups_claim: Some("groups".into()),
    }
}

/// Verifies at second 1,000.
fn check(token: &str, jwks: &str) -> Result<Verified, Error> {
    verify(
        &token.into(),
        &Keys::parse(jwks.as_bytes()).unwrap(),
        &policy(),
        1_000_000,
    )
}

#[test]
fn each_algorithm_verifies_with_its_own_key_only() {
    let alice = Ok(Verified {
        user: "alice".into(),
        groups: Vec::new(),
        expires_at_ms: 2_000_000,
    });
    let mut vectors: Value = serde_json::from_str(VECTORS).unwrap();
    let [rs256, ps256] = ["RS256", "PS256"].map(|name| vectors[name].as_str().unwrap().to_owned());
    assert_eq!(check(&rs256, VECTORS), alice);
    assert_eq!(check(&ps256, VECTORS), alice);
    let swapped = [
        rs256.rsplit_once('.').unwrap().0,
        ps256.rsplit_once('.').unwrap().1,
    ]
    .join(".");
    assert_eq!(check(&swapped, VECTORS), Err(Error::Signature));
    vectors["keys"][1]["alg"] = json!("RS256");
    assert_eq!(check(&ps256, &vectors.to_string()), Err(Error::KeyType));

    let signer = TestSigner::new("r");
    let es256 = signer.sign(&claims());
    assert_eq!(check(&es256, &signer.jwks()), alice);
    assert_eq!(check(&es256, VECTORS), Err(Error::KeyType));
    assert_eq!(
        check(&es256, &TestSigner::new("r").jwks()),
        Err(Error::Signature)
    );
    assert_eq!(
        check(&es256, &TestSigner::new("new").jwks()),
        Err(Error::UnknownKey)
    );
}

fn read_groups(claim: Value, policy: &Policy) -> Result<Vec<String>, Error> {
    let mut claims = claims();
    claims["groups"] = claim;
    let verified = super::check_claims(claims.to_string().as_bytes(), policy, 0)?;
    Ok(verified.groups)
}

#[test]
fn groups_are_read_only_from_a_configured_and_well_formed_claim() {
    assert_eq!(read_groups(json!("a b"), &policy()).unwrap(), ["a b"]);
    for claim in [json!(1), json!({}), json!(["a", 1]), json!(vec!["a"; 257])] {
        assert_eq!(read_groups(claim, &policy()), Err(Error::Groups));
    }

    let without_groups = Policy {
        groups_claim: None,
        ..policy()
    };
    assert_eq!(read_groups(json!(["a"]), &without_groups), Ok(Vec::new()));
}

#[test]
fn the_header_cannot_weaken_the_check() {
    let signer = TestSigner::new("k");
    let forger = TestSigner::new("k");
    let jwks = signer.jwks();
    for (header, error) in [
        (json!({"alg": "ES256"}), None),
        (json!({"alg": "none", "kid": "k"}), Some(Error::Algorithm)),
        (json!({"alg": "HS256", "kid": "k"}), Some(Error::Algorithm)),
        (json!({"kid": "k"}), Some(Error::Algorithm)),
        (json!({"alg": "RS256", "kid": "k"}), Some(Error::KeyType)),
        (json!({"alg": "ES256", "kid": 1}), Some(Error::Malformed)),
        (
            json!({"alg": "ES256", "crit": ["b64"]}),
            Some(Error::CriticalHeader),
        ),
        (
            json!({"alg": "ES256", "x": "x".repeat(40_000)}),
            Some(Error::Malformed),
        ),
    ] {
        assert_eq!(
            check(&signer.sign_with_header(&header, &claims()), &jwks).err(),
            error
        );
    }

    let jwk = |signer: &TestSigner| {
        serde_json::from_str::<Value>(&signer.jwks()).unwrap()["keys"][0].clone()
    };
    let header = json!({"alg": "ES256", "jwk": jwk(&forger), "jku": "https://forger.example"});
    let forged = forger.sign_with_header(&header, &claims());
    assert_eq!(check(&forged, &jwks), Err(Error::Signature));

    let both = json!({"keys": [jwk(&signer), jwk(&forger)]});
    assert_eq!(check(&forged, &both.to_string()), Err(Error::AmbiguousKey));
    let unsigned = format!("{}.", signer.sign(&claims()).rsplit_once('.').unwrap().0);
    assert_eq!(check(&unsigned, &jwks), Err(Error::Signature));
}

#[test]
fn claims_must_be_present_and_of_the_right_type() {
    let signer = TestSigner::new("k");
    for (name, value, error) in [
        ("iss", None, Some(Error::Issuer)),
        ("iss", Some(json!("idp2")), Some(Error::Issuer)),
        ("aud", None, Some(Error::Audience)),
        ("aud", Some(json!(["other"])), Some(Error::Audience)),
        ("aud", Some(json!(["other", "chronik"])), None),
        ("exp", None, Some(Error::TimeClaim("exp"))),
        ("exp", Some(json!("2000")), Some(Error::TimeClaim("exp"))),
        ("exp", Some(json!(1000)), Some(Error::Expired)),
        ("exp", Some(json!(1000.5)), None),
        ("nbf", Some(json!(1030)), None),
        ("nbf", Some(json!(1031)), Some(Error::NotYetValid)),
        ("nbf", Some(json!("9999")), Some(Error::TimeClaim("nbf"))),
        ("iat", Some(json!(1031)), Some(Error::NotYetValid)),
        ("iat", Some(Value::Null), Some(Error::TimeClaim("iat"))),
        ("sub", None, Some(Error::Principal)),
        ("sub", Some(json!("")), Some(Error::Principal)),
        ("sub", Some(json!(7)), Some(Error::Principal)),
    ] {
        let mut claims = claims();
        claims.as_object_mut().unwrap().remove(name);
        if let Some(value) = value {
            claims[name] = value;
        }
        assert_eq!(
            check(&signer.sign(&claims), &signer.jwks()).err(),
            error,
            "{claims}"
        );
    }
}

#[test]
fn the_policy_names_the_principal_claim_and_cannot_be_empty() {
    let check = |claims: Value, policy: Policy| {
        super::check_claims(claims.to_string().as_bytes(), &policy, 0).map(|verified| verified.user)
    };
    let by_issuer = Policy {
        principal_claim: "iss".into(),
        ..policy()
    };
    assert_eq!(check(claims(), by_issuer).unwrap(), "idp");

    let empty = Policy {
        issuer: String::new(),
        ..policy()
    };
    assert_eq!(check(json!({"iss": ""}), empty), Err(Error::Issuer));
}

#[test]
fn a_jwks_is_bounded_and_needs_a_signing_key() {
    let parse = |jwks: &str| Keys::parse(jwks.as_bytes()).err();
    assert_eq!(
        parse(&" ".repeat(MAX_JWKS_BYTES + 1)),
        Some(JwksError::TooLarge)
    );
    assert_eq!(parse("<html>"), Some(JwksError::Malformed));
    assert_eq!(parse("[]"), Some(JwksError::Malformed));

    let unusable =
        r#"{"keys": [1, {"kty": "oct", "k": "AA"}, {"kty": "RSA", "n": "AQAB", "e": "AQAB"}]}"#;
    assert_eq!(parse(unusable), Some(JwksError::NoUsableKey));
    assert_eq!(
        parse(&VECTORS.replace("\"sig\"", "\"enc\"")),
        Some(JwksError::NoUsableKey)
    );
}

proptest! {
    #[test]
    fn no_changed_token_is_accepted(index: prop::sample::Index, byte in b' '..=b'~') {
        let vectors: Value = serde_json::from_str(VECTORS).unwrap();
        let mut token = vectors["RS256"].as_str().unwrap().as_bytes().to_vec();
        let is_same = std::mem::replace(index.get_mut(&mut token), byte) == byte;
        prop_assert_eq!(check(str::from_utf8(&token).unwrap(), VECTORS).is_ok(), is_same);
    }

    #[test]
    fn no_group_is_ever_left_out(groups in prop::collection::vec("[aé ,\n]{0,3}", 0..4)) {
        let read = read_groups(json!(groups), &policy());
        prop_assert!(read == Ok(groups) || read == Err(Error::Groups));
    }
}

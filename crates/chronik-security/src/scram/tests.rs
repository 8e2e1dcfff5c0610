//! SCRAM against the example of RFC 7677, the habits of real clients, and forged messages.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::record::{client_key, salt_password};
use super::*;
use crate::sasl::{Client, Error};

const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";

#[test]
fn both_sides_send_the_messages_of_rfc_7677() {
    // The RFC has SHA-256 only; the second row was computed from the same inputs with Python's hashlib.
    for (hash, proof, signature) in [
        (
            Hash::Sha256,
            "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
        ),
        (
            Hash::Sha512,
            "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==",
            "ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
        ),
    ] {
        let password = "pencil".into();
        let salt = BASE64.decode(SALT).unwrap();
        let salted = salt_password(hash, &password, &salt, 4096);
        let record = Record::from_salted_password(hash, &salted, &salt, 4096).unwrap();
        let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");

        let (client, message) =
            ClientExchange::start_with_nonce(hash, "user", &password, CLIENT_NONCE);
        assert_eq!(message, format!("n,,n=user,r={CLIENT_NONCE}").as_bytes());
        let first = ClientFirst::parse(&message).unwrap();
        let (server, message) = first.challenge_with_nonce(record, SERVER_NONCE);
        assert_eq!(message, format!("r={nonce},s={SALT},i=4096").as_bytes());
        let (expected, message) = client.prove(&message).unwrap();
        assert_eq!(message, format!("c=biws,r={nonce},p={proof}").as_bytes());
        let message = server.finish(&message).unwrap();
        assert_eq!(message, format!("v={signature}").as_bytes());
        assert_eq!(expected.verify(&message), Ok(()));
    }
}

#[test]
fn an_unknown_user_fails_like_a_wrong_password() {
    let log_in = |record: &Record, password: &str| {
        let (mut client, message) =
            Client::start(record.hash.mechanism(), "a=b,é", &password.into())?;
        let first = ClientFirst::parse(&message)?;
        assert_eq!(first.user(), "a=b,é");
        let (server, message) = first.challenge(record.clone());
        let message = server.finish(&client.next(&message)?.unwrap())?;
        client.next(&message)
    };
    for hash in Hash::ALL {
        let real = Record::from_password(hash, &"pässword".into(), DEFAULT_ITERATIONS).unwrap();
        let invented = Record::invent(hash, b"key", "bob");
        assert_eq!(log_in(&real, "pässword"), Ok(None));
        assert_eq!(log_in(&real, "password"), Err(Error::WrongCredentials));
        assert_eq!(log_in(&invented, "pässword"), Err(Error::WrongCredentials));
        assert!(real.verify_password(&"pässword".into()));
        assert!(!real.verify_password(&"password".into()));
        assert!(!invented.verify_password(&"".into()));

        assert_eq!(invented.salt.len(), real.salt.len());
        assert_eq!(invented.salt, Record::invent(hash, b"key", "bob").salt);
        assert_ne!(invented.salt, Record::invent(hash, b"key", "eve").salt);
        assert_ne!(invented.salt, Record::invent(hash, b"other", "bob").salt);
    }
}

/// Runs the server, whose nonce is `S`, against a client that knows the password and signs whatever it sends.
fn serve(header: &str, bare: &str, without_proof: &str) -> Result<(), Error> {
    let hash = Hash::Sha256;
    let salted = [7; 32];
    let record = Record::from_salted_password(hash, &salted, b"salt", 4096).unwrap();
    let first = ClientFirst::parse(format!("{header}{bare}").as_bytes())?;
    let (server, server_first) = first.challenge_with_nonce(record.clone(), "S");
    let signed = format!(
        "{bare},{},{without_proof}",
        str::from_utf8(&server_first).unwrap()
    );
    let mut proof = hash.hmac(&record.stored_key, signed.as_bytes());
    for (byte, key) in proof.iter_mut().zip(client_key(hash, &salted).iter()) {
        *byte ^= key;
    }

    let message = format!("{without_proof},p={}", BASE64.encode(proof));
    server.finish(message.as_bytes()).map(drop)
}

#[test]
fn exactly_two_forms_of_the_final_nonce_are_accepted() {
    let finish = |nonce: &str| serve("n,,", "n=u,r=C", &format!("c=biws,r={nonce}"));
    assert_eq!(finish("CS"), Ok(()));
    assert_eq!(finish("CCS"), Ok(()));
    for wrong in ["C", "S", "XCS", "CCCS", "CSX", "CT"] {
        assert_eq!(finish(wrong), Err(Error::WrongNonce), "{wrong}");
    }
}

#[test]
fn headers_and_extensions_are_accepted_unless_they_change_the_meaning() {
    for (header, bare, without_proof, refusal) in [
        ("y,,", "n=u,r=C", "c=eSws,r=CS", ""),
        ("n,a=u,", "n=u,r=C", "c=bixhPXUs,r=CS", ""),
        ("n,a=u,", "n=u,r=C", "c=biws,r=CS", ""),
        ("n,,", "n=u,r=C,tokenauth=false,x=y", "c=biws,r=CS,x=y", ""),
        ("y,,", "n=u,r=C", "c=biws,r=CS", "channel binding differs"),
        ("n,,", "n=u,r=C", "c=eSws,r=CS", "channel binding differs"),
        (
            "p=tls-unique,,",
            "n=u,r=C",
            "",
            "channel binding is not supported",
        ),
        ("n,a=root,", "n=u,r=C", "", "authorization id"),
        ("n,,", "n=u,r=C,tokenauth=true", "", "delegation tokens"),
        ("n,,", "m=x,n=u,r=C", "", "mandatory"),
        ("n,,", "n=u=41,r=C", "", "=3D"),
        ("n,,", "r=C,n=u", "", "out of order"),
        ("n,,", "n=u", "", "missing"),
        ("n,,", "n=u,r=C D", "", "not printable"),
    ] {
        match serve(header, bare, without_proof) {
            Ok(()) => assert_eq!(refusal, "", "{header}{bare}"),
            Err(error) => assert!(
                !refusal.is_empty() && error.to_string().contains(refusal),
                "{header}{bare}: {error}"
            ),
        }
    }
}

#[test]
fn the_client_refuses_a_server_that_cheats() {
    let prove = |server_first: &str| {
        let (client, _) = ClientExchange::start_with_nonce(Hash::Sha256, "u", &"pw".into(), "C");
        client
            .prove(server_first.as_bytes())
            .map(|(expected, _)| expected)
    };

    for (server_first, error) in [
        ("r=C,s=AAAA,i=4096", Error::WrongNonce),
        ("r=XS,s=AAAA,i=4096", Error::WrongNonce),
        ("r=CS,s=AAAA,i=4095", Error::Iterations),
        ("r=CS,s=AAAA,i=2000000000", Error::Iterations),
    ] {
        assert_eq!(prove(server_first).err(), Some(error));
    }

    let verify = |server_final: &[u8]| prove("r=CS,s=AAAA,i=4096")?.verify(server_final);
    assert_eq!(verify(b"v=AAAA"), Err(Error::WrongServerSignature));
    assert_eq!(verify(b"e=invalid-proof"), Err(Error::WrongCredentials));
    assert!(verify(b"").is_err());
}

#[test]
fn a_record_is_bounded_and_hides_its_keys() {
    let derive = |salted: &[u8], salt: &[u8], iterations| {
        Record::from_salted_password(Hash::Sha256, salted, salt, iterations)
            .map(|record| format!("{record:?}"))
    };
    assert_eq!(
        derive(&[0; 32], b"s", 16_384).unwrap(),
        "Record { hash: Sha256, iterations: 16384, .. }"
    );
    assert_eq!(
        derive(&[0; 32], b"s", 4095),
        Err(RecordError::TooFewIterations)
    );
    assert_eq!(
        derive(&[0; 32], b"s", 16_385),
        Err(RecordError::TooManyIterations)
    );
    assert_eq!(derive(&[0; 32], b"", 4096), Err(RecordError::SaltLength));
    assert_eq!(
        derive(&[0; 64], b"s", 4096),
        Err(RecordError::SaltedPasswordLength)
    );
}

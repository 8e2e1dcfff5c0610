//! Java's trust stores and key stores in the binary formats JKS and PKCS #12.

use std::process::{Command, Stdio};

use chronik_security::Secret;

use crate::Error;

/// Unlike an argument, a variable cannot be read by the other users of the machine.
const PASSWORD_VARIABLE: &str = "CHRONIK_TRUST_STORE_PASSWORD";

/// Returns the certificates of a trust store as PEM, with `keytool`'s comments between them.
pub(super) fn read_trust_store(path: &str, password: Option<&str>) -> Result<Secret, Error> {
    let failed = |cause: &str| {
        Error::usage(format!("cannot read the trust store {path} with keytool: {cause}")).hint(format!(
            "check ssl.truststore.password, or convert the store with `keytool -list -rfc -keystore {path} > ca.pem` and add --tls-ca ca.pem"
        ))
    };

    let mut keytool = Command::new("keytool");
    keytool
        .args(["-list", "-rfc", "-keystore", path])
        .stdin(Stdio::null());
    if let Some(password) = password {
        keytool
            .args(["-storepass:env", PASSWORD_VARIABLE])
            .env(PASSWORD_VARIABLE, password);
    }
    let output = keytool
        .output()
        .map_err(|error| failed(&error.to_string()))?;

    // keytool prints its errors to standard output too.
    let listing = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        return Err(failed(listing.lines().next().unwrap_or("it failed")));
    }
    if !listing.contains("-----BEGIN CERTIFICATE-----") {
        return Err(failed("it lists no certificate"));
    }
    Ok(Secret::new(listing))
}

/// `keytool` cannot print a private key, and where a copy of it may be stored is the user's decision.
pub(super) fn refuse_key_store(path: &str) -> Error {
    Error::usage(format!("the key store {path} is not PEM; convert it once, and add --tls-cert client.pem")).hint(format!(
        "keytool -importkeystore -srckeystore {path} -destkeystore converted.p12 -deststoretype PKCS12 && openssl pkcs12 -in converted.p12 -nodes -out client.pem"
    ))
}

//! Credentials as the properties of librdkafka and of the Java client.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::{Credentials, Sasl};
use crate::tls::{InlinePem, TlsFiles};
use crate::{Mechanism, Secret};

/// Ways to give librdkafka a key that our own clients lack.
const UNSUPPORTED: [&str; 2] = ["ssl.key.password", "ssl.keystore.location"];

/// Why credentials and properties do not convert. It quotes no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PropertyError(String);

impl Credentials {
    /// Reads librdkafka's properties; the last value of a name wins, and unrelated names are ignored. No property
    /// holds a token, so OAUTHBEARER needs `token`.
    pub fn from_kafka_properties<'a>(
        properties: impl IntoIterator<Item = (&'a str, &'a str)>,
        token: Option<Secret>,
    ) -> Result<Self, PropertyError> {
        let mut values = BTreeMap::new();
        for (name, value) in properties {
            values.insert(
                if name == "sasl.mechanisms" {
                    "sasl.mechanism"
                } else {
                    name
                },
                value,
            );
        }

        let protocol = values
            .get("security.protocol")
            .unwrap_or(&"plaintext")
            .to_ascii_lowercase();
        let (has_sasl, has_tls) = match protocol.as_str() {
            "plaintext" => (false, false),
            "ssl" => (false, true),
            "sasl_plaintext" => (true, false),
            "sasl_ssl" => (true, true),
            _ => {
                return Err(refuse(
                    "security.protocol must be plaintext, ssl, sasl_plaintext or sasl_ssl",
                ));
            }
        };

        Ok(Self {
            tls: if has_tls {
                Some(parse_tls(&values)?)
            } else {
                None
            },
            sasl: if has_sasl {
                Some(parse_sasl(&values, token)?)
            } else {
                None
            },
        })
    }

    /// The properties for librdkafka; none for plaintext. It takes a token only from its refresh callback.
    pub fn kafka_properties(&self) -> Vec<(&'static str, Secret)> {
        let mut properties = Vec::new();
        if *self != Self::default() {
            properties.push(("security.protocol", self.protocol().into()));
        }

        let tls = self.tls.clone().unwrap_or_default();
        for (name, path) in [
            ("ssl.ca.location", tls.ca),
            ("ssl.certificate.location", tls.cert),
            ("ssl.key.location", tls.key),
            ("ssl.crl.location", tls.crl),
        ] {
            properties.extend(path.map(|path| (name, Secret::new(path.to_string_lossy()))));
        }
        for (name, text) in [
            ("ssl.ca.pem", tls.inline.ca),
            ("ssl.certificate.pem", tls.inline.cert),
            ("ssl.key.pem", tls.inline.key),
        ] {
            properties.extend(text.map(|text| (name, text)));
        }

        if let Some(sasl) = &self.sasl {
            properties.push(("sasl.mechanism", sasl.mechanism().name().into()));
        }
        if let Some(Sasl::Password { user, password, .. }) = &self.sasl {
            properties.push(("sasl.username", user.as_str().into()));
            properties.push(("sasl.password", password.clone()));
        }

        properties
    }

    /// The text of a properties file for the Java client and Kafka's tools. It contains the key and the certificate.
    pub fn java_properties(&self) -> Result<Secret, PropertyError> {
        let mut text = String::new();
        let mut add = |name: &str, value: &str| text.extend([name, "=", &escape_java(value), "\n"]);
        add("security.protocol", &self.protocol().to_ascii_uppercase());
        let tls = self.tls.clone().unwrap_or_default();
        if let Some(ca) = &tls.ca {
            add("ssl.truststore.type", "PEM");
            add("ssl.truststore.location", &ca.to_string_lossy());
        } else if let Some(ca) = &tls.inline.ca {
            add("ssl.truststore.type", "PEM");
            add("ssl.truststore.certificates", ca.expose());
        }

        let [cert, key, ..] = tls.read();
        let cert = cert.map_err(|error| refuse(error.to_string()))?;
        let key = key.map_err(|error| refuse(error.to_string()))?;
        if let (Some(cert), Some(key)) = (cert, key) {
            add("ssl.keystore.type", "PEM");
            add("ssl.keystore.certificate.chain", cert.text());
            add("ssl.keystore.key", key.text());
        }

        match &self.sasl {
            None => {}
            Some(Sasl::Token(_)) => {
                return Err(refuse(
                    "no property of the Java client holds a token; use a password or a certificate",
                ));
            }
            Some(Sasl::Password {
                mechanism,
                user,
                password,
            }) => {
                let module = match mechanism {
                    Mechanism::Plain => "plain.PlainLoginModule",
                    _ => "scram.ScramLoginModule",
                };
                let [user, password] = [user, password.expose()]
                    .map(|text| text.replace('\\', "\\\\").replace('"', "\\\""));
                add("sasl.mechanism", mechanism.name());
                add(
                    "sasl.jaas.config",
                    &format!(
                        "org.apache.kafka.common.security.{module} required username=\"{user}\" password=\"{password}\";"
                    ),
                );
            }
        }

        Ok(Secret::new(text))
    }
}

fn parse_tls(values: &BTreeMap<&str, &str>) -> Result<TlsFiles, PropertyError> {
    if let Some(name) = UNSUPPORTED.iter().find(|name| values.contains_key(**name)) {
        return Err(refuse(format!(
            "{name} is not supported; name unencrypted PEM files in ssl.ca.location, ssl.certificate.location and ssl.key.location"
        )));
    }

    let path = |name: &str| values.get(name).map(PathBuf::from);
    let pem = |name: &str| values.get(name).map(|text| restore_line_breaks(text));
    Ok(TlsFiles {
        cert: path("ssl.certificate.location"),
        key: path("ssl.key.location"),
        // For librdkafka, `probe` means the system's CAs.
        ca: path("ssl.ca.location").filter(|path| path.as_os_str() != "probe"),
        crl: path("ssl.crl.location"),
        inline: InlinePem {
            cert: pem("ssl.certificate.pem"),
            key: pem("ssl.key.pem"),
            ca: pem("ssl.ca.pem"),
        },
    })
}

/// PEM that continues over several lines of a properties file arrives as one line.
fn restore_line_breaks(pem: &str) -> Secret {
    const DASHES: &str = "-----";

    let mut text = String::with_capacity(2 * pem.len());
    for part in pem.split(DASHES) {
        if part.starts_with("BEGIN ") || part.starts_with("END ") {
            text.extend([DASHES, part, DASHES, "\n"]);
        } else {
            text.extend(part.split_whitespace().flat_map(|line| [line, "\n"]));
        }
    }
    Secret::new(text)
}

fn parse_sasl(values: &BTreeMap<&str, &str>, token: Option<Secret>) -> Result<Sasl, PropertyError> {
    let required = |name: &str| {
        values
            .get(name)
            .copied()
            .ok_or_else(|| refuse(format!("SASL needs {name}")))
    };
    match required("sasl.mechanism")?.parse::<Mechanism>() {
        Err(unknown) => Err(refuse(format!("sasl.mechanism: {unknown}"))),
        Ok(Mechanism::OauthBearer) => token
            .map(Sasl::Token)
            .ok_or_else(|| refuse("OAUTHBEARER needs a token")),
        Ok(mechanism) => Ok(Sasl::Password {
            mechanism,
            user: required("sasl.username")?.to_owned(),
            password: required("sasl.password")?.into(),
        }),
    }
}

/// Java reads a properties file as Latin-1.
fn escape_java(value: &str) -> String {
    value
        .encode_utf16()
        .map(|unit| match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') if byte != b'\\' => char::from(byte).to_string(),
            _ => format!("\\u{unit:04x}"),
        })
        .collect()
}

fn refuse(problem: impl Into<String>) -> PropertyError {
    PropertyError(problem.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn properties_convert_both_ways(has_tls: bool, login in 0..5_usize, user in ".*", password in ".*") {
            let token = Secret::new("token");
            let credentials = Credentials {
                tls: has_tls.then(|| TlsFiles { ca: Some("ca.crt".into()), ..TlsFiles::default() }),
                sasl: Mechanism::ALL.get(login).map(|&mechanism| match mechanism {
                    Mechanism::OauthBearer => Sasl::Token(token.clone()),
                    _ => Sasl::Password { mechanism, user, password: password.into() },
                }),
            };
            let properties = credentials.kafka_properties();
            let exposed = properties.iter().map(|(name, value)| (*name, value.expose()));
            prop_assert_eq!(Credentials::from_kafka_properties(exposed, Some(token)), Ok(credentials));
        }
    }

    #[test]
    fn a_missing_or_unsupported_property_is_named() {
        for (protocol, property, expected) in [
            ("tls", ("acks", "1"), "security.protocol must be"),
            (
                "SSL",
                ("ssl.key.password", "x"),
                "ssl.key.password is not supported",
            ),
            (
                "sasl_ssl",
                ("sasl.mechanisms", "PLAIN"),
                "SASL needs sasl.username",
            ),
            (
                "sasl_ssl",
                ("sasl.mechanism", "GSSAPI"),
                "unknown SASL mechanism",
            ),
        ] {
            let parsed = Credentials::from_kafka_properties(
                [("security.protocol", protocol), property],
                None,
            );
            assert!(parsed.unwrap_err().0.contains(expected), "{expected}");
        }
    }

    #[test]
    fn a_password_is_escaped_for_java_and_leaves_by_http_only_over_tls() {
        let mut credentials = Credentials {
            tls: None,
            sasl: Some(Sasl::scram("a", "\"é".into())),
        };
        let text = credentials.java_properties().unwrap();
        assert!(
            text.expose()
                .ends_with("username=\"a\" password=\"\\u005c\"\\u00e9\";\n")
        );
        assert_eq!(credentials.authorization(), None);

        credentials.tls = Some(TlsFiles::default());
        assert_eq!(
            credentials.authorization().unwrap().expose(),
            "Basic YToiw6k="
        );
    }
}

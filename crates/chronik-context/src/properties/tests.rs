//! Tests of both dialects of client properties.

use chronik_security::credentials::Sasl;
use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn a_login_survives_the_escapes_of_java(user in ".+", password in ".+") {
        let sasl = Some(Sasl::scram(&user, password.as_str().into()));
        let text = Credentials { tls: None, sasl }.java_properties().unwrap();
        let properties = Properties::parse(text.expose()).unwrap();
        prop_assert_eq!(properties.get("sasl.username"), Some(user.as_str()));
        prop_assert_eq!(properties.get("sasl.password"), Some(password.as_str()));
    }

    #[test]
    fn a_password_of_librdkafka_is_literal_and_never_quoted(password in "pw-[!-~]{8,20}") {
        let properties = Properties::parse(&format!("sasl.password={password}\nacks=1")).unwrap();
        prop_assert_eq!(properties.get("sasl.password"), Some(password.as_str()));
        let problem = Properties::parse(&format!("sasl.password {password}")).unwrap_err();
        prop_assert_eq!(problem, "line 1 is not KEY=VALUE");
    }

    #[test]
    fn no_text_causes_a_panic(text in r#"(sasl\.jaas\.config=)?[a0ué=:;#"' \n\\]{0,40}"#) {
        _ = Properties::parse(&text);
    }
}

#[test]
fn a_java_file_with_continued_lines_is_translated() {
    let text = r#"
        ! A comment does not continue \
        security.protocol : SASL_SSL
        sasl.login.callback.handler.class=org.example.Handler
        sasl.jaas.config= \
          org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
            clientId='console' scope = kafka \
            extension_logicalCluster="lkc-1" extension_identityPoolId='pool-2' ;
        ssl.truststore.certificates=-----BEGIN CERTIFICATE----- \
          AAAA \
          -----END CERTIFICATE-----
    "#;
    let properties = Properties::parse(text).unwrap();

    assert_eq!(properties.get(CLIENT_ID), Some("console"));
    assert_eq!(properties.get(SCOPE), Some("kafka"));
    assert_eq!(
        properties.sasl_extensions().unwrap()[1],
        ("identityPoolId".to_owned(), "pool-2".to_owned())
    );
    let tls = properties.tls(&Access::default()).unwrap().unwrap();
    assert_eq!(
        tls.inline.ca.unwrap().expose(),
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    );
}

#[test]
fn only_an_unknown_security_property_is_an_error() {
    assert!(Properties::parse("linger.ms=5\nssl.endpoint.identification.algorithm=").is_ok());
    assert!(
        Properties::parse("security.protcol=SSL")
            .unwrap_err()
            .contains("security.protcol")
    );
    assert!(parse_flag("linger.ms=5").is_err());
    assert!(
        !parse_flag("ssl.keystore.key=hunter2")
            .unwrap_err()
            .to_string()
            .contains("hunter2")
    );
}

#[test]
fn a_binary_key_store_is_refused_unless_a_flag_replaces_it() {
    let properties =
        Properties::parse("security.protocol=SSL\nssl.keystore.location=a.jks\nssl.key.password=x")
            .unwrap();
    assert!(
        properties
            .tls(&Access::default())
            .unwrap_err()
            .hint
            .contains("-srckeystore a.jks")
    );

    let flags = Access {
        tls_cert: Some("client.pem".to_owned()),
        ..Access::default()
    };
    assert_eq!(properties.tls(&flags).unwrap(), flags.tls_files());
}

#[test]
fn a_login_is_sent_in_the_clear_only_if_the_file_says_so() {
    let flags = Access {
        command_config: Some("client.properties".to_owned()),
        token_from: Some("env:TOKEN".to_owned()),
        ..Access::default()
    };
    let tls = |text: &str, flags: &Access| Properties::parse(text).unwrap().tls(flags);

    assert!(tls("securty.protocol=SASL_SSL", &flags).is_err());
    assert!(tls("ssl.ca.location=ca.pem", &Access::default()).is_err());
    assert!(tls("security.protocol=SASL_PLAINTEXT", &flags).is_ok());
    assert!(tls("bootstrap.servers=a:1", &Access::default()).is_ok());
}

#[test]
fn misspelled_bootstrap_servers_do_not_select_the_current_context() {
    for name in [
        "bootstrap.server",
        "boostrap.servers",
        "KAFKA_BOOTSTRAP_SERVERS",
    ] {
        assert!(Properties::parse(&format!("{name}=a:1")).is_err());
        assert!(Properties::parse(&format!("{name}=a:1\nbootstrap.servers=a:1")).is_ok());
    }
}

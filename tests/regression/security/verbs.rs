//! The security commands of `chronikctl`, from the creation of a user to its deletion.

use std::fs;

use serde_json::json;

use crate::support::home::{Home, find_files_with};
use crate::support::security::secured_broker;

const PASSWORDS: [&str; 2] = ["planted-first-password", "planted-second-password"];
const AS_ALICE: &str = "--sasl-user alice --password-from file:first";
const AS_TOKEN: &str = "-c token";

#[test]
fn the_security_commands_grant_and_revoke_access_and_leak_no_secret() {
    let home = Home::new();
    let (mut broker, security) = secured_broker(|options| options.with("log.level", "debug"));
    fs::copy(security.ca(), home.path("ca.crt")).unwrap();
    fs::copy(security.password_file(), home.path("admin")).unwrap();
    fs::write(home.path("first"), PASSWORDS[0]).unwrap();
    fs::write(home.path("second"), PASSWORDS[1]).unwrap();
    let cluster = format!(
        "--admin {} --server {} --tls-ca ca.crt",
        broker.admin_address().unwrap(),
        broker.bootstrap()
    );
    home.succeed(&format!(
        "context add admin {cluster} --sasl-user admin --password-from file:admin"
    ));
    home.succeed(&format!(
        "context add token {cluster} --token-from file:token"
    ));
    home.succeed("topic create orders -p 1 -r 1 --yes");

    home.succeed("user create alice --password-file first --yes");
    home.fail(
        "user create alice --password-file second --yes",
        1,
        "exists already",
    );
    assert!(home.succeed("user list").contains("alice"));
    check_acls(&home);
    check_quotas(&home);
    let token = check_roles_and_tokens(&home);

    // The new password ends the access that the verification would need.
    home.succeed(&format!(
        "user set-password alice --password-file second --yes {AS_ALICE}"
    ));
    home.succeed("whoami --sasl-user alice --password-from file:second");
    home.fail(&format!("whoami {AS_ALICE}"), 1, "check the password");
    home.succeed("role delete alice --yes");
    home.succeed("user delete alice --yes");
    assert!(!home.succeed("user list").contains("alice"));

    broker.stop().unwrap();
    let secrets = [PASSWORDS[0], PASSWORDS[1], token.trim_end()];
    let journal = fs::read_to_string(home.path(".local/state/chronik/journal.jsonl")).unwrap();
    assert!(journal.contains(r#""token","create""#), "{journal}");
    assert_eq!(
        find_files_with(&secrets, &home.path("")),
        ["first", "second", "token"].map(|name| home.path(name))
    );
    assert!(broker.log().starts_with(broker.dir()));
    let leaks = find_files_with(&secrets, broker.dir());
    assert!(leaks.is_empty(), "{leaks:?}");
    let errors = broker.unexpected_errors(&[]).unwrap();
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn access_is_managed_through_the_kafka_port_and_journalled_with_its_values() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    fs::copy(security.ca(), home.path("ca.crt")).unwrap();
    fs::copy(security.password_file(), home.path("admin")).unwrap();
    fs::write(home.path("first"), PASSWORDS[0]).unwrap();
    fs::write(home.path("second"), PASSWORDS[1]).unwrap();
    let login = format!(
        "-b {} --tls-ca ca.crt --sasl-user admin --password-from file:admin",
        broker.bootstrap()
    );
    home.succeed(&format!("context add kafka {login} --admin none"));
    home.succeed(&format!("context add discovered {login}"));

    home.succeed("user create alice --password-file first --yes");
    home.fail(
        &format!("acl list {AS_ALICE}"),
        1,
        "Describe on the cluster",
    );
    home.succeed("acl create --allow alice --operation alter --cluster --yes");

    // Alice has no role, so her ACL counts also where the admin port is found.
    let as_alice = format!("-c discovered {AS_ALICE}");
    home.succeed(&format!(
        "acl create --allow bob --producer --topic t --yes {as_alice}"
    ));
    assert!(
        home.succeed(&format!("acl list {as_alice}"))
            .contains("bob")
    );
    home.succeed(&format!("acl delete --principal bob --yes {as_alice}"));
    for lockout in [
        "acl delete --principal alice",
        "acl create --deny * --operation all --cluster",
        "user delete alice",
    ] {
        home.fail(&format!("{lockout} --yes {as_alice}"), 11, "OWN_ACCESS");
    }

    // The old password must not live on in the other mechanism.
    home.succeed(&format!(
        "user set-password alice --password-file second --mechanism SCRAM-SHA-512 --yes {AS_ALICE}"
    ));
    assert_eq!(
        home.data("user list")["users"][1]["credentials"],
        json!([{ "mechanism": "SCRAM-SHA-512", "iterations": 4096 }])
    );
    home.succeed("user delete alice --yes");

    check_quotas(&home);
    let write = &home.data("journal -n 1")["entries"][0]["writes"][0];
    assert_eq!(write["target"]["key"], "producer_byte_rate");
    assert_eq!(write["before"], 1_048_576.0);
    assert!(write["after"].is_null(), "{write}");
    assert_eq!(
        find_files_with(&PASSWORDS, &home.path("")),
        ["first", "second"].map(|name| home.path(name))
    );
}

fn check_acls(home: &Home) {
    let produce = format!("produce orders --file input {AS_ALICE}");
    home.fail(&produce, 1, " can-i");
    home.fail(
        &format!("can-i write topic:orders {AS_ALICE}"),
        10,
        "no ACL allows it",
    );
    home.succeed("acl create --allow alice --producer --topic orders --yes");
    home.succeed(
        "acl create --allow User:alice --consumer --topic ord --group bill --prefixed --yes",
    );
    home.succeed(&produce);
    assert_records_eq!(
        home.succeed(&format!("consume orders --group billing {AS_ALICE}")),
        "hello\n"
    );
    let count = |flags: &str| {
        home.data(&format!("acl list {flags}"))["acls"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(count("--allow alice --topic orders"), 3);
    assert_eq!(count("--allow alice --topic orders --match"), 5);

    // The suggested command runs as printed.
    let denied = home.finish(&mut home.command("can-i describe cluster --principal alice"));
    let (_, grant) = denied.stdout.trim_end().split_once("chronikctl ").unwrap();
    home.succeed(&format!("{grant} --yes"));
    home.succeed("can-i describe cluster --principal alice");

    home.succeed("acl create --deny alice --operation write --topic * --yes");
    home.fail(&produce, 1, "authorization failed");
    home.succeed("security mode audit --yes");
    home.fail(
        "can-i write topic:orders --principal alice",
        10,
        "deny User:alice write on topic *",
    );
    home.fail(
        "can-i write topic:orders --principal alice",
        10,
        "mode is audit",
    );
    home.succeed(&produce);
    home.succeed("security mode enforce --yes");
    assert!(
        home.succeed("security status")
            .contains("authorization mode enforce: 2 users")
    );

    home.fail("acl delete --yes", 2, "every ACL");
    assert!(
        home.succeed("acl delete --principal alice --yes")
            .contains("deleted 8 ACLs")
    );
    assert_eq!(count("--principal alice"), 0);
}

fn check_quotas(home: &Home) {
    home.succeed("quota set --user alice --default client-id producer_byte_rate=1MiB/s --yes");
    let quotas = home.data("quota list --user alice");
    assert_eq!(
        quotas["quotas"][0]["values"],
        json!({ "producer_byte_rate": 1_048_576.0 })
    );
    home.succeed("quota delete --user alice --default client-id --yes");
    assert_eq!(home.data("quota list")["quotas"], json!([]));
}

/// Leaves alice with the admin role, and returns a revoked token.
fn check_roles_and_tokens(home: &Home) -> String {
    // Not through the transcript, which is searched for the token.
    let created = home
        .command("token create ci --user alice --expires-in 1h --yes")
        .output()
        .unwrap();
    let token = String::from_utf8(created.stdout).unwrap();
    let notes = String::from_utf8(created.stderr).unwrap();
    assert!(
        created.status.success() && token.lines().count() == 1,
        "{notes}"
    );
    assert!(notes.contains(" role set User:alice viewer") && !notes.contains(token.trim_end()));

    fs::write(home.path("token"), &token).unwrap();
    let caller = home.data(&format!("whoami {AS_TOKEN}"));
    assert!(
        caller["principal"] == "User:alice" && caller["role"].is_null(),
        "{caller}"
    );

    home.succeed("role set User:alice viewer --yes");
    home.succeed(&format!("security status {AS_TOKEN}"));
    home.fail(&format!("user list {AS_TOKEN}"), 1, "admin role");
    home.succeed("role set alice admin --yes");
    assert!(home.succeed("role list").contains("User:alice"));

    home.fail(
        &format!("role delete alice --yes {AS_TOKEN}"),
        11,
        "OWN_ACCESS",
    );
    assert!(home.succeed("token list").contains("valid"));

    home.fail(
        &format!("token delete {} --yes", token.trim_end()),
        2,
        "give its name",
    );
    home.succeed("token delete ci --yes");
    home.fail(&format!("whoami {AS_TOKEN}"), 1, "get a new token");
    token
}

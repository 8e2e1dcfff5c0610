//! `chronikctl` changes only what its plan has shown, and does not vouch for what ACLs hide from it.

use std::fs;

use chronik_local::wait;

use crate::support::ctl::CHANGE_BOUND;
use crate::support::home::Home;
use crate::support::security::secured_broker;
use crate::support::tolerant_options;

#[test]
fn no_address_leads_a_change_to_another_cluster() {
    let home = Home::new();
    let mut local = tolerant_options(&home.dir).cluster(1).unwrap();
    local.start().unwrap();
    home.succeed(&format!("context add local -b {}", local.bootstrap()));
    home.check_round_trip();

    let remote_home = Home::new();
    let options = tolerant_options(&remote_home.dir).with("cluster.id", "remote");
    let mut remote = options.cluster(1).unwrap();
    remote.start().unwrap();
    let kafka = remote.bootstrap();
    let admin = remote.node(1).admin_address().unwrap();
    home.succeed(&format!(
        "topic create greetings -p 1 -r 1 --yes -b {kafka}"
    ));

    home.fail(
        &format!("topic delete greetings --checks=warn --yes -c local -b {kafka}"),
        11,
        "belongs to cluster remote",
    );
    home.fail(
        &format!("topic list --admin {admin} -b {}", local.bootstrap()),
        11,
        "two clusters",
    );

    // This is how a broker that advertises localhost:9092 looks through a forwarded port.
    remote.stop().unwrap();
    remote
        .node_mut(1)
        .set("kafka.advertised", &local.bootstrap());
    remote.spawn(&[1]).unwrap();
    wait::until("the new advertised address", CHANGE_BOUND, || {
        let nodes =
            home.finish(&mut home.command(&format!("node list -o json --admin none -b {kafka}")));
        nodes.stdout.find(&local.bootstrap())
    })
    .unwrap();
    home.fail(
        &format!("topic delete greetings --checks=warn --yes -b {kafka}"),
        3,
        "not to cluster remote",
    );
    assert_records_eq!(home.succeed("consume greetings"), "hello\n");

    local.stop().unwrap();
    remote.stop().unwrap();
}

#[test]
fn records_that_the_operator_did_not_mean_are_kept() {
    let home = Home::new();
    let mut cluster = tolerant_options(&home.dir).cluster(1).unwrap();
    cluster.start().unwrap();
    home.succeed(&format!("context add local -b {}", cluster.bootstrap()));
    home.check_round_trip();

    home.fail(
        "topic trim greetings --before 1700000000000 --yes",
        2,
        "@EPOCH_MS",
    );

    home.succeed("group seek readers --topic greetings --to start --yes");
    home.fail(
        "topic delete __consumer_offsets --yes",
        11,
        "INTERNAL_TOPIC",
    );

    // A name cannot erase a line of the plan.
    home.fail(
        "group seek a\x1b[2K --topic greetings --to end",
        4,
        r"group a\u001b[2K",
    );

    for line in [
        "topic delete greetings --checks=warn",
        "topic trim greetings --before end",
        "topic alter greetings --set retention.ms=1h",
    ] {
        let output = home.confirm_after(line, || {
            home.succeed("topic delete greetings --checks=warn --yes");
            home.check_round_trip();
        });
        assert!(output.contains("has been recreated"), "{line}: {output}");
        assert_records_eq!(home.succeed("consume greetings"), "hello\n");
    }
    cluster.stop().unwrap();
}

#[test]
fn a_check_is_unknown_while_acls_hide_groups_or_topics() {
    let home = Home::new();
    let (broker, security) = secured_broker(|options| options);
    let properties = security.admin().java_properties().unwrap();
    fs::write(home.path("admin.properties"), properties.expose()).unwrap();
    fs::write(home.path("password"), "the-password-of-the-monitor").unwrap();
    home.succeed(&format!(
        "context add local -F admin.properties -b {}",
        broker.bootstrap()
    ));
    home.succeed("user create monitor --password-file password --yes");
    let check = "check groups --admin none --sasl-user monitor --password-from file:password";

    home.succeed("acl create --allow monitor --operation describe --topic * --cluster --yes");
    home.fail(check, 3, "Describe on all groups");

    home.succeed("acl create --allow monitor --operation describe --group * --yes");
    home.succeed("acl create --deny stranger --operation all --topic pay --group pay --yes");
    home.succeed(check);

    home.succeed("acl create --deny monitor --operation describe --group pay --yes");
    home.fail(check, 3, "Describe on all groups");
    home.succeed("acl create --deny monitor --operation all --topic hr- --prefixed --yes");
    home.fail(check, 3, "Describe on all topics");
    broker.finish();
}

//! The programs behind `kafka-acls.sh` and `kafka-configs.sh` manage ACLs, users and quotas.

use std::fs;

use chronik_client::ClientError;
use chronik_local::{Security, kafka, probe};

use crate::support::security::{connector, log_in, secured_broker};
use crate::support::{Broker, drive};

#[test]
#[ignore = "full: needs Kafka's tools"]
fn kafka_acls_adds_lists_and_removes_acls() {
    let tools = Tools::start();
    let acls = |arguments: &str| tools.run("org.apache.kafka.tools.AclCommand", arguments);
    let list = |filter: &str| parse_acls(&acls(&format!("--list --principal User:dave {filter}")));
    tools.configs("--alter --user dave --add-config SCRAM-SHA-256=[password=dave-secret]");
    let dave = connector(&tools.security.user("dave", "dave-secret"));
    let dave = probe::Endpoint::new(tools.broker.kafka_address(), &dave);
    let create = |topic: &str| probe::create_topic(&dave, topic, 1, 1).unwrap();

    acls("--add --allow-principal User:dave --producer --consumer --topic orders --group readers");
    acls(
        "--add --allow-principal User:dave --operation Create --topic ord --resource-pattern-type prefixed",
    );
    acls("--add --deny-principal User:dave --deny-host 127.0.0.1 --operation All --topic ordeal");
    let all = [
        "GROUP readers LITERAL * READ ALLOW",
        "TOPIC ord PREFIXED * CREATE ALLOW",
        "TOPIC ordeal LITERAL 127.0.0.1 ALL DENY",
        "TOPIC orders LITERAL * CREATE ALLOW",
        "TOPIC orders LITERAL * DESCRIBE ALLOW",
        "TOPIC orders LITERAL * READ ALLOW",
        "TOPIC orders LITERAL * WRITE ALLOW",
    ];
    assert_eq!(list(""), all);
    assert_eq!(
        list("--topic ordeal --resource-pattern-type match"),
        all[1..3]
    );
    assert_eq!(
        ["orders", "ordinal", "ordeal", "other"].map(create),
        [0, 0, 29, 29]
    );

    acls("--remove --force --allow-principal User:dave --producer --topic orders");
    acls("--remove --force --topic ord --resource-pattern-type prefixed");
    assert_eq!(list(""), [all[0], all[2], all[5]]);
    assert_eq!(create("ordinary"), 29);
    tools.broker.finish();
}

#[test]
#[ignore = "full: needs Kafka's tools"]
fn kafka_configs_adds_lists_and_removes_users_and_quotas() {
    let tools = Tools::start();
    let dave = || {
        log_in(
            tools.broker.kafka_address(),
            &tools.security.user("dave", "dave-secret"),
        )
    };

    // The entity, the filter that finds it, the setting, and the end of its line in a listing.
    let settings = [
        (
            "--user dave",
            "--entity-type users",
            "SCRAM-SHA-256=[iterations=8192,password=dave-secret]",
            "'dave' are SCRAM-SHA-256=iterations=8192",
        ),
        (
            "--user erin",
            "--user erin",
            "producer_byte_rate=1048576",
            "'erin' are producer_byte_rate=1048576.0",
        ),
        (
            "--user erin --client-defaults",
            "--entity-type users --entity-type clients",
            "consumer_byte_rate=2097152",
            "'erin', the default client-id are consumer_byte_rate=2097152.0",
        ),
        (
            "--client billing",
            "--entity-type clients",
            "request_percentage=50",
            "'billing' are request_percentage=50.0",
        ),
        (
            "--ip 192.0.2.1",
            "--entity-type ips",
            "connection_creation_rate=10",
            "'192.0.2.1' are connection_creation_rate=10.0",
        ),
    ];

    let is_listed = |filter: &str, end: &str| {
        let listing = tools.configs(&format!("--describe {filter}"));
        listing.lines().any(|line| line.ends_with(end))
    };
    for (entity, filter, setting, end) in settings {
        tools.configs(&format!("--alter {entity} --add-config {setting}"));
        assert!(is_listed(filter, end), "{setting}");
    }

    dave().unwrap();
    for (entity, filter, setting, end) in settings {
        let (key, _) = setting.split_once('=').unwrap();
        tools.configs(&format!("--alter {entity} --delete-config {key}"));
        assert!(!is_listed(filter, end), "{setting}");
    }

    assert!(matches!(dave(), Err(ClientError::Authentication(_))));
    tools.broker.finish();
}

struct Tools {
    broker: Broker,
    security: Security,
}

impl Tools {
    fn start() -> Self {
        let (broker, security) = secured_broker(|options| options);
        let properties = security.admin().java_properties().unwrap();
        fs::write(broker.dir().join("admin.properties"), properties.expose()).unwrap();
        Self { broker, security }
    }

    fn run(&self, class: &str, arguments: &str) -> String {
        let mut tool = kafka::tool(self.broker.dir(), class).unwrap();
        // The tool sends a few requests and exits. On a busy machine, the JVM's optimizing compiler took so much of
        // its CPU time that the login timed out.
        tool.env("JDK_JAVA_OPTIONS", "-XX:TieredStopAtLevel=1");
        tool.args([
            "--bootstrap-server",
            &self.broker.bootstrap(),
            "--command-config",
        ])
        .arg(self.broker.dir().join("admin.properties"))
        .args(arguments.split_whitespace());
        drive(arguments, &mut tool)
    }

    fn configs(&self, arguments: &str) -> String {
        self.run("kafka.admin.ConfigCommand", arguments)
    }
}

/// Returns the values of each resource and entry in a listing, without the principal, sorted.
fn parse_acls(listing: &str) -> Vec<String> {
    let mut resource = String::new();
    let mut acls = Vec::new();
    for line in listing.lines() {
        let values = line
            .split([',', ')'])
            .filter_map(|field| Some(field.split_once('=')?.1));
        let values: Vec<&str> = values.collect();
        if line.contains("ResourcePattern(") {
            resource = values.join(" ");
        } else if line.contains("(principal=") {
            acls.push(format!("{resource} {}", values[1..].join(" ")));
        }
    }

    acls.sort();
    acls
}

//! Every pattern that the broker compiles may have the `\Q..\E` of Java's `Pattern.quote`.

use chronik_client::requests::new_topic;
use chronik_client::text;
use chronik_local::wait;
use chronik_security::principal::Rules;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId, ListTransactionsRequest};

use crate::support::Broker;
use crate::support::security::TIMEOUT;
use crate::support::topics::create;
use crate::support::transactional_producer::{GROUP_KEY, Producer};
use crate::support::wire::Wire;

const PATTERN: &str = r"\Qshop.\E.*";

#[test]
fn subscriptions_and_transaction_filters_take_a_quoted_part_literally() {
    let broker = Broker::start();
    let mut wire = Wire::connect(&broker);
    create(&mut wire, new_topic("shop.orders", 2, 1, &[]));
    create(&mut wire, new_topic("shop-orders", 1, 1, &[]));
    let client = Producer::start(&[&*broker], "shop.orders", "shop.orders");
    Producer::start(&[&*broker], "shop-orders", "shop-orders");

    let list =
        ListTransactionsRequest::default().with_transactional_id_pattern(Some(text(PATTERN)));
    let listed = client
        .call(2, &list, |response| response.error_code)
        .unwrap();
    assert_eq!(listed.transaction_states.len(), 1);
    assert_eq!(listed.transaction_states[0].transactional_id, client.name);

    client.find_coordinator(GROUP_KEY, "group");
    let mut heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("group")))
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_regex(Some(text(PATTERN)))
        .with_topic_partitions(Some(Vec::new()));
    let assigned = wait::until("an assignment", TIMEOUT, || {
        let response = client
            .call(1, &heartbeat, |response| response.error_code)
            .unwrap();
        heartbeat.member_epoch = response.member_epoch;
        response
            .assignment
            .filter(|assignment| !assignment.topic_partitions.is_empty())
    });
    let topics = assigned.unwrap().topic_partitions;
    assert_eq!(topics.len(), 1);
    assert_eq!(topics[0].partitions.len(), 2);
    broker.finish();
}

#[test]
fn principal_mapping_rules_take_a_quoted_part_literally() {
    let rules: Rules = r"RULE:CN=(.*)\Q.example\E/$1/".parse().unwrap();
    assert_eq!(rules.map("CN=shop.example").unwrap(), "shop");
    assert!(rules.map("CN=shop-example").is_err());
}

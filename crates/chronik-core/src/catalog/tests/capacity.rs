//! The limits on the catalog's size, and each user's share of it.

use super::topic;
use crate::catalog::capacity::POOL_BYTES;
use crate::catalog::{
    BucketChange, Catalog, CatalogError, Command, GroupKey, NewTopic, Outcome, Owner, TopicOutcome,
};
use crate::ids::NodeId;
use crate::security::Principal;

const LONG_KEY: &str = "leader.replication.throttled.replicas";

fn user(name: &str) -> Owner {
    Owner::User(Principal::user(name))
}

fn apply(catalog: &mut Catalog, command: Command) -> Result<(), CatalogError> {
    match catalog.apply(command) {
        Outcome::Rejected(error) => Err(error),
        Outcome::Topics(mut outcomes) => match outcomes.remove(0) {
            TopicOutcome::Rejected(error) => Err(error),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

fn create(owner: Owner, topic: NewTopic) -> Command {
    Command::CreateTopics {
        owner,
        topics: vec![topic],
        max_partitions: 8000,
    }
}

fn extend(owner: Owner, name: &str, present: u32, added: u32) -> Command {
    Command::AddPartitions {
        owner,
        topic: topic(name, 0).id,
        total: present + added,
        replicas: vec![vec![NodeId(1)]; added as usize],
        max_partitions: 8000,
    }
}

fn set_long_config(owner: Owner, name: &str, bytes: usize) -> Command {
    Command::SetConfigs {
        owner,
        topic: topic(name, 0).id,
        changes: vec![(LONG_KEY.to_owned(), Some("x".repeat(bytes)))],
    }
}

fn create_large(owner: Owner, number: usize) -> Command {
    let mut topic = topic(&format!("large-{number}"), 1);
    topic.configs = vec![(LONG_KEY.to_owned(), "x".repeat(30_000))];
    create(owner, topic)
}

fn configure_large_group(owner: Owner, number: usize) -> Command {
    Command::SetGroupConfigs {
        owner,
        group: format!("{number}{}", "x".repeat(30_000)),
        changes: vec![(GroupKey::SessionTimeout, Some(7000))],
    }
}

/// Applies commands until one is rejected, and returns why.
fn fill(catalog: &mut Catalog, command: impl Fn(usize) -> Command) -> CatalogError {
    (0..2000)
        .find_map(|number| apply(catalog, command(number)).err())
        .expect("the catalog has a limit")
}

/// Checks that the charges cover the encoding, and that a node that decodes the catalog arrives at the same charges.
fn assert_charges_are_right(catalog: &Catalog) {
    let encoded = catalog.encode();
    let fixed_bytes = Catalog::default().encode().len() + 16;
    assert!(encoded.len() <= catalog.usage().used + fixed_bytes);
    assert!(Catalog::decode(&encoded).unwrap() == *catalog);
}

#[test]
fn a_user_that_fills_its_share_leaves_room_for_others() {
    for command in [create_large, configure_large_group] {
        let mut catalog = Catalog::default();
        let error = fill(&mut catalog, |number| command(user("mallory"), number));
        assert!(matches!(error, CatalogError::ShareExceeded { .. }));
        assert!(catalog.usage().is_nearly_full());

        apply(&mut catalog, command(user("alice"), 9999)).unwrap();
        apply(&mut catalog, create(user("alice"), topic("shared", 1))).unwrap();

        // Nor can it go on at the expense of another topic's creator.
        let configure = set_long_config(user("mallory"), "shared", 32_000);
        apply(&mut catalog, configure).unwrap_err();
        apply(&mut catalog, extend(user("mallory"), "shared", 1, 1000)).unwrap_err();
        assert_charges_are_right(&catalog);
    }
}

#[test]
fn a_full_catalog_refuses_only_growth() {
    let mut catalog = Catalog::default();
    let full = CatalogError::Full { max: POOL_BYTES };
    assert_eq!(
        fill(&mut catalog, |number| create_large(Owner::Cluster, number)),
        full
    );
    assert_eq!(
        apply(&mut catalog, extend(Owner::Cluster, "large-0", 1, 1000)),
        Err(full)
    );

    let mut internal = topic("__internal", 1000);
    internal.internal = true;
    apply(&mut catalog, create(Owner::Cluster, internal)).unwrap();
    for name in ["large-0", "large-1", "large-2"] {
        apply(&mut catalog, set_long_config(user("alice"), name, 1)).unwrap();
    }

    apply(&mut catalog, create_large(Owner::Cluster, 9999)).unwrap();
    assert_charges_are_right(&catalog);
}

#[test]
fn a_deleted_topic_is_charged_until_its_objects_are_gone() {
    let mut catalog = Catalog::default();
    let id = topic("orders", 0).id;
    for command in [
        Command::ChangeBucket(BucketChange::Use),
        create(user("alice"), topic("orders", 2)),
        extend(user("bob"), "orders", 2, 3),
        set_long_config(user("carol"), "orders", 100),
        Command::DeleteTopics(vec![id]),
    ] {
        apply(&mut catalog, command).unwrap();
        assert_charges_are_right(&catalog);
    }
    assert_eq!(
        catalog.usage().largest.unwrap().tenant.as_str(),
        "User:carol"
    );

    catalog.apply(Command::ChangeBucket(BucketChange::Emptied(vec![id])));
    assert_eq!(catalog.usage().used, 0);
}

#[test]
fn without_a_quota_a_user_gets_a_fair_share_of_the_partitions() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, create(user("mallory"), topic("a", 7000))).unwrap();
    let error = apply(&mut catalog, extend(user("mallory"), "a", 7000, 1)).unwrap_err();
    assert!(matches!(
        error,
        CatalogError::TooManyUserPartitions { limit: 7000, .. }
    ));

    apply(&mut catalog, create(user("alice"), topic("b", 800))).unwrap();
    apply(&mut catalog, create(user("ANONYMOUS"), topic("c", 200))).unwrap();
}

#[test]
fn one_user_has_room_for_100_000_topics_with_ordinary_configs() {
    let mut ordinary = topic(&"n".repeat(80), 1);
    ordinary.partitions = vec![vec![NodeId(1), NodeId(2), NodeId(3)]];
    for (key, value) in [
        ("cleanup.policy", "compact,delete"),
        ("min.insync.replicas", "2"),
        ("segment.bytes", "1073741824"),
    ] {
        ordinary.configs.push((key.to_owned(), value.to_owned()));
    }

    let mut catalog = Catalog::default();
    apply(&mut catalog, create(user("deployment-pipeline"), ordinary)).unwrap();

    let mut usage = catalog.usage();
    usage.used *= 100_000;
    assert!(!usage.is_nearly_full(), "{usage:?}");
}

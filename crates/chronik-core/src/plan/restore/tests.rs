//! Tests of restore plans, and of the catalogs that they lead to.

use super::*;
use crate::catalog::topic_config::LogConfig;
use crate::catalog::{Command, Outcome, RestoreChange};
use crate::feature::FeatureLevel;
use crate::ids::HistoryId;
use crate::security::tests::{one_of_each_change, set_user};
use crate::security::{Founding, Principal, Role};

const NEW_ID: TopicId = TopicId([9; 16]);

/// A cluster of one node. The `number` tells its history and its administrator's password from those of others.
fn cluster(number: u8, administrator: &str) -> Catalog {
    let mut user = set_user(administrator);
    user.set[0].iterations += u32::from(number);

    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        cluster_id: "green".to_owned(),
        history_id: HistoryId([number; 16]),
        voters: vec![NodeId(1)],
        seen: Vec::new(),
        feature_level: FeatureLevel::V1,
        security: Founding {
            first_user: Some(user),
            ..Founding::default()
        },
    });
    catalog.nodes = crate::plan::tests::cluster(1, 0).nodes;
    catalog
}

fn backup() -> Catalog {
    let mut catalog = cluster(1, "root");
    for (id, change) in (1..).zip(one_of_each_change()) {
        catalog.apply(Command::ChangeSecurity { id, change });
    }

    let retention = ("retention.ms".to_owned(), Some("5".to_owned()));
    catalog.apply(Command::SetTopicDefaults(vec![retention]));
    catalog.apply(Command::TakeProducerIds { count: 1000 });
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![NewTopic {
            name: "orders".to_owned(),
            id: TopicId([1; 16]),
            internal: false,
            partitions: vec![vec![NodeId(1), NodeId(2), NodeId(3)]; 2],
            configs: Vec::new(),
        }],
        max_partitions: 100,
    });
    catalog
}

fn plan(catalog: &Catalog, topics: &[&str]) -> RestorePlan {
    plan_as(catalog, topics, None)
}

fn plan_as(catalog: &Catalog, topics: &[&str], new_name: Option<&str>) -> RestorePlan {
    let selection = Selection {
        source: RestoreSource {
            address: "s3://logs/green/1".to_owned(),
            backup_id: 7,
        },
        topics: topics.iter().map(ToString::to_string).collect(),
        new_name: new_name.map(str::to_owned),
        super_users: vec!["User:root".to_owned()],
        max_partitions: 100,
    };
    plan_restore(catalog, &backup(), &selection, |_| false, || NEW_ID).unwrap()
}

fn begin(catalog: &mut Catalog, plan: RestorePlan) -> Outcome {
    catalog.apply(Command::ChangeRestore(RestoreChange::Begin(Box::new(
        plan.restore,
    ))))
}

#[test]
fn the_new_cluster_keeps_its_administrator_and_gets_the_other_users() {
    let before = cluster(2, "alice");
    let mut catalog = before.clone();
    begin(&mut catalog, plan(&before, &[]));

    let security = &catalog.security;
    assert_eq!(
        security.credentials("alice"),
        before.security.credentials("alice")
    );
    assert_eq!(security.tokens().len(), 0, "the old alice had a token");
    assert_eq!(security.role(&Principal::user("root")), Some(Role::Admin));
    assert_eq!(security.quotas(), backup().security.quotas());
    assert_eq!(catalog.topic_defaults, backup().topic_defaults);
    assert!(catalog.next_producer_id() > backup().next_producer_id());

    // A repeated request must not bring back what was revoked since.
    let repeated = plan(&catalog, &[]);
    assert_eq!(repeated.begun, [NEW_ID]);
    assert!(repeated.restore.topics.is_empty() && repeated.restore.settings.is_none());
}

#[test]
fn a_single_topic_keeps_its_inherited_retention_which_applies_only_in_the_end() {
    let before = cluster(2, "alice");
    let mut catalog = before.clone();
    begin(&mut catalog, plan(&before, &["orders"]));
    assert_eq!(catalog.security, before.security);
    assert!(catalog.is_restoring_from(7));

    let retention_ms =
        |catalog: &Catalog| LogConfig::of(catalog.topic("orders").unwrap()).retention_ms;
    for from in [
        RestorePhase::Offsets,
        RestorePhase::Records,
        RestorePhase::Records,
        RestorePhase::RetentionPaused,
    ] {
        assert_eq!(retention_ms(&catalog), None);
        let topics = vec![NEW_ID];
        catalog.apply(Command::ChangeRestore(RestoreChange::Advance {
            topics,
            from,
        }));
    }
    assert_eq!(retention_ms(&catalog), Some(5));
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
}

#[test]
fn only_a_topic_with_its_own_name_gets_consumer_offsets() {
    for (new_name, first_phase) in [
        (None, RestorePhase::Offsets),
        (Some("orders"), RestorePhase::Offsets),
        (Some("copy"), RestorePhase::Records),
    ] {
        let planned = plan_as(&cluster(2, "alice"), &["orders"], new_name);
        assert_eq!(planned.restore.topics[0].restore.phase, first_phase);
    }
}

#[test]
fn the_plan_names_the_principals_that_both_clusters_know() {
    let notes = plan(&cluster(2, "alice"), &[]).notes.join("\n");
    assert!(notes.contains("User:alice is an administrator"), "{notes}");
    assert!(notes.contains("User:root is a super user"), "{notes}");
}

#[test]
fn a_replica_needs_room_only_for_its_local_retention() {
    let objects = [10, 20, 30].map(|max_ts| Object {
        max_ts,
        bytes: 100,
        ..Object::default()
    });
    let estimate = |ms, bytes| estimate_local_bytes(&objects, Limits { ms, bytes }, 40);
    assert_eq!(estimate(None, None), 300);
    assert_eq!(estimate(Some(15), None), 100);
    assert_eq!(estimate(None, Some(150)), 200);
}

#[test]
fn a_rejected_restore_changes_nothing() {
    let before = cluster(2, "alice");
    let mut too_large = plan(&before, &[]);
    too_large.restore.max_partitions = 1;

    let mut catalog = before.clone();
    assert!(matches!(
        begin(&mut catalog, too_large),
        Outcome::Rejected(_)
    ));
    catalog.version = before.version;
    assert_eq!(catalog, before);
}

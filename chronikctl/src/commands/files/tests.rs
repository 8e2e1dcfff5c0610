//! Tests of the file format and of the comparison, without a cluster.

use std::collections::BTreeMap;

use chronik_admin::v1::{Acl, Quota, QuotaEntityPart};
use proptest::prelude::*;

use super::apply::LONG_ABOUT;
use super::compare::Comparison;
use super::format::ClusterFile;
use super::state::State;
use crate::change::{Change, document};
use crate::cluster::configs::SECRET;
use crate::pattern::Pattern;

fn example() -> &'static str {
    &LONG_ABOUT[LONG_ABOUT.find("match =").unwrap()..]
}

fn parse(text: &str) -> Result<State, String> {
    document::parse::<ClusterFile>(text)?.into_state()
}

fn export(state: &State) -> String {
    toml::to_string(&ClusterFile::from_state(state)).unwrap()
}

/// Compares an edited example with a cluster that agrees with the original.
fn compare_edit(old: &str, new: &str, is_chronik: bool) -> Comparison {
    let wanted = parse(&example().replace(old, new)).unwrap();
    Comparison::new(&wanted, &parse(example()).unwrap(), is_chronik)
}

#[test]
fn values_are_compared_in_their_normal_form() {
    for (old, new) in [
        ("\"7d\"", "604800000"),
        ("\"retention.ms\"", "retention.ms"),
        ("\"10MiB/s\"", "10485760"),
    ] {
        assert!(compare_edit(old, new, false).writes.is_empty(), "{new}");
    }
}

#[test]
fn an_entry_is_owned_whole() {
    for (removed, expected) in [
        (
            "\"retention.ms\" = \"7d\"",
            "topic shop.orders: retention.ms: 7d -> its default",
        ),
        (
            "\"read\",",
            "delete ACL: allow User:billing read on topic shop. (prefixed) from any host",
        ),
        (
            "consumer_byte_rate = \"10MiB/s\"",
            "quota of user=billing: consumer_byte_rate 10.0 MiB/s -> none",
        ),
    ] {
        let writes = compare_edit(removed, "", false).writes;
        assert_eq!(
            Vec::from_iter(writes.iter().map(Change::describe_in_full)),
            [expected]
        );
    }
}

#[test]
fn only_chronik_may_have_three_replicas_instead_of_two() {
    assert!(
        compare_edit("replicas = 3", "replicas = 2", true)
            .conflicts
            .is_empty()
    );
    assert_eq!(
        compare_edit("replicas = 3", "replicas = 2", false).conflicts[0]
            .code
            .name(),
        "REPLICATION_FACTOR"
    );
}

#[test]
fn secrets_and_throttles_are_neither_exported_nor_removed() {
    let wanted = parse(example()).unwrap();
    let mut present = wanted.clone();
    let overrides = &mut present
        .topics
        .as_mut()
        .unwrap()
        .get_mut("shop.orders")
        .unwrap()
        .overrides;
    for (name, value) in [
        ("plugin.token", SECRET),
        ("plugin.password", "x"),
        ("leader.replication.throttled.replicas", "*"),
    ] {
        overrides.insert(name.to_owned(), value.to_owned());
    }

    assert_eq!(export(&present), export(&wanted));
    assert!(Comparison::new(&wanted, &present, false).writes.is_empty());
}

#[test]
fn a_section_that_the_file_lacks_is_not_pruned() {
    let present = parse(example()).unwrap();
    for (sections, count) in [
        ("topics = []", 1),
        ("acls = []", 2),
        ("topics = []\nacls = []\nquotas = []", 4),
    ] {
        let wanted = parse(&format!("match = \"*\"\n{sections}")).unwrap();
        assert_eq!(
            Comparison::new(&wanted, &present, false).prunes.len(),
            count
        );
    }
}

#[test]
fn a_pattern_covers_no_acl_that_also_applies_to_other_names() {
    for (pattern, resource_type, name, pattern_type, expected) in [
        ("shop.*", "topic", "shop.", "prefixed", true),
        ("shop.*", "topic", "shop", "prefixed", false),
        ("shop.*", "topic", "shopping", "literal", false),
        ("shop.*", "topic", "*", "literal", false),
        ("*.dlq", "topic", "shop.dlq", "prefixed", false),
        ("kafka-*", "cluster", "kafka-cluster", "literal", false),
        ("*", "cluster", "kafka-cluster", "literal", true),
    ] {
        let acl = Acl {
            resource_type: resource_type.to_owned(),
            resource_name: name.to_owned(),
            pattern_type: pattern_type.to_owned(),
            ..Acl::default()
        };
        assert_eq!(
            Pattern::parse(pattern).unwrap().matches_acl(&acl),
            expected,
            "{pattern} {name}"
        );
    }
}

#[test]
fn a_typo_is_reported_with_its_place() {
    for (old, new, place) in [
        ("partitions", "partitons", "line 5"),
        ("7d", "7x", "topic \"shop.orders\": retention.ms"),
        ("shop.orders", "__consumer_offsets", "internal"),
        ("\"read\"", "\"raed\"", "ACL entry 1 (User:billing)"),
        ("consumer_byte_rate", "consumer_rate", "quota entry 1"),
        ("shop.*", "^shop", "match: "),
    ] {
        let error = parse(&example().replace(old, new)).unwrap_err();
        assert!(error.contains(place), "{error}");
    }
    assert!(parse("").is_err());
}

proptest! {
    #[test]
    fn an_export_is_read_back_as_it_was(
        name in "(?s).{1,12}",
        client_id in prop::option::of("(?s).{0,12}"),
        retention in -1..i64::MAX,
        bytes in 1..1_u64 << 52,
        percentage in 0.001..800.0_f64,
    ) {
        let mut state = parse(example()).unwrap();
        for topic in state.topics.as_mut().unwrap().values_mut() {
            topic.overrides.insert("retention.ms".to_owned(), retention.to_string());
            topic.overrides.insert("retention.bytes".to_owned(), bytes.to_string());
        }
        for acl in state.acls.as_mut().unwrap() {
            acl.resource_name.clone_from(&name);
        }
        state.quotas = Some(vec![Quota {
            entity: vec![QuotaEntityPart { entity_type: "client-id".to_owned(), name: client_id }],
            values: BTreeMap::from([
                ("producer_byte_rate".to_owned(), bytes as f64),
                ("request_percentage".to_owned(), percentage),
            ]),
        }]);

        let read = parse(&export(&state)).unwrap();
        prop_assert_eq!(read.topics, state.topics);
        prop_assert_eq!(read.acls, state.acls);
        prop_assert_eq!(read.quotas, state.quotas);
    }

    #[test]
    fn a_damaged_file_does_not_panic(start in 0..300_usize, length in 0..20_usize, text in "[ -~\né]{0,8}") {
        let mut file = example().to_owned();
        file.replace_range(start..start + length, &text);
        _ = parse(&file);
    }
}

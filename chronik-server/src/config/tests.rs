//! Tests which configurations are accepted or rejected, and the error messages.

mod security;

use std::ffi::OsString;
use std::time::Duration;

use proptest::prelude::*;

use super::definition::definitions;
use super::layers::Layers;
use super::*;

/// Loads from the text of a file, variables and flags.
fn load(
    file: &str,
    variables: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<(Config, Vec<String>), ConfigError> {
    let mut layers = Layers::default();
    layers.add_text("chronik.toml".into(), file);
    layers.add_environment(&Environment {
        notify_socket: None,
        variables: variables
            .iter()
            .map(|(name, text)| ((*name).to_owned(), OsString::from(text)))
            .collect(),
        no_color: false,
        host_name: "chronik-12.zone3.example".to_owned(),
        memory_limit: None,
        machine_memory: 0,
        chaos: chaos::FaultSettings::default(),
    });
    layers.add_flags(
        flags
            .iter()
            .map(|(path, text)| ((*path).to_owned(), (*text).to_owned()))
            .collect(),
    );
    layers.into_config()
}

fn rejection(file: &str) -> String {
    load(file, &[], &[])
        .expect_err("the file should be rejected")
        .to_string()
}

fn accepted(file: &str) -> Config {
    load(file, &[], &[]).expect("the file is valid").0
}

#[test]
fn every_default_and_bound_parses() {
    let config = Config::default();
    assert_eq!(config.kafka.listen.to_string(), "127.0.0.1:9092");
    for definition in definitions() {
        let Some((low, high)) = definition.range else {
            continue;
        };
        for bound in [low, high] {
            let result = load("", &[], &[(definition.path, bound)]);
            let out_of_range = result
                .err()
                .is_some_and(|error| error.to_string().contains("must lie between"));
            assert!(!out_of_range, "{} = {bound}", definition.path);
        }
    }
}

#[test]
fn a_flag_wins_over_the_environment_over_the_file_over_the_default() {
    let file = "[topic]\ndefault_partitions = 5\n";
    let variables = [("CHRONIK_TOPIC_DEFAULT_PARTITIONS", "6")];
    let flags = [("topic.default_partitions", "7")];
    let partitions = |result: Result<(Config, Vec<String>), ConfigError>| {
        result.expect("valid").0.topic.default_partitions
    };
    assert_eq!(partitions(load("", &[], &[])), 4);
    assert_eq!(partitions(load(file, &[], &[])), 5);
    assert_eq!(partitions(load(file, &variables, &[])), 6);
    assert_eq!(partitions(load(file, &variables, &flags)), 7);
}

#[test]
fn an_unknown_key_names_its_line_and_the_nearest_key() {
    assert_eq!(
        rejection("# head\n[kafka]\nlisten = \"127.0.0.1:1\"\nadvertized = \"a:1\"\n"),
        "chronik.toml, line 4: unknown key `kafka.advertized`; did you mean `kafka.advertised`?"
    );
    assert_eq!(
        rejection("[kafak]\nlisten = \"127.0.0.1:1\"\n"),
        "chronik.toml, line 2: unknown key `kafak.listen`; did you mean `kafka.listen`?"
    );
    assert_eq!(
        rejection("\n[kafak]\n"),
        "chronik.toml, line 2: unknown section `kafak`; did you mean `kafka`?"
    );
    assert!(rejection("zzzzzzzzzzzzzzzzzzzzzzzzzzzzz = 1").contains("config default"));
}

#[test]
fn dotted_keys_and_sections_are_the_same() {
    let dotted = accepted("kafka.listen = \"127.0.0.1:1\"\n");
    assert_eq!(dotted, accepted("[kafka]\nlisten = \"127.0.0.1:1\"\n"));
}

#[test]
fn all_problems_are_reported_together_in_file_order() {
    let rejection = rejection("[raft]\ntick = \"250\"\n[node]\nid = -1\nname = \"a\"\n");
    assert_eq!(
        rejection.lines().collect::<Vec<_>>(),
        [
            "chronik.toml, line 2: `raft.tick` = \"250\": a unit is missing: write 250ms",
            "chronik.toml, line 4: `node.id` = \"-1\": expected a whole number, not negative, like 8",
            "chronik.toml, line 5: unknown key `node.name`; did you mean `node.rack`?",
        ]
    );
}

#[test]
fn a_syntax_error_names_its_line() {
    assert!(rejection("[node]\nid = 1\nid = 2\n").starts_with("chronik.toml, line 3: "));
    assert!(rejection("[node\n").starts_with("chronik.toml, line 1: "));
}

#[test]
fn a_wrong_value_names_its_flag_or_variable() {
    let from_flag = load("", &[], &[("wal.io", "fast")]).expect_err("no such mode");
    assert_eq!(
        from_flag.to_string(),
        "flag --wal-io: `wal.io` = \"fast\": expected auto, direct or buffered"
    );

    let from_variable = load("", &[("CHRONIK_NODE_ID", "one")], &[]).expect_err("no number");
    assert!(
        from_variable
            .to_string()
            .starts_with("environment CHRONIK_NODE_ID: `node.id` = \"one\": ")
    );
}

#[test]
fn an_unknown_variable_is_a_warning() {
    let (_, warnings) = load("", &[("CHRONIK_KAFKA_LISTN", "x")], &[]).expect("only a warning");
    assert_eq!(
        warnings,
        [
            "unknown environment variable CHRONIK_KAFKA_LISTN is ignored; did you mean `CHRONIK_KAFKA_LISTEN`?"
        ]
    );
}

#[test]
fn tracing_needs_an_http_url_and_a_fraction() {
    let file = |url: &str| format!("tracing.endpoint = \"{url}\"");
    for (given, used) in [
        ("http://collector:4318", "http://collector:4318/v1/traces"),
        ("https://collector", "https://collector/v1/traces"),
        ("http://[::1]:4318/otlp", "http://[::1]:4318/otlp"),
    ] {
        let endpoint = accepted(&file(given)).tracing.endpoint;
        assert_eq!(endpoint.expect("a URL").to_string(), used);
    }

    for (given, expected) in [
        ("ftp://collector:4318", "like http://localhost:4318"),
        ("http://me:pw@collector", "OTEL_EXPORTER_OTLP_HEADERS"),
        ("collector:4318", "like http://localhost:4318"),
        ("http://collector:0", "like http://localhost:4318"),
        ("http://", "like http://localhost:4318"),
    ] {
        assert!(rejection(&file(given)).contains(expected), "{given}");
    }

    assert!(rejection("tracing.sample_ratio = 1.5").contains("between 0 and 1"));
    assert!(rejection("tracing.sample_ratio = nan").contains("like 0.01"));
}

#[test]
fn quantities_carry_units() {
    let config = accepted("[wal]\nsegment_size = \"64 MiB\"\nlinger_max = \"2ms\"\n");
    assert_eq!(config.wal.segment_size, Some(Size(64 << 20)));
    assert_eq!(config.wal.linger_max, Duration::from_millis(2));
    assert!(rejection("[wal]\nsegment_size = \"64MB\"\n").contains("unknown unit `MB`"));
    assert!(rejection("[raft]\nsnapshot_interval = \"5M\"\n").contains("unknown unit `M`"));
    assert!(rejection("[wal]\nsegment_size = 67108864\n").contains("a unit is missing"));
    assert!(rejection("[wal]\nlinger_max = \"-1ms\"\n").contains("expected a duration"));
    assert!(rejection("[cache]\ntail_bytes = \"99999999999999TiB\"\n").contains("expected a size"));
}

#[test]
fn values_are_written_as_they_are_read() {
    assert_eq!(Size(4096).to_string(), "4KiB");
    assert_eq!(Size(0).to_string(), "0B");
    assert_eq!(Size((1 << 20) + 1).to_string(), "1048577B");
    let listener = accepted("[kafka]\nlisten = \"[::1]:9092\"\n").kafka.listen;
    assert_eq!(listener.to_string(), "[::1]:9092");
}

#[test]
fn cross_key_errors_suggest_a_value() {
    let cases = [
        (
            "[raft]\nheartbeat_ticks = 3\n",
            "`raft.election_ticks` = 8 is less than four times",
        ),
        (
            "[cluster]\nmin_insync_replicas = 4\n",
            "line 2: `cluster.min_insync_replicas` = 4 exceeds",
        ),
        (
            "[kafka]\nlisten = \"0.0.0.0:9092\"\n",
            "set `kafka.advertised`",
        ),
        (
            "[kafka]\nadvertised = \"[::]:9092\"\n",
            "an address that cannot be connected to",
        ),
        (
            "[admin]\nlisten = \"localhost:9092\"\n",
            "collides with `kafka.listen`",
        ),
        (
            "[peer]\nfailure_timeout = \"200ms\"\n",
            "line 2: `peer.failure_timeout` = 200ms is less than three times `peer.heartbeat_interval` = 200ms: \
             one late heartbeat would trigger a failover; write at least 600ms",
        ),
        (
            "[peer]\nremote_failure_timeout = \"500ms\"\n",
            "is less than `peer.failure_timeout`",
        ),
        (
            "[peer]\nremote_failure_timeout = \"3s\"\n",
            "raise `raft.election_ticks` to at least 12",
        ),
        ("[wal]\nsegment_size = \"8388609B\"\n", "write 8196KiB"),
        (
            "[wal]\nframe_max = \"64MiB\"\nsegment_size = \"64MiB\"\n",
            "at least two frames",
        ),
        (
            "[limits]\nqueued_request_bytes = \"1MiB\"\n",
            "cannot hold one request",
        ),
    ];
    for (file, expected) in cases {
        let rejection = rejection(file);
        assert!(rejection.contains(expected), "{file}: {rejection}");
    }
}

#[test]
fn every_peer_must_be_reachable() {
    let cases = [
        (
            "[cluster]\npeers = [\"2@b:1\", \"3@c:1\"]\n",
            "line 2: `cluster.peers` names the nodes 2, 3, but `node.id` is 1; set `node.id` to one of them",
        ),
        (
            "[cluster]\npeers = [\"1@a:1\", \"2@b:1\", \"2@c:1\"]\n",
            "gives the id 2 to \"2@b:1\" and \"2@c:1\"",
        ),
        (
            "[cluster]\npeers = [\"1@a:1\", \"2@a:1\"]\n",
            "gives one address to \"1@a:1\" and \"2@a:1\"",
        ),
        (
            "[cluster]\npeers = [\"1@a:1\", \"2@0.0.0.0:1\"]\n",
            "by which other nodes reach node 2, like \"2@node-2.example:9192\"",
        ),
        (
            "[peer]\nadvertised = \"0.0.0.0:9192\"\n",
            "line 2: `peer.advertised` = \"0.0.0.0:9192\" is an address that cannot be connected to",
        ),
        (
            "[peer]\nadvertised = \"a:9\"\n[cluster]\npeers = [\"1@b:9\", \"2@c:9\"]\n",
            "line 2: `peer.advertised` = \"a:9\" differs from this node's entry \"1@b:9\"",
        ),
        (
            "[cluster]\npeers = [\"1@127.0.0.1:9\", \"2@127.0.0.1:8\"]\n",
            "`peer.listen` = \"127.0.0.1:9192\" has a different port than this node's entry \"1@127.0.0.1:9\"",
        ),
        (
            "[cluster]\npeers = [\"1@a:9192\", \"2@b:9192\"]\n",
            "write `peer.listen` = \"0.0.0.0:9192\"",
        ),
    ];
    for (file, expected) in cases {
        let rejection = rejection(file);
        assert!(rejection.contains(expected), "{file}: {rejection}");
    }
}

#[test]
fn three_nodes_replicate_three_times_and_need_a_majority() {
    let three = accepted(
        "[peer]\nlisten = \"0.0.0.0:9192\"\n[cluster]\npeers = [\"1@a:9192\", \"2@b:9192\", \"3@c:9192\"]\n",
    );
    assert_eq!(three.cluster.replication_factor(), 3);
    assert_eq!(three.cluster.in_sync_minimum(), 2);
    assert_eq!(three.peer_address().to_string(), "a:9192");
    let one = Config::default();
    assert_eq!(one.cluster.replication_factor(), 1);
    assert_eq!(one.cluster.in_sync_minimum(), 1);
    assert_eq!(one.peer_address().to_string(), "127.0.0.1:9192");
}

#[test]
fn pointless_replica_counts_cause_warnings() {
    let two = "[cluster]\npeers = [\"1@localhost:9192\", \"2@localhost:9193\"]\n";
    let (_, warnings) = load(two, &[], &[]).expect("valid");
    assert!(
        warnings.len() == 1 && warnings[0].contains("names 2 nodes"),
        "{warnings:?}"
    );

    let factor = [("cluster.default_replication_factor", "2")];
    let (_, warnings) = load(two, &[], &factor).expect("valid");
    assert!(
        warnings[0].contains("survives no more failures than 1"),
        "{warnings:?}"
    );

    let three = "[cluster]\nmin_insync_replicas = 3\npeers = [\"1@localhost:9192\", \"2@localhost:1\", \"3@localhost:2\"]\n";
    let (_, warnings) = load(three, &[], &[]).expect("valid");
    assert!(
        warnings[0].contains("while one node is down"),
        "{warnings:?}"
    );
}

#[test]
fn the_ordinal_is_the_number_that_ends_the_host_name() {
    let file = "node.id = 'ordinal'\ncluster.join = ['127.0.0.1:9193']";
    assert_eq!(accepted(file).node.id, 12);
    assert_eq!(accepted(file).cluster.first_node_id, 0);
    let mut nameless = Layers::default();
    nameless.add_text("chronik.toml".into(), file);
    let error = nameless.into_config().expect_err("no number").to_string();
    assert!(error.ends_with("write the id as a number"), "{error}");
}

#[test]
fn only_ordinal_0_founds_a_cluster_of_one_node() {
    let error = rejection("node.id = 'ordinal'");
    assert!(error.contains("only ordinal 0 may found"), "{error}");
}

#[test]
fn unusable_discovery_settings_are_rejected() {
    for (keys, problem) in [
        ("join = ['0.0.0.0:9192']", "cannot be connected to"),
        ("join = ['a:9192']", "other machines cannot reach this node"),
        ("discovery = 'dns'", "needs `cluster.dns_service`"),
        ("expected_nodes = 3", "needs `cluster.discovery`"),
        ("discovery = 'dns'\ndns_service = 'a..b'", "not a DNS name"),
        (
            "discovery = 'dns'\ndns_server = 'a:53'",
            "needs an IP address",
        ),
    ] {
        let error = rejection(&format!("[cluster]\n{keys}"));
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn a_node_in_dns_must_not_advertise_loopback_for_a_wildcard_listener() {
    let dns = "cluster.discovery = 'dns'\ncluster.dns_service = 'a'";
    let error = rejection(&format!("peer.listen = '0.0.0.0:9192'\n{dns}"));
    assert!(error.contains("set `peer.advertised`"), "{error}");
}

#[test]
fn a_wildcard_peer_listener_is_advertised_with_the_host_for_clients() {
    let config = accepted("peer.listen = '0.0.0.0:0'\nkafka.advertised = 'a:9092'");
    assert_eq!(config.advertised_peer_address(7).to_string(), "a:7");
}

#[test]
fn the_first_node_of_a_grown_cluster_accepts_the_usual_replica_counts() {
    accepted("[cluster]\nmin_insync_replicas = 2\n");
    let (_, warnings) =
        load("[cluster]\ndefault_replication_factor = 3\n", &[], &[]).expect("valid");
    assert!(
        warnings[0].contains("until the cluster has 3"),
        "{warnings:?}"
    );
}

#[test]
fn port_zero_never_collides() {
    let flags = [
        ("kafka.listen", "127.0.0.1:0"),
        ("peer.listen", "127.0.0.1:0"),
        ("admin.listen", "127.0.0.1:0"),
    ];
    load("", &[], &flags).expect("free ports do not collide");
}

#[test]
fn log_filters_are_severities_or_directives() {
    for filter in ["debug", "off", "info,chronik_server::shard=debug"] {
        load("", &[], &[("log.level", filter)]).expect("a filter");
    }
    for filter in ["inof", "", "info,", "=debug", "a=b"] {
        load("", &[], &[("log.level", filter)]).expect_err("no filter");
    }
}

#[test]
fn the_default_file_uncommented_gives_the_defaults() {
    let file: String = docs::default_file()
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(assignment) if !assignment.starts_with(' ') => format!("{assignment}\n"),
            _ => format!("{line}\n"),
        })
        .collect();
    assert!(file.contains("\nlisten = \"127.0.0.1:9092\"\n"), "{file}");
    assert_eq!(accepted(&file), Config::default());
}

#[test]
fn docs_are_deterministic_and_cover_every_key() {
    assert_eq!(docs::reference(), docs::reference());
    for definition in definitions() {
        assert!(docs::reference().contains(&format!("| `{}` |", definition.path)));
        let explanation = docs::explain(definition.path).expect("every key is explained");
        assert!(explanation.contains(&definition.variable()));
        assert!(definition.description.ends_with('.'), "{}", definition.path);
    }
    assert!(docs::explain("raft").is_some_and(|text| text.contains("raft.tick")));
    assert!(docs::explain("raft.tock").is_none());
}

proptest! {
    #[test]
    fn an_accepted_collector_url_parses_to_itself(rest in "[a-c0-9:/@.%#? \\[\\]é]{0,16}") {
        let parse = <CollectorUrl as value::Value>::parse;
        if let Ok(url) = parse(&format!("http://{rest}")) {
            prop_assert_eq!(parse(&url.to_string()), Ok(url));
        }
    }

    #[test]
    fn no_file_and_no_value_panics(file in any_file(), path in any_path(), text in "\\PC{0,24}") {
        let _ = load(&file, &[("CHRONIK_RAFT_TICK", &text)], &[(path, &text)]);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = load(&String::from_utf8_lossy(&bytes), &[], &[]);
    }
}

/// Generates random files that are biased to look like configuration.
fn any_file() -> impl Strategy<Value = String> {
    let line = prop_oneof![
        "[a-z_.\"\\[\\]= ]{0,30}",
        Just("[raft]".to_owned()),
        Just("[[raft]]".to_owned()),
        (any_path(), "\\PC{0,12}").prop_map(|(path, text)| format!("{path} = \"{text}\"")),
        (any_path(), "[-+0-9a-fxoe._:TZ\\[\\]{}, ]{0,20}")
            .prop_map(|(path, text)| format!("{path} = {text}")),
    ];
    proptest::collection::vec(line, 0..8).prop_map(|lines| lines.join("\n"))
}

fn any_path() -> impl Strategy<Value = &'static str> {
    let paths: Vec<&'static str> = definitions().map(|definition| definition.path).collect();
    proptest::sample::select(paths)
}

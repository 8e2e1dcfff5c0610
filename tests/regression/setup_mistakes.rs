//! Mistakes in the setup with which every node starts and looks fine: the server or the tools name them.

use std::process::{Command, Output};

use chronik_local::{ChronikOptions, Listeners};
use serde_json::Value;

use crate::support::ctl::{ALL, Three, await_finding};
use crate::support::machine::can_create_namespaces;
use crate::support::{server, test_dir, tolerant_options};

#[test]
fn an_advertised_address_of_another_node_is_unhealthy() {
    let dir = test_dir();
    let listeners = [(); 3].map(|()| Listeners::free().unwrap());
    let copied = format!("localhost:{}", listeners[0].kafka.port());
    let settings = |id| match id {
        2 => vec![("kafka.advertised", copied.clone())],
        _ => Vec::new(),
    };
    let cluster = tolerant_options(&dir).cluster_with_settings(&listeners, settings);
    let three = Three::of(cluster.unwrap(), dir);

    let findings = Value::from(await_finding(&three, &[1], "ADVERTISED_WRONG")).to_string();
    assert!(
        findings.contains("which is the address of node 1"),
        "{findings}"
    );
    assert!(!findings.contains("node 1 advertises"), "{findings}");
}

#[test]
fn a_node_that_advertises_localhost_among_remote_addresses_is_unhealthy() {
    let dir = test_dir();
    let mut listeners = [(); 3].map(|()| Listeners::free().unwrap());
    // Every node has a machine of its own.
    for (node, host) in listeners.iter_mut().zip(1..) {
        node.peer.set_ip([127, 0, 0, host].into());
    }
    let settings = |id| {
        let host = match id {
            2 => "localhost".to_owned(),
            _ => format!("broker-{id}.example"),
        };
        let admin = listeners[id - 1_usize].admin;
        vec![
            ("kafka.advertised", format!("{host}:9092")),
            ("admin.advertised", admin.to_string()),
        ]
    };
    let cluster = tolerant_options(&dir).cluster_with_settings(&listeners, settings);
    let three = Three::of(cluster.unwrap(), dir);

    let findings = Value::from(await_finding(&three, &[1], "ADVERTISED_WRONG")).to_string();
    assert!(
        findings.contains("node 2 advertises localhost:9092"),
        "{findings}"
    );
}

#[test]
fn hosts_that_each_formed_a_cluster_are_unhealthy() {
    let dir = test_dir();
    let listeners = [(); 3].map(|()| Listeners::free().unwrap());
    let options = ChronikOptions::new(server(), dir.path());
    let cluster =
        options.cluster_with_settings(&listeners, |_| vec![("cluster.peers", String::new())]);
    let three = Three::of(cluster.unwrap(), dir);

    let findings = Value::from(await_finding(&three, &ALL, "SEPARATE_CLUSTERS")).to_string();
    assert!(findings.contains("3 separate clusters"), "{findings}");
}

#[test]
fn an_unknown_zone_in_leader_zones_is_a_warning() {
    let dir = test_dir();
    let cluster = tolerant_options(&dir)
        .with_numbered("node.rack", "zone-")
        .cluster(3);
    let three = Three::of(cluster.unwrap(), dir);
    let create = [
        "topic",
        "create",
        "orders",
        "--config",
        "leader.zones=zone-1,zone2",
        "--yes",
    ];
    let created = three.run(&create);
    assert_eq!(created.code, 0, "{created:?}");

    let findings = Value::from(await_finding(&three, &[1], "UNKNOWN_ZONE")).to_string();
    assert!(findings.contains("names zone2, where"), "{findings}");
}

#[test]
fn a_memory_limit_that_the_caches_would_exceed_is_refused() {
    if !can_create_namespaces() {
        return;
    }

    let fitted = check_config_with_memory_limit("CHRONIK_THREADS_CORES", "64");
    assert!(fitted.status.success(), "{fitted:?}");
    assert!(
        !String::from_utf8_lossy(&fitted.stdout).contains("memory"),
        "{fitted:?}"
    );

    let refused = check_config_with_memory_limit("CHRONIK_CACHE_TAIL_BYTES", "2GiB");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(error.contains("cgroup is 2048 MiB"), "{error}");
}

/// Runs `config check` where the files of both versions of cgroups show a limit of 2 GiB.
fn check_config_with_memory_limit(variable: &str, value: &str) -> Output {
    const SCRIPT: &str = "root=/sys/fs/cgroup && mount -t tmpfs none $root && mkdir $root/memory \
        && echo 2147483648 | tee $root/memory.max > $root/memory/memory.limit_in_bytes && exec \"$@\"";

    let dir = test_dir();
    let mut command = Command::new("unshare");
    command.args([
        "--user",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        SCRIPT,
        "sh",
    ]);
    command
        .arg(server())
        .args(["config", "check"])
        .env(variable, value);
    command.current_dir(dir.path()).output().unwrap()
}

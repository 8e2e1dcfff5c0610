//! Tests what a restore rejects, what it writes, and the initial state of a new cluster.

use std::fs;
use std::path::PathBuf;

use chronik_core::consumer_group::Image;
use chronik_core::ids::ReplicaId;
use chronik_core::partition::Log;
use tempfile::TempDir;

use super::*;
use crate::config::{Config, Sources};
use crate::storage::snapshot::tests::{header, meta, part};
use crate::storage::snapshot::{Restored, SnapshotDir};

/// A directory, and the configuration of the first of three nodes with its data in it.
fn scratch() -> (TempDir, Config) {
    let scratch = tempfile::tempdir().unwrap();
    let peers = "1@127.0.0.1:9192,2@127.0.0.1:9193,3@127.0.0.1:9194".to_owned();
    let sources = Sources {
        flags: vec![("cluster.peers".to_owned(), peers)],
        ..Sources::default()
    };
    let mut config = sources.load().unwrap().config;
    config.node.data_dir = scratch.path().join("data");
    (scratch, config)
}

fn saved(scratch: &TempDir, id: u64, header: &Header, parts: &[Part]) -> PathBuf {
    let dir = SnapshotDir::of(scratch.path());
    let mut partial = dir.begin(id, SnapshotCompression::Zstd, header).unwrap();
    partial.writer().section(parts).unwrap();
    partial.end().unwrap();
    dir.file(id)
}

fn request(files: &[&PathBuf]) -> RestoreRequest {
    RestoreRequest {
        files: files.iter().map(|file| (*file).clone()).collect(),
        new_cluster: false,
        dry_run: false,
    }
}

fn rejection(config: &Config, request: &RestoreRequest) -> AdminError {
    run(config, request)
        .expect_err("it should be rejected")
        .to_admin()
}

fn identity(config: &Config) -> DirectoryIdentity {
    let (_, identity) = DataDir::open(config).expect("a directory of a node");
    identity
}

#[test]
fn a_rejoining_node_has_its_cluster_id_and_no_incarnation() {
    let (scratch, config) = scratch();
    let file = saved(&scratch, 1, &header(), &[part(1024, 40, 33), meta()]);
    let mut dry = request(&[&file]);
    dry.dry_run = true;

    let planned = run(&config, &dry).unwrap();
    assert!(!config.node.data_dir.exists(), "a dry run writes nothing");
    let done = run(&config, &request(&[&file])).unwrap();
    assert_eq!(
        (planned.groups, &planned.changes),
        (done.groups, &done.changes)
    );
    assert_eq!(done.cluster_id, "green");

    let identity = identity(&config);
    assert_eq!((identity.incarnation, identity.awaits_rejoin()), (0, true));
    let restored =
        Restored::of(&config.node.data_dir, &identity).expect("the identity names the snapshot");
    let parts = restored.read().unwrap();
    assert_eq!(parts.len(), 2);

    let again = rejection(&config, &request(&[&file]));
    assert!(again.message.starts_with("NOT_EMPTY"), "{again}");
    fs::write(config.node.data_dir.join(RESTORED_FILE), "something else").unwrap();
    assert!(restored.read().is_err());
}

#[test]
fn invalid_requests_are_rejected_with_their_own_codes() {
    let (scratch, mut config) = scratch();
    let whole = saved(&scratch, 1, &header(), &[meta()]);
    let blue = Header {
        cluster_id: "blue".to_owned(),
        ..header()
    };
    let other = saved(&scratch, 2, &blue, &[meta()]);
    let of_one_group = Header {
        group: Some((GroupUid(1024), "orders/0".to_owned())),
        ..header()
    };
    let group = saved(&scratch, 3, &of_one_group, &[part(1024, 40, 33)]);
    let mut damaged = fs::read(&whole).unwrap();
    damaged[60] ^= 1;

    let broken = scratch.path().join("broken.snap");
    fs::write(&broken, damaged).unwrap();
    let missing = scratch.path().join("missing.snap");
    let new_cluster = |files: &[&PathBuf]| RestoreRequest {
        new_cluster: true,
        ..request(files)
    };
    let cases = [
        (request(&[&broken]), "DAMAGED"),
        (request(&[&missing]), "cannot be restored"),
        (request(&[&group]), "ONE_GROUP"),
        (request(&[&whole, &whole]), "one snapshot is enough"),
        (new_cluster(&[&whole, &other]), "SEVERAL_CLUSTERS"),
        (new_cluster(&[&whole]), "INCOMPLETE"),
    ];

    for (request, expected) in cases {
        let error = rejection(&config, &request);
        assert!(error.message.contains(expected), "{expected}: {error}");
        assert!(!config.node.data_dir.exists());
    }

    let incomplete = rejection(&config, &new_cluster(&[&whole]));
    assert!(
        incomplete.message.contains("orders/0, orders/1"),
        "{incomplete}"
    );

    config.cluster.id = Some("blue".to_owned());
    let elsewhere = rejection(&config, &request(&[&whole]));
    assert_eq!(elsewhere.code, Code::WrongCluster);
    config.cluster = Config::default().cluster;

    let alone = rejection(&config, &request(&[&whole]));
    assert!(alone.message.starts_with("ALONE"), "{alone}");
    assert_eq!(alone.finding, Some(chronik_admin::FindingCode::Alone));
    DataDir::open(&config).expect("a node uses it");
    let used = rejection(&config, &new_cluster(&[&whole]));
    assert!(used.message.starts_with("NOT_EMPTY"), "{used}");
}

#[test]
fn an_interrupted_restore_does_not_start() {
    let (_scratch, config) = scratch();
    fs::create_dir_all(&config.node.data_dir).unwrap();
    fs::write(config.node.data_dir.join(RESTORED_FILE), "half").unwrap();
    let error = DataDir::open(&config).expect_err("its owner is unknown");
    assert!(matches!(error, DataDirError::HalfRestored { .. }));
}

#[test]
fn a_new_cluster_starts_after_every_known_offset() {
    let (scratch, config) = scratch();
    // Two nodes took their snapshots at different times, and consumers were ahead of one of them.
    let older = saved(&scratch, 1, &header(), &[part(1024, 40, 33), meta()]);
    let mut offsets = part(1025, 9, 7);
    offsets.consumer_groups = Some(image(&[("orders", 0, 57), ("orders", 1, i64::MAX)]));

    let newer = saved(
        &scratch,
        2,
        &header(),
        &[part(1024, 55, 50), offsets.clone(), meta()],
    );

    let request = RestoreRequest {
        new_cluster: true,
        ..request(&[&older, &newer])
    };
    let done = run(&config, &request).unwrap();
    assert_eq!((done.partitions, done.consumer_groups), (2, 1));

    let identity = identity(&config);
    assert_eq!(
        (identity.incarnation, identity.bootstrap_voters.as_slice()),
        (1, &[1][..])
    );
    assert!(identity.cluster_id != "green" && identity.cluster_id == done.cluster_id);

    let restored = Restored::of(&config.node.data_dir, &identity).unwrap();
    let parts = restore_cluster::newest(restored.read().unwrap());
    let log = |group| Log::installed(&parts[&GroupUid(group)].install.state).unwrap();
    assert_eq!((log(1024).start_offset(), log(1024).end_offset()), (57, 57));
    assert_eq!(
        log(1025).end_offset(),
        7,
        "no consumer can have read so far"
    );
    assert_eq!(
        log(1025).kept(),
        Some(&(7, offsets.consumer_groups.unwrap()))
    );

    let first = ReplicaId::new(NodeId(1), 1);
    for part in parts.values() {
        assert_eq!(part.install.members.voters, [first.0]);
        assert_eq!(part.install.trim.index, part.committed);
        assert!(part.term > 1000, "clients may have seen later leaders");
    }

    let catalog = Catalog::decode(&parts[&GroupUid::META].install.state).unwrap();
    assert_eq!(*catalog.cluster_id, *done.cluster_id);
    assert_eq!(Some(catalog.cluster_history()), identity.cluster());
    assert_ne!(catalog.history_id.0, [7; 16], "that of the snapshot");
}

/// One consumer group that committed these offsets.
fn image(offsets: &[(&str, i32, i64)]) -> bytes::Bytes {
    use chronik_core::consumer_group::records::{OffsetKey, OffsetValue, Record};

    let mut image = Image::default();
    for (topic, partition, offset) in offsets {
        image.apply(Record::Offset {
            key: OffsetKey {
                group: "billing".to_owned(),
                topic: (*topic).to_owned(),
                partition: *partition,
            },
            value: Some(OffsetValue {
                offset: *offset,
                leader_epoch: -1,
                metadata: String::new(),
                committed_at_ms: 0,
                expires_at_ms: None,
                topic_id: chronik_core::ids::TopicId([7; 16]),
            }),
        });
    }

    image.snapshot()
}

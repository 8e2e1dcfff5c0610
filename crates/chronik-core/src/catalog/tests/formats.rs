//! The encodings of the catalog and of its commands: golden bytes, round trips, and what a decoder must reject.

use chronik_golden::Golden;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::catalog::zones::Zoning;
use crate::catalog::*;
use crate::feature::{FeatureLevel, LevelRange};
use crate::ids::{ClusterHistory, HistoryId, NodeId, ReplicaId, TopicId};
use crate::raft::MAX_TERM;
use crate::security::tests::{SECRET, one_of_each_change, secret, set_user};
use crate::security::{AuthorizationMode, Founding, SecurityChange};
use crate::wire::encode_value;

const ORDERS: TopicId = TopicId([1; 16]);
const DELETED: TopicId = TopicId([2; 16]);

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn bootstrap(feature_level: FeatureLevel) -> Command {
    Command::Bootstrap {
        cluster_id: "green".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: nodes(&[1, 2]),
        seen: vec![(NodeId(2), [2; 16])],
        feature_level,
        security: Founding {
            mode: AuthorizationMode::Audit,
            first_user: Some(set_user("admin")),
            salt_key: secret(32),
        },
    }
}

fn register(id: u64) -> Command {
    let mut node = super::node(id, 1);
    node.rack = Some("east".to_owned());
    node.listeners.named.push(Listener {
        name: "outside".to_owned(),
        host: "example.com".to_owned(),
        port: 9093,
        protocol: SecurityProtocol::SaslSsl,
    });
    Command::RegisterNode(node)
}

fn recover(term: u64) -> Command {
    Command::RecoverPartitions {
        at_ms: 1_700_000_000_000,
        partitions: vec![PartitionRecovery {
            topic: ORDERS,
            partition: 3,
            replica: ReplicaId::new(NodeId(1), 1),
            term,
            keeps_log: true,
        }],
    }
}

/// Every command, in an order in which a catalog accepts them all and ends up with something in each field.
fn commands() -> Vec<Command> {
    let version = NodeVersion {
        node: NodeId(1),
        incarnation: 1,
        version: "1.2.3".to_owned(),
        levels: LevelRange {
            min: FeatureLevel(1),
            max: FeatureLevel(2),
        },
    };
    let alice = crate::catalog::Owner::User(crate::security::Principal::user("alice"));
    let new_topic = |name: &str, id| NewTopic {
        name: name.to_owned(),
        id,
        internal: false,
        partitions: vec![nodes(&[1, 2]); 3],
        configs: vec![("remote.storage.enable".to_owned(), "true".to_owned())],
    };
    let reassign = |partition| Reassignment {
        topic: ORDERS,
        partition,
        to: Destination::Nodes(nodes(&[3, 2])),
        expected: Precondition::At(nodes(&[1, 2])),
    };

    let mut commands = vec![
        bootstrap(FeatureLevel(1)),
        Command::Admit {
            node: NodeId(3),
            directory: [3; 16],
        },
        Command::Admit {
            node: NodeId(4),
            directory: [4; 16],
        },
        register(1),
        register(2),
        register(3),
        register(4),
        Command::RemoveNode(NodeId(4)),
        Command::RegisterVersion(version.clone()),
        Command::FinalizeUpgrade {
            level: FeatureLevel(1),
            nodes: vec![version],
        },
        Command::SetMetaVoters {
            present: nodes(&[1, 2]),
            wanted: nodes(&[1, 2, 3]),
        },
        Command::CreateTopics {
            owner: alice.clone(),
            topics: vec![new_topic("orders", ORDERS), new_topic("deleted", DELETED)],
            max_partitions: 100,
        },
        Command::DeleteTopics(vec![DELETED]),
        Command::AddPartitions {
            owner: alice.clone(),
            topic: ORDERS,
            total: 4,
            replicas: vec![nodes(&[2, 1])],
            max_partitions: 100,
        },
        Command::SetConfigs {
            owner: alice.clone(),
            topic: ORDERS,
            changes: vec![("retention.ms".to_owned(), Some("9".to_owned()))],
        },
        Command::SetTopicDefaults(vec![("segment.ms".to_owned(), Some("8".to_owned()))]),
        Command::SetGroupConfigs {
            owner: alice.clone(),
            group: "billing".to_owned(),
            changes: vec![(GroupKey::SessionTimeout, Some(7000))],
        },
        Command::TakeProducerIds { count: 1000 },
        Command::SetThrottle {
            limit: Some(5),
            expected: Some(None),
        },
        Command::ChangeBucket(BucketChange::Mark(77)),
        recover(12),
    ];

    // An operation is named by the catalog version at which it starts, and each command adds one to the version.
    let operation = commands.len() as u64 + 1;
    commands.extend([
        Command::Reassign(ReassignmentPlan {
            moves: vec![reassign(0), reassign(1)],
            mark: Some(DrainMark {
                node: NodeId(1),
                is_drained: true,
            }),
            throttle: Some(Some(1 << 20)),
        }),
        Command::FinishReassignment {
            topic: ORDERS,
            partition: 1,
            reassigned_at: operation,
        },
        Command::PauseReassignments {
            operation,
            is_paused: true,
        },
        Command::RebuildReplica {
            topic: ORDERS,
            partition: 2,
            replica: ReplicaId::new(NodeId(2), 1),
        },
        Command::SetZoning {
            topic: ORDERS,
            changes: vec![Zoning {
                partition: 3,
                replicas: nodes(&[1, 2]),
                is_ranked: true,
                observers: nodes(&[3]),
            }],
        },
        Command::Admit {
            node: NodeId(3),
            directory: [5; 16],
        },
        Command::Reinstate {
            node: NodeId(3),
            incarnation: 1,
            replaces: 2,
        },
        Command::ChangeRestore(sample_restore()),
        Command::SetMaintenance {
            node: NodeId(2),
            since_ms: Some(1_000),
        },
        Command::TestUpgrade,
    ]);

    for (id, change) in (1..).zip(one_of_each_change()) {
        // The sample deletes a token that does not exist.
        if !matches!(change, SecurityChange::DeleteToken(_)) {
            commands.push(Command::ChangeSecurity { id, change });
        }
    }
    commands
}

fn sample_restore() -> RestoreChange {
    let restore = TopicRestore {
        source: RestoreSource {
            address: "s3://logs/a/b".to_owned(),
            backup_id: 17,
        },
        source_id: ORDERS,
        source_name: "orders".to_owned(),
        bytes: 4096,
        phase: RestorePhase::Offsets,
        skips_damaged: true,
        logs: vec![RestoredLog {
            start_offset: 1,
            end_offset: 9,
            last_index: 7,
            last_term: 2,
            term: 3,
        }],
    };
    let new = NewTopic {
        name: "restored".to_owned(),
        id: TopicId([99; 16]),
        internal: false,
        partitions: vec![nodes(&[2])],
        configs: Vec::new(),
    };

    RestoreChange::Begin(Box::new(NewRestore {
        topics: vec![RestoredTopic {
            was_ever_compacted: true,
            new,
            owners: TopicOwners::default(),
            restore,
        }],
        settings: None,
        next_producer_id: 5,
        max_partitions: 100,
    }))
}

fn full_catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for command in commands() {
        if command.unsupported_level().is_some() {
            continue;
        }
        let outcome = format!("{:?}", catalog.apply(command));
        assert!(!outcome.contains("Rejected"), "{outcome}");
    }
    catalog
}

#[test]
fn every_command_has_its_golden_bytes() {
    for command in commands() {
        if command.unsupported_level().is_none() {
            assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
    }

    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "commands");
    golden.add_variants(&commands(), Command::encode);
    golden.add_variants(&GroupKey::ALL, encode_value);
    golden.add_variants(SecurityProtocol::ALL, encode_value);
    golden.add_variants(
        &[Hold::Relocated, Hold::Recovered, Hold::Outdated],
        encode_value,
    );

    let destinations = [
        Destination::Nodes(nodes(&[1])),
        Destination::Cancel,
        Destination::Rollback,
    ];
    golden.add_variants(&destinations, encode_value);

    let preconditions = [
        Precondition::Anything,
        Precondition::At(nodes(&[1])),
        Precondition::Reassigning { since: 7 },
    ];
    golden.add_variants(&preconditions, encode_value);

    let bucket_changes = [
        BucketChange::Use,
        BucketChange::BeginBackup(80),
        BucketChange::Hold(Hold::Recovered),
        BucketChange::Release,
        BucketChange::Emptied(vec![DELETED]),
        BucketChange::Mark(77),
        BucketChange::BeginGeneration(78),
        BucketChange::ObserveGeneration(crate::catalog::Generation {
            number: 5,
            random: 79,
        }),
    ];
    golden.add_variants(&bucket_changes, encode_value);

    let proposal = Proposal {
        origin: Origin { boot: 3, number: 4 },
        command: Command::RemoveNode(NodeId(5)),
    };
    golden.add("Proposal", proposal.encode());
    golden.check();
}

#[test]
fn a_catalog_has_its_golden_bytes_and_keeps_its_security_through_restore_and_recovery() {
    let catalog = full_catalog();
    let survivors = nodes(&[1]);
    let restored = catalog.restore_cluster(
        &ClusterHistory {
            cluster_id: "new".into(),
            history_id: HistoryId([8; 16]),
        },
        NodeId(1),
        &survivors,
    );
    let recovered = catalog.recover_cluster(6, 7, &survivors, &[]).unwrap();

    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "catalog");
    for (name, sample) in [
        ("full", &catalog),
        ("restored", &restored),
        ("recovered", &recovered),
    ] {
        assert_eq!(Catalog::decode(&sample.encode()).as_ref(), Ok(sample));
        assert_eq!(sample.security, catalog.security);
        golden.add(name, sample.encode());
    }
    golden.check();
}

#[test]
fn neither_a_command_nor_the_catalog_prints_a_secret() {
    let printed = format!("{:?} {:?}", commands(), full_catalog());
    assert!(printed.contains("alice") && !printed.contains(&SECRET.to_string()));
}

#[test]
fn the_bootstrap_command_of_a_later_leader_changes_nothing() {
    let mut catalog = full_catalog();
    let before = catalog.security.clone();
    let outcome = catalog.apply(bootstrap(FeatureLevel(1)));
    assert!(matches!(outcome, Outcome::Rejected(_)));
    assert_eq!(catalog.security, before);
}

#[test]
fn a_level_that_the_program_does_not_support_is_rejected() {
    for level in (0..=FeatureLevel::newest().0 + 1).map(FeatureLevel) {
        let is_supported = LevelRange::supported().contains(level);
        let finalize = Command::FinalizeUpgrade {
            level,
            nodes: Vec::new(),
        };
        for command in [bootstrap(level), finalize] {
            assert_eq!(Command::decode(&command.encode()).is_ok(), is_supported);
        }

        let mut catalog = Catalog::default();
        catalog.apply(bootstrap(level));
        let decoded = Catalog::decode(&catalog.encode());
        assert_eq!(decoded.ok(), is_supported.then_some(catalog));
    }
}

#[test]
fn an_excessive_term_and_trailing_bytes_are_rejected() {
    assert!(Command::decode(&recover(MAX_TERM).encode()).is_ok());
    assert!(Command::decode(&recover(MAX_TERM + 1).encode()).is_err());

    let with_one_more = |bytes: &[u8]| [bytes, &[0]].concat();
    assert!(Command::decode(&with_one_more(&recover(1).encode())).is_err());
    assert!(Catalog::decode(&with_one_more(&full_catalog().encode())).is_err());
}

proptest! {
    #[test]
    fn what_damaged_bytes_decode_to_survives_another_round_trip(which: Index, at: Index, byte: u8) {
        let damage = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            *at.get_mut(&mut bytes) = byte;
            bytes
        };

        if let Ok(command) = Command::decode(&damage(&which.get(&commands()).encode())) {
            prop_assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
        if let Ok(catalog) = Catalog::decode(&damage(&full_catalog().encode())) {
            prop_assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
        }
    }
}

//! A replica's checkpoint state round-trips, and the decoder survives arbitrary bytes.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_core::catalog::{Catalog, Command, NewTopic, NodeVersion, Origin, Proposal};
use chronik_core::feature::{FeatureLevel, LevelRange};
use chronik_core::ids::{GroupUid, HistoryId, NodeId, ReplicaId, TopicId};
use chronik_core::partition::{Acks, Action, Control, Restore};
use chronik_core::raft::eraftpb::{Message, MessageType};
use chronik_core::raft::{HardState, Lag, RaftAction, RaftGroup, Settings, Stored};
use chronik_records::{BatchHeader, batch};
use chronik_wal::{RecoveredGroup, Trim, Visitor};
use proptest::prelude::*;
use tokio::sync::oneshot;

use super::commit_notifier::CommitNotifier;
use super::event::ProposeError;
use super::metadata_service::check_upgrade;
use super::offline::partition_names;
use super::recovery::{Rebuilt, Replay, Replayed};
use super::replica::{MetadataReplica, PartitionReplica, Replica, ReplicaCreation, State};
use super::request::{Append, FrameGuard, Payload, Ticket};

const GROUP: GroupUid = GroupUid(2000);
const ME: ReplicaId = ReplicaId(7 | 1 << 32);

fn settings(uid: GroupUid, replica: ReplicaId) -> Settings {
    Settings {
        uid,
        replica: replica.0,
        boot: 0,
        election_ticks: 10,
        heartbeat_ticks: 2,
        applies_entries: uid == GroupUid::META,
        lag: Lag {
            max_ticks: 40,
            rejoin_ticks: 8,
        },
    }
}

fn leader(state: State) -> Replica {
    let mut replica = Replica::new(state, vec![NodeId(7)], Arc::default());
    replica.group_mut().campaign();
    run_to_idle(&mut replica);
    replica
}

fn partition() -> Replica {
    let replica = Restore::new_group(vec![ME.0]).into_replica(&settings(GROUP, ME));
    leader(State::Partition(Box::new(PartitionReplica::new(replica))))
}

fn run_to_idle(replica: &mut Replica) {
    loop {
        let mut actions = Vec::new();
        replica.drain(&mut actions);
        if actions.is_empty() {
            return;
        }

        for action in actions {
            match action {
                Action::Raft(RaftAction::Persist(persist)) => {
                    replica.persisted(persist.number, &mut Vec::new())
                }
                Action::Raft(RaftAction::Apply(entries)) => {
                    let last = entries.last().expect("never empty").index;
                    replica.group_mut().applied(last);
                }
                Action::Raft(RaftAction::Send(messages)) => assert!(messages.is_empty()),
                _ => {}
            }
        }
    }
}

fn append(replica: &mut Replica, producer: i64, sequence: i32, count: i32) {
    append_with_frame(replica, producer, sequence, count, None);
}

fn append_with_frame(
    replica: &mut Replica,
    producer: i64,
    sequence: i32,
    count: i32,
    frame: Option<FrameGuard>,
) {
    let mut bytes = BytesMut::zeroed(batch::HEADER_LEN);
    bytes[8..12].copy_from_slice(&(batch::HEADER_LEN as i32 - 12).to_be_bytes());
    bytes[16] = 2;
    bytes[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    bytes[43..51].copy_from_slice(&producer.to_be_bytes());
    bytes[53..57].copy_from_slice(&sequence.to_be_bytes());
    bytes[57..61].copy_from_slice(&count.to_be_bytes());
    batch::set_log_append_time(&mut bytes, 5);

    let header = BatchHeader::check(&bytes).expect("a whole batch");
    let (reply, _) = oneshot::channel();
    replica
        .partition_mut()
        .expect("a partition")
        .append(Append {
            group: GROUP,
            payload: Payload::Batch {
                header,
                bytes,
                acks: Acks::Leader,
                admission: None,
            },
            expected_epoch: None,
            user: None,
            dequeued: Default::default(),
            times: None,
            frame,
            reply,
        });
}

fn recovered(replica: &Replica) -> RecoveredGroup {
    let creation = ReplicaCreation {
        topic: TopicId([3; 16]),
        partition: 1,
        replica: ME,
        voters: vec![ME],
    };
    RecoveredGroup {
        uid: replica.uid().0,
        create: creation.encode(),
        hard_state: None,
        conf_state: None,
        snapshot: None,
        trim: Trim {
            index: 1,
            term: 1,
            offset: 0,
        },
        last_index: replica.group().last_index(),
        last_term: replica.group().term(),
        next_offset: 0,
        state: Some(replica.encode()),
    }
}

fn rebuild(replay: &mut Replay, group: &RecoveredGroup) -> Replica {
    let rebuilt = replay.rebuild(group, |me| settings(GroupUid(group.uid), me));
    let Rebuilt { state, nodes } = rebuilt.expect("a state of this version");
    Replica::new(state, nodes, Arc::default())
}

fn restart(replica: &Replica) -> Replica {
    let group = recovered(replica);
    let mut replay = Replay::default();
    replay.checkpointed(&group);
    rebuild(&mut replay, &group)
}

/// Completes the writes of a leader, and responds for its followers. Returns the number of appends that it has sent.
fn replicate(leader: &mut Replica) -> usize {
    let mut appends = 0;
    let mut actions = Vec::new();
    leader.drain(&mut actions);
    while let Some(action) = actions.pop() {
        match action {
            Action::Raft(RaftAction::Persist(persist)) => {
                leader.persisted(persist.number, &mut actions)
            }
            Action::Raft(RaftAction::Send(messages)) => {
                for message in messages {
                    let response = Message {
                        msg_type: MessageType::MsgAppendResponse,
                        from: message.to,
                        to: message.from,
                        term: message.term,
                        index: message.index + message.entries.len() as u64,
                        commit: message.commit,
                        ..Message::default()
                    };
                    leader.step(response).unwrap();
                    appends += 1;
                }
            }
            _ => {}
        }
        leader.drain(&mut actions);
    }
    appends
}

#[test]
fn a_commit_is_announced_separately_only_once_a_follower_is_read() {
    let core =
        Restore::new_group(vec![ME.0, ME.0 + 1, ME.0 + 2]).into_replica(&settings(GROUP, ME));
    let state = State::Partition(Box::new(PartitionReplica::new(core)));
    let mut replica = Replica::new(state, Vec::new(), Arc::default());
    replica.group_mut().assume_initial_leadership();
    replicate(&mut replica);

    let mut notifier = CommitNotifier::default();
    append(&mut replica, 1, 0, 1);
    assert_eq!(replicate(&mut replica), 2);
    notifier.schedule(&replica);
    assert_eq!(notifier.next_deadline(), None);

    notifier.on_follower_read(&mut replica);
    assert_eq!(replicate(&mut replica), 2);
    notifier.on_follower_read(&mut replica);
    assert_eq!(replicate(&mut replica), 0);
}

#[test]
fn a_batch_and_its_duplicate_hold_their_frame_until_the_fsync_and_not_until_the_commit() {
    let core =
        Restore::new_group(vec![ME.0, ME.0 + 1, ME.0 + 2]).into_replica(&settings(GROUP, ME));
    let state = State::Partition(Box::new(PartitionReplica::new(core)));
    let mut replica = Replica::new(state, Vec::new(), Arc::default());
    replica.group_mut().assume_initial_leadership();
    replicate(&mut replica);

    let frame: FrameGuard = Arc::new(());
    append_with_frame(&mut replica, 1, 0, 1, Some(frame.clone()));
    append_with_frame(&mut replica, 1, 0, 1, Some(frame.clone()));
    let mut actions = Vec::new();
    replica.drain(&mut actions);
    assert_eq!(Arc::strong_count(&frame), 3);

    // The followers do not respond.
    for action in actions {
        if let Action::Raft(RaftAction::Persist(persist)) = action {
            replica.persisted(persist.number, &mut Vec::new());
        }
    }
    assert!(replica.group().committed() < replica.group().last_index());
    assert_eq!(Arc::strong_count(&frame), 1);
}

#[test]
fn a_partition_is_recovered_from_its_checkpoint() {
    let mut before = partition();
    for sequence in 0..9 {
        append(&mut before, 40 + i64::from(sequence % 2), sequence / 2, 1);
        run_to_idle(&mut before);
    }

    let kept = Control::Keep {
        offset: 3,
        state: Bytes::from_static(b"kept"),
    };
    let records = before.partition_mut().expect("a partition");
    records
        .core_mut()
        .propose_control(Ticket::Unawaited, kept, None);
    run_to_idle(&mut before);

    let mut after = restart(&before);
    assert_eq!(before.group().members(), after.group().members());
    let before = before.partition_mut().expect("records").log();
    let after = after.partition_mut().expect("records").log();
    assert_eq!(before, after);
    assert_eq!((after.start_offset(), after.end_offset()), (3, 9));
    assert_eq!(after.kept(), Some(&(3, Bytes::from_static(b"kept"))));
}

#[test]
fn the_record_of_a_vote_does_not_lower_the_commit_index_of_a_later_checkpoint() {
    let mut before = partition();
    append(&mut before, 40, 0, 1);
    run_to_idle(&mut before);
    let voted = HardState {
        commit: 1,
        ..before.group().hard_state()
    };
    let group = RecoveredGroup {
        hard_state: Some(voted.encode()),
        ..recovered(&before)
    };
    let mut replay = Replay::default();
    replay.checkpointed(&group);
    let after = rebuild(&mut replay, &group);
    assert_eq!(after.group().committed(), before.group().last_index());
}

#[test]
fn a_recreated_replica_inherits_nothing_from_its_predecessor() {
    let mut before = partition();
    append(&mut before, 40, 0, 1);
    run_to_idle(&mut before);
    let old = recovered(&before);
    let mut replay = Replay::default();
    replay.checkpointed(&old);

    // The replica was reassigned away and back since the checkpoint.
    replay.destroyed(GROUP.0);
    let creation = ReplicaCreation {
        topic: TopicId([3; 16]),
        partition: 1,
        replica: ME.with_removal_count(1),
        voters: Vec::new(),
    };

    let new = RecoveredGroup {
        create: creation.encode(),
        trim: Trim::default(),
        last_index: 0,
        last_term: 0,
        state: None,
        ..old
    };
    let mut after = rebuild(&mut replay, &new);
    assert_eq!(after.group().last_index(), 0);
    assert_eq!(
        after.partition_mut().expect("records").log().end_offset(),
        0
    );
}

#[test]
fn the_catalog_is_recovered_with_its_unapplied_proposals() {
    let command = Command::Bootstrap {
        feature_level: FeatureLevel::V1,
        cluster_id: "c".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: vec![NodeId(7)],
        seen: Vec::new(),
        security: Default::default(),
    };

    let mut catalog = Catalog::default();
    catalog.apply(command.clone());
    let group = RaftGroup::new(&settings(GroupUid::META, ME), Stored::new(vec![ME.0]));
    let mut before = leader(State::Metadata(Box::new(MetadataReplica::new(
        group,
        catalog.clone(),
        2,
    ))));
    let origin = Origin { boot: 1, number: 1 };
    let proposal = Proposal { origin, command };
    before
        .group_mut()
        .propose([proposal.encode()])
        .expect("the only voter leads");
    before.drain(&mut Vec::new());

    let after = restart(&before);
    let metadata = after.metadata().expect("the metadata group");
    assert_eq!((metadata.catalog(), metadata.applied()), (&catalog, 2));
    assert_eq!(after.group().unapplied().len(), 1);
}

/// The leader of a cluster of one node at level 1, which has applied these commands.
fn metadata_leader(commands: Vec<Command>) -> Replica {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        feature_level: FeatureLevel::V1,
        cluster_id: "c".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: vec![NodeId(7)],
        seen: Vec::new(),
        security: Default::default(),
    });
    for command in commands {
        catalog.apply(command);
    }

    let group = RaftGroup::new(&settings(GroupUid::META, ME), Stored::new(vec![ME.0]));
    let replica = MetadataReplica::new(group, catalog, 2);
    leader(State::Metadata(Box::new(replica)))
}

#[test]
fn the_stored_records_of_a_replica_have_their_golden_bytes() {
    let creation = super::replica::ReplicaCreation {
        topic: TopicId([7; 16]),
        partition: 3,
        replica: ME,
        voters: vec![ME],
    };

    let mut golden = chronik_golden::Golden::new(env!("CARGO_MANIFEST_DIR"), "replica");
    golden.add("creation", creation.encode());
    golden.add("metadata replica", metadata_leader(Vec::new()).encode());
    golden.check();
}

fn propose(replica: &mut Replica, command: Command) {
    let origin = Origin { boot: 1, number: 1 };
    let entry = Proposal { origin, command }.encode();
    let proposed = replica.group_mut().propose([entry]);
    proposed.expect("the only voter leads");
}

#[test]
fn the_leader_appends_no_upgrade_that_could_be_rejected() {
    let finalize = Command::FinalizeUpgrade {
        level: FeatureLevel::TEST,
        nodes: vec![NodeVersion {
            node: NodeId(7),
            incarnation: 1,
            version: "v".to_owned(),
            levels: LevelRange {
                min: FeatureLevel::V1,
                max: FeatureLevel::TEST,
            },
        }],
    };
    let check = |replica: &Replica| check_upgrade(replica.metadata().expect("metadata"), &finalize);
    let admit = Command::Admit {
        node: NodeId(4),
        directory: [4; 16],
    };
    let mut replica = metadata_leader(Vec::new());
    assert_eq!(check(&replica), Ok(()));

    propose(&mut replica, admit.clone());
    assert_eq!(check(&replica), Err(ProposeError::NotLeader(None)));
    let admitted = check(&metadata_leader(vec![admit]));
    assert!(matches!(admitted, Err(ProposeError::UpgradeBlocked(_))));
}

#[test]
fn a_partition_keeps_its_name_offline_if_its_deletion_may_be_uncommitted() {
    let create = |id: u8| Command::CreateTopics {
        owner: Default::default(),
        topics: vec![NewTopic {
            id: TopicId([id; 16]),
            name: "orders".to_owned(),
            internal: false,
            partitions: vec![vec![NodeId(7)]],
            configs: Default::default(),
        }],
        max_partitions: 9,
    };
    let mut replica = metadata_leader(vec![create(1)]);
    let first = GroupUid::FIRST_PARTITION;

    // A name never stands for two Raft groups.
    for (command, named) in [
        (Command::DeleteTopics(vec![TopicId([1; 16])]), first),
        (create(2), GroupUid(first.0 + 1)),
    ] {
        propose(&mut replica, command);
        replica.drain(&mut Vec::new());
        let stopped = restart(&replica);
        let names = partition_names(stopped.metadata().expect("metadata")).expect("valid entries");
        assert_eq!(Vec::from_iter(names.into_keys()), [named]);
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Replayed::decode(GROUP, &bytes);
        let _ = Replayed::decode(GroupUid::META, &bytes);
        let _ = ReplicaCreation::decode(&bytes);
    }

    #[test]
    fn damaged_states_do_not_panic(at in any::<prop::sample::Index>(), bit in 0u8..8) {
        let mut replica = partition();
        append(&mut replica, 1, 0, 3);
        run_to_idle(&mut replica);
        let mut state = replica.encode().to_vec();
        let at = at.index(state.len());
        state[at] ^= 1 << bit;
        let _ = Replayed::decode(GROUP, &state);
    }
}

//! Requests between nodes survive an encoding round trip, and no input harms the decoder.

use chronik_core::catalog::{NodeVersion, Origin};
use chronik_core::ids::{ClusterHistory, HistoryId};
use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::membership::witness::Position;
use chronik_core::partition::LocalStart;
use chronik_core::repair::OfferedEntry;
use chronik_core::transaction::{
    Enlist, EnlistError, Grant, Inquiry, Outcome, ProducerEpoch, Serial, Standing,
};
use chronik_golden::Golden;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

const GROUP: GroupUid = GroupUid(1030);
const PRODUCER: ProducerEpoch = ProducerEpoch { id: 7, epoch: 2 };

fn exchange() -> Exchange {
    let position = Position {
        incarnation: 2,
        lsn: 4711,
    };
    Exchange {
        start_lsn: 7,
        own: None,
        yours: vec![position],
        has_gone_on: true,
    }
}

fn transaction_requests() -> Vec<TransactionRequest> {
    let inquiry = Inquiry {
        producer: PRODUCER,
        serial: Serial(5),
        coordinator: 6,
    };
    let enlist = Enlist {
        transactional_id: "pay".to_owned(),
        producer: PRODUCER,
        partition: GROUP,
        adds_partition: true,
    };
    vec![
        TransactionRequest::Enlist {
            enlist,
            topic: "orders".into(),
            partition: 3,
        },
        TransactionRequest::Inquire {
            inquiry,
            aborts: true,
        },
        TransactionRequest::End {
            group: GROUP,
            end: inquiry.abort(),
        },
    ]
}

fn transaction_replies() -> Vec<TransactionReply> {
    vec![
        TransactionReply::Enlisted(Ok(Grant {
            serial: Serial(5),
            coordinator: 6,
        })),
        TransactionReply::Enlisted(Err(EnlistError::Fenced)),
        TransactionReply::Standing(Standing::Finished),
        TransactionReply::Marked { is_appended: true },
        TransactionReply::Failed,
    ]
}

fn offers() -> [Offer; 2] {
    let entry = OfferedEntry {
        index: 4,
        term: 2,
        changes_members: false,
        data: Bytes::from_static(b"an entry"),
    };
    [
        Offer::Entries {
            committed: 9,
            entries: vec![entry],
        },
        Offer::Lacks { through: 7 },
    ]
}

fn requests() -> Vec<Request> {
    let proposal = Proposal {
        origin: Origin { boot: 3, number: 4 },
        command: Command::TakeProducerIds { count: 9 },
    };
    vec![
        Request::Admin(Bytes::from_static(b"a request")),
        Request::JoinCut {
            cut: 9,
            excluded: vec![TopicId([7; 16])],
        },
        Request::PlaceCommits {
            cut: 9,
            commits: vec![Commit {
                producer_id: PRODUCER.id,
                serial: Serial(5),
            }],
        },
        Request::Transactions(transaction_requests()),
        Request::Probe { peers: 7 },
        Request::Join {
            directory: [5; 16],
            levels: LevelRange {
                min: FeatureLevel(1),
                max: FeatureLevel(2),
            },
        },
        Request::Propose(proposal),
        Request::LeaderAndIsr(vec![LeaderAndIsr {
            group: GroupUid(1030),
            epoch: 4,
            is_leader: true,
            lagging: vec![NodeId(2)],
            completed_reassignment: 7,
            voters: vec![ReplicaId::new(NodeId(2), 3)],
        }]),
        Request::TransferLeadership(vec![(GroupUid(1030), NodeId(2))]),
        Request::Quorum,
        Request::ConfirmRejoin,
        Request::MemberStatus {
            incarnation: 2,
            boot: 9,
        },
        Request::ConfirmRollback {
            incarnation: 2,
            lost: None,
        },
        Request::ConfirmRollback {
            incarnation: 2,
            lost: Some(LostEntries {
                has_diverged: true,
                group: GroupUid(1030),
                leader: NodeId(3),
            }),
        },
        Request::HeldIndex {
            group: GroupUid(1030),
            node: NodeId(3),
            incarnation: 2,
        },
        Request::Entries {
            group: GroupUid(1030),
            first_index: 4,
            last_index: 9,
        },
        Request::VerifyLog {
            group: GroupUid(1030),
            first_index: 4,
        },
        Request::LeaderIneligible {
            is_ineligible: true,
            is_disk_full: true,
        },
        Request::LocalStart { group: GROUP },
        Request::DamagedObjects {
            group: GROUP,
            objects: vec![Object::default()],
        },
        Request::Digest(Digest::default()),
        Request::Starting,
        Request::Positions {
            boot: 9,
            exchange: exchange(),
        },
        Request::Commits(vec![GROUP]),
        Request::Damaged(vec![GroupUid(1030)]),
        Request::Impaired {
            damaged: vec![GroupUid(1030)],
            incomplete: vec![GroupUid(1031)],
        },
        Request::CleanOffsets(vec![CleanLog {
            group: GroupUid(1030),
            replica: 3,
            members_as_of: 9,
            offset: 70,
        }]),
    ]
}

fn replies() -> Vec<Reply> {
    let [entries, lacks] = offers();
    vec![
        Reply::Transactions(transaction_replies()),
        Reply::Side(Some(Side::Before)),
        Reply::Side(Some(Side::After)),
        Reply::Side(None),
        Reply::BootstrapState(BootstrapState::Empty { directory: [1; 16] }),
        Reply::BootstrapState(BootstrapState::Bootstrapping {
            seen: vec![(NodeId(0), [2; 16]), (NodeId(9), [3; 16])],
        }),
        Reply::BootstrapState(BootstrapState::Member {
            cluster: ClusterHistory {
                cluster_id: "green".into(),
                history_id: HistoryId([7; 16]),
            },
        }),
        Reply::Admitted {
            incarnation: 2,
            cluster: ClusterHistory {
                cluster_id: "green".into(),
                history_id: HistoryId([7; 16]),
            },
        },
        Reply::UnsupportedLevel(FeatureLevel(9)),
        Reply::Accepted,
        Reply::MemberStatus(MemberStatus::Current),
        Reply::MemberStatus(MemberStatus::Replaced),
        Reply::MemberStatus(MemberStatus::Undecided),
        Reply::MemberStatus(MemberStatus::InUse),
        Reply::MemberStatus(MemberStatus::Removed),
        Reply::MemberStatus(MemberStatus::Barred),
        Reply::Rollback(RollbackVerdict::Unconfirmed),
        Reply::Rollback(RollbackVerdict::NoMajority("partition a/0".to_owned())),
        Reply::Rollback(RollbackVerdict::Rejoin),
        Reply::HeldIndex(7),
        Reply::Positions(exchange()),
        Reply::Commits(vec![Committed {
            group: GROUP,
            replica: ReplicaId::new(NodeId(2), 3),
            index: 9,
        }]),
        Reply::LocalStart(Some(Holding {
            start: LocalStart {
                index: 4,
                offset: 70,
            },
            is_complete: true,
        })),
        Reply::Offer(entries),
        Reply::Offer(lacks),
        Reply::Verified { next_index: 7 },
        Reply::NotLeader(None),
        Reply::NotLeader(Some(NodeId(0))),
        Reply::Rejected("no".to_owned()),
        Reply::Quorum(Quorum {
            leader: NodeId(1),
            epoch: 3,
            committed: 9,
            members: vec![QuorumMember {
                node: NodeId(4),
                is_voter: false,
                matched: 8,
            }],
        }),
        Reply::Admin(Bytes::from_static(b"a response")),
    ]
}

#[test]
fn requests_and_replies_round_trip() {
    for request in requests() {
        assert_eq!(Request::decode(&request.encode()), Ok(request));
    }
    for reply in replies() {
        assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
    }
}

#[test]
fn every_request_and_reply_has_its_golden_bytes() {
    let mut states = Vec::new();
    let mut statuses = Vec::new();
    let mut verdicts = Vec::new();
    for reply in replies() {
        match reply {
            Reply::BootstrapState(state) => states.push(state),
            Reply::MemberStatus(status) => statuses.push(status),
            Reply::Rollback(verdict) => verdicts.push(verdict),
            _ => {}
        }
    }
    let standings = [Standing::Ongoing, Standing::Finished, Standing::Unknown];
    let errors = [
        EnlistError::Fenced,
        EnlistError::WrongProducerId,
        EnlistError::NotEnlisted,
        EnlistError::Unavailable,
    ];

    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "rpc");
    golden.add_variants(&requests(), Request::encode);
    golden.add_variants(&replies(), Reply::encode);
    golden.add_variants(&states, encode_frame);
    golden.add_variants(&statuses, encode_frame);
    golden.add_variants(&verdicts, encode_frame);
    golden.add_variants(&offers(), encode_frame);
    golden.add_variants(&transaction_requests(), encode_frame);
    golden.add_variants(&transaction_replies(), encode_frame);
    golden.add_variants(&standings, encode_frame);
    golden.add_variants(&errors, encode_frame);
    golden.add_variants(&[Outcome::Abort, Outcome::Commit], encode_frame);
    golden.check();
}

#[test]
fn a_proposal_of_an_unsupported_level_is_rejected() {
    let request = Request::Propose(Proposal {
        origin: Origin { boot: 3, number: 4 },
        command: Command::FinalizeUpgrade {
            level: FeatureLevel(u16::MAX),
            nodes: Vec::new(),
        },
    });
    assert!(Request::decode(&request.encode()).is_err());
}

#[test]
fn the_number_of_transaction_requests_in_a_call_is_limited() {
    for count in [MAX_TRANSACTION_REQUESTS, MAX_TRANSACTION_REQUESTS + 1] {
        let is_allowed = count <= MAX_TRANSACTION_REQUESTS;
        let request = Request::Transactions(vec![transaction_requests().remove(0); count]);
        assert_eq!(Request::decode(&request.encode()).is_ok(), is_allowed);

        let reply = Reply::Transactions(vec![TransactionReply::Failed; count]);
        assert_eq!(Reply::decode(&reply.encode()).is_ok(), is_allowed);
    }
}

#[test]
fn a_node_registers_only_itself_and_a_stranger_may_only_join() {
    let sender = NodeId(4);
    let other = NodeId(2);
    let propose = |command| {
        let origin = Origin { boot: 3, number: 4 };
        Request::Propose(Proposal { origin, command })
    };
    let register = |node| {
        propose(Command::RegisterVersion(NodeVersion {
            node,
            incarnation: 1,
            version: String::new(),
            levels: LevelRange::supported(),
        }))
    };

    let directory = [5; 16];
    let node = other;
    for (request, of_stranger, of_member) in [
        (Request::Probe { peers: 7 }, true, true),
        (
            Request::Join {
                directory,
                levels: LevelRange::supported(),
            },
            true,
            true,
        ),
        (register(sender), true, true),
        (register(other), false, false),
        (propose(Command::Admit { node, directory }), false, true),
        (propose(Command::RemoveNode(other)), false, true),
        (Request::Admin(Bytes::new()), false, true),
        (
            Request::LeaderIneligible {
                is_ineligible: true,
                is_disk_full: true,
            },
            false,
            true,
        ),
        (
            Request::Entries {
                group: GroupUid(1030),
                first_index: 4,
                last_index: 9,
            },
            false,
            true,
        ),
    ] {
        let allowed = [false, true].map(|is_member| request.is_allowed_from(sender, is_member));
        assert_eq!(allowed, [of_stranger, of_member], "{request:?}");
    }
}

proptest! {
    #[test]
    fn what_damaged_bytes_decode_to_survives_another_round_trip(which: Index, at: Index, byte: u8) {
        let damage = |bytes: Bytes| {
            let mut bytes = bytes.to_vec();
            *at.get_mut(&mut bytes) = byte;
            bytes
        };

        if let Ok(request) = Request::decode(&damage(which.get(&requests()).encode())) {
            prop_assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        if let Ok(reply) = Reply::decode(&damage(which.get(&replies()).encode())) {
            prop_assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        // Without a valid frame, the decoder would hardly ever get past the first byte.
        let mut framed = Writer::new();
        framed.u8(VERSION).blob(&bytes);
        let framed = framed.finish();
        let _ = Request::decode(&framed);
        let _ = Reply::decode(&framed);

        let _ = Request::decode(&bytes);
        let _ = Reply::decode(&bytes);
    }
}

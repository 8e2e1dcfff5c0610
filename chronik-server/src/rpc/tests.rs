//! Requests between nodes survive an encoding round trip, and no input harms the decoder.

use chronik_core::catalog::{NodeVersion, Origin};
use chronik_core::ids::{GroupUid, ReplicaId};
use proptest::prelude::*;

use super::*;

#[test]
fn requests_and_replies_round_trip() {
    let proposal = Proposal {
        origin: Origin { boot: 3, number: 4 },
        command: Command::TakeProducerIds { count: 9 },
    };
    for request in [
        Request::Probe { peers: 7 },
        Request::Join {
            directory: [5; 16],
            levels: None,
        },
        Request::Join {
            directory: [5; 16],
            levels: Some(LevelRange::supported()),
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
        Request::LeaderIneligible(true),
        Request::Digest(Digest::default()),
        Request::Starting,
        Request::Damaged(vec![GroupUid(1030)]),
        Request::CleanOffsets(vec![CleanLog {
            group: GroupUid(1030),
            replica: 3,
            members_as_of: 9,
            offset: 70,
        }]),
    ] {
        assert_eq!(Request::decode(&request.encode()), Ok(request));
    }

    for reply in [
        Reply::BootstrapState(BootstrapState::Empty { directory: [1; 16] }),
        Reply::BootstrapState(BootstrapState::Bootstrapping {
            seen: vec![(NodeId(0), [2; 16]), (NodeId(9), [3; 16])],
        }),
        Reply::BootstrapState(BootstrapState::Member {
            cluster_id: "green".into(),
        }),
        Reply::Admitted {
            incarnation: 2,
            cluster_id: "green".into(),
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
        Reply::Offer(Offer::Lacks { through: 7 }),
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
    ] {
        assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
    }
}

#[test]
fn a_forwarded_command_that_decodes_can_be_encoded() {
    for tag in 0..=u8::MAX {
        for zeros in 0..64 {
            let bytes = [&[VERSION, 3][..], &[0; 16], &[2, tag], &vec![0; zeros]].concat();
            if let Ok(request) = Request::decode(&bytes) {
                assert_eq!(Request::decode(&request.encode()), Ok(request));
            }
        }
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
                levels: None,
            },
            true,
            true,
        ),
        (register(sender), true, true),
        (register(other), false, false),
        (propose(Command::Admit { node, directory }), false, true),
        (propose(Command::RemoveNode(other)), false, true),
        (Request::Admin(Bytes::new()), false, true),
        (Request::LeaderIneligible(true), false, true),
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
    fn a_call_about_transactions_that_decodes_is_encoded_the_same(
        kind in 0..4u8,
        body in prop::collection::vec(prop_oneof![8 => Just(0), 1 => any::<u8>()], 48),
    ) {
        let mut out = Writer::new();
        out.u8(VERSION).u8(160).count(1).u8(kind).raw(&body);
        let bytes = out.finish();
        for end in 0..bytes.len() {
            if let Ok(request) = Request::decode(&bytes[..end]) {
                prop_assert_eq!(Request::decode(&request.encode()), Ok(request));
            }
            if let Ok(reply) = Reply::decode(&bytes[..end]) {
                prop_assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
            }
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let _ = Request::decode(&bytes);
        let _ = Reply::decode(&bytes);
    }
}

//! Every frame is read as it was written, and no bytes make the reader panic or take memory they do not justify.

use bytes::{Bytes, BytesMut};
use chronik_core::deletion::PeerReport;
use chronik_core::ids::{ClusterHistory, HistoryId, NodeId};
use chronik_core::raft::eraftpb::{
    ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata,
};
use chronik_golden::Golden;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::peer::frame::{Condition, Hello, NodeHeartbeat, NodeIdentity, PeerFrame, RequestBody};
use crate::peer::{GroupMessage, LaneId};

fn encoded(frame: &PeerFrame) -> Bytes {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes);
    assert_eq!(bytes.len(), frame.encoded_len());
    bytes.freeze()
}

#[test]
fn payloads_share_the_memory_of_their_frame() {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppend);
    let entry = Entry {
        data: Bytes::from(vec![7; 4096]),
        ..Entry::default()
    };
    message.set_entries(vec![entry].into());

    let frame = PeerFrame::Messages(vec![GroupMessage { group: 9, message }]);
    let bytes = encoded(&frame);
    let Ok(PeerFrame::Messages(read)) = PeerFrame::decode(bytes.clone()) else {
        panic!("messages were written");
    };
    let data = &read[0].message.entries[0].data;
    assert!(bytes.as_ptr_range().contains(&data.as_ptr()));
}

fn sample_identity(node: u64) -> NodeIdentity {
    NodeIdentity {
        node: NodeId(node),
        cluster: Some(ClusterHistory {
            cluster_id: "green".into(),
            history_id: HistoryId([7; 16]),
        }),
        incarnation: 3,
        boot: 4,
        bootstrap_directories: Vec::new(),
    }
}

/// A Raft message in which every field is set.
fn sample_message() -> GroupMessage {
    let mut entry = Entry {
        index: 8,
        term: 3,
        data: Bytes::from_static(b"entry"),
        context: Bytes::from_static(b"context"),
        ..Entry::default()
    };
    entry.set_entry_type(EntryType::EntryConfChangeV2);

    let mut members = ConfState::default();
    members.set_voters(vec![1, 2]);
    members.set_learners(vec![3]);
    let mut metadata = SnapshotMetadata {
        index: 6,
        term: 2,
        ..SnapshotMetadata::default()
    };
    metadata.set_conf_state(members);
    let mut snapshot = Snapshot {
        data: Bytes::from_static(b"state"),
        ..Snapshot::default()
    };
    snapshot.set_metadata(metadata);

    let mut message = Message {
        to: 2,
        from: 1,
        term: 3,
        log_term: 4,
        index: 5,
        commit: 6,
        commit_term: 7,
        request_snapshot: 8,
        reject: true,
        reject_hint: 9,
        deprecated_priority: 10,
        priority: 11,
        context: Bytes::from_static(b"context"),
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgAppend);
    message.set_entries(vec![entry].into());
    message.set_snapshot(snapshot);
    GroupMessage {
        group: 1024,
        message,
    }
}

#[test]
fn every_frame_has_its_golden_bytes() {
    let hello = Hello::new(LaneId(1), NodeId(2), sample_identity(1), "a:9192");
    let heartbeat = NodeHeartbeat {
        echo: 5,
        condition: Condition::Healthy,
        disk_latency: None,
        report: Some(PeerReport {
            wall_ms: 6,
            confirmed_ago: Some(std::time::Duration::from_millis(7)),
        }),
        identity: sample_identity(1),
    };
    let slow_heartbeat = NodeHeartbeat {
        disk_latency: Some(std::time::Duration::from_millis(1200)),
        ..heartbeat.clone()
    };
    let body = Bytes::from_static(b"body");
    let frames = [
        ("hello", PeerFrame::Hello(hello)),
        ("messages", PeerFrame::Messages(vec![sample_message()])),
        ("ping", PeerFrame::Ping(heartbeat.clone())),
        ("pong", PeerFrame::Pong(heartbeat)),
        ("ping with a disk latency", PeerFrame::Ping(slow_heartbeat)),
        (
            "identity request",
            PeerFrame::Request {
                id: 6,
                payload: RequestBody::Identity,
            },
        ),
        (
            "call",
            PeerFrame::Request {
                id: 6,
                payload: RequestBody::Call(body.clone()),
            },
        ),
        (
            "response",
            PeerFrame::Response {
                id: 6,
                outcome: Ok(body),
            },
        ),
        (
            "failure",
            PeerFrame::Response {
                id: 6,
                outcome: Err("reason".to_owned()),
            },
        ),
    ];

    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "peer_frames");
    for (name, frame) in frames {
        golden.add(name, encoded(&frame));
    }

    // The receiver skips the content of this frame, so only its kind and its length matter.
    let padding = encoded(&PeerFrame::Padding);
    golden.add(
        &format!("padding of {} bytes", padding.len()),
        &padding[..1],
    );
    golden.check();
}

#[test]
fn a_peer_of_an_older_protocol_is_refused_with_a_remedy() {
    let own = sample_identity(2);
    let current = Hello::new(LaneId::CONTROL, own.node, sample_identity(1), "a:9192");
    assert_eq!(current.mismatch(&own), None);

    let older = Hello {
        oldest_version: 1,
        newest_version: 2,
        ..current
    };
    let refusal = older.mismatch(&own).expect("it is refused");
    assert!(
        refusal.contains("peer protocol versions 1 to 2"),
        "{refusal}"
    );
    assert!(
        refusal.contains("run the same version on both"),
        "{refusal}"
    );
}

#[test]
fn a_heartbeat_is_small() {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgHeartbeat);
    message.to = 2;
    message.from = 1;
    message.term = 7;
    message.commit = 1000;

    let message = GroupMessage {
        group: 1024,
        message,
    };
    assert!(message.encoded_len() <= 48, "{}", message.encoded_len());
}

#[test]
fn a_count_larger_than_the_frame_is_rejected() {
    const MESSAGES: u8 = 2;
    let mut bytes = vec![MESSAGES];
    bytes.extend(u32::MAX.to_le_bytes());
    bytes.extend([0; 64]);
    assert!(PeerFrame::decode(bytes.into()).is_err());
}

proptest! {
    #[test]
    fn frames_round_trip(frame in any_frame()) {
        let bytes = encoded(&frame);
        prop_assert_eq!(PeerFrame::decode(bytes), Ok(frame));
    }

    #[test]
    fn a_truncated_or_overlong_frame_is_rejected(frame in any_frame(), cut in any::<prop::sample::Index>()) {
        let bytes = encoded(&frame);
        let mut longer = BytesMut::from(&bytes[..]);
        longer.extend([0]);
        // The body of a request has no length of its own: a shorter or longer one is another request.
        let is_open_ended = matches!(frame, PeerFrame::Request { payload: RequestBody::Call(_), .. } | PeerFrame::Response { .. });
        if !is_open_ended {
            prop_assert!(PeerFrame::decode(bytes.slice(..cut.index(bytes.len()))).is_err());
            prop_assert!(PeerFrame::decode(longer.freeze()).is_err());
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..300)) {
        let _ = PeerFrame::decode(bytes.into());
    }

    #[test]
    fn a_corrupt_byte_does_not_panic(frame in any_frame(), position in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = BytesMut::from(&encoded(&frame)[..]);
        let position = position.index(bytes.len());
        bytes[position] = byte;
        if let Ok(read) = PeerFrame::decode(bytes.freeze()) {
            // What is read can be written again, whatever it is.
            encoded(&read);
        }
    }
}

fn any_frame() -> impl Strategy<Value = PeerFrame> {
    let hello = (any::<[u16; 2]>(), 0..=8_u8, any::<u64>(), any_identity());
    let hello = hello.prop_map(|(versions, lane, to, identity)| {
        PeerFrame::Hello(Hello {
            peer_address: "a:9192".to_owned(),
            oldest_version: versions[0],
            newest_version: versions[1],
            lane: LaneId(lane),
            to: NodeId(to),
            identity,
        })
    });

    prop_oneof![
        hello,
        vec(any_message(), 0..6).prop_map(PeerFrame::Messages),
        any_heartbeat().prop_map(PeerFrame::Ping),
        any_heartbeat().prop_map(PeerFrame::Pong),
        Just(PeerFrame::Padding),
        any::<u64>().prop_map(|id| PeerFrame::Request {
            id,
            payload: RequestBody::Identity
        }),
        (any::<u64>(), any_bytes()).prop_map(|(id, body)| PeerFrame::Request {
            id,
            payload: RequestBody::Call(body)
        }),
        (any::<u64>(), any_bytes()).prop_map(|(id, body)| PeerFrame::Response {
            id,
            outcome: Ok(body)
        }),
        (any::<u64>(), "\\PC{0,20}").prop_map(|(id, reason)| PeerFrame::Response {
            id,
            outcome: Err(reason)
        }),
    ]
}

fn any_heartbeat() -> impl Strategy<Value = NodeHeartbeat> {
    let condition = prop_oneof![
        Just(Condition::Healthy),
        Just(Condition::WalStalled),
        Just(Condition::ThreadFrozen),
    ];
    let report = any::<(i64, Option<u32>)>().prop_map(|(wall_ms, ago_ms)| PeerReport {
        wall_ms,
        confirmed_ago: ago_ms.map(|ms| std::time::Duration::from_millis(ms.into())),
    });
    let parts = (
        any::<u64>(),
        condition,
        any::<Option<u32>>(),
        prop::option::of(report),
        any_identity(),
    );
    parts.prop_map(
        |(echo, condition, latency_ms, report, identity)| NodeHeartbeat {
            echo,
            condition,
            disk_latency: latency_ms.map(|ms| std::time::Duration::from_millis(ms.into())),
            report,
            identity,
        },
    )
}

fn any_identity() -> impl Strategy<Value = NodeIdentity> {
    let cluster = prop::option::of("[a-z0-9-]{1,36}");
    let numbers = (
        any::<u64>(),
        prop_oneof![Just(1), any::<u64>()],
        any::<u64>(),
    );
    let directories = vec(any::<[u8; 16]>(), 0..4);
    let parts = (numbers, cluster, any::<[u8; 16]>(), directories);
    parts.prop_map(
        |((node, incarnation, boot), cluster_id, history, directories)| NodeIdentity {
            node: NodeId(node),
            cluster: cluster_id.map(|id| ClusterHistory {
                cluster_id: id.into(),
                history_id: HistoryId(history),
            }),
            incarnation,
            boot,
            bootstrap_directories: if incarnation == 1 {
                directories
            } else {
                Vec::new()
            },
        },
    )
}

fn any_message() -> impl Strategy<Value = GroupMessage> {
    let kind = prop::sample::select(vec![
        MessageType::MsgHup,
        MessageType::MsgAppend,
        MessageType::MsgAppendResponse,
        MessageType::MsgSnapshot,
        MessageType::MsgHeartbeat,
        MessageType::MsgReadIndexResp,
        MessageType::MsgRequestPreVoteResponse,
    ]);

    let numbers = vec(prop_oneof![Just(0), any::<u64>()], 12);
    let parts = (
        kind,
        numbers,
        any::<bool>(),
        any_bytes(),
        vec(any_entry(), 0..4),
        prop::option::of(any_snapshot()),
    );

    parts.prop_map(|(kind, numbers, reject, context, entries, snapshot)| {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.to = numbers[0];
        message.from = numbers[1];
        message.term = numbers[2];
        message.log_term = numbers[3];
        message.index = numbers[4];
        message.commit = numbers[5];
        message.commit_term = numbers[6];
        message.request_snapshot = numbers[7];
        message.reject_hint = numbers[8];
        message.deprecated_priority = numbers[9];
        message.priority = numbers[10].cast_signed();
        message.reject = reject;
        message.context = context;
        message.set_entries(entries.into());
        if let Some(snapshot) = snapshot {
            message.set_snapshot(snapshot);
        }

        GroupMessage {
            group: numbers[11],
            message,
        }
    })
}

fn any_entry() -> impl Strategy<Value = Entry> {
    let kind = prop::sample::select(vec![
        EntryType::EntryNormal,
        EntryType::EntryConfChange,
        EntryType::EntryConfChangeV2,
    ]);
    let parts = (kind, any::<[u64; 2]>(), any_bytes(), any_bytes());

    parts.prop_map(|(kind, [term, index], context, data)| {
        let mut entry = Entry::default();
        entry.set_entry_type(kind);
        entry.term = term;
        entry.index = index;
        entry.context = context;
        entry.data = data;
        entry
    })
}

fn any_snapshot() -> impl Strategy<Value = Snapshot> {
    let members = vec(vec(any::<u64>(), 0..5), 4);
    let parts = (any::<[u64; 2]>(), any::<bool>(), members, any_bytes());
    parts.prop_map(|([index, term], auto_leave, mut members, data)| {
        let mut metadata = SnapshotMetadata {
            index,
            term,
            ..SnapshotMetadata::default()
        };
        metadata.set_conf_state(ConfState {
            auto_leave,
            voters: std::mem::take(&mut members[0]),
            learners: std::mem::take(&mut members[1]),
            voters_outgoing: std::mem::take(&mut members[2]),
            learners_next: std::mem::take(&mut members[3]),
            ..ConfState::default()
        });

        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        snapshot.data = data;
        snapshot
    })
}

fn any_bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

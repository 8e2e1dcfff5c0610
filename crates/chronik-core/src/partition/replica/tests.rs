//! Three replicas in one thread, of which some cannot be reached.

use bytes::BytesMut;

use super::*;
use crate::partition::Restore;
use crate::raft::{Lag, PeerHealth};

const VOTERS: [u64; 3] = [1, 2, 3];
/// Maximum message rounds until all replicas are quiet; needing more indicates a message loop.
const ROUNDS: usize = 100;

struct Three {
    replicas: Vec<Replica<u32>>,
    answers: Vec<(u32, Outcome)>,
    fetches: usize,
}

impl Three {
    /// The first one leads.
    fn new() -> Self {
        let replica = |replica| {
            Restore::new_group(VOTERS.to_vec()).into_replica(&Settings {
                uid: crate::ids::GroupUid(9),
                replica,
                boot: 1,
                election_ticks: 10,
                heartbeat_ticks: 1,
                applies_entries: false,
                lag: Lag {
                    max_ticks: 40,
                    rejoin_ticks: 8,
                },
            })
        };

        let mut three = Three {
            replicas: VOTERS.map(replica).into(),
            answers: Vec::new(),
            fetches: 0,
        };
        three.replicas[0].group_mut().campaign();
        three.exchange_messages(3);
        three
    }

    fn produce(&mut self, ticket: u32, min_replicas: usize) {
        self.produce_in_epoch(ticket, min_replicas, None);
    }

    fn produce_in_epoch(&mut self, ticket: u32, min_replicas: usize, epoch: Option<i32>) {
        let mut bytes = BytesMut::zeroed(batch::HEADER_LEN);
        bytes[8..12].copy_from_slice(&(batch::HEADER_LEN as i32 - 12).to_be_bytes());
        bytes[16] = 2;
        bytes[43..51].copy_from_slice(&(-1i64).to_be_bytes());
        bytes[57..61].copy_from_slice(&1i32.to_be_bytes());
        batch::set_log_append_time(&mut bytes, 5);
        let header = BatchHeader::check(&bytes).expect("a whole batch");
        self.replicas[0].produce(ticket, header, bytes, Acks::All { min_replicas }, epoch);
    }

    /// Exchanges messages until the first `up` replicas are quiet. Writes complete at once, but disk reads fail.
    fn exchange_messages(&mut self, up: usize) {
        for _ in 0..ROUNDS {
            let mut messages = Vec::new();
            let mut is_quiet = true;
            for replica in &mut self.replicas[..up] {
                let mut actions = Vec::new();
                replica.drain(&mut actions);
                is_quiet &= actions.is_empty();
                while !actions.is_empty() {
                    let order = actions.remove(0);
                    match order {
                        Action::Respond(ticket, outcome) => self.answers.push((ticket, outcome)),
                        Action::Raft(RaftAction::Persist(persist)) => {
                            replica.persisted(persist.number, &mut actions);
                        }
                        Action::Raft(RaftAction::Send(sent)) => messages.extend(sent),
                        Action::Raft(RaftAction::Fetch(fetch)) => {
                            self.fetches += 1;
                            replica.group_mut().fetched(fetch.id, Vec::new());
                        }
                        _ => {}
                    }
                }
            }

            for message in messages {
                if let Some(replica) = self.replicas[..up].get_mut(message.to as usize - 1) {
                    replica.step(message).unwrap();
                }
            }

            if is_quiet {
                return;
            }
        }
        panic!("they never end");
    }
}

#[test]
fn a_request_for_more_replicas_does_not_block_others() {
    let mut three = Three::new();
    three.produce(1, 3);
    three.exchange_messages(2);
    assert_eq!(three.answers, []);

    // The operator lowers the required number of replicas to two.
    three.produce(2, 2);
    three.exchange_messages(2);
    assert_eq!(three.answers, [(2, Outcome::Appended { base_offset: 1 })]);

    three.replicas[0].group_mut().tick();
    three.exchange_messages(3);
    assert_eq!(three.answers[1], (1, Outcome::Appended { base_offset: 0 }));
}

#[test]
fn a_leader_stays_awake_until_a_heartbeat_has_carried_the_commit_index() {
    let mut three = Three::new();
    three.produce(1, 2);
    three.exchange_messages(3);
    assert_eq!(three.replicas[2].log().high_watermark(), 0);
    assert!(!three.replicas[0].group().is_idle(|_| PeerHealth::Alive));

    three.replicas[0].group_mut().tick();
    three.exchange_messages(3);
    assert_eq!(three.replicas[2].log().high_watermark(), 1);
    assert_eq!(three.replicas[0].group().unannounced_commit(), None);
    assert!(three.replicas[0].group().is_idle(|_| PeerHealth::Alive));
}

#[test]
fn releasing_buffers_keeps_what_a_follower_or_a_producer_waits_for() {
    let mut three = Three::new();
    three.produce(1, 3);
    three.exchange_messages(2);
    three.replicas[0].release_buffers();

    three.replicas[0].group_mut().tick();
    three.exchange_messages(3);
    assert_eq!(three.fetches, 0);
    assert_eq!(three.answers, [(1, Outcome::Appended { base_offset: 0 })]);

    let leader = &mut three.replicas[0];
    leader.release_buffers();
    assert_eq!(leader.actions.capacity() + leader.queued.capacity(), 0);
    assert!(leader.proposed.is_empty());
}

#[test]
fn a_failed_catch_up_read_is_not_retried_immediately() {
    let mut three = Three::new();
    three.produce(1, 2);
    three.exchange_messages(2);
    let last = three.replicas[0].group().last_index();
    three.replicas[0].group_mut().evict(last);

    for heartbeats in 1..4 {
        three.replicas[0].group_mut().tick();
        three.exchange_messages(3);
        assert!(
            (1..=heartbeats).contains(&three.fetches),
            "{} reads",
            three.fetches
        );
    }
}

#[test]
fn a_leader_that_lost_and_regained_leadership_rejects_writes_of_its_old_epoch() {
    let mut three = Three::new();
    let old = Some(epoch(three.replicas[0].group().term()));
    three.produce_in_epoch(1, 2, old);
    three.exchange_messages(3);

    for (from, to) in [(0, 2), (1, 1)] {
        three.replicas[from]
            .group_mut()
            .transfer_leadership(to)
            .unwrap();
        three.exchange_messages(3);
    }

    assert!(three.replicas[0].group().is_leader());
    let new = Some(epoch(three.replicas[0].group().term()));
    let keep = |offset| Control::Keep {
        offset,
        state: Bytes::from_static(b"image"),
    };
    three.produce_in_epoch(2, 2, old);
    three.replicas[0].propose_control(3, keep(1), old);
    three.exchange_messages(3);
    assert_eq!(three.replicas[0].log().kept(), None);

    three.produce_in_epoch(4, 2, new);
    three.replicas[0].propose_control(5, keep(1), new);
    three.exchange_messages(3);
    three.answers.sort_by_key(|(ticket, _)| *ticket);

    let rejected = Outcome::NotLeader(three.replicas[0].group().leadership());
    let appended = |base_offset| Outcome::Appended { base_offset };
    assert_eq!(
        three.answers,
        [
            (1, appended(0)),
            (2, rejected),
            (3, rejected),
            (4, appended(1)),
            (5, Outcome::Done)
        ]
    );
}

/// The settings of a replica that is rebuilt.
fn settings_of(replica: u64) -> Settings {
    Settings {
        uid: crate::ids::GroupUid(9),
        replica,
        boot: 2,
        election_ticks: 10,
        heartbeat_ticks: 1,
        applies_entries: false,
        lag: Lag {
            max_ticks: 40,
            rejoin_ticks: 8,
        },
    }
}

/// Forces the first replica to lead. Checks that replaying what its owner writes gives the same state.
fn force_first(three: &mut Three) {
    let replica = &mut three.replicas[0];
    let mut restore = Restore::decode(&replica.encode()).unwrap();
    let (hard_state, entry) = replica.force_leadership(&settings_of(1), 1000, &mut Vec::new());
    restore.end_history();
    restore.entry(&entry);
    assert!(restore.stored().members_as_of < entry.index);

    restore.hard_state(hard_state);
    restore.members(entry.index, replica.group().members());
    let replayed: Replica<u32> = restore.into_replica(&settings_of(1));
    assert_eq!(replayed.encode(), replica.encode());
    three.exchange_messages(1);
    assert!(three.replicas[0].group().is_serving());
}

#[test]
fn a_forced_leader_commits_its_records_and_ignores_a_pending_membership_change() {
    use crate::raft::Change;

    let mut three = Three::new();
    three.produce(1, 2);
    three.exchange_messages(3);
    three.produce(2, 2);
    let changes = [Change::Voter(4), Change::Remove(2)];
    three.replicas[0]
        .group_mut()
        .change_members(&changes)
        .unwrap();
    three.exchange_messages(1);
    assert_eq!(three.replicas[0].log().high_watermark(), 1);
    force_first(&mut three);
    assert_eq!(three.replicas[0].log().high_watermark(), 2);

    // The snapshot of a new replica covers the pending change, entry 5, so that it is ignored there too.
    three.replicas[1] = Restore::joining().into_replica(&settings_of(2));
    let leader = three.replicas[0].group_mut();
    leader.change_members(&[Change::Learner(2)]).unwrap();
    three.exchange_messages(2);
    for replica in &three.replicas[..2] {
        let members = replica.group().members();
        assert_eq!((members.voters, members.learners), (vec![1], vec![2]));
    }
    assert!(three.replicas[1].group().members_as_of() > 5);
}

#[test]
fn a_replica_that_was_catching_up_after_a_snapshot_can_be_forced_to_lead() {
    let mut three = Three::new();
    let mut install = three.replicas[0].snapshot().unwrap();
    install.members_as_of = 500;
    install.state = three.replicas[0].log().snapshot(500);

    let mut restore = Restore::joining();
    restore.install(&install).unwrap();
    three.replicas[0] = restore.into_replica(&settings_of(1));
    force_first(&mut three);
    three.produce(1, 1);
    three.exchange_messages(1);
    assert_eq!(three.answers, [(1, Outcome::Appended { base_offset: 0 })]);
}

//! One member of the consumer group: joins, reads its assigned partitions, commits, and records each step.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_check::history::{
    Action, Commit, CommitEnd, FetchCommittedEnd, Isolation, Name, Outcome, Poll, PollMode,
};
use chronik_client::ClientError;

use super::auditor::{FETCH_BYTES, FETCH_TIMEOUT, runs_of};
use super::router::Router;
use super::{Clients, GROUP, TOPIC, sleep_until};
use crate::kafka::{
    Connection, CoordinatorKey, Joined, commit_offsets, committed_offsets, decode_assignment,
    encode_assignment, error_code, fetch, find_coordinator, heartbeat, join_group, leave_group,
    sync_group,
};
use crate::seed::Rng;

const SESSION: Duration = Duration::from_secs(6);
/// A join waits for the other members, for up to a session timeout.
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: Duration = Duration::from_millis(100);
const COMMIT_EVERY: Duration = Duration::from_millis(500);
const READ_WAIT: Duration = Duration::from_millis(50);
/// How long a zombie participates before it stalls.
const ACTIVE_TIME: Duration = Duration::from_secs(2);
/// Longer than the session timeout, so the other members have taken over by then.
const STALL_TIME: Duration = Duration::from_secs(9);

/// A member that rejoins whenever it is evicted.
#[derive(Debug)]
pub(super) struct Member {
    clients: Clients,
    proc: u32,
    behavior: Behavior,
    rng: Rng,
    member_id: String,
}

/// How a member behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behavior {
    /// It heartbeats regularly.
    Normal,
    /// It stalls for longer than the session timeout, and then commits as if nothing had happened.
    Zombie,
}

/// Membership in one generation.
struct Session {
    coordinator: Connection,
    generation: i32,
    owned: Vec<Owned>,
}

struct Owned {
    partition: i32,
    name: Name,
    router: Router,
    position: u64,
    committed: u64,
}

impl Member {
    pub(super) fn new(clients: Clients, behavior: Behavior) -> Member {
        let proc = clients.journal.next_proc();
        Member {
            proc,
            behavior,
            rng: Rng::new(clients.seed, &format!("member {proc}")),
            member_id: String::new(),
            clients,
        }
    }

    pub(super) fn run(mut self) {
        while !self.should_stop() {
            if let Some(mut session) = self.join() {
                self.consume(&mut session);
                self.record_revocation(&session);
                if self.should_stop() {
                    // Best effort: the broker also detects a departed member on its own.
                    let _ = leave_group(
                        &mut session.coordinator,
                        GROUP,
                        &self.member_id,
                        CALL_TIMEOUT,
                    );
                }
            }
            sleep(BACKOFF);
        }
        self.record(Action::ProcExit {
            node: None,
            expected: true,
        });
    }

    fn join(&mut self) -> Option<Session> {
        let mut order = self.clients.bootstrap.to_vec();
        self.rng.shuffle(&mut order);
        let found = order.into_iter().find_map(|node| {
            let mut connection = node.connect(CALL_TIMEOUT).ok()?;
            let found =
                find_coordinator(&mut connection, &CoordinatorKey::Group(GROUP), CALL_TIMEOUT)
                    .ok()??;
            Some(node.user.at(found.endpoint()))
        })?;
        let mut coordinator = found.connect(CALL_TIMEOUT).ok()?;
        let joined = self.join_with_member_id(&mut coordinator)?;
        let assignments = self.assign(&joined);
        let membership = (joined.generation, joined.member.as_str());
        let mine = sync_group(
            &mut coordinator,
            GROUP,
            membership,
            &assignments,
            JOIN_TIMEOUT,
        )
        .ok()?
        .ok()?;
        let partitions = decode_assignment(&mine).ok()?;
        let committed = self.committed(&mut coordinator, &partitions)?;
        let owned = committed.into_iter().map(|(partition, position)| {
            let route = Rng::new(self.rng.next(), "member route");
            Owned {
                partition,
                name: self.clients.name_of(partition),
                router: Router::new(self.clients.bootstrap.clone(), partition, route),
                position: position.unwrap_or(0),
                committed: position.unwrap_or(0),
            }
        });
        let owned: Vec<Owned> = owned.collect();
        let positions = owned
            .iter()
            .map(|owned| (owned.name.clone(), Some(owned.position)));
        self.record(Action::Assigned {
            group: Name::from(GROUP),
            generation: joined.generation,
            positions: positions.collect(),
        });

        Some(Session {
            coordinator,
            generation: joined.generation,
            owned,
        })
    }

    /// The broker first assigns a new member its id, and admits it when it joins again with that id.
    fn join_with_member_id(&mut self, coordinator: &mut Connection) -> Option<Joined> {
        const TRIES: u32 = 3;

        for _ in 0..TRIES {
            let joined = join_group(
                coordinator,
                GROUP,
                &self.member_id,
                TOPIC,
                SESSION,
                JOIN_TIMEOUT,
            )
            .ok()?;
            match joined.error {
                error_code::NONE => {
                    self.member_id.clone_from(&joined.member);
                    return Some(joined);
                }
                error_code::MEMBER_ID_REQUIRED => self.member_id = joined.member,
                error_code::UNKNOWN_MEMBER_ID => self.member_id.clear(),
                _ => return None,
            }
        }

        None
    }

    /// Computes the range assignment; only the group leader does this.
    fn assign(&self, joined: &Joined) -> Vec<(String, Bytes)> {
        let mut members = joined.members.clone();
        members.sort();
        let count = members.len();
        let partitions = self.clients.partitions as usize;
        let ranges = members.into_iter().enumerate().map(|(index, member)| {
            let range = index * partitions / count..(index + 1) * partitions / count;
            let range = range.map(|partition| i32::try_from(partition).expect("few partitions"));
            (member, encode_assignment(TOPIC, &range.collect::<Vec<_>>()))
        });
        ranges.collect()
    }

    fn committed(
        &self,
        coordinator: &mut Connection,
        partitions: &[i32],
    ) -> Option<Vec<(i32, Option<u64>)>> {
        let op = self.clients.journal.next_operation();
        self.record(Action::FetchCommittedInvoke {
            op,
            group: Name::from(GROUP),
        });

        let found = committed_offsets(coordinator, GROUP, TOPIC, partitions, CALL_TIMEOUT);
        let found = found.ok().and_then(Result::ok);
        let offsets = found.iter().flatten();
        let offsets =
            offsets.map(|(partition, offset)| (self.clients.name_of(*partition), *offset));
        self.record(Action::FetchCommittedEnd(FetchCommittedEnd {
            op,
            offsets: offsets.collect(),
        }));
        found
    }

    fn consume(&mut self, session: &mut Session) {
        let mut next_commit = Instant::now() + COMMIT_EVERY;
        let stalls_at = Instant::now() + ACTIVE_TIME;
        while !self.should_stop() {
            for owned in &mut session.owned {
                self.read(session.generation, owned);
            }
            if self.behavior == Behavior::Zombie && Instant::now() >= stalls_at {
                sleep_until(Instant::now() + STALL_TIME, || self.should_stop());
                self.commit(session);
                return;
            }

            if session.owned.is_empty() {
                sleep(BACKOFF);
            }
            if Instant::now() < next_commit {
                continue;
            }

            next_commit = Instant::now() + COMMIT_EVERY;
            let membership = (session.generation, self.member_id.as_str());
            let beat = heartbeat(&mut session.coordinator, GROUP, membership, CALL_TIMEOUT);
            let is_member = matches!(beat, Ok(error_code::NONE));

            // During a rebalance, the old generation may still commit its offsets.
            let may_commit = is_member || matches!(beat, Ok(error_code::REBALANCE_IN_PROGRESS));
            if !(may_commit && self.commit(session) && is_member) {
                return;
            }
        }

        self.commit(session);
    }

    fn read(&self, generation: i32, owned: &mut Owned) {
        let Some(Ok((_, connection))) = owned.router.connect() else {
            return;
        };

        let op = self.clients.journal.next_operation();
        self.record(Action::PollInvoke { op });
        let topic_partition = (TOPIC, owned.partition);
        let fetched = fetch(
            connection,
            topic_partition,
            owned.position,
            FETCH_BYTES,
            READ_WAIT,
            FETCH_TIMEOUT,
        );

        let hash = self.clients.hash_of(owned.partition);
        let runs = match &fetched {
            Ok(fetched) if fetched.error == error_code::NONE => {
                runs_of(fetched, owned.position, self.clients.run, hash)
            }
            _ => None,
        };

        let Some((records, next)) = runs else {
            self.record(Action::PollFailed { op });
            owned.router.reset();
            return;
        };

        self.record(Action::Poll(Poll {
            op,
            mode: PollMode::Group,
            group: Some(Name::from(GROUP)),
            generation: Some(generation),
            isolation: Isolation::Uncommitted,
            transaction: None,
            records: vec![(owned.name.clone(), records)],
            high_watermarks: Vec::new(),
        }));
        owned.position = next;
    }

    /// Commits what was read; returns `false` once the broker rejects this member's commits.
    fn commit(&self, session: &mut Session) -> bool {
        let advanced = session
            .owned
            .iter()
            .filter(|owned| owned.position > owned.committed);
        let offsets: Vec<(i32, u64)> = advanced
            .map(|owned| (owned.partition, owned.position))
            .collect();
        if offsets.is_empty() {
            return true;
        }

        let begun_ns = self.clients.journal.clock.now_ns();
        let op = self.clients.journal.next_operation();
        let named = offsets
            .iter()
            .map(|(partition, offset)| (self.clients.name_of(*partition), *offset));
        self.record(Action::CommitInvoke(Commit {
            op,
            group: Name::from(GROUP),
            generation: session.generation,
            offsets: named.collect(),
        }));

        let membership = (session.generation, self.member_id.as_str());
        let response = commit_offsets(
            &mut session.coordinator,
            GROUP,
            membership,
            TOPIC,
            &offsets,
            CALL_TIMEOUT,
        );

        let outcome = match &response {
            Ok(error_code::NONE) => Outcome::Ok,
            Ok(error_code::ILLEGAL_GENERATION | error_code::UNKNOWN_MEMBER_ID) => Outcome::Fail,
            Err(ClientError::NotSent(_) | ClientError::WrongCluster { .. }) => Outcome::Fail,
            _ => Outcome::Info,
        };
        self.record(Action::CommitEnd(CommitEnd { op, outcome }));

        if outcome == Outcome::Ok {
            let committed_ns = &self.clients.progress.committed_ns;
            committed_ns.fetch_max(begun_ns, Ordering::Relaxed);
            for owned in &mut session.owned {
                owned.committed = owned.position;
            }
        }

        outcome == Outcome::Ok
    }

    fn record_revocation(&self, session: &Session) {
        self.record(Action::Revoked {
            group: Name::from(GROUP),
            generation: session.generation,
            partitions: session
                .owned
                .iter()
                .map(|owned| owned.name.clone())
                .collect(),
        });
    }

    fn should_stop(&self) -> bool {
        self.clients.progress.readers_stop()
    }

    fn record(&self, action: Action) {
        self.clients.journal.record(self.proc, action);
    }
}

//! A consumer with either protocol, which has one request in flight and stops consuming when its session may have ended.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};
use chronik_core::catalog::Catalog;
use chronik_core::consumer_group::GroupError;
use chronik_core::consumer_group::message::*;
use chronik_core::pool::Tenant;

use super::{GROUP, SESSION_MS};

const REBALANCE_TIMEOUT_MS: i32 = 10_000;
/// How long it takes to give up partitions.
const REVOKE_MS: u64 = 300;
const RETRY_MS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Modern,
    /// With the consumer protocol, subscribed by a regular expression.
    Pattern,
    /// Classic; it gives up everything before it joins.
    Eager,
    /// Classic; it gives up what its assignment lacks, and joins again.
    Cooperative,
}

#[derive(Debug)]
pub(super) struct Client {
    pub(super) kind: Kind,
    pub(super) member: MemberRef,
    pub(super) topics: BTreeSet<String>,
    pub(super) epoch: i32,
    /// What it consumes, and since which epoch.
    pub(super) owned: BTreeMap<TopicPartition, i32>,
    /// It sends every field with its next heartbeat or, with the classic protocol, joins again.
    pub(super) is_outdated: bool,
    pub(super) is_waiting: bool,
    assigned: Partitions,
    reported: Partitions,
    /// The assignments for its next SyncGroup.
    to_sync: Option<Vec<(String, Bytes)>>,
    has_synced: bool,
    revoke_at_ms: u64,
    sent_at_ms: u64,
    lease_ends_ms: u64,
    next_request_ms: u64,
}

impl Kind {
    pub(super) fn is_modern(self) -> bool {
        matches!(self, Kind::Modern | Kind::Pattern)
    }
}

impl Client {
    pub(super) fn new(kind: Kind, member: MemberRef, topics: BTreeSet<String>) -> Client {
        Client {
            kind,
            member,
            topics,
            epoch: 0,
            owned: BTreeMap::new(),
            is_outdated: true,
            is_waiting: false,
            assigned: Partitions::new(),
            reported: Partitions::new(),
            to_sync: None,
            has_synced: false,
            revoke_at_ms: 0,
            sent_at_ms: 0,
            lease_ends_ms: 0,
            next_request_ms: 0,
        }
    }

    pub(super) fn pass_time(&mut self, now_ms: u64) {
        if now_ms >= self.lease_ends_ms && !self.owned.is_empty() {
            self.lose_partitions();
        }
        if now_ms >= self.revoke_at_ms {
            let before = self.owned.len();
            self.owned.retain(|key, _| self.assigned.contains(key));
            self.is_outdated |= self.owned.len() < before && !self.kind.is_modern();
        }
    }

    pub(super) fn next_request(
        &mut self,
        now_ms: u64,
        unique: u64,
        catalog: &Catalog,
    ) -> Option<Request> {
        if self.is_waiting || now_ms < self.next_request_ms {
            return None;
        }

        (self.is_waiting, self.sent_at_ms) = (true, now_ms);
        let group = GROUP.to_owned();
        let member = self.member.clone();
        Some(if self.kind.is_modern() {
            Request::ConsumerHeartbeat(Box::new(self.heartbeat(unique)))
        } else if let Some(assignments) = self.to_sync.take() {
            Request::Sync(SyncRequest {
                group,
                member,
                generation: self.epoch,
                protocol_type: None,
                protocol_name: None,
                assignments,
            })
        } else if std::mem::take(&mut self.is_outdated) {
            Request::Join(self.join(unique, catalog))
        } else {
            Request::Heartbeat(HeartbeatRequest {
                group,
                member,
                generation: self.epoch,
            })
        })
    }

    /// What it sends when it closes. A static member keeps its place.
    pub(super) fn last_request(self) -> Option<Request> {
        let group = GROUP.to_owned();
        let is_static = self.member.instance_id.is_some();
        if !self.kind.is_modern() {
            let members = vec![self.member];
            return (!is_static).then_some(Request::Leave(LeaveRequest { group, members }));
        }

        Some(Request::ConsumerHeartbeat(Box::new(
            ConsumerHeartbeatRequest {
                group,
                member: self.member,
                epoch: if is_static { -2 } else { -1 },
                ..ConsumerHeartbeatRequest::default()
            },
        )))
    }

    /// `None` if the request or its response was lost.
    pub(super) fn receive(&mut self, now_ms: u64, reply: Option<Reply>, catalog: &Catalog) {
        (self.is_waiting, self.next_request_ms) = (false, now_ms + RETRY_MS);
        let lease_ends_ms = self.sent_at_ms + SESSION_MS;
        match reply {
            None => self.is_outdated = true,
            Some(Reply::ConsumerHeartbeat(Ok(response))) => {
                (self.epoch, self.lease_ends_ms) = (response.epoch, lease_ends_ms);
                self.next_request_ms =
                    now_ms + u64::try_from(response.interval_ms).expect("a positive interval");
                if let Some(assignment) = response.assignment {
                    self.accept(now_ms, assignment);
                }
            }
            Some(Reply::Join(Ok(joined))) => {
                (self.epoch, self.member.member_id) = (joined.generation, joined.member_id);
                self.to_sync = Some(assign(&joined.members, catalog));
            }
            Some(Reply::Sync(Ok(synced))) => {
                self.lease_ends_ms = lease_ends_ms;
                let mut bytes = synced.assignment;
                let assigned = bytes
                    .try_get_i16()
                    .map(|_| read_partitions(&mut bytes, catalog));
                self.accept(now_ms, assigned.unwrap_or_default());
                // A static member that took over a classic generation cannot know what its predecessor still had to do.
                self.is_outdated |= !std::mem::replace(&mut self.has_synced, true);
            }
            Some(Reply::Heartbeat(result @ (Ok(()) | Err(GroupError::RebalanceInProgress)))) => {
                self.lease_ends_ms = lease_ends_ms;
                self.is_outdated |= result.is_err();
            }
            Some(Reply::Join(Err(JoinError {
                error: GroupError::MemberIdRequired,
                member_id,
            }))) => {
                (self.member.member_id, self.is_outdated) = (member_id, true);
            }
            Some(
                Reply::Join(Err(JoinError { error, .. }))
                | Reply::Sync(Err(error))
                | Reply::Heartbeat(Err(error))
                | Reply::ConsumerHeartbeat(Err(error)),
            ) => self.handle_error(error),
            Some(other) => panic!("unexpected {other:?}"),
        }

        self.pass_time(now_ms);
    }

    fn handle_error(&mut self, error: GroupError) {
        use GroupError::*;

        self.is_outdated = true;
        match error {
            NotCoordinator
            | CoordinatorNotAvailable
            | RebalanceInProgress
            | UnreleasedInstanceId => {}
            IllegalGeneration => self.lose_partitions(),
            UnknownMemberId | GroupIdNotFound | FencedInstanceId => {
                self.lose_partitions();
                if !self.kind.is_modern() {
                    self.member.member_id.clear();
                    self.has_synced = false;
                }
            }
            other => panic!("a correct client got {other:?}"),
        }
    }

    fn accept(&mut self, now_ms: u64, assigned: Partitions) {
        for key in &assigned {
            self.owned.entry(*key).or_insert(self.epoch);
        }
        if assigned != self.assigned {
            (self.assigned, self.revoke_at_ms) = (assigned, now_ms + REVOKE_MS);
        }
    }

    fn lose_partitions(&mut self) {
        self.owned.clear();
        self.assigned.clear();
        self.is_outdated = true;
        if self.kind.is_modern() {
            self.epoch = 0;
        }
    }

    fn heartbeat(&mut self, unique: u64) -> ConsumerHeartbeatRequest {
        let is_full = std::mem::take(&mut self.is_outdated);
        let owned: Partitions = self.owned.keys().copied().collect();
        let has_changed = std::mem::replace(&mut self.reported, owned.clone()) != owned;
        let mut request = ConsumerHeartbeatRequest {
            group: GROUP.to_owned(),
            member: self.member.clone(),
            epoch: self.epoch,
            owned: (is_full || has_changed).then_some(owned),
            ..ConsumerHeartbeatRequest::default()
        };

        if is_full {
            request.rebalance_timeout_ms = Some(REBALANCE_TIMEOUT_MS);
            request.assignor = unique.is_multiple_of(16).then(|| "range".to_owned());
            match self.kind {
                Kind::Pattern => {
                    request.pattern = Some(Vec::from_iter(self.topics.clone()).join("|"))
                }
                _ => request.topics = Some(self.topics.clone()),
            }
        }

        request
    }

    fn join(&mut self, unique: u64, catalog: &Catalog) -> JoinRequest {
        if self.kind == Kind::Eager {
            self.assigned.clear();
        }
        self.owned.retain(|key, _| self.assigned.contains(key));

        let mut metadata = vec![0, 1];
        metadata.put_i32(self.topics.len() as i32);
        self.topics
            .iter()
            .for_each(|topic| put_text(&mut metadata, topic));

        // The user data differs each time, so that every join causes a rebalance.
        metadata.put_i32(8);
        metadata.put_u64(unique);
        put_partitions(&mut metadata, self.owned.keys(), catalog);
        JoinRequest {
            group: GROUP.to_owned(),
            tenant: Tenant::default(),
            member_id: self.member.member_id.clone(),
            instance_id: self.member.instance_id.clone(),
            client_id: "classic".to_owned(),
            client_host: String::new(),
            session_timeout_ms: SESSION_MS as i32,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            protocol_type: "consumer".to_owned(),
            protocols: vec![Protocol {
                name: "any".to_owned(),
                metadata: metadata.into(),
            }],
            first_join: FirstJoin::RequireMemberId,
            stable_leader: StableLeader::NotAnnounced,
            fresh_id: unique.into(),
        }
    }
}

/// The classic group leader's assignor: round robin, withholding what another member still owns.
fn assign(members: &[JoinedMember], catalog: &Catalog) -> Vec<(String, Bytes)> {
    let parse = |member: &JoinedMember| {
        let mut bytes = member.metadata.slice(2..);
        let topics = Vec::from_iter((0..bytes.get_i32()).map(|_| read_text(&mut bytes)));
        bytes.advance(4 + 8);
        (topics, read_partitions(&mut bytes, catalog))
    };
    let parsed = Vec::from_iter(members.iter().map(parse));
    let mut assigned = vec![Partitions::new(); members.len()];
    for topic in catalog.topics.values() {
        let subscribers = Vec::from_iter(
            (0..members.len()).filter(|member| parsed[*member].0.contains(&topic.name.to_string())),
        );
        for (index, member) in (0..topic.partitions.len() as i32).zip(subscribers.iter().cycle()) {
            let mut others = (0..members.len()).filter(|other| other != member);
            if !others.any(|other| parsed[other].1.contains(&(topic.id, index))) {
                assigned[*member].insert((topic.id, index));
            }
        }
    }

    let encode = |(member, partitions): (&JoinedMember, Partitions)| {
        let mut bytes = vec![0, 0];
        put_partitions(&mut bytes, &partitions, catalog);
        bytes.put_i32(-1);
        (member.member_id.clone(), bytes.into())
    };
    members.iter().zip(assigned).map(encode).collect()
}

fn put_partitions<'a>(
    out: &mut Vec<u8>,
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
    catalog: &Catalog,
) {
    let mut topics = by_topic(partitions);
    topics.retain(|(id, _)| catalog.topic_by_id(*id).is_some());
    out.put_i32(topics.len() as i32);
    for (id, indexes) in topics {
        put_text(
            out,
            &catalog.topic_by_id(id).expect("a topic that exists").name,
        );
        out.put_i32(indexes.len() as i32);
        indexes.iter().for_each(|index| out.put_i32(*index));
    }
}

fn read_partitions(bytes: &mut Bytes, catalog: &Catalog) -> Partitions {
    let mut partitions = Partitions::new();
    for _ in 0..bytes.get_i32() {
        let topic = catalog.topic(&read_text(bytes));
        for _ in 0..bytes.get_i32() {
            let index = bytes.get_i32();
            partitions.extend(topic.map(|topic| (topic.id, index)));
        }
    }
    partitions
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn read_text(bytes: &mut Bytes) -> String {
    let len = bytes.get_u16().into();
    String::from_utf8(bytes.split_to(len).into()).expect("a name")
}

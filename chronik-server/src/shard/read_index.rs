//! Linearizable reads (ReadIndex): a read sees everything acknowledged before it arrived, whichever leader acknowledged
//! it.
//!
//! A follower learns of a commit shortly after its leader. A read at the end of the follower's committed log therefore
//! waits until the leader, confirmed by a majority, has reported the commit index. An end offset query goes to the
//! leader, which may have been deposed without knowing it yet, so it waits in the same way. Clients learn of a new
//! leader before it has committed anything: until then it is treated like a follower. All reads of a partition that
//! arrive while one ReadIndex request is in flight share the next one. Other reads need no confirmation.

use std::collections::BTreeMap;
use std::time::Instant;

use chronik_core::ids::GroupUid;
use chronik_fault::Fault;

use super::event::{Find, Read, ReadError, ReadPartition, Source};
use super::replica::{Replica, State};
use super::shard::Shard;

/// Reads that wait to be confirmed. Each connection has one at most.
#[derive(Default)]
pub(super) struct ReadIndexQueue {
    next_number: u64,
    waiting: BTreeMap<u64, Waiting>,
}

struct Waiting {
    asked: Asked,
    /// Partitions that are not confirmed yet.
    missing: usize,
    until: Instant,
}

enum Asked {
    Read(Box<Read>),
    End(Find),
}

impl Shard {
    /// Returns the read if it can be answered now; otherwise parks it until it is confirmed.
    pub(super) fn confirm_first(&mut self, mut read: Box<Read>) -> Option<Box<Read>> {
        if read.source != Source::AnyReplica {
            return Some(read);
        }
        let needs_leader = |partition: &&ReadPartition| {
            let replica = self.replicas.get(&partition.group);
            replica.is_some_and(|replica| is_behind(replica, partition))
        };
        let behind = read.partitions.iter().filter(needs_leader);
        let behind: Vec<GroupUid> = behind.map(|partition| partition.group).collect();
        read.source = Source::Confirmed;
        if behind.is_empty() {
            return Some(read);
        }
        self.ask(&behind, Asked::Read(read));
        None
    }

    /// Responds with the end offset of a log once a majority has confirmed that this node is still its leader.
    pub(super) fn find_end(&mut self, find: Find) {
        let confirms = !self.settings.planted.is(Fault::ReadNotConfirmed);
        match confirms && self.leads(find.group) {
            true => self.ask(&[find.group], Asked::End(find)),
            false => self.answer_find(find),
        }
    }

    /// Sends a ReadIndex request for each group, which its leader confirms with a majority.
    fn ask(&mut self, groups: &[GroupUid], asked: Asked) {
        let number = self.confirming.next_number;
        self.confirming.next_number += 1;
        for group in groups {
            if let Some(replica) = self.replicas.get_mut(group) {
                let round = replica.read_index();
                if let Some(records) = replica.records() {
                    records.confirming.push_back((round, number));
                }
                self.touch(*group);
            }
        }
        let waiting = Waiting {
            asked,
            missing: groups.len(),
            // A leader that is silent for this long has lost leadership: the reader should look for the new one.
            until: Instant::now() + self.settings.absence,
        };
        self.confirming.waiting.insert(number, waiting);
    }

    /// Completes the reads waiting for ReadIndex rounds up to this one, whose entries are now visible locally.
    pub(super) fn confirmed(&mut self, group: GroupUid, round: u64) {
        while let Some(number) = self.next_confirmed(group, round) {
            let all = &mut self.confirming.waiting;
            let Some(waiting) = all.get_mut(&number) else {
                continue;
            };
            waiting.missing -= 1;
            if waiting.missing > 0 {
                continue;
            }
            match all.remove(&number).map(|waiting| waiting.asked) {
                Some(Asked::Read(read)) => self.answer_read(*read),
                Some(Asked::End(find)) => self.answer_find(find),
                None => {}
            }
        }
    }

    /// Expires reads that waited too long: the client is redirected to the leader, if one is known, or must retry.
    pub(super) fn give_up_confirming(&mut self) {
        let now = Instant::now();
        let late = |_: &u64, waiting: &mut Waiting| waiting.until <= now;
        let late: Vec<Waiting> = self
            .confirming
            .waiting
            .extract_if(.., late)
            .map(|(_, waiting)| waiting)
            .collect();
        for waiting in late {
            match waiting.asked {
                Asked::Read(mut read) => {
                    read.source = Source::Leader;
                    self.answer_read(*read);
                }
                Asked::End(find) if self.leads(find.group) => {
                    let _ = find.reply.send(Err(ReadError::NotReady));
                }
                Asked::End(find) => self.answer_find(find),
            }
        }
    }

    fn leads(&self, group: GroupUid) -> bool {
        let replica = self.replicas.get(&group);
        replica.is_some_and(|replica| replica.group().is_leader())
    }

    fn next_confirmed(&mut self, group: GroupUid, round: u64) -> Option<u64> {
        let records = self.replicas.get_mut(&group)?.records()?;
        let (_, number) = records
            .confirming
            .pop_front_if(|(asked, _)| *asked <= round)?;
        Some(number)
    }
}

/// Whether a replica may be unaware of commits that the reader could already know of: it is a follower, was just
/// elected, or has just started.
fn is_behind(replica: &Replica, partition: &ReadPartition) -> bool {
    let State::Records(records) = &replica.state else {
        return false;
    };
    let group = replica.group();
    let is_at_end = partition.offset >= records.log().high_watermark();
    !group.is_serving()
        && group.leadership().leader != 0
        && (is_at_end || !group.has_current_commit())
}

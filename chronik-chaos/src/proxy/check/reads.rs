//! Compares what consumers fetch and commit with what they were given, to find `commit-past-fetch` and `skipped`.
//!
//! A delivered range ends after its last batch, so it includes transaction markers, aborted records and the gaps of
//! compaction. It is kept for all clients together, because one client may commit what another has fetched.

use std::collections::BTreeMap;

use chronik_proxy::{Event, FetchedPartition};
use kafka_protocol::ResponseError;

use super::cases::{Cases, Origin, name_partition, sanitize};
use crate::proxy::finding::Kind;

const PARTITIONS_MAX: usize = 100_000;

#[derive(Default)]
struct Partition {
    /// The highest offset that was asked for or that follows a delivered batch; `None` before the first fetch.
    position: Option<i64>,
    /// The client id of the latest fetch.
    reader: String,
    /// The highest result of ListOffsets. A consumer that starts there may commit it without a fetch.
    listed: i64,
    /// The highest result of OffsetFetch. A member that does not use the proxy may have consumed up to there.
    committed: i64,
    suspect: Option<SuspectCommit>,
}

/// The latest commit beyond the position. It is innocent if it turns out to belong to a seek.
struct SuspectCommit {
    origin: Origin,
    group: String,
    is_member: bool,
    offset: i64,
    position: i64,
}

#[derive(Default)]
pub(super) struct Reads {
    partitions: BTreeMap<String, Partition>,
}

impl Reads {
    pub(super) fn observe(&mut self, origin: &Origin, event: &Event, cases: &mut Cases) {
        match event {
            Event::Fetch { partitions } => {
                for fetched in partitions {
                    if let Some(state) = self.find(&fetched.topic, fetched.partition, cases) {
                        state.observe_fetch(origin, fetched, cases);
                    }
                }
            }
            Event::ListOffsets { offsets } => {
                for listed in offsets {
                    if let Some(state) = self.find(&listed.topic, listed.partition, cases) {
                        state.listed = state.listed.max(listed.offset);
                    }
                }
            }
            Event::OffsetFetch { offsets, .. } => {
                for committed in offsets {
                    if let Some(state) = self.find(&committed.topic, committed.partition, cases) {
                        state.committed = state.committed.max(committed.offset);
                    }
                }
            }
            Event::Commit {
                group,
                is_member,
                topic,
                partition,
                offset,
                is_stored: true,
                ..
            } => {
                let Some(state) = self.find(topic, *partition, cases) else {
                    return;
                };
                let Some(position) = state.position else {
                    return;
                };

                cases.mark_exercised(Kind::CommitPastFetch);
                if *offset > position.max(state.listed).max(state.committed) {
                    state.suspect = Some(SuspectCommit {
                        origin: origin.clone(),
                        group: sanitize(group),
                        is_member: *is_member,
                        offset: *offset,
                        position,
                    });
                }
            }
            _ => {}
        }
    }

    fn find(&mut self, topic: &str, partition: i32, cases: &mut Cases) -> Option<&mut Partition> {
        let name = name_partition(topic, partition);
        if self.partitions.len() >= PARTITIONS_MAX && !self.partitions.contains_key(&name) {
            cases.add_doubt(
                Kind::CommitPastFetch,
                "the application reads too many partitions to follow them all",
            );
            return None;
        }
        Some(self.partitions.entry(name).or_default())
    }

    pub(super) fn finish(&self, cases: &mut Cases) {
        for (name, state) in &self.partitions {
            let Some(SuspectCommit {
                origin,
                group,
                offset,
                position,
                ..
            }) = &state.suspect
            else {
                continue;
            };
            let detail = format!(
                "group {group} committed offset {offset} when only the records before offset {position} had been delivered"
            );
            cases.add(
                Kind::CommitPastFetch,
                origin,
                Some(format!("{name} offset {position}")),
                detail,
            );
        }
    }
}

impl Partition {
    fn observe_fetch(&mut self, origin: &Origin, fetched: &FetchedPartition, cases: &mut Cases) {
        if let Some(asked) = fetched.fetch_offset
            && let Some(position) = self.position
        {
            if let Some(suspect) = &self.suspect {
                let is_seek = asked == suspect.offset || asked > position.max(suspect.offset);
                // A member that resumes from the bad commit has not chosen that offset: it is losing the records.
                let is_resumption = suspect.is_member && self.committed >= suspect.offset;
                if is_seek && !is_resumption {
                    self.suspect = None;
                }
            }

            cases.mark_exercised(Kind::Skipped);
            let expected = position.max(self.committed).max(fetched.log_start_offset);
            // A consumer cannot go on beyond the end of the log: it has to reset its position.
            let is_in_range = fetched.error != ResponseError::OffsetOutOfRange.code();
            if asked > expected && is_in_range && self.reader == origin.client {
                let record = format!(
                    "{} offset {expected}",
                    name_partition(&fetched.topic, fetched.partition)
                );
                let detail = format!(
                    "the consumer went on at offset {asked}, and the records in between were not delivered"
                );
                cases.add(Kind::Skipped, origin, Some(record), detail);
            }
        }

        self.position = self
            .position
            .max(fetched.fetch_offset)
            .max(fetched.next_offset);
        self.reader.clone_from(&origin.client);
    }
}

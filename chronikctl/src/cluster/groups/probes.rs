//! Fetches the batch at a committed offset, for what the offsets alone do not tell: its age, whether only
//! transaction markers and aborted records follow, and whether an open transaction begins there.
//!
//! A Fetch returns a whole batch, so the results are kept until the commit moves, and a poll sends only a few.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{Group, GroupOffset};
use chronik_client::{AbortedBatches, complete_batches, requests};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_response::PartitionData;

use super::loader::DENIED_PAUSE_MS;
use crate::cluster::Cluster;
use crate::kafka::Kafka;

/// The first poll may be a command's only one, and has no history from which to estimate the rest.
const FETCHES_IN_FIRST_POLL: usize = 256;
const FETCHES_PER_POLL: usize = 16;
/// A larger lag is taken for records without a look. That many markers fit into `FETCH_BYTES`.
const MAX_MARKERS: i64 = 50;
const FETCH_BYTES: i32 = 4096;
/// A poll skips aborted records at one position with at most this many requests of this size.
const SCAN_FETCHES: usize = 5;
const SCAN_BYTES: i32 = 1 << 20;
const READ_COMMITTED: i8 = 1;
/// A result that may have changed is fetched again after this time, and a commit that has not moved for as long is
/// checked for an open transaction. That is well before it counts as a stall.
const RECHECK_AFTER_MS: u64 = 15_000;

#[derive(Default)]
pub(super) struct Probes {
    /// The partitions with lag, by group and by `TOPIC/PARTITION`.
    positions: BTreeMap<String, BTreeMap<String, Position>>,
    /// When the user was last refused each of these topics.
    denied_at_ms: BTreeMap<String, u64>,
    has_polled: bool,
}

/// The next offset that a group consumes in a partition, and what is known of the log there.
#[derive(Default)]
struct Position {
    topic_id: String,
    offset: i64,
    since_ms: u64,
    fetched_ms: Option<u64>,
    /// From `offset` up to here the log has only transaction markers and aborted records.
    skipped_end: i64,
    scan: Scan,
    /// Whether a batch of records follows those.
    has_records: bool,
    timestamp_ms: Option<i64>,
    /// The last stable offset, if an open transaction holds it at this position.
    blocked_at: Option<i64>,
}

/// What the next Fetch at a position is for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Scan {
    /// The next batch, also if it belongs to an open transaction.
    #[default]
    NextBatch,
    /// The outcome of that batch's transaction, which only a Fetch of committed records tells.
    Outcome,
    /// The end of the aborted records.
    Aborted,
}

/// A Fetch that is worth sending.
struct Candidate<'a> {
    group: &'a str,
    partition: &'a GroupOffset,
    leader: i32,
    /// Those that have waited longest go first, so that busy groups do not crowd out a stalled one.
    waiting_since_ms: u64,
}

impl Probes {
    /// Sets the lag of every partition, whose log bounds must be set. Only `detailed` groups get their lag in time.
    pub(super) async fn compute_lag(
        &mut self,
        kafka: &mut Kafka,
        cluster: &Cluster,
        groups: &mut [Group],
        detailed: &[String],
        now_ms: u64,
    ) {
        self.denied_at_ms
            .retain(|_, at_ms| now_ms < *at_ms + DENIED_PAUSE_MS);
        let mut candidates = Vec::new();
        for group in groups.iter() {
            candidates.extend(self.track_group(
                group,
                cluster,
                detailed.contains(&group.group),
                now_ms,
            ));
        }
        candidates.sort_by_key(|candidate| candidate.waiting_since_ms);
        candidates.truncate(if self.has_polled {
            FETCHES_PER_POLL
        } else {
            FETCHES_IN_FIRST_POLL
        });
        self.has_polled = true;

        for chunk in candidates.chunks(FETCHES_PER_POLL) {
            let mut unfinished: Vec<&Candidate<'_>> = chunk.iter().collect();
            for _ in 0..SCAN_FETCHES {
                unfinished = self.fetch_batches(kafka, unfinished, now_ms).await;
            }
        }

        for group in groups {
            let positions = &self.positions[&group.group];
            for partition in &mut group.offsets {
                let mut timestamp_ms = None;
                if let Some(position) = positions.get(&partition.name()) {
                    timestamp_ms = position.timestamp_ms;
                    partition.last_stable_offset = position.blocked_at;
                    partition.maybe_aborted = position.scan == Scan::Aborted;
                    partition.only_markers =
                        partition.end.and_then(|end| position.has_only_markers(end));
                }
                partition.compute_lag(timestamp_ms, now_ms.cast_signed());
            }
        }
    }

    pub(super) fn keep_only(&mut self, groups: &BTreeSet<&str>) {
        self.positions
            .retain(|name, _| groups.contains(name.as_str()));
    }

    pub(super) fn denied_topics(&self) -> Vec<String> {
        self.denied_at_ms.keys().cloned().collect()
    }

    /// Updates the positions of a group, and returns those that need a Fetch.
    fn track_group<'a>(
        &mut self,
        group: &'a Group,
        cluster: &Cluster,
        is_detailed: bool,
        now_ms: u64,
    ) -> Vec<Candidate<'a>> {
        let positions = self.positions.entry(group.group.clone()).or_default();
        let mut before = std::mem::take(positions);
        let mut candidates = Vec::new();

        for partition in &group.offsets {
            let (Some(start), Some(end)) = (partition.start, partition.end) else {
                continue;
            };
            let offset = partition.committed.max(start);
            if offset >= end {
                continue;
            }

            let name = partition.name();
            let position = match before.remove(&name) {
                Some(known) if known.offset == offset && known.topic_id == partition.topic_id => {
                    known
                }
                _ => Position {
                    topic_id: partition.topic_id.clone(),
                    offset,
                    skipped_end: offset,
                    since_ms: now_ms,
                    ..Position::default()
                },
            };

            let unmoved_ms = now_ms.saturating_sub(position.since_ms);
            let may_be_markers =
                end.saturating_sub(offset) <= MAX_MARKERS && (unmoved_ms > 0 || !self.has_polled);
            let may_be_blocked = unmoved_ms >= RECHECK_AFTER_MS && !group.members.is_empty();
            if (is_detailed || may_be_markers || may_be_blocked)
                && position.is_due(end, now_ms)
                && !self.denied_at_ms.contains_key(&partition.topic)
                && let Some(known) =
                    cluster.partition(&partition.topic, partition.partition.cast_signed())
                && let Some(leader) = known.leader
            {
                candidates.push(Candidate {
                    group: &group.group,
                    partition,
                    leader: leader as i32,
                    waiting_since_ms: position.fetched_ms.unwrap_or(position.since_ms),
                });
            }
            positions.insert(name, position);
        }
        candidates
    }

    /// Sends one request for each partition, because only a response's first batch may exceed the size limit. Returns the
    /// candidates that need another one.
    async fn fetch_batches<'a>(
        &mut self,
        kafka: &mut Kafka,
        candidates: Vec<&'a Candidate<'a>>,
        now_ms: u64,
    ) -> Vec<&'a Candidate<'a>> {
        let mut sent = Vec::new();
        let mut fetches = Vec::new();
        for candidate in candidates {
            if !self.denied_at_ms.contains_key(&candidate.partition.topic)
                && let Some(position) = self.find_position(candidate)
            {
                fetches.push((
                    candidate.leader,
                    position.build_request(candidate.partition),
                ));
                sent.push(candidate);
            }
        }
        let responses = kafka.send_each(fetches).await;

        let mut unfinished = Vec::new();
        for (candidate, (_, response)) in sent.into_iter().zip(responses) {
            let Some(position) = self.find_position(candidate) else {
                continue;
            };
            position.fetched_ms = Some(now_ms);

            // After a failure the lag in time is estimated.
            let Ok(response) = response else { continue };
            let Some(data) = response
                .responses
                .first()
                .and_then(|topic| topic.partitions.first())
            else {
                continue;
            };
            if data.error_code == ResponseError::TopicAuthorizationFailed.code() {
                self.denied_at_ms
                    .insert(candidate.partition.topic.clone(), now_ms);
            } else if data.error_code == 0 && position.read_batches(data) {
                unfinished.push(candidate);
            }
        }
        unfinished
    }

    fn find_position(&mut self, candidate: &Candidate<'_>) -> Option<&mut Position> {
        let positions = self.positions.get_mut(candidate.group)?;
        positions.get_mut(&candidate.partition.name())
    }
}

impl Position {
    fn has_only_markers(&self, end: i64) -> Option<bool> {
        if self.skipped_end >= end {
            Some(true)
        } else if self.has_records {
            Some(false)
        } else {
            None
        }
    }

    fn is_due(&self, end: i64, now_ms: u64) -> bool {
        let Some(fetched_ms) = self.fetched_ms else {
            return true;
        };
        let may_have_changed = self.blocked_at.is_some() || self.has_only_markers(end).is_none();
        may_have_changed && now_ms >= fetched_ms + RECHECK_AFTER_MS
    }

    fn build_request(&self, partition: &GroupOffset) -> FetchRequest {
        let offsets = [(partition.partition.cast_signed(), self.skipped_end)];
        let max_bytes = if self.scan == Scan::Aborted {
            SCAN_BYTES
        } else {
            FETCH_BYTES
        };
        let mut request = requests::fetch(&partition.topic, offsets, max_bytes);
        if self.scan != Scan::NextBatch {
            request.isolation_level = READ_COMMITTED;
        }
        request
    }

    /// Skips markers and aborted records. Returns whether another Fetch would tell more.
    fn read_batches(&mut self, data: &PartitionData) -> bool {
        let knows_outcomes = self.scan != Scan::NextBatch;
        let stable = data.last_stable_offset;
        let first_offset = self.skipped_end;
        self.scan = Scan::NextBatch;
        self.has_records = false;

        let mut aborted =
            AbortedBatches::new(data.aborted_transactions.clone().unwrap_or_default());
        let batches = data.records.as_deref().unwrap_or_default();
        for (header, batch) in complete_batches(batches).map_while(Result::ok) {
            let is_aborted = aborted.is_aborted(&header, batch);
            if header.next_offset() <= self.skipped_end {
                continue;
            }
            if header.max_timestamp >= 0 {
                self.timestamp_ms = Some(header.max_timestamp);
            }

            if header.is_control() || is_aborted {
                self.skipped_end = header.next_offset();
                continue;
            }
            if header.is_transactional() && header.base_offset < stable && !knows_outcomes {
                self.scan = Scan::Outcome;
            } else {
                self.has_records = true;
            }
            break;
        }

        self.blocked_at = None;
        if stable < data.high_watermark && (self.offset..=self.skipped_end).contains(&stable) {
            self.blocked_at = Some(stable);
        }

        let is_cut_short = !self.has_records
            && first_offset < self.skipped_end
            && self.skipped_end < data.high_watermark;
        if is_cut_short && knows_outcomes && self.skipped_end < stable {
            self.scan = Scan::Aborted;
        }
        is_cut_short || self.scan == Scan::Outcome
    }
}

//! Applies the lag engine to the messages that describe consumer groups.
//!
//! A coordinator fills a [`Group`] from its own state, and `chronikctl` fills one from the Kafka protocol. Lag, verdict
//! and summary are computed here for both, so that they agree.

use chronik_analysis::lag::{LogBounds, PartitionSample, Sample, assess};

use crate::v1::{
    Group, GroupLag, GroupMember, GroupOffset, GroupSummary, GroupTopicLag, LagVerdict,
};

pub use chronik_analysis::lag::{History, Status};

/// The committed offset of a partition in which the group has not committed, as in OffsetFetch.
pub const NO_OFFSET: i64 = -1;

/// The protocol types of the groups whose members are assigned partitions. Only Apache Kafka has the last two.
pub const CONSUMER: &str = "consumer";
pub const SHARE: &str = "share";
pub const STREAMS: &str = "streams";
/// The assignor of a Kafka Streams application that uses the classic protocol.
const STREAMS_ASSIGNOR: &str = "stream";
/// Kafka Connect names the group of a sink after its connector, with this prefix.
const SINK_PREFIX: &str = "connect-";

impl Group {
    /// Adds the group's state to its history, and then sets its totals and its verdict. `at_ms` is monotonic.
    pub fn assess(&mut self, history: &mut History, at_ms: u64) {
        let sample = Sample {
            at_ms,
            coordinator: self.coordinator,
            is_rebalancing: !matches!(self.state.as_str(), "Stable" | "Empty" | "Dead"),
            uses_membership: matches!(self.protocol_type.as_str(), CONSUMER | SHARE | STREAMS),
            commits_often: matches!(self.protocol_type.as_str(), SHARE | STREAMS)
                || self.protocol == STREAMS_ASSIGNOR,
            commits_by_file: self.group.starts_with(SINK_PREFIX),
            members: self
                .members
                .iter()
                .map(|member| member.member_id.as_str())
                .collect(),
            partitions: self.offsets.iter().map(GroupOffset::to_sample).collect(),
        };
        history.record(&sample);
        let verdict = assess(history, &sample);

        for (offset, partition) in self.offsets.iter_mut().zip(&verdict.partitions) {
            offset.status = partition.status.name().to_owned();
            if partition.began_at_end {
                offset.lag = Some(0);
                offset.lag_ms = Some(0);
            }
            if offset.lag_ms.is_none() {
                offset.lag_ms = partition.estimated_lag_ms;
                offset.lag_ms_estimated = offset.lag_ms.is_some();
            }
        }

        self.lag = self
            .offsets
            .iter()
            .filter_map(|offset| offset.lag)
            .fold(0, u64::saturating_add);
        self.lag_ms = max_lag_ms(&self.offsets);
        self.verdict = Some(LagVerdict {
            status: verdict.status.name().to_owned(),
            is_problem: verdict.status.is_problem(),
            message: verdict.message,
            partition: verdict.partition,
            member: verdict.member,
            evidence: verdict.evidence,
            blames_transaction: verdict.blames_transaction,
            produced_per_second: verdict.rates.map(|rates| rates.produced),
            consumed_per_second: verdict.rates.map(|rates| rates.consumed),
            eta_ms: verdict.eta_ms,
            observed_ms: verdict.observed_ms,
        });
    }

    /// Returns the group's row in a list. The offsets must be sorted by topic.
    pub fn summarize(&self) -> GroupLag {
        let mut row = GroupLag {
            group: self.group.clone(),
            state: self.state.clone(),
            protocol_type: self.protocol_type.clone(),
            coordinator: self.coordinator,
            members: self.members.len() as u64,
            partitions: self.offsets.len() as u64,
            lag: self.lag,
            lag_ms: self.lag_ms,
            verdict: self.verdict.clone(),
            topics: self
                .offsets
                .chunk_by(|a, b| a.topic == b.topic)
                .map(sum_topic)
                .collect(),
            ..GroupLag::default()
        };

        for offset in &self.offsets {
            let is_behind = offset.lag.is_some_and(|lag| lag > 0);
            row.committed = row
                .committed
                .saturating_add(offset.committed.max(0).unsigned_abs());
            row.unknown += u64::from(offset.lag.is_none());
            row.behind += u64::from(is_behind);
            row.uncommitted += u64::from(is_behind && offset.committed == NO_OFFSET);
            row.below_start += u64::from(offset.below_start);
            row.beyond_end += u64::from(offset.is_beyond_end());
            row.lag_ms_estimated |= offset.lag_ms_estimated;
        }

        if let Some(largest) = self.offsets.iter().max_by_key(|offset| offset.lag)
            && largest.lag.is_some()
        {
            row.max_lag = largest.lag;
            row.max_lag_partition = Some(largest.name());
        }
        row
    }

    pub fn status(&self) -> Status {
        self.verdict
            .as_ref()
            .map_or(Status::Watching, LagVerdict::status)
    }

    /// Returns the member that is assigned a partition.
    pub fn member_of(&self, offset: &GroupOffset) -> Option<&GroupMember> {
        self.members.get(offset.member? as usize)
    }
}

impl GroupOffset {
    /// Sets the lag from the commit and the bounds of the log. `timestamp_ms` is that of the oldest unconsumed batch.
    pub fn compute_lag(&mut self, timestamp_ms: Option<i64>, now_ms: i64) {
        self.lag = self.to_sample().lag();
        self.below_start = self.committed != NO_OFFSET
            && !self.only_compacted
            && self.start.is_some_and(|start| self.committed < start);

        // A producer's clock may be ahead of ours.
        self.lag_ms = match self.lag {
            None => None,
            Some(0) => Some(0),
            Some(_) => timestamp_ms.map(|at_ms| now_ms.saturating_sub(at_ms).max(0).unsigned_abs()),
        };
    }

    /// Returns `TOPIC/PARTITION`.
    pub fn name(&self) -> String {
        self.to_sample().name()
    }

    pub fn status(&self) -> Status {
        Status::from_name(&self.status)
    }

    /// Returns the indexes of the members that are assigned the partition. Only a share group has several.
    pub fn members(&self) -> impl Iterator<Item = usize> {
        self.member
            .iter()
            .chain(&self.other_members)
            .map(|index| *index as usize)
    }

    pub fn is_beyond_end(&self) -> bool {
        self.end.is_some_and(|end| self.committed > end)
    }

    fn to_sample(&self) -> PartitionSample<'_> {
        PartitionSample {
            topic: &self.topic,
            topic_id: &self.topic_id,
            partition: self.partition,
            topic_partitions: self.topic_partitions,
            member: self.member.map(|index| index as usize),
            committed: u64::try_from(self.committed).ok(),
            log: self.log_bounds(),
            only_markers: self.only_markers,
            maybe_aborted: self.maybe_aborted,
            share_lag: self.share_lag,
            age_ms: self.lag_ms,
            only_compacted: self.only_compacted,
        }
    }

    fn log_bounds(&self) -> Option<LogBounds> {
        Some(LogBounds {
            start: u64::try_from(self.start?).ok()?,
            end: u64::try_from(self.end?).ok()?,
            last_stable: self
                .last_stable_offset
                .and_then(|offset| u64::try_from(offset).ok()),
        })
    }
}

impl GroupLag {
    /// Returns the row of a group that is listed but could not be described.
    pub fn unreadable(listed: GroupSummary, reason: &str) -> GroupLag {
        let verdict = LagVerdict {
            status: Status::Watching.name().to_owned(),
            message: format!("its lag is unknown: {reason}"),
            ..LagVerdict::default()
        };
        GroupLag {
            group: listed.group,
            state: listed.state,
            protocol_type: listed.protocol_type,
            coordinator: listed.coordinator,
            // The true number is not known either. Any other than zero marks the row as incomplete.
            unknown: 1,
            verdict: Some(verdict),
            ..GroupLag::default()
        }
    }

    pub fn status(&self) -> Status {
        self.verdict
            .as_ref()
            .map_or(Status::Watching, LagVerdict::status)
    }

    pub fn is_problem(&self) -> bool {
        self.verdict
            .as_ref()
            .is_some_and(|verdict| verdict.is_problem)
    }

    /// Returns none for an [unreadable](Self::unreadable) group.
    pub fn known_partitions(&self) -> Option<u64> {
        if self.unknown > self.partitions {
            return None;
        }
        Some(self.partitions)
    }

    pub fn known_members(&self) -> Option<u64> {
        self.known_partitions()?;
        Some(self.members)
    }

    /// Returns the lag, unless that of no partition is known. It is a lower bound if `unknown` is not zero.
    pub fn known_lag(&self) -> Option<u64> {
        if self.lag == 0 && self.unknown >= self.partitions {
            return None;
        }
        Some(self.lag)
    }
}

impl LagVerdict {
    pub fn status(&self) -> Status {
        Status::from_name(&self.status)
    }
}

fn sum_topic(offsets: &[GroupOffset]) -> GroupTopicLag {
    let lag = offsets
        .iter()
        .try_fold(0, |sum: u64, offset| Some(sum.saturating_add(offset.lag?)));
    GroupTopicLag {
        topic: offsets[0].topic.clone(),
        lag,
        lag_ms: lag.and(max_lag_ms(offsets)),
    }
}

/// Returns the largest lag in time, unless a partition that is known to lag has none.
fn max_lag_ms(offsets: &[GroupOffset]) -> Option<u64> {
    let mut known = offsets.iter().filter(|offset| offset.lag.is_some());
    let first = known.next()?.lag_ms?;
    known.try_fold(first, |max, offset| Some(max.max(offset.lag_ms?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_records_do_not_count_as_lag() {
        for (committed, lag, below_start) in [
            (10, 60, true),
            (NO_OFFSET, 60, false),
            (70, 30, false),
            (120, 0, false),
        ] {
            let mut offset = GroupOffset {
                committed,
                start: Some(40),
                end: Some(100),
                ..GroupOffset::default()
            };
            offset.compute_lag(None, 0);
            assert_eq!((offset.lag, offset.below_start), (Some(lag), below_start));
            assert_eq!(offset.is_beyond_end(), committed == 120);
        }
    }

    #[test]
    fn an_unknown_part_makes_the_lag_of_a_topic_unknown() {
        let offsets = [
            ("known", Some(5), Some(70)),
            ("known", Some(2), Some(30)),
            ("no-leader", Some(0), Some(0)),
            ("no-leader", None, None),
            ("no-timestamp", Some(0), Some(0)),
            ("no-timestamp", Some(9), None),
        ];
        let offsets = offsets.map(|(topic, lag, lag_ms)| GroupOffset {
            topic: topic.to_owned(),
            lag,
            lag_ms,
            ..GroupOffset::default()
        });
        let group = Group {
            offsets: offsets.into(),
            ..Group::default()
        };

        let row = group.summarize();
        let lags: Vec<_> = row
            .topics
            .iter()
            .map(|topic| (topic.lag, topic.lag_ms))
            .collect();
        assert_eq!(lags, [(Some(7), Some(70)), (None, None), (Some(9), None)]);
        assert_eq!(row.unknown, 1);
    }
}

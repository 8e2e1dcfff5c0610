//! What a caller observes of a consumer group at one moment.

/// One observation of a group. Read the commits before the end offsets; otherwise a commit may be beyond the end.
#[derive(Clone, Debug, Default)]
pub struct Sample<'a> {
    /// The time on a monotonic clock.
    pub at_ms: u64,
    pub coordinator: u64,
    pub is_rebalancing: bool,
    /// Whether the group's consumers join it. Others, like Flink's, assign partitions themselves and only commit.
    pub uses_membership: bool,
    /// Whether this kind of group is known to commit at least once a minute, as Kafka Streams and share consumers do.
    pub commits_often: bool,
    /// Whether the group may commit in each partition only when it has filled a file, as a sink of Kafka Connect does.
    /// Its earlier commits then say nothing about the time of the next.
    pub commits_by_file: bool,
    /// The member ids.
    pub members: Vec<&'a str>,
    /// The partitions that have a commit or are assigned.
    pub partitions: Vec<PartitionSample<'a>>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionSample<'a> {
    pub topic: &'a str,
    /// Tells a recreated topic from its predecessor. It is empty if the broker has no topic ids.
    pub topic_id: &'a str,
    pub partition: u32,
    /// The number of partitions in the topic, or 0 if that is unknown.
    pub topic_partitions: u32,
    /// The index in [`Sample::members`] of the member that is assigned the partition.
    pub member: Option<usize>,
    pub committed: Option<u64>,
    /// None if the leader did not respond.
    pub log: Option<LogBounds>,
    /// Whether only transaction markers and aborted records follow the commit; none if that is unknown.
    pub only_markers: Option<bool>,
    /// What follows the commit is part of an aborted transaction, unless another producer has written in between.
    pub maybe_aborted: bool,
    /// The broker's count for a share group, which leaves out the records that are acknowledged beyond the commit.
    pub share_lag: Option<u64>,
    /// The age of the oldest unconsumed record, by its timestamp.
    pub age_ms: Option<u64>,
    /// Whether the cleanup policy is `compact` alone.
    pub only_compacted: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct LogBounds {
    pub start: u64,
    /// The high watermark.
    pub end: u64,
    pub last_stable: Option<u64>,
}

impl PartitionSample<'_> {
    /// Returns the offsets that remain after the commit, or those of the whole log if there is no commit.
    pub fn lag(&self) -> Option<u64> {
        let log = self.log?;
        if self.only_markers == Some(true) {
            return Some(0);
        }
        let next = self.committed.unwrap_or(0).max(log.start);
        let offsets = log.end.saturating_sub(next);
        Some(self.share_lag.map_or(offsets, |lag| lag.min(offsets)))
    }

    /// Returns the first offset of the open transaction that holds up the consumer, if one does.
    ///
    /// The marker of the previous transaction may lie between the commit and the open one. A consumer that has committed
    /// beyond the last stable offset reads uncommitted records, and no transaction holds it up.
    pub(super) fn find_blocking_transaction(&self) -> Option<u64> {
        let log = self.log?;
        let committed = self.committed?;
        let next = committed..=committed.saturating_add(1);
        log.last_stable
            .filter(|offset| *offset < log.end && next.contains(offset))
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

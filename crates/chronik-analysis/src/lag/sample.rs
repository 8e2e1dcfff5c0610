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
    /// The index in [`Sample::members`] of the member that is assigned the partition.
    pub member: Option<usize>,
    pub committed: Option<u64>,
    /// None if the leader did not respond.
    pub log: Option<LogBounds>,
    /// Whether only transaction markers follow the commit; none if that is unknown.
    pub only_markers: Option<bool>,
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
        Some(log.end.saturating_sub(next))
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

//! The result of judging a consumer group.

/// The rule that matched. If several do, the first in this order counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// Records were deleted before the group consumed them.
    DataLost,
    /// The group is about to miss records.
    AtRisk,
    Rebalancing,
    /// Records wait, and no consumer is running.
    Stopped,
    NoCommits,
    Stalled,
    Slow,
    /// Stalled or slow, but only on one member or on the busiest partitions.
    Skewed,
    /// Too little is known yet.
    #[default]
    Watching,
    Ok,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    pub status: Status,
    /// False for `Ok` and `Watching`, and for a mere warning.
    pub is_problem: bool,
    /// The reason with its numbers, as a clause.
    pub message: String,
    /// The partition that is affected most, as `TOPIC/PARTITION`.
    pub partition: Option<String>,
    /// The id of the member that is assigned that partition.
    pub member: Option<String>,
    /// The same as `message` for a few more partitions.
    pub evidence: Vec<String>,
    /// An open transaction holds up the consumers.
    pub blames_transaction: bool,
    pub rates: Option<Rates>,
    /// For a group that is catching up, the time until it has.
    pub eta_ms: Option<u64>,
    /// For how long the group has been watched.
    pub observed_ms: u64,
    /// In the order of the sample.
    pub partitions: Vec<PartitionVerdict>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionVerdict {
    pub status: Status,
    /// The age of the oldest unconsumed record, interpolated from earlier end offsets.
    pub estimated_lag_ms: Option<u64>,
}

/// Records per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    pub produced: f64,
    pub consumed: f64,
}

impl Status {
    pub const ALL: [Status; 10] = [
        Status::DataLost,
        Status::AtRisk,
        Status::Rebalancing,
        Status::Stopped,
        Status::NoCommits,
        Status::Stalled,
        Status::Slow,
        Status::Skewed,
        Status::Watching,
        Status::Ok,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Status::DataLost => "DATA_LOST",
            Status::AtRisk => "AT_RISK",
            Status::Rebalancing => "REBALANCING",
            Status::Stopped => "STOPPED",
            Status::NoCommits => "NO_COMMITS",
            Status::Stalled => "STALLED",
            Status::Slow => "SLOW",
            Status::Skewed => "SKEWED",
            Status::Watching => "WATCHING",
            Status::Ok => "OK",
        }
    }

    /// A name that this version does not know is `Watching`, never `Ok`.
    pub fn from_name(name: &str) -> Status {
        Status::ALL
            .into_iter()
            .find(|status| status.name() == name)
            .unwrap_or(Status::Watching)
    }
}

impl Rates {
    pub(super) fn include(&mut self, other: Rates) {
        self.produced += other.produced;
        self.consumed += other.consumed;
    }
}

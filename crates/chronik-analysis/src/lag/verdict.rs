//! The result of judging a consumer group.

/// The rule that matched, the most harmful first. If several match, the first counts.
///
/// The statuses up to `Skewed` are problems. Those up to `Behind` are warnings, because some healthy applications have
/// them too. With `Watching` and `Idle` the facts do not decide.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// Records were deleted before the group consumed them.
    DataLost,
    /// The group is about to miss records.
    AtRisk,
    Stalled,
    Slow,
    /// Stalled or slow, but only on one member or on the busiest partitions.
    Skewed,
    Rebalancing,
    /// Records wait, and no consumer is running.
    Stopped,
    /// Records wait, and the group has not been seen to commit. It may hang, commit rarely, or keep its offsets elsewhere.
    NoCommits,
    /// The group does not fall further behind, but it does not catch up either.
    Behind,
    /// Too little is known yet.
    #[default]
    Watching,
    /// The group consumes nothing in some or all partitions, and it may not be meant to.
    Idle,
    Ok,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    pub status: Status,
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
    /// The partition has no commit because its consumer began at the end of the log, so it has no lag.
    pub began_at_end: bool,
}

/// Records per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    pub produced: f64,
    pub consumed: f64,
}

impl Status {
    pub const ALL: [Status; 12] = [
        Status::DataLost,
        Status::AtRisk,
        Status::Stalled,
        Status::Slow,
        Status::Skewed,
        Status::Rebalancing,
        Status::Stopped,
        Status::NoCommits,
        Status::Behind,
        Status::Watching,
        Status::Idle,
        Status::Ok,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Status::DataLost => "DATA_LOST",
            Status::AtRisk => "AT_RISK",
            Status::Stalled => "STALLED",
            Status::Slow => "SLOW",
            Status::Skewed => "SKEWED",
            Status::Rebalancing => "REBALANCING",
            Status::Stopped => "STOPPED",
            Status::NoCommits => "NO_COMMITS",
            Status::Behind => "BEHIND",
            Status::Watching => "WATCHING",
            Status::Idle => "IDLE",
            Status::Ok => "OK",
        }
    }

    pub fn is_problem(self) -> bool {
        self <= Status::Skewed
    }

    /// Whether this is a problem or a warning.
    pub fn needs_attention(self) -> bool {
        self <= Status::Behind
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

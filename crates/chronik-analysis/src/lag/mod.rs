//! Decides whether a consumer group keeps up with its topics.
//!
//! A caller takes a [`Sample`] of the group every few seconds, adds it to the group's [`History`], and passes both to
//! [`assess`]. Lag is a sawtooth that grows between commits, so the rules look at the lag right after each commit, and
//! at the time for which records have waited without one. `docs/consumer-lag.md` describes the rules for operators.

mod group_rules;
mod history;
mod pace;
mod partition_history;
mod partition_rules;
mod sample;
mod verdict;
mod wording;

pub use group_rules::assess;
pub use history::History;
pub use pace::{Pace, judge_pace};
pub use sample::{LogBounds, PartitionSample, Sample};
pub use verdict::{PartitionVerdict, Rates, Status, Verdict};

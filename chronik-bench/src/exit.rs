//! Exit codes of verdicts; scripts and nightly runs rely on them.

use serde::{Deserialize, Serialize};

/// The meaning of an exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Exit {
    Pass,
    /// A regression or a missed goal, confirmed.
    Fail,
    Usage,
    CouldNotRun,
    Inconclusive,
    /// Records were lost, duplicated, reordered or corrupted.
    Integrity,
    /// The numbers cannot be trusted.
    Invalid,
    Interrupted,
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Fail => 1,
            Self::Usage => 2,
            Self::CouldNotRun => 3,
            Self::Inconclusive => 4,
            Self::Integrity => 5,
            Self::Invalid => 6,
            Self::Interrupted => 130,
        }
    }

    /// Returns a human-readable name for the exit code.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Pass => "valid",
            Self::Fail => "missed",
            Self::Usage | Self::CouldNotRun => "could not run",
            Self::Inconclusive => "inconclusive",
            Self::Integrity => "records lost or altered",
            Self::Invalid => "invalid measurement",
            Self::Interrupted => "incomplete",
        }
    }

    /// Returns the more severe outcome: lost records rank above invalid numbers, which rank above slow ones. An
    /// interrupt ranks above every verdict on the numbers, because the measurement was not finished.
    #[must_use]
    pub(crate) fn worst(self, other: Self) -> Self {
        if self.severity() >= other.severity() {
            self
        } else {
            other
        }
    }

    fn severity(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Inconclusive => 1,
            Self::Fail => 2,
            Self::Invalid => 3,
            Self::Interrupted => 4,
            Self::Integrity => 5,
            Self::CouldNotRun => 6,
            Self::Usage => 7,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_severe_exit_wins() {
        let order = [
            Exit::Integrity,
            Exit::Interrupted,
            Exit::Invalid,
            Exit::Fail,
            Exit::Inconclusive,
            Exit::Pass,
        ];
        for pair in order.windows(2) {
            assert_eq!(pair[0].worst(pair[1]), pair[0]);
            assert_eq!(pair[1].worst(pair[0]), pair[0]);
        }
    }
}

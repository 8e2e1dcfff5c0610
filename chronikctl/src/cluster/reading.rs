//! A value that is measured, estimated, or unknown for a reason. An unknown value is never shown as zero.

use chronik_admin::Code;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Part;
use crate::exit::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reading<T> {
    Measured(T),
    /// Printed with a `~`.
    Estimated(T),
    Unknown(Why),
}

/// Why a value is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Why {
    /// It was not wanted, its turn has not come, or it is a rate that has only one sample so far.
    NotLoaded,
    /// This broker cannot tell it.
    NotOffered,
    /// The user lacks a right.
    Denied,
    /// The node that knows it did not respond, or the partition has no leader.
    Unreachable,
}

/// A part of the model that was wanted and is missing, wholly or in part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Unavailable {
    pub(crate) part: Part,
    pub(crate) why: Why,
    /// A sentence that names the missing right, or the node that did not respond.
    pub(crate) message: String,
}

impl<T> Default for Reading<T> {
    fn default() -> Reading<T> {
        Reading::Unknown(Why::NotLoaded)
    }
}

impl<T> Reading<T> {
    /// A measured value if there is one.
    pub(crate) fn measured_or(value: Option<T>, why: Why) -> Reading<T> {
        value.map_or(Reading::Unknown(why), Reading::Measured)
    }

    /// The value, whether measured or estimated.
    pub(crate) fn known(&self) -> Option<&T> {
        match self {
            Reading::Measured(value) | Reading::Estimated(value) => Some(value),
            Reading::Unknown(_) => None,
        }
    }

    pub(crate) fn get(&self) -> Option<T>
    where
        T: Copy,
    {
        self.known().copied()
    }

    pub(crate) fn why_unknown(&self) -> Option<Why> {
        match self {
            Reading::Unknown(why) => Some(*why),
            _ => None,
        }
    }

    pub(crate) fn is_estimated(&self) -> bool {
        matches!(self, Reading::Estimated(_))
    }

    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Reading<U> {
        match self {
            Reading::Measured(value) => Reading::Measured(convert(value)),
            Reading::Estimated(value) => Reading::Estimated(convert(value)),
            Reading::Unknown(why) => Reading::Unknown(why),
        }
    }
}

/// A sum that lacks some of its terms is an estimate, and one that lacks all of them is unknown.
impl<T: Copy + Default + std::ops::Add<Output = T>> std::iter::Sum for Reading<T> {
    fn sum<I: Iterator<Item = Reading<T>>>(terms: I) -> Reading<T> {
        let sum = terms.reduce(|sum, term| match (sum, term) {
            (Reading::Measured(sum), Reading::Measured(term)) => Reading::Measured(sum + term),
            (Reading::Unknown(why), Reading::Unknown(_)) => Reading::Unknown(why),
            _ => Reading::Estimated(sum.get().unwrap_or_default() + term.get().unwrap_or_default()),
        });
        sum.unwrap_or(Reading::Measured(T::default()))
    }
}

impl Why {
    /// Classifies a failed request.
    pub(crate) fn of(failure: &Failure) -> Why {
        match failure.error.code {
            Code::PermissionDenied | Code::Unauthenticated => Why::Denied,
            _ if failure.is_not_offered() => Why::NotOffered,
            _ => Why::Unreachable,
        }
    }
}

//! The error of a value that does not match its format, with the place in the value.

use std::fmt;

#[derive(Clone, Debug)]
pub(crate) struct Mismatch {
    /// A jq path such as `.lines[2].price`; empty for the whole value.
    path: String,
    problem: String,
}

impl Mismatch {
    pub(crate) fn new(problem: impl Into<String>) -> Mismatch {
        Mismatch {
            path: String::new(),
            problem: problem.into(),
        }
    }

    pub(super) fn in_field(mut self, name: &str) -> Mismatch {
        self.path = format!(".{name:.80}{}", self.path);
        self
    }

    pub(super) fn at_index(mut self, index: usize) -> Mismatch {
        self.path = format!("[{index}]{}", self.path);
        self
    }

    /// Whether the value itself had the right type, and the problem is in one of its parts.
    pub(super) fn is_nested(&self) -> bool {
        !self.path.is_empty()
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_nested() {
            write!(formatter, "at {:.160}: ", self.path)?;
        }
        write!(formatter, "{:.400}", self.problem)
    }
}

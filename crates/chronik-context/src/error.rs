//! Why a context or its credentials cannot be used.

use std::fmt;

use crate::LOCAL_CONTEXT;

/// A problem and the next step. Neither ever quotes a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
    /// Empty if there is no advice.
    pub hint: String,
}

/// What a tool needs to know to choose its exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// A flag, a setting or a file is wrong.
    Usage,
    /// The cluster or the identity provider has not accepted the credentials.
    Unauthenticated,
    /// The addresses lead to a cluster other than the pinned one.
    WrongCluster,
    /// No broker responds.
    Unreachable,
    /// The context is read-only or protected.
    Blocked,
    /// Ctrl-C at a prompt.
    Interrupted,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error {
            kind,
            message: message.into(),
            hint: String::new(),
        }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Usage, message)
    }

    pub fn unknown_context(name: &str) -> Error {
        let hint = if name == LOCAL_CONTEXT {
            "chronikctl cluster up"
        } else {
            "chronikctl context list"
        };
        Error::usage(format!("there is no context {name:?}")).hint(hint)
    }

    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Error {
        self.hint = hint.into();
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)?;
        if !self.hint.is_empty() {
            write!(formatter, "; next: {}", self.hint)?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

//! Maps command outcomes to exit codes, the same for every output format.

use chronik_admin::{AdminError, Code};
use chronik_context::{ErrorKind, Login, Port};
use schemars::JsonSchema;
use serde::Serialize;

/// The outcome of a command that produced a result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Done and, for a mutation, verified.
    #[default]
    Yes,
    /// At least one of several items failed.
    SomeFailed,
    /// A negative result: unhealthy, not verified, or the wait timed out.
    No,
    /// The action is not allowed now.
    Blocked,
    /// The backup is usable, but lacks partitions that were unavailable.
    Partial,
    /// A signal has ended the command early.
    Interrupted,
    /// An exit code for monitoring systems: 0 ok, 1 warning, 2 critical, 3 unknown.
    Monitor(u8),
}

/// The outcome of a command that failed without a result.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) error: AdminError,
    /// Overrides the error's exit code.
    exit: Option<u8>,
    is_not_offered: bool,
    /// If a request failed on several nodes, their errors without the sentence that introduces them.
    pub(crate) node_errors: Option<Box<str>>,
}

/// A machine-readable error.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ErrorBody<'a> {
    code: Code,
    message: &'a str,
    /// Suggested next command.
    hint: &'a str,
    retryable: bool,
}

/// Every exit code with its meaning, for help and for programs.
pub(crate) const EXITS: &[(u8, &str)] = &[
    (0, "success; changes are verified"),
    (1, "failed, for all items or for some"),
    (
        2,
        "invalid flag, value or configuration, or not available in this context",
    ),
    (3, "cluster unavailable: no connection, timeout, no leader"),
    (4, "not confirmed: declined, or no terminal for the prompt"),
    (
        10,
        "negative result: unhealthy, not verified, wait timed out",
    ),
    (
        11,
        "blocked by a safety check or by the context's protection",
    ),
    (12, "stale: the cluster no longer has the expected state"),
    (13, "partial: the backup lacks unavailable partitions"),
    (130, "interrupted"),
];

const DECLINED: u8 = 4;
const BLOCKED: u8 = 11;
const INTERRUPTED: u8 = 130;

impl Verdict {
    pub(crate) fn code(self) -> u8 {
        match self {
            Verdict::Yes => 0,
            Verdict::SomeFailed => 1,
            Verdict::No => 10,
            Verdict::Blocked => BLOCKED,
            Verdict::Partial => 13,
            Verdict::Interrupted => INTERRUPTED,
            Verdict::Monitor(code) => code,
        }
    }
}

impl Failure {
    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        AdminError::new(Code::InvalidArgument, message).into()
    }

    pub(crate) fn new(code: Code, message: impl Into<String>) -> Failure {
        AdminError::new(code, message).into()
    }

    pub(crate) fn declined(message: impl Into<String>) -> Failure {
        Failure {
            error: AdminError::new(Code::Blocked, message),
            exit: Some(DECLINED),
            is_not_offered: false,
            node_errors: None,
        }
    }

    /// Ctrl-C, while the submitted request may still be running.
    pub(crate) fn interrupted(message: impl Into<String>) -> Failure {
        Failure {
            error: AdminError::new(Code::Deadline, message),
            exit: Some(INTERRUPTED),
            is_not_offered: false,
            node_errors: None,
        }
    }

    /// The cluster lacks what was asked for: a Kafka API, a version of one, or Chronik's admin API.
    pub(crate) fn not_offered(message: impl Into<String>) -> Failure {
        Failure {
            is_not_offered: true,
            ..Failure::usage(message)
        }
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.exit == Some(INTERRUPTED)
    }

    pub(crate) fn is_not_offered(&self) -> bool {
        self.is_not_offered
    }

    /// If this is a refusal of the credentials, reports it to the login, which adds the next step.
    #[must_use]
    pub(crate) fn report_refusal(self, login: &Login, port: Port) -> Failure {
        if self.error.code != Code::Unauthenticated {
            return self;
        }
        login.record_refusal(port, &self.error.message).into()
    }

    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Failure {
        self.error.hint = hint.into();
        self
    }

    pub(crate) fn code(&self) -> u8 {
        self.exit.unwrap_or_else(|| self.error.code.exit())
    }

    pub(crate) fn body(&self) -> ErrorBody<'_> {
        ErrorBody {
            code: self.error.code,
            message: &self.error.message,
            hint: &self.error.hint,
            retryable: self.error.retryable,
        }
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Failure {
        Failure {
            error,
            exit: None,
            is_not_offered: false,
            node_errors: None,
        }
    }
}

impl From<chronik_context::Error> for Failure {
    fn from(error: chronik_context::Error) -> Failure {
        let failure = match error.kind {
            ErrorKind::Usage => Failure::usage(error.message),
            ErrorKind::Unauthenticated => Failure::new(Code::Unauthenticated, error.message),
            ErrorKind::WrongCluster => Failure::new(Code::WrongCluster, error.message),
            ErrorKind::Unreachable => Failure::new(Code::Unreachable, error.message),
            ErrorKind::Blocked => Failure::new(Code::Blocked, error.message),
            ErrorKind::Interrupted => Failure::interrupted(error.message),
        };
        failure.hint(error.hint)
    }
}

//! Every way in which an admin request can fail: one table for gRPC, HTTP and exit codes.

use serde::{Deserialize, Serialize};
use tonic::{Code as Grpc, Status};

use crate::FindingCode;

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Code {
    InvalidArgument,
    NotFound,
    AlreadyExists,
    Unauthenticated,
    PermissionDenied,
    /// Another node is the leader.
    NotLeader,
    /// There is no leader.
    NoLeader,
    /// The node does not respond.
    Unreachable,
    /// The node is starting and cannot serve requests yet.
    NotReady,
    Deadline,
    /// A check rejected the request; the message begins with the check's name.
    Blocked,
    /// The response comes from a different cluster than the intended one.
    WrongCluster,
    /// The state is no longer the expected one.
    Stale,
    Overloaded,
    Internal,
}

/// An admin API error, with the same fields over gRPC, over HTTP and on the terminal.
#[derive(
    Clone, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema, thiserror::Error,
)]
#[error("{message}")]
pub struct AdminError {
    pub code: Code,
    pub message: String,
    /// The next thing to try.
    pub hint: String,
    /// Whether the same request may succeed later without any change.
    pub retryable: bool,
    /// The leader's admin address, if the request needed the leader and it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The code of the problem that blocks the request, if a client may need to tell it from others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub finding: Option<FindingCode>,
}

/// A code's gRPC status, HTTP status and exit code, and whether a retry may help.
struct Mapping {
    grpc: Grpc,
    http: u16,
    exit: u8,
    is_retryable: bool,
}

impl Code {
    /// All codes.
    pub const ALL: [Code; 15] = [
        Code::InvalidArgument,
        Code::NotFound,
        Code::AlreadyExists,
        Code::Unauthenticated,
        Code::PermissionDenied,
        Code::NotLeader,
        Code::NoLeader,
        Code::Unreachable,
        Code::NotReady,
        Code::Deadline,
        Code::Blocked,
        Code::WrongCluster,
        Code::Stale,
        Code::Overloaded,
        Code::Internal,
    ];

    /// The HTTP response status.
    pub fn http(self) -> u16 {
        self.mapping().http
    }

    /// The exit code of a command that fails for this reason.
    pub fn exit(self) -> u8 {
        self.mapping().exit
    }

    fn mapping(self) -> Mapping {
        let (grpc, http, exit, is_retryable) = match self {
            Code::InvalidArgument => (Grpc::InvalidArgument, 400, 2, false),
            Code::NotFound => (Grpc::NotFound, 404, 1, false),
            Code::AlreadyExists => (Grpc::AlreadyExists, 409, 1, false),
            Code::Unauthenticated => (Grpc::Unauthenticated, 401, 1, false),
            Code::PermissionDenied => (Grpc::PermissionDenied, 403, 1, false),
            Code::NotLeader | Code::NoLeader | Code::Unreachable | Code::NotReady => {
                (Grpc::Unavailable, 503, 3, true)
            }
            Code::Deadline => (Grpc::DeadlineExceeded, 504, 3, true),
            Code::Blocked | Code::WrongCluster => (Grpc::FailedPrecondition, 412, 11, false),
            Code::Stale => (Grpc::Aborted, 409, 12, false),
            Code::Overloaded => (Grpc::ResourceExhausted, 429, 1, true),
            Code::Internal => (Grpc::Internal, 500, 1, false),
        };
        Mapping {
            grpc,
            http,
            exit,
            is_retryable,
        }
    }
}

impl AdminError {
    pub fn new(code: Code, message: impl Into<String>) -> AdminError {
        AdminError {
            code,
            message: message.into(),
            hint: String::new(),
            retryable: code.mapping().is_retryable,
            leader: None,
            finding: None,
        }
    }

    /// Creates an error saying that another node is the leader, with its address if known.
    pub fn not_leader(message: impl Into<String>, leader: Option<String>) -> AdminError {
        AdminError {
            leader,
            ..AdminError::new(Code::NotLeader, message)
        }
    }

    /// Adds the next thing to try.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> AdminError {
        self.hint = hint.into();
        self
    }

    /// Serializes to JSON, which never fails for these types.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and enums always serialize")
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Status {
        let details = error.to_json().into_bytes();
        Status::with_details(error.code.mapping().grpc, error.message, details.into())
    }
}

impl From<Status> for AdminError {
    /// A status from a node carries the whole error; one generated in transit has only a code and a message.
    fn from(status: Status) -> AdminError {
        if let Ok(error) = serde_json::from_slice(status.details()) {
            return error;
        }

        let code = match status.code() {
            Grpc::DeadlineExceeded | Grpc::Cancelled => Code::Deadline,
            // Unknown means that the connection broke in the middle of a response.
            Grpc::Unavailable | Grpc::Unknown => Code::Unreachable,
            Grpc::InvalidArgument | Grpc::Unimplemented => Code::InvalidArgument,
            Grpc::Unauthenticated => Code::Unauthenticated,
            Grpc::PermissionDenied => Code::PermissionDenied,
            Grpc::ResourceExhausted => Code::Overloaded,
            _ => Code::Internal,
        };
        AdminError::new(code, status.message())
    }
}

//! The admin API contract: messages, methods, errors, and the OpenAPI document that describes them for HTTP.
//!
//! The messages come from `proto/`; the same types are the bodies of the HTTP/JSON API and the `data` of `chronikctl`.

// First, because the client uses its macro `for_each_method`.
#[macro_use]
mod methods;

pub mod availability;
mod check;
#[cfg(feature = "client")]
pub mod client;
pub mod codec;
mod error;
mod finding;
pub mod lag;
mod log_code;
mod openapi;
pub mod placement;
#[cfg(test)]
mod tests;

pub use check::{CheckCode, Override};
pub use error::{AdminError, Code};
pub use finding::{FindingCode, Severity, WaitCode};
pub use log_code::{LogCode, Persistence};
pub use methods::{Form, Impact, METHODS, Method, Role, Verb};
pub use openapi::document as openapi;

/// The Rust types generated from `proto/chronik/admin/v1/admin.proto`.
#[allow(
    unreachable_pub,
    clippy::allow_attributes_without_reason,
    clippy::large_enum_variant,
    reason = "this code is generated"
)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/chronik.admin.v1.rs"));
}

macro_rules! hide_fields {
    ($($message:ident),+) => {
        $(impl std::fmt::Debug for v1::$message {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.debug_struct(stringify!($message)).finish_non_exhaustive()
            }
        })+
    };
}

hide_fields!(SetUserRequest, SaltedPassword, TokenCreated);

/// Every `kind` of a [`v1::ClusterEvent`].
pub const EVENT_KINDS: [&str; 22] = [
    "LEADER_CHANGED",
    "LEADER_LOST",
    "ISR_SHRUNK",
    "ISR_EXPANDED",
    "REASSIGNMENT_STARTED",
    "REASSIGNMENT_COMPLETED",
    "REASSIGNMENT_THROTTLED",
    "REASSIGNMENT_PAUSED",
    "REASSIGNMENT_RESUMED",
    "NODE_UNREACHABLE",
    "NODE_REACHABLE",
    "NODE_JOINED",
    "NODE_LEFT",
    "NODE_DRAINED",
    "NODE_UNDRAINED",
    "BREAKER_OPENED",
    "BREAKER_CLOSED",
    "TOPIC_CREATED",
    "TOPIC_DELETED",
    "CONFIG_CHANGED",
    "MAINTENANCE_STARTED",
    "MAINTENANCE_ENDED",
];

/// The encoded protobuf descriptor set, for tools that read it at run time.
pub const DESCRIPTOR: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/admin.bin"));

/// The tagged field of a partition in Kafka's Metadata response that says which of its replicas are observers: their node
/// ids, as big-endian 32-bit numbers. Only our own tools get it. The client's decoder accepts tags of one byte.
pub const OBSERVERS_TAG: i32 = 120;

/// The tagged field of Kafka's Metadata response that holds the admin address of the responding node, as `HOST:PORT`. Only
/// our own tools get it.
pub const ADMIN_ADDRESS_TAG: i32 = 121;

/// The name of the feature level in Kafka's ApiVersions response, by which a client recognises Chronik.
pub const FEATURE_NAME: &str = "chronik.version";

/// The Kafka client id of `chronikctl`. Only this client is told about unset configs that Kafka does not have.
pub const CTL_CLIENT_ID: &str = "chronikctl";

/// Ends a name in a [`v1::ClientRow`] that was too long to be kept whole.
pub const CUT_MARK: char = '…';

/// The Kafka client id of `chronik-chaos`.
pub const CHAOS_CLIENT_ID: &str = "chronik-chaos";

/// With more partitions than this, describing every replica is expensive, so servers and tools do it less often.
pub const MANY_PARTITIONS: u64 = 20_000;

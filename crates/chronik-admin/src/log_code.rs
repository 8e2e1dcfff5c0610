//! The codes of the logged warnings and errors that `chronikctl doctor` treats specially.
//!
//! A log statement names its code in the field `code`, and the node's log digest reports it. A warning or error without
//! a code is always a finding.

/// What it means that an event is in a node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persistence {
    /// It is a past event: if its condition still held, another check would report that directly.
    Transient,
    /// It is a past event if it is rare, and a finding otherwise.
    TransientIfRare,
    /// The condition lasts until an operator acts.
    Lasting,
}

macro_rules! log_codes {
    ($($variant:ident = $name:literal, $persistence:ident $(, $advice:literal)?;)+) => {
        /// The kind of a logged warning or error.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum LogCode {
            $($variant,)+
        }

        impl LogCode {
            pub fn from_name(name: &str) -> Option<LogCode> {
                match name {
                    $($name => Some(LogCode::$variant),)+
                    _ => None,
                }
            }

            pub fn name(self) -> &'static str {
                match self {
                    $(LogCode::$variant => $name,)+
                }
            }

            pub fn persistence(self) -> Persistence {
                match self {
                    $(LogCode::$variant => Persistence::$persistence,)+
                }
            }

            /// What an operator should do; empty for a transient event.
            pub fn advice(self) -> &'static str {
                match self {
                    $(LogCode::$variant => concat!($($advice)?),)+
                }
            }
        }
    };
}

log_codes! {
    NodeSuspected = "NODE_SUSPECTED", Transient;
    LeadersLost = "LEADERS_LOST", Transient;
    QuorumLost = "QUORUM_LOST", Transient;
    NotReady = "NOT_READY", Transient;
    Leaderless = "LEADERLESS", Transient;
    PartialBootstrap = "PARTIAL_BOOTSTRAP", Transient;
    OtherCluster = "OTHER_CLUSTER", Transient;
    MetadataCutOff = "METADATA_CUT_OFF", Transient;
    DeletionsPaused = "DELETIONS_PAUSED", Transient;
    LargePacketsLost = "LARGE_PACKETS_LOST", Transient;
    DiskFull = "DISK_FULL", Transient;
    DiskFreed = "DISK_FREED", Transient;
    DiskSlow = "DISK_SLOW", Transient;
    TlsFilesRefused = "TLS_FILES_REFUSED", Transient;
    SnapshotUploadFailed = "SNAPSHOT_UPLOAD_FAILED", Transient;
    InternalTopicDelayed = "INTERNAL_TOPIC_DELAYED", Transient;
    // No other check examines this one, but any stranger can cause it.
    TlsHandshakeFailed = "TLS_HANDSHAKE_FAILED", Transient;
    EventLoopStalled = "EVENT_LOOP_STALLED", TransientIfRare,
        "check whether the machine is overloaded or swaps; see docs/runbooks/high-latency.md";
    ThreadFrozen = "THREAD_FROZEN", TransientIfRare,
        "check whether the machine is overloaded or swaps; see docs/half-failed-nodes.md";
    LimitReached = "LIMIT_REACHED", TransientIfRare,
        "`chronikctl top clients` shows which clients a limit delays or refuses, and the setting that raises it";
    InternalTopicRefused = "INTERNAL_TOPIC_REFUSED", Lasting,
        "add or undrain nodes, or change the limit that the error names";
}

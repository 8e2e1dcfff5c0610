//! The kinds of faults and their parameters.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::selector::{Cut, NodeSet, SelectorFault};
use crate::span::Span;

macro_rules! faults {
    ($($variant:ident $name:literal $says:literal),+ $(,)?) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub(crate) enum Fault {
            $($variant),+
        }

        impl Fault {
            pub(crate) const ALL: &'static [Fault] = &[$(Fault::$variant),+];

            /// The name in scenario files.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Fault::$variant => $name),+
                }
            }

            /// What it does, in half a line.
            pub(crate) fn says(self) -> &'static str {
                match self {
                    $(Fault::$variant => $says),+
                }
            }
        }
    };
}

faults! {
    Kill "kill" "SIGKILL, and a start when it heals",
    Stop "stop" "SIGTERM, and a start when it heals",
    Restart "restart" "SIGTERM and a start at once, node by node",
    Pause "pause" "SIGSTOP, SIGCONT when it heals",
    Partition "partition" "drops packets between hosts, by direction",
    Delay "delay" "delays packets, with jitter",
    Loss "loss" "loses packets by chance",
    Duplicate "duplicate" "delivers packets twice by chance",
    Reorder "reorder" "holds packets back by chance, so that later ones overtake",
    Bandwidth "bandwidth" "passes so many bytes a second",
    Storm "storm" "many connections to a node that come, say nothing and go with a reset",
    PowerLoss "power_loss" "what the drive had not confirmed is gone, then a start",
    DiskFull "disk_full" "the node's file system fills, with a file or with a topic",
    SlowDisk "slow_disk" "so many writes a second",
    DeadDisk "dead_disk" "every write fails with an I/O error",
    HungDisk "hung_disk" "no write comes back, and none fails",
    CorruptAtRest "corrupt_at_rest" "stops, flips bits in a data file, starts; a wipe when it heals",
    Wipe "wipe" "SIGKILL and a start without data, node by node as soon as /readyz is 200",
    Rollback "rollback" "copies the data directory, and puts the old copy back when it heals",
    DuplicateId "duplicate_id" "a second process with the node's id and an empty directory",
    Cpu "cpu" "a part of one processor",
    Memory "memory" "a limit a little above what the node uses",
    Files "files" "no further file or connection can be opened",
    Drain "drain" "every replica moves away from a node, and back when it heals",
    Churn "churn" "topics come and go, many of them",
    Clock "clock" "the wall clock jumps, to and fro or once, or goes too fast",
}

/// Parameters of a fault; each fault reads those that apply to it and uses defaults for unset ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Parameters {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delay: Option<Span>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jitter: Option<Span>,
    /// Percentage of packets, or of one CPU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) percent: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bytes_per_second: Option<u64>,
    /// Disk writes per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) operations_per_second: Option<u64>,
    /// Offset of the clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offset_ms: Option<i64>,
    /// If set, the clock jumps back and forth with this period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) period: Option<Span>,
    /// If set, the clock runs fast by this many parts per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) drift_ppm: Option<i64>,
    /// Number of connections in a storm, or of bits in a corruption.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) count: Option<u32>,
    /// The file to corrupt; defaults to one of the largest files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) file: Option<DataFile>,
    /// What fills the disk; defaults to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) filler: Option<Filler>,
}

/// A kind of file in a Chronik node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DataFile {
    /// A sealed segment.
    Segment,
    /// The index file of a sealed segment.
    Index,
}

/// What takes the space of a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Filler {
    /// A file next to the node's data, which is removed when the fault heals.
    File,
    /// A replicated topic, which is deleted when the fault heals.
    Topic,
}

impl Parameters {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Fault {
    /// Whether its target names cuts between hosts; all others name nodes.
    pub(crate) fn is_between_hosts(self) -> bool {
        use Fault::{Bandwidth, Delay, Duplicate, Loss, Partition, Reorder};
        matches!(
            self,
            Partition | Delay | Loss | Duplicate | Reorder | Bandwidth
        )
    }

    /// Whether it needs a dedicated two-layer file system under each node.
    pub(crate) fn needs_layers(self) -> bool {
        use Fault::{DeadDisk, DiskFull, PowerLoss, SlowDisk};
        matches!(self, PowerLoss | DiskFull | SlowDisk | DeadDisk)
    }

    /// Whether it is over as soon as it has been injected.
    pub(crate) fn is_instant(self) -> bool {
        matches!(self, Fault::Restart | Fault::Wipe | Fault::DuplicateId)
    }

    /// Whether it relies on Chronik's admin port or files.
    pub(crate) fn needs_chronik(self, with: &Parameters) -> bool {
        matches!(self, Fault::Wipe | Fault::Rollback | Fault::DuplicateId)
            || with.file.is_some()
            || with.filler == Some(Filler::Topic)
    }

    pub(crate) fn check_target(self, target: &str) -> Result<(), SelectorFault> {
        if self.is_between_hosts() {
            target.parse::<Cut>().map(drop)
        } else {
            target.parse::<NodeSet>().map(drop)
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

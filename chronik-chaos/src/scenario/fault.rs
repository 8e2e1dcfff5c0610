//! The kinds of faults and their parameters.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::OperatorCommand;
use super::selector::{Cut, NodeSet, SelectorError};
use crate::span::Span;

macro_rules! faults {
    ($($variant:ident $name:literal $description:literal),+ $(,)?) => {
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
            pub(crate) fn description(self) -> &'static str {
                match self {
                    $(Fault::$variant => $description),+
                }
            }
        }
    };
}

faults! {
    Kill "kill" "SIGKILL; restarts the node when healed",
    Stop "stop" "SIGTERM; restarts the node when healed",
    Restart "restart" "rolling restart with SIGTERM",
    Upgrade "upgrade" "restarts a node of the older version with the newer one; the other nodes follow when healed",
    ColdStart "cold_start" "SIGKILL of all targets, then starts them one by one; each must open its listeners first",
    Pause "pause" "SIGSTOP; SIGCONT when healed",
    Partition "partition" "drops packets between hosts, by direction",
    Delay "delay" "delays packets, with jitter",
    Loss "loss" "drops random packets",
    Duplicate "duplicate" "duplicates random packets",
    Reorder "reorder" "reorders random packets",
    Bandwidth "bandwidth" "limits bandwidth",
    LargePackets "large_packets" "drops packets of more than 1,000 bytes, as a wrong MTU does",
    SlowResolver "slow_resolver" "the name server answers a node after `delay`",
    Storm "storm" "opens many idle connections and resets them",
    PowerLoss "power_loss" "loses all writes that were not fsynced; restarts the node when healed",
    DiskFull "disk_full" "fills the node's file system with a file or a topic",
    SlowDisk "slow_disk" "limits write IOPS, or bandwidth with `bytes_per_second`",
    DeadDisk "dead_disk" "every write fails with an I/O error",
    HungDisk "hung_disk" "writes neither complete nor fail",
    CorruptAtRest "corrupt_at_rest" "damages a data file of a stopped node; waits for the repair when healed",
    StallMove "stall_move" "holds a move to cold files at `stage`",
    BucketOutage "bucket_outage" "takes away the directory that all nodes have as their bucket, while a tiered topic uploads",
    BucketErrors "bucket_errors" "makes every request to the bucket fail, by putting a file in the place of its directory",
    Wipe "wipe" "SIGKILL and restart without data, node by node as soon as /readyz is 200",
    LostDisk "lost_disk" "SIGKILL and loss of all data; when healed, recovers a lost majority and starts the node empty",
    WrongDisk "wrong_disk" "restarts the node with a data directory of another cluster; with its own when healed",
    Rollback "rollback" "copies the data directory, and restores the old copy when healed",
    DuplicateId "duplicate_id" "a second process with the node's id and an empty directory",
    Cpu "cpu" "limits CPU time",
    Memory "memory" "limits memory to slightly above current use",
    Files "files" "exhausts the node's file descriptors",
    Drain "drain" "reassigns all replicas away from a node, and back when healed",
    Churn "churn" "creates and deletes many topics",
    OpenTransaction "open_transaction" "a producer leaves a transaction open in a topic of its own; restarts the producer when healed",
    Probe "probe" "repeats one request at each node, which must never go without a success for `timeout`",
    Clock "clock" "the wall clock jumps once, strobes, or runs fast",
    RotateCerts "rotate_certs" "replaces node certificates without a restart; with `ca`, all of them and their CA",
    ExpiredCert "expired_cert" "offers a node an expired certificate, or one that runs out after `delay`; renews it when healed",
    RevokeUser "revoke_user" "deletes a user that is connected to every node, through one of the targets",
    Command "command" "an operator runs the chronikctl `command`, and from then on checks the cluster around every fault",
}

/// Parameters of a fault; each fault reads those that apply to it and uses defaults for unset ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Parameters {
    /// Delay of packets or lookups, between the starts of a cold start, until a certificate runs out, or until a topic of a
    /// churn is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delay: Option<Span>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jitter: Option<Span>,
    /// Percentage of packets, or of one CPU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) percent: Option<f64>,
    /// Bandwidth of a link or a disk, or the throttle of a drain.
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
    /// What happens to that file; defaults to flipped bits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) damage: Option<Damage>,
    /// If set, the fault waits until its nodes are at this stage of a move to cold files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stage: Option<MoveStage>,
    /// With `stage`: the fault first waits until its nodes have moved records for this rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rule: Option<MoveRule>,
    /// What fills the disk; defaults to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) filler: Option<Filler>,
    /// What a probe sends; defaults to ListOffsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request: Option<ProbeRequest>,
    /// How long a probe, or a cold start, waits for a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeout: Option<Span>,
    /// Whether the pause of a deployed broker also holds its children, such as Chronik's watchdog.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) whole: Option<bool>,
    /// Whether the CA is replaced along with the certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<bool>,
    /// What the operator does; defaults to `doctor`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) command: Option<OperatorCommand>,
    /// Decides the arguments of that command, such as its topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) seed: Option<u64>,
}

/// The request that a probe repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProbeRequest {
    /// Asks for the start of a partition, which takes a node's shard but neither its disk nor another node. Any
    /// response is a success.
    ListOffsets,
    /// Creates a topic with one partition.
    CreateTopic,
}

/// A kind of file in a Chronik node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DataFile {
    /// A sealed segment.
    Segment,
    /// The index file of a sealed segment.
    Index,
    /// The first copy of the checkpoint.
    Checkpoint,
    /// The first cold file of a partition.
    Cold,
}

/// What a corruption does to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Damage {
    Flip,
    /// One sector reads as zeros.
    Zero,
    /// One sector holds the bytes of another.
    Misplace,
    /// The directory with all cold files is gone.
    Remove,
}

/// A fail point of the server. A round of the mover passes the first five in order; a replacement of cold files, as by
/// a repair, begins with the last two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MoveStage {
    Written,
    Synced,
    Accepted,
    Checkpointed,
    Recycled,
    ReplacementWritten,
    ReplacementSynced,
}

impl MoveStage {
    /// The name in scenario files and in the server.
    pub(crate) fn name(self) -> String {
        let name = serde_json::to_value(self).expect("a stage always serializes");
        name.as_str().unwrap_or_default().to_owned()
    }

    pub(crate) fn is_of_replacement(self) -> bool {
        matches!(self, Self::ReplacementWritten | Self::ReplacementSynced)
    }
}

/// Why a node moves records to cold files. The names are the values of the label `rule` in the server's metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MoveRule {
    Waste,
    SmallBatches,
    Memory,
    Erasure,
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
        use Fault::{Bandwidth, Delay, Duplicate, LargePackets, Loss, Partition, Reorder};
        matches!(
            self,
            Partition | Delay | Loss | Duplicate | Reorder | Bandwidth | LargePackets
        )
    }

    /// Whether it needs a dedicated two-layer file system under each node.
    pub(crate) fn needs_layers(self) -> bool {
        use Fault::{DeadDisk, DiskFull, PowerLoss, SlowDisk};
        matches!(self, PowerLoss | DiskFull | SlowDisk | DeadDisk)
    }

    /// Whether it is over as soon as it has been injected.
    pub(crate) fn is_instant(self) -> bool {
        use Fault::{ColdStart, Command, DuplicateId, Restart, RevokeUser, RotateCerts, Wipe};
        matches!(
            self,
            Restart | ColdStart | Wipe | DuplicateId | RotateCerts | RevokeUser | Command
        )
    }

    /// Whether it implies `--secure`.
    pub(crate) fn needs_security(self) -> bool {
        matches!(
            self,
            Fault::RotateCerts | Fault::ExpiredCert | Fault::RevokeUser
        )
    }

    pub(crate) fn needs_bucket(self) -> bool {
        matches!(self, Fault::BucketOutage | Fault::BucketErrors)
    }

    /// Whether it relies on Chronik's admin port, files or limits.
    pub(crate) fn needs_chronik(self, with: &Parameters) -> bool {
        use Fault::{ColdStart, DuplicateId, LostDisk, Probe, Rollback, Upgrade, Wipe, WrongDisk};
        matches!(
            self,
            Wipe | Rollback | DuplicateId | Upgrade | LostDisk | WrongDisk | ColdStart | Probe
        ) || self.needs_security()
            || self == Fault::OpenTransaction
            || self.needs_bucket()
            || with.file.is_some()
            || with.stage.is_some()
            || with.filler == Some(Filler::Topic)
    }

    pub(crate) fn check_target(self, target: &str) -> Result<(), SelectorError> {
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

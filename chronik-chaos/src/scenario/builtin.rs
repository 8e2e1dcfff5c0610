//! The scenarios that come with the program.

/// A scenario file embedded in the program.
#[derive(Debug)]
pub(crate) struct Builtin {
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
}

macro_rules! builtin {
    ($($name:literal),+ $(,)?) => {
        /// In the order in which a suite runs them.
        pub(crate) const BUILTIN: &[Builtin] = &[
            $(Builtin { name: $name, text: include_str!(concat!("../../scenarios/", $name, ".toml")) }),+
        ];
    };
}

builtin! {
    "healthy",
    "kill-random",
    "leader-chase",
    "rolling-restart",
    "isolate-leader",
    "one-way-cut",
    "majority-lost",
    "kill-all",
    "lost-responses",
    "power-loss-all",
    "pause-leader",
    "kill-coordinator",
    "reset-storm",
    "disk-full-leader",
    "hung-disk-leader",
    "wipe-at-readiness",
    "disk-rollback",
    "duplicate-node-id",
    "damaged-segment",
    "damaged-index",
    "disk-full-follower",
    "lossy-network",
    "ring",
    "bridge",
    "flapping",
    "cascade",
    "slow-disk-leader",
    "slow-disks",
    "dead-disk",
    "power-and-kill",
    "isolate-coordinator",
    "zombie-member",
    "lagging-follower",
    "isolate-follower",
    "lost-vote",
    "clock-jumps",
    "black-boxes",
    "swizzle",
    "last-replica",
    "kill-during-startup",
    "kill-catching-up",
    "disks-full",
    "topic-churn",
    "fd-exhaustion",
    "membership",
    "corrupt-at-rest",
    "power-loss-all-20",
    "power-loss-spaced",
    "everything",
    "failover-kill",
    "failover-pause",
    "failover-isolate",
    "failover-cut",
    "failover-restart",
    "drill-disk-full",
    "drill-lagging-replica",
    "drill-replace-node",
    "drill-stuck-rebalance",
    "drill-rolling-upgrade",
    "drill-election-storm",
    "drill-lost-quorum",
    "drill-slow-disk",
    "drill-open-breaker",
    "drill-memory-pressure",
    "single-healthy",
    "single-kill",
    "single-stop",
    "single-pause",
    "single-power-loss",
    "single-disk-full",
    "single-storm",
    "single-clients-cut",
    "single-limits",
    "single-missing-fsync",
}

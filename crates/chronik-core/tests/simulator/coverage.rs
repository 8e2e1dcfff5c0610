//! Which situations a run went through: a simulator that never meets a situation proves nothing about it.

use std::fmt;

macro_rules! counters {
    ($($name:ident),* $(,)?) => {
        /// How often each situation occurred.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub(crate) struct Coverage { $(pub(crate) $name: u64),* }

        impl Coverage {
            pub(crate) fn add(&mut self, other: &Coverage) {
                $(self.$name += other.$name;)*
            }

            /// The situations that never occurred.
            pub(crate) fn missing(&self) -> Vec<&'static str> {
                let all = [$((stringify!($name), self.$name)),*];
                all.into_iter().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
            }
        }

        impl fmt::Display for Coverage {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                $(writeln!(f, "{:>12} {}", self.$name, stringify!($name))?;)*
                Ok(())
            }
        }
    };
}

counters!(
    steps,
    elections,
    commits,
    truncations,
    snapshots_sent,
    snapshots_installed,
    states_installed,
    fetches,
    trims,
    checkpoints,
    segments_recycled,
    member_changes,
    partition_changes_checked,
    metadata_changes_checked,
    changes_checked_with_a_voter_down,
    joint_states,
    replicas_joined,
    creations_lost,
    replicas_destroyed,
    transfers_requested,
    transfers_to_preferred,
    transfers_for_shutdown,
    transfers_for_storage,
    batches_parked,
    batches_written,
    not_enough_replicas,
    log_starts_advanced,
    catch_ups_throttled,
    catch_ups_released,
    suspicions,
    campaigns,
    stale_candidates,
    initial_leaders,
    step_downs,
    failovers_checked,
    kills,
    power_cuts,
    frames_lost,
    frames_torn,
    frames_cached,
    restarts,
    disk_stalls,
    disks_full,
    cuts,
    one_way_cuts,
    messages_lost,
    messages_duplicated,
    messages_reordered,
    clock_drifts,
    batches_acknowledged,
    plain_acknowledged,
    batches_repeated,
    duplicates_acknowledged,
    sequences_rejected,
    outcomes_unknown,
    reads_confirmed,
);

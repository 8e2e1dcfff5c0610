//! The coordinator's rules, as scripts; its invariants, under random events.

mod deleted_topics;
mod invariants;
mod modern;
mod script;
mod transactions;

use script::check;

/// Each script is one scenario; its indented lines are the coordinator's responses.
macro_rules! scripts {
    ($($name:ident),* $(,)?) => {
        $(#[test] fn $name() { check(include_str!(concat!("scripts/", stringify!($name), ".txt"))); })*
    };
}

scripts![
    one_member_from_join_to_leave,
    a_second_member_causes_a_rebalance,
    a_new_member_gets_its_id_before_it_joins,
    a_member_with_a_parked_request_does_not_expire,
    a_member_without_heartbeats_expires,
    an_unchanged_follower_rejoins_without_a_rebalance,
    a_lost_join_response_is_repeated,
    members_vote_for_a_protocol,
    a_static_member_rejoins_without_a_rebalance,
    a_failed_append_reverts_a_static_replacement,
    the_initial_rebalance_waits_for_more_members,
    an_assignment_is_sent_once_it_is_durable,
    members_that_never_sync_are_removed,
    invalid_requests_are_rejected,
    offsets_are_committed_and_fetched,
    a_transaction_commits_offsets,
    a_group_and_its_offsets_are_deleted,
    unused_offsets_expire,
    offsets_outlast_a_pause_of_deletions_and_a_step_of_the_clock,
    a_restart_keeps_the_generation,
    the_group_size_is_limited,
    the_memory_of_all_members_is_limited,
    stopping_fails_all_waiting_requests,
];

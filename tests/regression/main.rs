//! The single integration test binary: real processes, unmodified third-party clients, and the rules of this
//! repository.

#![expect(
    clippy::print_stdout,
    reason = "a failing test shows what its driver printed, a passing one what it measured"
)]
#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests outside of test functions are tests, too"
)]

#[macro_use]
mod support;

mod tidy;

mod applications;
mod backfill;
mod bench;
mod budgets;
mod chaos;
mod chaos_agent;
mod cleaner;
mod clients;
mod cluster;
mod cold_files;
mod compacted_moves;
mod compacted_readers;
mod compaction;
mod connect;
mod connection_limits;
mod consumer_groups;
mod consumer_protocol;
mod cross_site;
mod ctl;
mod damaged_start;
mod data_at_rest;
mod data_dir_formats;
mod discovery;
mod docs_fresh;
mod erasure;
mod feature_levels;
mod fetch_sessions;
mod follower_fetch;
mod full_disk;
mod game_day;
mod half_failed;
mod hostile_clients;
mod idempotent_producers;
mod many_partitions;
mod many_topics;
mod metrics;
mod mirror_maker;
mod monitoring;
mod object_stores;
mod pipelining;
mod produce_fetch;
mod protocol_edge_cases;
mod proxy;
mod quoted_patterns;
mod random_kills;
mod read_committed;
mod read_rounds;
mod reassignment;
mod recreated_topics;
mod request_order;
mod restart;
mod retriable_errors;
mod runbooks;
mod s3;
mod scrub;
mod secrets;
mod security;
mod setup_mistakes;
mod shard_costs;
mod shards;
mod slow_disks;
mod soak;
mod stale_catalog;
mod state_limits;
mod steady_state;
mod storage;
mod storms;
mod supervision;
mod tenants;
mod tiered_storage;
mod topic_configs;
mod traces;
mod transactional_offsets;
mod transactions;
mod upgrade;
mod validation;
mod wal_tools;
mod wrong_clocks;

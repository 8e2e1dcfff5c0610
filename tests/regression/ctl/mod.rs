//! The operator CLI against real clusters: its output, its effects, and its exit codes.

mod admin_threads;
mod any_kafka;
mod backup;
mod bucket;
mod bucket_owner;
mod connecting;
mod contract;
mod dashboard;
mod disk;
mod doctor;
mod explain;
mod group_lag;
mod growth;
mod histories;
mod http_api;
mod lag_verdicts;
mod lifecycle;
mod local;
mod majorities;
mod migrate;
mod operations;
mod output;
mod polling;
mod raft;
mod reassignments;
mod records;
mod recovery;
mod restore_points;
mod rolling_restart;
mod round_trip;
mod safeguards;
mod snapshots;
mod top;
mod transactions;
mod zones;

use crate::support::ctl::{ALL, CHANGE_BOUND, Ended, RUN_BOUND, Three, command, run};

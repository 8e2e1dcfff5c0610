//! The lag rules on a given clock: healthy patterns raise no alarm, and each fault gets its verdict in time.

mod frameworks;
mod world;

use chronik_analysis::lag::{History, LogBounds, PartitionSample, Sample, Status, assess};

use world::{Flow, World};

/// Those of `explain group`, the dashboard, the coordinator, and a pass over a large cluster.
const POLLS_MS: [u64; 4] = [1000, 2000, 5000, 20_000];

type Pattern = (&'static str, fn(&mut Flow));

const HEALTHY: [Pattern; 9] = [
    ("a steady inflow", |_| {}),
    ("a trickle", |flow| flow.inflow = |_| 1.0 / 47.0),
    ("a record every few minutes", |flow| {
        flow.inflow = |_| 1.0 / 200.0
    }),
    ("no inflow", |flow| flow.inflow = |_| 0.0),
    ("bursts", |flow| {
        flow.inflow = |second| if second % 70 < 2 { 10_000.0 } else { 0.0 }
    }),
    ("rare bursts", |flow| {
        flow.inflow = |second| if second % 600 == 300 { 100_000.0 } else { 10.0 }
    }),
    ("a rising inflow", |flow| {
        flow.inflow = |second| if second < 400 { 5.0 } else { 900.0 }
    }),
    ("a backlog that shrinks", |flow| flow.end = 500_000.0),
    ("a short retention", |flow| flow.retention = 10_000),
];

#[test]
fn healthy_patterns_raise_no_alarm() {
    for (name, pattern) in HEALTHY {
        for commit_period_ms in [100, 5000, 30_000, 60_000] {
            for poll_ms in POLLS_MS {
                for seed in 0..2 {
                    let mut world = World::new(seed);
                    world.poll_ms = poll_ms;
                    world.set_all(pattern);
                    world.set_all(|flow| flow.commit_period_ms = commit_period_ms);

                    let case =
                        format!("{name}, commits {commit_period_ms}, polls {poll_ms}, seed {seed}");
                    world.assert_no_alarm(1200, &case);
                    assert_eq!(world.poll().status, Status::Ok, "{case}");
                }
            }
        }
    }
}

/// Something that happens to a group after two healthy minutes.
struct Fault {
    name: &'static str,
    inject: fn(&mut World),
    /// There is no alarm before this many seconds.
    quiet: u64,
    /// From this many seconds on, the status is the expected one.
    within: u64,
    status: Status,
    message: &'static str,
}

const FAULTS: &[Fault] = &[
    Fault {
        name: "all members hang",
        inject: |world| world.set_all(|flow| flow.capacity = 0.0),
        quiet: 24,
        within: 75,
        status: Status::Stalled,
        message: "has been at offset",
    },
    Fault {
        name: "a tenth of the inflow is consumed",
        inject: |world| world.set_all(|flow| flow.capacity = 10.0),
        quiet: 15,
        within: 160,
        status: Status::Slow,
        message: "receives 100 records/s",
    },
    Fault {
        name: "80 % of the inflow is consumed",
        inject: |world| world.set_all(|flow| flow.capacity = 80.0),
        quiet: 15,
        within: 220,
        status: Status::Slow,
        message: "receives 100 records/s",
    },
    Fault {
        name: "one member hangs",
        inject: |world| {
            world.flows[2].capacity = 0.0;
            world.flows[3].capacity = 0.0;
        },
        quiet: 24,
        within: 75,
        status: Status::Skewed,
        message: "only one member is behind: orders/2",
    },
    Fault {
        name: "one partition is hot",
        inject: |world| world.flows[1].inflow = |_| 2000.0,
        quiet: 15,
        within: 180,
        status: Status::Skewed,
        message: "median inflow or more are behind: orders/1",
    },
    Fault {
        name: "the members leave",
        inject: |world| {
            world.set_all(|flow| flow.capacity = 0.0);
            world.remove_members();
        },
        quiet: 0,
        within: 1,
        status: Status::Stopped,
        message: "no active members",
    },
    Fault {
        name: "a transaction stays open",
        inject: |world| world.flows[3].last_stable = Some(12_000),
        quiet: 24,
        within: 50,
        status: Status::Behind,
        message: "open transaction at offset 12000",
    },
    Fault {
        name: "retention approaches a hung group",
        inject: |world| {
            world.set_all(|flow| flow.capacity = 0.0);
            world.flows[0].end += 100_000.0;
            world.flows[0].inflow = |_| 10.0;
            world.flows[0].retention = 112_000;
        },
        quiet: 24,
        within: 75,
        status: Status::AtRisk,
        message: "retention reaches the committed offset",
    },
    Fault {
        name: "retention passes a hung group",
        inject: |world| {
            world.set_all(|flow| flow.capacity = 0.0);
            world.flows[1].retention = 1000;
        },
        quiet: 24,
        within: 31,
        status: Status::DataLost,
        message: "orders/1 has lost",
    },
    Fault {
        name: "compaction passes a hung group",
        inject: |world| {
            world.set_all(|flow| flow.capacity = 0.0);
            world.flows[1].retention = 1000;
            world.flows[1].sample.only_compacted = true;
        },
        quiet: 24,
        within: 75,
        status: Status::Stalled,
        message: "has been at offset",
    },
    Fault {
        name: "a leader is lost",
        inject: |world| world.flows[2].has_leader = false,
        quiet: 0,
        within: 0,
        status: Status::Watching,
        message: "orders/2 is unknown",
    },
];

#[test]
fn each_fault_gets_its_verdict_and_keeps_it() {
    for fault in FAULTS {
        for poll_ms in [1000, 2000, 5000] {
            for seed in 0..3 {
                let case = format!("{}, polls {poll_ms}, seed {seed}", fault.name);
                let mut world = World::new(seed);
                world.poll_ms = poll_ms;
                world.assert_no_alarm(120, &case);

                (fault.inject)(&mut world);
                world.assert_no_alarm(fault.quiet, &case);
                world.run(fault.within - fault.quiet);
                for verdict in world.run(600) {
                    assert_eq!(verdict.status, fault.status, "{case}: {verdict:?}");
                    assert!(
                        verdict.message.contains(fault.message),
                        "{case}: {verdict:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_group_that_was_slow_before_the_first_sample_is_never_ok() {
    for (capacity, within) in [(10.0, 25), (80.0, 65)] {
        let mut world = World::new(0);
        world.set_all(|flow| flow.end = 5000.0);
        world.set_all(|flow| flow.capacity = capacity);
        for verdict in world.run(within) {
            assert!(
                matches!(verdict.status, Status::Watching | Status::Slow),
                "{verdict:?}"
            );
        }
        assert_eq!(world.poll().status, Status::Slow);
    }
}

#[test]
fn a_verdict_names_the_member_and_the_partition() {
    let mut world = World::new(0);
    world.flows[3].capacity = 0.0;
    let verdict = world.verdict_after(70);

    assert_eq!(verdict.member.as_deref(), Some("bob"));
    assert_eq!(verdict.partition.as_deref(), Some("orders/3"));
    assert_eq!(verdict.partitions[2].status, Status::Ok);
    assert_eq!(verdict.partitions[3].status, Status::Stalled);
    let estimate_ms = verdict.partitions[3].estimated_lag_ms.unwrap();
    assert!(estimate_ms.abs_diff(70_000) < 1000, "{estimate_ms}");
}

#[test]
fn the_stall_limit_is_ninety_seconds_until_the_commit_period_is_known() {
    let mut world = World::new(0);
    world.set_all(|flow| flow.capacity = 0.0);
    assert_eq!(world.verdict_after(89).status, Status::Watching);
    assert_eq!(world.verdict_after(2).status, Status::NoCommits);

    let mut world = World::new(0);
    world.set_all(|flow| flow.commit_period_ms = 60_000);
    world.run(300);
    world.set_all(|flow| flow.capacity = 0.0);
    world.assert_no_alarm(170, "less than three periods");
    assert_eq!(world.verdict_after(20).status, Status::Stalled);
}

#[test]
fn a_streams_application_that_hangs_on_the_last_record_is_stalled() {
    let mut world = World::new(0);
    world.group.commits_often = true;
    world.set_all(|flow| {
        flow.capacity = 0.0;
        flow.inflow = |_| 0.0;
        flow.end = 1.0;
        flow.sample.only_markers = Some(false);
    });
    assert_eq!(world.verdict_after(95).status, Status::Stalled);
}

#[test]
fn a_missing_commit_is_a_warning_once_new_records_have_waited() {
    let mut world = World::new(0);
    world.set_all(|flow| {
        flow.sample.committed = None;
        flow.capacity = 0.0;
        flow.end = 5312.0;
        flow.inflow = |second| if second < 300 { 0.0 } else { 1.0 };
    });

    for (seconds, expected) in [
        (0, Status::Watching),
        (20, Status::Idle),
        (365, Status::Watching),
        (10, Status::NoCommits),
    ] {
        assert_eq!(world.verdict_after(seconds).status, expected);
    }
}

#[test]
fn a_warning_does_not_hide_a_problem() {
    let mut world = World::new(0);
    world.run(60);
    world.set_all(|flow| flow.capacity = 0.0);
    world.flows[0].sample.member = None;
    assert_eq!(world.verdict_after(100).status, Status::Stalled);
}

#[test]
fn three_changes_of_the_members_in_five_minutes_are_rebalancing() {
    let mut world = World::new(0);
    for member in ["carol", "dave", "erin"] {
        world.group.members.reverse();
        world.assert_no_alarm(60, member);
        world.group.members[1] = member;
    }
    assert_eq!(world.verdict_after(170).status, Status::Rebalancing);
    assert_eq!(world.verdict_after(20).status, Status::Ok);
}

#[test]
fn a_group_without_members_is_alive_while_it_commits() {
    let mut world = World::new(0);
    world.remove_members();
    world.group.uses_membership = false;
    world.set_all(|flow| flow.commit_period_ms = 60_000);
    world.assert_no_alarm(600, "checkpoints");

    world.set_all(|flow| flow.capacity = 0.0);
    assert_eq!(world.verdict_after(200).status, Status::Stopped);
}

#[test]
fn a_restarted_group_catches_up_without_an_alarm() {
    let mut world = World::new(0);
    world.run(60);
    world.set_all(|flow| flow.capacity = 0.0);
    world.run(600);

    world.group.members = vec!["carol", "dave"];
    world.set_all(|flow| flow.capacity = 200.0);
    world.assert_no_alarm(100, "restarted");
    let eta_ms = world.poll().eta_ms.unwrap();
    assert!(eta_ms.abs_diff(500_000) < 50_000, "{eta_ms}");
}

#[test]
fn a_member_that_takes_its_partitions_in_turns_is_judged_by_its_total() {
    for (capacity, expected) in [(40.0, Status::Slow), (800.0, Status::Ok)] {
        let mut world = World::new(0);
        world.set_all(|flow| flow.sample.member = Some(0));
        world.set_all(|flow| flow.end = 1e6);

        for turn in 0..16 {
            world.set_all(|flow| flow.capacity = 0.0);
            world.flows[turn % 4].capacity = capacity;
            for verdict in world.run(50) {
                assert!(
                    [expected, Status::Watching].contains(&verdict.status),
                    "{verdict:?}"
                );
            }
        }
        assert_eq!(world.poll().status, expected);
    }
}

#[test]
fn a_marker_at_the_end_is_not_lag() {
    for (only_markers, expected) in [
        (Some(true), Status::Ok),
        (None, Status::Idle),
        (Some(false), Status::NoCommits),
    ] {
        let mut world = World::new(0);
        world.set_all(|flow| {
            flow.inflow = |_| 0.0;
            flow.capacity = 0.0;
            flow.end = 1.0;
            flow.sample.only_markers = only_markers;
        });
        assert_eq!(world.verdict_after(100).status, expected);

        world.flows[0].start = 1;
        world.flows[0].sample.only_markers = Some(false);
        assert_eq!(world.poll().status == Status::Ok, expected == Status::Ok);
    }
}

#[test]
fn a_purge_between_the_two_reads_of_a_sample_is_no_loss() {
    let mut world = World::new(0);
    world.run(62);
    world.flows[0].start = 6100;
    assert_eq!(world.poll().status, Status::Ok);
    assert_eq!(world.poll().status, Status::DataLost);
}

#[test]
fn a_gap_is_neither_progress_nor_a_stall() {
    let mut world = World::new(0);
    world.run(60);
    world.set_all(|flow| flow.capacity = 0.0);
    world.poll();
    world.group.at_ms += 600_000;
    world.assert_no_alarm(5, "no samples");

    for expected in [Status::Ok, Status::Stalled] {
        world.set_all(|flow| flow.has_leader = false);
        assert_eq!(world.verdict_after(600).rates, None);
        world.set_all(|flow| flow.has_leader = true);
        assert_eq!(world.poll().status, expected);
        world.run(60);
    }
}

#[test]
fn a_rewind_a_new_topic_or_a_new_coordinator_starts_the_history_again() {
    let changes: [fn(&mut World); 4] = [
        |world| world.set_all(|flow| flow.sample.committed = Some(1)),
        |world| world.set_all(|flow| flow.sample.topic_id = "new"),
        |world| world.set_all(|flow| flow.end -= 100.0),
        |world| world.group.coordinator = 2,
    ];
    for change in changes {
        let mut world = World::new(0);
        world.run(60);
        world.set_all(|flow| flow.capacity = 0.0);
        assert_eq!(world.verdict_after(70).status, Status::Stalled);

        change(&mut world);
        assert_eq!(world.poll().status, Status::Watching);
    }
}

#[test]
fn a_history_stays_within_its_size() {
    let mut world = World::new(0);
    world.flows = (0..40)
        .map(|partition| {
            let mut flow = world.flows[0].clone();
            flow.sample.partition = partition;
            flow.retention = 1000;
            flow
        })
        .collect();
    world.run(1000);
    assert!(world.history.size_bytes() <= 40 * History::BYTES_PER_PARTITION);

    world.flows.clear();
    world.group.uses_membership = false;
    assert_eq!(world.poll().message, "it consumes no partitions");
    assert!(world.history.size_bytes() <= History::BYTES_PER_PARTITION);
}

/// A client may commit any offset, and a broker may respond with any.
#[test]
fn arbitrary_samples_cause_no_panic() {
    let mut state = 1_u64;
    let mut pick = move || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        [0, 1, 2, 1000, 100_000, u64::MAX / 2, u64::MAX][(state >> 33) as usize % 7]
    };

    let mut history = History::default();
    for _ in 0..50_000 {
        let mut sample = Sample {
            at_ms: pick(),
            is_rebalancing: pick() == 0,
            members: vec!["alice"],
            ..Sample::default()
        };
        for _ in 0..3 {
            sample.partitions.push(PartitionSample {
                partition: pick() as u32 % 3,
                member: Some(pick() as usize),
                committed: pick().checked_sub(1),
                log: Some(LogBounds {
                    start: pick(),
                    end: pick(),
                    last_stable: Some(pick()),
                }),
                ..PartitionSample::default()
            });
        }

        history.record(&sample);
        assert_eq!(assess(&history, &sample).partitions.len(), 3);
    }
}

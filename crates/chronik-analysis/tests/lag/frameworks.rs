//! What real frameworks and real failures look like from the broker. No healthy application has a problem, and no broken
//! one is OK.

use chronik_analysis::lag::Status::{
    self, AtRisk, Behind, DataLost, Idle, NoCommits, Ok, Rebalancing, Skewed, Slow, Stalled,
    Stopped, Watching,
};
use chronik_analysis::lag::{Pace, judge_pace};

use crate::world::World;

const SECONDS: u64 = 1500;
const MEMBER_IDS: [[&str; 2]; 3] = [["a1", "b1"], ["a2", "b2"], ["a3", "b3"]];

struct Application {
    name: &'static str,
    /// Runs before each second.
    script: fn(&mut World, u64),
    /// From each of these seconds on, until the next of them, the status is one of those beside it.
    statuses: &'static [(u64, &'static [Status])],
}

const HEALTHY: &[Application] = &[
    Application {
        name: "Kafka Streams purges its repartition topic",
        script: run_streams,
        statuses: &[(0, &[Ok, Watching])],
    },
    Application {
        name: "the log ends in an aborted transaction",
        script: |world, _| {
            end_log_at(world, 5.0);
            world.set_all(|flow| flow.sample.maybe_aborted = true);
        },
        statuses: &[(0, &[Idle])],
    },
    Application {
        name: "a job runs every 40 seconds",
        script: |world, second| {
            world.set_all(|flow| flow.commit_period_ms = 1000);
            if second % 40 < 8 {
                replace_members(world, second / 40);
                world.set_all(|flow| flow.capacity = 10_000.0);
            } else {
                world.remove_members();
                hang(world);
            }
        },
        statuses: &[(0, &[Ok, Watching, Stopped]), (90, &[Ok, Watching])],
    },
    Application {
        name: "a consumer began at the end, and one of its partitions is idle",
        script: |world, _| leave_uncommitted(world, 3),
        statuses: &[(0, &[Ok, Watching, Idle]), (30, &[Ok])],
    },
    Application {
        name: "a Connect sink commits with each file, every ten minutes",
        script: |world, _| world.set_all(|flow| flow.commit_period_ms = 600_000),
        statuses: &[(0, &[Ok, Watching, NoCommits]), (610, &[Ok, Watching])],
    },
    Application {
        name: "Spark joins a group and keeps its offsets in a checkpoint",
        script: |world, _| {
            hang(world);
            world.set_all(|flow| flow.sample.committed = None);
        },
        statuses: &[(0, &[Watching, NoCommits]), (110, &[NoCommits])],
    },
    Application {
        name: "Flink commits with a checkpoint every five minutes",
        script: |world, _| run_flink(world, 300_000),
        statuses: &[(0, &[Ok, Watching, Stopped]), (310, &[Ok, Watching])],
    },
    Application {
        name: "a consumer reads what Flink commits every two minutes",
        script: |world, second| {
            if second.is_multiple_of(120) {
                world.set_all(|flow| flow.last_stable = Some(flow.end as u64));
            }
        },
        statuses: &[(0, &[Ok, Watching, Behind]), (300, &[Ok, Watching])],
    },
    Application {
        name: "MirrorMaker writes records with the timestamps of yesterday",
        script: |world, _| world.set_all(|flow| flow.sample.age_ms = Some(86_400_000)),
        statuses: &[(0, &[Ok, Watching]), (30, &[Ok])],
    },
    Application {
        name: "a rolling deployment replaces members for a long time",
        script: |world, second| replace_members(world, second / 30),
        statuses: &[(0, &[Ok, Watching, Rebalancing])],
    },
    Application {
        name: "a Spring retry topic delays its records by ten minutes",
        script: |world, second| stay_behind(world, second, 600.0),
        statuses: &[(0, &[Watching, Behind])],
    },
    Application {
        name: "the group has moved on from a topic whose records expire",
        script: |world, _| {
            for flow in &mut world.flows[2..] {
                flow.sample.topic = "orders-v1";
                flow.sample.member = None;
                flow.capacity = 0.0;
                flow.retention = 10_000;
            }
        },
        statuses: &[(0, &[Watching, Stopped]), (60, &[Stopped])],
    },
    Application {
        name: "a share consumer has acknowledged more than its start offset shows",
        script: |world, _| run_share_group(world, 0),
        statuses: &[(0, &[Ok])],
    },
    Application {
        name: "a sink commits its full files every minute",
        script: commit_full_files,
        statuses: &[(0, &[Ok, Watching])],
    },
    Application {
        name: "a Connect sink takes hours to fill the file of one partition",
        script: |world, second| {
            commit_full_files(world, second);
            world.group.commits_by_file = true;
            world.flows[3].inflow = |_| 0.1;
        },
        statuses: &[(0, &[Ok, Watching, NoCommits])],
    },
    Application {
        name: "kafkajs commits the offset of its last record, and the idle topic expires",
        script: |world, second| {
            hang(world);
            world.set_all(|flow| {
                flow.inflow = |second| if second % 200 < 2 { 10.0 } else { 0.0 };
                if second.is_multiple_of(5) {
                    flow.sample.committed = Some((flow.end as u64).saturating_sub(1));
                }
                if second % 200 == 150 {
                    flow.start = flow.end as u64;
                }
            });
        },
        statuses: &[(0, &[Ok, Watching, Idle])],
    },
    Application {
        name: "records follow an aborted transaction after five minutes",
        script: |world, second| {
            if second < 300 {
                end_log_at(world, 5.0);
            } else {
                world.set_all(|flow| {
                    flow.inflow = |_| 100.0;
                    flow.capacity = 1000.0;
                });
            }
            world.set_all(|flow| flow.sample.maybe_aborted = second < 300);
        },
        statuses: &[(0, &[Idle]), (300, &[Ok, Watching])],
    },
    Application {
        name: "a batch job takes a while to join, reads the records of a day, and commits at the end",
        script: run_batch_job,
        statuses: &[(0, &[Ok, Watching, Stopped, NoCommits])],
    },
    Application {
        name: "a consumer waits for a slow checkpoint of Flink, whose records have their event times",
        script: |world, second| {
            world.set_all(|flow| {
                flow.sample.age_ms = Some(3_600_000);
                match second {
                    60 => flow.last_stable = Some(flow.end as u64),
                    180 => flow.last_stable = None,
                    _ => {}
                }
            });
        },
        statuses: &[(0, &[Ok, Watching, Behind])],
    },
    Application {
        name: "Flink has moved on from a topic whose records expire",
        script: |world, _| {
            run_flink(world, 60_000);
            for flow in &mut world.flows[2..] {
                flow.sample.topic = "orders-v1";
                flow.capacity = 0.0;
                flow.retention = 10_000;
            }
        },
        statuses: &[(0, &[Ok, Watching, Stopped])],
    },
    Application {
        name: "a member also fills a table from a topic in which it never commits",
        script: |world, _| {
            let flow = &mut world.flows[3];
            flow.sample.topic = "prices";
            flow.sample.committed = None;
            flow.capacity = 0.0;
        },
        statuses: &[(0, &[Watching, NoCommits])],
    },
    Application {
        name: "a consumer commits every 700 records, and the producers pause",
        script: |world, _| {
            hang(world);
            world.set_all(|flow| flow.inflow = |_| 0.0);
            let flow = &mut world.flows[0];
            flow.inflow = |second| if second < 200 { 100.0 } else { 0.0 };
            flow.sample.committed = Some(flow.end as u64 / 700 * 700);
        },
        statuses: &[(0, &[Ok, Watching, NoCommits])],
    },
    Application {
        name: "a worker takes 80 seconds for one of its jobs now and then",
        script: |world, second| {
            let capacity = if second % 400 < 80 { 0.0 } else { 10_000.0 };
            world.set_all(|flow| flow.capacity = capacity);
        },
        statuses: &[(0, &[Ok, Watching, NoCommits])],
    },
    Application {
        name: "a consumer with a rate limit works off an import of 40 seconds",
        script: |world, _| {
            world.set_all(|flow| {
                flow.inflow = |second| {
                    if (60..100).contains(&(second % 600)) {
                        3000.0
                    } else {
                        0.0
                    }
                };
            });
        },
        statuses: &[(0, &[Ok, Watching])],
    },
    Application {
        name: "a stream processor holds its commits back by a window of one minute",
        script: |world, second| stay_behind(world, second, 60.0),
        statuses: &[(0, &[Ok, Watching]), (150, &[Ok])],
    },
    Application {
        name: "static members restart within their session timeout",
        script: |world, second| match second % 300 {
            120 => hang(world),
            160 => {
                replace_members(world, second / 300);
                world.set_all(|flow| flow.capacity = 1000.0);
            }
            _ => {}
        },
        statuses: &[(0, &[Ok, Watching])],
    },
];

const BROKEN: &[Application] = &[
    Application {
        name: "Kafka Streams hangs after it has purged its repartition topic",
        script: |world, second| {
            run_streams(world, second);
            if second >= 300 {
                hang(world);
            }
        },
        statuses: &[(0, &[Ok, Watching, Stalled]), (480, &[Stalled])],
    },
    Application {
        name: "Kafka Streams has hung since before the first sample",
        script: |world, _| {
            world.group.commits_often = true;
            hang(world);
        },
        statuses: &[(0, &[Watching, Stalled]), (110, &[Stalled])],
    },
    Application {
        name: "a consumer has hung for three hours before the first sample",
        script: |world, _| {
            world.set_all(|flow| flow.sample.age_ms = Some(10_800_000));
            hang(world);
        },
        statuses: &[(0, &[Watching, Stalled]), (110, &[Stalled])],
    },
    Application {
        name: "the members crash on a record, and restart every 20 seconds",
        script: |world, second| {
            if second >= 120 {
                replace_members(world, second / 20);
                hang(world);
            }
        },
        statuses: &[
            (0, &[Ok, Watching]),
            (120, &[Watching, Rebalancing, Stalled]),
            (200, &[Stalled]),
        ],
    },
    Application {
        name: "the members crash on a record, and Kubernetes delays each restart by five minutes",
        script: |world, second| {
            hang(world);
            if second % 300 < 10 {
                replace_members(world, second / 300);
            } else {
                world.remove_members();
            }
        },
        statuses: &[(0, &[Watching, Stopped]), (900, &[Stalled])],
    },
    Application {
        name: "a consumer is steadily two hours behind",
        script: |world, second| stay_behind(world, second, 7200.0),
        statuses: &[(0, &[Watching, Behind]), (150, &[Behind])],
    },
    Application {
        name: "one member hangs on its first record, and no new one arrives",
        script: |world, _| {
            leave_uncommitted(world, 2);
            leave_uncommitted(world, 3);
        },
        statuses: &[(0, &[Watching, Idle])],
    },
    Application {
        name: "the checkpoints of Flink begin to fail",
        script: |world, second| {
            run_flink(world, 60_000);
            if second >= 300 {
                hang(world);
            }
        },
        statuses: &[(0, &[Ok, Watching, Stopped]), (520, &[Stopped])],
    },
    Application {
        name: "a transaction never ends",
        script: |world, _| world.flows[3].last_stable = Some(12_000),
        statuses: &[
            (0, &[Ok, Watching, Behind]),
            (180, &[Behind, Stalled]),
            (1050, &[Stalled]),
        ],
    },
    Application {
        name: "a rebalance never ends",
        script: |world, second| {
            if second >= 120 {
                world.group.is_rebalancing = true;
                hang(world);
            }
        },
        statuses: &[
            (0, &[Ok, Watching]),
            (120, &[Watching, Rebalancing]),
            (190, &[Rebalancing]),
            (470, &[Rebalancing, Stalled]),
            (500, &[Stalled]),
        ],
    },
    Application {
        name: "a share consumer hangs",
        script: |world, _| run_share_group(world, 500),
        statuses: &[(0, &[Watching, Stalled]), (110, &[Stalled])],
    },
    Application {
        name: "Spring retries each record for ten minutes, and then skips it",
        script: |world, second| {
            if second >= 120 {
                hang(world);
            }
            if second == 720 || second == 1320 {
                world.set_all(|flow| {
                    flow.sample.committed = flow.sample.committed.map(|offset| offset + 1);
                });
            }
        },
        statuses: &[
            (0, &[Ok, Watching, Stalled]),
            (200, &[Stalled]),
            (720, &[Watching, Slow]),
        ],
    },
    Application {
        name: "Sarama's handler of one partition hangs, or the partition stays paused",
        script: |world, second| {
            if second >= 120 {
                world.flows[3].capacity = 0.0;
            }
        },
        statuses: &[
            (0, &[Ok, Watching, Stalled, Skewed]),
            (200, &[Stalled, Skewed]),
        ],
    },
    Application {
        name: "each batch outlasts max.poll.interval.ms, so no commit is accepted",
        script: |world, second| {
            if second >= 120 {
                replace_members(world, second / 300);
                hang(world);
            }
        },
        statuses: &[
            (0, &[Ok, Watching]),
            (120, &[Watching, Stalled]),
            (920, &[Stalled]),
        ],
    },
    Application {
        name: "a consumer hangs on records whose timestamps are in the future",
        script: |world, _| {
            world.set_all(|flow| flow.sample.age_ms = Some(0));
            hang(world);
        },
        statuses: &[(0, &[Watching, NoCommits]), (110, &[NoCommits])],
    },
    Application {
        name: "a Connect sink hangs",
        script: |world, second| {
            world.group.commits_by_file = true;
            world.set_all(|flow| flow.commit_period_ms = 60_000);
            if second >= 300 {
                hang(world);
            }
        },
        statuses: &[(0, &[Ok, Watching, NoCommits]), (520, &[NoCommits])],
    },
    Application {
        name: "the members crash before their first commit",
        script: |world, second| {
            replace_members(world, second / 20);
            hang(world);
            world.set_all(|flow| flow.sample.committed = None);
        },
        statuses: &[(0, &[Watching, Rebalancing]), (70, &[Rebalancing])],
    },
    Application {
        name: "a consumer hangs on the only record of a quiet topic",
        script: |world, second| {
            if second == 120 {
                world.set_all(|flow| flow.inflow = |_| 0.0);
                // Commits at round offsets only would be those of a consumer that counts its records.
                world.flows[0].end += 1.0;
            }
            if second == 200 {
                hang(world);
                world.set_all(|flow| flow.end += 1.0);
            }
        },
        statuses: &[(0, &[Ok, Watching, Stalled]), (280, &[Stalled])],
    },
    Application {
        name: "an error handler seeks to the beginning whenever it reaches one record",
        script: |world, second| {
            if second == 0 {
                world.set_all(|flow| flow.end = 1e6);
            }
            if second.is_multiple_of(240) {
                world.set_all(|flow| {
                    flow.position = 0.0;
                    flow.sample.committed = Some(0);
                });
            }
        },
        statuses: &[(0, &[Ok, Watching]), (490, &[Watching])],
    },
    Application {
        name: "the members subscribe to a misspelt topic, or to a pattern that matches none",
        script: |world, _| world.flows.clear(),
        statuses: &[(0, &[Idle])],
    },
    Application {
        name: "Flink does not discover the partitions that were added",
        script: |world, second| {
            run_flink(world, 5000);
            world.set_all(|flow| flow.sample.topic_partitions = if second < 120 { 4 } else { 8 });
        },
        statuses: &[(0, &[Ok, Watching]), (30, &[Ok]), (120, &[Idle])],
    },
    Application {
        name: "a consumer recovers from a stall, and soon hangs for good",
        script: |world, second| match second {
            120 | 410 => hang(world),
            400 => world.set_all(|flow| flow.capacity = 100_000.0),
            _ => {}
        },
        statuses: &[
            (0, &[Ok, Watching, Stalled]),
            (460, &[Watching, Stalled]),
            (1320, &[Stalled]),
        ],
    },
    Application {
        name: "a second job with the same group id keeps committing an old offset",
        script: |world, second| {
            run_flink(world, 10_000);
            if second % 20 == 2 {
                world.set_all(|flow| flow.sample.committed = Some(0));
            }
            world.set_all(|flow| flow.last_stable = Some(flow.end as u64));
        },
        statuses: &[(0, &[Ok, Watching]), (60, &[Watching])],
    },
    Application {
        name: "retention overtakes a slow consumer, which resets itself to the end",
        script: |world, second| {
            world.set_all(|flow| {
                flow.capacity = 30.0;
                match second % 200 {
                    180 => flow.start = flow.end as u64 - 1000,
                    190 => flow.position = flow.end,
                    _ => {}
                }
            });
        },
        statuses: &[
            (0, &[Ok, Watching, Slow]),
            (180, &[Behind, Slow, AtRisk, DataLost]),
        ],
    },
];

#[test]
fn no_healthy_application_has_a_problem() {
    for application in HEALTHY {
        let mut allowed = application
            .statuses
            .iter()
            .flat_map(|(_, statuses)| *statuses);
        assert!(
            !allowed.any(|status| status.is_problem()),
            "{}",
            application.name
        );
        play(application);
    }
}

#[test]
fn no_broken_application_stays_ok() {
    for application in BROKEN {
        let (_, last) = application.statuses.last().unwrap();
        assert!(!last.contains(&Ok), "{}", application.name);
        play(application);
    }
}

#[test]
fn a_slow_or_failed_checkpoint_does_not_hide_an_application() {
    for (case, last_pause, silence, expected) in [
        ("a checkpoint was slow", 85, 50, Pace::Running),
        ("a checkpoint has failed", 120, 50, Pace::Running),
        ("the latest one has failed", 60, 115, Pace::Running),
        ("the application has stopped", 120, 160, Pace::Stopped),
        ("an operator has moved it since", 300, 1, Pace::Stopped),
    ] {
        let mut times_ms: Vec<u64> = (0..10).map(|minute| minute * 60_000).collect();
        let last_ms = 540_000 + last_pause * 1000;
        times_ms.push(last_ms);
        assert_eq!(
            judge_pace(&times_ms, last_ms + silence * 1000),
            expected,
            "{case}"
        );
    }
}

fn play(application: &Application) {
    for poll_ms in [1000, 2000, 5000] {
        let mut world = World::new(0);
        world.poll_ms = poll_ms;

        for second in 0..SECONDS {
            (application.script)(&mut world, second);
            let (_, allowed) = application
                .statuses
                .iter()
                .rfind(|(from, _)| *from <= second)
                .expect("the statuses begin at second 0");
            for verdict in world.run(1) {
                assert!(
                    allowed.contains(&verdict.status),
                    "{}, polls {poll_ms}, second {second}: {verdict:?}",
                    application.name
                );
            }
        }
    }
}

fn hang(world: &mut World) {
    world.set_all(|flow| flow.capacity = 0.0);
}

/// The log gets no new records, and the consumer commits nothing.
fn end_log_at(world: &mut World, end: f64) {
    hang(world);
    world.set_all(|flow| {
        flow.inflow = |_| 0.0;
        flow.end = end;
    });
}

fn replace_members(world: &mut World, generation: u64) {
    world.group.members = MEMBER_IDS[generation as usize % MEMBER_IDS.len()].to_vec();
    world.set_all(|flow| flow.sample.member = Some(flow.sample.partition as usize / 2));
}

/// The partition has old records and no commit, and gets no new records.
fn leave_uncommitted(world: &mut World, partition: usize) {
    let flow = &mut world.flows[partition];
    flow.sample.committed = None;
    flow.capacity = 0.0;
    flow.inflow = |_| 0.0;
    flow.end = 5312.0;
}

/// The consumer is exactly as fast as the producer, which has a lead of this many seconds.
fn stay_behind(world: &mut World, second: u64, lead_seconds: f64) {
    if second == 0 {
        world.set_all(|flow| {
            flow.end = 100.0 * lead_seconds;
            flow.capacity = 100.0;
        });
    }
}

/// The application works off bursts, and every 30 seconds it deletes what it has committed.
fn run_streams(world: &mut World, second: u64) {
    world.group.commits_often = true;
    world.set_all(|flow| {
        flow.inflow = |second| if second % 100 < 4 { 10_000.0 } else { 0.0 };
        if second.is_multiple_of(30) {
            flow.start = flow.sample.committed.unwrap_or(0);
        }
    });
}

/// A file holds 5,000 records, and 6,000 arrive between two commits.
fn commit_full_files(world: &mut World, second: u64) {
    hang(world);
    if second.is_multiple_of(60) {
        world.set_all(|flow| flow.sample.committed = Some(flow.end as u64 / 5000 * 5000));
    }
}

fn run_batch_job(world: &mut World, second: u64) {
    hang(world);
    world.set_all(|flow| flow.sample.age_ms = Some(86_400_000));

    let phase = second % 600;
    world.group.is_rebalancing = (200..210).contains(&phase);
    match phase {
        0 | 400 => world.remove_members(),
        200 => world.group.members = vec!["joining"],
        210 => replace_members(world, second / 600),
        390 => world.set_all(|flow| flow.sample.committed = Some(flow.end as u64)),
        _ => {}
    }
}

fn run_flink(world: &mut World, checkpoint_ms: u64) {
    world.remove_members();
    world.group.uses_membership = false;
    world.set_all(|flow| flow.commit_period_ms = checkpoint_ms);
}

/// The start offset stays 500 records before the end of the log, while the broker reports this lag.
fn run_share_group(world: &mut World, lag: u64) {
    world.group.commits_often = true;
    end_log_at(world, 500.0);
    world.set_all(|flow| flow.sample.share_lag = Some(lag));
}

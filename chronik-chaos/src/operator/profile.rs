//! Generates the scenarios of `fuzz --profile operator`: rounds of commands, each with one fault and more commands.

use std::collections::BTreeMap;

use super::commands::choose;
use crate::scenario::{
    ClusterSpec, Expect, Fault, Formation, OperatorCommand, Parameters, Scenario, Step, Workload,
};
use crate::seed::Rng;
use crate::span::Span;

const ROUNDS: u32 = 3;
const PARTITION_LEADER: &str = "leader(any)";
const DAY_MS: i64 = 24 * 3_600_000;
const CLOCK_OFFSETS_MS: [i64; 4] = [30 * DAY_MS, 400 * DAY_MS, 3_600_000, -30 * DAY_MS];

/// A command that is listed twice is drawn twice as often.
const COMMANDS: [OperatorCommand; 22] = [
    OperatorCommand::Add,
    OperatorCommand::Add,
    OperatorCommand::Drain,
    OperatorCommand::Decommission,
    OperatorCommand::Shrink,
    OperatorCommand::Reassign,
    OperatorCommand::Reassign,
    OperatorCommand::SetReplicationFactor,
    OperatorCommand::SetReplicationFactor,
    OperatorCommand::RollBack,
    OperatorCommand::Cancel,
    OperatorCommand::ReassignAndCancel,
    OperatorCommand::Maintenance,
    OperatorCommand::Maintenance,
    OperatorCommand::Restart,
    OperatorCommand::ReplaceDisk,
    OperatorCommand::SetRetention,
    OperatorCommand::SetRetention,
    OperatorCommand::SetCleanupPolicy,
    OperatorCommand::SetTiering,
    OperatorCommand::RecreateTopic,
    OperatorCommand::Doctor,
];

/// Half of the runs also draw from these. They need each other, so a run has all of them or none.
const BACKUP_COMMANDS: [OperatorCommand; 7] = [
    OperatorCommand::CreateBackup,
    OperatorCommand::CreateBackup,
    OperatorCommand::VerifyBackup,
    OperatorCommand::DeleteBackup,
    OperatorCommand::RestoreTopic,
    OperatorCommand::RestoreTopic,
    OperatorCommand::RestoreDeletedTopic,
];

/// The faults that a cluster of three or more nodes should tolerate, with their targets.
const FAULTS: [(Fault, &str); 16] = [
    (Fault::Kill, "one"),
    (Fault::Kill, "metadata_leader"),
    (Fault::Stop, "one"),
    (Fault::Pause, "one"),
    (Fault::Pause, "metadata_leader"),
    (Fault::Pause, PARTITION_LEADER),
    (Fault::Pause, PARTITION_LEADER),
    (Fault::Partition, "link(one)"),
    (Fault::Partition, "link(metadata_leader)"),
    (Fault::Partition, "link(leader(any))"),
    (Fault::LargePackets, "isolate(one)"),
    (Fault::SlowResolver, "all"),
    (Fault::Clock, "one"),
    (Fault::Clock, PARTITION_LEADER),
    (Fault::BucketErrors, "all"),
    (Fault::BucketErrors, "all"),
];

/// Generates a scenario from its seed alone. Without `nodes`, the seed also decides the size of the cluster.
pub(crate) fn generate_scenario(seed: u64, nodes: Option<u32>) -> Scenario {
    let rng = &mut Rng::new(seed, "operator profile");
    let drawn_nodes = choose(rng, &[1, 2, 3, 3, 3, 3, 4, 4, 5, 5, 5]);
    let cluster = generate_cluster(rng, nodes.unwrap_or(drawn_nodes));

    // An operator who uses only a few commands repeats them, and gets to states that a mix of all never reaches.
    let mut commands = COMMANDS.to_vec();
    rng.shuffle(&mut commands);
    commands.truncate(4 + rng.below(10) as usize);

    let mut schedule = Schedule {
        commands,
        steps: Vec::new(),
        now_ms: 1_000,
    };
    if rng.below(2) == 0 {
        // The first backup waits for some records, and has to outlast all that follows.
        schedule.now_ms += 3_000;
        schedule.add_command(rng, OperatorCommand::CreateBackup);
        schedule.commands.extend(BACKUP_COMMANDS);
    }

    for _ in 0..ROUNDS {
        schedule.add_round(rng);
    }

    Scenario {
        name: "operator".into(),
        summary: String::new(),
        tags: Vec::new(),
        soak: None,
        seed,
        duration: Span::from_ms(schedule.now_ms),
        cluster,
        workload: Workload {
            rate: 20 + rng.below(30) as u32,
            body_bytes: 600,
            group: 1,
            ..Workload::default()
        },
        step: schedule.steps,
        random: Vec::new(),
        expect: Expect {
            recover_max: Span::from_ms(90_000),
            final_max: Span::from_ms(90_000),
            ..Expect::default()
        },
    }
}

fn generate_cluster(rng: &mut Rng, nodes: u32) -> ClusterSpec {
    // The server's defaults, or as much replication as the nodes allow.
    let mut settings = BTreeMap::new();
    if rng.below(2) == 0 {
        let key = "cluster.default_replication_factor";
        settings.insert(key.to_owned(), nodes.to_string());
    }
    if rng.below(2) == 0 && nodes >= 5 {
        settings.insert("cluster.metadata_replicas".to_owned(), "5".to_owned());
    }

    let formations = [Formation::Peers, Formation::Join, Formation::Dns];
    ClusterSpec {
        nodes,
        spares: 2,
        formation: Some(choose(rng, &formations)),
        partitions: 3 + rng.below(2) as u32,
        rf: nodes.min(3),
        min_isr: 0,
        settings,
        ..ClusterSpec::default()
    }
}

/// The steps so far. Their times do not count how long commands and checks take.
struct Schedule {
    commands: Vec<OperatorCommand>,
    steps: Vec<Step>,
    now_ms: u64,
}

impl Schedule {
    fn add_round(&mut self, rng: &mut Rng) {
        self.add_commands(rng);

        let (fault, target) = choose(rng, &FAULTS);
        let mut with = Parameters::default();
        if fault == Fault::Clock {
            with.offset_ms = Some(choose(rng, &CLOCK_OFFSETS_MS));
        }
        let index = self.steps.len();
        let started_ms = self.now_ms;
        self.add_step(rng, fault, target, with);

        // The paused leader wakes up to an assignment that matches the members it remembers, but not the actual ones.
        if fault == Fault::Pause && target == PARTITION_LEADER {
            self.add_command(rng, OperatorCommand::ReassignAndCancel);
        }

        // The fault outlasts the commands, so that they have time to take effect during it.
        self.add_commands(rng);
        self.now_ms += 2_000 + rng.below(10_000);
        self.steps[index].lasts = Some(Span::from_ms(self.now_ms - started_ms));
        self.now_ms += 500;
    }

    fn add_commands(&mut self, rng: &mut Rng) {
        for _ in 0..2 + rng.below(4) {
            let command = choose(rng, &self.commands);
            self.add_command(rng, command);
        }
    }

    fn add_command(&mut self, rng: &mut Rng, command: OperatorCommand) {
        let with = Parameters {
            command: Some(command),
            seed: Some(rng.below(1_000_000)),
            ..Parameters::default()
        };
        self.add_step(rng, Fault::Command, "one", with);
    }

    fn add_step(&mut self, rng: &mut Rng, fault: Fault, target: &str, with: Parameters) {
        self.steps.push(Step {
            id: None,
            at: Some(Span::from_ms(self.now_ms)),
            after: None,
            fault,
            target: target.to_owned(),
            lasts: None,
            repeat: None,
            every: None,
            with,
        });
        self.now_ms += 50 + rng.below(700);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn faults_come_one_at_a_time() {
        for seed in 0..200 {
            let mut healed = Span::default().0;
            for step in generate_scenario(seed, None).step {
                if let (Some(at), Some(lasts)) = (step.at, step.lasts) {
                    assert!(at.0 > healed, "seed {seed}");
                    healed = at.0 + lasts.0;
                }
            }
        }
    }

    #[test]
    fn a_leader_stays_paused_across_a_reassignment_and_its_cancellation() {
        let mut pauses = 0;
        for seed in 0..50 {
            for pair in generate_scenario(seed, None).step.windows(2) {
                if pair[0].fault == Fault::Pause && pair[0].target == PARTITION_LEADER {
                    pauses += 1;
                    let command = pair[1].with.command;
                    assert_eq!(command, Some(OperatorCommand::ReassignAndCancel));
                }
            }
        }
        assert!(pauses > 0);
    }

    #[test]
    fn every_size_is_formed_in_every_way() {
        let clusters: BTreeSet<String> = (0..500)
            .map(|seed| generate_scenario(seed, None).cluster)
            .map(|cluster| format!("{} {:?}", cluster.nodes, cluster.formation))
            .collect();
        assert_eq!(clusters.len(), 5 * 3);
    }
}

//! The faults that every application goes through, and the check that it has copied each record exactly once.

use std::collections::BTreeSet;
use std::mem;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use chronik_client::requests::new_topic;
use chronik_client::text;
use chronik_local::{Cluster, KafkaOptions, wait};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, ListTransactionsRequest, TransactionalId,
};
use xtask::test_log::WRONG_RECORDS;

use super::input::{Input, PARTITIONS, connect, find_leader, running_nodes};
use crate::support::program::Program;
use crate::support::topics::create;
use crate::support::{TestDir, is_kafka_the_target, test_dir, tolerant_options};

/// A JVM starts, or a session ends, on a busy two-core machine.
pub(super) const BOUND: Duration = Duration::from_secs(150);
const RECORDS_PER_ROUND: usize = 30;
const DRIVER_FAILURES_MAX: usize = 10;
/// A zombie is refused by a partition, the transaction coordinator or the group coordinator, whichever it asks first.
const FENCING_WORDS: [&str; 4] = ["fence", "epoch", "member", "generation"];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// It must outlive the loss of a node. The last fault kills it and starts it again.
    Application,
    /// It exits at the first error that its library does not retry, and is started again. The last fault starts a
    /// second instance, which must fence the first.
    Driver,
}

pub(super) struct Harness {
    cluster: Cluster,
    dir: TestDir,
    /// How many more times the application may exit with an error.
    failures_allowed: usize,
}

/// The nodes that an open transaction depends on.
struct OpenTransaction {
    coordinator: usize,
    /// The leader of a partition that it writes to; another node than the coordinator if there is one.
    leader: usize,
}

impl Harness {
    /// Starts three nodes and creates topics with these configs.
    pub(super) fn start(topics: &[&str], configs: &[(&str, &str)]) -> Self {
        let dir = test_dir();
        let cluster = if is_kafka_the_target() {
            KafkaOptions::new(dir.path())
                .with("default.replication.factor", "3")
                .with("group.initial.rebalance.delay.ms", "0")
                // Flink's default timeout.
                .with("transaction.max.timeout.ms", "3600000")
                .cluster(3)
        } else {
            tolerant_options(&dir)
                .with("group.initial_rebalance_delay", "0ms")
                .with("group.consumer_session_timeout", "6s")
                .cluster(3)
        };
        let mut cluster = cluster.unwrap();
        cluster.start().unwrap();
        for topic in topics {
            let topic = new_topic(topic, PARTITIONS as i32, 3, configs);
            create(&mut connect(&cluster, 1), topic);
        }

        for topic in topics {
            cluster
                .await_preferred_leaders(&cluster.ids(), topic)
                .unwrap();
        }

        Self {
            cluster,
            dir,
            failures_allowed: 0,
        }
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn spawn(&self, name: &str, command: &Command) -> Program {
        Program::start(name, command, self.dir())
    }

    /// Checks the copy without faults, and after each of three faults that strike while a transaction is open.
    pub(super) fn check(&mut self, kind: Kind, app: &mut Program, input: &mut dyn Input) {
        println!("without faults");
        self.copy_round(app, input);
        if kind == Kind::Driver {
            self.failures_allowed = DRIVER_FAILURES_MAX;
        }

        let coordinator = self.pause_in_transaction(app, input).coordinator;
        println!("killing the transaction coordinator, node {coordinator}");
        self.copy_without_node(coordinator, app, input);

        let leader = self.pause_in_transaction(app, input).leader;
        println!("killing a partition leader, node {leader}");
        self.copy_without_node(leader, app, input);

        self.pause_in_transaction(app, input);
        println!("replacing the application");
        match kind {
            Kind::Application => app.restart(),
            Kind::Driver => self.fence(app, input),
        }
        self.copy_round(app, input);

        // An open transaction could hide duplicates from the consumer.
        self.await_condition("the end of all transactions", app, |cluster| {
            let open = list_open(cluster);
            open.is_empty().then_some(()).ok_or(format!("{open:?}"))
        });
        self.await_copy(app, input);
        if !is_kafka_the_target() {
            let errors = self.cluster.unexpected_errors(&[]).unwrap();
            assert_eq!(errors, Vec::<String>::new());
        }
    }

    fn copy_without_node(&mut self, id: usize, app: &mut Program, input: &mut dyn Input) {
        self.cluster.node_mut(id).kill().unwrap();
        app.resume().unwrap();
        self.copy_round(app, input);
        self.cluster.node_mut(id).start().unwrap();
    }

    /// Replaces the paused `app` with a second instance, and then lets the first one continue until it is refused.
    fn fence(&mut self, app: &mut Program, input: &mut dyn Input) {
        let successor = app.start_successor();
        let mut zombie = mem::replace(app, successor);
        self.copy_round(app, input);
        let printed_before = zombie.output().len();
        zombie.resume().unwrap();
        self.await_condition("the zombie to be fenced", app, |cluster| {
            input.feed(cluster);
            zombie.exit_status().ok_or("it still runs".into())
        });

        let reason = zombie.output()[printed_before..].to_lowercase();
        assert!(
            FENCING_WORDS.iter().any(|word| reason.contains(word)),
            "the zombie exited, but not because it was fenced"
        );
    }

    fn copy_round(&mut self, app: &mut Program, input: &mut dyn Input) {
        let wanted = input.feed(&self.cluster) + RECORDS_PER_ROUND;
        self.await_condition("more input", app, |cluster| {
            let fed = input.feed(cluster);
            (fed >= wanted).then_some(()).ok_or(format!("{fed} so far"))
        });
        input.hold();
        self.await_copy(app, input);
    }

    /// Waits until the output has every record of the input. Fails at once if it has one twice, or any other record.
    fn await_copy(&mut self, app: &mut Program, input: &dyn Input) {
        self.await_condition("all records in the output", app, |cluster| {
            // The output first: the input may still grow.
            let output = input.read_output(cluster)?;
            let mut missing = BTreeSet::from_iter(input.read_input(cluster)?);
            for (position, record) in output.iter().enumerate() {
                let is_duplicate = || output[..position].contains(record);
                if !missing.remove(record) {
                    assert_records!(!is_duplicate(), "`{record}` is in the output twice");
                    let problem = "is in the output and not in the input: an aborted read?";
                    panic!("{WRONG_RECORDS}: `{record}` {problem}");
                }
            }
            let Some(first) = missing.first() else {
                return Ok(());
            };
            Err(format!(
                "{WRONG_RECORDS}: {} are missing, such as `{first}`",
                missing.len()
            ))
        });
    }

    /// Feeds the application until it can be stopped with SIGSTOP inside a transaction.
    fn pause_in_transaction(
        &mut self,
        app: &mut Program,
        input: &mut dyn Input,
    ) -> OpenTransaction {
        let open = wait::until("an open transaction", BOUND, || {
            self.supervise(app);
            input.feed(&self.cluster);
            let (coordinator, id) = list_open(&self.cluster).pop()?;
            app.pause().unwrap();
            let open = describe_open(&self.cluster, coordinator, id);
            if open.is_none() {
                app.resume().unwrap();
            }
            open
        });
        input.hold();
        open.unwrap_or_else(|late| panic!("{late}"))
    }

    /// Waits while the application runs. The error of `poll` says what is lacking.
    pub(super) fn await_condition<T>(
        &mut self,
        condition: &'static str,
        app: &mut Program,
        mut poll: impl FnMut(&Cluster) -> Result<T, String>,
    ) -> T {
        let mut lacking = String::new();
        let found = wait::until(condition, BOUND, || {
            self.supervise(app);
            poll(&self.cluster).map_err(|text| lacking = text).ok()
        });
        found.unwrap_or_else(|late| {
            let open = list_open(&self.cluster);
            panic!("{lacking}; {late}\nopen transactions, by coordinator: {open:?}")
        })
    }

    /// Starts the application again if it has exited. Kafka's copier exits with success whenever it has caught up.
    fn supervise(&mut self, app: &mut Program) {
        let Some(status) = app.exit_status() else {
            return;
        };
        if !status.success() {
            println!("the application exited with {status}");
            assert!(self.failures_allowed > 0, "the application failed");
            self.failures_allowed -= 1;
        }
        app.restart();
    }
}

/// Returns the open transactions, each with its coordinator.
fn list_open(cluster: &Cluster) -> Vec<(usize, TransactionalId)> {
    let request = ListTransactionsRequest::default().with_state_filters(vec![text("Ongoing")]);
    let mut open = Vec::new();
    for node in running_nodes(cluster) {
        let listed = connect(cluster, node).call(0, &request).transaction_states;
        open.extend(listed.into_iter().map(|one| (node, one.transactional_id)));
    }
    open
}

/// `None` if the transaction is no longer open, or has not written to a topic yet.
fn describe_open(
    cluster: &Cluster,
    coordinator: usize,
    id: TransactionalId,
) -> Option<OpenTransaction> {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id]);
    let mut response = connect(cluster, coordinator).call(0, &request);
    let state = response.transaction_states.pop()?;
    if state.transaction_state.as_str() != "Ongoing" {
        return None;
    }

    let topics = state.topics.iter();
    let leaders = topics
        .filter(|one| !one.topic.starts_with("__"))
        .flat_map(|one| {
            let partitions = one.partitions.iter();
            partitions.filter_map(|partition| find_leader(cluster, &one.topic, *partition))
        });

    Some(OpenTransaction {
        coordinator,
        leader: leaders.min_by_key(|leader| *leader == coordinator)?,
    })
}

//! Actions: offered, planned, then confirmed. An action is a command line, which runs through the same parser and code
//! as a typed one.

use chronik_admin::v1::Operation;

use super::form::{Form, Purpose};
use super::rows::partitions::find_partition;
use super::screens::Screen;
use super::state::State;
use crate::diagnosis::raft;
use crate::output::{quoted, readable_value};

/// A change that the user can request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Command {
        title: String,
        /// The subcommand and its options.
        words: Vec<String>,
        /// The topic, partition, consumer group or transactional id, whose name may look like an option.
        name: Option<String>,
    },
    /// On the command line this takes two commands and a file.
    Rebalance,
}

/// A line of a menu.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Choice {
    Act(Action),
    /// An action that needs input first.
    Fill(Form),
    Context(String),
}

impl Action {
    /// `line` has no values that contain spaces.
    pub(super) fn new(title: String, line: &str, name: Option<&str>) -> Action {
        Action::Command {
            title,
            words: line.split_whitespace().map(str::to_owned).collect(),
            name: name.map(str::to_owned),
        }
    }

    pub(crate) fn arguments(&self) -> Vec<String> {
        let mut all = vec!["chronikctl".to_owned()];
        let Action::Command { words, name, .. } = self else {
            all.extend(["rebalance", "apply", "--no-wait"].map(str::to_owned));
            return all;
        };

        all.extend(words.iter().cloned());
        match name {
            Some(name) if name.starts_with('-') => all.extend(["--".to_owned(), name.clone()]),
            Some(name) => all.insert(3, name.clone()),
            None => {}
        }
        all
    }

    /// Returns the equivalent command for a shell; `program` includes the options that select the cluster.
    pub(crate) fn command(&self, program: &str) -> String {
        if *self == Action::Rebalance {
            return format!(
                "{program} rebalance plan --save plan.json && {program} rebalance apply plan.json --no-wait"
            );
        }
        let words: Vec<String> = self.arguments()[1..]
            .iter()
            .map(|word| quoted(word))
            .collect();
        format!("{program} {}", words.join(" "))
    }

    pub(super) fn is_resend(&self) -> bool {
        matches!(self, Action::Command { words, .. } if words.iter().any(|word| word.starts_with("--resend-to=")))
    }

    pub(crate) fn title(&self) -> &str {
        match self {
            Action::Command { title, .. } => title,
            Action::Rebalance => "rebalance replicas and leaders",
        }
    }
}

impl Choice {
    pub(crate) fn title(&self) -> String {
        match self {
            Choice::Act(action) => action.title().to_owned(),
            Choice::Fill(form) => format!("{}…", form.title()),
            Choice::Context(name) => format!("switch to context {name}"),
        }
    }
}

fn command(title: String, line: &str) -> Choice {
    Choice::Act(Action::new(title, line, None))
}

fn node_choices(node: u64) -> [Choice; 3] {
    [
        command(
            format!("drain node {node}: reassign all its replicas"),
            &format!("node drain {node} --no-wait"),
        ),
        command(
            format!("undrain node {node}: rebalance replicas onto it"),
            &format!("node undrain {node} --no-wait"),
        ),
        command(
            format!("create a snapshot of node {node}"),
            &format!("snapshot create --node {node} --no-wait"),
        ),
    ]
}

/// Starts or stops the maintenance of the node that is selected in the Nodes tab.
fn maintenance_choice(state: &State) -> Option<Choice> {
    let cluster = state.cluster();
    let lacks_admin = cluster.is_chronik && cluster.admin.is_none();
    if lacks_admin || !matches!(state.page().screen, Screen::Nodes | Screen::Node) {
        return None;
    }

    let node = cluster.node(state.selected_node()?)?;
    let verb = if node.maintenance_ms.is_some() {
        "stop"
    } else {
        "start"
    };
    Some(command(
        format!("{verb} the maintenance of node {}", node.id),
        &format!("node maintenance {verb} {} --within 1m", node.id),
    ))
}

pub(super) fn pause_or_resume(operation: &Operation) -> Choice {
    let id = operation.operation_id;
    let verb = if operation.paused { "resume" } else { "pause" };
    command(
        format!("operation {id}: {verb}"),
        &format!("rebalance {verb} {id}"),
    )
}

pub(super) fn cancel(operation: &Operation) -> Choice {
    let id = operation.operation_id;
    command(
        format!("operation {id}: cancel unfinished reassignments"),
        &format!("rebalance cancel {id} --no-wait"),
    )
}

fn partition_choices(state: &State, name: &str) -> Vec<Choice> {
    let act = |title: String, line: &str| Choice::Act(Action::new(title, line, Some(name)));
    let mut choices = vec![act(
        format!("{name}: make the leader step down"),
        "raft step-down",
    )];

    let mut followers: Vec<u64> = Vec::new();
    if let Some(view) = state.raft_group(name).and_then(raft::leader) {
        followers.extend(view.voters.iter().filter(|node| **node != view.node_id));
    } else if let Some(partition) = find_partition(state.cluster(), name) {
        followers.extend(
            partition
                .replicas
                .iter()
                .filter(|node| Some(**node) != partition.leader),
        );
    }
    for node in followers {
        let title = format!("{name}: transfer leadership to node {node}");
        choices.push(act(title, &format!("raft step-down --to-node {node}")));
    }

    let title = format!("{name}: create a snapshot on its leader");
    choices.push(act(title, "raft snapshot --no-wait"));
    choices
}

/// Returns the actions for the current page and its selected row.
pub(super) fn available_actions(state: &State) -> Vec<Choice> {
    let mut choices = Vec::new();
    if state.read_only_reason().is_some() {
        return choices;
    }

    let fill = |purpose| Choice::Fill(Form::new(purpose, &[]));
    if let Some(browser) = &state.browser {
        let records = browser.marked_records();
        if records.range_count() > 0 {
            let topic = browser.query().topic.clone();
            choices.push(fill(Purpose::Resend {
                topic,
                topic_id: browser.topic_id(),
                records,
            }));
        }
    }

    if let Some(topic) = state.selected_topic() {
        choices.push(Choice::Fill(setting_form(state, &topic)));
        choices.push(fill(Purpose::AddPartitions(topic.clone())));
        choices.push(Choice::Act(Action::new(
            format!("delete topic {topic}"),
            "topic delete",
            Some(&topic),
        )));
    }

    if let Some(group) = state.selected_group() {
        choices.push(fill(Purpose::Seek(group.clone())));
        choices.push(Choice::Act(Action::new(
            format!("delete consumer group {group}"),
            "group delete",
            Some(&group),
        )));
    }

    if state.page().screen == Screen::Transactions
        && let Some(id) = state.selected_id()
    {
        let title = format!("abort the transaction of {id}");
        choices.push(Choice::Act(Action::new(title, "txn abort", Some(&id))));
    }

    // The other actions need Chronik's admin API.
    if state.cluster().admin.is_none() {
        choices.extend(maintenance_choice(state));
        choices.push(fill(Purpose::CreateTopic));
        choices.push(command(
            "move leaders to their preferred replicas".to_owned(),
            "leaders balance",
        ));
        return choices;
    }

    let mut of_node: Vec<Choice> = state
        .selected_node()
        .into_iter()
        .flat_map(node_choices)
        .collect();
    if state.page().screen == Screen::Node {
        choices.append(&mut of_node);
    }
    if let Some(name) = state.selected_partition() {
        choices.extend(partition_choices(state, &name));
    }
    choices.extend(of_node);
    choices.extend(maintenance_choice(state));

    if let Some(operation) = selected_operation(state) {
        let id = operation.operation_id;
        let title = format!("operation {id}: roll back all reassignments");
        let roll_back = command(title, &format!("rebalance rollback {id} --no-wait"));
        choices.extend([pause_or_resume(operation), cancel(operation), roll_back]);
    }

    choices.extend([fill(Purpose::CreateTopic), Choice::Act(Action::Rebalance)]);
    choices
}

/// Returns the actions for the selected row and for every node.
pub(super) fn all_actions(state: &State) -> Vec<Choice> {
    let mut choices = available_actions(state);
    if state.read_only_reason().is_none() && state.cluster().admin.is_some() {
        let nodes = state.cluster().nodes.iter();
        let selected = state.selected_node();
        let others = nodes.map(|node| node.id).filter(|id| Some(*id) != selected);
        choices.extend(others.flat_map(node_choices));
    }
    choices
}

/// The form that changes a topic's setting, filled in with the selected one.
pub(super) fn setting_form(state: &State, topic: &str) -> Form {
    let id = if state.page().screen == Screen::Config {
        state.selected_id()
    } else {
        None
    };
    let mut settings = state.settings().iter();
    let selected = settings.find(|setting| Some(&setting.name) == id.as_ref());
    let purpose = Purpose::AlterTopic(topic.to_owned());
    match selected {
        Some(setting) => Form::new(
            purpose,
            &[
                &setting.name,
                &readable_value(&setting.name, &setting.value),
            ],
        ),
        None => Form::new(purpose, &[]),
    }
}

/// The operation that the selected reassignment is part of; among the events, the first operation.
pub(super) fn selected_operation(state: &State) -> Option<&Operation> {
    match state.page().screen {
        Screen::Events => state.operations().first(),
        Screen::Reassign => {
            let partition = state.selected_id()?;
            state.operations().iter().find(|operation| {
                let mut reassignments = operation.reassignments.iter();
                reassignments.any(|reassignment| reassignment.group == partition)
            })
        }
        _ => None,
    }
}

pub(super) fn other_contexts(state: &State) -> impl Iterator<Item = Choice> {
    state
        .options
        .other_contexts
        .iter()
        .cloned()
        .map(Choice::Context)
}

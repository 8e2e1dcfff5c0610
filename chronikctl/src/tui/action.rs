//! Actions: offered, planned, then confirmed. An action is a command line, which runs through the same parser and code
//! as a typed one.

use std::cell::Cell;

use chronik_admin::v1::Operation;
use ratatui::crossterm::event::{KeyCode, KeyEvent};

use super::form::{Form, Purpose};
use super::keys::{KeyCommand, key_command};
use super::overlay::{Overlay, scrolled};
use super::screens::Screen;
use super::state::{Effect, Scope, State};
use crate::commands::config::readable_value;
use crate::commands::raft;
use crate::output::{Tone, quoted};

/// A change that the user can request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Command {
        title: String,
        /// The subcommand and its options.
        words: Vec<String>,
        /// The topic, consumer group or transactional id, whose name may look like an option.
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

fn pause_or_resume(operation: &Operation) -> Choice {
    let id = operation.operation_id;
    let verb = if operation.paused { "resume" } else { "pause" };
    command(
        format!("operation {id}: {verb}"),
        &format!("rebalance {verb} {id}"),
    )
}

fn cancel(operation: &Operation) -> Choice {
    let id = operation.operation_id;
    command(
        format!("operation {id}: cancel unfinished reassignments"),
        &format!("rebalance cancel {id} --no-wait"),
    )
}

/// The option that selects a Raft group.
fn group_option(name: &str) -> String {
    let separator = if name.starts_with('-') { '=' } else { ' ' };
    format!("--group{separator}{name}")
}

impl State {
    /// Returns the reason why changes are disabled, if they are.
    pub(super) fn read_only_reason(&self) -> Option<&'static str> {
        let role = self
            .identity
            .as_ref()
            .and_then(|identity| identity.role.as_deref());
        match (self.options.is_replay, self.options.is_read_only) {
            (true, _) => Some("actions are disabled during a replay"),
            (_, true) => Some("actions are disabled: this dashboard is read-only"),
            _ if role == Some("viewer") => Some("actions are disabled: your role is viewer"),
            _ => None,
        }
    }

    /// Returns the actions for the current page and its selected row.
    pub(super) fn available_actions(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        if self.read_only_reason().is_some() {
            return choices;
        }

        let fill = |purpose| Choice::Fill(Form::new(purpose, &[]));
        if let Some(topic) = self.selected_topic() {
            choices.push(Choice::Fill(self.setting_form(&topic)));
            choices.push(fill(Purpose::AddPartitions(topic.clone())));
            choices.push(Choice::Act(Action::new(
                format!("delete topic {topic}"),
                "topic delete",
                Some(&topic),
            )));
        }

        if let Some(group) = self.selected_consumer_group() {
            choices.push(fill(Purpose::Seek(group.clone())));
            choices.push(Choice::Act(Action::new(
                format!("delete consumer group {group}"),
                "group delete",
                Some(&group),
            )));
        }

        if self.page().screen == Screen::Transactions
            && let Some(id) = self.selected_id()
        {
            let title = format!("abort the transaction of {id}");
            choices.push(Choice::Act(Action::new(title, "txn abort", Some(&id))));
        }

        if let Some(group) = self.selected_raft_group() {
            let name = &group.name;
            let option = group_option(&group.name);
            choices.push(command(
                format!("{name}: make the leader step down"),
                &format!("raft step-down {option}"),
            ));

            let voters = raft::leader(group)
                .into_iter()
                .flat_map(|view| &view.voters);
            choices.extend(
                voters
                    .filter(|node| Some(**node) != group.leader)
                    .map(|node| {
                        command(
                            format!("{name}: transfer leadership to node {node}"),
                            &format!("raft transfer {option} --to {node}"),
                        )
                    }),
            );
            choices.push(command(
                format!("{name}: create a snapshot on its leader"),
                &format!("raft snapshot {option} --no-wait"),
            ));
        }

        choices.extend(self.selected_node().into_iter().flat_map(node_choices));
        if let Some(operation) = self.selected_operation() {
            let id = operation.operation_id;
            let title = format!("operation {id}: roll back all reassignments");
            let roll_back = command(title, &format!("rebalance rollback {id} --no-wait"));
            choices.extend([pause_or_resume(operation), cancel(operation), roll_back]);
        }

        choices.extend([fill(Purpose::CreateTopic), Choice::Act(Action::Rebalance)]);
        choices
    }

    /// Returns the actions for the selected row and for every node.
    pub(super) fn all_actions(&self) -> Vec<Choice> {
        let mut choices = self.available_actions();
        if self.read_only_reason().is_none() {
            let nodes = self.data().cluster.nodes.iter();
            let selected = self.selected_node();
            let others = nodes
                .map(|row| row.node_id)
                .filter(|id| Some(*id) != selected);
            choices.extend(others.flat_map(node_choices));
        }
        choices
    }

    /// The form that changes a topic's setting, filled in with the selected one.
    pub(super) fn setting_form(&self, topic: &str) -> Form {
        let id = self
            .selected_id()
            .filter(|_| self.page().screen == Screen::Config);
        let detail = self.detail().and_then(|detail| detail.value.as_ref());
        let mut settings = detail.into_iter().flat_map(|detail| &detail.settings);
        let selected = settings.find(|setting| Some(&setting.name) == id.as_ref());
        let purpose = Purpose::AlterTopic(topic.to_owned());
        match selected {
            Some(it) => Form::new(purpose, &[&it.name, &readable_value(&it.name, &it.value)]),
            None => Form::new(purpose, &[]),
        }
    }

    /// The node that the page or its selected row is about.
    pub(super) fn selected_node(&self) -> Option<u64> {
        let page = self.page();
        if let (Screen::Node, Some(Scope::Node(node))) = (page.screen, &page.scope) {
            return Some(*node);
        }
        let id = match page.screen {
            Screen::Overview | Screen::RaftGroup | Screen::Metrics => self.selected_id()?,
            _ => return None,
        };
        let number = id.rsplit_once("node ")?.1;
        number.parse().ok()
    }

    pub(super) fn selected_topic(&self) -> Option<String> {
        match (self.page().screen, &self.page().scope) {
            (Screen::Topics, _) => self.selected_id(),
            (_, Some(Scope::Topic(topic) | Scope::Records { topic, .. })) => Some(topic.clone()),
            _ => None,
        }
    }

    fn selected_consumer_group(&self) -> Option<String> {
        match (self.page().screen, &self.page().scope) {
            (Screen::Groups, _) => self.selected_id(),
            (_, Some(Scope::ConsumerGroup(group))) => Some(group.clone()),
            _ => None,
        }
    }

    /// The operation that the selected row is part of.
    fn selected_operation(&self) -> Option<&Operation> {
        let group = self.selected_id()?;
        let mut operations = self.data().operations.operations.iter();
        let has_it = |known: &&Operation| known.reassignments.iter().any(|one| one.group == group);
        operations.find(|known| self.page().screen == Screen::Reassign && has_it(known))
    }

    /// Handles a key of the Reassign screen, or reports why it does not apply.
    pub(super) fn on_reassignment_key(&mut self, command: KeyCommand) -> Vec<Effect> {
        let operation = self.selected_operation();
        let choice = match (self.page().screen, command) {
            (Screen::Reassign, KeyCommand::Throttle) => {
                Ok(Choice::Fill(Form::new(Purpose::Throttle, &[])))
            }
            (Screen::Reassign, KeyCommand::Cancel) => operation
                .map(cancel)
                .ok_or("no operation in progress to cancel"),
            (Screen::Reassign, _) => operation
                .map(pause_or_resume)
                .ok_or("no operation in progress to pause"),
            _ => Err("this key works only on the Reassign screen"),
        };

        match choice {
            Ok(choice) => self.choose(choice),
            Err(why) => self.decline(why),
        }
    }

    /// Shows why a key did nothing.
    pub(super) fn decline(&mut self, why: &str) -> Vec<Effect> {
        self.status_line = Some((Tone::Warn, why.to_owned()));
        Vec::new()
    }

    pub(super) fn open_actions(&mut self) -> Vec<Effect> {
        self.open_menu(
            "Actions",
            self.available_actions(),
            self.read_only_reason().unwrap_or_default(),
        )
    }

    pub(super) fn open_contexts(&mut self) -> Vec<Effect> {
        let why = "there is no other context; add one with: chronikctl context add NAME --admin HOST:PORT";
        self.open_menu("Contexts", self.other_contexts().collect(), why)
    }

    pub(super) fn other_contexts(&self) -> impl Iterator<Item = Choice> {
        self.options
            .other_contexts
            .iter()
            .cloned()
            .map(Choice::Context)
    }

    fn open_menu(
        &mut self,
        title: &'static str,
        choices: Vec<Choice>,
        why_empty: &str,
    ) -> Vec<Effect> {
        if choices.is_empty() {
            return self.decline(why_empty);
        }
        self.overlay = Some(Overlay::Menu {
            title,
            choices,
            at: 0,
        });
        Vec::new()
    }

    pub(super) fn on_menu_key(
        &mut self,
        title: &'static str,
        mut choices: Vec<Choice>,
        at: usize,
        key: KeyEvent,
    ) -> Vec<Effect> {
        let last = choices.len() - 1;
        let at = match key_command(key) {
            Some(KeyCommand::Down) => (at + 1).min(last),
            Some(KeyCommand::Up) => at.saturating_sub(1),
            Some(KeyCommand::First) => 0,
            Some(KeyCommand::Last) => last,
            Some(KeyCommand::Open) => return self.choose(choices.swap_remove(at)),
            Some(KeyCommand::Back | KeyCommand::Quit) => return Vec::new(),
            _ => at,
        };
        self.overlay = Some(Overlay::Menu { title, choices, at });
        Vec::new()
    }

    pub(super) fn choose(&mut self, choice: Choice) -> Vec<Effect> {
        match (choice, self.read_only_reason()) {
            _ if self.is_acting => self.decline("wait until the running action has ended"),
            (Choice::Context(_), _) if self.options.is_recording || self.options.is_replay => {
                self.decline("a recording holds one cluster, so the context cannot be switched")
            }
            (Choice::Context(name), _) => vec![Effect::SwitchContext(name)],
            (_, Some(why)) => self.decline(why),
            (Choice::Act(action), None) => self.request_plan(action, None),
            (Choice::Fill(form), None) => {
                self.overlay = Some(Overlay::Form(form));
                Vec::new()
            }
        }
    }

    /// Requests an action's plan, to be shown before confirmation. If it is rejected, its form is shown again.
    pub(super) fn request_plan(&mut self, action: Action, form: Option<Form>) -> Vec<Effect> {
        self.overlay = Some(Overlay::Waiting(action.clone(), form));
        vec![Effect::Plan(action)]
    }

    pub(super) fn on_confirm_key(
        &mut self,
        action: Action,
        lines: Vec<(Tone, String)>,
        mut typed: String,
        from: Cell<usize>,
        key: KeyEvent,
    ) -> Vec<Effect> {
        if !matches!(key.code, KeyCode::Char(_)) || !self.options.is_protected {
            from.set(scrolled(from.get(), key).unwrap_or(from.get()));
        }
        let is_yes = match (self.options.is_protected, key.code) {
            (_, KeyCode::Esc) | (false, KeyCode::Char('n' | 'q')) => {
                return self.decline("nothing was changed");
            }
            (false, KeyCode::Char('y')) => true,
            (true, KeyCode::Enter) => self.options.context == typed,
            (true, _) => {
                super::form::edit(&mut typed, key);
                false
            }
            _ => false,
        };

        if is_yes {
            self.status_line = Some((Tone::Accent, format!("{}…", action.title())));
            self.is_acting = true;
            return vec![Effect::Confirm];
        }

        self.overlay = Some(Overlay::Confirm {
            action,
            lines,
            typed,
            from,
        });
        Vec::new()
    }
}

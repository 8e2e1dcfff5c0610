//! Actions available in the view: offered, planned, then confirmed. Each action runs the same code as its equivalent
//! command.

use chronik_admin::v1::Operation;
use ratatui::crossterm::event::{KeyCode, KeyEvent};

use super::keys::{KeyCommand, key_command};
use super::overlay::Overlay;
use super::screens::Screen;
use super::state::{Effect, Scope, State};
use crate::args::{Rate, rate};
use crate::commands::raft;
use crate::output::Tone;

/// A change that the user can request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    StepDown {
        group: String,
    },
    Transfer {
        group: String,
        to: u64,
    },
    Drain {
        node: u64,
    },
    Undrain {
        node: u64,
    },
    /// A snapshot of one Raft group on its leader, or of one node.
    SnapshotGroup {
        group: String,
    },
    SnapshotNode {
        node: u64,
    },
    Rebalance,
    Throttle {
        rate: Rate,
    },
    Pause {
        operation: u64,
    },
    Resume {
        operation: u64,
    },
    Cancel {
        operation: u64,
    },
    RollBack {
        operation: u64,
    },
}

impl Action {
    /// Returns the equivalent command line.
    pub(crate) fn command(&self) -> String {
        match self {
            Action::StepDown { group } => format!("chronikctl raft step-down --group {group}"),
            Action::Transfer { group, to } => {
                format!("chronikctl raft transfer --group {group} --to {to}")
            }
            Action::Drain { node } => format!("chronikctl node drain {node} --no-wait"),
            Action::Undrain { node } => format!("chronikctl node undrain {node} --no-wait"),
            Action::SnapshotGroup { group } => {
                format!("chronikctl raft snapshot --group {group} --no-wait")
            }
            Action::SnapshotNode { node } => {
                format!("chronikctl snapshot create --node {node} --no-wait")
            }
            Action::Rebalance => "chronikctl rebalance plan --save plan.json && \
                                  chronikctl rebalance apply plan.json --no-wait"
                .to_owned(),
            Action::Throttle { rate } => format!("chronikctl rebalance throttle {rate}"),
            Action::Pause { operation } => format!("chronikctl rebalance pause {operation}"),
            Action::Resume { operation } => format!("chronikctl rebalance resume {operation}"),
            Action::Cancel { operation } => {
                format!("chronikctl rebalance cancel {operation} --no-wait")
            }
            Action::RollBack { operation } => {
                format!("chronikctl rebalance rollback {operation} --no-wait")
            }
        }
    }

    fn is_of_node(&self) -> bool {
        matches!(
            self,
            Action::Drain { .. } | Action::Undrain { .. } | Action::SnapshotNode { .. }
        )
    }

    pub(crate) fn title(&self) -> String {
        match self {
            Action::StepDown { group } => format!("{group}: make the leader step down"),
            Action::Transfer { group, to } => format!("{group}: transfer leadership to node {to}"),
            Action::Drain { node } => format!("drain node {node}: reassign all its replicas"),
            Action::Undrain { node } => format!("undrain node {node}: rebalance replicas onto it"),
            Action::SnapshotGroup { group } => format!("{group}: create a snapshot on its leader"),
            Action::SnapshotNode { node } => format!("create a snapshot of node {node}"),
            Action::Rebalance => "rebalance replicas and leaders".to_owned(),
            Action::Throttle { rate } => format!("throttle reassignments: {rate}"),
            Action::Pause { operation } => format!("operation {operation}: pause"),
            Action::Resume { operation } => format!("operation {operation}: resume"),
            Action::Cancel { operation } => {
                format!("operation {operation}: cancel unfinished reassignments")
            }
            Action::RollBack { operation } => {
                format!("operation {operation}: roll back all reassignments")
            }
        }
    }
}

/// Returns the actions available for any node.
fn node_actions(node: u64) -> [Action; 3] {
    [
        Action::Drain { node },
        Action::Undrain { node },
        Action::SnapshotNode { node },
    ]
}

impl State {
    /// Returns the reason why changes are disabled, if they are.
    pub(super) fn read_only_reason(&self) -> Option<&'static str> {
        match (self.options.is_replay, self.options.is_read_only) {
            (true, _) => Some("actions are disabled during a replay"),
            (_, true) => Some("actions are disabled: this dashboard is read-only"),
            _ => None,
        }
    }

    /// Returns the actions for the current page and its selected row.
    pub(super) fn available_actions(&self) -> Vec<Action> {
        let mut available_actions = Vec::new();
        if self.read_only_reason().is_some() {
            return available_actions;
        }
        if let Some(group) = self.selected_raft_group() {
            let group_name = &group.name;
            available_actions.push(Action::StepDown {
                group: group_name.clone(),
            });
            let leader = raft::leader(group).into_iter();
            let others = leader.flat_map(|view| &view.voters);
            let others = others.filter(|node| Some(**node) != group.leader);
            available_actions.extend(others.map(|node| Action::Transfer {
                group: group_name.clone(),
                to: *node,
            }));
            available_actions.push(Action::SnapshotGroup {
                group: group_name.clone(),
            });
        }
        if let Some(node) = self.selected_node() {
            available_actions.extend(node_actions(node));
        }
        if let Some(operation) = self.selected_operation() {
            available_actions.push(pause_or_resume(operation));
            let operation = operation.operation_id;
            available_actions
                .extend([Action::Cancel { operation }, Action::RollBack { operation }]);
        }
        available_actions.push(Action::Rebalance);
        available_actions
    }

    /// Returns the actions for the selected Raft group and for every node.
    pub(super) fn all_actions(&self) -> Vec<Action> {
        let mut actions = self.available_actions();
        actions.retain(|action| !action.is_of_node());
        if self.read_only_reason().is_none() {
            let nodes = self.data().cluster.nodes.iter().map(|row| row.node_id);
            actions.extend(nodes.flat_map(node_actions));
        }
        actions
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

    /// The operation that the selected row is part of.
    fn selected_operation(&self) -> Option<&Operation> {
        let group = self.selected_id()?;
        let mut operations = self.data().operations.operations.iter();
        let has_it = |known: &&Operation| known.reassignments.iter().any(|one| one.group == group);
        operations.find(|known| self.page().screen == Screen::Reassign && has_it(known))
    }

    /// Handles a key of the Reassign screen, or reports why it does not apply.
    pub(super) fn on_reassignment_key(&mut self, command: KeyCommand) -> Vec<Effect> {
        let action = match (self.read_only_reason(), self.page().screen, command) {
            (Some(why), ..) => Err(why),
            (None, Screen::Reassign, KeyCommand::Throttle) => {
                self.overlay = Some(Overlay::Rate {
                    typed: String::new(),
                });
                return Vec::new();
            }
            (None, Screen::Reassign, KeyCommand::Cancel) => {
                let chosen = self.selected_operation();
                chosen
                    .map(|known| Action::Cancel {
                        operation: known.operation_id,
                    })
                    .ok_or("no operation in progress to cancel")
            }
            (None, Screen::Reassign, _) => {
                let chosen = self.selected_operation();
                chosen
                    .map(pause_or_resume)
                    .ok_or("no operation in progress to pause")
            }
            _ => Err("this key works only on the Reassign screen"),
        };
        match action {
            Ok(action) => self.request_plan(action),
            Err(why) => {
                self.status_line = Some((Tone::Plain, why.to_owned()));
                Vec::new()
            }
        }
    }

    pub(super) fn type_rate(&mut self, mut typed: String, key: KeyEvent) -> Vec<Effect> {
        match key.code {
            KeyCode::Esc => return Vec::new(),
            KeyCode::Enter => match rate(&typed) {
                Ok(rate) => return self.request_plan(Action::Throttle { rate }),
                Err(why) => self.status_line = Some((Tone::Bad, why)),
            },
            KeyCode::Backspace => _ = typed.pop(),
            KeyCode::Char(letter) => typed.push(letter),
            _ => {}
        }
        self.overlay = Some(Overlay::Rate { typed });
        Vec::new()
    }

    pub(super) fn actions(&self) -> Overlay {
        match self.read_only_reason() {
            Some(why) => Overlay::Text {
                title: "Actions".to_owned(),
                lines: vec![(Tone::Plain, why.to_owned())],
                from: 0,
            },
            None => Overlay::Actions {
                actions: self.available_actions(),
                at: 0,
            },
        }
    }

    pub(super) fn on_actions_key(
        &mut self,
        mut actions: Vec<Action>,
        at: usize,
        key: KeyEvent,
    ) -> Vec<Effect> {
        let last = actions.len() - 1;
        let at = match key_command(key) {
            Some(KeyCommand::Down) => (at + 1).min(last),
            Some(KeyCommand::Up) => at.saturating_sub(1),
            Some(KeyCommand::Open) => return self.request_plan(actions.swap_remove(at)),
            Some(KeyCommand::Back | KeyCommand::Quit) => return Vec::new(),
            _ => at,
        };
        self.overlay = Some(Overlay::Actions { actions, at });
        Vec::new()
    }

    /// Requests an action's plan, to be shown before confirmation.
    pub(super) fn request_plan(&mut self, action: Action) -> Vec<Effect> {
        self.overlay = Some(Overlay::Waiting(action.clone()));
        vec![Effect::Plan(action)]
    }

    pub(super) fn on_confirm_key(
        &mut self,
        action: Action,
        lines: Vec<(Tone, String)>,
        name: Option<String>,
        mut typed: String,
        key: KeyEvent,
    ) -> Vec<Effect> {
        let is_yes = match (&name, key.code) {
            (_, KeyCode::Esc) => {
                self.status_line = Some((Tone::Plain, "nothing was changed".to_owned()));
                return Vec::new();
            }
            (None, KeyCode::Char('y')) => true,
            (Some(name), KeyCode::Enter) => *name == typed,
            (Some(_), KeyCode::Char(letter)) => {
                typed.push(letter);
                false
            }
            (Some(_), KeyCode::Backspace) => {
                typed.pop();
                false
            }
            _ => false,
        };
        if is_yes {
            self.status_line = Some((Tone::Plain, format!("{} ...", action.title())));
            self.is_acting = true;
            return vec![Effect::Act(action, lines)];
        }
        self.overlay = Some(Overlay::Confirm {
            action,
            lines,
            name,
            typed,
        });
        Vec::new()
    }
}

fn pause_or_resume(known: &Operation) -> Action {
    let operation = known.operation_id;
    match known.paused {
        true => Action::Resume { operation },
        false => Action::Pause { operation },
    }
}

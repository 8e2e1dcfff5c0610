//! Overlays on a page: help, filter input, explanations, and the row as JSON. Keys go to the topmost one.

use chronik_admin::v1::RaftGroup;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde_json::Value;

use super::action::Action;
use super::keys::{KeyCommand, key_command};
use super::screens::Screen;
use super::state::{Effect, Page, Scope, State};
use crate::commands::raft;
use crate::output::Tone;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Overlay {
    Help,
    /// Filter input, applied on every keystroke.
    Filter,
    /// Text lines and their scroll position.
    Text {
        title: String,
        lines: Vec<(Tone, String)>,
        from: usize,
    },
    /// The command palette: the typed text and the selected line.
    Prompt {
        typed: String,
        at: usize,
    },
    /// Input for the reassignment throttle.
    Rate {
        typed: String,
    },
    Actions {
        actions: Vec<Action>,
        at: usize,
    },
    /// An action whose plan is being made.
    Waiting(Action),
    Confirm {
        action: Action,
        lines: Vec<(Tone, String)>,
        /// The name that must be typed to confirm in a protected context.
        name: Option<String>,
        typed: String,
    },
}

impl Overlay {
    /// Shows a plan for confirmation, or the reason why it was rejected.
    pub(super) fn planned(
        state: &State,
        action: Action,
        plan: Result<Vec<(Tone, String)>, String>,
    ) -> Overlay {
        match plan {
            Ok(lines) => Overlay::Confirm {
                action,
                lines,
                name: state
                    .options
                    .is_protected
                    .then(|| state.options.context.clone()),
                typed: String::new(),
            },
            Err(why) => Overlay::Text {
                title: format!("Rejected: {}", action.title()),
                lines: vec![(Tone::Bad, why)],
                from: 0,
            },
        }
    }
}

impl State {
    /// Dispatches a key to the topmost overlay, or to the page.
    pub(super) fn press(&mut self, key: KeyEvent) -> Vec<Effect> {
        if key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c') {
            return vec![Effect::Quit];
        }
        // A key press dismisses the status message, unless an action is still running.
        if !self.is_acting {
            self.status_line = None;
        }
        match self.overlay.take() {
            None => key_command(key).map_or_else(Vec::new, |command| self.run_command(command)),
            Some(Overlay::Help) => Vec::new(),
            Some(Overlay::Filter) => {
                self.type_filter(key);
                Vec::new()
            }
            Some(Overlay::Text { title, lines, from }) => {
                self.scroll(title, lines, from, key);
                Vec::new()
            }
            Some(Overlay::Prompt { typed, at }) => self.type_prompt(typed, at, key),
            Some(Overlay::Rate { typed }) => self.type_rate(typed, key),
            Some(Overlay::Actions { actions, at }) => self.on_actions_key(actions, at, key),
            Some(Overlay::Waiting(action)) => {
                // If the user stops waiting, planning continues in the background.
                self.overlay = (key.code != KeyCode::Esc).then_some(Overlay::Waiting(action));
                Vec::new()
            }
            Some(Overlay::Confirm {
                action,
                lines,
                name,
                typed,
            }) => self.on_confirm_key(action, lines, name, typed, key),
        }
    }

    /// Applies a user command to the page.
    pub(super) fn run_command(&mut self, command: KeyCommand) -> Vec<Effect> {
        const SCREENFUL: usize = 15;
        match command {
            KeyCommand::Screen(number) => self.go_to(Screen::NUMBERED[number]),
            KeyCommand::Down => self.select(|at, _| at + 1),
            KeyCommand::Up => self.select(|at, _| at.saturating_sub(1)),
            KeyCommand::PageDown => self.select(|at, _| at + SCREENFUL),
            KeyCommand::PageUp => self.select(|at, _| at.saturating_sub(SCREENFUL)),
            KeyCommand::First => self.select(|_, _| 0),
            KeyCommand::Last => self.select(|_, last| last),
            KeyCommand::Open => self.enter(),
            KeyCommand::Back => self.back(),
            KeyCommand::Filter => self.overlay = Some(Overlay::Filter),
            KeyCommand::Sort => self.sort(),
            KeyCommand::Invert => {
                let order = self
                    .page()
                    .order
                    .map(|(at, is_inverted)| (at, !is_inverted));
                self.page_mut().order = order;
            }
            KeyCommand::OnlyProblems => self.page_mut().only_problems ^= true,
            KeyCommand::Freeze => self.freeze(),
            KeyCommand::NextProblem => self.visit_next(true),
            KeyCommand::PreviousProblem => self.visit_next(false),
            KeyCommand::Prompt => {
                let typed = String::new();
                self.overlay = Some(Overlay::Prompt { typed, at: 0 });
            }
            KeyCommand::Explain => self.overlay = self.explanation(),
            KeyCommand::Json => self.overlay = self.json(),
            KeyCommand::Actions => self.overlay = Some(self.actions()),
            KeyCommand::Faster => return self.change_speed(true),
            KeyCommand::Slower => return self.change_speed(false),
            KeyCommand::Pause if !self.options.is_replay => {
                return self.on_reassignment_key(command);
            }
            KeyCommand::Pause | KeyCommand::ReplayControl(_) => return self.on_replay_key(command),
            KeyCommand::Throttle | KeyCommand::Cancel => return self.on_reassignment_key(command),
            KeyCommand::Help => self.overlay = Some(Overlay::Help),
            KeyCommand::Suspend => return vec![Effect::Suspend],
            KeyCommand::Quit => return self.quit(),
        }
        Vec::new()
    }

    /// Opens the detail page of the selected row.
    fn enter(&mut self) {
        let Some(id) = self.selected_id() else { return };
        let node = |id: &str| id.strip_prefix("node ")?.parse().ok();
        let page = match self.page().screen {
            Screen::Overview | Screen::RaftGroup => {
                node(&id).map(|id| (Screen::Node, Scope::Node(id)))
            }
            Screen::Raft | Screen::Partitions | Screen::Reassign => {
                Some((Screen::RaftGroup, Scope::RaftGroup(id)))
            }
            Screen::Topics => Some((Screen::Partitions, Scope::Topic(id))),
            Screen::Groups => Some((Screen::ConsumerGroup, Scope::ConsumerGroup(id))),
            Screen::ConsumerGroup => Some((Screen::RaftGroup, Scope::RaftGroup(id))),
            Screen::Events => self.event_subject(&id),
            Screen::Metrics => self
                .selected_node()
                .map(|id| (Screen::Node, Scope::Node(id))),
            Screen::Node => None,
        };
        if let Some((screen, scope)) = page {
            self.open(Page::new(screen, Some(scope)));
        }
    }

    fn event_subject(&self, id: &str) -> Option<(Screen, Scope)> {
        let number: usize = id.split_once(' ')?.1.parse().ok()?;
        let event = self.events().nth(number)?;
        match (&event.group, event.node_id) {
            (Some(group), _) => Some((Screen::RaftGroup, Scope::RaftGroup(group.clone()))),
            (None, Some(node)) => Some((Screen::Node, Scope::Node(node))),
            (None, None) => None,
        }
    }

    fn sort(&mut self) {
        let columns = self.rows().0.columns.len();
        let next = self.page().order.map_or(0, |(at, _)| at + 1);
        self.page_mut().order = (next < columns).then_some((next, false));
    }

    fn type_filter(&mut self, key: KeyEvent) {
        let filter = &mut self.page_mut().filter;
        match key.code {
            KeyCode::Enter => return,
            KeyCode::Esc => {
                filter.clear();
                return;
            }
            KeyCode::Backspace => _ = filter.pop(),
            KeyCode::Char(letter) => filter.push(letter),
            _ => {}
        }
        self.overlay = Some(Overlay::Filter);
    }

    fn scroll(&mut self, title: String, lines: Vec<(Tone, String)>, from: usize, key: KeyEvent) {
        let last = lines.len().saturating_sub(1);
        let from = match key_command(key) {
            Some(KeyCommand::Down) => from + 1,
            Some(KeyCommand::PageDown) => from + 10,
            Some(KeyCommand::Up) => from.saturating_sub(1),
            Some(KeyCommand::PageUp) => from.saturating_sub(10),
            Some(KeyCommand::First) => 0,
            Some(KeyCommand::Last) => last,
            _ => return,
        };
        let from = from.min(last);
        self.overlay = Some(Overlay::Text { title, lines, from });
    }

    /// The Raft group that the page or its selected row is about.
    pub(super) fn selected_raft_group(&self) -> Option<&RaftGroup> {
        let page = self.page();
        let name = match (page.screen, &page.scope) {
            (Screen::RaftGroup, Some(Scope::RaftGroup(name))) => name.clone(),
            (Screen::Raft | Screen::Partitions | Screen::Reassign, _) => self.selected_id()?,
            _ => return None,
        };
        self.data().group(&name)
    }

    /// Shows the selected row as JSON, as the cluster reported it.
    fn json(&self) -> Option<Overlay> {
        let id = self.selected_id()?;
        let value = self.value_of(&id)?;
        let text = format!("{value:#}");
        let lines = text.lines().map(|line| (Tone::Plain, line.to_owned()));
        Some(Overlay::Text {
            title: id,
            lines: lines.collect(),
            from: 0,
        })
    }

    fn value_of(&self, id: &str) -> Option<Value> {
        let data = self.data();
        let page = self.page();
        let value = match (page.screen, &page.scope) {
            (Screen::Overview | Screen::Node | Screen::Metrics, _) => {
                serde_json::to_value(data.node(self.selected_node()?)?)
            }
            (Screen::Topics, _) => {
                let mut topics = data.topics.topics.iter();
                serde_json::to_value(topics.find(|topic| topic.name == id)?)
            }
            (Screen::Groups, _) => {
                serde_json::to_value(self.groups().iter().find(|group| group.group == id)?)
            }
            (Screen::ConsumerGroup, Some(Scope::ConsumerGroup(name))) => {
                let group = self.groups().iter().find(|group| group.group == *name)?;
                let mut positions = group.partitions.iter();
                serde_json::to_value(positions.find(|one| one.partition == id)?)
            }
            (Screen::Events, _) => {
                let number: usize = id.split_once(' ')?.1.parse().ok()?;
                serde_json::to_value(self.events().nth(number)?)
            }
            (Screen::Reassign, _) => {
                let operations = data.operations.operations.iter();
                let mut reassignments = operations.flat_map(|operation| &operation.reassignments);
                serde_json::to_value(reassignments.find(|one| one.group == id)?)
            }
            (Screen::RaftGroup, _) => {
                let node = self.selected_node()?;
                let mut views = self.selected_raft_group()?.views.iter();
                serde_json::to_value(views.find(|view| view.node_id == node)?)
            }
            _ => serde_json::to_value(self.selected_raft_group()?),
        };
        value.ok()
    }

    /// Explains why something is red, with the available evidence.
    fn explanation(&self) -> Option<Overlay> {
        let (title, lines) = match self.selected_raft_group() {
            Some(group) => (group.name.clone(), evidence(group)),
            None => {
                let health = self.data().cluster.health.as_ref();
                let reasons = health.map_or(&[][..], |health| &health.reasons).iter();
                let lines = reasons.flat_map(|reason| {
                    let first = format!("{}: {}", reason.code, reason.message);
                    let next = format!("    {}", reason.hint);
                    [(Tone::Bad, first), (Tone::Dim, next)]
                });
                ("Cluster health".to_owned(), lines.collect())
            }
        };
        let lines = match lines.is_empty() {
            true => vec![(Tone::Good, "no problems found".to_owned())],
            false => lines,
        };
        Some(Overlay::Text {
            title,
            lines,
            from: 0,
        })
    }
}

fn evidence(group: &RaftGroup) -> Vec<(Tone, String)> {
    let mut lines = Vec::new();
    for problem in &group.problems {
        lines.push((Tone::Bad, problem.clone()));
        lines.extend(
            raft::evidence(problem, group)
                .into_iter()
                .map(|line| (Tone::Plain, format!("    {line}"))),
        );
    }
    if !lines.is_empty() {
        let next = format!("chronikctl raft status --group {}", group.name);
        lines.push((Tone::Dim, next));
    }
    lines
}

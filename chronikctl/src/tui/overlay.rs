//! Overlays on a page: help, filter input, explanations, and the row as JSON. Keys go to the topmost one.

use std::cell::Cell;

use chronik_admin::v1::{GroupOffset, RaftGroup};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde_json::Value;

use super::action::{self, Action, Choice, cancel, pause_or_resume};
use super::form::{self, Form, Purpose};
use super::grid::ColumnKind;
use super::keys::{KeyCommand, key_command};
use super::prompt::{self, Target};
use super::rows::{clients, groups, partitions, traffic};
use super::screens::Screen;
use super::state::{Click, Effect, Page, Scope, State};
use super::verdict;
use crate::diagnosis::{Subject, raft};
use crate::output::{Tone, with_invocation};
use crate::records::LogPosition;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Overlay {
    /// Filter input, applied on every keystroke.
    Filter,
    /// Something to read, and its first visible line, which drawing limits to the number of lines at that width.
    Reading(Reading, Cell<usize>),
    /// The command palette: the typed text and the selected line.
    Prompt {
        typed: String,
        at: usize,
    },
    Form(Form),
    Menu {
        title: &'static str,
        choices: Vec<Choice>,
        at: usize,
    },
    /// An action whose plan is being made, and the form that it came from.
    Waiting(Action, Option<Form>),
    Confirm {
        action: Action,
        lines: Vec<(Tone, String)>,
        /// In a protected context, its name must be typed.
        typed: String,
        from: Cell<usize>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reading {
    Help,
    /// The message browser's selected message.
    Message,
    Text(String, Vec<(Tone, String)>),
}

const SCREENFUL: usize = 15;

impl Overlay {
    pub(super) fn text(title: String, lines: Vec<(Tone, String)>) -> Overlay {
        Overlay::Reading(Reading::Text(title, lines), Cell::new(0))
    }

    /// Shows a plan for confirmation, or the reason why it was rejected.
    pub(super) fn planned(
        action: Action,
        form: Option<Form>,
        plan: Result<Vec<(Tone, String)>, String>,
    ) -> Overlay {
        match (plan, form) {
            (Ok(lines), _) => Overlay::Confirm {
                action,
                lines,
                typed: String::new(),
                from: Cell::new(0),
            },
            (Err(why), Some(form)) => Overlay::Form(Form {
                error: Some(why),
                ..form
            }),
            (Err(why), None) => Overlay::text(
                format!("Rejected: {}", action.title()),
                vec![(Tone::Bad, why)],
            ),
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
            Some(Overlay::Filter) => {
                self.type_filter(key);
                Vec::new()
            }
            Some(Overlay::Reading(reading, from)) => {
                self.scroll(reading, from.get(), key);
                Vec::new()
            }
            Some(Overlay::Prompt { typed, at }) => self.type_prompt(typed, at, key),
            Some(Overlay::Form(form)) => self.on_form_key(form, key),
            Some(Overlay::Menu { title, choices, at }) => self.on_menu_key(title, choices, at, key),
            Some(waiting @ Overlay::Waiting(..)) => {
                // If the user stops waiting, planning continues in the background.
                self.overlay = if key.code == KeyCode::Esc {
                    None
                } else {
                    Some(waiting)
                };
                Vec::new()
            }
            Some(Overlay::Confirm {
                action,
                lines,
                typed,
                from,
            }) => self.on_confirm_key(action, lines, typed, from, key),
        }
    }

    /// Applies a click. It can choose from a menu, but never confirms a plan.
    pub(super) fn click(&mut self, click: Click) -> Vec<Effect> {
        let enter = KeyEvent::from(KeyCode::Enter);
        let selected = self.selected_id();
        match (click, &mut self.overlay) {
            // The frame that was clicked may have shown another overlay.
            (Click::Line(line), Some(Overlay::Menu { choices, .. })) if line >= choices.len() => {}
            (Click::Line(line), Some(Overlay::Menu { at, .. } | Overlay::Prompt { at, .. })) => {
                let is_chosen = std::mem::replace(at, line) == line;
                if is_chosen {
                    return self.press(enter);
                }
            }
            (Click::Line(line), Some(Overlay::Form(form))) => {
                form.at = line.min(form.values.len() - 1)
            }
            (Click::Line(_), _) | (_, Some(_)) => {}
            (Click::Key(command), None) => return self.run_command(command),
            (Click::Sort(column), None) => {
                let is_same = self.page().order.is_some_and(|(by, _)| by == column);
                if is_same {
                    return self.run_command(KeyCommand::Invert);
                } else {
                    self.sort_by(column)
                }
            }
            (Click::Row(id), None) if selected.as_ref() == Some(&id) => {
                return self.press(enter);
            }
            (Click::Row(id), None) => self.page_mut().selected = Some((id, 0)),
            (Click::Open(scope), None) => self.open(Page::about(scope)),
        }

        Vec::new()
    }

    /// Applies a command that has its own meaning in the message browser; returns whether it was one.
    fn run_browser_command(&mut self, command: KeyCommand) -> bool {
        let is_following = self.is_following();
        let Some(browser) = &mut self.browser else {
            return false;
        };

        let query = browser.query();
        match command {
            KeyCommand::Filter => {
                self.overlay = Some(Overlay::Form(Form::new(Purpose::Search, &[&query.filter])))
            }
            KeyCommand::Jump => {
                let partition = query
                    .partition
                    .map(|partition| partition.to_string())
                    .unwrap_or_default();
                let form = Form::new(Purpose::Jump, &["", &partition]);
                self.overlay = Some(Overlay::Form(Form { at: 0, ..form }));
            }
            KeyCommand::Back if !query.filter.is_empty() => browser.search(""),
            KeyCommand::First => browser.restart(Some(LogPosition::Start)),
            KeyCommand::Freeze if is_following => self.select(|at, _| at),
            KeyCommand::Last | KeyCommand::Freeze => browser.restart(None),
            KeyCommand::MarkMessage => self.toggle_message_mark(),
            KeyCommand::View => browser.cycle_format(),
            KeyCommand::Open | KeyCommand::Json => {
                self.select(|at, _| at);
                let is_selected = self.selected_id().is_some();
                self.overlay = if is_selected {
                    Some(Overlay::Reading(Reading::Message, Cell::new(0)))
                } else {
                    None
                };
            }
            KeyCommand::Sort
            | KeyCommand::Invert
            | KeyCommand::OnlyProblems
            | KeyCommand::Messages => {}
            _ => return false,
        }

        true
    }

    /// Applies a user command to the page.
    pub(super) fn run_command(&mut self, command: KeyCommand) -> Vec<Effect> {
        if self.run_browser_command(command) {
            return Vec::new();
        }

        match command {
            KeyCommand::Screen(number) => self.go_to(Screen::NUMBERED[number]),
            KeyCommand::NextScreen(step) => {
                let mut screens = Screen::NUMBERED.iter();
                let at = screens.position(|screen| *screen == self.pages()[0].screen.tab());
                let count = Screen::NUMBERED.len();
                self.go_to(
                    Screen::NUMBERED[(at.unwrap_or(0) + count).wrapping_add_signed(step) % count],
                );
            }
            KeyCommand::Down => self.select(|at, _| at + 1),
            KeyCommand::Up => self.select(|at, _| at.saturating_sub(1)),
            KeyCommand::PageDown => self.select(|at, _| at + SCREENFUL),
            KeyCommand::PageUp => self.select(|at, _| at.saturating_sub(SCREENFUL)),
            KeyCommand::First => self.select(|_, _| 0),
            KeyCommand::Last => self.select(|_, last| last),
            KeyCommand::Open => return self.enter(),
            KeyCommand::Back => self.back(),
            KeyCommand::Filter => self.overlay = Some(Overlay::Filter),
            KeyCommand::Sort => self.sort_by(self.page().order.map_or(0, |(at, _)| at + 1)),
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
            KeyCommand::Explain => self.overlay = Some(self.explanation()),
            KeyCommand::Json => self.overlay = self.json(),
            KeyCommand::Actions => return self.open_actions(),
            KeyCommand::Contexts => return self.open_contexts(),
            KeyCommand::Messages => match self.selected_records() {
                Some(scope) => self.open(Page::new(Screen::Messages, Some(scope))),
                None => {
                    return self.decline("select a topic or a partition first; 2 lists the topics");
                }
            },
            KeyCommand::Config => return self.open_settings(),
            KeyCommand::Jump | KeyCommand::MarkMessage => {
                return self.decline("this key works only in the message browser");
            }
            KeyCommand::View => self.switch_view(),
            KeyCommand::PreviousMark => self.step_mark(false),
            KeyCommand::NextMark => self.step_mark(true),
            KeyCommand::ChartSpan => self.cycle_chart_span(),
            KeyCommand::Faster => return self.change_speed(true),
            KeyCommand::Slower => return self.change_speed(false),
            KeyCommand::Pause if !self.options.is_replay => {
                return self.on_reassignment_key(command);
            }
            KeyCommand::Pause | KeyCommand::ReplayControl(_) => return self.on_replay_key(command),
            KeyCommand::Throttle | KeyCommand::Cancel => return self.on_reassignment_key(command),
            KeyCommand::Help => self.overlay = Some(Overlay::Reading(Reading::Help, Cell::new(0))),
            KeyCommand::Suspend => return vec![Effect::Suspend],
            KeyCommand::Quit => return self.quit(),
        }

        Vec::new()
    }

    /// Opens the page of the selected row.
    fn enter(&mut self) -> Vec<Effect> {
        if self.page().screen == Screen::Config {
            let form = action::setting_form(self, &self.selected_topic().unwrap_or_default());
            return self.choose(Choice::Fill(form));
        }

        if let Some(scope) = self.selected_link() {
            self.open(Page::about(scope));
        }
        Vec::new()
    }

    /// Opens the settings of the selected topic, or the properties of the selected node.
    fn open_settings(&mut self) -> Vec<Effect> {
        if let Some(topic) = self.selected_topic() {
            self.open(Page::new(Screen::Config, Some(Scope::Topic(topic))));
        } else if let Some(node) = self.selected_node() {
            self.open(Page::new(Screen::Properties, Some(Scope::Node(node))));
        } else {
            return self
                .decline("select a topic or a node first; 2 lists the topics, and 5 the nodes");
        }
        Vec::new()
    }

    fn switch_view(&mut self) {
        if let Some(other) = self.page().screen.other_view() {
            // The selection stays, since both lists of the Partitions tab have the same rows.
            let page = self.page_mut();
            page.screen = other;
            page.order = None;
        } else if let Some(Scope::ConsumerGroup(name)) = &self.page().scope {
            let lines = groups::describe_members(self.cluster(), name);
            self.overlay = Some(Overlay::text("Members".to_owned(), lines));
        } else if self.page().screen == Screen::Overview {
            self.is_map_by_leader ^= true;
        } else if self.page().screen == Screen::Clients && self.cluster().admin.is_some() {
            self.cycle_client_grouping();
        }
    }

    /// The records of the selected topic or partition; for a consumer group, from its committed offset.
    fn selected_records(&self) -> Option<Scope> {
        if let Some(topic) = self.selected_topic() {
            return Some(Scope::records(&topic, None, None));
        }

        let name = self.selected_partition()?;
        let (topic, partition) = name.rsplit_once('/')?;
        let offset = self
            .selected_group_offset()
            .and_then(groups::committed_offset);
        Some(Scope::records(topic, partition.parse().ok(), offset))
    }

    fn selected_group_offset(&self) -> Option<&GroupOffset> {
        let group = self.cluster().groups.details.get(&self.selected_group()?)?;
        let partition = self.selected_partition()?;
        group
            .offsets
            .iter()
            .find(|offset| groups::name_partition(offset) == partition)
    }

    /// Sorts by a column, numbers from the largest; beyond the last column, restores the natural order.
    fn sort_by(&mut self, column: usize) {
        let kind = self.grid().columns.get(column).map(|column| column.kind);
        let kind = kind.filter(|kind| *kind != ColumnKind::Sparkline && self.browser.is_none());
        self.page_mut().order = kind.map(|kind| (column, kind != ColumnKind::Text));
    }

    fn type_filter(&mut self, key: KeyEvent) {
        let filter = &mut self.page_mut().filter;
        match key.code {
            KeyCode::Enter => return,
            KeyCode::Esc => {
                filter.clear();
                return;
            }
            _ => form::edit(filter, key),
        }
        self.overlay = Some(Overlay::Filter);
    }

    fn scroll(&mut self, reading: Reading, from: usize, key: KeyEvent) {
        let from = match (scrolled(from, key), key_command(key)) {
            (Some(from), _) => from,
            (_, Some(KeyCommand::View)) if self.run_browser_command(KeyCommand::View) => 0,
            _ => return,
        };
        self.overlay = Some(Overlay::Reading(reading, Cell::new(from)));
    }

    /// Shows the selected row as JSON, as the cluster reported it.
    fn json(&self) -> Option<Overlay> {
        let id = self.selected_id()?;
        let value = self.value_of(&id)?;
        let text = format!("{value:#}");
        let lines = text.lines().map(|line| (Tone::Plain, line.to_owned()));
        Some(Overlay::text(id, lines.collect()))
    }

    fn value_of(&self, id: &str) -> Option<Value> {
        let cluster = self.cluster();
        let value = match self.page().screen {
            Screen::Transactions => {
                let mut transactions = self.transactions().iter();
                serde_json::to_value(
                    transactions.find(|transaction| transaction.transactional_id == id)?,
                )
            }
            Screen::ConsumerGroup => serde_json::to_value(self.selected_group_offset()?),
            Screen::Config => {
                serde_json::to_value(self.settings().iter().find(|setting| setting.name == id)?)
            }
            Screen::Clients if cluster.admin.is_some() => {
                serde_json::to_value(traffic::find_selected(self)?)
            }
            Screen::Access => serde_json::to_value(self.detail()?),
            Screen::Events => {
                let number: usize = id.split_once(' ')?.1.parse().ok()?;
                serde_json::to_value(self.observed().events.get(number)?)
            }
            Screen::Reassign if cluster.admin.is_some() => {
                let mut reassignments = self
                    .operations()
                    .iter()
                    .flat_map(|operation| &operation.reassignments);
                serde_json::to_value(reassignments.find(|reassignment| reassignment.group == id)?)
            }
            Screen::Partition | Screen::Properties => {
                return self.value_of_scope(self.page().scope.as_ref()?);
            }
            _ => return self.value_of_scope(&self.selected_link()?),
        };
        value.ok()
    }

    /// Chronik's admin API says more about a node or a partition than the model does.
    fn value_of_scope(&self, scope: &Scope) -> Option<Value> {
        let cluster = self.cluster();
        let value = match scope {
            Scope::Node(id) => match cluster.node_row(*id) {
                Some(row) => serde_json::to_value(row),
                None => serde_json::to_value(cluster.node(*id)?),
            },
            Scope::Partition(name) => match self.raft_group(name) {
                Some(group) => serde_json::to_value(group),
                None => serde_json::to_value(partitions::find_partition(cluster, name)?),
            },
            Scope::Topic(topic) | Scope::Records { topic, .. } => {
                serde_json::to_value(cluster.topic(topic)?)
            }
            Scope::ConsumerGroup(name) => {
                serde_json::to_value(cluster.groups.rows.iter().find(|row| row.group == *name)?)
            }
        };
        value.ok()
    }

    /// Explains the problem of the selected group or partition, or else all findings and what could not be checked.
    fn explanation(&self) -> Overlay {
        if self.is_stale() {
            let verdict = verdict::assess_cluster(self);
            let lines = vec![
                (verdict.tone, verdict.cause),
                (Tone::Plain, verdict.effect),
                (Tone::Dim, verdict.next),
            ];
            return Overlay::text(verdict.word.to_owned(), lines);
        }

        let findings = &self.observed().findings;
        if let Some(name) = self.selected_group()
            && let Some(finding) = findings
                .iter()
                .find(|finding| finding.subject == Subject::Group(name.clone()))
        {
            return self.advise(name, verdict::explain_finding(finding));
        }
        if let Some(name) = self.selected_partition()
            && let Some(group) = self.raft_group(&name)
            && !group.problems.is_empty()
        {
            return self.advise(name, evidence(group));
        }

        let mut lines: Vec<_> = findings.iter().flat_map(verdict::explain_finding).collect();
        for missing in &self.cluster().unavailable {
            let line = (Tone::Dim, format!("Unknown: {}", missing.message));
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        if lines.is_empty() {
            lines.push((Tone::Good, "no problems found".to_owned()));
        }
        self.advise("Findings".to_owned(), lines)
    }

    /// Shows lines whose commands reach this dashboard's cluster.
    fn advise(&self, title: String, mut lines: Vec<(Tone, String)>) -> Overlay {
        for (_, line) in &mut lines {
            *line = with_invocation(line, &self.options.program);
        }
        Overlay::text(title, lines)
    }

    /// Handles a key that steers reassignments, or reports why it does not apply.
    pub(super) fn on_reassignment_key(&mut self, command: KeyCommand) -> Vec<Effect> {
        if self.page().screen.tab() != Screen::Events {
            return self
                .decline("this key works only on the Events tab, which shows the reassignments");
        }
        if self.cluster().admin.is_none() {
            return self.decline("steering reassignments needs Chronik's admin API");
        }

        let operation = action::selected_operation(self);
        let choice = match command {
            KeyCommand::Throttle => Ok(Choice::Fill(Form::new(Purpose::Throttle, &[]))),
            KeyCommand::Cancel => operation
                .map(cancel)
                .ok_or("no operation in progress to cancel"),
            _ => operation
                .map(pause_or_resume)
                .ok_or("no operation in progress to pause"),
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
        if self.page().screen == Screen::Clients {
            let entity = clients::selected_quota_flags(self);
            if entity.is_empty() {
                return self
                    .decline("a quota needs one user or one client id, and this row has neither");
            }
            return self.choose(Choice::Fill(Form::new(Purpose::SetQuota(entity), &[])));
        }

        self.open_menu(
            "Actions",
            action::available_actions(self),
            self.read_only_reason().unwrap_or_default(),
        )
    }

    pub(super) fn open_contexts(&mut self) -> Vec<Effect> {
        let why =
            "there is no other context; add one with: chronikctl context add NAME -b HOST:PORT";
        self.open_menu("Contexts", action::other_contexts(self).collect(), why)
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
                form::edit(&mut typed, key);
                false
            }
            _ => false,
        };

        if is_yes {
            // Otherwise the next resend would include these messages again.
            if action.is_resend() {
                self.clear_message_marks();
            }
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

    pub(super) fn type_prompt(
        &mut self,
        mut typed: String,
        at: usize,
        key: KeyEvent,
    ) -> Vec<Effect> {
        let mut at = at;
        match key.code {
            KeyCode::Esc => return Vec::new(),
            KeyCode::Enter => {
                let mut entries = prompt::entries(self, &typed);
                return if at < entries.len() {
                    self.follow(entries.swap_remove(at).target)
                } else {
                    Vec::new()
                };
            }
            KeyCode::Down | KeyCode::Tab => {
                let last = prompt::entries(self, &typed).len().saturating_sub(1);
                at = (at + 1).min(last);
            }
            KeyCode::Up | KeyCode::BackTab => at = at.saturating_sub(1),
            _ => {
                form::edit(&mut typed, key);
                at = 0;
            }
        }

        self.overlay = Some(Overlay::Prompt { typed, at });
        Vec::new()
    }

    fn follow(&mut self, target: Target) -> Vec<Effect> {
        match target {
            Target::Open(screen, None) => self.go_to(screen),
            Target::Open(screen, scope) => self.open(Page::new(screen, scope)),
            Target::Visit(place) => self.visit(place),
            Target::KeyCommand(command) => return self.run_command(command),
            Target::Choose(choice) => return self.choose(choice),
        }
        Vec::new()
    }

    pub(super) fn on_form_key(&mut self, mut form: Form, key: KeyEvent) -> Vec<Effect> {
        let count = form.values.len();
        match key.code {
            KeyCode::Esc => return Vec::new(),
            KeyCode::Enter => match self.submit(&form) {
                Ok(effects) => return effects,
                Err(why) => form.error = Some(why),
            },
            KeyCode::Tab | KeyCode::Down => form.at = (form.at + 1) % count,
            KeyCode::BackTab | KeyCode::Up => form.at = (form.at + count - 1) % count,
            _ => form::edit(&mut form.values[form.at], key),
        }

        self.overlay = Some(Overlay::Form(form));
        Vec::new()
    }

    fn submit(&mut self, form: &Form) -> Result<Vec<Effect>, String> {
        if let Some(action) = form.action() {
            form::parse(action.arguments())?;
            return Ok(self.request_plan(action, Some(form.clone())));
        }

        if let Some(browser) = &mut self.browser {
            match form.purpose {
                Purpose::Jump => browser.jump(form.values[0].trim(), form.values[1].trim())?,
                _ => browser.search(&form.values[0]),
            }
        }
        Ok(Vec::new())
    }
}

/// Returns the first visible line after a key that scrolls.
pub(super) fn scrolled(from: usize, key: KeyEvent) -> Option<usize> {
    Some(match key_command(key)? {
        KeyCommand::Down => from.saturating_add(1),
        KeyCommand::PageDown => from.saturating_add(SCREENFUL),
        KeyCommand::Up => from.saturating_sub(1),
        KeyCommand::PageUp => from.saturating_sub(SCREENFUL),
        KeyCommand::First => 0,
        KeyCommand::Last => usize::MAX,
        _ => return None,
    })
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
        let next = format!("chronikctl raft status {}", group.name);
        lines.push((Tone::Dim, next));
    }
    lines
}

//! The view's state as plain data, and the single function that updates it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use chronik_admin::v1::{Identity, Operation, RaftGroup, Setting, Transaction};
use ratatui::crossterm::event::KeyEvent;

use super::action::Action;
use super::browser::{Browser, MessagePage, PageRequest, Query};
use super::data::{Detail, PolledDetail, Status, Subject, Update};
use super::grid::{Filter, Grid};
use super::keys::KeyCommand;
use super::message::Message;
use super::observed::{Mark, Observed};
use super::overlay::Overlay;
use super::replay::ReplayControl;
use super::rows;
use super::screens::Screen;
use crate::cluster::Cluster;
use crate::cluster::clients::Grouping;
use crate::diagnosis;
use crate::output::Tone;
use crate::records::LogPosition;
use crate::session::Proposal;
use crate::views;
use crate::views::tracker::RateTracker;

/// Settings that are fixed until the context is switched.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) context: String,
    /// `chronikctl` with the options that a command needs to reach the same cluster.
    pub(crate) program: String,
    pub(crate) other_contexts: Vec<String>,
    pub(crate) is_protected: bool,
    pub(crate) is_read_only: bool,
    /// The data comes from a recording.
    pub(crate) is_replay: bool,
    pub(crate) is_recording: bool,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) options: Options,
    /// The least time between two polls.
    pub(crate) interval: Duration,
    /// The time from the last poll to the next.
    pause: Duration,
    pub(crate) now_ms: u64,
    live: Observed,
    frozen: Option<Frozen>,
    /// Progress rate of each operation.
    trackers: BTreeMap<u64, RateTracker>,
    /// When the cluster last listed each node.
    pub(crate) seen: BTreeMap<u64, u64>,
    /// Why the newest poll failed.
    pub(crate) failure: Option<String>,
    /// Who is logged in; unknown without TLS.
    pub(crate) identity: Option<Identity>,
    pages: Vec<Page>,
    pub(crate) overlay: Option<Overlay>,
    /// Exists while the message browser is the current page.
    pub(crate) browser: Option<Browser>,
    /// The scope that the browser was opened for, and the generation of its last query.
    browsed: (Option<Scope>, u64),
    pub(crate) is_map_by_leader: bool,
    pub(crate) client_grouping: Grouping,
    /// The position in `CHART_SECONDS`.
    chart_span: usize,
    /// The time of the mark that the charts point to.
    marked_ms: Option<u64>,
    /// The outcome of the last action.
    pub(crate) status_line: Option<(Tone, String)>,
    /// Whether an action is running; the journal gets its outcome when it ends.
    pub(super) is_acting: bool,
    pub(super) finished_actions: u64,
    is_quit_warned: bool,
    /// Index of the last visited problem in the problem strip.
    problem: Option<usize>,
    /// Replay settings.
    pub(crate) play: Playback,
    /// A page's rows, cached until the next update: key presses are more frequent than updates.
    cached: RefCell<Option<CachedGrid>>,
}

/// Replay speed, as a multiple of real time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Playback {
    pub(crate) speed: f64,
    pub(crate) is_paused: bool,
}

/// Cached rows, and the screen and scope that they were built for.
#[derive(Debug)]
struct CachedGrid {
    screen: Screen,
    scope: Option<Scope>,
    grid: Rc<Grid>,
}

impl Default for Playback {
    fn default() -> Playback {
        Playback {
            speed: 1.0,
            is_paused: false,
        }
    }
}

/// The frozen data that is shown while collection continues.
#[derive(Debug)]
struct Frozen {
    observed: Observed,
    since_ms: u64,
}

/// One screen with the user's filter, sort order and selection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Page {
    pub(crate) screen: Screen,
    pub(crate) scope: Option<Scope>,
    pub(crate) filter: String,
    pub(crate) only_problems: bool,
    pub(crate) order: Option<(usize, bool)>,
    /// The selected row's identity and its last position.
    pub(crate) selected: Option<(String, usize)>,
    /// The first visible row, which drawing moves just enough to show the selected one.
    pub(crate) top: Cell<usize>,
    /// The number of rows for which the last frame had space.
    pub(crate) height: Cell<usize>,
}

/// What a page is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Topic(String),
    /// `TOPIC/PARTITION`, or `meta` for the metadata log.
    Partition(String),
    Node(u64),
    ConsumerGroup(String),
    Records {
        topic: String,
        partition: Option<i32>,
        offset: Option<i64>,
    },
}

/// What a click on a part of the screen means.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Click {
    Key(KeyCommand),
    /// A row of the page, by its identity.
    Row(String),
    Sort(usize),
    Open(Scope),
    /// A line of a menu, or a field of a form.
    Line(usize),
}

/// Everything that changes the view.
#[derive(Debug)]
pub(crate) enum Event {
    Identified(Identity),
    Update(Update),
    /// The next poll begins after this pause.
    Scheduled(Duration),
    Key(KeyEvent),
    /// A click at a column and row, which the last frame turns into a [`Click`].
    Mouse(u16, u16),
    Click(Click),
    /// A page for the message browser's query of this generation.
    Messages(u64, Result<MessagePage, String>),
    /// Time has advanced, or the screen was resized.
    Tick(u64),
    /// A running command's plan, which becomes `Planned` while the means to confirm it stay outside the state.
    Proposed(Action, Proposal),
    /// An action's plan, or why it has none.
    Planned(Action, Result<Vec<(Tone, String)>, String>),
    /// An action has ended without a plan, for this reason.
    NothingToDo(Action, String),
    /// An action's outcome.
    Done(Result<String, String>),
    /// The replay has seeked: the following updates come from the new position.
    Seeked,
}

/// I/O that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Effect {
    Quit,
    Suspend,
    /// Start an action, which stops at its plan.
    Plan(Action),
    /// Let the action whose plan is shown continue.
    Confirm,
    ReplayControl(ReplayControl),
    ReadMessages(PageRequest),
    SwitchContext(String),
}

/// Data is stale once a poll has taken this long.
const MAX_POLL: Duration = Duration::from_secs(15);
/// The longest time that a chart shows; `w` steps through these.
const CHART_SECONDS: [u64; 3] = [600, 3600, 120];
/// The rows that count as visible before a page has been drawn.
const INITIAL_HEIGHT: usize = 40;
/// Maximum and minimum replay speed.
const FASTEST: f64 = 1024.0;
const SLOWEST: f64 = 0.125;
const INTERVALS_MS: [u64; 6] = [1000, 2000, 5000, 10_000, 20_000, 30_000];

impl State {
    pub(crate) fn new(options: Options, screen: Screen, interval: Duration) -> State {
        State {
            options,
            interval,
            pages: vec![Page::new(screen, None)],
            ..State::default()
        }
    }

    /// Applies an event; the only way in which the state changes.
    pub(crate) fn update(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        match event {
            Event::Tick(now_ms) => {
                self.now_ms = now_ms;
                // Between polls, only the nodes' rows depend on the time.
                self.invalidate(|screen| matches!(screen, Screen::Overview | Screen::Nodes));
            }
            Event::Update(update) => self.apply_update(update),
            Event::Identified(identity) => self.identity = Some(identity),
            Event::Scheduled(pause) => self.pause = pause,
            Event::Seeked => self.clear_data(),
            Event::Key(key) => effects = self.press(key),
            Event::Click(click) => effects = self.click(click),
            Event::Mouse(..) | Event::Proposed(..) => {}
            Event::Messages(generation, page) => {
                let browser = self.browser.as_mut();
                if browser.is_some_and(|browser| browser.receive(generation, page)) {
                    self.invalidate(|screen| screen == Screen::Messages);
                }
            }
            // Ignore the plan if the user has moved on to something else.
            Event::Planned(action, plan) => {
                if let Some(Overlay::Waiting(_, form)) = self.take_waiting(&action) {
                    self.overlay = Some(Overlay::planned(action, form, plan));
                }
            }
            Event::NothingToDo(action, why) => {
                if self.take_waiting(&action).is_some() {
                    self.status_line = Some((Tone::Good, why));
                }
            }
            Event::Done(done) => {
                self.is_acting = false;
                self.is_quit_warned = false;
                self.finished_actions += 1;
                self.status_line = Some(match done {
                    Ok(line) => (Tone::Good, line),
                    Err(line) => (Tone::Bad, line),
                });
            }
        }

        // Details are not polled while their page is closed.
        let subject = self.subject();
        let is_replay = self.options.is_replay;
        self.live
            .detail
            .take_if(|known| !is_replay && subject.as_ref() != Some(&known.subject));
        effects.extend(self.advance_browser().map(Effect::ReadMessages));
        effects
    }

    /// Closes the overlay that waits for this action's plan, if it is still open.
    fn take_waiting(&mut self, action: &Action) -> Option<Overlay> {
        self.overlay
            .take_if(|overlay| matches!(overlay, Overlay::Waiting(wanted, _) if wanted == action))
    }

    fn invalidate(&mut self, is_affected: impl Fn(Screen) -> bool) {
        self.cached
            .get_mut()
            .take_if(|cached| is_affected(cached.screen));
    }

    /// Opens or closes the message browser with its page, and requests the messages that it needs.
    fn advance_browser(&mut self) -> Option<PageRequest> {
        let scope = if self.options.is_replay {
            None
        } else {
            self.page().scope.clone()
        };
        let Some(Scope::Records {
            topic,
            partition,
            offset,
        }) = scope.clone()
        else {
            self.browser = None;
            return None;
        };

        if self.browser.is_none() || self.browsed.0 != scope {
            self.browser = Some(Browser::new(Query {
                topic,
                partition,
                from: offset.map(LogPosition::Offset),
                filter: String::new(),
                generation: self.browsed.1 + 1,
            }));
        }

        let generation = self.browser.as_ref()?.query().generation;
        if generation != self.browsed.1 {
            self.browsed = (scope, generation);
            self.page_mut().selected = None;
            self.invalidate(|_| true);
        }

        let selected = if self.is_following() {
            None
        } else {
            Some(self.selected_position().unwrap_or(0))
        };
        self.browser.as_mut()?.request_page(selected)
    }

    /// Whether the message browser shows the newest messages as they arrive.
    pub(crate) fn is_following(&self) -> bool {
        let page = self.page();
        let is_tail = self
            .browser
            .as_ref()
            .is_some_and(|browser| browser.query().from.is_none());
        is_tail && page.screen == Screen::Messages && page.selected.is_none()
    }

    pub(crate) fn selected_message(&self) -> Option<&Message> {
        self.browser.as_ref()?.message(self.selected_position()?)
    }

    pub(super) fn toggle_message_mark(&mut self) {
        // This pauses the browser, so that the marked message stays in view.
        self.select(|at, _| at);
        if let Some(at) = self.selected_position()
            && let Some(browser) = &mut self.browser
        {
            browser.toggle_mark(at);
            self.invalidate(|screen| screen == Screen::Messages);
        }
    }

    pub(super) fn clear_message_marks(&mut self) {
        if let Some(browser) = &mut self.browser {
            browser.clear_marks();
            self.invalidate(|screen| screen == Screen::Messages);
        }
    }

    fn selected_position(&self) -> Option<usize> {
        let (grid, indices) = self.rows();
        self.selected(&grid, &indices)
    }

    fn apply_update(&mut self, update: Update) {
        match update {
            Update::Events(_) => self.invalidate(|screen| screen == Screen::Events),
            _ => self.invalidate(|screen| screen != Screen::Messages),
        }

        match update {
            Update::Polled(cluster) => {
                let known = &self.live.cluster.id;
                if !known.is_empty() && *known != cluster.id {
                    // An address that no context pins now belongs to another cluster.
                    self.clear_data();
                }
                self.seen
                    .extend(cluster.nodes.iter().map(|node| (node.id, cluster.at_ms)));
                self.now_ms = self.now_ms.max(cluster.at_ms);
                self.follow_operations(&cluster);
                self.live.record_poll(*cluster);
                self.failure = None;
            }
            Update::Failed(why) => {
                self.live.charts.record_failure(self.now_ms);
                self.failure = Some(why);
            }
            Update::Past(past) => self.live.charts.record_past(&past),
            Update::Detail(subject, outcome) => {
                let known = self.live.detail.take_if(|known| known.subject == subject);
                let mut detail = PolledDetail {
                    subject,
                    value: known.and_then(|known| known.value),
                    failure: None,
                };
                match outcome {
                    Ok(value) => detail.value = Some(value),
                    Err(why) => detail.failure = Some(why),
                }
                self.live.detail = Some(detail);
            }
            Update::Events(events) => self.live.record_events(events),
        }

        if !self.options.is_replay {
            // Build the rows now, so that the next key press need not wait for them.
            self.grid();
        }
        self.follow_selection();
    }

    /// Discards all collected data, but keeps the pages and their settings.
    fn clear_data(&mut self) {
        *self.cached.get_mut() = None;
        self.frozen = None;
        self.now_ms = 0;
        self.failure = None;
        self.live = Observed::default();
        self.seen.clear();
        self.trackers.clear();
    }

    fn follow_operations(&mut self, cluster: &Cluster) {
        let Some(admin) = &cluster.admin else {
            return;
        };

        let operations = &admin.operations.operations;
        let is_there = |id: &u64| operations.iter().any(|known| known.operation_id == *id);
        self.trackers.retain(|id, _| is_there(id));
        for operation in operations {
            let tracker = self.trackers.entry(operation.operation_id).or_default();
            tracker.record(Duration::from_millis(cluster.at_ms), operation);
        }
    }

    /// Returns a line per operation with progress, rate, remaining time and any blocker, followed by the throttle.
    pub(crate) fn describe_operations(&self) -> Vec<(Tone, String)> {
        let Some(admin) = &self.cluster().admin else {
            return Vec::new();
        };

        let list = &admin.operations;
        let lines = list.operations.iter().filter_map(|operation| {
            let tracker = self.trackers.get(&operation.operation_id)?;
            let tone = if operation.paused || tracker.stalled().is_some() {
                Tone::Warn
            } else {
                Tone::Plain
            };
            Some((tone, tracker.line(operation)))
        });
        lines.chain(views::operations::speed(list)).collect()
    }

    /// Returns what is displayed: the newest, or the frozen copy.
    pub(crate) fn observed(&self) -> &Observed {
        self.frozen
            .as_ref()
            .map_or(&self.live, |frozen| &frozen.observed)
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.observed().cluster
    }

    /// How old the displayed data is, or was when it was frozen.
    pub(crate) fn age_ms(&self) -> u64 {
        self.shown_ms().saturating_sub(self.cluster().at_ms)
    }

    /// Whether the displayed data may no longer be true: the last poll failed, or none has ended for a while.
    pub(crate) fn is_stale(&self) -> bool {
        // A recording may have been made at another interval.
        let is_late =
            !self.options.is_replay && Duration::from_millis(self.age_ms()) > self.pause + MAX_POLL;
        self.failure.is_some() || is_late
    }

    /// What the page shows beyond the cluster model.
    pub(crate) fn subject(&self) -> Option<Subject> {
        match (self.page().screen, self.page().scope.clone()) {
            (Screen::Access, _) => Some(Subject::Access),
            // Chronik counts its clients, and they are part of the model.
            (Screen::Clients | Screen::Topic, _) if self.cluster().admin.is_some() => None,
            (Screen::Clients, _) => Some(Subject::Producers(None)),
            (Screen::Topic, Some(Scope::Topic(topic))) => Some(Subject::Producers(Some(topic))),
            (Screen::Config, Some(Scope::Topic(topic))) => Some(Subject::Settings(topic)),
            (Screen::Node, Some(Scope::Node(id))) if self.cluster().admin.is_some() => {
                Some(Subject::Node(id))
            }
            _ => None,
        }
    }

    /// The details of the page's subject, once they have been polled.
    pub(crate) fn detail(&self) -> Option<&Detail> {
        self.polled_detail()?.value.as_ref()
    }

    pub(crate) fn detail_status(&self) -> Status<'_> {
        match self.polled_detail() {
            Some(detail) => detail
                .failure
                .as_deref()
                .map_or(Status::Current, Status::Failed),
            None => Status::Loading,
        }
    }

    fn polled_detail(&self) -> Option<&PolledDetail> {
        let subject = self.subject()?;
        [self.observed(), &self.live]
            .into_iter()
            .flat_map(|observed| &observed.detail)
            .find(|known| known.subject == subject)
    }

    /// The timestamp of the displayed data.
    pub(crate) fn shown_ms(&self) -> u64 {
        self.frozen
            .as_ref()
            .map_or(self.now_ms, |frozen| frozen.since_ms)
    }

    /// All settings of the page's topic.
    pub(crate) fn settings(&self) -> &[Setting] {
        match self.detail() {
            Some(Detail::Settings(settings)) => settings,
            _ => &[],
        }
    }

    pub(crate) fn transactions(&self) -> &[Transaction] {
        let list = self.cluster().transactions.known();
        list.map_or(&[], |list| &list.transactions)
    }

    pub(crate) fn operations(&self) -> &[Operation] {
        let admin = self.cluster().admin.as_ref();
        admin.map_or(&[], |admin| &admin.operations.operations)
    }

    pub(crate) fn raft_group(&self, name: &str) -> Option<&RaftGroup> {
        let groups = &self.cluster().admin.as_ref()?.raft.groups;
        groups.iter().find(|group| group.name == name)
    }

    pub(crate) fn chart_seconds(&self) -> u64 {
        CHART_SECONDS[self.chart_span]
    }

    pub(super) fn cycle_chart_span(&mut self) {
        self.chart_span = (self.chart_span + 1) % CHART_SECONDS.len();
        let line = format!("charts show up to {} minutes", self.chart_seconds() / 60);
        self.status_line = Some((Tone::Plain, line));
    }

    pub(super) fn cycle_client_grouping(&mut self) {
        self.client_grouping = self.client_grouping.next();
        self.invalidate(|screen| screen == Screen::Clients);

        let page = self.page_mut();
        page.order = None;
        page.selected = None;
    }

    pub(crate) fn selected_mark(&self) -> Option<&Mark> {
        let at_ms = self.marked_ms?;
        self.observed()
            .marks
            .iter()
            .find(|mark| mark.at_ms == at_ms)
    }

    /// Points the charts to the next or the previous mark. After the newest mark comes none.
    pub(super) fn step_mark(&mut self, is_forwards: bool) {
        let current_ms = self.marked_ms.unwrap_or(u64::MAX);
        let mut times = self.observed().marks.iter().map(|mark| mark.at_ms);
        self.marked_ms = if is_forwards {
            times.find(|at_ms| *at_ms > current_ms)
        } else {
            times.rfind(|at_ms| *at_ms < current_ms).or(self.marked_ms)
        };

        if self.observed().marks.is_empty() {
            self.status_line = Some((
                Tone::Plain,
                "no leader, node or config has changed so far".to_owned(),
            ));
        }
    }

    pub(crate) fn frozen_for(&self) -> Option<Duration> {
        let frozen = self.frozen.as_ref()?;
        Some(Duration::from_millis(
            self.now_ms.saturating_sub(frozen.since_ms),
        ))
    }

    pub(crate) fn page(&self) -> &Page {
        self.pages.last().expect("the first page is never popped")
    }

    pub(super) fn page_mut(&mut self) -> &mut Page {
        self.pages
            .last_mut()
            .expect("the first page is never popped")
    }

    /// The open pages, from the numbered screen to the current one.
    pub(crate) fn pages(&self) -> &[Page] {
        &self.pages
    }

    /// All rows of the page.
    pub(crate) fn grid(&self) -> Rc<Grid> {
        let page = self.page();
        if let Some(cached) = self
            .cached
            .borrow()
            .as_ref()
            .filter(|cached| cached.screen == page.screen && cached.scope == page.scope)
        {
            return cached.grid.clone();
        }

        let grid = Rc::new(rows::list_rows(self));
        *self.cached.borrow_mut() = Some(CachedGrid {
            screen: page.screen,
            scope: page.scope.clone(),
            grid: grid.clone(),
        });
        grid
    }

    /// The rows of the page, and which of them are shown in what order.
    pub(crate) fn rows(&self) -> (Rc<Grid>, Vec<usize>) {
        let page = self.page();
        let grid = self.grid();
        let filter = Filter::parse(&page.filter);
        let indices = grid.arranged(&filter, page.only_problems, page.order);
        (grid, indices)
    }

    /// Where the selection is among the rows that are shown.
    pub(crate) fn selected(&self, grid: &Grid, indices: &[usize]) -> Option<usize> {
        let last = indices.len().checked_sub(1)?;
        let Some((id, was)) = &self.page().selected else {
            return Some(if self.is_following() { last } else { 0 });
        };
        let found = indices.iter().position(|index| grid.rows[*index].id == *id);
        Some(found.unwrap_or(*was).min(last))
    }

    /// The selected row's identity.
    pub(crate) fn selected_id(&self) -> Option<String> {
        let (grid, indices) = self.rows();
        let at = self.selected(&grid, &indices)?;
        Some(grid.rows[indices[at]].id.to_string())
    }

    /// The page that the selected row opens.
    pub(super) fn selected_link(&self) -> Option<Scope> {
        let (grid, indices) = self.rows();
        let at = self.selected(&grid, &indices)?;
        grid.rows[indices[at]].link.clone()
    }

    /// The identities of the rows on screen.
    pub(super) fn visible_ids(&self) -> Vec<String> {
        let (grid, indices) = self.rows();
        let page = self.page();
        let visible = indices.iter().skip(page.top.get()).take(page.height.get());
        visible
            .map(|index| grid.rows[*index].id.to_string())
            .collect()
    }

    pub(super) fn select(&mut self, choose: impl Fn(usize, usize) -> usize) {
        let (grid, indices) = self.rows();
        let Some(at) = self.selected(&grid, &indices) else {
            return;
        };
        let last = indices.len() - 1;
        let next = choose(at, last).min(last);
        let id = grid.rows[indices[next]].id.clone();
        self.page_mut().selected = Some((id.to_string(), next));
    }

    /// If the selected row disappears, the next row takes the selection.
    fn follow_selection(&mut self) {
        if self.page().selected.is_some() {
            self.select(|at, _| at);
        }
    }

    pub(super) fn open(&mut self, page: Page) {
        if (self.page().screen, &self.page().scope) != (page.screen, &page.scope) {
            self.pages.push(page);
        }
    }

    pub(super) fn go_to(&mut self, screen: Screen) {
        self.pages = vec![Page::new(screen, None)];
    }

    pub(super) fn back(&mut self) {
        if self.marked_ms.take().is_some() {
            return;
        }

        let page = self.page_mut();
        if !page.filter.is_empty() {
            page.filter.clear();
        } else if self.pages.len() > 1 {
            self.pages.pop();
        }
    }

    pub(super) fn freeze(&mut self) {
        *self.cached.get_mut() = None;
        self.frozen = match self.frozen.take() {
            Some(_) => None,
            None => Some(Frozen {
                observed: self.live.clone(),
                since_ms: self.now_ms,
            }),
        };
    }

    /// Quits; while an action is running, this takes a second key press.
    pub(super) fn quit(&mut self) -> Vec<Effect> {
        if !self.is_acting || self.is_quit_warned {
            return vec![Effect::Quit];
        }
        self.is_quit_warned = true;
        let line = "an action is running: press q again to quit without its outcome";
        self.status_line = Some((Tone::Warn, line.to_owned()));
        Vec::new()
    }

    /// Steps to the next shorter or longer poll interval.
    pub(super) fn change_speed(&mut self, is_faster: bool) -> Vec<Effect> {
        if self.options.is_replay {
            let command = if is_faster {
                KeyCommand::Faster
            } else {
                KeyCommand::Slower
            };
            return self.on_replay_key(command);
        }

        let now = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
        let steps = INTERVALS_MS.iter();
        let next = if is_faster {
            steps.rev().find(|step| **step < now)
        } else {
            steps.into_iter().find(|step| **step > now)
        };
        self.interval = next.map_or(self.interval, |ms| Duration::from_millis(*ms));
        let line = format!("at least {:?} between two polls", self.interval);
        self.status_line = Some((Tone::Plain, line));
        Vec::new()
    }

    /// Goes to the next or previous problem in the strip.
    pub(super) fn visit_next(&mut self, is_forwards: bool) {
        let count = self.observed().list_problems().len();
        if count == 0 {
            self.status_line = Some((Tone::Good, "no problems found".to_owned()));
            return;
        }

        let at = match (self.problem, is_forwards) {
            (None, true) => 0,
            (None, false) => count - 1,
            (Some(at), true) => (at + 1) % count,
            (Some(at), false) => (at.min(count) + count - 1) % count,
        };
        self.visit(at);
    }

    /// Opens the screen that shows a problem.
    pub(super) fn visit(&mut self, at: usize) {
        let problems = self.observed().list_problems();
        let Some(problem) = problems.get(at) else {
            return;
        };

        let (screen, id) = match problem.subject.clone() {
            diagnosis::Subject::Cluster => (Screen::Overview, String::new()),
            diagnosis::Subject::Node(id) => (Screen::Nodes, format!("node {id}")),
            diagnosis::Subject::Topic(name) => (Screen::Topics, name),
            diagnosis::Subject::Partition(name) if self.cluster().admin.is_some() => {
                (Screen::Raft, name)
            }
            diagnosis::Subject::Partition(name) => (Screen::Partitions, name),
            diagnosis::Subject::Group(name) => (Screen::Groups, name),
            diagnosis::Subject::Transaction(id) => (Screen::Transactions, id),
        };
        self.problem = Some(at);

        let line = format!(
            "problem {} of {}: {}",
            at + 1,
            problems.len(),
            problem.title
        );
        self.status_line = Some((Tone::Warn, line));
        self.go_to(screen);
        self.page_mut().selected = Some((id, 0));
    }

    /// Handles a replay control key.
    pub(super) fn on_replay_key(&mut self, command: KeyCommand) -> Vec<Effect> {
        if !self.options.is_replay {
            let line = "this key works only in a replay";
            self.status_line = Some((Tone::Plain, line.to_owned()));
            return Vec::new();
        }

        self.status_line = None;
        let was = self.play;
        let mut effects = Vec::new();
        match command {
            KeyCommand::Pause => self.play.is_paused ^= true,
            KeyCommand::Faster => self.play.speed = (was.speed * 2.0).min(FASTEST),
            KeyCommand::Slower => self.play.speed = (was.speed / 2.0).max(SLOWEST),
            KeyCommand::ReplayControl(control) => {
                // Stepping by single polls pauses the replay, so that each stays visible.
                self.play.is_paused |= matches!(control, ReplayControl::Step | ReplayControl::Back);
                effects.push(Effect::ReplayControl(control));
            }
            _ => {}
        }

        if self.play != was {
            let Playback { speed, is_paused } = self.play;
            effects.insert(
                0,
                Effect::ReplayControl(ReplayControl::Speed { speed, is_paused }),
            );
        }

        effects
    }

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

    /// What the page is about, and then what its selected row is about.
    fn selected_scopes(&self) -> impl Iterator<Item = Scope> {
        self.page()
            .scope
            .clone()
            .into_iter()
            .chain(self.selected_link())
    }

    pub(super) fn selected_node(&self) -> Option<u64> {
        self.selected_scopes().find_map(|scope| match scope {
            Scope::Node(id) => Some(id),
            _ => None,
        })
    }

    pub(super) fn selected_topic(&self) -> Option<String> {
        self.selected_scopes().find_map(|scope| match scope {
            Scope::Topic(topic) | Scope::Records { topic, .. } => Some(topic),
            _ => None,
        })
    }

    pub(super) fn selected_partition(&self) -> Option<String> {
        self.selected_scopes().find_map(|scope| match scope {
            Scope::Partition(name) => Some(name),
            _ => None,
        })
    }

    pub(super) fn selected_group(&self) -> Option<String> {
        self.selected_scopes().find_map(|scope| match scope {
            Scope::ConsumerGroup(name) => Some(name),
            _ => None,
        })
    }
}

impl Scope {
    pub(crate) fn records(topic: &str, partition: Option<i32>, offset: Option<i64>) -> Scope {
        Scope::Records {
            topic: topic.to_owned(),
            partition,
            offset,
        }
    }
}

impl Page {
    pub(crate) fn new(screen: Screen, scope: Option<Scope>) -> Page {
        Page {
            screen,
            scope,
            filter: String::new(),
            only_problems: false,
            order: None,
            selected: None,
            top: Cell::new(0),
            height: Cell::new(INITIAL_HEIGHT),
        }
    }

    /// The main page of a topic, partition, node or group.
    pub(crate) fn about(scope: Scope) -> Page {
        let screen = match scope {
            Scope::Topic(_) => Screen::Topic,
            Scope::Partition(_) => Screen::Partition,
            Scope::Node(_) => Screen::Node,
            Scope::ConsumerGroup(_) => Screen::ConsumerGroup,
            Scope::Records { .. } => Screen::Messages,
        };
        Page::new(screen, Some(scope))
    }

    /// The page's title.
    pub(crate) fn title(&self) -> String {
        match &self.scope {
            None => self.screen.title().to_owned(),
            Some(Scope::Topic(name)) if self.screen == Screen::Topic => format!("Topic {name}"),
            Some(Scope::Topic(topic) | Scope::Records { topic, .. }) => {
                format!("{} of {topic}", self.screen.title())
            }
            Some(Scope::Partition(name)) if name == "meta" => "Metadata Raft group".to_owned(),
            Some(Scope::Partition(name) | Scope::ConsumerGroup(name)) => {
                format!("{} {name}", self.screen.title())
            }
            Some(Scope::Node(id)) if self.screen == Screen::Properties => {
                format!("Properties of node {id}")
            }
            Some(Scope::Node(id)) => format!("Node {id}"),
        }
    }
}

//! A live view of a cluster. Updates and key presses become events, events change a plain state, and the state is
//! drawn; required I/O is returned as effects.

mod action;
mod browser;
mod charts;
mod conn;
mod data;
mod details;
mod focus;
mod form;
mod grid;
mod keys;
mod map;
mod message;
mod observed;
mod overlay;
mod prompt;
mod reader;
mod record;
mod replay;
mod rows;
mod runner;
mod screen;
mod screens;
mod search;
mod series;
mod snapshot;
mod state;
mod svg;
#[cfg(test)]
mod tests;
mod traffic;
mod verdict;
mod view;

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use chronik_context::{ContextFile, UNATTENDED};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{oneshot, watch};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{interval, sleep_until};

use crate::args::duration;
use crate::clock;
use crate::config::Settings;
use crate::exit::{Failure, Verdict};
use crate::records::FormatArgs;
use crate::session::Session;
use browser::PageRequest;
use focus::Focus;
use overlay::Overlay;
use record::Recorder;
use replay::{Player, ReplayControl};
use screen::Terminal;
use screens::Screen;
use state::{Effect, Event, Options, State};
use view::{Palette, Targets};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The initial screen
    #[arg(long, value_name = "VIEW", default_value = "overview")]
    view: Screen,
    /// The least time between two polls; a large cluster is polled less often
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    interval: Duration,
    /// Disable all actions that change anything
    #[arg(long)]
    read_only: bool,
    /// Leave the mouse to the terminal, for selecting text
    #[arg(long)]
    no_mouse: bool,
    /// Print one frame as text and exit
    #[arg(long)]
    snapshot: bool,
    /// Print the frame as an SVG image
    #[arg(long, requires = "snapshot")]
    svg: bool,
    /// Poll for this long before the frame is printed, to fill its charts
    #[arg(long = "for", value_name = "TIME", value_parser = duration, requires = "snapshot", conflicts_with = "replay")]
    within: Option<Duration>,
    /// Size of the frame
    #[arg(long, value_name = "COLUMNSxROWS", default_value = "120x40", value_parser = size, requires = "snapshot")]
    size: (u16, u16),
    /// The initial filter
    #[arg(long, value_name = "FILTER", default_value = "")]
    filter: String,
    /// Record the session to a file
    #[arg(long, value_name = "FILE", conflicts_with = "replay")]
    record: Option<PathBuf>,
    /// Replay a recording
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Replay speed factor
    #[arg(
        long,
        value_name = "FACTOR",
        default_value_t = 1.0,
        requires = "replay"
    )]
    speed: f64,
    #[command(flatten)]
    formats: FormatArgs,
}

/// The header shows this much of an address.
const MAX_NAME: usize = 32;
/// Capacity of the event queue.
const QUEUE: usize = 256;
/// Capacity of the queue of replay controls.
const CONTROL_QUEUE: usize = 16;
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between frames triggered only by updates.
const FRAME: Duration = Duration::from_millis(100);
/// Refresh interval of the time in the header.
const TICK: Duration = Duration::from_secs(1);

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let mut settings = session.settings.clone();
    settings.context = args.formats.apply_to(&settings.context);
    settings.context.registry.check()?;
    if args.snapshot {
        return snapshot::print(session, args, &mut create_state(&settings, args)).await;
    }

    let (sender, mut events) = channel(QUEUE);
    let (control, controls) = sync_channel(CONTROL_QUEUE);
    let mut recorder = args.record.as_deref().map(Recorder::create).transpose()?;
    if let Some(file) = &args.replay {
        let player = Player::open(file)?;
        let speed = args.speed;
        let sender = sender.clone();
        // Read the file, however large, on its own thread so that the view stays responsive.
        std::thread::spawn(move || replay::play(player, speed, &controls, &sender));
    }

    if args.replay.is_none() {
        conn::log_in(session).await?;
    }
    let mut terminal = Terminal::open(!args.no_mouse)?;
    screen::read_keys(sender.clone());

    let mut state = create_state(&settings, args);
    loop {
        let mut shell = Shell {
            session: Rc::new(Session::new(settings)),
            focus: watch::Sender::new(Focus::of(&state)),
            pages: watch::Sender::new(None),
            sender: sender.clone(),
            control: control.clone(),
            recorder: recorder.take(),
            confirm: None,
        };

        // The tasks of a context end with their set.
        let tasks = LocalSet::new();
        let ended = tasks
            .run_until(shell.run(&mut state, &mut terminal, &mut events))
            .await;
        drop(tasks);
        let Exit::Switch(next) = ended? else {
            return Ok(Verdict::Yes);
        };

        // Nothing of the previous cluster may appear under the new context's name.
        while events.try_recv().is_ok() {}
        settings = *next;
        let options = create_state(&settings, args).options;
        state = State::new(options, state.pages()[0].screen, state.interval);
    }
}

fn create_state(settings: &Settings, args: &Args) -> State {
    let context = &settings.context;
    let known = ContextFile::read(&settings.paths.contexts).unwrap_or_default();
    let options = Options {
        context: name_cluster(settings),
        program: settings.invocation(),
        other_contexts: known
            .contexts
            .into_keys()
            .filter(|name| context.is_ad_hoc || *name != context.name)
            .collect(),
        is_protected: context.protect,
        is_read_only: args.read_only || context.read_only,
        is_replay: args.replay.is_some(),
        is_recording: args.record.is_some(),
    };
    let mut state = State::new(options, args.view, args.interval.max(SHORTEST_INTERVAL));
    state.page_mut().filter.clone_from(&args.filter);
    state.play.speed = args.speed;
    state
}

/// A cluster that was given by its address has no better name than that.
fn name_cluster(settings: &Settings) -> String {
    let context = &settings.context;
    match context.bootstrap.first().or(context.admin.first()) {
        Some(address) if context.is_ad_hoc && !context.protect => {
            address.chars().take(MAX_NAME).collect()
        }
        _ => context.name.clone(),
    }
}

/// The terminal is in use by now, so a context that prompts for its password cannot be opened.
fn open_context(settings: &Settings, name: &str) -> Result<Settings, Failure> {
    let settings = settings.with_context(name)?;
    settings.login.load(UNATTENDED).map_err(|failure| {
        Failure::usage(format!(
            "{}; start chronikctl -c {name} tui instead",
            failure.message
        ))
    })?;
    Ok(settings)
}

/// The I/O around the state, for one context.
struct Shell {
    session: Rc<Session>,
    focus: watch::Sender<Focus>,
    pages: watch::Sender<Option<PageRequest>>,
    sender: Sender<Event>,
    control: SyncSender<ReplayControl>,
    recorder: Option<Recorder>,
    /// Confirms the plan that is shown; dropping it declines the plan.
    confirm: Option<oneshot::Sender<()>>,
}

enum Exit {
    Quit,
    Switch(Box<Settings>),
}

impl Shell {
    async fn run(
        &mut self,
        state: &mut State,
        terminal: &mut Terminal,
        events: &mut Receiver<Event>,
    ) -> Result<Exit, Failure> {
        if !state.options.is_replay {
            self.start_polling();
        }
        let palette = Palette {
            is_coloured: self.session.settings.printer.paint.is_on,
        };
        let mut terminated = signal(SignalKind::terminate()).map_err(|error| {
            Failure::new(
                chronik_admin::Code::Internal,
                format!("cannot handle signals: {error}"),
            )
        })?;

        let mut ticks = interval(TICK);
        let mut targets = Targets::default();
        let mut due = Instant::now();
        let mut has_changed = true;
        loop {
            tokio::select! {
                Some(mut event) = events.recv() => {
                    if let Event::Mouse(column, row) = event && let Some(click) = targets.find(column, row) {
                        event = Event::Click(click);
                    }
                    // Redraw immediately after input; updates can wait for the next frame.
                    if matches!(event, Event::Key(_) | Event::Click(_)) {
                        due = Instant::now();
                    }
                    has_changed = true;
                    if let Some(exit) = self.handle(state, event, terminal)? {
                        return Ok(exit);
                    }
                }
                _ = ticks.tick(), if !state.options.is_replay => {
                    self.handle(state, Event::Tick(clock::wall_ms()), terminal)?;
                    has_changed = true;
                }
                () = sleep_until(due.into()), if has_changed => {
                    terminal.draw(|frame| targets = view::render(frame.buffer_mut(), state, palette))?;
                    self.publish_focus(state);
                    has_changed = false;
                    due = Instant::now() + FRAME;
                }
                _ = terminated.recv() => return Ok(Exit::Quit),
            }
        }
    }

    fn start_polling(&self) {
        let session = || self.session.clone();
        let sender = || self.sender.clone();
        spawn_local(conn::poll_cluster(
            session(),
            self.focus.subscribe(),
            sender(),
        ));
        spawn_local(details::poll_details(
            session(),
            self.focus.subscribe(),
            sender(),
        ));
        spawn_local(conn::poll_identity(session(), sender()));
        spawn_local(conn::follow_events(session(), sender()));
        spawn_local(reader::serve(session(), self.pages.subscribe(), sender()));
    }

    /// Applies one event and performs its effects.
    fn handle(
        &mut self,
        state: &mut State,
        event: Event,
        terminal: &mut Terminal,
    ) -> Result<Option<Exit>, Failure> {
        if let (Some(recorder), Event::Update(update)) = (&mut self.recorder, &event)
            && let Err(error) = recorder.write(clock::wall_ms(), update)
        {
            self.recorder = None;
            state.status_line = Some((
                crate::output::Tone::Bad,
                format!("recording stopped: {error}"),
            ));
        }

        let event = match event {
            Event::Proposed(action, proposal) => {
                if matches!(&state.overlay, Some(Overlay::Waiting(wanted, _)) if *wanted == action)
                {
                    self.confirm = Some(proposal.confirm);
                }
                Event::Planned(action, Ok(proposal.lines))
            }
            event => event,
        };

        for effect in state.update(event) {
            let session = self.session.clone();
            let sender = self.sender.clone();
            match effect {
                Effect::Quit => return Ok(Some(Exit::Quit)),
                Effect::Suspend => terminal.suspend()?,
                Effect::Plan(action) => {
                    _ = spawn_local(runner::run_action(session, action, sender))
                }
                Effect::Confirm => _ = self.confirm.take().map(|confirm| confirm.send(())),
                // Keys that arrive faster than the recording can be read may be dropped.
                Effect::ReplayControl(control) => _ = self.control.try_send(control),
                Effect::ReadMessages(request) => _ = self.pages.send_replace(Some(request)),
                Effect::SwitchContext(name) => match open_context(&session.settings, &name) {
                    Ok(settings) => return Ok(Some(Exit::Switch(Box::new(settings)))),
                    Err(failure) => _ = state.decline(&failure.error.message),
                },
            }
        }

        self.confirm
            .take_if(|_| !matches!(state.overlay, Some(Overlay::Confirm { .. })));
        Ok(None)
    }

    /// Tells the polling tasks what the last frame shows, and wakes them if the user is waiting for it.
    fn publish_focus(&self, state: &State) {
        let focus = Focus::of(state);
        self.focus.send_if_modified(|known| {
            let is_urgent = focus.is_urgent_after(known);
            *known = focus;
            is_urgent
        });
    }
}

/// `120x40`.
fn size(text: &str) -> Result<(u16, u16), String> {
    let parse = || {
        let (columns, rows) = text.split_once('x')?;
        let side = |text: &str| text.parse().ok().filter(|cells| (1..=1000).contains(cells));
        Some((side(columns)?, side(rows)?))
    };
    parse().ok_or_else(|| format!("{text:?} is not a size; try 120x40"))
}

//! A live view of a cluster. Updates and key presses become events, events change a plain state, and the state is
//! drawn; required I/O is returned as effects.

mod action;
mod conn;
mod data;
mod grid;
mod keys;
mod metrics;
mod overlay;
mod prompt;
mod record;
mod replay;
mod screen;
mod screens;
mod series;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod trend;
mod view;

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::LocalSet;
use tokio::time::{interval, sleep_until};

use crate::args::duration;
use crate::clock;
use crate::exit::{Failure, Verdict};
use crate::session::Session;
use conn::PollSettings;
use record::Recorder;
use replay::{Player, ReplayControl};
use screen::Terminal;
use screens::Screen;
use state::{Effect, Event, Options, State};
use view::Palette;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The initial screen
    #[arg(long, value_name = "VIEW", default_value = "overview")]
    view: Screen,
    /// Poll interval; at least 250ms
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    interval: Duration,
    /// Disable all actions that change anything
    #[arg(long)]
    read_only: bool,
    /// Print one frame as text and exit
    #[arg(long)]
    snapshot: bool,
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
}

/// Capacity of the event queue.
const QUEUE: usize = 256;
/// Capacity of the queue of replay controls.
const CONTROL_QUEUE: usize = 16;
const SHORTEST_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between frames triggered only by updates.
const FRAME: Duration = Duration::from_millis(100);
/// Refresh interval of the time in the header.
const TICK: Duration = Duration::from_millis(500);

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let mut state = begin(session, args);
    if args.snapshot {
        return snapshot::print(session, args, &mut state).await;
    }
    let session = Rc::new(Session::new(session.settings.clone()));
    let poll_settings = Rc::new(PollSettings {
        interval: Cell::new(state.interval),
        groups: Cell::new(false),
    });
    let (sender, receiver) = channel(QUEUE);
    let (control, controls) = sync_channel(CONTROL_QUEUE);
    let recorder = args.record.as_deref().map(Recorder::create).transpose()?;
    let tasks = LocalSet::new();
    match &args.replay {
        Some(file) => {
            let player = Player::open(file)?;
            let (speed, sender) = (args.speed, sender.clone());
            // Read the file, however large, on its own thread so that the view stays responsive.
            std::thread::spawn(move || replay::play(player, speed, &controls, &sender));
        }
        None => {
            let (polled, grouped) = (session.clone(), session.clone());
            tasks.spawn_local(conn::poll_all(
                polled,
                poll_settings.clone(),
                sender.clone(),
            ));
            tasks.spawn_local(conn::poll_groups(
                grouped,
                poll_settings.clone(),
                sender.clone(),
            ));
            tasks.spawn_local(conn::follow_events(session.clone(), sender.clone()));
        }
    }
    let palette = Palette {
        is_coloured: session.settings.printer.paint.is_on,
    };
    let mut shell = Shell {
        session,
        poll_settings,
        sender,
        control,
        recorder,
        palette,
    };
    let ended = tasks.run_until(shell.run(&mut state, receiver)).await;
    ended.map(|()| Verdict::Yes)
}

fn begin(session: &Session, args: &Args) -> State {
    let context = &session.settings.context;
    let options = Options {
        context: context.name.clone(),
        is_protected: context.protect,
        is_read_only: args.read_only || context.read_only,
        is_replay: args.replay.is_some(),
    };
    let mut state = State::new(options, args.view, args.interval.max(SHORTEST_INTERVAL));
    state.page_mut().filter.clone_from(&args.filter);
    state.play.speed = args.speed;
    state
}

/// The I/O around the state: the screen, the tasks, and the recording file.
struct Shell {
    session: Rc<Session>,
    poll_settings: Rc<PollSettings>,
    sender: Sender<Event>,
    control: SyncSender<ReplayControl>,
    recorder: Option<Recorder>,
    palette: Palette,
}

impl Shell {
    async fn run(&mut self, state: &mut State, mut events: Receiver<Event>) -> Result<(), Failure> {
        let mut terminal = Terminal::open()?;
        screen::read_keys(self.sender.clone());
        let mut ticks = interval(TICK);
        let mut due = Instant::now();
        let mut is_stale = true;
        loop {
            tokio::select! {
                Some(event) = events.recv() => {
                    // Redraw immediately after a key press; updates can wait for the next frame.
                    if matches!(event, Event::Key(_)) {
                        due = Instant::now();
                    }
                    is_stale = true;
                    if self.take(state, event, &mut terminal)? {
                        return Ok(());
                    }
                    continue;
                }
                _ = ticks.tick(), if !state.options.is_replay => {
                    state.update(Event::Tick(clock::wall_ms()));
                    is_stale = true;
                }
                () = sleep_until(due.into()), if is_stale => {
                    terminal.draw(|frame| view::draw(frame, state, self.palette))?;
                    is_stale = false;
                    due = Instant::now() + FRAME;
                }
            }
        }
    }

    /// Handles one event; returns whether to quit.
    fn take(
        &mut self,
        state: &mut State,
        event: Event,
        terminal: &mut Terminal,
    ) -> Result<bool, Failure> {
        if let (Some(recorder), Event::Update(update)) = (&mut self.recorder, &event)
            && let Err(error) = recorder.write(clock::wall_ms(), update)
        {
            self.recorder = None;
            state.update(Event::Done(Err(format!("recording stopped: {error}"))));
        }
        for effect in state.update(event) {
            let (session, sender) = (self.session.clone(), self.sender.clone());
            match effect {
                Effect::Quit => return Ok(true),
                Effect::Suspend => terminal.suspend()?,
                Effect::Interval(interval) => self.poll_settings.interval.set(interval),
                Effect::Plan(action) => {
                    tokio::task::spawn_local(conn::plan(session, action, sender));
                }
                // Keys that arrive faster than the recording can be read may be dropped.
                Effect::ReplayControl(control) => _ = self.control.try_send(control),
                Effect::Act(action, confirmed) => {
                    tokio::task::spawn_local(conn::act(session, action, confirmed, sender));
                }
            }
        }
        let screen = state.page().screen;
        let wants_groups = matches!(screen, Screen::Groups | Screen::ConsumerGroup);
        self.poll_settings.groups.set(wants_groups);
        Ok(false)
    }
}

/// `120x40`.
fn size(text: &str) -> Result<(u16, u16), String> {
    let parse = || {
        let (columns, rows) = text.split_once('x')?;
        Some((columns.parse().ok()?, rows.parse().ok()?))
    };
    parse().ok_or_else(|| format!("{text:?} is not a size; try 120x40"))
}

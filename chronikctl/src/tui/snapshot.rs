//! One frame as text: for scripts, for pages that show what the view looks like, and for tests.

use chronik_admin::v1::EventsRequest;
use futures_util::StreamExt;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use tokio::time::{Duration, sleep, timeout};

use super::data::Update;
use super::replay::Player;
use super::screens::Screen;
use super::state::{Event, State};
use super::view::{self, Palette};
use super::{Args, conn, record};
use crate::clock;
use crate::commands::events;
use crate::exit::{Failure, Verdict};
use crate::output;
use crate::session::Session;

/// Past events arrive immediately, or there are none.
const EVENTS_WITHIN: Duration = Duration::from_millis(200);

pub(super) async fn print(
    session: &Session,
    args: &Args,
    state: &mut State,
) -> Result<Verdict, Failure> {
    match &args.replay {
        // Show the final state of the recording.
        Some(file) => {
            let mut player = Player::open(file)?;
            let result = player.seek(u64::MAX, |at_ms, update| {
                state.update(Event::Tick(at_ms));
                state.update(Event::Update(update));
            });
            result.map_err(|error| record::file_error(file, &error))?;
        }
        None => poll_once(session, state).await?,
    }
    // A reader that closes the pipe early is not an error.
    _ = print_frame(state, args.size);
    Ok(Verdict::Yes)
}

fn print_frame(state: &State, size: (u16, u16)) -> Result<(), output::BrokenPipe> {
    let area = Rect::new(0, 0, size.0, size.1);
    let mut buffer = Buffer::empty(area);
    view::render(&mut buffer, area, state, Palette::default());
    output::print(&text(&buffer))
}

/// Returns the characters of a frame, without colours.
pub(super) fn text(buffer: &Buffer) -> String {
    let area = buffer.area;
    let line = |y: u16| {
        let signs = (0..area.width).map(|x| buffer[(x, y)].symbol());
        format!("{}\n", signs.collect::<String>().trim_end())
    };
    (0..area.height).map(line).collect()
}

async fn poll_once(session: &Session, state: &mut State) -> Result<(), Failure> {
    let (_, data) = conn::connect(session).await?;
    state.update(Event::Tick(data.at_ms));
    state.update(Event::Update(Update::Polled(Box::new(data))));
    let within_ms = conn::EVENTS_WITHIN.as_millis();
    let request = EventsRequest {
        within_ms: u64::try_from(within_ms).unwrap_or(u64::MAX),
        after_ms: 0,
    };
    let mut stream = events::open(session, request).await?;
    let mut recent = Vec::new();
    while let Ok(Some(Ok(event))) = timeout(EVENTS_WITHIN, stream.next()).await {
        recent.push(event);
    }
    state.update(Event::Update(Update::Events(recent)));
    if state.page().screen == Screen::Metrics {
        // A rate needs two polls.
        sleep(state.interval).await;
        let update = conn::poll(session, &mut None).await;
        state.update(Event::Tick(clock::wall_ms()));
        state.update(Event::Update(update));
    }
    if state.page().screen == Screen::Groups {
        let groups = conn::groups(session).await?;
        state.update(Event::Update(Update::Groups(groups)));
    }
    Ok(())
}

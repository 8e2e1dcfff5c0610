//! One frame as text or as an image: for scripts, for pages that show what the view looks like, and for tests.

use chronik_admin::v1::EventsRequest;
use futures_util::StreamExt;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::data::Update;
use super::replay::Player;
use super::screens::Screen;
use super::state::{Event, State};
use super::view::{self, Palette};
use super::{Args, conn, record, svg};
use crate::clock;
use crate::cluster::admin;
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
        None => poll(session, state, args.within).await?,
    }

    // A reader that closes the pipe early is not an error.
    _ = print_frame(state, args);
    Ok(Verdict::Yes)
}

fn print_frame(state: &State, args: &Args) -> Result<(), output::BrokenPipe> {
    let mut buffer = Buffer::empty(Rect::new(0, 0, args.size.0, args.size.1));
    view::render(
        &mut buffer,
        state,
        Palette {
            is_coloured: args.svg,
        },
    );

    output::print(&if args.svg {
        svg::render(&buffer)
    } else {
        text(&buffer)
    })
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

async fn poll(
    session: &Session,
    state: &mut State,
    within: Option<Duration>,
) -> Result<(), Failure> {
    let (client, data) = conn::connect(session).await?;
    state.identity = conn::identify(session).await.and_then(Result::ok);
    let mut update = Update::Polled(Box::new(data));

    // A rate needs two polls.
    let has_rates = matches!(
        state.page().screen,
        Screen::Overview | Screen::Topics | Screen::Groups | Screen::Metrics
    );
    let within = within.unwrap_or(if has_rates {
        state.interval
    } else {
        Duration::ZERO
    });
    let mut connection = Some(client);
    let started = Instant::now();

    loop {
        let is_last = started.elapsed() >= within;
        state.update(Event::Tick(clock::wall_ms()));
        state.update(Event::Update(update));
        if has_rates {
            state.update(Event::Update(Update::Groups(
                conn::fetch_groups(session).await,
            )));
        }
        if is_last {
            break;
        }
        sleep(state.interval).await;
        update = conn::poll(session, &mut connection).await;
    }

    if let Some(subject) = state.subject() {
        let detail = conn::fetch_detail(session, &subject).await?;
        state.update(Event::Update(Update::Detail(subject, Ok(detail))));
    }

    let within_ms = conn::EVENTS_WITHIN.as_millis();
    let request = EventsRequest {
        within_ms: u64::try_from(within_ms).unwrap_or(u64::MAX),
        after_ms: 0,
    };
    let mut stream = admin::open_events(session, request).await?;
    let mut recent = Vec::new();
    while let Ok(Some(Ok(event))) = timeout(EVENTS_WITHIN, stream.next()).await {
        recent.push(event);
    }

    state.update(Event::Update(Update::Events(recent)));
    Ok(())
}

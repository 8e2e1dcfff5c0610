//! One frame as text or as an image: for scripts, for pages that show what the view looks like, and for tests.

use chronik_admin::v1::EventsRequest;
use futures_util::StreamExt;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::data::Update;
use super::details::DetailLoader;
use super::focus::Focus;
use super::replay::Player;
use super::screens::Screen;
use super::state::{Event, State};
use super::view::{self, Palette};
use super::{Args, conn, record, svg};
use crate::clock;
use crate::cluster::{Poller, admin};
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
        None => Box::pin(poll(session, state, args.within)).await?,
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
    let mut poller = Box::new(Poller::new(session));
    let cluster = poller.refresh(&Focus::of(state).want).await?.clone();
    state.update(Event::Update(Update::Polled(Box::new(cluster))));
    state.identity = conn::identify(session).await.and_then(Result::ok);

    let has_rates = !matches!(
        state.page().screen,
        Screen::Events | Screen::Access | Screen::Raft | Screen::Reassign | Screen::Transactions
    );
    if has_rates || within.is_some() {
        let past = Box::pin(conn::load_past(session, &mut poller)).await;
        state.update(Event::Update(Update::Past(past)));
        keep_polling(&mut poller, state, within.unwrap_or_default()).await;
    }

    let focus = Focus::of(state);
    if let Some(subject) = focus.subject {
        let outcome = Box::pin(DetailLoader::new(session).load(&subject, &focus.written)).await;
        state.update(Event::Update(Update::Detail(subject, outcome)));
    }
    if state.cluster().admin.is_some() {
        load_events(session, state).await?;
    }
    Ok(())
}

/// Polls at least once more, because a rate needs two samples. The last poll loads everything.
async fn keep_polling(poller: &mut Poller<'_>, state: &mut State, within: Duration) {
    let started = Instant::now();
    let mut is_last = false;
    while !is_last {
        sleep(state.interval).await;
        is_last = started.elapsed() >= within;
        let want = Focus::of(state).want;
        let outcome = if is_last {
            poller.refresh(&want).await
        } else {
            poller.poll(&want).await
        };

        let update = match outcome {
            Ok(cluster) => Update::Polled(Box::new(cluster.clone())),
            Err(failure) => Update::Failed(conn::describe_poll_failure(failure)),
        };
        state.update(Event::Tick(clock::wall_ms()));
        state.update(Event::Update(update));
    }
}

async fn load_events(session: &Session, state: &mut State) -> Result<(), Failure> {
    let request = EventsRequest {
        within_ms: conn::PAST_MS,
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

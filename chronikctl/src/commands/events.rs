//! `chronikctl events`: streams cluster events, failing over to another node when the current one goes away.

use std::time::Duration;

use chronik_admin::EVENT_KINDS;
use chronik_admin::v1::{ClusterEvent, EventsRequest};
use clap::builder::PossibleValuesParser;
use futures_util::StreamExt;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use crate::args::duration;
use crate::clock;
use crate::cluster::{History, Part, Poller, Want, admin};
use crate::exit::{Failure, Verdict};
use crate::output::{BrokenPipe, Format, Printer, escape, note, print};
use crate::session::Session;
use crate::views::events::tone;
use crate::views::reading::warnings;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Start with the events of this past period, as far as the node has retained them (Chronik only)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
    /// Only these kinds
    #[arg(long = "only", value_name = "KIND,..", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(EVENT_KINDS), ignore_case = true)]
    kind: Vec<String>,
    /// Only this Raft group: meta, or TOPIC/PARTITION
    #[arg(value_name = "RAFT_GROUP")]
    group: Option<String>,
    /// Stop after this many events
    #[arg(short = 'n', long = "limit", value_name = "COUNT")]
    count: Option<usize>,
    /// Stop after this long
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    span: Option<Duration>,
}

/// Delay between attempts to find a reachable node.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The effectively unlimited duration used without `--for`.
const FOREVER: Duration = Duration::from_secs(60 * 60 * 24 * 365);

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let printer = &session.settings.printer;
    if matches!(printer.format, Format::Json | Format::Yaml) {
        let message = "events are a stream, which -o json and -o yaml cannot represent";
        return Err(Failure::usage(message).hint("-o jsonl"));
    }

    let mut poller = Box::new(Poller::new(session));
    if poller.uses_admin().await? {
        follow_stream(session, args).await
    } else {
        Box::pin(follow_differences(&mut poller, printer, args)).await
    }
}

/// The Kafka protocol has no events, so they are the differences between polls.
async fn follow_differences(
    poller: &mut Poller<'_>,
    printer: &Printer,
    args: &Args,
) -> Result<Verdict, Failure> {
    let want = Want::of(&[
        Part::Topics,
        Part::Nodes,
        Part::Quorum,
        Part::Configs,
        Part::Reassignments,
    ]);
    let mut history = History::default();
    let cluster = poller.poll(&want).await?;
    history.compare(cluster);
    if args.since.is_some() {
        note("only Chronik's admin API has past events, so --since has no effect");
    }
    for warning in warnings(cluster) {
        note(&format!("warning: {}", warning.message));
    }
    note("watching for changes from now on");

    let until = Instant::now() + args.span.unwrap_or(FOREVER);
    let mut left = args.count.unwrap_or(usize::MAX);
    while left > 0 {
        let poll = async {
            sleep(poller.pause()).await;
            poller
                .poll(&want)
                .await
                .map(|cluster| history.compare(cluster))
        };
        let events = match timeout_at(until, poll).await {
            Err(_) => break,
            Ok(Ok(events)) => events,
            Ok(Err(failure)) if failure.error.retryable => {
                note(&format!("no response: {}", failure.error.message));
                continue;
            }
            Ok(Err(failure)) => return Err(failure),
        };

        for event in events.iter().filter(|event| args.wants(event)).take(left) {
            left -= 1;
            if let Err(BrokenPipe) = print(&line(printer, event)) {
                return Ok(Verdict::Yes);
            }
        }
    }

    Ok(Verdict::Yes)
}

async fn follow_stream(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let printer = &session.settings.printer;
    let span = args.span.unwrap_or(FOREVER);
    let mut until = Instant::now() + span;
    let within = args.since.map_or(0, |since| since.as_millis());
    let mut request = EventsRequest {
        within_ms: u64::try_from(within).unwrap_or(u64::MAX),
        after_ms: 0,
    };
    let mut left = args.count.unwrap_or(usize::MAX);
    let mut is_first = true;

    while left > 0 && Instant::now() < until {
        let stream = match admin::open_events(session, request).await {
            Ok(stream) => stream,
            Err(failure) if is_first || !failure.error.retryable => return Err(failure),
            Err(failure) => {
                note(&format!("no response: {}", failure.error.message));
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };

        if is_first {
            // Time spent connecting does not count towards the requested duration.
            until = Instant::now() + span;
            if request.within_ms == 0 {
                request.after_ms = clock::wall_ms();
            }
        }

        is_first = false;
        let mut stream = stream;
        while left > 0 {
            // If the stream ends or breaks, open a new one.
            let Ok(Some(Ok(event))) = timeout_at(until, stream.next()).await else {
                break;
            };
            request = EventsRequest {
                within_ms: 0,
                after_ms: request.after_ms.max(event.at_ms),
            };
            if !args.wants(&event) {
                continue;
            }
            left -= 1;
            if let Err(BrokenPipe) = print(&line(printer, &event)) {
                return Ok(Verdict::Yes);
            }
        }
    }

    Ok(Verdict::Yes)
}

impl Args {
    fn wants(&self, event: &ClusterEvent) -> bool {
        let kinds = &self.kind;
        let is_kind = kinds.is_empty()
            || kinds
                .iter()
                .any(|kind| event.kind.eq_ignore_ascii_case(kind));
        let is_group = self.group.is_none() || self.group == event.group;
        is_kind && is_group
    }
}

fn line(printer: &Printer, event: &ClusterEvent) -> String {
    let time = clock::rfc3339(event.at_ms);
    let message = escape(&event.message, &[]);
    match printer.format {
        Format::Jsonl => format!("{}\n", json!(event)),
        Format::Tsv => format!("{time}\t{}\t{message}\n", event.kind),
        _ => {
            let kind = printer
                .paint
                .paint(tone(&event.kind), &format!("{:<22}", event.kind));
            format!("{time}  {kind} {message}\n")
        }
    }
}

//! Sampled traces of requests, exported over OTLP; see `docs/tracing.md`.
//!
//! A [`Span`] that is not sampled is a null pointer, and its methods format and allocate nothing. A sampled one enters a
//! bounded queue when its last handle is dropped, and a thread of its own exports it.

mod context;
mod export;
#[cfg(test)]
mod tests;

use std::fmt::{self, Debug, Display, Write as _};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::Either;
use opentelemetry::KeyValue;
use opentelemetry::trace::{SpanId, SpanKind};
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator};

use super::metrics::Metrics;
use crate::clock;

pub(crate) use context::TraceContext;
pub(crate) use export::Exporter;

/// Longer text, such as a client id, is truncated.
const MAX_TEXT_BYTES: usize = 256;
/// A request that keeps retrying stays in the last of this many phases.
const MAX_PHASES: usize = 32;
/// Sampling compares this many random bits, which a `f64` holds exactly.
const SAMPLE_BITS: u32 = 53;

/// Set once per process, like the logger, and only if tracing is on.
static TRACER: OnceLock<Tracer> = OnceLock::new();

tokio::task_local! {
    /// The span in whose [`Span::run`] the current future is polled.
    static CURRENT: Scope;
}

/// A span that may be sampled. It ends when its last clone is dropped.
#[derive(Clone, Default)]
pub struct Span(Option<Arc<OpenSpan>>);

/// The start of a phase that another thread notes. A phase whose start is never noted is left out.
#[derive(Clone, Debug, Default)]
pub struct PhaseStart(Option<Arc<OnceLock<Instant>>>);

/// Displays the name of an enum's variant without its fields, such as `CreateTopics`.
pub(crate) struct VariantName<'a, T>(pub(crate) &'a T);

/// Displays the name of an enum's variant as error codes are written, such as `DISK_FULL`.
pub(crate) struct ErrorName<'a, T>(pub(crate) &'a T);

/// Decides what is sampled, and queues finished spans.
struct Tracer {
    /// A request is sampled if its random number is below this.
    threshold: u64,
    queue: SyncSender<Box<FinishedSpan>>,
    metrics: Arc<Metrics>,
}

/// A span's identity, and what its children on this node inherit.
#[derive(Clone, Copy)]
struct Scope {
    tracer: &'static Tracer,
    context: TraceContext,
    timeline: Timeline,
}

/// Converts instants to wall time. The spans of one request share it, so that they nest even if the wall clock steps.
#[derive(Clone, Copy)]
struct Timeline {
    origin: Instant,
    wall: SystemTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Parent {
    None,
    Local(SpanId),
    Remote(SpanId),
}

struct OpenSpan {
    scope: Scope,
    parent: Parent,
    kind: SpanKind,
    name: String,
    start: Instant,
    details: Mutex<Details>,
}

#[derive(Default)]
struct Details {
    attributes: Vec<KeyValue>,
    error: Option<String>,
    phases: Vec<(&'static str, PhaseStart)>,
    /// The future given to [`Span::run`] has not completed.
    is_running: bool,
}

struct FinishedSpan {
    context: TraceContext,
    timeline: Timeline,
    parent: Parent,
    kind: SpanKind,
    name: String,
    start: Instant,
    end: Instant,
    attributes: Vec<KeyValue>,
    error: Option<String>,
    /// Each lasts until the next one starts, and the last one until the span ends.
    phases: Vec<(&'static str, Instant)>,
}

impl Span {
    /// Starts a trace, with the configured probability, for a request that arrived at `start`.
    pub(crate) fn for_request(name: impl Display, start: Instant) -> Span {
        TRACER
            .get()
            .map(|tracer| tracer.sample(SpanKind::Server, name, start))
            .unwrap_or_default()
    }

    /// Continues the trace of a caller in another process.
    pub(crate) fn for_remote_parent(name: impl Display, parent: TraceContext) -> Span {
        TRACER
            .get()
            .map(|tracer| tracer.continue_trace(name, parent))
            .unwrap_or_default()
    }

    /// Starts a span for a request to another node, if the current future belongs to a trace.
    pub(crate) fn for_call(name: impl Display) -> Span {
        let child = |parent: &Scope| parent.start_child(SpanKind::Client, name);
        CURRENT.try_with(child).unwrap_or_default()
    }

    /// Starts a span in the current trace, or else a trace of its own with the configured probability.
    pub(crate) fn for_operation(name: &'static str) -> Span {
        let child = |parent: &Scope| parent.start_child(SpanKind::Internal, name);
        let root =
            |tracer: &'static Tracer| tracer.sample(SpanKind::Internal, name, Instant::now());
        let child = CURRENT.try_with(child).ok();
        child.or_else(|| TRACER.get().map(root)).unwrap_or_default()
    }

    fn open(
        scope: Scope,
        parent: Parent,
        kind: SpanKind,
        name: impl Display,
        start: Instant,
    ) -> Span {
        Span(Some(Arc::new(OpenSpan {
            scope,
            parent,
            kind,
            name: truncate(name),
            start,
            details: Mutex::default(),
        })))
    }

    pub(crate) fn is_sampled(&self) -> bool {
        self.0.is_some()
    }

    /// What another node needs to continue the trace.
    pub(crate) fn context(&self) -> Option<TraceContext> {
        self.0.as_ref().map(|open| open.scope.context)
    }

    /// Makes this span the parent of those that `future` starts. If the future is dropped early, the span fails.
    pub(crate) fn run<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        let Some(open) = &self.0 else {
            return Either::Left(future);
        };

        self.update(|details| details.is_running = true);
        let span = self.clone();
        let scoped = CURRENT.scope(open.scope, future);
        Either::Right(Box::pin(async move {
            let output = scoped.await;
            span.update(|details| details.is_running = false);
            output
        }))
    }

    pub(crate) fn set_text(&self, key: &'static str, value: impl Display) {
        self.update(|details| details.attributes.push(KeyValue::new(key, truncate(value))));
    }

    pub(crate) fn set_number(&self, key: &'static str, value: impl TryInto<i64>) {
        self.update(|details| {
            let value = value.try_into().unwrap_or(i64::MAX);
            details.attributes.push(KeyValue::new(key, value));
        });
    }

    /// Sets the status to error, and `error.type`. The first error is kept.
    pub(crate) fn fail(&self, error_type: impl Display) {
        self.update(|details| _ = details.error.get_or_insert_with(|| truncate(error_type)));
    }

    /// Ends the current phase and starts the next. The first phase starts with the span, so that the phases add up to it.
    pub(crate) fn start_phase(&self, name: &'static str) {
        self.add_phase(name).note();
    }

    /// Like [`Span::start_phase`], but the phase starts only when the result is noted.
    pub(crate) fn add_phase(&self, name: &'static str) -> PhaseStart {
        let mut start = PhaseStart::default();
        self.update(|details| {
            if details.phases.len() < MAX_PHASES {
                start = PhaseStart(Some(Arc::default()));
                details.phases.push((name, start.clone()));
            }
        });
        start
    }

    fn update(&self, change: impl FnOnce(&mut Details)) {
        if let Some(open) = &self.0 {
            let mut details = open.details.lock().unwrap_or_else(PoisonError::into_inner);
            change(&mut details);
        }
    }
}

impl PhaseStart {
    pub(crate) fn note(&self) {
        if let Some(start) = &self.0 {
            start.get_or_init(Instant::now);
        }
    }

    fn get(&self) -> Option<Instant> {
        self.0.as_ref()?.get().copied()
    }
}

impl Tracer {
    fn new(ratio: f64, queue: SyncSender<Box<FinishedSpan>>, metrics: Arc<Metrics>) -> Tracer {
        Tracer {
            threshold: (ratio * (1_u64 << SAMPLE_BITS) as f64) as u64,
            queue,
            metrics,
        }
    }

    fn sample(&'static self, kind: SpanKind, name: impl Display, start: Instant) -> Span {
        let span_id = new_span_id();
        if u64::from_be_bytes(span_id.to_bytes()) >> (u64::BITS - SAMPLE_BITS) >= self.threshold {
            return Span::default();
        }
        let context = TraceContext {
            trace_id: RandomIdGenerator::default().new_trace_id(),
            // The number that was just compared has leading zeros.
            span_id: new_span_id(),
        };
        Span::open(self.scope(context, start), Parent::None, kind, name, start)
    }

    fn continue_trace(&'static self, name: impl Display, parent: TraceContext) -> Span {
        let start = Instant::now();
        let scope = self.scope(parent.child(), start);
        let parent = Parent::Remote(parent.span_id);
        Span::open(scope, parent, SpanKind::Server, name, start)
    }

    fn scope(&'static self, context: TraceContext, origin: Instant) -> Scope {
        let now = Duration::from_micros(clock::wall_us().try_into().unwrap_or_default());
        let wall = UNIX_EPOCH + now.saturating_sub(origin.elapsed());
        Scope {
            tracer: self,
            context,
            timeline: Timeline { origin, wall },
        }
    }

    fn submit(&self, span: FinishedSpan) {
        let count = 1 + span.phases.len() as u64;
        if self.queue.try_send(Box::new(span)).is_err() {
            self.metrics.trace.dropped.add(count);
        }
    }
}

impl Scope {
    fn start_child(&self, kind: SpanKind, name: impl Display) -> Span {
        let scope = Scope {
            context: self.context.child(),
            ..*self
        };
        let parent = Parent::Local(self.context.span_id);
        Span::open(scope, parent, kind, name, Instant::now())
    }
}

impl Timeline {
    fn wall_time(&self, instant: Instant) -> SystemTime {
        self.wall + instant.saturating_duration_since(self.origin)
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        let end = Instant::now();
        let details = self.details.get_mut();
        let details = std::mem::take(details.unwrap_or_else(PoisonError::into_inner));
        let cancelled = || {
            if details.is_running {
                Some("CANCELLED".to_owned())
            } else {
                None
            }
        };
        self.scope.tracer.submit(FinishedSpan {
            context: self.scope.context,
            timeline: self.scope.timeline,
            parent: self.parent,
            kind: self.kind.clone(),
            name: std::mem::take(&mut self.name),
            start: self.start,
            end,
            attributes: details.attributes,
            error: details.error.or_else(cancelled),
            phases: order_phases(&details.phases, self.start, end),
        });
    }
}

impl<T: Debug> Display for VariantName<'_, T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut name = FirstWord(String::new());
        // The error stops the formatting of the fields, which may be large.
        _ = write!(name, "{:?}", self.0);
        formatter.write_str(&name.0)
    }
}

impl<T: Debug> Display for ErrorName<'_, T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, letter) in VariantName(self.0).to_string().char_indices() {
            if position > 0 && letter.is_ascii_uppercase() {
                formatter.write_char('_')?;
            }
            formatter.write_char(letter.to_ascii_uppercase())?;
        }
        Ok(())
    }
}

/// Accepts text up to the first character that is neither a letter nor a digit.
struct FirstWord(String);

impl fmt::Write for FirstWord {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = text.find(|character: char| !character.is_ascii_alphanumeric());
        self.0.push_str(&text[..end.unwrap_or(text.len())]);
        end.map_or(Ok(()), |_| Err(fmt::Error))
    }
}

/// Returns the phases that started, in order and within their span. The shard may note a start after the request has
/// timed out and moved on.
fn order_phases(
    phases: &[(&'static str, PhaseStart)],
    start: Instant,
    end: Instant,
) -> Vec<(&'static str, Instant)> {
    let mut phases: Vec<_> = phases
        .iter()
        .filter_map(|(name, start)| Some((*name, start.get()?)))
        .collect();
    let mut next = end;
    for (_, start) in phases.iter_mut().rev() {
        next = next.min(*start);
        *start = next;
    }

    if let Some((_, first)) = phases.first_mut() {
        *first = start;
    }
    phases
}

fn new_span_id() -> SpanId {
    RandomIdGenerator::default().new_span_id()
}

fn truncate(value: impl Display) -> String {
    let text = value.to_string();
    if text.len() > MAX_TEXT_BYTES {
        text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
    } else {
        text
    }
}

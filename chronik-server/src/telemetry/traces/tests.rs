//! Tests of sampling, phases, the bounds on memory, and the `traceparent` parser.

use std::sync::mpsc::{self, Receiver};

use futures_util::FutureExt;
use opentelemetry::trace::Status;
use opentelemetry_sdk::trace::SpanData;
use proptest::prelude::*;

use super::*;

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const CAPACITY: usize = 4;

type Queue = Receiver<Box<FinishedSpan>>;

fn tracer(ratio: f64) -> (&'static Tracer, Queue) {
    let (spans, queue) = mpsc::sync_channel(CAPACITY);
    let tracer = Tracer::new(ratio, spans, Arc::default());
    (Box::leak(Box::new(tracer)), queue)
}

fn root(tracer: &'static Tracer) -> Span {
    tracer.sample(SpanKind::Server, "request", Instant::now())
}

fn exported(queue: &Queue) -> Vec<SpanData> {
    let mut batch = Vec::new();
    for span in queue.try_iter() {
        export::push_with_phases(&mut batch, *span);
    }
    batch
}

#[test]
fn the_ratio_determines_how_many_requests_are_sampled() {
    // The middle range is more than ten standard deviations wide on each side.
    for (ratio, expected) in [(0.0, 0..=0), (0.1, 690..=1310), (1.0, 10_000..=10_000)] {
        let (tracer, _) = tracer(ratio);
        let sampled = (0..10_000).filter(|_| root(tracer).is_sampled()).count();
        assert!(expected.contains(&sampled), "{sampled} at {ratio}");
    }
}

#[test]
fn phases_add_up_even_if_a_start_is_noted_late_or_never() {
    let (tracer, queue) = tracer(1.0);
    let span = root(tracer);
    span.start_phase("first");
    let _never = span.add_phase("never");
    let late = span.add_phase("late");
    span.start_phase("last");
    late.note();
    drop(span);

    let spans = exported(&queue);
    let [parent, first, late, last] = &spans[..] else {
        panic!("{spans:?}");
    };

    assert_eq!(late.name, "late");
    assert_eq!(
        [parent.start_time, first.end_time, late.end_time],
        [first.start_time, late.start_time, last.start_time]
    );
    assert_eq!(late.start_time, late.end_time);
    assert_eq!(last.end_time, parent.end_time);
}

#[test]
fn a_dropped_future_fails_its_spans() {
    let (tracer, queue) = tracer(1.0);
    assert!(!Span::for_call("outside").is_sampled());
    let call = async {
        Span::for_call("call")
            .run(std::future::pending::<()>())
            .await
    };
    assert_eq!(root(tracer).run(call).now_or_never(), None);
    let mut spans = exported(&queue);
    spans.sort_by(|left, right| left.name.cmp(&right.name));
    let [call, request] = &spans[..] else {
        panic!("{spans:?}");
    };
    assert_eq!(call.parent_span_id, request.span_context.span_id());
    assert_eq!(call.status, Status::error("CANCELLED"));
    assert_eq!(request.status, Status::error("CANCELLED"));

    assert_eq!(root(tracer).run(async { 7 }).now_or_never(), Some(7));
    assert_eq!(exported(&queue)[0].status, Status::Unset);
}

#[test]
fn text_phases_and_the_queue_are_bounded() {
    let (tracer, queue) = tracer(1.0);
    for _ in 0..=CAPACITY {
        let span = root(tracer);
        span.set_text("client", "€".repeat(10_000));
        (0..1000).for_each(|_| span.start_phase("retry"));
    }
    let spans = exported(&queue);
    assert_eq!(spans.len(), CAPACITY * (1 + MAX_PHASES));
    assert_eq!(spans[0].attributes[0].value.as_str(), "€".repeat(85));
    assert_eq!(tracer.metrics.trace.dropped.get(), 1 + MAX_PHASES as u64);
}

#[test]
fn names_of_variants_leave_out_their_fields() {
    assert_eq!(VariantName(&Some("secret")).to_string(), "Some");
    let error = std::io::ErrorKind::StorageFull;
    assert_eq!(ErrorName(&error).to_string(), "STORAGE_FULL");
}

#[test]
fn only_a_valid_traceparent_is_accepted() {
    let is_sampled = |header: &str| Some(TraceContext::parse_traceparent(header.as_bytes())?.1);
    assert_eq!(is_sampled(TRACEPARENT), Some(true));
    assert_eq!(is_sampled(&TRACEPARENT.replace("-01", "-02")), Some(false));
    let later_version = format!("01{}-more", &TRACEPARENT[2..]);
    assert_eq!(is_sampled(&later_version), Some(true));

    for invalid in [
        String::new(),
        format!("{TRACEPARENT}-more"),
        format!("{TRACEPARENT}0"),
        format!("ff{}", &TRACEPARENT[2..]),
        TRACEPARENT.to_uppercase(),
        TRACEPARENT.replace("-b7", "-+7"),
        TRACEPARENT.replace("b7ad6b7169203331", &"0".repeat(16)),
        TRACEPARENT.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
    ] {
        assert_eq!(is_sampled(&invalid), None, "{invalid}");
    }
}

proptest! {
    #[test]
    fn a_context_survives_both_encodings(trace in 1..=u128::MAX, span in 1..=u64::MAX) {
        let header = format!("00-{trace:032x}-{span:016x}-01");
        let (context, _) = TraceContext::parse_traceparent(header.as_bytes()).unwrap();
        prop_assert_eq!((context.trace_id, context.span_id), (trace.into(), span.into()));
        let bytes = context.encode();
        prop_assert_eq!(TraceContext::decode(&bytes), Some((context, &[][..])));
    }

    #[test]
    fn a_damaged_traceparent_does_not_panic(
        keep in 0..=TRACEPARENT.len(),
        rest in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        let header = [&TRACEPARENT.as_bytes()[..keep], &rest].concat();
        _ = TraceContext::parse_traceparent(&header);
        _ = TraceContext::decode(&rest);
    }
}

//! The thread that sends finished spans to the collector. Nothing waits for it, except briefly at shutdown.
//!
//! The SDK's batch processor is not used: it neither counts what it drops nor limits how often it logs.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use chronik_security::tls::TlsFiles;
use futures_util::FutureExt;
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{Protocol, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkError;
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanExporter as _, SpanLinks};
use tokio::sync::oneshot;
use tracing::{error, info, warn};

use super::{FinishedSpan, Parent, TRACER, TraceContext, Tracer};
use crate::config::{CollectorUrl, Config};
use crate::telemetry::logging::chain;
use crate::telemetry::metrics::Metrics;

/// Capacity of the queue, in spans with their phases.
const QUEUE_SPANS: usize = 2048;
/// Maximum number of spans, with their phases, in one request to the collector.
const BATCH_SPANS: usize = 256;
/// The queue is polled, so that ending a span wakes no thread.
const EXPORT_INTERVAL: Duration = Duration::from_millis(250);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time by which the last export delays a shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The handle of the export thread.
pub(crate) struct Exporter {
    /// Dropping it stops the thread.
    stop: SyncSender<()>,
    stopped: oneshot::Receiver<()>,
}

/// The state of the export thread.
struct ExportLoop {
    endpoint: CollectorUrl,
    node: u32,
    cluster_id: Box<dyn Fn() -> Option<Arc<str>> + Send>,
    queue: Receiver<Box<FinishedSpan>>,
    metrics: Arc<Metrics>,
    /// When the last warning was logged, and how many spans were lost until then.
    warned: Option<(Instant, u64)>,
}

impl Exporter {
    /// Turns tracing on for this process, if a collector is configured. `cluster_id` has no result until the node
    /// belongs to a cluster.
    pub(crate) fn start(
        config: &Config,
        metrics: Arc<Metrics>,
        cluster_id: impl Fn() -> Option<Arc<str>> + Send + 'static,
    ) -> io::Result<Option<Exporter>> {
        let Some(endpoint) = config.tracing.endpoint.clone() else {
            return Ok(None);
        };

        let sample_ratio = config.tracing.sample_ratio;
        info!(%endpoint, sample_ratio, "exporting traces");
        let (spans, queue) = mpsc::sync_channel(QUEUE_SPANS);
        TRACER.get_or_init(|| Tracer::new(sample_ratio, spans, metrics.clone()));

        let export_loop = ExportLoop {
            endpoint,
            node: config.node.id,
            cluster_id: Box::new(cluster_id),
            queue,
            metrics,
            warned: None,
        };

        let (stop, stopping) = mpsc::sync_channel(0);
        let (done, stopped) = oneshot::channel();
        thread::Builder::new()
            .name("trace-export".to_owned())
            .spawn(move || {
                export_loop.run(&stopping);
                _ = done.send(());
            })?;
        Ok(Some(Exporter { stop, stopped }))
    }

    /// Exports the queued spans, unless that takes too long.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        let flushed = tokio::time::timeout(FLUSH_TIMEOUT, self.stopped).await;
        if flushed.is_err() {
            warn!("the trace collector did not respond in time; stopping without the last spans");
        }
    }
}

impl ExportLoop {
    fn run(mut self, stopping: &Receiver<()>) {
        let mut exporter = match build_exporter(&self.endpoint) {
            Ok(exporter) => exporter,
            Err(error) => {
                let error = chain(&*error);
                error!(%error, "cannot create the trace exporter; all spans are dropped");
                return;
            }
        };
        loop {
            let is_last = stopping.recv_timeout(EXPORT_INTERVAL) != Err(RecvTimeoutError::Timeout);
            while self.export_batch(&mut exporter) {}
            if is_last {
                return;
            }
        }
    }

    /// Returns whether another batch should follow at once. A batch that fails is not retried.
    fn export_batch(&mut self, exporter: &mut SpanExporter) -> bool {
        let mut batch = Vec::new();
        let mut taken = 0;
        for span in self.queue.try_iter().take(BATCH_SPANS) {
            push_with_phases(&mut batch, *span);
            taken += 1;
        }

        if batch.is_empty() {
            return false;
        }

        let count = batch.len() as u64;
        exporter.set_resource(&self.resource());

        // The HTTP client blocks, so the future is ready when it is first polled.
        let result = exporter.export(batch).now_or_never();
        let result = result.unwrap_or(Err(OTelSdkError::Timeout(Duration::ZERO)));
        match &result {
            Ok(()) => self.metrics.trace.exported.add(count),
            Err(_) => self.metrics.trace.failed.add(count),
        }

        self.warn_about_losses(result.as_ref().err());
        result.is_ok() && taken == BATCH_SPANS
    }

    fn warn_about_losses(&mut self, error: Option<&OTelSdkError>) {
        let total = self.metrics.trace.failed.get() + self.metrics.trace.dropped.get();
        let lost = total - self.warned.map_or(0, |(_, reported)| reported);
        let has_warned_recently = self
            .warned
            .is_some_and(|(at, _)| at.elapsed() < WARNING_INTERVAL);
        if lost == 0 || has_warned_recently {
            return;
        }

        self.warned = Some((Instant::now(), total));
        let cause = match error {
            Some(OTelSdkError::InternalFailure(cause)) => cause.clone(),
            Some(other) => other.to_string(),
            None => "an earlier export failed, or the queue was full".to_owned(),
        };
        warn!(endpoint = %self.endpoint, lost, %cause, "spans did not reach the trace collector; requests are not affected");
    }

    /// Built without the SDK's detectors, which read the environment.
    fn resource(&self) -> Resource {
        let cluster_id = (self.cluster_id)();
        Resource::builder_empty()
            .with_service_name("chronik")
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("service.instance.id", self.node.to_string()),
            ])
            .with_attributes(cluster_id.map(|id| KeyValue::new("chronik.cluster.id", id)))
            .build()
    }
}

/// Every option is explicit, so that the library takes only `OTEL_EXPORTER_OTLP_HEADERS` from the environment. Those
/// headers hold credentials, and go neither to a proxy nor to the target of a redirect.
fn build_exporter(endpoint: &CollectorUrl) -> Result<SpanExporter, Box<dyn Error>> {
    let system_roots = if endpoint.to_string().starts_with("https:") {
        Some(TlsFiles::default())
    } else {
        None
    };
    let client = chronik_security::http::client_builder(system_roots.as_ref())?
        .redirect(reqwest::redirect::Policy::none())
        .timeout(EXPORT_TIMEOUT)
        .build()?;
    let builder = SpanExporter::builder()
        .with_http()
        .with_http_client(client)
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(endpoint.to_string())
        .with_timeout(EXPORT_TIMEOUT)
        .with_retry_policy(RetryPolicy::disabled());
    Ok(builder.build()?)
}

/// Appends a span, and a child for each of its phases.
pub(super) fn push_with_phases(batch: &mut Vec<SpanData>, span: FinishedSpan) {
    let timeline = span.timeline;
    let data = |context: TraceContext, start, end| SpanData {
        span_context: SpanContext::new(
            context.trace_id,
            context.span_id,
            TraceFlags::SAMPLED,
            false,
            TraceState::NONE,
        ),
        parent_span_id: SpanId::INVALID,
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name: "".into(),
        start_time: timeline.wall_time(start),
        end_time: timeline.wall_time(end),
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: InstrumentationScope::builder("chronik-server").build(),
    };

    let mut attributes = span.attributes;
    attributes.extend(
        span.error
            .clone()
            .map(|error| KeyValue::new("error.type", error)),
    );
    batch.push(SpanData {
        parent_span_id: match span.parent {
            Parent::None => SpanId::INVALID,
            Parent::Local(id) | Parent::Remote(id) => id,
        },
        parent_span_is_remote: matches!(span.parent, Parent::Remote(_)),
        span_kind: span.kind,
        name: span.name.into(),
        attributes,
        status: span.error.map_or(Status::Unset, Status::error),
        ..data(span.context, span.start, span.end)
    });

    let next_starts = span.phases.iter().skip(1).map(|(_, start)| *start);
    for (&(name, start), end) in span.phases.iter().zip(next_starts.chain([span.end])) {
        batch.push(SpanData {
            parent_span_id: span.context.span_id,
            name: name.into(),
            ..data(span.context.child(), start, end)
        });
    }
}

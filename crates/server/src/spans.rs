//! OpenTelemetry spans of client calls, sent to a collector.
//!
//! The span of a call is attached to the task while the call is polled, so that the code below can add its
//! own with [`child`]. Calls that are not sampled have none, and pay only for reading the client's headers.
//!
//! Finished spans wait in a bounded queue, from which a thread sends them. If the collector is slow or down,
//! they are dropped.

#![allow(clippy::disallowed_methods, reason = "traces are read outside the member, and change nothing in it")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use config::Tracing;
use http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{SpanKind, TraceContextExt as _, Tracer as _, TracerProvider as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData};

use crate::error::{Error, Result};

/// The name under which etcd's spans are reported.
const SCOPE: &str = "go.etcd.io/etcd";
/// How long a stopping member waits until its last spans are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates the spans of calls, and sends them to the collector.
#[derive(Clone, Debug)]
pub(crate) struct Tracer {
    /// Whether calls are sampled that their clients do not trace.
    samples: bool,
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl Tracer {
    /// Returns `None` if tracing is disabled. The collector may be unavailable. Must be called on tokio's
    /// runtime.
    ///
    /// # Errors
    /// The address of the collector is invalid.
    pub(crate) fn start(config: &Tracing) -> Result<Option<Self>> {
        if !config.enabled {
            return Ok(None);
        }
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(config.url()?).build();
        let exporter = exporter.map_err(|error| Error::config(format!("distributed tracing: {error}")))?;
        let mut resource = Resource::builder().with_service_name(config.service_name.clone());
        if !config.instance_id.is_empty() {
            resource =
                resource.with_attribute(KeyValue::new("service.instance.id", config.instance_id.clone()));
        }
        let root = match config.sampling_rate {
            0 => Sampler::AlwaysOff,
            _ => Sampler::TraceIdRatioBased(config.share()),
        };
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(Exporter { exporter, fails: AtomicBool::new(false) })
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(root)))
            .build();
        tracing::info!(
            address = config.address,
            service_name = config.service_name,
            service_instance_id = config.instance_id,
            sampling_rate = config.sampling_rate,
            "distributed tracing setup enabled"
        );
        Ok(Some(Self { samples: config.sampling_rate > 0, tracer: provider.tracer(SCOPE), provider }))
    }

    /// Starts the span of a call, below the client's. Returns `None` if the call is not sampled.
    pub(crate) fn call(&self, path: &str, headers: &HeaderMap) -> Option<Context> {
        let parent =
            TraceContextPropagator::new().extract_with_context(&Context::new(), &TraceHeaders(headers));
        if !self.samples && !parent.span().span_context().is_sampled() {
            return None;
        }
        let method = path.trim_start_matches('/').to_owned();
        let span = self.tracer.span_builder(method.clone()).with_kind(SpanKind::Server);
        let span = span
            .with_attributes([KeyValue::new("rpc.system.name", "grpc"), KeyValue::new("rpc.method", method)]);
        let context = parent.with_span(span.start_with_context(&self.tracer, &parent));
        context.span().is_recording().then(|| context.with_value(self.tracer.clone()))
    }

    /// Sends the last spans, and stops. The wait is limited.
    pub(crate) async fn stop(self) {
        let stopped = host::Host::REAL.blocking(move || self.provider.shutdown_with_timeout(FLUSH_TIMEOUT));
        if let Ok(Err(error)) = stopped.await {
            tracing::warn!(%error, "the last spans could not be sent");
        }
    }
}

/// Reads the trace context from the headers of a call.
struct TraceHeaders<'a>(&'a HeaderMap);

impl Extractor for TraceHeaders<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// Returns the context of the current call if it is sampled.
pub(crate) fn current() -> Option<Context> {
    Context::map_current(|context| context.has_active_span().then(|| context.clone()))
}

/// Starts a span below the span of `parent`. It ends when the last copy of its context is dropped.
pub(crate) fn child(
    parent: &Context,
    name: &'static str,
    attributes: impl IntoIterator<Item = KeyValue>,
) -> Context {
    let Some(tracer) = parent.get::<SdkTracer>() else { return parent.clone() };
    let span = tracer.span_builder(name).with_attributes(attributes);
    parent.with_span(span.start_with_context(tracer, parent))
}

/// Starts a span below the current call's span, if that call is sampled. The span ends when it is dropped.
pub(crate) fn below_current(name: &'static str) -> Option<Context> {
    Some(child(&current()?, name, []))
}

/// The proposal of a sampled call.
#[derive(Debug)]
pub(crate) struct Proposal {
    context: Context,
    sent: SystemTime,
    /// When the member began to apply the entry.
    committed: OnceLock<SystemTime>,
}

impl Proposal {
    /// Returns `None` if the current call is not sampled.
    pub(crate) fn begin() -> Option<Arc<Self>> {
        let context = current()?;
        context.span().add_event("Send raft proposal", Vec::new());
        Some(Arc::new(Self { context, sent: SystemTime::now(), committed: OnceLock::new() }))
    }

    /// Records that the entry was committed this long ago. Called before the caller gets its result.
    pub(crate) fn committed(&self, ago: Duration) {
        self.committed.get_or_init(|| SystemTime::now() - ago);
    }

    /// Creates the spans of the proposal, if it was applied.
    pub(crate) fn end(&self) {
        let Some(committed) = self.committed.get() else { return };
        self.context.span().add_event("Receive raft result", Vec::new());
        let Some(tracer) = self.context.get::<SdkTracer>() else { return };
        let now = SystemTime::now();
        for (name, began, ended) in [("commit", self.sent, *committed), ("apply", *committed, now)] {
            let span = tracer.span_builder(name).with_start_time(began);
            let context = self.context.with_span(span.start_with_context(tracer, &self.context));
            context.span().end_with_timestamp(ended);
        }
    }
}

/// Logs when spans begin to be lost, and when they arrive again.
#[derive(Debug)]
struct Exporter {
    exporter: SpanExporter,
    fails: AtomicBool,
}

impl opentelemetry_sdk::trace::SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(batch).await;
        let failed = self.fails.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Err(error) if !failed => tracing::warn!(%error, "spans cannot be sent to the collector"),
            Ok(()) if failed => tracing::info!("spans are sent to the collector again"),
            _ => {}
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

//! Exports spans to a collector with OTLP over HTTP, configured by the `OTEL_…` environment variables.
//!
//! A node's threads only put spans into a queue. Spans that do not fit, or that the collector does not
//! accept, are dropped and counted, so tracing never blocks a node.

mod client;
mod collector;
mod ids;
mod queue;
mod variables;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{ExporterBuildError, Protocol, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider, SpanExporter as _};
use phalanx_base::Entropy;
use reqwest::Url;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::client::{Client, ClientError, LastReply};
use self::collector::Collector;
use self::ids::Ids;
use self::queue::{Dropped, Queue};
use self::variables::Variables;
use crate::tracer::{OpenTelemetry, SCOPE};

/// An OTLP span exporter. It runs for as long as one of its tracers exists, unless it is
/// [closed](Self::close).
pub struct Otlp {
    provider: SdkTracerProvider,
    dropped: Dropped,
    /// Signals the export task to flush the queue and stop.
    shutdown: Arc<Notify>,
    export_task: JoinHandle<()>,
}

phalanx_base::opaque_debug!(Otlp);

/// An error from setting up the export to a configured collector.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OtlpError {
    /// The collector's endpoint is not an HTTP or HTTPS URL.
    #[error("{variable}={value}: {words}")]
    #[non_exhaustive]
    Variable {
        /// The name of the environment variable.
        variable: &'static str,
        /// The unsupported value, without any credentials.
        value: String,
        /// An explanation of how to fix the value.
        words: &'static str,
    },
    /// The OTLP exporter rejected the configuration.
    #[error("invalid collector configuration in the OTEL_… environment variables: {0}")]
    Exporter(#[from] ExporterBuildError),
    /// The HTTP client could not be created.
    #[error("cannot set up the connection to the collector: {0}")]
    Client(#[from] ClientError),
}

/// The environment variable for the queue size, with OpenTelemetry's default. `BATCH` and `DELAY` are the
/// same for the batch size and the batch delay in milliseconds.
const QUEUE: (&str, usize) = ("OTEL_BSP_MAX_QUEUE_SIZE", 2_048);
const BATCH: (&str, usize) = ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 512);
const DELAY: (&str, usize) = ("OTEL_BSP_SCHEDULE_DELAY", 5_000);

/// The maximum queue size, which corresponds to a few hundred megabytes of spans.
const QUEUE_MAX: usize = 1 << 18;

fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Parses the collector's URL for traces. Returns `None` if none is configured or tracing is disabled.
fn collector_url(variables: &Variables) -> Result<Option<Url>, OtlpError> {
    let Some(endpoint) = variables.endpoint() else { return Ok(None) };
    let url = Url::parse(&endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.map(Some).ok_or_else(|| {
        let (variable, value) = variables.endpoint_variable();
        let words = "give a URL such as http://127.0.0.1:4318, and percent-encode any password";
        OtlpError::Variable { variable, value: redact(value), words }
    })
}

/// Removes the user, password and query from a URL, which may be invalid.
fn redact(url: &str) -> String {
    let (scheme, rest) = ["http://", "https://"]
        .into_iter()
        .find_map(|scheme| Some((scheme, url.strip_prefix(scheme)?)))
        .unwrap_or(("", url));
    // Nothing is left if an `@` follows a `?`, because either may be part of a secret.
    let host_and_path = rest.rfind('@').map_or(0, |at| at + 1)..rest.find('?').unwrap_or(rest.len());
    format!("{scheme}{}", rest.get(host_and_path).unwrap_or_default())
}

impl Otlp {
    /// Starts an exporter as configured by this process's environment variables. Returns `None` if they name
    /// no collector or disable tracing.
    ///
    /// `attributes` describe the node; `OTEL_RESOURCE_ATTRIBUTES` overrides them. Span IDs are drawn from
    /// `entropy`. Must be called within a tokio runtime, which runs the export task.
    ///
    /// # Errors
    /// [`OtlpError`] if the endpoint is not a URL, or a certificate or key cannot be loaded. Other invalid
    /// values are logged and ignored, as the OpenTelemetry specification requires.
    pub fn from_environment(
        attributes: impl IntoIterator<Item = (&'static str, String)>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Option<Self>, OtlpError> {
        Self::from_variables(environment(), attributes, entropy)
    }

    /// Fails if [`from_environment`](Self::from_environment) would, but starts nothing.
    #[doc(hidden)]
    pub fn check_environment() -> Result<(), OtlpError> {
        let variables = Variables::new(environment());
        if let Some(url) = collector_url(&variables)? {
            Client::new(url, &variables, None, LastReply::default())?;
        }
        Ok(())
    }

    /// Starts an exporter like [`from_environment`](Self::from_environment), but with the given environment
    /// variables. This allows several nodes in one process.
    ///
    /// # Errors
    /// Fails like [`from_environment`](Self::from_environment).
    pub fn from_variables(
        variables: impl IntoIterator<Item = (String, String)>,
        attributes: impl IntoIterator<Item = (&'static str, String)>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Option<Self>, OtlpError> {
        let variables = Variables::new(variables);
        let Some(url) = collector_url(&variables)? else { return Ok(None) };
        variables.warn_about_unsupported();
        let (deadline, last_reply) = (variables.timeout(), LastReply::default());
        // The exporter quotes its URL in errors and logs, so only the client gets the credentials.
        let (origin, endpoint) = (url.origin().ascii_serialization(), redact(url.as_str()));
        let client = Client::new(url, &variables, deadline, last_reply.clone())?;
        let mut exporter = SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(origin)
            .with_http_client(client)
            .with_timeout(deadline.unwrap_or(Duration::MAX))
            .build()?;
        let resource = variables.resource(attributes);
        exporter.set_resource(&resource);

        let size = |(name, default): (&str, usize)| variables.parse(name).map_or(default, NonZeroUsize::get);
        let (sender, spans) = mpsc::channel(size(QUEUE).min(QUEUE_MAX));
        let dropped = Dropped::default();
        let provider = SdkTracerProvider::builder()
            .with_id_generator(Ids(entropy))
            .with_resource(resource)
            .with_sampler(variables.sampler())
            .with_span_processor(Queue::new(sender, dropped.clone()))
            .build();
        let shutdown = Arc::<Notify>::default();
        let collector = Collector {
            exporter,
            endpoint,
            last_reply,
            batch_max: size(BATCH),
            delay: Duration::from_millis(size(DELAY) as u64),
            dropped: dropped.clone(),
            shutdown: shutdown.clone(),
        };
        Ok(Some(Self { provider, dropped, shutdown, export_task: tokio::spawn(collector.run(spans)) }))
    }

    /// Returns the tracer to pass to a node's builder.
    #[must_use]
    pub fn tracer(&self) -> OpenTelemetry<SdkTracer> {
        OpenTelemetry::new(self.provider.tracer(SCOPE))
    }

    /// Returns the tracer provider, for the application's own spans. Pass it to
    /// [`set_tracer_provider`](opentelemetry::global::set_tracer_provider) to make it the global one.
    #[must_use]
    pub fn provider(&self) -> &SdkTracerProvider {
        &self.provider
    }

    /// Returns the number of spans dropped so far, because the queue was full, an export failed or the
    /// collector rejected them.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.count()
    }

    /// Exports the queued spans, waiting at most `flush_timeout`. Spans that end later are dropped.
    pub async fn close(self, flush_timeout: Duration) {
        let Self { shutdown, export_task, .. } = self;
        shutdown.notify_one();
        let abort = export_task.abort_handle();
        if timeout(flush_timeout, export_task).await.is_err() {
            abort.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_stay_out_of_logs_and_errors() {
        assert_eq!(
            redact("http://u:hunter2@[::1]:4318/v1/traces?key=hunter2"),
            "http://[::1]:4318/v1/traces"
        );
        for invalid in ["u:hunter2@host:4318", "http://u:hunter2/x@host", "http://u:hunter2?x@host"] {
            let variables = Variables::new([("OTEL_EXPORTER_OTLP_ENDPOINT".to_owned(), invalid.to_owned())]);
            let error = collector_url(&variables).unwrap_err().to_string();
            assert!(
                error.starts_with("OTEL_EXPORTER_OTLP_ENDPOINT=") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}

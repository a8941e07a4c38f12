//! Exports spans to a collector with OTLP over HTTP, configured by the `OTEL_…` environment variables.
//!
//! A node's threads only put spans into a queue. Spans that do not fit, or that the collector does not
//! accept, are dropped and counted, so tracing never blocks a node.

mod client;
mod collector;
mod ids;
mod queue;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{ExporterBuildError, Protocol, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider, SpanExporter as _};
use phalanx_base::Entropy;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::client::{Client, ClientError};
use self::collector::Collector;
use self::ids::Ids;
use self::queue::{Dropped, Queue};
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

/// An error from setting up the export to a configured collector.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OtlpError {
    /// An environment variable has an unsupported value.
    #[error("{variable}={value}: {words}")]
    #[non_exhaustive]
    Variable {
        /// The name of the environment variable.
        variable: &'static str,
        /// The unsupported value.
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

/// The environment variable for the collector's full URL for traces. `ENDPOINT` is the one for the base URL
/// of all signals.
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// The environment variables for the export timeout of a batch, in milliseconds. `TIMEOUT` is the default.
const TIMEOUTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT"];
const TIMEOUT: usize = 10_000;

/// The environment variable for the queue size, with OpenTelemetry's default. `BATCH` and `DELAY` are the
/// same for the batch size and the batch delay in milliseconds.
const QUEUE: (&str, usize) = ("OTEL_BSP_MAX_QUEUE_SIZE", 2_048);
const BATCH: (&str, usize) = ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 512);
const DELAY: (&str, usize) = ("OTEL_BSP_SCHEDULE_DELAY", 5_000);

/// The maximum queue size, which corresponds to a few hundred megabytes of spans.
const QUEUE_MAX: usize = 1 << 18;

/// The service name to use if no environment variable sets one.
const SERVICE: &str = "phalanx";

/// The resource attribute that holds the service name.
const SERVICE_NAME: &str = "service.name";

/// The environment variables of the process, or a substitute in tests.
type Variables = BTreeMap<String, String>;

impl Otlp {
    /// Starts an exporter as configured by this process's environment variables. Returns `None` if they name
    /// no collector or disable tracing.
    ///
    /// `attributes` describe the node; `OTEL_RESOURCE_ATTRIBUTES` overrides them. Span IDs are drawn from
    /// `entropy`. Must be called within a tokio runtime, which runs the export task.
    ///
    /// # Errors
    /// [`OtlpError`] if an environment variable is invalid or the HTTP client cannot be created.
    pub fn from_environment(
        attributes: impl IntoIterator<Item = (&'static str, String)>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Option<Self>, OtlpError> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Self::from_variables(variables, attributes, entropy)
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
        let variables: Variables = variables.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let Some(endpoint) = endpoint(&variables)? else { return Ok(None) };
        let deadline = TIMEOUTS.iter().find_map(|name| variables.get(*name)?.parse().ok());
        let deadline = Duration::from_millis(deadline.unwrap_or(TIMEOUT) as u64);
        let client = Client::new(&endpoint, &variables, deadline)?;
        let mut exporter = SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(&endpoint)
            .with_http_client(client)
            .with_timeout(deadline)
            .build()?;
        let resource = resource(&variables, attributes);
        exporter.set_resource(&resource);

        let size = |(name, default): (&str, usize)| {
            let given = variables.get(name).and_then(|value| value.parse().ok());
            given.map_or(default, NonZeroUsize::get)
        };
        let (sender, spans) = mpsc::channel(size(QUEUE).min(QUEUE_MAX));
        let dropped = Dropped::default();
        let provider = SdkTracerProvider::builder()
            .with_id_generator(Ids(entropy))
            .with_resource(resource)
            .with_span_processor(Queue::new(sender, dropped.clone()))
            .build();
        let shutdown = Arc::<Notify>::default();
        let collector = Collector {
            exporter,
            endpoint,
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

    /// Returns the number of spans dropped so far, because the queue was full or an export failed.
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

/// Returns the collector's URL for traces, or `None` if none is configured or tracing is disabled.
fn endpoint(variables: &Variables) -> Result<Option<String>, OtlpError> {
    let is = |name: &str, value: &str| {
        variables.get(name).is_some_and(|given| given.trim().eq_ignore_ascii_case(value))
    };
    if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
        return Ok(None);
    }
    let from_base = || Some(format!("{}/v1/traces", variables.get(ENDPOINT)?.trim_end_matches('/')));
    let Some(endpoint) = variables.get(TRACES_ENDPOINT).cloned().or_else(from_base) else { return Ok(None) };
    for variable in ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"] {
        let Some(value) = variables.get(variable) else { continue };
        if value != "http/protobuf" {
            let hint = "only http/protobuf is supported: set that or unset the variable, and use the \
                 collector's HTTP port, usually 4318";
            return Err(OtlpError::Variable { variable, value: value.clone(), words: hint });
        }
        break;
    }
    Ok(Some(endpoint))
}

/// Builds the resource that describes the spans' origin. Attributes set in the environment take precedence.
fn resource(variables: &Variables, attributes: impl IntoIterator<Item = (&'static str, String)>) -> Resource {
    let given = variables.get("OTEL_RESOURCE_ATTRIBUTES").map_or("", String::as_str);
    let mut known: Vec<&str> =
        given.split(',').filter_map(|entry| Some(entry.split_once('=')?.0.trim())).collect();
    known.extend(variables.contains_key("OTEL_SERVICE_NAME").then_some(SERVICE_NAME));
    let all = [(SERVICE_NAME, SERVICE.to_owned())].into_iter().chain(attributes);
    let ours = all.filter(|(name, _)| !known.contains(name));
    Resource::builder().with_attributes(ours.map(|(name, value)| KeyValue::new(name, value))).build()
}

#[cfg(test)]
mod tests {
    use opentelemetry::{Key, Value};

    use super::*;

    fn variables(given: &[(&str, &str)]) -> Variables {
        given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn endpoint_follows_the_environment_variables() {
        let named = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318");
        let at = |more: &[(&str, &str)]| endpoint(&variables(&[&[named][..], more].concat()));
        assert_eq!(endpoint(&variables(&[("OTEL_SERVICE_NAME", "shop")])).unwrap(), None);
        assert_eq!(at(&[]).unwrap().as_deref(), Some("http://127.0.0.1:4318/v1/traces"));
        assert_eq!(at(&[("OTEL_SDK_DISABLED", "TRUE")]).unwrap(), None);
        assert_eq!(at(&[("OTEL_TRACES_EXPORTER", "none")]).unwrap(), None);
        let refused = at(&[("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")]).unwrap_err().to_string();
        assert!(
            refused.contains("OTEL_EXPORTER_OTLP_PROTOCOL=grpc") && refused.contains("4318"),
            "{refused}"
        );
        let traces_only = [
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://127.0.0.1:1/spans"),
        ];
        assert_eq!(at(&traces_only).unwrap().as_deref(), Some("http://127.0.0.1:1/spans"));
    }

    #[test]
    fn environment_overrides_the_node_attributes() {
        let node_attributes = || [("service.instance.id", "control-1".to_owned())];
        let value = |resource: &Resource, name| resource.get(&Key::from_static_str(name));
        let usual = resource(&variables(&[]), node_attributes());
        assert_eq!(value(&usual, SERVICE_NAME), Some(Value::from("phalanx")));
        assert_eq!(value(&usual, "service.instance.id"), Some(Value::from("control-1")));
        let given = variables(&[("OTEL_RESOURCE_ATTRIBUTES", "a=b, service.instance.id = other")]);
        assert_eq!(
            value(&resource(&given, node_attributes()), "service.instance.id"),
            None,
            "the test process does not set this attribute"
        );
    }
}

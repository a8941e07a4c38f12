//! Exports the node's spans to the collector that the `OTEL_*` environment variables specify. Tracing is off
//! if they specify none.

#[cfg(feature = "otlp")]
pub(super) use on::Traces;

#[cfg(not(feature = "otlp"))]
pub(super) use off::Traces;

#[cfg(feature = "otlp")]
mod on {
    use std::sync::Arc;
    use std::time::Duration;

    use phalanx::{SystemEntropy, Tracer};
    use phalanx_telemetry::Otlp;

    use crate::config::Settings;
    use crate::exit::Failure;

    /// Timeout for flushing the remaining spans when the agent exits.
    const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

    pub(in crate::agent) struct Traces(Option<Otlp>);

    impl Traces {
        pub(in crate::agent) fn none() -> Self {
            Self(None)
        }

        /// Fails if [`open`](Self::open) would.
        pub(in crate::agent) fn check() -> Result<(), Failure> {
            Otlp::check_environment().map_err(Failure::usage)
        }

        pub(in crate::agent) fn open(settings: &Settings) -> Result<Self, Failure> {
            let node = settings.node.as_ref().map(|node| ("service.instance.id", node.to_string()));
            let attributes = [("phalanx.cluster", settings.cluster.clone())].into_iter().chain(node);
            let entropy = Arc::new(SystemEntropy::new());
            Otlp::from_environment(attributes, entropy).map(Self).map_err(Failure::usage)
        }

        pub(in crate::agent) fn tracer(&self) -> Option<impl Tracer> {
            self.0.as_ref().map(Otlp::tracer)
        }

        /// Flushes the remaining spans. Call this after the node has stopped.
        pub(in crate::agent) async fn close(self) {
            if let Some(spans) = self.0 {
                spans.close(FLUSH_TIMEOUT).await;
            }
        }
    }
}

#[cfg(not(feature = "otlp"))]
mod off {
    use phalanx::Tracer;
    use phalanx::seams::{Span, SpanInfo};

    use crate::config::Settings;
    use crate::exit::Failure;

    /// The environment variables that enable trace export.
    const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];

    /// A no-op stub for builds without the `otlp` feature.
    pub(in crate::agent) struct Traces;

    enum Never {}

    impl Tracer for Never {
        fn begin(&self, _: &SpanInfo<'_>) -> Option<Box<dyn Span>> {
            match *self {}
        }
    }

    impl Traces {
        pub(in crate::agent) fn none() -> Self {
            Self
        }

        pub(in crate::agent) fn check() -> Result<(), Failure> {
            Ok(())
        }

        pub(in crate::agent) fn open(_: &Settings) -> Result<Self, Failure> {
            if let Some(variable) = ENDPOINTS.iter().find(|name| std::env::var_os(name).is_some()) {
                tracing::warn!("{variable} is ignored, because {}", crate::features::missing("otlp"));
            }
            Ok(Self)
        }

        pub(in crate::agent) fn tracer(&self) -> Option<impl Tracer> {
            None::<Never>
        }

        pub(in crate::agent) async fn close(self) {}
    }
}

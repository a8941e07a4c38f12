#![cfg_attr(feature = "otlp", doc = include_str!("../README.md"))]
#![cfg_attr(not(feature = "otlp"), doc = "OpenTelemetry tracing for Phalanx; see the README.")]

#[cfg(feature = "otlp")]
mod otlp;
mod tracer;

#[cfg(feature = "otlp")]
pub use otlp::{Otlp, OtlpError};
pub use tracer::{OpenTelemetry, tracer};

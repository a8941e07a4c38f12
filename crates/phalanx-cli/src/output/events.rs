//! Formats the log as JSON for log collectors, one object per line.
//!
//! | key | content |
//! |---|---|
//! | `time`, `level`, `target`, `message` | the same as in the text format |
//! | `fields` | the event's fields, by name |
//! | `spans` | the spans that enclose the event, outermost first |
//! | `trace_id`, `span_id` | the trace context of the handler that logged the event, as trace collectors identify it |

use std::error::Error;
use std::fmt;

use phalanx::current_trace;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

/// The name of the field that holds an event's message.
const MESSAGE: &str = "message";

/// Formats `tracing` events as JSON.
pub(crate) struct JsonEvents;

impl<S, N> FormatEvent<S, N> for JsonEvents
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        cx: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let message = fields.0.remove(MESSAGE).unwrap_or_default();
        let metadata = event.metadata();
        let mut line = object(*metadata.level(), metadata.target(), &message);
        if !fields.0.is_empty() {
            line.insert("fields".to_owned(), fields.0.into());
        }
        let spans: Vec<Value> = cx
            .event_scope()
            .into_iter()
            .flat_map(|scope| scope.from_root())
            .map(|span| match span.extensions().get::<FormattedFields<N>>() {
                Some(fields) if !fields.is_empty() => format!("{}{{{}}}", span.name(), fields.fields).into(),
                _ => span.name().into(),
            })
            .collect();
        if !spans.is_empty() {
            line.insert("spans".to_owned(), spans.into());
        }
        if let Some(trace) = current_trace() {
            let text = trace.to_string();
            // The `traceparent` format is `version-trace-span-flags`.
            for (key, id) in ["trace_id", "span_id"].into_iter().zip(text.split('-').skip(1)) {
                line.insert(key.to_owned(), id.into());
            }
        }
        writeln!(writer, "{}", Value::from(line))
    }
}

/// Returns a JSON object with the keys that every log line has.
fn object(level: Level, target: &str, message: &Value) -> Map<String, Value> {
    let mut time = String::new();
    // If formatting the time fails, leave it empty.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let pairs = [
        ("time", time.into()),
        ("level", level.as_str().into()),
        ("target", target.into()),
        (MESSAGE, message.clone()),
    ];
    pairs.map(|(key, value)| (key.to_owned(), value)).into_iter().collect()
}

/// Formats a JSON log line for a message that is not a `tracing` event.
pub(super) fn line(level: Level, message: &str) -> String {
    format!("{}\n", Value::from(object(level, "phalanx::log", &message.into())))
}

/// Collects the fields of a `tracing` event as JSON values.
#[derive(Default)]
struct Fields(Map<String, Value>);

impl Fields {
    fn put(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value);
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        self.put(field, value.to_string());
    }
}

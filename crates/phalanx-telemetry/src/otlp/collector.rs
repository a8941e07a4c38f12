//! Exports spans to the collector in batches, and logs each outage once.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use super::client::{LastReply, Reply};
use super::queue::Dropped;

pub(super) struct Collector {
    pub(super) exporter: SpanExporter,
    /// The collector's URL without credentials, for log messages.
    pub(super) endpoint: String,
    pub(super) last_reply: LastReply,
    pub(super) batch_max: usize,
    /// How long a span waits for its batch to fill.
    pub(super) delay: Duration,
    pub(super) dropped: Dropped,
    /// Notified when the exporter is closed.
    pub(super) shutdown: Arc<Notify>,
}

/// The state that keeps warnings about dropped spans from repeating.
#[derive(Default)]
struct LogState {
    /// The number of dropped spans at the last log message.
    dropped: u64,
    /// Whether an outage was logged and has not ended yet.
    is_outage: bool,
    /// Whether a partial rejection was logged.
    has_rejected: bool,
}

impl Collector {
    /// Exports batches until shutdown, and then flushes the queue.
    pub(super) async fn run(self, mut spans: mpsc::Receiver<SpanData>) {
        let (mut logged, mut is_running) = (LogState::default(), true);
        while is_running {
            let mut batch = Vec::new();
            is_running = tokio::select! {
                biased;
                () = self.shutdown.notified() => false,
                is_running = self.gather(&mut spans, &mut batch) => is_running,
            };
            self.send(batch, &mut logged).await;
        }
        spans.close();
        loop {
            let mut batch = Vec::new();
            if spans.recv_many(&mut batch, self.batch_max).await == 0 {
                return;
            }
            self.send(batch, &mut logged).await;
        }
    }

    /// Waits for one span, and then up to the batch delay for more. Returns `false` if the queue is closed.
    /// If the future is dropped, the received spans stay in `batch`.
    async fn gather(&self, spans: &mut mpsc::Receiver<SpanData>, batch: &mut Vec<SpanData>) -> bool {
        if spans.recv_many(batch, self.batch_max).await == 0 {
            return false;
        }
        let fill = async {
            while batch.len() < self.batch_max
                && spans.recv_many(batch, self.batch_max - batch.len()).await > 0
            {}
        };
        // On timeout, export the partial batch.
        let _ = timeout(self.delay, fill).await;
        true
    }

    async fn send(&self, batch: Vec<SpanData>, logged: &mut LogState) {
        if batch.is_empty() {
            return;
        }
        let spans = batch.len();
        let result = self.exporter.export(batch).await;
        let Reply { rejected, message } = self.last_reply.replace(Reply::default());
        let rejected = rejected.min(spans);
        self.dropped.add(if result.is_err() { spans } else { rejected });
        let (collector, dropped) = (&self.endpoint, self.dropped.count());
        match result {
            Err(error) if !logged.is_outage => {
                let error = if message.is_empty() { error.to_string() } else { message };
                tracing::warn!(
                    collector,
                    error,
                    dropped,
                    "cannot export spans to the collector; dropping them until it recovers"
                );
                logged.is_outage = true;
            }
            Err(_) => {}
            Ok(()) if logged.is_outage => {
                tracing::info!(collector, dropped, "the collector accepts spans again");
                (logged.dropped, logged.is_outage) = (dropped, false);
            }
            Ok(()) if rejected > 0 || !message.is_empty() => {
                if !logged.has_rejected {
                    let reason = message;
                    tracing::warn!(
                        collector,
                        rejected,
                        reason,
                        "the collector rejected spans, or warned about them"
                    );
                }
                (logged.dropped, logged.has_rejected) = (dropped, true);
            }
            Ok(()) if dropped > 0 && logged.dropped == 0 => {
                tracing::warn!(
                    collector,
                    dropped,
                    "spans are produced faster than the collector accepts them; some are dropped"
                );
                logged.dropped = dropped;
            }
            Ok(()) => {}
        }
    }
}

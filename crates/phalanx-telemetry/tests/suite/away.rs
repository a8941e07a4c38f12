//! Tests that an unreachable, failing or unresponsive collector costs a node only its spans.

#![cfg(feature = "otlp")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use opentelemetry::trace::{Tracer as _, TracerProvider as _};
use phalanx_base::Entropy;
use phalanx_telemetry::Otlp;
use test_kit::{free_port, poll_async};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

/// A deterministic entropy source that yields increasing bytes.
#[derive(Default)]
struct Counting(AtomicU8);

impl Entropy for Counting {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.iter_mut().for_each(|byte| *byte = self.0.fetch_add(1, Ordering::Relaxed).max(1));
    }
}

fn start(port: u16, more: &[(&str, &str)]) -> Otlp {
    let endpoint = format!("http://127.0.0.1:{port}");
    let variables =
        [&[("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()), ("OTEL_BSP_SCHEDULE_DELAY", "1")], more];
    let variables = variables.concat().into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    Otlp::from_variables(variables, [], Arc::new(Counting::default())).unwrap().unwrap()
}

fn emit_spans(otlp: &Otlp, spans: usize) {
    let tracer = otlp.provider().tracer("test");
    (0..spans).for_each(|_| drop(tracer.start("span")));
}

/// Starts a mock collector that sends `answer` once on each connection, or never responds if it is `None`.
/// Returns its port.
async fn collector(answer: Option<&'static str>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            if let Some(answer) = answer {
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
            }
            // Closing a socket with unread data would reset the connection.
            open.push(stream);
        }
    });
    port
}

#[tokio::test]
async fn rejected_spans_are_dropped_and_counted() {
    let refusing =
        collector(Some("HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")).await;
    for port in [free_port(), refusing] {
        let otlp = start(port, &[("OTEL_EXPORTER_OTLP_TIMEOUT", "200")]);
        emit_spans(&otlp, 3);
        poll_async(Duration::from_secs(20), "the spans are dropped", async || otlp.dropped() >= 3)
            .await
            .unwrap();
        otlp.close(Duration::from_secs(1)).await;
    }
}

#[tokio::test]
async fn partial_rejections_are_counted_and_a_timeout_of_zero_is_unlimited() {
    // The body is `partial_success { rejected_spans: 2 }`.
    let answer = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\nconnection: close\r\n\r\n\x0a\x02\x08\x02";
    let more = [("OTEL_EXPORTER_OTLP_TIMEOUT", "0"), ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")];
    let otlp = start(collector(Some(answer)).await, &more);
    emit_spans(&otlp, 3);
    poll_async(Duration::from_secs(20), "the export ends", async || otlp.dropped() > 0).await.unwrap();
    assert_eq!(otlp.dropped(), 2);
}

#[tokio::test]
async fn unresponsive_collector_blocks_neither_spans_nor_shutdown() {
    let otlp = start(
        collector(None).await,
        &[("OTEL_BSP_MAX_QUEUE_SIZE", "8"), ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "2")],
    );
    // `emit_spans` does not yield, so the export task cannot take a span from the queue meanwhile.
    emit_spans(&otlp, 20);
    assert_eq!(otlp.dropped(), 12);
    timeout(Duration::from_secs(20), otlp.close(Duration::from_millis(50))).await.unwrap();
}

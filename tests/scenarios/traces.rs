//! A call forms one trace, from the caller through the worker's owner to the worker. The task's events belong
//! to the same trace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use phalanx::{
    EventContext, EventHandler, JobClass, JobHandler, Nothing, RequestContext, SystemEntropy, TaskContext,
    TaskError, TraceParent, WorkerHandle,
};
use phalanx_telemetry::Otlp;
use prost::Message;
use tests::{Cluster, until};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A job class whose handlers return their current trace context.
struct Traced;

impl JobClass for Traced {
    const NAME: &'static str = "trip";
    const VERSION: u32 = 1;
    type Request = ();
    type Reply = Option<String>;
    type Task = ();
    type Output = Option<String>;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = u32;
    type Error = Nothing;
}

#[derive(Clone, Default)]
struct TracedHandler {
    /// The number of events that the control nodes have handled: with a trace context, then without one.
    counts: Arc<[AtomicU64; 2]>,
}

impl TracedHandler {
    fn count_event(&self, cx: &EventContext) {
        self.counts[usize::from(cx.trace().is_none())].fetch_add(1, Ordering::Relaxed);
    }

    fn event_counts(&self) -> [u64; 2] {
        [0, 1].map(|at| self.counts[at].load(Ordering::Relaxed))
    }
}

impl JobHandler<Traced> for TracedHandler {
    async fn request(&self, cx: RequestContext, (): ()) -> Result<Option<String>, Nothing> {
        assert_eq!(cx.trace(), phalanx::current_trace());
        Ok(cx.trace().map(|trace| trace.to_string()))
    }

    async fn task(&self, cx: TaskContext<Traced>, (): ()) -> Result<Option<String>, Nothing> {
        cx.emit(7).await.unwrap();
        Ok(cx.trace().map(|trace| trace.to_string()))
    }
}

impl EventHandler<Traced> for TracedHandler {
    type State = ();

    async fn event(&self, cx: &EventContext, (): &mut (), _: u32) {
        self.count_event(cx);
    }

    async fn ended(&self, cx: &EventContext, (): &mut (), _: Result<Option<String>, TaskError<Nothing>>) {
        self.count_event(cx);
    }
}

/// A span as decoded by the collector.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CollectedSpan {
    node: String,
    name: String,
    kind: SpanKind,
    trace: Vec<u8>,
    parent: Vec<u8>,
}

/// A minimal OTLP collector. It decodes spans with the official protobuf types and stores them by span ID.
#[derive(Clone, Default)]
struct Collector(watch::Sender<BTreeMap<Vec<u8>, CollectedSpan>>);

impl Collector {
    async fn start() -> (Self, String) {
        let (collector, listener) = (Self::default(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let address = format!("http://{}", listener.local_addr().unwrap());
        let own = collector.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(own.clone().serve(stream));
            }
        });
        (collector, address)
    }

    /// Serves consecutive HTTP requests on one connection.
    async fn serve(self, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        loop {
            let (mut head, mut length) = (String::new(), 0);
            while !head.ends_with("\r\n\r\n") {
                let before = head.len();
                if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                    return;
                }
                if let Some(value) = head[before..].to_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().unwrap();
                }
            }
            assert!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
            let mut body = vec![0; length];
            stream.read_exact(&mut body).await.unwrap();
            self.store(ExportTraceServiceRequest::decode(&body[..]).unwrap());
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        }
    }

    fn store(&self, request: ExportTraceServiceRequest) {
        for resource in request.resource_spans {
            let node = text(&resource.resource.unwrap().attributes, "service.instance.id");
            for span in resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                let (name, kind, trace, parent) =
                    (span.name.clone(), span.kind(), span.trace_id, span.parent_span_id);
                let collected = CollectedSpan { node: node.clone(), name, kind, trace, parent };
                self.0.send_modify(|spans| drop(spans.insert(span.span_id, collected)));
            }
        }
    }

    /// Returns the node, name and kind of `span` and of each ancestor below [`ROOT`].
    fn ancestry(&self, span: &[u8]) -> Vec<(String, String, SpanKind)> {
        let (spans, mut at, mut ancestry) = (self.0.borrow(), span.to_vec(), Vec::new());
        while let Some(collected) = spans.get(&at) {
            ancestry.push((collected.node.clone(), collected.name.clone(), collected.kind));
            at.clone_from(&collected.parent);
        }
        assert!(ancestry.is_empty() || at == ROOT.1, "the parent of {ancestry:?} is missing");
        ancestry
    }

    fn named(&self, name: &str) -> Vec<Vec<u8>> {
        let spans = self.0.borrow();
        spans.iter().filter(|(_, collected)| collected.name == name).map(|(id, _)| id.clone()).collect()
    }
}

fn text(attributes: &[KeyValue], key: &str) -> String {
    let found = attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|attribute| attribute.value.clone()?.value) {
        Some(Value::StringValue(text)) => text,
        other => panic!("{key} is {other:?}"),
    }
}

/// The trace ID and span ID of the application's span, which is the parent of all calls.
const ROOT: ([u8; 16], [u8; 8]) = ([0x11; 16], [0x22; 8]);

/// Two control nodes and a worker, each with its own tracer.
struct Fixture {
    cluster: Cluster,
    collector: Collector,
    handler: TracedHandler,
    spans: Vec<Otlp>,
}

const WORKER: &str = "traced-w";
const CONTROLS: [&str; 2] = ["traced-c1", "traced-c2"];

impl Fixture {
    /// Starts the cluster, whose worker has the wire version `wire`.
    async fn start(wire: u16) -> Self {
        let (collector, address) = Collector::start().await;
        let (mut cluster, handler) = (Cluster::start(&[], &[]).await, TracedHandler::default());
        let mut spans = Vec::new();
        let mut tracer = |node: &str| {
            let variables =
                [("OTEL_EXPORTER_OTLP_ENDPOINT", address.as_str()), ("OTEL_BSP_SCHEDULE_DELAY", "20")];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let attributes = [("service.instance.id", node.to_owned())];
            let otlp =
                Otlp::from_variables(variables, attributes, Arc::new(SystemEntropy::new())).unwrap().unwrap();
            let tracer = otlp.tracer();
            spans.push(otlp);
            tracer
        };
        for name in CONTROLS {
            let builder =
                cluster.control_builder(name).events::<Traced>(handler.clone()).tracer(tracer(name));
            cluster.adopt_control(builder.start().await.unwrap());
        }
        let builder = cluster.worker_builder(WORKER).job::<Traced>(handler.clone()).tracer(tracer(WORKER));
        cluster.adopt_worker(builder.speaking(wire).start().await.unwrap());
        cluster.formed().await;
        Self { cluster, collector, handler, spans }
    }

    /// Returns a handle to the worker through the control node that does not host it, in the trace of
    /// [`ROOT`].
    fn worker(&self) -> WorkerHandle {
        let root = TraceParent::new(ROOT.0, ROOT.1, true).unwrap();
        self.cluster.through(&self.cluster.non_owner(WORKER), WORKER).in_trace(root)
    }

    async fn end(self) {
        self.cluster.shutdown().await;
        assert_eq!(self.spans.iter().map(Otlp::dropped).sum::<u64>(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_call_and_its_events_form_one_trace() {
    let fixture = Fixture::start(5).await;
    let [owner, caller] = fixture.cluster.owner_and_non_owner(WORKER);
    let worker = fixture.worker();
    let seen: TraceParent = worker.request::<Traced>(()).await.unwrap().unwrap().parse().unwrap();
    let task = worker.start::<Traced>(()).await.unwrap();
    let begun: TraceParent = task.output().await.unwrap().unwrap().parse().unwrap();
    assert_eq!([seen, begun].map(|trace| trace.trace_id()), [ROOT.0; 2]);
    until("the events are handled", async || fixture.handler.event_counts() == [2, 0]).await;

    // Expect 11 spans: two for the task's events, one for its end, three for each of two calls, and two for
    // the output request, which has no handler span.
    until("the collector has the trace", async || fixture.collector.0.borrow().len() == 11).await;
    let span = |node: &str, name: &str, kind| (node.to_owned(), name.to_owned(), kind);
    let call = |name| {
        [
            span(WORKER, name, SpanKind::Server),
            span(&owner, name, SpanKind::Internal),
            span(&caller, name, SpanKind::Client),
        ]
    };
    assert_eq!(fixture.collector.ancestry(&seen.span_id()), call("request trip"));
    assert_eq!(fixture.collector.ancestry(&begun.span_id()), call("start trip"));
    let below = |last| [&[last][..], &call("start trip")].concat();
    let events = fixture.collector.named("event trip");
    assert_eq!(events.len(), 2);
    for event in events {
        assert_eq!(fixture.collector.ancestry(&event), below(span(&owner, "event trip", SpanKind::Consumer)));
    }
    let [ended] = &fixture.collector.named("ended trip")[..] else {
        panic!("the task should end exactly once")
    };
    assert_eq!(fixture.collector.ancestry(ended), below(span(WORKER, "ended trip", SpanKind::Internal)));
    assert!(fixture.collector.0.borrow().values().all(|collected| collected.trace == ROOT.0));
    fixture.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_node_breaks_trace_but_not_calls() {
    // The trace context is lost between the owner and the worker.
    let (fixture, spans) = (Fixture::start(4).await, 6);
    let worker = fixture.worker();
    assert_eq!(worker.request::<Traced>(()).await.unwrap(), None);
    let task = worker.start::<Traced>(()).await.unwrap();
    assert_eq!(task.output().await.unwrap(), None);
    until("the events are handled", async || fixture.handler.event_counts() == [0, 2]).await;
    // The spans before the break are still exported.
    until("the collector has the partial trace", async || fixture.collector.0.borrow().len() == spans).await;
    for span in fixture.collector.0.borrow().keys() {
        assert!(fixture.collector.ancestry(span).len() <= spans / 3);
    }
    fixture.end().await;
}

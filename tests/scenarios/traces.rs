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
struct Trip;

impl JobClass for Trip {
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
struct Traveller {
    /// The number of events that the control nodes have handled: with a trace context, then without one.
    heard: Arc<[AtomicU64; 2]>,
}

impl Traveller {
    fn hear(&self, cx: &EventContext) {
        self.heard[usize::from(cx.trace().is_none())].fetch_add(1, Ordering::Relaxed);
    }

    fn heard(&self) -> [u64; 2] {
        [0, 1].map(|at| self.heard[at].load(Ordering::Relaxed))
    }
}

impl JobHandler<Trip> for Traveller {
    async fn request(&self, cx: RequestContext, (): ()) -> Result<Option<String>, Nothing> {
        assert_eq!(cx.trace(), phalanx::current_trace());
        Ok(cx.trace().map(|trace| trace.to_string()))
    }

    async fn task(&self, cx: TaskContext<Trip>, (): ()) -> Result<Option<String>, Nothing> {
        cx.emit(7).await.unwrap();
        Ok(cx.trace().map(|trace| trace.to_string()))
    }
}

impl EventHandler<Trip> for Traveller {
    type State = ();

    async fn event(&self, cx: &EventContext, (): &mut (), _: u32) {
        self.hear(cx);
    }

    async fn ended(&self, cx: &EventContext, (): &mut (), _: Result<Option<String>, TaskError<Nothing>>) {
        self.hear(cx);
    }
}

/// A span as decoded by the collector.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Told {
    node: String,
    name: String,
    kind: SpanKind,
    trace: Vec<u8>,
    parent: Vec<u8>,
}

/// A minimal OTLP collector. It decodes spans with the official protobuf types and stores them by span ID.
#[derive(Clone, Default)]
struct Collector(watch::Sender<BTreeMap<Vec<u8>, Told>>);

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
            self.take(ExportTraceServiceRequest::decode(&body[..]).unwrap());
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        }
    }

    fn take(&self, request: ExportTraceServiceRequest) {
        for of_node in request.resource_spans {
            let node = text(&of_node.resource.unwrap().attributes, "service.instance.id");
            for span in of_node.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                let (name, kind, trace, parent) =
                    (span.name.clone(), span.kind(), span.trace_id, span.parent_span_id);
                let told = Told { node: node.clone(), name, kind, trace, parent };
                self.0.send_modify(|spans| drop(spans.insert(span.span_id, told)));
            }
        }
    }

    /// Returns the node, name and kind of `span` and of each ancestor below [`ROOT`].
    fn way(&self, span: &[u8]) -> Vec<(String, String, SpanKind)> {
        let (spans, mut at, mut way) = (self.0.borrow(), span.to_vec(), Vec::new());
        while let Some(told) = spans.get(&at) {
            way.push((told.node.clone(), told.name.clone(), told.kind));
            at.clone_from(&told.parent);
        }
        assert!(way.is_empty() || at == ROOT.1, "the parent of {way:?} is missing");
        way
    }

    fn named(&self, name: &str) -> Vec<Vec<u8>> {
        let spans = self.0.borrow();
        spans.iter().filter(|(_, told)| told.name == name).map(|(id, _)| id.clone()).collect()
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
struct Stage {
    cluster: Cluster,
    collector: Collector,
    traveller: Traveller,
    spans: Vec<Otlp>,
}

const WORKER: &str = "traced-w";
const CONTROLS: [&str; 2] = ["traced-c1", "traced-c2"];

impl Stage {
    /// Starts the cluster. `wire_of` returns the wire version for each node name.
    async fn start(wire_of: impl Fn(&str) -> u16) -> Self {
        let (collector, address) = Collector::start().await;
        let (mut cluster, traveller) = (Cluster::start(&[], &[]).await, Traveller::default());
        let mut spans = Vec::new();
        let mut tracer = |node: &str| {
            let variables =
                [("OTEL_EXPORTER_OTLP_ENDPOINT", address.as_str()), ("OTEL_BSP_SCHEDULE_DELAY", "20")];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let of_node = [("service.instance.id", node.to_owned())];
            let otlp =
                Otlp::from_variables(variables, of_node, Arc::new(SystemEntropy::new())).unwrap().unwrap();
            let tracer = otlp.tracer();
            spans.push(otlp);
            tracer
        };
        for name in CONTROLS {
            let builder =
                cluster.control_builder(name).events::<Trip>(traveller.clone()).tracer(tracer(name));
            cluster.adopt_control(builder.speaking(wire_of(name)).start().await.unwrap());
        }
        let builder = cluster.worker_builder(WORKER).job::<Trip>(traveller.clone()).tracer(tracer(WORKER));
        cluster.adopt_worker(builder.speaking(wire_of(WORKER)).start().await.unwrap());
        cluster.formed().await;
        Self { cluster, collector, traveller, spans }
    }

    /// Returns a handle to the worker through the control node that does not host it, in the trace of
    /// [`ROOT`].
    fn worker(&self) -> WorkerHandle {
        let root = TraceParent::new(ROOT.0, ROOT.1, true).unwrap();
        self.cluster.through(&self.cluster.bystander(WORKER), WORKER).in_trace(root)
    }

    async fn end(self) {
        self.cluster.shutdown().await;
        assert_eq!(self.spans.iter().map(Otlp::dropped).sum::<u64>(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_over_three_nodes_is_one_trace_and_its_events_come_back_in_it() {
    let stage = Stage::start(|_| 5).await;
    let [owner, caller] = stage.cluster.both_ways(WORKER);
    let worker = stage.worker();
    let seen: TraceParent = worker.request::<Trip>(()).await.unwrap().unwrap().parse().unwrap();
    let task = worker.start::<Trip>(()).await.unwrap();
    let begun: TraceParent = task.output().await.unwrap().unwrap().parse().unwrap();
    assert_eq!([seen, begun].map(|trace| trace.trace_id()), [ROOT.0; 2]);
    until("the events are handled", async || stage.traveller.heard() == [2, 0]).await;

    // Two spans for the task's events, one for its end, and three for each of two calls. The request for the
    // output has no handler span.
    until("the collector has the trace", async || stage.collector.0.borrow().len() == 11).await;
    let part = |node: &str, name: &str, kind| (node.to_owned(), name.to_owned(), kind);
    let call = |name| {
        [
            part(WORKER, name, SpanKind::Server),
            part(&owner, name, SpanKind::Internal),
            part(&caller, name, SpanKind::Client),
        ]
    };
    assert_eq!(stage.collector.way(&seen.span_id()), call("request trip"));
    assert_eq!(stage.collector.way(&begun.span_id()), call("start trip"));
    let below = |last| [&[last][..], &call("start trip")].concat();
    let events = stage.collector.named("event trip");
    assert_eq!(events.len(), 2);
    for event in events {
        assert_eq!(stage.collector.way(&event), below(part(&owner, "event trip", SpanKind::Consumer)));
    }
    let [ended] = &stage.collector.named("ended trip")[..] else {
        panic!("the task should end exactly once")
    };
    assert_eq!(stage.collector.way(ended), below(part(WORKER, "ended trip", SpanKind::Internal)));
    assert!(stage.collector.0.borrow().values().all(|told| told.trace == ROOT.0));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_an_earlier_version_breaks_the_trace_and_nothing_else() {
    // The trace context is lost either between the two control nodes, or between the owner and the worker.
    for (earlier, spans) in [(CONTROLS[0], 3), (CONTROLS[1], 3), (WORKER, 6)] {
        let stage = Stage::start(|name| if name == earlier { 4 } else { 5 }).await;
        let worker = stage.worker();
        assert_eq!(worker.request::<Trip>(()).await.unwrap(), None);
        let task = worker.start::<Trip>(()).await.unwrap();
        assert_eq!(task.output().await.unwrap(), None);
        until("the events are handled", async || stage.traveller.heard() == [0, 2]).await;
        // The spans before the break are still exported.
        until("the collector has the partial trace", async || stage.collector.0.borrow().len() == spans)
            .await;
        for span in stage.collector.0.borrow().keys() {
            assert!(stage.collector.way(span).len() <= spans / 3);
        }
        stage.end().await;
    }
}

//! Tests that send operations to a real node over its socket.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use phalanx::{Config, Control, MetricsFormat, OperatorRole, Permissions, Secret, WireRange};
use serde_json::json;

use super::*;
use crate::api::nodes::drain::{DrainNode, WaitForNode};
use crate::api::nodes::{LabelNode, ListNodes, StandbyNode};
use crate::api::{ApiOperation, Text};
use crate::connection::OPERATIONS_SINCE;
use crate::forms::Code;
use crate::{AuditLog, AuditResult, Client, Server, Socket, Visitor};

struct Node {
    directory: tempfile::TempDir,
    control: Control,
    server: Server,
}

impl Node {
    async fn start(wire: u16) -> Self {
        test_kit::start_watchdog();
        test_kit::raise_open_file_limit();
        let builder =
            Control::builder("media", Secret::random()).id("c1").listen("127.0.0.1:0").speaking(wire);
        let control = builder.config(Config::local()).start().await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let socket = Socket::bind(directory.path().join("media.sock")).await.unwrap();
        let server = Server::start_audited(
            &control,
            Some(socket),
            AuditLog::in_folder(directory.path().join("audit")),
        );
        let node = Self { directory, control, server };
        let is_listed = async || {
            node.context().await.invoke(ListNodes::default()).await.unwrap().nodes[0].worker.is_some()
        };
        test_kit::until("the built-in worker is listed", is_listed).await;
        node
    }

    async fn context(&self) -> Context {
        let client = Client::connect_socket(self.directory.path().join("media.sock")).await.unwrap();
        Context::new(client, Arc::default())
    }

    fn name(&self) -> Text<phalanx::NodeId> {
        Text(self.control.id().clone())
    }

    async fn audit(&self) -> Vec<(String, Option<String>, AuditResult)> {
        let entries = self.context().await.calls().await.unwrap().audit_of(self.control.id(), 0, None).await;
        entries.unwrap().into_iter().map(|entry| (entry.action, entry.object, entry.result)).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_authorized_audited_and_counted_once() {
    let node = Node::start(WireRange::SUPPORTED.max).await;
    // This operation makes three requests, of which two would be audited on their own.
    let label = || LabelNode {
        name: node.name(),
        change: vec![Text("gpu".parse().unwrap())],
        until_restart: false,
        reset: false,
    };
    let reader = node.server.door().context(&Visitor::new("reader", Permissions::new(OperatorRole::Read)));
    assert_eq!(reader.invoke(label()).await.unwrap_err().code, Code::Denied);
    let changed = node.context().await.invoke(label()).await.unwrap();
    assert!(changed.labels.unwrap().item("gpu").is_some());
    let entry = |result| ("set_labels".to_owned(), Some("c1".to_owned()), result);
    assert_eq!(node.audit().await, [entry(AuditResult::Denied), entry(AuditResult::Done)]);
    let metrics = MetricsFormat::Prometheus.write(&node.control.metrics().read().await);
    assert!(
        metrics.contains(r#"phalanx_operator_actions_total{action="set_labels",result="done"} 1"#),
        "{metrics}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_parameters_are_refused_unless_they_have_their_default() {
    let node = Node::start(WireRange::SUPPORTED.max).await;
    let cx = node.context().await;
    let error = send(&cx, &StandbyNode::SPEC, json!({"name": "c1", "only_if_idle": true})).await.unwrap_err();
    assert!(error.code == Code::Usage && error.message.contains("only_if_idle"), "{error}");
    assert_eq!(
        node.control.worker(node.control.id()).info().await.unwrap().status,
        phalanx::NodeStatus::Ready
    );
    let defaults = json!({"name": "c1", "only_if_idle": false, "until": null, "except": []});
    let response = send(&cx, &StandbyNode::SPEC, defaults).await.unwrap();
    assert_eq!(response, Some(json!({"node": "c1", "status": "standby"})));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_runs_neither_unknown_operations_nor_those_of_the_caller() {
    let node = Node::start(WireRange::SUPPORTED.max).await;
    for name in ["from_a_later_version", "leave_cluster"] {
        assert_eq!(send(&node.context().await, &Spec::get(name, ""), json!({})).await, Ok(None), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_runs_in_the_client_only_if_the_node_is_older() {
    for (wire, warnings) in [(WireRange::SUPPORTED.max, 0), (OPERATIONS_SINCE - 1, 1)] {
        let node = Node::start(wire).await;
        let (sender, mut notices) = mpsc::channel(64);
        let cx = node.context().await.with_notices(move |notice| sender.try_send(notice).unwrap());
        let drain =
            DrainNode { name: node.name(), deadline: None, force: false, grace: None, persist: false };
        cx.invoke(drain).await.unwrap();
        let wait = || WaitForNode { name: node.name(), stop: false };
        cx.invoke(wait()).await.unwrap();
        let notices: Vec<Notice> = std::iter::from_fn(|| notices.try_recv().ok()).collect();
        assert_eq!(notices.iter().filter(|notice| matches!(notice, Notice::Warning(_))).count(), warnings);
        assert!(matches!(notices.last(), Some(Notice::Progress { json, .. }) if json["status"] == "stopped"));
        // Another client finds the drain only if the node has it.
        assert_eq!(node.context().await.invoke(wait()).await.is_ok(), warnings == 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_whose_control_node_is_gone_is_resumed() {
    let node = Node::start(WireRange::SUPPORTED.max).await;
    let (name, drains) = (node.control.id(), node.control.worker_drains());
    let worker = node.control.worker(name);
    worker.drain().await.unwrap();
    let generation = worker.info().await.unwrap().boot.generation;
    drains.begin(name, generation, &"gone".parse().unwrap(), 0, Some(0)).await.unwrap();
    test_kit::until("the drain has ended", async || drains.get(name).unwrap().runner.is_none()).await;
    assert_eq!(worker.info().await.unwrap().status, phalanx::NodeStatus::Stopped);
}

#[tokio::test]
async fn a_response_may_be_larger_than_a_reply() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.sock");
    let listener = tokio::net::UnixListener::bind(&path).unwrap();
    let cx = Context::new(Client::connect_socket(&path).await.unwrap(), Arc::default());
    let mut channel = Channel::node_end(listener.accept().await.unwrap().0);
    let large = Value::from("é\n".repeat(crate::REPLY_BYTES_MAX));
    let answer = async {
        channel.deliver(ReplyV2::Output(Bytes::new()).encode()).await.unwrap();
        write(&mut channel, &Line::Notice(json!({"from_a_later_version": 1}))).await.unwrap();
        write(&mut channel, &Line::Response(large.clone())).await.unwrap();
    };
    let (response, ()) = tokio::join!(send(&cx, &ListNodes::SPEC, json!({})), answer);
    assert!(response == Ok(Some(large)));
}

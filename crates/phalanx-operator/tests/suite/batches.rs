//! Tests of batches from programs that are not nodes: permissions, the audit log, bulk data and failover.

use bytes::Bytes;
use phalanx::{
    BatchError, BatchErrorKind, BatchState, Batches, Config, Control, JobHandler, NodeStatus, OperatorRole,
    Permissions, Secret, StaticPeers, TaskContext, Worker,
};
use phalanx_base::fields::UnknownField;
use phalanx_batch::internal::{Change, Filter, Items, Request, Response, Spec, Start};
use phalanx_jobs::items::{BatchId, Item};
use phalanx_jobs::wire::ClassId;
use phalanx_operator::{AuditResult, Client, Denied, Door, Operated, Server, Socket, Visitor};

use crate::operators::Cluster;

phalanx::job_class! { struct Repeat = "repeat", version 1 { task: (String, u32) => String, error: String } }

/// Repeats a text, and fails for the count 0.
impl JobHandler<Repeat> for Repeat {
    async fn task(&self, _: TaskContext<Repeat>, (text, count): (String, u32)) -> Result<String, String> {
        if count == 0 { Err(format!("no {text}")) } else { Ok(text.repeat(count as usize)) }
    }
}

fn items(counts: impl IntoIterator<Item = u32>) -> Vec<(String, u32)> {
    counts.into_iter().map(|count| ("private".to_owned(), count)).collect()
}

async fn worker(cluster: &Cluster) -> Worker {
    test_kit::start_watchdog();
    test_kit::raise_open_file_limit();
    let worker = Worker::builder("media", cluster.secret.worker_credential()).id("w").listen("127.0.0.1:0");
    let worker = worker.discover(StaticPeers::new(cluster.controls.iter().map(Control::local_addr)));
    let worker = worker.config(Config::local()).job::<Repeat>(Repeat).start().await.unwrap();
    worker.wait_for(NodeStatus::Ready).await;
    worker
}

pub(crate) async fn batches_of(cluster: &Cluster, name: &str, permissions: Permissions) -> Batches {
    let login = cluster.login(name, permissions).await;
    cluster.connect_to(&cluster.controls[0], &login).await.batches()
}

#[track_caller]
pub(crate) fn assert_denied<T>(result: Result<T, BatchError>) {
    assert_eq!(result.err().map(|error| error.kind()), Some(BatchErrorKind::Denied));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_submitter_or_an_admin_changes_a_batch() {
    let cluster = Cluster::start(1).await;
    let (_worker, run) = (worker(&cluster).await, Permissions::new(OperatorRole::Run));
    let owner = batches_of(&cluster, "ann", run.clone()).await;
    let id = owner.batch::<Repeat>(items([1])).name("queue").queue().submit().await.unwrap().id();
    let admin = cluster.admin().await.batches();
    admin.batch::<Repeat>(items([1])).name("root").queue().submit().await.unwrap();

    // This name stands for the holders of the cluster's secret in the audit log, and must not own their batches.
    let other = batches_of(&cluster, "secret", run.clone()).await;
    assert_denied(other.attach::<Repeat>("root").await.unwrap().cancel().await);
    for change in
        [Change::Close, Change::Pause, Change::Resume, Change::Cancel, Change::Retry(0), Change::Remove]
    {
        assert_denied(other.call(Request::Change(id, change)).await);
    }
    assert_denied(other.attach::<Repeat>("queue").await.unwrap().add(items([1])).await);
    assert_denied(other.call(Request::PutChunk(id, Bytes::from_static(b"x"))).await);
    let settings = phalanx::BatchSettings::new().priority(1);
    assert_denied(other.attach::<Repeat>("queue").await.unwrap().set(settings.clone()).await);
    owner.attach::<Repeat>("queue").await.unwrap().retry_with(settings).await.unwrap();
    assert_denied(other.call(Request::Renew(id)).await);
    assert_denied(other.call(Request::InputRequests(id)).await);
    assert_denied(other.call(Request::InputRoute(id, "w1".parse().unwrap(), 0)).await);
    assert_denied(other.call(Request::CancelItems { id, indexes: vec![0], kills: true, cursor: 0 }).await);

    // The owner is the operator, whichever way they authenticate.
    let by_token = cluster.servers[0].door().client(Visitor::new("ann", run)).await.unwrap().batches();
    by_token.call(Request::Change(id, Change::Pause)).await.unwrap();
    admin.call(Request::Change(id, Change::Cancel)).await.unwrap();

    let calls = cluster.admin().await.calls().await.unwrap();
    let entries = calls.audit_of(cluster.controls[0].id(), 0, None).await.unwrap();
    for expected in [
        ("ann", "submit_batch", AuditResult::Done),
        ("secret", "remove_batch", AuditResult::Denied),
        ("secret", "add_batch_items", AuditResult::Denied),
        ("ann", "pause_batch", AuditResult::Done),
        ("secret", "cancel_batch", AuditResult::Done),
    ] {
        let mut about =
            entries.iter().filter(|entry| format!("{:?}", entry.object).contains(&id.to_string()));
        assert!(about.any(|it| (&*it.who, &*it.action, it.result) == expected), "{expected:?}: {entries:?}");
    }
    assert!(!format!("{entries:?}").contains("private"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_contents_need_permission_for_the_class() {
    let cluster = Cluster::start(1).await;
    let _worker = worker(&cluster).await;
    let for_class = |class| Permissions::for_classes(OperatorRole::Run, [class]).unwrap();
    let owner = batches_of(&cluster, "ann", for_class("repeat")).await;
    assert_denied(owner.batch::<Repeat>(items([1])).data_set("photos").submit().await);
    let batch = owner.batch::<Repeat>(items([1, 0])).name("mixed").submit().await.unwrap();
    assert_eq!(batch.wait().await, Ok(BatchState::Failed));

    for (name, permissions) in [("reader", Permissions::new(OperatorRole::Read)), ("bob", for_class("other"))]
    {
        let (batches, id) = (batches_of(&cluster, name, permissions).await, batch.id());
        let refused = batches.batch::<Repeat>(items([1])).submit().await.err().unwrap();
        assert!(Denied::of(&refused.to_string()).is_some(), "{refused}");
        let results = |filter| Request::Results { id, cursor: 0, filter, wait: Default::default() };
        let contents = [Filter::Final, Filter::Failed, Filter::Item(0)].map(results);
        for request in
            contents.into_iter().chain([Request::Items(id, vec![0]), Request::GetChunk(id, [0; 32])])
        {
            assert_denied(batches.call(request).await);
        }
        for writes in [false, true] {
            assert_denied(batches.call(Request::Route(Some((id, writes)))).await);
        }
        for request in
            [Request::Find("mixed".to_owned()), Request::List(String::new()), results(Filter::Timings)]
        {
            let response = batches.call(request).await.unwrap();
            assert!(!format!("{response:?}").contains("private"), "{response:?}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn program_submits_and_another_reattaches_across_a_failover() {
    let mut cluster = Cluster::start(3).await;
    let _worker = worker(&cluster).await;
    let socket = cluster.directory.path().join("media.sock");
    let local = Server::start(&cluster.controls[1], Some(Socket::bind(&socket).await.unwrap()));
    // The items exceed the limit of other requests on the socket, and one output takes several chunks.
    let mut tasks = vec![("x".repeat(1_000), 1); 400];
    tasks.push(("large".to_owned(), 120_000));
    let expected: Vec<String> = tasks.iter().map(|(text, count)| text.repeat(*count as usize)).collect();
    let submitter = Client::connect_socket(&socket).await.unwrap().batches();
    submitter.batch::<Repeat>(tasks).name("texts").submit().await.unwrap();
    drop(submitter);

    // This client knows only the first node's address.
    let batch = cluster.admin().await.batches().attach::<Repeat>("texts").await.unwrap();
    assert_eq!(batch.wait().await, Ok(BatchState::Succeeded));
    cluster.servers.remove(0).close().await;
    cluster.controls.remove(0).shutdown().await;
    assert!(batch.outputs().await.unwrap() == expected);
    local.close().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_node_and_worker_refuse_batches_at_once() {
    let list = async |client: Client| client.batches().call(Request::List(String::new())).await;
    let cluster = Cluster::start(1).await;
    assert_eq!(list(cluster.admin().await).await, Ok(Response::List(Vec::new())));
    let (worker, user) = (worker(&cluster).await, Visitor::new("ann", Permissions::new(OperatorRole::Admin)));
    let door = Door::new(Operated::Worker { worker, cluster: "media".into() });
    let refused = list(door.client(user).await.unwrap()).await.unwrap_err();
    assert!(refused.to_string().contains("connect to a control node"), "{refused}");

    let old = Control::builder("old", Secret::random()).listen("127.0.0.1:0").config(Config::local());
    let old = old.speaking(1).start().await.unwrap();
    let socket = cluster.directory.path().join("old.sock");
    let _server = Server::start(&old, Some(Socket::bind(&socket).await.unwrap()));
    let refused = list(Client::connect_socket(&socket).await.unwrap()).await.unwrap_err();
    assert!(
        refused.kind() == BatchErrorKind::Unsupported && refused.to_string().contains("upgrade"),
        "{refused}"
    );
    old.shutdown().await;
    cluster.stop().await;
}

#[cfg(feature = "json")]
#[tokio::test(flavor = "multi_thread")]
async fn operations_page_results_and_report_failures_and_stalls() {
    use std::sync::{Arc, Mutex};

    use phalanx_operator::api::batches::{
        GetBatchLogs, GetBatchTimeline, ListBatchResults, RemoveBatch, WaitBatch,
    };
    use phalanx_operator::api::cluster::ListFindings;
    use phalanx_operator::api::{Context, Notice};
    use phalanx_operator::forms::Code;

    let cluster = Cluster::start(1).await;
    let (worker, next) = (worker(&cluster).await, Arc::new(Mutex::new(None)));
    let noted = next.clone();
    let cx = Context::new(cluster.admin().await, Arc::default()).with_notices(move |notice| {
        if let Notice::Page { next, .. } = notice {
            *noted.lock().unwrap() = next;
        }
    });
    let name = || "counts".to_owned();
    cx.batches().batch::<Repeat>(items(0..50)).name(name()).submit().await.unwrap();
    let view = cx.invoke(WaitBatch { name: name(), timeout: None }).await.unwrap();
    assert_eq!((&*view.state, view.succeeded, view.failed, view.running), ("failed", 49, 1, Some(0)));
    assert_eq!((&*view.failures[0].cause, &view.failures[0].items[..]), ("handler error", &[1][..]));

    let mut numbers = Vec::new();
    while numbers.is_empty() || next.lock().unwrap().is_some() {
        let after = next.lock().unwrap().take();
        let page = cx.invoke(ListBatchResults { name: name(), failed: false, after, limit: Some(7) }).await;
        numbers.extend(page.unwrap().iter().map(|result| result.attempt.item));
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=50).collect::<Vec<_>>());
    assert_eq!(
        cx.invoke(GetBatchTimeline { running: false, name: name(), limit: Some(30) }).await.unwrap().len(),
        30
    );
    let logs = async |item| cx.invoke(GetBatchLogs { name: name(), item }).await.map_err(|error| error.code);
    assert_eq!(logs(1).await.unwrap()[0].attempt.outcome, "failed");
    assert_eq!((logs(0).await.err(), logs(51).await.err()), (Some(Code::NotFound), Some(Code::NotFound)));
    cx.invoke(RemoveBatch { name: name() }).await.unwrap();
    assert_eq!(logs(1).await.err(), Some(Code::NotFound));

    let queue = cx.batches().batch::<Repeat>([]).name("queue").queue().submit().await.unwrap();
    let is_stalled = async || {
        cx.invoke(ListFindings {}).await.unwrap().iter().any(|finding| finding.finding == "batch-stalled")
    };
    assert!(!is_stalled().await, "an empty queue is healthy");
    worker.shutdown().await;
    queue.add(items([1])).await.unwrap();
    test_kit::until("the batch is reported", is_stalled).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_runs_with_an_unknown_optional_field_but_not_with_a_critical_one() {
    let cluster = Cluster::start(1).await;
    let _worker = worker(&cluster).await;
    let batches = batches_of(&cluster, "ann", Permissions::new(OperatorRole::Run)).await;
    let mut spec = Box::new(Spec::new("later".to_owned(), ClassId { name: "repeat".into(), version: 1 }));
    spec.fields.set(&UnknownField::<false>).unwrap();
    let item = Item::new(vec![postcard::to_vec(&("a", 2_u32)).unwrap().into()], None);
    let (items, start) = (Items::List(vec![item]), Some(Start { is_open: false }));
    batches.call(Request::Create { id: BatchId(1), spec: spec.clone(), items, start }).await.unwrap();
    assert_eq!(batches.attach::<Repeat>("later").await.unwrap().outputs().await.unwrap(), ["aa"]);
    let found = batches.call(Request::Find("later".to_owned())).await;
    assert!(matches!(&found, Ok(Response::Status(status)) if status.spec == *spec), "{found:?}");

    spec.fields.set(&UnknownField::<true>).unwrap();
    for batches in [batches, cluster.controls[0].batches()] {
        let error = batches.call(Request::Check(spec.clone())).await.unwrap_err();
        assert_eq!(error.kind(), BatchErrorKind::Unsupported, "{error}");
    }
    cluster.stop().await;
}

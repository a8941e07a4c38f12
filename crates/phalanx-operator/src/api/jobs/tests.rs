//! Tests of job versions and concurrent changes, against one real node.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;

use futures_util::future::join;
use phalanx::{Config, Control, Count, OperatorRole, Permissions, Secret, WireRange};
use phalanx_base::fields::UnknownField;

use super::*;
use crate::connection::OPERATIONS_SINCE;
use crate::forms::Code;
use crate::{Client, Door, Server, Socket, Visitor};

async fn start(wire: u16) -> Control {
    test_kit::start_watchdog();
    test_kit::raise_open_file_limit();
    let builder = Control::builder("media", Secret::random()).id("c1").listen("127.0.0.1:0");
    builder.speaking(wire).config(Config::local()).start().await.unwrap()
}

fn context(control: &Control, role: OperatorRole) -> Context {
    Door::new(control).context(&Visitor::new("anna", Permissions::new(role)))
}

fn web() -> Text<JobName> {
    Text("web".parse().unwrap())
}

async fn apply(cx: &Context, program: &str, if_version: Option<u64>) -> Result<JobVersion, ApiError> {
    let file = format!("name = \"web\"\ncount = 1\nwhere = \"absent\"\n[process]\nprogram = \"{program}\"\n");
    cx.clone().with_body(file.into()).invoke(ApplyJob { if_version }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_several_conditional_changes_wins() {
    let control = start(WireRange::SUPPORTED.max).await;
    let cx = context(&control, OperatorRole::Run);
    assert!(apply(&cx, "a", Some(1)).await.unwrap_err().message.contains("does not exist"));
    for version in [0, 1] {
        let programs: Vec<String> = (0..8).map(|index| format!("p{version}-{index}")).collect();
        let results = join_all(programs.iter().map(|program| apply(&cx, program, Some(version)))).await;
        assert_eq!(results.iter().flatten().map(|job| job.version).collect::<Vec<_>>(), [version + 1]);
        assert!(results.iter().filter_map(|result| result.as_ref().err()).all(|it| it.code == Code::Failed));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scaling_keeps_a_concurrent_update() {
    let control = start(WireRange::SUPPORTED.max).await;
    let cx = context(&control, OperatorRole::Run);
    apply(&cx, "first", None).await.unwrap();
    for round in 0..10 {
        let program = format!("v{round}");
        let scale = cx.invoke(ScaleJob { name: web(), to: 2 + round });
        let (applied, scaled) = join(apply(&cx, &program, None), scale).await;
        assert_ne!(applied.unwrap().version, scaled.unwrap().version);
        assert_eq!(cx.invoke(DescribeJob { name: web() }).await.unwrap().program, [program]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_read_and_apply_does_not_overwrite_a_concurrent_change() {
    let control = start(WireRange::SUPPORTED.max).await;
    let cx = context(&control, OperatorRole::Run);
    apply(&cx, "a", None).await.unwrap();
    let mut client =
        Door::new(&control).client(Visitor::new("anna", Permissions::new(OperatorRole::Run))).await.unwrap();
    let scaled = |spec| JobSpec { count: Count::Exactly(5), ..spec };

    let outdated = client.job(web().0).await.unwrap().spec;
    apply(&cx, "b", None).await.unwrap();
    let error = client.apply_job(scaled(outdated.clone())).await.unwrap_err();
    assert!(error.to_string().contains("another command changed job web"), "{error}");

    let current = client.job(web().0).await.unwrap().spec;
    assert_eq!(client.apply_job(scaled(current)).await.unwrap().version, 3);
    // Without a preceding read, the request is unconditional.
    assert_eq!(client.apply_job(outdated).await.unwrap().version, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_skips_restarts_and_history_hides_the_task_from_readers() {
    let control = start(WireRange::SUPPORTED.max).await;
    let cx = context(&control, OperatorRole::Run);
    let roll_back = async |to| cx.invoke(RollBackJob { name: web(), to }).await;
    assert_eq!(cx.invoke(GetJobHistory { name: web() }).await.unwrap_err().code, Code::NotFound);
    apply(&cx, "hunter2", None).await.unwrap();
    assert_eq!(roll_back(None).await.unwrap_err().code, Code::NotFound);
    apply(&cx, "b", None).await.unwrap();
    cx.invoke(RestartJob { name: web() }).await.unwrap();

    let restored = roll_back(None).await.unwrap();
    assert_eq!((restored.version, restored.restored), (4, Some(1)));
    assert!(roll_back(Some(1)).await.unwrap().unchanged);
    assert_eq!(roll_back(Some(9)).await.unwrap_err().code, Code::NotFound);

    let history = cx.invoke(GetJobHistory { name: web() }).await.unwrap();
    let changes: Vec<&str> = history.iter().filter_map(|entry| entry.change.as_deref()).collect();
    assert_eq!(changes, ["new-task", "restarted", "new-task", "created"]);
    assert_eq!(history[0].program, ["hunter2"]);
    let hidden = context(&control, OperatorRole::Read).invoke(GetJobHistory { name: web() }).await.unwrap();
    assert!(!format!("{hidden:?}").contains("hunter2"), "{hidden:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn older_node_applies_a_job_but_refuses_a_condition() {
    let control = start(OPERATIONS_SINCE - 1).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("media.sock");
    let _server = Server::start(&control, Some(Socket::bind(&path).await.unwrap()));
    let cx = Context::new(Client::connect_socket(&path).await.unwrap(), Arc::default());
    assert_eq!(apply(&cx, "a", None).await.unwrap().version, 1);
    assert_eq!(cx.invoke(ScaleJob { name: web(), to: 2 }).await.unwrap().version, 2);
    let error = apply(&cx, "b", Some(2)).await.unwrap_err();
    assert!(error.code == Code::Unsupported && error.message.contains("upgrade it"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_optional_field_survives_changes_and_a_critical_one_is_refused() {
    let control = start(WireRange::SUPPORTED.max).await;
    let (cx, jobs, name) = (context(&control, OperatorRole::Run), control.jobs(), web().0);
    apply(&cx, "a", None).await.unwrap();
    let mut client =
        Door::new(&control).client(Visitor::new("anna", Permissions::new(OperatorRole::Run))).await.unwrap();
    let plain = client.job(name.clone()).await.unwrap().spec;
    let mut spec = plain.clone();
    spec.preferences.job_fields.set(&UnknownField::<false>).unwrap();
    assert_eq!(serde_json::to_string(&spec).unwrap(), serde_json::to_string(&plain).unwrap());
    client.apply_job(spec.clone()).await.unwrap();

    cx.invoke(ScaleJob { name: web(), to: 2 }).await.unwrap();
    jobs.restart(&name).await.unwrap();
    let read = client.job(name.clone()).await.unwrap().spec;
    assert_eq!(read.preferences, plain.preferences, "a released reply has no trailer");
    client.apply_job(JobSpec { stopped: true, ..read }).await.unwrap();
    let has_field =
        jobs.history(&name).into_iter().map(|it| it.spec.with_owner(None).preferences == spec.preferences);
    assert_eq!(has_field.collect::<Vec<_>>(), [true, true, true, true, false]);

    spec.preferences.job_fields.set(&UnknownField::<true>).unwrap();
    assert!(jobs.apply(spec.clone()).await.unwrap_err().to_string().contains("upgrade this control node"));
    client.apply_job(spec).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn released_requests_respect_the_owner_and_a_job_without_one_stays_shared() {
    let control = start(WireRange::SUPPORTED.max).await;
    control.certificates().enforce_ownership(true).await.unwrap();
    let (anna, jobs, name) = (context(&control, OperatorRole::Run), control.jobs(), web().0);
    apply(&anna, "a", None).await.unwrap();
    let mut ben =
        Door::new(&control).client(Visitor::new("ben", Permissions::new(OperatorRole::Run))).await.unwrap();
    let spec = JobSpec { stopped: true, ..ben.job(name.clone()).await.unwrap().spec };
    assert_eq!(jobs.apply(spec.clone()).await.unwrap().owner().as_deref(), Some("anna"));
    for error in [ben.apply_job(spec.clone()).await.unwrap_err(), ben.remove_job(name).await.unwrap_err()] {
        assert_eq!(ApiError::from(error).code, Code::Denied);
    }
    let old = jobs.apply(JobSpec { name: "old".parse().unwrap(), ..spec }).await.unwrap();
    ben.apply_job(old.clone().with_owner(Some("ben".to_owned()))).await.unwrap();
    anna.invoke(ScaleJob { name: Text(old.name.clone()), to: 2 }).await.unwrap();
    assert_eq!(jobs.current_spec(&old.name).unwrap().owner(), None);
}

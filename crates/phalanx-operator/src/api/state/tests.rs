//! Tests of the operations on the cluster state, against one real node.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;

use phalanx::{Config, OperatorRole, Permissions, Secret, WireRange};

use super::*;
use crate::api::cluster::{GetStatus, ListFindings};
use crate::{Client, Door, Server, Socket, Visitor};

async fn start(wire: u16) -> Control {
    let builder = Control::builder("media", Secret::random()).id("c1").listen("127.0.0.1:0");
    builder.speaking(wire).config(Config::local()).start().await.unwrap()
}

fn context(control: &Control, role: OperatorRole) -> Context {
    Door::new(control).context(&Visitor::new("anna", Permissions::new(role)))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_admin_repairs_the_state_or_reads_conflicts() {
    let control = start(WireRange::SUPPORTED.max).await;
    for role in [OperatorRole::Read, OperatorRole::Run] {
        let cx = context(&control, role);
        assert_eq!(cx.invoke(GetState {}).await.unwrap().mode, "unformed");
        let errors = [
            cx.invoke(RecoverState {}).await.unwrap_err(),
            cx.invoke(MergeState {}).await.unwrap_err(),
            cx.invoke(ListStateConflicts { skip: None }).await.unwrap_err(),
            cx.invoke(ClearStateConflicts {}).await.unwrap_err(),
        ];
        assert!(errors.iter().all(|error| error.code == Code::Denied), "{errors:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_are_reported_listed_in_bounded_pages_and_cleared() {
    let control = start(WireRange::SUPPORTED.max).await;
    let (cx, consensus) = (context(&control, Admin), control.consensus());
    assert_eq!(cx.invoke(ClearStateConflicts {}).await.unwrap().cleared, 0);
    assert_eq!(cx.invoke(GetState {}).await.unwrap().mode, "unformed");

    let small = Transaction::new().put("app/a/b", "won").put(format!("{CONFLICTS}1000/app/a/b"), "lost");
    consensus.commit(small).await.unwrap();
    for number in 0..5 {
        let large = Transaction::new().put(format!("{CONFLICTS}2000/app/{number}"), vec![0xff; 1_000_000]);
        consensus.commit(large).await.unwrap();
    }
    let is_reported = async || {
        let findings = cx.invoke(ListFindings {}).await.unwrap_or_default();
        findings.iter().any(|finding| finding.finding == "state-conflicts")
    };
    test_kit::until("doctor reports the conflicts", is_reported).await;

    let list = async |skip| cx.invoke(ListStateConflicts { skip }).await.unwrap();
    let page = list(None).await;
    assert_eq!((page.conflicts.len(), page.remaining), (5, 1));
    let StateConflictView { key, written, value, .. } = &page.conflicts[0];
    assert_eq!((key.as_str(), value.as_deref()), ("app/a/b", Some("lost")));
    assert_eq!(written.as_deref(), Some("1970-01-01T00:00:01.000Z"));
    let page = list(Some(5)).await;
    assert_eq!((page.conflicts[0].key.as_str(), page.remaining), ("app/4", 0));
    assert!(page.conflicts[0].value.is_none() && page.conflicts[0].value_hex.is_some());
    assert!(list(Some(usize::MAX)).await.conflicts.is_empty());

    assert_eq!(cx.invoke(ClearStateConflicts {}).await.unwrap().cleared, 6);
    assert!(list(None).await.conflicts.is_empty());
    assert!(consensus.local_entry("app/a/b".to_owned()).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn status_of_an_older_node_omits_the_cluster_state() {
    let control = start(WireRange::SUPPORTED.max - 1).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("media.sock");
    let _server = Server::start(&control, Some(Socket::bind(path.clone()).await.unwrap()));
    let cx = Context::new(Client::connect_socket(&path).await.unwrap(), Arc::default());
    let status = cx.invoke(GetStatus {}).await.unwrap();
    assert!(status.control.is_some() && status.cluster_state.is_none());
    assert!(cx.invoke(GetState {}).await.unwrap_err().message.contains("upgrade"));
}

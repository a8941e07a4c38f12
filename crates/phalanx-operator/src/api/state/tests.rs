//! Tests of the operations on the cluster state, against one real node.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::Cursor;
use std::sync::Arc;

use phalanx::{Config, OperatorRole, Permissions, Secret, WireRange};
use phalanx_consensus::internal::SnapshotEncoder;
use phalanx_node::internal::LOGIN_TERMS;

use super::snapshots::{ReadSnapshot, RestoreSnapshot, SaveSnapshot, StageSnapshot, restore, save};
use super::*;
use crate::api::cluster::{GetStatus, ListFindings};
use crate::connection::OPERATIONS_SINCE;
use crate::{Client, Door, Server, SnapshotReferences, Socket, Visitor};

async fn start(wire: u16) -> Control {
    test_kit::start_watchdog();
    test_kit::raise_open_file_limit();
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
            cx.invoke(KeepState {}).await.unwrap_err(),
            cx.invoke(CreateState {}).await.unwrap_err(),
            cx.invoke(MakeStateStrict {}).await.unwrap_err(),
            cx.invoke(ListStateConflicts { skip: None }).await.unwrap_err(),
            cx.invoke(ClearStateConflicts {}).await.unwrap_err(),
            cx.invoke(SaveSnapshot { stale: true }).await.unwrap_err(),
            cx.invoke(ReadSnapshot { cursor: "1".into() }).await.unwrap_err(),
            cx.invoke(StageSnapshot { cursor: None, data_hex: String::new(), force: false })
                .await
                .unwrap_err(),
            cx.invoke(RestoreSnapshot { cursor: "1".into(), has_files: false }).await.unwrap_err(),
        ];
        assert!(errors.iter().all(|error| error.code == Code::Denied), "{errors:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_are_reported_listed_in_bounded_pages_and_cleared() {
    let control = start(WireRange::SUPPORTED.max).await;
    let (cx, consensus) = (context(&control, Admin), control.consensus());
    assert_eq!(cx.invoke(ClearStateConflicts {}).await.unwrap().cleared, 0);
    cx.invoke(CheckState { compare: true }).await.unwrap();
    cx.invoke(ListFindings {}).await.unwrap();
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
    let control = start(OPERATIONS_SINCE - 1).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("media.sock");
    let _server = Server::start(&control, Some(Socket::bind(path.clone()).await.unwrap()));
    let cx = Context::new(Client::connect_socket(&path).await.unwrap(), Arc::default());
    let status = cx.invoke(GetStatus {}).await.unwrap();
    assert!(status.control.is_some() && status.cluster_state.is_none());
    assert!(cx.invoke(GetState {}).await.unwrap_err().message.contains("upgrade"));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_snapshot_moves_through_a_socket_into_another_cluster() {
    let builder = Control::builder("shop", Secret::random()).id("c1").listen("127.0.0.1:0");
    let source = builder.config(Config::local()).start().await.unwrap();
    for number in 0..3 {
        source
            .state()
            .commit(Transaction::new().put(number.to_string(), vec![number; 600_000]))
            .await
            .unwrap();
    }
    let mut file = Vec::new();
    let saved = save(&context(&source, Admin), false, &mut file).await.unwrap();
    assert_eq!((saved.cluster.as_str(), saved.keys), ("shop", 3));

    let control = start(WireRange::SUPPORTED.max).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("media.sock");
    let _server = Server::start(&control, Some(Socket::bind(path.clone()).await.unwrap()));
    let cx = Context::new(Client::connect_socket(&path).await.unwrap(), Arc::default());
    let refused = restore(&cx, false, Cursor::new(&file)).await.unwrap_err();
    assert!(refused.message.contains("--force"), "{refused}");
    assert!(restore(&cx, true, Cursor::new(&file)).await.unwrap().revision > saved.revision);
    assert_eq!(control.state().get("2").await.unwrap().unwrap().value, vec![2; 600_000]);

    // The fourth key is the time of the restore.
    assert_eq!(save(&cx, false, Vec::new()).await.unwrap().keys, 4);

    for data_hex in ["7", "zz", "\u{e9}"] {
        let stage = StageSnapshot { cursor: None, data_hex: data_hex.into(), force: false };
        assert_eq!(cx.invoke(stage).await.unwrap_err().code, Code::Usage);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_states_the_feature_in_use_and_a_restore_records_it() {
    let source = start(WireRange::SUPPORTED.max).await;
    source.releases().enable(&LOGIN_TERMS).await.unwrap();

    let mut file = Vec::new();
    let saved = save(&context(&source, Admin), false, &mut file).await.unwrap();
    assert_eq!((saved.needs.as_deref(), saved.keys), (Some("0.1.15"), 1));
    assert!(file.starts_with(b"phalanx snapshot\0\0\0\x02"), "earlier versions must refuse the file");

    let target = start(WireRange::SUPPORTED.max).await;
    let cx = context(&target, Admin);
    restore(&cx, false, Cursor::new(&file)).await.unwrap();
    test_kit::until("the feature is in use", async || target.releases().is_in_use(&LOGIN_TERMS)).await;
    let versions = cx.invoke(GetStatus {}).await.unwrap().versions.unwrap();
    assert_eq!((&*versions.minimum, versions.feature.as_deref()), ("0.1.15", Some("--lifetime")));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_of_a_later_release_is_readable_but_refused_by_the_client_and_by_the_node() {
    let mut encoder = SnapshotEncoder::new("media", 1, 1);
    encoder.entry("batch/0000000000000001", b"a later format");
    encoder.entry("core/used-features/waves", &[1, 9, 0, 0]);
    let file = encoder.finish();

    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("snapshot"), &file).unwrap();
    assert_eq!(SnapshotReferences::read(&directory.path().join("snapshot")).unwrap().holders.len(), 1);

    let control = start(WireRange::SUPPORTED.max).await;
    let cx = context(&control, Admin);
    let stage = StageSnapshot { cursor: None, data_hex: phalanx_base::hex::encode(&file), force: false };
    for error in
        [restore(&cx, false, Cursor::new(&file)).await.unwrap_err(), cx.invoke(stage).await.unwrap_err()]
    {
        assert_eq!(error.code, Code::Unsupported);
        assert!(["c1", "waves", "9.0.0"].iter().all(|it| error.message.contains(it)), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_jobs_and_labels_are_listed_once_as_text() {
    let control = start(WireRange::SUPPORTED.max).await;
    let (cx, consensus) = (context(&control, Admin), control.consensus());
    let class = phalanx::Class { name: "own".into(), version: 1 };
    let spec = JobSpec::new("web".parse().unwrap(), class, "task".into(), phalanx::Count::Exactly(7));
    control.jobs().apply(spec).await.unwrap();
    control.set_labels(control.id(), "gpu".parse().unwrap()).await.unwrap();
    let mut losers = Transaction::new().put(format!("{CONFLICTS}1000/core/jobs/web\0child"), "lost");
    for key in ["core/jobs/web", "core/labels/c1"] {
        let stored = consensus.local_entry(key.to_owned()).await.unwrap().unwrap();
        losers = losers.put(format!("{CONFLICTS}1000/{key}"), stored.value);
    }
    consensus.commit(losers).await.unwrap();

    let listed = cx.invoke(ListStateConflicts { skip: None }).await.unwrap().conflicts;
    let [job, labels] = &listed[..] else { panic!("{listed:?}") };
    assert!(job.value.as_ref().unwrap().contains("count = 7"), "{job:?}");
    assert!(job.value_hex.is_some(), "a job file cannot describe a task of this class");
    assert_eq!((labels.value.as_deref(), &labels.value_hex), (Some("gpu"), &None));
    assert_eq!(cx.invoke(ClearStateConflicts {}).await.unwrap().cleared, 2);
    assert!(consensus.local_entries(CONFLICTS.to_owned()).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_a_later_drain() {
    let control = start(WireRange::SUPPORTED.max).await;
    let (cx, drains) = (context(&control, Admin), control.worker_drains());
    control.state().commit(Transaction::new().put("a", "b")).await.unwrap();
    let (mut file, worker) = (Vec::new(), NodeId::new("w1").unwrap());
    save(&cx, false, &mut file).await.unwrap();
    drains.begin(&worker, phalanx::Generation::from_u64(1), control.id(), 0, None).await.unwrap();
    restore(&cx, false, Cursor::new(&file)).await.unwrap();
    assert!(drains.get(&worker).is_some());
}

//! Tests that workers and logins follow one history, with two strict clusters that have the same secret.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx::{
    Address, CallOptions, Config, Control, Environment, FileStore, MemoryStore, NodeId, Notice, OperatorRole,
    Permissions, Secret, Worker,
};
use tempfile::TempDir;
use test_kit::until;

use super::history::KeepState;
use crate::api::Context;
use crate::{Client, Server};

/// Returns the control nodes of two unrelated strict clusters, and their directory.
async fn rivals(secret: &Secret) -> (Control, Control, TempDir) {
    test_kit::start_watchdog();
    test_kit::raise_open_file_limit();
    let directory = tempfile::tempdir().unwrap();
    let create = async |name: &str| {
        let store = Arc::new(FileStore::open(directory.path().join(name)).unwrap());
        let builder =
            Control::builder("media", secret).id(name).listen("127.0.0.1:0").config(Config::local());
        let builder = builder.environment(Environment { store, ..Environment::real().unwrap() });
        let control = builder.strict_state().start().await.unwrap();
        until("the state is created", async || control.consensus().create().await.is_ok()).await;
        control.consensus().check_writable().await.unwrap();
        control
    };
    (create("old").await, create("new").await, directory)
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_worker_refuses_another_history_until_it_is_kept() {
    let (secret, store) = (Secret::random(), Arc::new(MemoryStore::default()));
    let (old, new, _directory) = rivals(&secret).await;
    let start = async |control: &Control| {
        let builder = Worker::builder("media", &secret).id("w").listen("127.0.0.1:0").config(Config::local());
        let environment = Environment { store: store.clone(), ..Environment::real().unwrap() };
        builder.environment(environment).peers(control.local_addr()).start().await.unwrap()
    };
    let worker = start(&old).await;
    until("the worker has an owner", async || worker.owner().is_some()).await;
    worker.shutdown().await;
    old.shutdown().await;
    let worker = start(&new).await;
    let names_it =
        |it: &Notice| matches!(it, Notice::WorkersRefuse { workers, .. } if workers.contains(worker.id()));
    let is_reported = || new.notices().borrow().iter().any(names_it);
    until("the worker refuses", async || is_reported()).await;
    assert_eq!(worker.owner(), None);
    new.consensus().keep().await.unwrap();
    until("the worker follows", async || worker.owner().is_some() && !is_reported()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_forwards_no_call_from_another_history() {
    let secret = Secret::random();
    let (old, _, _directory) = rivals(&secret).await;
    // With any other range of wire versions, a node announces no anchors, like one of 0.1.13.
    let builder =
        Control::builder("media", &secret).id("plain").listen("127.0.0.1:0").config(Config::local());
    let plain = builder.speaking(u16::MAX).peers(old.local_addr()).start().await.unwrap();
    until("the nodes have met", async || old.cluster().borrow().roster.active().count() == 2).await;
    let options = CallOptions { patience: Duration::ZERO, ..CallOptions::default() };
    let responds =
        async |caller: &Control| caller.worker(old.id()).with(options.clone()).info().await.is_ok();
    until("only the strict node can call its worker", async || {
        plain.ownership().borrow().acting_owner(old.id()).is_some()
            && plain.location_of(old.id()).is_some_and(|host| host == *old.id())
            && responds(&old).await
            && !responds(&plain).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn login_reads_but_does_not_change_another_history_until_it_is_kept() {
    let (secret, store) = (Secret::random(), Arc::new(MemoryStore::default()));
    let (old, new, _directory) = rivals(&secret).await;
    let _servers = [&old, &new].map(|control| Server::start(control, None));
    let both = [&new, &old].map(|control| Address::from(control.local_addr()));
    let mut admin = Client::connect_network("media", &secret, &both[1..]).await.unwrap();
    let (name, permissions) = (NodeId::new("anna").unwrap(), Permissions::new(OperatorRole::Admin));
    let invitation = admin.invite(name, permissions, Duration::from_secs(600)).await.unwrap();
    let login = Client::connect_as(&invitation, &[]).await.unwrap().enrol(&invitation).await.unwrap();
    let login = login.reached_at(both[..1].to_vec());
    let connect = async |at: &[Address]| Client::connect_following(&login, at, store.clone()).await.unwrap();
    // The last connection finds the right node only at a learned address.
    for addresses in [&both[1..], &both, &[]] {
        assert_eq!(connect(addresses).await.status().await.unwrap().node, *old.boot());
    }
    let mut client = connect(&both[..1]).await;
    assert_eq!(client.status().await.unwrap().node, *new.boot());
    let refusal = client.publish("news", Bytes::new()).await.unwrap_err().to_string();
    assert!(refusal.contains("phalanx state keep"), "{refusal}");
    Context::new(client.another().await.unwrap(), Arc::default()).invoke(KeepState {}).await.unwrap();
    until("the open connection may write", async || client.publish("news", Bytes::new()).await.is_ok()).await;
}

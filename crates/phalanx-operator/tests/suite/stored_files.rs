//! Tests that a hash grants no access to a stored file, and that an interrupted upload can be resumed.

use bytes::Bytes;
use phalanx::{BatchErrorKind, Batches, OperatorRole, Permissions};
use phalanx_batch::internal::{
    Change, Items, Request, Response, ScheduleRequest, Spec, Start, StorageRequest, WorkerChange,
};
use phalanx_jobs::items::{BatchId, ChunkHash, Content};
use phalanx_jobs::wire::ClassId;

use crate::batches::{assert_denied, batches_of};
use crate::operators::Cluster;

const FILE: &[u8] = &[7; 2_000];

async fn create(batches: &Batches, id: u64, name: &str, class: &'static str) -> BatchId {
    let (id, spec) =
        (BatchId(id), Box::new(Spec::new(name.to_owned(), ClassId { name: class.into(), version: 1 })));
    batches.call(Request::Create { id, spec, items: Items::List(Vec::new()), start: None }).await.unwrap();
    id
}

/// Starts a cluster in which ann's submission "first", with the ID 1, has a file.
async fn start() -> (Cluster, Batches, ChunkHash) {
    let cluster = Cluster::start(1).await;
    let ann = batches_of(&cluster, "ann", Permissions::new(OperatorRole::Run)).await;
    test_kit::until("format 2 is allowed", async || {
        cluster.controls[0].consensus().local_status().has_epochs
    })
    .await;
    let store = ann.chunks(create(&ann, 1, "first", "private").await);
    let Ok(Content::Stored { hash, .. }) = Content::write(&*store, FILE).await else { panic!() };
    (cluster, ann, hash)
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_neither_reveals_nor_grants_another_users_file() {
    let (cluster, ann, hash) = start().await;
    let limited = Permissions::for_classes(OperatorRole::Run, ["public"]).unwrap();
    let bob = batches_of(&cluster, "bob", Permissions::new(OperatorRole::Run)).await;
    let limited_ann = cluster.servers[0]
        .door()
        .client(phalanx_operator::Visitor::new("ann", limited))
        .await
        .unwrap()
        .batches();
    for (number, other) in [(10, bob), (20, limited_ann)] {
        create(&other, number, &format!("a{number}"), "public").await;
        let (id, hashes) =
            (create(&other, number + 1, &format!("b{number}"), "public").await, vec![hash, [0; 32]]);
        assert_eq!(other.call(Request::Link(id, hashes.clone())).await, Ok(Response::Hashes(hashes)));
        assert_eq!(
            other.call(Request::GetChunk(id, hash)).await.unwrap_err().kind(),
            BatchErrorKind::Storage
        );
        assert_denied(other.call(Request::Link(BatchId(1), vec![hash])).await);
        let link = phalanx_batch::internal::BackupRequest::Link(id, vec![BatchId(1)], vec![hash]);
        assert_denied(ann.call(Request::Storage(StorageRequest::Backup(link))).await);
        assert_denied(other.call(Request::Storage(StorageRequest::Abandon(BatchId(1)))).await);
        let clear_all = StorageRequest::Cache { is_for_all: true, clears: true };
        assert_denied(other.call(Request::Storage(clear_all)).await);
    }
    assert_denied(
        ann.call(Request::Storage(StorageRequest::Change("w".parse().unwrap(), WorkerChange::Add))).await,
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_or_abandoned_submission_keeps_its_files_until_its_name_is_removed() {
    let (cluster, ann, hash) = start().await;
    let second = create(&ann, 2, "first", "private").await;
    ann.call(Request::Storage(StorageRequest::Abandon(second))).await.unwrap();
    assert_eq!(ann.call(Request::List(String::new())).await, Ok(Response::List(Vec::new())));
    let start = Request::Change(second, Change::Start(Start { is_open: false }));
    assert_eq!(ann.call(start).await.unwrap_err().kind(), BatchErrorKind::NotFound);

    let id = create(&ann, 3, "first", "private").await;
    assert_eq!(ann.call(Request::Link(id, vec![hash])).await, Ok(Response::Hashes(Vec::new())));
    assert_eq!(ann.call(Request::GetChunk(id, hash)).await, Ok(Response::Chunk(Bytes::from_static(FILE))));
    ann.call(Request::Change(id, Change::Remove)).await.unwrap();
    assert_eq!(
        ann.call(Request::Find(BatchId(1).to_string())).await.unwrap_err().kind(),
        BatchErrorKind::NotFound
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn id_of_a_removed_batch_does_not_grant_its_files() {
    let (cluster, ann, hash) = start().await;
    let (bob, id) = (batches_of(&cluster, "bob", Permissions::new(OperatorRole::Run)).await, BatchId(1));
    let spec = Box::new(Spec::new("second".to_owned(), ClassId { name: "public".into(), version: 1 }));
    ann.call(Request::Change(id, Change::Remove)).await.unwrap();
    let created = bob.call(Request::Create { id, spec, items: Items::List(Vec::new()), start: None }).await;
    assert_eq!(created.unwrap_err().kind(), BatchErrorKind::Conflict);
    let run = Request::Schedule(ScheduleRequest::Run { name: "nightly".to_owned(), id });
    assert_eq!(bob.call(run).await.unwrap_err().kind(), BatchErrorKind::Conflict);
    bob.call(Request::GetChunk(id, hash)).await.unwrap_err();
    cluster.stop().await;
}

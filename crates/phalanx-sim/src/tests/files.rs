//! Checks on the simulated disks that collection keeps every file that a batch refers to, and deletes all others.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use phalanx::{Batch, BatchError, BatchErrorKind, JobHandler, job_class};
use phalanx_batch::internal::{Change, Request, Response, StorageRequest, StorageResponse, WorkerChange};

use super::fixture::SECOND;
use crate::world::random::stream;
use crate::{Cluster, Fault};

job_class! { struct Idle = "idle", version 1 { task: u8 => u8 } }

impl JobHandler<Idle> for Idle {}

/// The number of different files. Even ones are large enough for a pack.
const FILES: u8 = 6;

fn file(number: u8) -> Bytes {
    [b'f', b'i', b'l', b'e', 0xfe, number].repeat(if number.is_multiple_of(2) { 11_000 } else { 300 }).into()
}

/// The open queues of a cluster, each with the files that it was given.
struct Model {
    cluster: Cluster,
    batches: Vec<(Batch<Idle>, BTreeSet<u8>)>,
}

impl Model {
    /// Runs a test in which the first control node never fails.
    fn run(storage_workers: usize, test: impl AsyncFn(Self)) {
        let sim = crate::cluster()
            .controls(if storage_workers == 0 { 3 } else { 1 })
            .workers(storage_workers.max(1));
        let sim = sim
            .worker(|builder, _| builder.store_files(Some(1 << 24)).peer_transfers(false).job::<Idle>(Idle));
        sim.run(async |cluster| {
            cluster.formed().await;
            cluster.sleep(30 * SECOND).await;
            let model = Self { cluster, batches: Vec::new() };
            for number in 1..=storage_workers {
                model.change(number, WorkerChange::Add).await;
            }
            Box::pin(test(model)).await;
        });
    }

    async fn call(&self, request: Request) -> Result<Response, BatchError> {
        self.cluster.control(1).unwrap().batches().call(request).await
    }

    async fn change(&self, number: usize, change: WorkerChange) {
        let node = format!("worker-{number}").parse().unwrap();
        self.call(Request::Storage(StorageRequest::Change(node, change))).await.unwrap();
    }

    async fn submit(&mut self, files: BTreeSet<u8>) {
        let batch = self.cluster.control(1).unwrap().batch::<Idle>([]).queue().submit().await.unwrap();
        let batches = self.cluster.control(1).unwrap().batches();
        let store = batches.linked(batch.id(), batches.chunks(batch.id()));
        for number in &files {
            store.put(file(*number)).await.unwrap();
        }
        self.batches.push((batch, files));
    }

    async fn remove(&mut self, position: usize) {
        let id = self.batches.remove(position).0.id();
        for change in [Change::Cancel, Change::Remove] {
            self.call(Request::Change(id, change)).await.unwrap();
        }
    }

    fn crash(&self, node: &str, wipe: bool, seconds: u32) {
        self.cluster.fault(Fault::Crash { node: node.to_owned(), silent: false, wipe }, seconds * SECOND);
    }

    /// Returns the number of the `nodes` of a role on whose disks each file occurs.
    fn copies(&self, role: &str, nodes: impl Iterator<Item = usize>) -> BTreeMap<u8, usize> {
        let mut copies = BTreeMap::new();
        for number in nodes {
            let disk = self.cluster.world.machine(&format!("{role}-{number}")).disk.lock();
            let values =
                disk.image.iter().filter(|(name, _)| name.starts_with("chunks") || name.starts_with("packs"));
            let probes = values.flat_map(|(_, value)| value.chunks(512)).flat_map(|it| it.windows(6).take(6));
            let found = BTreeSet::from_iter(probes.filter(|it| it.starts_with(b"file\xfe")).map(|it| it[5]));
            found.into_iter().for_each(|file| *copies.entry(file).or_default() += 1);
        }
        copies
    }

    async fn assert_readable(&self) {
        for (batch, files) in &self.batches {
            for number in files {
                let read =
                    self.call(Request::GetChunk(batch.id(), blake3::hash(&file(*number)).into())).await;
                assert!(read.expect("a referenced file is gone") == Response::Chunk(file(*number)));
            }
        }
    }
}

#[test]
fn collection_keeps_exactly_the_referenced_files() {
    for (role, nodes, storage_workers) in [("control", 3, 0), ("worker", 4, 4)] {
        Model::run(storage_workers, async |mut model| {
            let mut random = stream(model.cluster.world.seed, "files");
            for round in 0..4 {
                model.submit((0..FILES).filter(|it| *it == 0 || random.bool()).collect()).await;
                if round >= 2 {
                    model.remove(if round == 2 { 0 } else { random.usize(0..3) }).await;
                }
                model.cluster.sleep(SECOND * random.u32(0..40) / 10).await;
                model.crash(&format!("{role}-{}", random.usize(2..=nodes)), false, 5);
                model.cluster.sleep(15 * SECOND).await;
                model.assert_readable().await;
            }
            // This batch is gone before its holder has been confirmed.
            model.submit([FILES].into()).await;
            model.remove(2).await;
            model.cluster.sleep(160 * SECOND).await;
            model.assert_readable().await;
            let copies = model.copies(role, 1..=nodes);
            let referenced: BTreeSet<_> = model.batches.iter().flat_map(|it| &it.1).collect();
            assert_eq!(copies.keys().collect::<BTreeSet<_>>(), referenced, "an unreferenced file is kept");
            assert!(copies.values().all(|count| *count >= 3), "{copies:?}");
        });
    }
}

#[test]
fn storage_workers_are_repaired_and_retired() {
    Model::run(4, async |mut model| {
        let complete = BTreeMap::from_iter((0..FILES).map(|file| (file, 3)));
        model.submit((0..FILES).collect()).await;
        // An open database would write to the erased disk when its process is dropped.
        model.cluster.sleep(20 * SECOND).await;
        model.crash("worker-1", true, 5);
        model.cluster.sleep(30 * SECOND).await;
        assert_eq!(model.copies("worker", 1..=4), complete);

        model.crash("worker-4", false, 400);
        model.cluster.sleep(320 * SECOND).await;
        assert_eq!(model.copies("worker", 1..=3), complete);
        assert_eq!(model.copies("control", 1..=1), BTreeMap::new());
        let unknown = Request::GetChunk(model.batches[0].0.id(), [0; 32]);
        assert_eq!(model.call(unknown.clone()).await.unwrap_err().kind(), BatchErrorKind::Unavailable);
        model.change(4, WorkerChange::Forget).await;
        assert_eq!(model.call(unknown).await.unwrap_err().kind(), BatchErrorKind::Storage);

        for number in 1..=3 {
            model.change(number, WorkerChange::Retire).await;
        }
        model.cluster.sleep(30 * SECOND).await;
        let listed = model.call(Request::Storage(StorageRequest::Workers)).await.unwrap();
        assert_eq!(listed, Response::Storage(StorageResponse::Workers(Vec::new(), false)));
        assert_eq!(
            (model.copies("worker", 1..=3), model.copies("control", 1..=1)),
            (BTreeMap::new(), (0..FILES).map(|file| (file, 1)).collect())
        );
        model.assert_readable().await;
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn hold_keeps_removed_and_restored_files_until_it_expires() {
    use phalanx_batch::internal::{BackupRequest, FileHolder, Hold};
    for (role, storage_workers) in [("control", 0), ("worker", 3)] {
        Model::run(storage_workers, async |mut model| {
            let request = |request| Request::Storage(StorageRequest::Backup(request));
            let holder =
                |id| FileHolder { id, name: String::new(), owner: Some(String::new()), data_set: None };
            model.submit([0].into()).await;
            model.submit([1].into()).await;
            let (saved, restored) = (model.batches[0].0.id(), phalanx_jobs::items::BatchId(7));
            let hold = Hold { id: 1, is_restore: false, holders: Some([saved, restored].into()) };
            model.call(request(BackupRequest::Begin(hold.clone()))).await.unwrap();
            model.call(request(BackupRequest::Put(holder(restored), file(2)))).await.unwrap();
            model.remove(0).await;
            model.remove(0).await;
            model.cluster.sleep(170 * SECOND).await;
            assert_eq!(model.copies(role, 1..=3), [(0, 3), (2, 3)].into());

            let list = request(BackupRequest::List(holder(saved), None));
            model.crash(&format!("{role}-3"), false, 90);
            model.cluster.sleep(SECOND).await;
            assert_eq!(
                model.call(list.clone()).await,
                Ok(Response::Hashes(vec![blake3::hash(&file(0)).into()]))
            );
            if storage_workers > 0 {
                model.crash("worker-2", false, 90);
                model.cluster.sleep(SECOND).await;
                assert_eq!(model.call(list).await.unwrap_err().kind(), BatchErrorKind::Unavailable);
            }
            model.cluster.sleep(420 * SECOND).await;
            assert_eq!(model.copies(role, 1..=3), BTreeMap::new());
            let renewed = model.call(request(BackupRequest::Renew(hold))).await;
            assert_eq!(renewed.unwrap_err().kind(), BatchErrorKind::NotFound);
        });
    }
}

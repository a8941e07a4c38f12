//! Uploading a file or directory to many workers reads the source once, and one slow or dead worker does not
//! block the others.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{JobHandler, Signal, TaskContext, WorkerHandle};
use phalanx_drivers::files::{
    Access, FanOut, FileServer, Files, FilesClient, FilesCommand, FilesError, FilesPolicy, FilesReply,
    FilesTask, Place, Progress, Receipt,
};
use tempfile::TempDir;
use tests::{Cluster, soon, until};

use super::resume::{drop_at, notify_at};
use super::{MEGABYTE, content, make_directory, tree, write};

const LENGTH: usize = 24 * MEGABYTE;

/// A cluster in which each worker exports its own directory.
struct Fleet {
    cluster: Cluster,
    temp: TempDir,
    names: Vec<String>,
}

impl Fleet {
    async fn start(name: &str, workers: usize) -> Self {
        let names: Vec<String> = (0..workers).map(|number| format!("{name}-w{number}")).collect();
        let (controls, temp) = ([format!("{name}-c1"), format!("{name}-c2")], tempfile::tempdir().unwrap());
        let mut cluster = Cluster::start(&controls.each_ref().map(String::as_str), &[]).await;
        for name in &names {
            make_directory(&temp.path().join(name), 0o755);
            let server = server(temp.path().join(name));
            let builder = cluster.worker_builder(name).job::<Files>(server);
            cluster.adopt_worker(builder.start().await.unwrap());
        }
        cluster.settled().await;
        Self { cluster, temp, names }
    }

    fn local(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    fn workers(&self) -> Vec<WorkerHandle> {
        let control = self.cluster.controls().next().unwrap().id().to_string();
        self.names.iter().map(|name| self.cluster.through(&control, name)).collect()
    }
}

fn server(directory: PathBuf) -> FileServer {
    FileServer::open(&FilesPolicy::new().root("data", directory, Access::ReadWrite)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn fan_out_reads_source_once_and_reaches_every_worker() {
    let fleet = Fleet::start("many", 6).await;
    let bytes = content("many", LENGTH);
    write(&fleet.local("from"), &bytes, 0o640);
    // One worker already has half of the file.
    let (client, reached) = notify_at(&FilesClient::new(fleet.workers().remove(2)), LENGTH as u64 / 2);
    drop_at(client.put(fleet.local("from"), "data", "to"), &reached).await;

    // With no lag limit, the transfers wait for each other and no worker falls behind.
    let fan_out = FanOut::new(fleet.workers()).lag_max(Duration::MAX);
    let sent =
        soon("all workers receive the file", fan_out.put(fleet.local("from"), "data", "to")).await.unwrap();
    assert_eq!(sent.results.len(), 6);
    for (name, result) in &sent.results {
        let receipt = result.as_ref().unwrap();
        assert_eq!((receipt.bytes, receipt.blake3), (LENGTH as u64, *blake3::hash(&bytes).as_bytes()));
        assert!(
            receipt.resumed_bytes > 0 || name.as_str() != "many-w2",
            "many-w2 should resume its partial upload: {receipt:?}"
        );
        assert!(fs::read(fleet.local(name.as_str()).join("to")).unwrap() == bytes, "{name}");
    }
    assert_eq!(sent.bytes_read, LENGTH as u64);

    let directory = fleet.local("folder");
    make_directory(&directory, 0o755);
    for number in 0..200 {
        write(&directory.join(number.to_string()), &content(&number.to_string(), number * 97), 0o644);
    }
    let reported = Arc::new(Mutex::new(std::collections::BTreeMap::new()));
    let fan_out = FanOut::new(fleet.workers()).lag_max(Duration::MAX).progress({
        let reported = reported.clone();
        move |worker, progress: Progress| {
            reported.lock().unwrap().insert(worker.clone(), progress);
        }
    });
    let sent =
        soon("all workers receive the directory", fan_out.put(&directory, "data", "folder")).await.unwrap();
    let total = (0..200).map(|number| number * 97).sum::<usize>() as u64;
    assert!(sent.results.values().all(|result| result.as_ref().is_ok_and(|receipt| receipt.files == 200)));
    assert_eq!(sent.bytes_read, total);
    for name in &fleet.names {
        assert_eq!(tree(&fleet.local(name).join("folder")), tree(&directory));
    }
    let all = Progress { bytes: total, bytes_total: total };
    assert!(
        reported.lock().unwrap().len() == 6 && reported.lock().unwrap().values().all(|last| *last == all)
    );
    fleet.cluster.shutdown().await;
}

/// A file handler whose first upload stalls after one chunk. Later uploads are handled normally.
struct Stalling {
    server: FileServer,
    has_stalled: AtomicBool,
}

impl JobHandler<Files> for Stalling {
    async fn task(&self, cx: TaskContext<Files>, task: FilesTask) -> Result<Receipt, FilesError> {
        if self.has_stalled.swap(true, Ordering::Relaxed) {
            return self.server.task(cx, task).await;
        }
        while let Some(signal) = cx.recv().await {
            if let Signal::Command(FilesCommand::Arrived, reply) = signal {
                let position = Place { offset: 0, so_far: *blake3::hash(b"").as_bytes() };
                reply.send(Ok(FilesReply::Arrived(position))).await;
                break;
            }
        }
        let mut transfer = cx.transfer().await.ok_or(FilesError::Interrupted)?;
        transfer.next().await;
        // Stall until the task is stopped. The unread data backs up at the sender.
        while !matches!(cx.recv().await, Some(Signal::Stop { .. }) | None) {}
        drop(transfer);
        Err(FilesError::Interrupted)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_worker_gets_the_rest_separately() {
    let mut fleet = Fleet::start("stall", 2).await;
    let bytes = content("stall", LENGTH);
    write(&fleet.local("from"), &bytes, 0o640);
    make_directory(&fleet.local("stall-s"), 0o755);
    let stalling = Stalling { server: server(fleet.local("stall-s")), has_stalled: AtomicBool::new(false) };
    let builder = fleet.cluster.worker_builder("stall-s").job::<Files>(stalling);
    fleet.cluster.adopt_worker(builder.start().await.unwrap());
    fleet.cluster.settled().await;
    fleet.names.push("stall-s".to_owned());

    let fan_out = FanOut::new(fleet.workers()).lag_max(Duration::from_millis(300));
    let sent = soon("the fan-out finishes", fan_out.put(fleet.local("from"), "data", "to")).await.unwrap();
    for (name, result) in &sent.results {
        assert_eq!(result.as_ref().unwrap().bytes, LENGTH as u64, "{name}");
        assert!(fs::read(fleet.local(name.as_str()).join("to")).unwrap() == bytes, "{name}");
    }
    assert!(sent.bytes_read > LENGTH as u64, "the data for the stalled worker should be read again");
    fleet.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_worker_does_not_block_others() {
    let mut fleet = Fleet::start("dead", 3).await;
    let bytes = content("dead", LENGTH);
    write(&fleet.local("from"), &bytes, 0o640);
    let (workers, from) = (fleet.workers(), fleet.local("from"));
    drop(fleet.cluster.take_worker("dead-w1"));
    let fan_out = FanOut::new(workers).retry_timeout(Duration::from_secs(2));
    let sending = tokio::spawn(async move { fan_out.put(from, "data", "to").await });
    until("the live workers receive the file", async || {
        let arrived = |name: &str| fs::read(fleet.local(name).join("to")).is_ok_and(|found| found == bytes);
        arrived("dead-w0") && arrived("dead-w2")
    })
    .await;
    let sent = soon("the upload to the dead worker times out", sending).await.unwrap().unwrap();
    for (name, result) in &sent.results {
        assert_eq!(result.is_ok(), name.as_str() != "dead-w1", "{name}: {result:?}");
    }
    fleet.cluster.shutdown().await;
}

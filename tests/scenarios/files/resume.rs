//! An interrupted transfer resumes from the data that has arrived, and a full disk leaves the destination
//! unchanged.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use phalanx::{CallError, JobHandler, Signal, TaskContext};
use phalanx_drivers::files::{
    Access, Files, FilesClient, FilesClientError, FilesCommand, FilesError, FilesReply, FilesTask, Place,
    Progress, Receipt,
};
use tests::{Cluster, first, soon};
use tokio::sync::Notify;

use super::{Fixture, MEGABYTE, content, make_directory, tree, write};

/// Returns a copy of `client` and a `Notify` that fires once a transfer has reached `bytes`.
pub(super) fn notify_at(client: &FilesClient, bytes: u64) -> (FilesClient, Arc<Notify>) {
    notify_when(client, move |progress| progress.bytes >= bytes)
}

/// Like [`notify_at`] for an upload, which reports the bytes that it has sent. Any number of those may still be in
/// the buffers of sockets, so this function counts the bytes in the worker's partial file instead.
fn notify_at_arrival(fixture: &Fixture, bytes: u64) -> (FilesClient, Arc<Notify>) {
    let root = fixture.served("");
    notify_when(&fixture.client(), move |_| {
        partial_file(&root).and_then(|path| path.metadata().ok()).is_some_and(|file| file.len() >= bytes)
    })
}

/// Returns the path at which the only transfer into `directory` stages its first file.
fn partial_file(directory: &Path) -> Option<PathBuf> {
    let stage = fs::read_dir(directory.join(".phalanx-partials")).ok()?.next()?.ok()?;
    Some(stage.path().join("0"))
}

fn notify_when(
    client: &FilesClient,
    is_reached: impl Fn(&Progress) -> bool + Send + Sync + 'static,
) -> (FilesClient, Arc<Notify>) {
    let (reached, notified) = (Arc::new(Notify::new()), AtomicBool::new(false));
    let notify = reached.clone();
    let client = client.clone().progress(move |progress: Progress| {
        if is_reached(&progress) && !notified.swap(true, Ordering::Relaxed) {
            notify.notify_one();
        }
    });
    (client, reached)
}

/// Polls a transfer until `reached` fires, and then drops it.
pub(super) async fn drop_at(call: impl Future<Output = Result<Receipt, FilesClientError>>, reached: &Notify) {
    soon("the transfer reaches the offset", async {
        tokio::select! {
            biased;
            () = reached.notified() => {}
            ended = call => panic!("the transfer ended too early: {ended:?}"),
        }
    })
    .await;
}

const HALF: u64 = 16 << 20;

/// The bytes that the worker has received when a test interrupts an upload. The sender is further ahead.
const ARRIVED: u64 = 10 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn transfer_resumes_after_dropped_call() {
    let fixture = Fixture::start("dropped").await;
    let bytes = content("dropped", 32 * MEGABYTE);
    let (from, back) = (fixture.local("from"), fixture.local("back"));
    write(&from, &bytes, 0o644);

    let (client, reached) = notify_at_arrival(&fixture, ARRIVED);
    drop_at(client.put(&from, "data", "f"), &reached).await;
    assert!(!fixture.served("f").exists(), "the destination should not exist before the upload completes");
    let put = soon("the upload completes", fixture.client().put(&from, "data", "f")).await.unwrap();
    assert!(put.resumed_bytes >= ARRIVED, "only data that was in flight should be resent: {put:?}");
    assert!(put.resumed_bytes < put.bytes);
    assert!(fs::read(fixture.served("f")).unwrap() == bytes);

    let (client, reached) = notify_at(&fixture.client(), HALF);
    drop_at(client.get("data", "f", &back), &reached).await;
    assert!(!back.exists());
    let got = soon("the download completes", fixture.client().get("data", "f", &back)).await.unwrap();
    assert!(
        got.resumed_bytes >= HALF && got.resumed_bytes < got.bytes,
        "the download should resume from the reported progress: {got:?}"
    );
    assert!(fs::read(&back).unwrap() == bytes);
    fixture.assert_clean();
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_restarts_if_partial_data_does_not_match() {
    let fixture = Fixture::start("spoilt").await;
    let bytes = content("spoilt", 8 * MEGABYTE);
    let (from, back) = (fixture.local("from"), fixture.local("back"));
    write(&from, &bytes, 0o644);
    let staged = |directory: &Path| partial_file(directory).unwrap();
    let (client, reached) = notify_at(&fixture.client(), 4 << 20);
    drop_at(client.put(&from, "data", "f"), &reached).await;
    // A corrupted partial file is discarded, and the next transfer starts from the beginning.
    let file = staged(&fixture.served(""));
    tests::until("the worker's partial file has data to corrupt", async || corrupt(&file)).await;
    let put = soon("the upload completes", fixture.client().put(&from, "data", "f")).await.unwrap();
    assert_eq!(put.resumed_bytes, 0);
    assert!(fs::read(fixture.served("f")).unwrap() == bytes);

    let (client, reached) = notify_at(&fixture.client(), 4 << 20);
    drop_at(client.get("data", "f", &back), &reached).await;
    tests::until("the local partial file has data to corrupt", async || {
        corrupt(&staged(fixture.temp.path()))
    })
    .await;
    let got = soon("the download completes", fixture.client().get("data", "f", &back)).await.unwrap();
    assert_eq!(got.resumed_bytes, 0);

    // If the source has changed, the partial data from the old version is discarded.
    let (client, reached) = notify_at(&fixture.client(), 4 << 20);
    let other = fixture.local("other");
    drop_at(client.get("data", "f", &other), &reached).await;
    let changed = content("changed", 8 * MEGABYTE);
    write(&fixture.served("f"), &changed, 0o644);
    let got = soon("the download completes", fixture.client().get("data", "f", &other)).await.unwrap();
    assert_eq!(got.resumed_bytes, 0);
    assert!(fs::read(&other).unwrap() == changed);
    fixture.cluster.shutdown().await;
}

/// Flips the first byte of a file. Returns `false` if the file is missing or empty.
fn corrupt(path: &Path) -> bool {
    use std::os::unix::fs::FileExt;
    // The sender can be far ahead before the first byte reaches the disk.
    let Ok(file) = fs::OpenOptions::new().read(true).write(true).open(path) else { return false };
    let mut first = [0];
    if file.read_exact_at(&mut first, 0).is_err() {
        return false;
    }
    file.write_all_at(&[!first[0]], 0).unwrap();
    true
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_resumes_after_owner_is_lost() {
    for direction in ["sent", "got"] {
        let mut fixture = Fixture::start(&format!("lost-{direction}")).await;
        let bytes = content(direction, 64 * MEGABYTE);
        let (from, back) = (fixture.local("from"), fixture.local("back"));
        write(&from, &bytes, 0o644);
        write(&fixture.served("there"), &bytes, 0o644);
        let owner = fixture.cluster.ring_owner(&fixture.worker);
        let (client, reached) = match direction {
            "sent" => notify_at_arrival(&fixture, ARRIVED),
            _ => notify_at(&fixture.client(), HALF),
        };
        let calling = tokio::spawn(async move {
            match direction {
                "sent" => client.put(&from, "data", "f").await,
                _ => client.get("data", "there", &back).await,
            }
        });
        soon("the transfer reaches the offset", reached.notified()).await;
        assert!(!calling.is_finished());
        drop(fixture.cluster.take_control(&owner));
        let receipt = soon("the transfer resumes and completes", calling).await.unwrap().unwrap();
        assert_eq!(receipt.bytes, bytes.len() as u64);
        let arrived = if direction == "sent" { fixture.served("f") } else { fixture.local("back") };
        assert!(fs::read(arrived).unwrap() == bytes);
        assert!(receipt.resumed_bytes >= ARRIVED, "{direction}: {receipt:?}");
        fixture.cluster.shutdown().await;
    }
}

/// A file handler that reads all data, but drops the transfer without acknowledging it. This simulates the
/// loss of the acknowledgement when the control node that should forward it leaves the cluster.
struct Unacknowledging {
    bytes: usize,
    started: Arc<AtomicU32>,
}

impl JobHandler<Files> for Unacknowledging {
    async fn task(&self, cx: TaskContext<Files>, _: FilesTask) -> Result<Receipt, FilesError> {
        self.started.fetch_add(1, Ordering::Relaxed);
        let mut transfer = loop {
            tokio::select! {
                biased;
                Some(signal) = cx.recv() => match signal {
                    Signal::Command(_, reply) => {
                        reply.send(Ok(FilesReply::Arrived(Place { offset: 0, so_far: [0; 32] }))).await;
                    }
                    _ => return Err(FilesError::Interrupted),
                },
                Some(transfer) = cx.transfer() => break transfer,
            }
        };
        // The data is followed by its 32-byte hash.
        let mut left = self.bytes + 32;
        while left > 0 {
            let chunk = transfer.next().await.transpose().map_err(|_| FilesError::Interrupted)?;
            left -= chunk.ok_or(FilesError::Interrupted)?.len();
        }
        Ok(Receipt { files: 1, bytes: self.bytes as u64, resumed_bytes: 0, blake3: [0; 32] })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_is_not_resent_when_acknowledgement_is_lost() {
    let mut cluster = Cluster::start(&["terse-c1"], &[]).await;
    let (bytes, started) = (MEGABYTE, Arc::new(AtomicU32::new(0)));
    let handler = Unacknowledging { bytes, started: started.clone() };
    cluster.adopt_worker(cluster.worker_builder("terse-w").job::<Files>(handler).start().await.unwrap());
    cluster.settled().await;
    let temp = tempfile::tempdir().unwrap();
    write(&temp.path().join("f"), &content("terse", bytes), 0o644);
    let client = FilesClient::new(cluster.through("terse-c1", "terse-w"));
    let put = soon("the upload completes", client.put(temp.path().join("f"), "data", "f")).await.unwrap();
    assert_eq!((put.bytes, started.load(Ordering::Relaxed)), (bytes as u64, 1));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_transfer_resumes() {
    let fixture = Fixture::start("rest").await;
    let from = fixture.local("from");
    make_directory(&from, 0o755);
    for number in 0..40 {
        write(&from.join(number.to_string()), &content(&number.to_string(), 300_000 + number), 0o644);
    }
    let (client, reached) = notify_at(&fixture.client(), 6 << 20);
    drop_at(client.put(&from, "data", "to"), &reached).await;
    let put = soon("the upload completes", fixture.client().put(&from, "data", "to")).await.unwrap();
    assert!(put.resumed_bytes > 0, "{put:?}");
    assert_eq!(tree(&fixture.served("to")), tree(&from));
    let (client, reached) = notify_at(&fixture.client(), 6 << 20);
    drop_at(client.get("data", "to", fixture.local("back")), &reached).await;
    let got = soon("the download completes", fixture.client().get("data", "to", fixture.local("back")))
        .await
        .unwrap();
    assert!(got.resumed_bytes > 0, "{got:?}");
    assert_eq!(tree(&fixture.local("back")), tree(&from));
    fixture.assert_clean();
    fixture.cluster.shutdown().await;
}

/// A mounted 4 MiB tmpfs, which is unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf) -> Self {
        make_directory(&path, 0o755);
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", "size=4m", "none"]).arg(&path).status();
        assert!(mount.is_ok_and(|status| status.success()), "cannot mount a tmpfs; run this test as root");
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: mounts"]
async fn a_full_disk_leaves_destination_unchanged() {
    let temp = tempfile::tempdir().unwrap();
    let small = SmallDisk::mount(temp.path().join("small"));
    write(&small.0.join("f"), b"as it was", 0o644);
    let fixture = Fixture::with("full", |policy| policy.root("small", &small.0, Access::ReadWrite)).await;
    let from = fixture.local("from");
    write(&from, &content("full", 6 * MEGABYTE), 0o644);
    write(&fixture.served("f"), &content("full", 6 * MEGABYTE), 0o644);
    let client = fixture.client();

    let sent = soon("the upload is refused", client.put(&from, "small", "f")).await;
    assert!(matches!(sent, Err(FilesClientError::Worker(FilesError::DiskFull { .. }))), "{sent:?}");
    let got = soon("the download is refused", client.get("data", "f", small.0.join("f"))).await;
    assert!(matches!(got, Err(FilesClientError::Local(FilesError::DiskFull { .. }))), "{got:?}");
    assert_eq!(fs::read(small.0.join("f")).unwrap(), b"as it was");
    let names: Vec<_> = fs::read_dir(&small.0).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["f"], "the partial data should be deleted");
    // A file that fits can still be uploaded.
    write(&from, &content("full", 2 * MEGABYTE), 0o644);
    soon("the upload completes", client.put(&from, "small", "f")).await.unwrap();
    assert_eq!(fs::metadata(small.0.join("f")).unwrap().len(), 2 << 20);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_may_overtake_fetch_acknowledgement() {
    let fixture = Fixture::start("overtake").await;
    write(&fixture.served("f"), &content("overtake", MEGABYTE), 0o644);
    let worker = fixture.cluster.through(&fixture.cluster.non_owner(&fixture.worker), &fixture.worker);
    let get = FilesTask::Get { root: "data".into(), path: "f".into() };
    let task = worker.start::<Files>(get).await.unwrap();
    // The note is an encoded `Wanted::List`. The fetch is not read to its end, so the worker gets no
    // acknowledgement.
    let mut list = task.fetch(vec![0]).await.unwrap();
    assert!(!soon("the entry list arrives", list.next()).await.unwrap().unwrap().is_empty());
    let position = first("the hash command succeeds", async || {
        match task.command(FilesCommand::Hash { through: u64::MAX }).await {
            Ok(FilesReply::Hashed(position)) => Some(position.offset),
            answer => {
                assert!(matches!(answer, Err(CallError::Failed(FilesError::OutOfTurn))), "{answer:?}");
                None
            }
        }
    });
    assert_eq!(position.await, MEGABYTE as u64);
    assert_eq!(task.command(FilesCommand::Done).await, Ok(FilesReply::Done));
    soon("the task ends", task.output()).await.unwrap();
    fixture.cluster.shutdown().await;
}

//! Transfers to a task: the worker counts and hashes the bytes that arrive, and both ends get an error if the
//! transfer fails.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use phalanx::{DrainOptions, Reason, TaskHandle, TransferError};
use tests::{Cluster, Probe, ProbeCommand, ProbeEvent, Work, shared, soon};

const WORKER: &str = "shared-w4";

const MEGABYTE: usize = 1 << 20;

/// Returns test bytes in a repeating pattern. The pattern's length is not a power of two, so that the chunks
/// of a transfer differ from each other.
fn content(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|at| ((at + seed) % 251) as u8).collect()
}

async fn listen(cluster: &Cluster, control: &str, worker: &str) -> TaskHandle<Probe> {
    cluster.through(control, worker).start::<Probe>(Work::Listen).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_completes_through_any_control_node() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        let bytes = content(1, 8 * MEGABYTE);
        let expected = *blake3::hash(&bytes).as_bytes();
        let receipt = soon("8 MiB arrive", task.send_bytes(bytes)).await.unwrap();
        assert_eq!((receipt.bytes, receipt.blake3), (8 << 20, expected));
        shared().record.wait_events(task.id(), 1).await;
        let received = ProbeEvent::Received { bytes: 8 << 20, blake3: expected };
        assert_eq!(
            shared().record.events(task.id()),
            [received],
            "the task should report the same size and hash"
        );

        // An empty transfer is valid too.
        let receipt = soon("the empty transfer completes", task.send_bytes(Bytes::new())).await.unwrap();
        assert_eq!((receipt.bytes, receipt.blake3), (0, *blake3::hash(b"").as_bytes()));
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_transfers_to_one_task_run_concurrently() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        let (first, second) = (content(3, 3 * MEGABYTE), content(5, 2 * MEGABYTE));
        let hashes = [&first, &second].map(|bytes| *blake3::hash(bytes).as_bytes());
        // The first transfer pauses midway until the second has completed.
        let (resume, second_done) = tokio::sync::oneshot::channel::<()>();
        let head = Bytes::from(first[..MEGABYTE].to_vec());
        let tail = Bytes::from(first[MEGABYTE..].to_vec());
        let wait = stream::once(async move {
            let _ = second_done.await;
            Ok::<Bytes, !>(tail)
        });
        let chunks = stream::iter([Ok(head)]).chain(wait);
        let (one, two) = soon("both transfers complete", async {
            tokio::join!(task.send(chunks), async {
                let receipt = task.send_bytes(second).await;
                let _ = resume.send(());
                receipt
            })
        })
        .await;
        assert_eq!([one, two].map(|receipt| receipt.unwrap().blake3), hashes);
        shared().record.wait_events(task.id(), 2).await;
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sender_gets_error_when_task_drops_transfer() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = shared().through(&control, WORKER).start::<Probe>(Work::Reject).await.unwrap();
        let sent = soon("the sender gets an error", task.send_bytes(content(7, 16 * MEGABYTE))).await;
        assert_eq!(sent, Err(TransferError::Abandoned));
        // The task keeps running and accepts the next transfer.
        let sent = soon("the next transfer completes", task.send_bytes("once more")).await;
        assert_eq!(sent.unwrap().bytes, 9);
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
        soon("the task ends", task.output()).await.unwrap();
        let late = soon("a transfer to the ended task is refused", task.send_bytes("too late")).await;
        let refused = matches!(late, Err(TransferError::Refused(Reason::TaskEnded | Reason::NoSuchTask)));
        assert!(refused, "{late:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn task_gets_error_when_sender_fails_or_is_dropped() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        // If the sender's source returns an error, the send fails with `TransferError::Source`.
        let chunks = stream::iter([Ok(Bytes::from_static(b"some")), Err("the disk is gone")]);
        let sent = soon("the sender gets an error", task.send(chunks)).await;
        assert_eq!(sent, Err(TransferError::Source("the disk is gone".into())));
        shared().record.wait_events(task.id(), 1).await;

        // Drop the sender when it polls for its second chunk. The first chunk is larger than the buffers, so
        // the transfer has begun by then.
        let (begun, has_begun) = tokio::sync::oneshot::channel::<()>();
        let first = Bytes::from(content(9, 4 * MEGABYTE));
        let rest = stream::once(async move {
            let _ = begun.send(());
            std::future::pending::<Result<Bytes, !>>().await
        });
        let chunks = stream::iter([Ok(first)]).chain(rest);
        tokio::select! {
            biased;
            sent = task.send(chunks) => panic!("{sent:?}"),
            _ = has_begun => {}
        }
        shared().record.wait_events(task.id(), 2).await;
        let reported = shared().record.events(task.id());
        assert!(
            reported.iter().all(|reported| matches!(reported, ProbeEvent::Broken(_))),
            "{control}: {reported:?}"
        );
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_to_moved_worker_arrives_once() {
    let names = ["stale-c1", "stale-c2", "stale-c3"];
    let cluster = Cluster::start(&names, &["stale-w"]).await;
    let owner = cluster.ring_owner("stale-w");
    // Both other control nodes learn the worker's current location, and one of them becomes its next owner.
    let mut tasks = Vec::new();
    for control in names.iter().filter(|name| **name != owner) {
        tasks.push(listen(&cluster, control, "stale-w").await);
    }
    let drain = cluster.control(&owner).drain(DrainOptions::default()).await;
    let done = soon("the owner hands over the worker", drain.finished()).await;
    assert_eq!((done.left, done.released), (0, 0), "{done:?}");
    for task in tasks {
        let polled = AtomicUsize::new(0);
        let chunks = stream::iter((0..4).map(|number| content(number, MEGABYTE))).map(|chunk| {
            polled.fetch_add(1, Ordering::Relaxed);
            Ok::<Bytes, !>(chunk.into())
        });
        let sent = soon("the transfer completes", task.send(chunks)).await.unwrap();
        assert_eq!((sent.bytes, polled.into_inner()), (4 << 20, 4));
        cluster.record.wait_events(task.id(), 1).await;
        let received = ProbeEvent::Received { bytes: 4 << 20, blake3: sent.blake3 };
        assert_eq!(cluster.record.events(task.id()), [received]);
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_gets_error_when_sending_control_node_is_lost() {
    let mut cluster = Cluster::start(&["way-c1", "way-c2"], &["way-w"]).await;
    let (owner, other) = (cluster.ring_owner("way-w"), cluster.non_owner("way-w"));
    let task = listen(&cluster, &other, "way-w").await;
    let (begun, has_begun) = tokio::sync::oneshot::channel::<()>();
    let first = Bytes::from(content(9, 4 * MEGABYTE));
    let rest = stream::once(async move {
        let _ = begun.send(());
        std::future::pending::<Result<Bytes, !>>().await
    });
    let sending = tokio::spawn({
        let task = task.clone();
        async move { task.send(stream::iter([Ok(first)]).chain(rest)).await }
    });
    soon("the transfer is in flight", has_begun).await.unwrap();
    cluster.take_control(&other).shutdown().await;
    assert_eq!(soon("the sender gets an error", sending).await.unwrap(), Err(TransferError::LinkLost));
    let entries = cluster.record.wait_events(task.id(), 1).await;
    assert!(entries.iter().all(|seen| seen.control == owner), "{entries:?}");
    let reported = cluster.record.events(task.id());
    assert!(matches!(reported.as_slice(), [ProbeEvent::Broken(_)]), "{reported:?}");
    cluster.shutdown().await;
}

//! Transfers from a task: the data arrives complete and verified, or both ends get an error.

use futures_util::future::join_all;
use phalanx::{DrainOptions, Fetch, Reason, TaskHandle, TransferError};
use tests::{
    Cluster, FetchMode, Probe, ProbeCommand, ProbeEvent, ProbeReply, ProbeRequest, Work, content, first,
    shared, soon,
};

const WORKER: &str = "shared-w3";

const MEGABYTE: u64 = 1 << 20;

/// An upper bound on the bytes in flight while the reader is idle. The data crosses two links, each of which
/// can hold one stream flow-control window and a chunk or two. A window grows from 2 to 8 MiB with the link's
/// round-trip time, which is long on a busy machine. The bound adds the worker's queue of 2 MiB.
const IN_FLIGHT_MAX: u64 = (2 * (8 + 1) + 2) * MEGABYTE;

async fn listen(cluster: &Cluster, control: &str, worker: &str) -> TaskHandle<Probe> {
    cluster.through(control, worker).start::<Probe>(Work::Listen).await.unwrap()
}

async fn fetch(task: &TaskHandle<Probe>, wanted: &FetchMode) -> Fetch {
    soon("the fetch starts", task.fetch(wanted.note())).await.unwrap()
}

/// Reads a fetch to its end. Returns the byte count, the hash of the bytes, and the result.
async fn read(fetch: &mut Fetch) -> (u64, blake3::Hash, Result<(), TransferError>) {
    let mut hasher = blake3::Hasher::new();
    let end = loop {
        match soon("the next chunk arrives", fetch.next()).await {
            Some(Ok(chunk)) => drop(hasher.update(&chunk)),
            Some(Err(error)) => break Err(error),
            None => break Ok(()),
        }
    };
    assert!(fetch.next().await.is_none(), "a finished fetch should yield nothing more");
    (hasher.count(), hasher.finalize(), end)
}

/// Reads from a fetch until at least `bytes` bytes have arrived.
async fn read_some(fetch: &mut Fetch, bytes: u64) {
    let mut count = 0;
    while count < bytes {
        count += soon("the next chunk arrives", fetch.next()).await.unwrap().unwrap().len() as u64;
    }
}

fn hash(length: u64) -> blake3::Hash {
    blake3::hash(&content(0, usize::try_from(length).unwrap()))
}

/// Waits for the task's first event, which reports the outcome of its transfer.
async fn first_event(cluster: &Cluster, task: &TaskHandle<Probe>) -> ProbeEvent {
    cluster.record.wait_events(task.id(), 1).await;
    cluster.record.events(task.id()).remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_completes_through_any_control_node() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        for (number, length) in (1..).zip([8 * MEGABYTE, 1, 0]) {
            let mut fetch = fetch(&task, &FetchMode::Complete(length)).await;
            assert_eq!(read(&mut fetch).await, (length, hash(length), Ok(())), "{control}");
            let receipt = fetch.receipt().unwrap();
            assert_eq!((receipt.bytes, receipt.blake3), (length, *hash(length).as_bytes()));
            // The task gets a receipt too.
            shared().record.wait_events(task.id(), number).await;
            let expected = ProbeEvent::Received { bytes: length, blake3: *hash(length).as_bytes() };
            assert_eq!(shared().record.events(task.id()).last(), Some(&expected), "{control}");
        }
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_reader_slows_only_its_task() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        let length = 64 * MEGABYTE;
        let mut fetch = fetch(&task, &FetchMode::Complete(length)).await;
        // The task sends until all buffers are full, and then blocks. Only two equal readings some time apart
        // show that.
        let mut before = 0;
        let given = first("the task stops sending", async || {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            let given = task.command(ProbeCommand::BytesSent).await.unwrap();
            (std::mem::replace(&mut before, given) == given && given > 0).then_some(given)
        })
        .await;
        assert!(given <= IN_FLIGHT_MAX, "{control}: {given} bytes are buffered for an idle reader");
        // Other calls on the same links still succeed.
        for _ in 0..50 {
            let number = shared().ledger.number();
            let ask = ProbeRequest::Echo(number, "here".into());
            let worker = shared().through(&control, WORKER);
            let ProbeReply { text, .. } =
                soon("the response arrives", worker.request::<Probe>(ask)).await.unwrap();
            assert_eq!(text, "here");
        }
        let given = task.command(ProbeCommand::BytesSent).await.unwrap();
        assert!(given <= IN_FLIGHT_MAX, "{control}: {given}");
        assert_eq!(read(&mut fetch).await, (length, hash(length), Ok(())), "{control}");
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_fetch_aborts_transfer_for_task() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        let mut fetch = fetch(&task, &FetchMode::Stuck(4 * MEGABYTE)).await;
        read_some(&mut fetch, MEGABYTE).await;
        drop(fetch);
        assert_eq!(
            first_event(shared(), &task).await,
            ProbeEvent::Broken(TransferError::Abandoned.to_string())
        );
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_gets_error_when_task_fails_drops_transfer_or_ends() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        let mut failing = fetch(&task, &FetchMode::Failing(2 * MEGABYTE)).await;
        let (bytes, _, end) = read(&mut failing).await;
        assert_eq!((bytes, end), (2 << 20, Err(TransferError::Source("the disk is gone".into()))));
        assert!(failing.receipt().is_none());
        let mut dropped = fetch(&task, &FetchMode::Dropped(2 * MEGABYTE)).await;
        let (bytes, _, end) = read(&mut dropped).await;
        assert_eq!((bytes, end), (2 << 20, Err(TransferError::Abandoned)));

        // If the task ends during a transfer, the reader gets `Abandoned`.
        let mut stuck = fetch(&task, &FetchMode::Stuck(MEGABYTE)).await;
        read_some(&mut stuck, MEGABYTE).await;
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
        let (_, _, end) = read(&mut stuck).await;
        assert_eq!(end, Err(TransferError::Abandoned), "{control}");

        // A fetch from a task that has ended is refused.
        let late = soon("the fetch is refused", task.fetch(FetchMode::Complete(1).note())).await.err();
        let refused = matches!(late, Some(TransferError::Refused(Reason::TaskEnded | Reason::NoSuchTask)));
        assert!(refused, "{late:?}");
        let long = task.fetch(vec![0; 513]).await.err();
        let too_large = Reason::TooLarge { bytes: 513, bytes_max: 512 };
        assert_eq!(long, Some(TransferError::Refused(too_large)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_fetches_complete() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = listen(shared(), &control, WORKER).await;
        let reads = (1..=12).map(|number| {
            let task = &task;
            async move {
                let length = number * 100_000;
                let mut fetch = fetch(task, &FetchMode::Complete(length)).await;
                assert_eq!(read(&mut fetch).await, (length, hash(length), Ok(())));
            }
        });
        soon("all fetches complete", join_all(reads)).await;
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_link_fails_fetch_on_both_ends() {
    // Lose either the control node that reads, or the owner that forwards the data.
    for lost in ["reader", "owner"] {
        let names = [format!("lost-{lost}-c1"), format!("lost-{lost}-c2"), format!("lost-{lost}-c3")];
        let worker = format!("lost-{lost}-w");
        let mut cluster = Cluster::start(&names.each_ref().map(String::as_str), &[&worker]).await;
        let (owner, reader) = (cluster.ring_owner(&worker), cluster.non_owner(&worker));
        let task = listen(&cluster, &reader, &worker).await;
        let mut fetch = fetch(&task, &FetchMode::Stuck(4 * MEGABYTE)).await;
        read_some(&mut fetch, MEGABYTE).await;
        let gone = if lost == "owner" { &owner } else { &reader };
        drop(cluster.take_control(gone));
        let (_, _, end) = read(&mut fetch).await;
        assert_eq!(end, Err(TransferError::LinkLost), "{lost}");
        let ProbeEvent::Broken(why) = first_event(&cluster, &task).await else {
            panic!("the task should report a broken transfer")
        };
        assert!(
            [TransferError::LinkLost, TransferError::Abandoned].map(|error| error.to_string()).contains(&why)
        );
        drop(fetch);
        drop(task);
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_continues_across_handover() {
    let cluster = Cluster::start(&["moved-c1", "moved-c2"], &["moved-w"]).await;
    let (owner, other) = (cluster.ring_owner("moved-w"), cluster.non_owner("moved-w"));
    for control in [&other, &owner] {
        let task = listen(&cluster, control, "moved-w").await;
        let length = 32 * MEGABYTE;
        let mut in_flight = fetch(&task, &FetchMode::Complete(length)).await;
        let head = soon("the first chunk arrives", in_flight.next()).await.unwrap().unwrap();
        if *control == other {
            let drain = cluster.control(&owner).drain(DrainOptions::default()).await;
            let done = soon("the owner hands over the worker", drain.finished()).await;
            assert_eq!((done.left, done.released), (0, 0), "{done:?}");
        }
        assert_eq!(cluster.worker("moved-w").owner().map(|node| node.to_string()), Some(other.clone()));
        let mut hasher = blake3::Hasher::new();
        hasher.update(&head);
        while let Some(chunk) = soon("the next chunk arrives", in_flight.next()).await {
            hasher.update(&chunk.unwrap());
        }
        assert_eq!(
            (hasher.count(), hasher.finalize()),
            (length, hash(length)),
            "the fetch should complete over the old link"
        );
        // The next fetch uses the new link.
        let mut next = fetch(&task, &FetchMode::Complete(MEGABYTE)).await;
        assert_eq!(read(&mut next).await, (MEGABYTE, hash(MEGABYTE), Ok(())));
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
    cluster.shutdown().await;
}

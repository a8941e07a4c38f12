//! Tests of the user threads when they are blocked or starved.

use std::sync::mpsc;
use std::time::Duration;

use test_kit::until;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn tasks_run_on_spare_threads_while_all_threads_block() {
    let threads = UserThreads::start(Handle::current()).unwrap();
    let (release, blocked) = mpsc::sync_channel::<()>(0);
    let blocked = Arc::new(Mutex::new(blocked));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (done, ended) = async_channel::bounded(1_024);
    // Block all primary threads and more than one spare thread.
    for _ in 0..cores + 2 {
        let (blocked, done) = (blocked.clone(), done.clone());
        threads.spawn(Box::pin(async move {
            let _ = blocked.lock().unwrap().recv();
            done.try_send("blocked").unwrap();
        }));
    }
    for _ in 0..3 {
        let done = done.clone();
        threads.spawn(Box::pin(async move { done.try_send("free").unwrap() }));
    }
    for _ in 0..3 {
        let first = tokio::time::timeout(TIMEOUT, ended.recv()).await.unwrap();
        assert_eq!(first.unwrap(), "free");
    }
    assert!(
        threads.shared.pools()[0].polls_if_all_busy().is_some(),
        "the blocking must be attributed to handlers"
    );
    assert!(threads.threads().spare > 0);
    drop(release);
    for _ in 0..cores + 2 {
        let last = tokio::time::timeout(TIMEOUT, ended.recv()).await.unwrap();
        assert_eq!(last.unwrap(), "blocked");
    }
    until("the primary pool is active again and the watchdog has stopped", async || {
        threads.shared.queue().active_index == 0 && !threads.shared.is_watched.load(Ordering::Relaxed)
    })
    .await;
    assert_eq!(threads.threads().spare, 0, "a stall that has ended must not be reported");
}

/// Simulates an overloaded machine: the threads do not reach the queued tasks, but are not running user code
/// either. Handlers must not be blamed for this.
#[tokio::test(flavor = "multi_thread")]
async fn starved_threads_are_not_attributed_to_handlers() {
    let threads = UserThreads::start(Handle::current()).unwrap();
    let (release, blocked) = mpsc::sync_channel::<()>(0);
    let blocked = Arc::new(Mutex::new(blocked));
    let first = threads.handle();
    let polls_if_all_busy = || threads.shared.pools()[0].polls_if_all_busy();
    let (begin, begun) = async_channel::bounded(1_024);
    let cores = first.metrics().num_workers();
    for _ in 0..cores {
        let (blocked, begin) = (blocked.clone(), begin.clone());
        drop(first.spawn(async move {
            begin.try_send(()).unwrap();
            let _ = blocked.lock().unwrap().recv();
        }));
    }
    for _ in 0..cores {
        tokio::time::timeout(TIMEOUT, begun.recv()).await.unwrap().unwrap();
    }
    let (done, ended) = async_channel::bounded(1);
    threads.spawn(Box::pin(async move { done.try_send(()).unwrap() }));
    tokio::time::timeout(TIMEOUT, ended.recv()).await.unwrap().unwrap();
    assert!(threads.shared.pools().len() > 1, "a spare thread must have run the task");
    assert_eq!(polls_if_all_busy(), None, "the delay must not be attributed to handlers");
    drop(release);
}

#[test]
fn only_sustained_blocking_is_reported_once() {
    let mut detector = BlockDetector::default();
    let warnings = |detector: &mut BlockDetector, completed_polls| {
        (0..20).filter(|_| detector.check(completed_polls)).count()
    };
    assert_eq!(warnings(&mut detector, None), 0);
    assert_eq!(warnings(&mut detector, Some(7)), 1);
    // The count changes between checks, so the polls are short.
    assert!((8..30).all(|ended| !detector.check(Some(ended))));
    assert_eq!(warnings(&mut detector, Some(30)), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchdog_stops_when_idle() {
    let threads = UserThreads::start(Handle::current()).unwrap();
    let (done, ended) = async_channel::bounded(1);
    threads.spawn(Box::pin(async move { done.try_send(()).unwrap() }));
    ended.recv().await.unwrap();
    until("the watchdog stops", async || !threads.shared.is_watched.load(Ordering::Relaxed)).await;
    assert_eq!(threads.shared.pools().len(), 1, "no spare thread must be started");
}

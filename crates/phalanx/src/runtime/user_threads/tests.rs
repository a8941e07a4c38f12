//! Tests of the user threads when they are blocked or starved.

use std::sync::mpsc;
use std::time::Duration;

use tokio::time::sleep;

use super::lookout::{Blame, LOOK_INTERVAL};
use super::*;

const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn what_comes_while_every_thread_blocks_runs_on_spare_ones() {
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
        let first = tokio::time::timeout(PATIENCE, ended.recv()).await.unwrap();
        assert_eq!(first.unwrap(), "free");
    }
    assert!(threads.shared.pools()[0].all_taken().is_some(), "the blocking must be attributed to handlers");
    drop(release);
    for _ in 0..cores + 2 {
        let last = tokio::time::timeout(PATIENCE, ended.recv()).await.unwrap();
        assert_eq!(last.unwrap(), "blocked");
    }
    let free = async {
        while threads.shared.queue().present_number > 0 || threads.shared.is_watched.load(Ordering::Relaxed) {
            sleep(LOOK_INTERVAL).await;
        }
    };
    tokio::time::timeout(PATIENCE, free)
        .await
        .expect("the primary pool should become active again, and the watchdog should stop");
}

/// Simulates an overloaded machine: the threads do not reach the queued tasks, but are not running user code
/// either.
#[tokio::test(flavor = "multi_thread")]
async fn threads_that_are_late_are_not_blamed_on_handlers() {
    let threads = UserThreads::start(Handle::current()).unwrap();
    let (release, blocked) = mpsc::sync_channel::<()>(0);
    let blocked = Arc::new(Mutex::new(blocked));
    let first = threads.handle();
    let all_taken = || threads.shared.pools()[0].all_taken();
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
        tokio::time::timeout(PATIENCE, begun.recv()).await.unwrap().unwrap();
    }
    let (done, ended) = async_channel::bounded(1);
    threads.spawn(Box::pin(async move { done.try_send(()).unwrap() }));
    tokio::time::timeout(PATIENCE, ended.recv()).await.unwrap().unwrap();
    assert!(threads.shared.pools().len() > 1, "a spare thread must have run the task");
    assert_eq!(all_taken(), None, "the delay must not be attributed to handlers");
    drop(release);
}

#[test]
fn handlers_are_blamed_once_and_only_for_what_lasts() {
    let mut blame = Blame::default();
    let looks = |blame: &mut Blame, taken| (0..20).filter(|_| blame.look(taken)).count();
    assert_eq!(looks(&mut blame, None), 0);
    assert_eq!(looks(&mut blame, Some(7)), 1);
    // The count changes between checks, so the polls are short.
    assert!((8..30).all(|ended| !blame.look(Some(ended))));
    assert_eq!(looks(&mut blame, Some(30)), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_looks_after_threads_that_have_nothing_to_do() {
    let threads = UserThreads::start(Handle::current()).unwrap();
    let (done, ended) = async_channel::bounded(1);
    threads.spawn(Box::pin(async move { done.try_send(()).unwrap() }));
    ended.recv().await.unwrap();
    let idle = async {
        while threads.shared.is_watched.load(Ordering::Relaxed) {
            sleep(LOOK_INTERVAL).await;
        }
    };
    tokio::time::timeout(PATIENCE, idle).await.unwrap();
    assert_eq!(threads.shared.pools().len(), 1, "no spare thread must be started");
}

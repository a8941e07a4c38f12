//! Tests of the node thread with application code that is fast, blocks, awaits or panics.

#![expect(clippy::disallowed_methods, reason = "the tests wait for each message that they send")]

use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;

/// A timeout far above what any step of these tests takes.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Spawns application code from the node thread, as the framework does.
fn spawn_from_framework(node: &Arc<NodeThread>, work: impl FnOnce() + Send + 'static) {
    let handle = node.clone();
    node.spawn(Box::pin(async move { handle.spawn_user(Box::pin(async move { work() })) }));
}

/// Runs a framework task and waits for it, which shows that the framework is responsive.
fn assert_framework_responds(node: &NodeThread) {
    let (sender, answer) = channel();
    node.spawn(Box::pin(async move { sender.send(thread::current().name().map(str::to_owned)).unwrap() }));
    answer.recv_timeout(TIMEOUT).unwrap();
}

/// Spawns application code that signals `begun`, and then blocks until the returned sender is used or
/// dropped.
fn block(node: &Arc<NodeThread>, begun: &Sender<()>) -> Sender<()> {
    let (release, released): (Sender<()>, Receiver<()>) = channel();
    let begun = begun.clone();
    spawn_from_framework(node, move || {
        begun.send(()).unwrap();
        let _ = released.recv();
    });
    release
}

#[test]
fn fast_code_runs_on_the_node_thread() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (sender, names) = channel();
    spawn_from_framework(&node, move || sender.send(thread::current().name().map(str::to_owned)).unwrap());
    assert_eq!(names.recv_timeout(TIMEOUT).unwrap().as_deref(), Some("phalanx-node"));
}

fn name() -> Option<String> {
    thread::current().name().map(str::to_owned)
}

#[test]
fn code_resumes_on_the_thread_that_wakes_it() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (sender, names) = channel();
    let (to_code, from_framework) = async_channel::bounded(1);
    // Spawned from an unrelated thread, so that it starts on a user thread.
    node.spawn_user(Box::pin(async move {
        while name().as_deref() != Some("phalanx-node") {
            sender.send("elsewhere").unwrap();
            from_framework.recv().await.unwrap();
        }
        while name().as_deref() != Some("phalanx-user") {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        sender.send("back").unwrap();
    }));
    // If the message arrives before the code awaits it, there is no wake-up, so repeat.
    while names.recv_timeout(TIMEOUT).unwrap() != "back" {
        let to_code = to_code.clone();
        node.spawn(Box::pin(async move { to_code.send(()).await.unwrap() }));
    }
}

/// Wakes a task twice from another thread, and returns the names of the threads on which it resumed.
fn woken_twice(node: &Arc<NodeThread>) -> [String; 2] {
    let (sender, polls) = channel();
    let (wake, woken) = async_channel::bounded::<()>(1);
    let handle = node.clone();
    node.spawn(Box::pin(async move {
        handle.spawn_user(Box::pin(async move {
            for _ in 0..2 {
                let mut next = std::pin::pin!(woken.recv());
                poll_fn(|cx| {
                    let next = next.as_mut().poll(cx);
                    sender.send((next.is_ready(), name())).unwrap();
                    next
                })
                .await
                .unwrap();
            }
        }));
    }));
    [(); 2].map(|()| {
        let next = || polls.recv_timeout(TIMEOUT).unwrap();
        assert!(!next().0, "the task must be pending");
        wake.send_blocking(()).unwrap();
        // Some tasks are polled once more after they suspend, to register a real waker.
        loop {
            if let (true, thread) = next() {
                break thread.unwrap();
            }
        }
    })
}

/// A task is woken twice by another thread. It must resume on the node thread the first time, because most
/// handlers await once and then respond through that thread. The second time, it must resume on a user
/// thread.
///
/// On a busy machine, all work may go to the user threads for a while, so the test may need several tries.
#[test]
fn task_woken_by_another_thread_resumes_on_the_node_thread_once() {
    let node = Arc::new(NodeThread::start().unwrap());
    let start = std::time::Instant::now();
    loop {
        let threads = woken_twice(&node);
        if threads == ["phalanx-node", "phalanx-user"] {
            break;
        }
        assert!(start.elapsed() < TIMEOUT, "the task keeps resuming on {threads:?}");
    }
}

#[test]
fn framework_is_woken_even_if_the_waking_code_then_blocks() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (to_framework, from_code) = async_channel::bounded(1);
    let (sender, received) = channel();
    node.spawn(Box::pin(async move {
        from_code.recv().await.unwrap();
        sender.send(()).unwrap();
    }));
    assert_framework_responds(&node);
    let (release, released) = channel::<()>();
    spawn_from_framework(&node, move || {
        to_framework.try_send(()).unwrap();
        let _ = released.recv();
    });
    received.recv_timeout(TIMEOUT).unwrap();
    drop(release);
}

#[test]
fn suspended_code_is_dropped_with_its_node() {
    let node = NodeThread::start().unwrap();
    let (sender, waits) = channel::<()>();
    let (wake, mut woken) = tokio::sync::oneshot::channel::<()>();
    node.spawn_user(Box::pin(poll_fn(move |cx| {
        let is_woken = woken.poll_unpin(cx).is_ready();
        sender.send(()).unwrap();
        if is_woken { Poll::Ready(()) } else { Poll::Pending }
    })));
    waits.recv_timeout(TIMEOUT).unwrap();
    drop(node);
    drop(wake);
    let ended = waits.recv_timeout(TIMEOUT);
    assert_eq!(
        ended,
        Err(std::sync::mpsc::RecvTimeoutError::Disconnected),
        "the task must be dropped, not run"
    );
}

#[test]
fn blocking_or_panicking_code_delays_neither_the_framework_nor_other_code() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (begun, blocked) = channel();
    // Block more handlers than there are user threads.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let releases: Vec<Sender<()>> = (0..cores + 3).map(|_| block(&node, &begun)).collect();
    for _ in &releases {
        blocked.recv_timeout(TIMEOUT).unwrap();
        assert_framework_responds(&node);
    }
    spawn_from_framework(&node, || panic!("a handler that panics outside of its own future"));
    let (sender, done) = channel();
    spawn_from_framework(&node, move || sender.send(()).unwrap());
    done.recv_timeout(TIMEOUT).unwrap();
    drop(releases);
    assert_framework_responds(&node);
}

#[test]
fn framework_stops_with_its_node_even_while_code_blocks() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (begun, blocked) = channel();
    let _release = block(&node, &begun);
    blocked.recv_timeout(TIMEOUT).unwrap();
    let (held, dropped) = channel::<()>();
    node.spawn(Box::pin(async move {
        let _held = held;
        std::future::pending::<()>().await;
    }));
    assert_framework_responds(&node);
    drop(node);
    assert!(
        dropped
            .recv_timeout(TIMEOUT)
            .is_err_and(|error| error == std::sync::mpsc::RecvTimeoutError::Disconnected)
    );
}

//! Tests of the node thread with application code that is fast, blocks, awaits or panics.

#![expect(clippy::disallowed_methods, reason = "the tests wait for each message that they send")]

use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;

/// A timeout far above what any step of these tests takes.
const PATIENCE: Duration = Duration::from_secs(20);

/// Spawns application code from the node thread, as the framework does.
fn hand_over(node: &Arc<NodeThread>, work: impl FnOnce() + Send + 'static) {
    let there = node.clone();
    node.spawn(Box::pin(async move { there.spawn_user(Box::pin(async move { work() })) }));
}

/// Runs a framework task and waits for it, which shows that the framework is responsive.
fn framework_answers(node: &NodeThread) {
    let (sender, answer) = channel();
    node.spawn(Box::pin(async move { sender.send(thread::current().name().map(str::to_owned)).unwrap() }));
    answer.recv_timeout(PATIENCE).unwrap();
}

/// Spawns application code that signals `begun`, and then blocks until the returned sender is used or
/// dropped.
fn block(node: &Arc<NodeThread>, begun: &Sender<()>) -> Sender<()> {
    let (release, released): (Sender<()>, Receiver<()>) = channel();
    let begun = begun.clone();
    hand_over(node, move || {
        begun.send(()).unwrap();
        let _ = released.recv();
    });
    release
}

#[test]
fn what_is_quick_needs_no_other_thread() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (sender, names) = channel();
    hand_over(&node, move || sender.send(thread::current().name().map(str::to_owned)).unwrap());
    assert_eq!(names.recv_timeout(PATIENCE).unwrap().as_deref(), Some("phalanx-node"));
}

fn name() -> Option<String> {
    thread::current().name().map(str::to_owned)
}

#[test]
fn code_goes_on_where_it_is_woken() {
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
    while names.recv_timeout(PATIENCE).unwrap() != "back" {
        let to_code = to_code.clone();
        node.spawn(Box::pin(async move { to_code.send(()).await.unwrap() }));
    }
}

/// Wakes a task twice from another thread, and returns the names of the threads on which it resumed.
fn woken_twice(node: &Arc<NodeThread>) -> [String; 2] {
    let (sender, polls) = channel();
    let (wake, woken) = async_channel::bounded::<()>(1);
    let there = node.clone();
    node.spawn(Box::pin(async move {
        there.spawn_user(Box::pin(async move {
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
        let next = || polls.recv_timeout(PATIENCE).unwrap();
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

/// Most handlers await once and then respond, which involves the node thread anyway. On a busy machine all
/// work may be offloaded for a while, so this can take several tries.
#[test]
fn what_another_thread_wakes_comes_back_once() {
    let node = Arc::new(NodeThread::start().unwrap());
    while woken_twice(&node) != ["phalanx-node", "phalanx-user"] {}
}

#[test]
fn what_code_tells_the_framework_arrives_even_if_it_blocks_afterwards() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (to_framework, from_code) = async_channel::bounded(1);
    let (sender, heard) = channel();
    node.spawn(Box::pin(async move {
        from_code.recv().await.unwrap();
        sender.send(()).unwrap();
    }));
    framework_answers(&node);
    let (release, released) = channel::<()>();
    hand_over(&node, move || {
        to_framework.try_send(()).unwrap();
        let _ = released.recv();
    });
    heard.recv_timeout(PATIENCE).unwrap();
    drop(release);
}

#[test]
fn code_that_waits_ends_with_its_node() {
    let node = NodeThread::start().unwrap();
    let (sender, waits) = channel::<()>();
    let (wake, mut woken) = tokio::sync::oneshot::channel::<()>();
    node.spawn_user(Box::pin(poll_fn(move |cx| {
        let is_woken = woken.poll_unpin(cx).is_ready();
        sender.send(()).unwrap();
        if is_woken { Poll::Ready(()) } else { Poll::Pending }
    })));
    waits.recv_timeout(PATIENCE).unwrap();
    drop(node);
    drop(wake);
    let ended = waits.recv_timeout(PATIENCE);
    assert_eq!(
        ended,
        Err(std::sync::mpsc::RecvTimeoutError::Disconnected),
        "the task must be dropped, not run"
    );
}

#[test]
fn code_that_blocks_or_panics_holds_up_neither_the_framework_nor_other_code() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (begun, blocked) = channel();
    // Block more handlers than there are user threads.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let releases: Vec<Sender<()>> = (0..cores + 3).map(|_| block(&node, &begun)).collect();
    for _ in &releases {
        blocked.recv_timeout(PATIENCE).unwrap();
        framework_answers(&node);
    }
    hand_over(&node, || panic!("a handler that panics outside of its own future"));
    let (sender, done) = channel();
    hand_over(&node, move || sender.send(()).unwrap());
    done.recv_timeout(PATIENCE).unwrap();
    drop(releases);
    framework_answers(&node);
}

#[test]
fn the_framework_ends_with_its_node_even_while_code_blocks() {
    let node = Arc::new(NodeThread::start().unwrap());
    let (begun, blocked) = channel();
    let _release = block(&node, &begun);
    blocked.recv_timeout(PATIENCE).unwrap();
    let (held, dropped) = channel::<()>();
    node.spawn(Box::pin(async move {
        let _held = held;
        std::future::pending::<()>().await;
    }));
    framework_answers(&node);
    drop(node);
    assert!(
        dropped
            .recv_timeout(PATIENCE)
            .is_err_and(|error| error == std::sync::mpsc::RecvTimeoutError::Disconnected)
    );
}

//! Pushing one item, and following it from any control node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx::prelude::*;
use phalanx::{Batch, BatchErrorKind, ItemError, ItemState, StateMode};
use phalanx_commands::results::{ItemLister, ItemQuery};
use tests::{Cluster, soon, until};
use tokio::time::Instant;

use super::{add_worker, wait_for};
use crate::state::fixture::Fixture;

const HOUR: Duration = Duration::from_secs(3_600);

job_class! { struct Halve = "halve", version 1 { task: u64 => u64, error: String } }

/// Starts a worker that fails odd numbers, and never returns for 0. Returns the number of its attempts.
async fn add_halver(cluster: &mut Cluster) -> Arc<AtomicU64> {
    let attempts = Arc::<AtomicU64>::default();
    let counter = attempts.clone();
    let handler = task_fn(async move |number: u64| {
        counter.fetch_add(1, Ordering::Relaxed);
        match number {
            0 => std::future::pending().await,
            _ if number.is_multiple_of(2) => Ok(number / 2),
            _ => Err("odd".to_owned()),
        }
    });
    add_worker(cluster, "worker", |worker| worker.job::<Halve>(handler)).await;
    attempts
}

async fn open(control: &Control) -> Batch<Halve> {
    soon("the queue opens", control.batch::<Halve>([]).name("queue").open()).await.unwrap()
}

async fn halve(queue: &Batch<Halve>, number: u64) -> u64 {
    soon("the item ends", queue.push(number).await.unwrap().output()).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_sees_and_cancels_an_item() {
    let mut cluster = Cluster::start(&["a", "b"], &[]).await;
    add_halver(&mut cluster).await;
    let here = open(cluster.control("a")).await;
    let there = open(cluster.control("b")).await;
    let push = async |number, delay| there.item(here.push(number).delay(delay).await.unwrap().index());

    let good = push(8, Duration::ZERO).await;
    assert_eq!(good.output().await.unwrap().unwrap(), 4);
    assert_eq!(good.status().await.unwrap(), ItemState::Succeeded);
    assert!(!good.cancel().await.unwrap());

    let bad = push(3, Duration::ZERO).await;
    assert!(matches!(bad.output().await.unwrap(), Err(ItemError::Failed { error, .. }) if error == "odd"));
    assert_eq!(bad.status().await.unwrap(), ItemState::Failed);

    for (item, state) in
        [(push(0, Duration::ZERO).await, ItemState::Running), (push(2, HOUR).await, ItemState::Waiting)]
    {
        wait_for(&item, state).await;
        assert!(item.cancel().await.unwrap());
        assert!(soon("the item ends", item.output()).await.unwrap().is_err());
        assert_eq!(item.status().await.unwrap(), ItemState::Cancelled);
    }

    assert_eq!(there.item(4).status().await.unwrap_err().kind(), BatchErrorKind::NotFound);
    assert_eq!(there.item(4).output().await.unwrap_err().kind(), BatchErrorKind::NotFound);
    assert_eq!(there.item(4).cancel().await.unwrap_err().kind(), BatchErrorKind::NotFound);

    let orphan = push(2, HOUR).await;
    here.cancel().await.unwrap();
    assert_eq!(soon("the wait ends", orphan.output()).await.unwrap_err().kind(), BatchErrorKind::Failed);
    assert_eq!(orphan.status().await.unwrap(), ItemState::Cancelled);
    let reopened = cluster.control("a").batch::<Halve>([]).name("queue").open().await;
    assert_eq!(reopened.unwrap_err().kind(), BatchErrorKind::Conflict);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pushes_through_three_nodes_add_each_key_once() {
    let mut fixture = Fixture::start(&["a", "b", "c"]).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    let attempts = add_halver(&mut fixture.cluster).await;
    let queues = futures_util::future::join_all(fixture.cluster.controls().map(open)).await;

    let pushes = queues.iter().flat_map(|queue| (1..=100).map(move |number| (queue, number)));
    let pushes = pushes.map(async |(queue, number)| {
        let item = queue.push(2 * number).key(number.to_string()).await?;
        assert_eq!(item.output().await?.unwrap(), number);
        Ok::<_, phalanx::BatchError>((number, item.index()))
    });
    let items = BTreeSet::from_iter(soon("the items end", try_join_all(pushes)).await.unwrap());

    assert_eq!(items.len(), 100);
    assert_eq!(queues[0].progress().await.unwrap().items, 100);
    assert_eq!(attempts.load(Ordering::Relaxed), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn delay_holds_back_only_its_item_and_survives_a_restart() {
    let mut fixture = Fixture::start(&["a"]).await;
    let attempts = add_halver(&mut fixture.cluster).await;
    let queue = open(fixture.control("a")).await;
    try_join_all((0..3_000).map(|_| queue.push(2).delay(HOUR).into_future())).await.unwrap();
    assert_eq!(halve(&queue, 6).await, 3);

    fixture.stop("a").await;
    fixture.add(&["a"]).await;
    let queue = open(fixture.control("a")).await;
    let delay = Duration::from_millis(300);
    let pushed_at = Instant::now();
    let item = queue.push(10).delay(delay).await.unwrap();
    assert_eq!(soon("the item ends", item.output()).await.unwrap().unwrap(), 5);

    assert!(pushed_at.elapsed() >= delay);
    assert_eq!(attempts.load(Ordering::Relaxed), 2);
    assert_eq!(queue.push(2).delay(9_000 * HOUR).await.unwrap_err().kind(), BatchErrorKind::Invalid);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_retries_hold_back_no_fresh_item() {
    let mut cluster = Cluster::start(&["a"], &[]).await;
    let attempts = add_halver(&mut cluster).await;
    let queue = cluster.control("a").batch::<Halve>([]).retries(1).retry_delay(HOUR).open().await.unwrap();
    queue.add(std::iter::repeat_n(1, 12_000)).await.unwrap();

    // The time for all first attempts depends on the machine's load, so only a lack of progress counts as a hang.
    let fresh = queue.push(6).await.unwrap();
    let mut output = std::pin::pin!(fresh.output());
    let output = loop {
        let before = attempts.load(Ordering::Relaxed);
        tokio::select! {
            output = &mut output => break output,
            () = until("another item runs", async || attempts.load(Ordering::Relaxed) > before) => {}
        }
    };

    assert_eq!(output.unwrap().unwrap(), 3);
    wait_for(&queue.item(0), ItemState::Waiting).await;
    assert!(attempts.load(Ordering::Relaxed) > 11_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_decides_alone_and_unreadable_items_are_refused() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Welcome { user: u32 },
    }
    job_class! { struct Order = "order", version 1 { task: u32 => () } }
    job_class! { struct Notify = "notify", version 1 { task: Tagged => () } }

    let cluster = Cluster::start(&["a"], &["worker"]).await;
    let queue = cluster.control("a").batch::<Order>([]).open().await.unwrap();
    for amount in 0..3 {
        assert_eq!(queue.push(amount).key("order").await.unwrap().index(), 0);
    }
    assert_eq!(queue.push(0).key("").await.unwrap_err().kind(), BatchErrorKind::Invalid);

    let queue = cluster.control("a").batch::<Notify>([]).open().await.unwrap();
    let error = queue.push(Tagged::Welcome { user: 1 }).await.unwrap_err();
    assert!(error.kind() == BatchErrorKind::Invalid && error.to_string().contains("Json"), "{error}");
    assert_eq!(queue.add([Tagged::Welcome { user: 1 }]).await.unwrap_err().kind(), BatchErrorKind::Invalid);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_applies_its_settings_or_says_why_it_cannot() {
    let mut cluster = Cluster::start(&["a"], &[]).await;
    let attempts = add_halver(&mut cluster).await;
    let builder = || cluster.control("a").batch::<Halve>([]).name("queue");
    builder().open().await.unwrap();

    let queue = builder().retries(2).retry_delay(Duration::ZERO).open().await.unwrap();
    assert!(soon("the item fails", queue.push(1).await.unwrap().output()).await.unwrap().is_err());
    assert_eq!(attempts.load(Ordering::Relaxed), 3);

    assert_eq!(builder().kill_when_lost().open().await.unwrap_err().kind(), BatchErrorKind::Conflict);
    queue.close().await.unwrap();
    assert_eq!(builder().open().await.unwrap_err().kind(), BatchErrorKind::Conflict);
    assert_eq!(queue.push(2).await.unwrap_err().kind(), BatchErrorKind::Conflict);
}

#[tokio::test(flavor = "multi_thread")]
async fn item_expires_with_its_key_although_an_earlier_one_waits() {
    let mut fixture = Fixture::start(&["a"]).await;
    add_halver(&mut fixture.cluster).await;
    let batches = fixture.control("a").batches();
    let queue = batches.batch::<Halve>([]).retention(Duration::from_secs(10)).open().await.unwrap();
    let delayed = queue.push(2).delay(HOUR).await.unwrap();
    let first = queue.push(4).key("report").await.unwrap();
    wait_for(&first, ItemState::Expired).await;

    let error = first.output().await.unwrap_err();
    assert!(error.is_expired() && error.to_string().contains("index 1 "), "{error}");
    assert_eq!(delayed.status().await.unwrap(), ItemState::Waiting);

    let query = ItemQuery { states: Vec::new(), worker: None, first: 0, limit: None };
    let status = batches.find(queue.name()).await.unwrap();
    let listed = ItemLister::new(batches, status, query).await.unwrap().next_page().await.unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|item| (item.index, item.state.name()))), [(0, "waiting")]);

    let second = queue.push(6).key("report").await.unwrap();
    assert_eq!(soon("the item ends", second.output()).await.unwrap().unwrap(), 3);
    assert_eq!(queue.push(8).key("report").await.unwrap().index(), second.index());
}

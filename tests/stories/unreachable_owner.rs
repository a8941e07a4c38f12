//! A worker and its assigned owner are both alive, but cannot reach each other.

use std::time::Duration;

use tests::{Story, StoryRequest, until};

use crate::stories::{Fault, Fixture, WORKER};

/// The control node that the ring assigns to the worker. It depends only on the nodes' names.
const OWNER: &str = "control-2";

/// How long to wait for the worker to return to its owner. A cancelled handover is retried after 40 seconds.
const FAILBACK_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn worker_fails_over_from_unreachable_owner_and_back() {
    let mut fixture = Fixture::start(&[WORKER]).await;
    let is_home = async |fixture: &Fixture| fixture.owner(WORKER).await.0 == OWNER;
    until("the worker is on its assigned owner", async || is_home(&fixture).await).await;
    let worker = fixture.worker(WORKER).await;
    fixture.inject(WORKER, Fault::LinkCut).await;
    for round in 0..3 {
        assert_eq!(worker.request::<Story>(StoryRequest::Add(2, 40 + round)).await, Ok(42 + round));
    }
    fixture.repair().await;
    let failback = async || is_home(&fixture).await;
    test_kit::poll_async(FAILBACK_TIMEOUT, "the worker returns to its assigned owner", failback)
        .await
        .unwrap();
    assert_eq!(worker.request::<Story>(StoryRequest::Add(20, 22)).await, Ok(42));
}
